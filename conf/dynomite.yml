# One node in front of one Redis: what `cargo xtask run` starts.
# Every key there is: reference.yml.
dyn_o_mite:
  # Clients connect here, as they would to Redis.
  listen: 127.0.0.1:8102
  # Other nodes would connect here.
  dyn_listen: 127.0.0.1:8101
  # Only nodes of this cluster may do so.
  peer_allow: members
  # curl http://127.0.0.1:22222/info
  stats_listen: 127.0.0.1:22222
  # The datastore: host, port, and a weight that has no meaning.
  servers:
  - 127.0.0.1:22122:1
  # The only node of the only rack owns the whole ring, whatever its token.
  tokens: 0
