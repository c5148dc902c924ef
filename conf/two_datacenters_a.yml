# Two datacenters, one rack each: the node of dc1. The other: two_datacenters_b.yml.
dyn_o_mite:
  datacenter: dc1
  rack: rack1
  # Where its range of the ring ends. Alone in its rack, a node owns all of it.
  tokens: 0
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  peer_allow: members
  stats_listen: 127.0.0.1:22222
  servers:
  - 127.0.0.1:22122:1
  # Every other node: host, port, rack, datacenter, token.
  dyn_seeds:
  - 127.0.0.2:8101:rack1:dc2:0
  # Answered from this datacenter; writes go to the other one too, without waiting for it.
  read_consistency: dc_one
  write_consistency: dc_one
  # Asks the other datacenter for a read when no local replica can answer it.
  read_failover: datacenters
  # A link far away carries more with several connections.
  remote_peer_connections: 3
