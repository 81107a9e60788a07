# Three nodes of `aioraft serve`, each with its dashboard. In the repository, with only Docker installed:
#
#     docker compose -f examples/compose/compose.yaml up --build
#
# `podman-compose` takes the same arguments. http://127.0.0.1:8001/raft/ is the first dashboard; `docker compose ... kill
# node-1` simulates a crash of that node.
name: aioraft

x-node: &node
  # No `image:`, so that each service has its own tag: Compose refuses to build one tag from several services.
  build:
    context: ../..
    dockerfile: examples/compose/Dockerfile
  # Docker's init is process 1: it forwards signals, and reaps processes that have ended.
  init: true
  restart: on-failure
  # The sum of pending requests (5 s) and the node's close_timeout (5 s), and a reserve.
  stop_grace_period: 20s
  # Only the rights that the program needs: Kubernetes' level "restricted", and a read-only root file system.
  read_only: true
  user: "10001:10001"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]

services:
  node-1:
    <<: *node
    command: ["--id", "1"]
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-1:/data"]
  node-2:
    <<: *node
    command: ["--id", "2"]
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-2:/data"]
  node-3:
    <<: *node
    command: ["--id", "3"]
    ports: ["127.0.0.1:8003:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:
