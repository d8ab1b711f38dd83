services:
  web:
    image: $PROBE
    command: [web, await db, await sql, await database, resolve names-db-1, resolve db.names_default, reverse db]
    depends_on: [db]
  db:
    image: $PROBE
    command: [db, await web, await names-web-1]
    container_name: database
    networks: { default: { aliases: [sql] } }
