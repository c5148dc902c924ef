# Two racks of one datacenter, each with a full copy of the data: the node of rack2. The other: two_racks_a.yml.
dyn_o_mite:
  datacenter: dc1
  rack: rack2
  # Where its range of the ring ends. Alone in its rack, a node owns all of it.
  tokens: 0
  listen: 127.0.0.2:8102
  dyn_listen: 127.0.0.2:8101
  peer_allow: members
  stats_listen: 127.0.0.2:22222
  servers:
  - 127.0.0.2:22122:1
  # Every other node: host, port, rack, datacenter, token.
  dyn_seeds:
  - 127.0.0.1:8101:rack1:dc1:0
  # Both racks must agree: with one of them down there are only errors. dc_one answers as long as either is there. Writes go to
  # both whatever the level.
  read_consistency: dc_safe_quorum
  write_consistency: dc_safe_quorum
