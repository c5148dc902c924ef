# This node. dynomite.yml(5) describes every key; `dynomite -t -c /etc/dynomite/dynomite.yml` checks the file.
# As it is: one node in front of one Redis on this machine.
dyn_o_mite:
  # Clients connect here, as they would to Redis.
  listen: 127.0.0.1:8102
  # Other nodes connect here. Any host that reaches it may do everything: let only members in, or use peer_tls.
  dyn_listen: 127.0.0.1:8101
  peer_allow: members
  # For `dynomite admin`, Prometheus, and a browser at http://127.0.0.1:22222/ui
  stats_listen: 127.0.0.1:22222
  # The datastore: host, port, and a weight that has no meaning.
  servers:
  - 127.0.0.1:6379:1
  datacenter: dc1
  rack: rack1
  # The only node of a rack owns the whole ring, whatever its token.
  tokens: 0
  # Other nodes, host:port:rack:datacenter:token each.
  # dyn_seeds:
  # - 10.0.0.2:8101:rack2:dc1:0
