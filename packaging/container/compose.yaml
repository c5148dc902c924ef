# Two datacenters with one rack each, and so two copies of the data:
#   docker compose -f packaging/container/compose.yaml up
#   redis-cli -p 8102 set greeting hello
#   redis-cli -p 8202 get greeting
# http://localhost:22222/ui shows the first node.
x-node: &node
  image: dynomite:0.4.0
  build: {context: ../.., dockerfile: packaging/container/Containerfile}
  restart: unless-stopped
  stop_grace_period: 30s

services:
  dynomite-a:
    <<: *node
    configs: [{source: node-a, target: /etc/dynomite/dynomite.yml}]
    ports: ["127.0.0.1:8102:8102", "127.0.0.1:22222:22222"]
    depends_on: [redis-a]
  dynomite-b:
    <<: *node
    configs: [{source: node-b, target: /etc/dynomite/dynomite.yml}]
    ports: ["127.0.0.1:8202:8102", "127.0.0.1:22223:22222"]
    depends_on: [redis-b]
  redis-a:
    image: redis:7
    volumes: [data-a:/data]
  redis-b:
    image: redis:7
    volumes: [data-b:/data]

volumes:
  data-a:
  data-b:

configs:
  node-a:
    content: |
      dyn_o_mite:
        datacenter: dc-a
        rack: rack1
        tokens: 0
        listen: 0.0.0.0:8102
        dyn_listen: 0.0.0.0:8101
        advertise: dynomite-a
        peer_allow: members
        stats_listen: 0.0.0.0:22222
        servers: [redis-a:6379:1]
        dyn_seeds: [dynomite-b:8101:rack1:dc-b:0]
        enable_gossip: true
        state_directory: /var/lib/dynomite
        kernel: {mode: off}
  node-b:
    content: |
      dyn_o_mite:
        datacenter: dc-b
        rack: rack1
        tokens: 0
        listen: 0.0.0.0:8102
        dyn_listen: 0.0.0.0:8101
        advertise: dynomite-b
        peer_allow: members
        stats_listen: 0.0.0.0:22222
        servers: [redis-b:6379:1]
        dyn_seeds: [dynomite-a:8101:rack1:dc-a:0]
        enable_gossip: true
        state_directory: /var/lib/dynomite
        kernel: {mode: off}
