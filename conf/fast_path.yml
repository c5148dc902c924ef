# One node whose kernel serves simple reads without the daemon. The node needs Linux 5.10, CAP_BPF, CAP_NET_ADMIN,
# CAP_PERFMON and a datastore on this host. `dynomite kernel-check` shows what the host supports.
dyn_o_mite:
  listen: 127.0.0.1:8102
  dyn_listen: 127.0.0.1:8101
  peer_allow: members
  stats_listen: 127.0.0.1:22222
  servers:
  - 127.0.0.1:22122:1
  tokens: 0
  kernel:
    # auto, the default: the fast path is on where the host supports it; `dynomite admin kernel` says why it is off.
    # off: the daemon answers everything.
    # required: the node does not start without the fast path.
    mode: auto
    # Clients that the kernel may serve at one time; the daemon serves the others. Each client takes one more file
    # descriptor and one more datastore connection. These clients use at most a quarter of the descriptors (ulimit -n)
    # and half of the datastore's connections (maxclients, memcached -c).
    flows_max: 1024
    # The guard counts packets to the node's ports on these interfaces; `guard: enforce` also drops unwanted ones.
    # interface: [eth0]
    # guard: observe
