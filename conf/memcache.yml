# One node in front of one memcached.
dyn_o_mite:
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  peer_allow: members
  stats_listen: 127.0.0.1:22222
  # 0: Redis, 1: memcached (text protocol).
  data_store: 1
  servers:
  - 127.0.0.1:11211:1 memcached
  tokens: 0
