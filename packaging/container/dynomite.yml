# One node in front of the Redis with the name `redis`. Mount your own file over this one.
dyn_o_mite:
  listen: 0.0.0.0:8102
  # The password of that Redis, which clients must send, too. The node does not start without it.
  requirepass: ${DYNOMITE_PASSWORD}
  dyn_listen: 0.0.0.0:8101
  peer_allow: members
  stats_listen: 0.0.0.0:22222
  servers:
  - redis:6379:1
  tokens: 0
  # The log and the members.
  state_directory: /var/lib/dynomite
