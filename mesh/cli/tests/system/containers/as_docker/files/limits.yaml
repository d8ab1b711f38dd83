services:
  app:
    image: $PROBE
    mem_limit: 64m
    cpus: 0.5
    pids_limit: 50
    ulimits: { nofile: { soft: 500, hard: 600 }, core: 0 }
    sysctls: { net.core.somaxconn: 89 }
