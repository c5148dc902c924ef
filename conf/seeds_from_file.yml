# A node that finds the others in a file, which may change while it runs: see docs/membership.md.
dyn_o_mite:
  datacenter: dc1
  rack: rack1
  tokens: 0
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  stats_listen: 127.0.0.1:22222
  servers:
  - 127.0.0.1:22122:1
  # The file has one node in each line, as in dyn_seeds, and may be the same on every node:
  #   127.0.0.1:8101:rack1:dc1:0
  #   127.0.0.2:8101:rack2:dc1:0
  dyn_seed_provider: file_provider
  dyn_seed_file: /etc/dynomite/seeds
  # Names in dyn_seeds count, too, and are known from the first moment.
  # dyn_seeds:
  # - 127.0.0.2:8101:rack2:dc1:0
