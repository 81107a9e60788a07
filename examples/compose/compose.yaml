# Three nodes of `aioraft serve`, each with its dashboard. In the repository, with only Docker installed:
#
#     docker compose -f examples/compose/compose.yaml up --build
#
# `podman-compose` takes the same arguments. http://127.0.0.1:8001/raft/ is the first dashboard; `docker compose ... kill
# node-1` simulates a crash of that node. `up --scale extra=6` adds six nodes, and `--scale extra=0` takes them away.
name: aioraft

x-node: &node
  # No `image:`, so that each service has its own tag: Compose refuses to build one tag from several services.
  build:
    context: ../..
    dockerfile: examples/compose/Dockerfile
  # Docker's init is process 1: it forwards signals, and reaps processes that have ended.
  init: true
  restart: on-failure
  # Other nodes take this node's votes before it gets its signal. This needs Compose 2.30.
  # When all nodes stop, the drain fails because that costs the majority. The stop must go on.
  pre_stop:
    - command: [sh, -c, "aioraft drain --node 127.0.0.1:7400 --timeout 300 || true"]
  # The sum of pending requests (5 s) and twice the node's close_timeout (5 s), and a reserve.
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
    command: ["--name", "node-1"]
    environment: {AIORAFT_SERVE_HTTP_URL: "http://127.0.0.1:8001"}
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-1:/data"]
  node-2:
    <<: *node
    command: ["--name", "node-2"]
    environment: {AIORAFT_SERVE_HTTP_URL: "http://127.0.0.1:8002"}
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-2:/data"]
  node-3:
    <<: *node
    command: ["--name", "node-3"]
    environment: {AIORAFT_SERVE_HTTP_URL: "http://127.0.0.1:8003"}
    ports: ["127.0.0.1:8003:8000"]
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "data-3:/data"]
  extra:
    <<: *node
    deploy: {replicas: 0}
    # Each container has a host name of its own, under which the others reach it.
    entrypoint: ["sh", "-c", "exec aioraft serve --config /etc/aioraft/node.toml --name $$(hostname)"]
    # Its volume ends with it.
    environment: {AIORAFT_SERVE_CONFIG_LEAVE_ON_CLOSE: "true"}
    volumes: ["./node.toml:/etc/aioraft/node.toml:ro", "/data"]

volumes:
  data-1:
  data-2:
  data-3:
