# Three nodes on one machine, for development and evaluation: they have no TLS and no tokens.
#
#   docker compose -f src/packaging/compose.yaml up --wait
#
# The host reaches them at 127.0.0.1:7101 to 7103, and other services of this project at node1:7101 to node3:7101.
name: tetrarch

x-node: &node
  image: tetrarch:0.7.0
  pull_policy: never # no registry has it
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  environment:
    TETRARCH_FOUNDERS: 1=node1:7101,2=node2:7101,3=node3:7101
    TETRARCH_INSECURE: "true" # so publish the ports only on 127.0.0.1
    TETRARCH_HOST_NAMES: node1,node2,node3 # other names are refused, which blocks DNS rebinding
  healthcheck:
    # A linearizable read through this node, which needs a quorum.
    test: [CMD, /usr/bin/tetrarch, kv, scan, --endpoints-only, --prefix, healthcheck/, --limit, "1", --timeout, 2s]
    interval: 5s
    timeout: 5s
    start_period: 60s

services:
  node1:
    <<: *node
    build: {context: ../.., dockerfile: src/packaging/Dockerfile}
    command: [serve, --node=1]
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    command: [serve, --node=2]
    ports: ["127.0.0.1:7102:7101"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    command: [serve, --node=3]
    ports: ["127.0.0.1:7103:7101"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
