services:
  db:
    image: 127.0.0.1:5000/mariadb
    command: --transaction-isolation=READ-COMMITTED
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: ${DB_PASSWORD:-example}
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: ["CMD", "mariadb-admin", "ping"]
      start_period: 1m
      interval: 10s
      timeout: 5s

  wordpress:
    image: 127.0.0.1:5000/wordpress
    restart: always
    ports:
      - 8080:80
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD:-example}
    volumes:
      - wordpress:/var/www/html
    depends_on:
      db:
        condition: service_healthy

volumes:
  db:
  wordpress:
