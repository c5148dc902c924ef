# Every key, with its default. Generated from the table in dynomite-user/src/config/options.rs: change it there, then
# `cargo xtask docs` writes this file.
#
# Keys that stand behind a `#` are unset when they are left out. `listen`, `dyn_listen`, `servers` and `tokens` must be
# given. Where 0 makes no sense it stands for the default. The pool may have any name; the stats document uses it.
# `Live`: a running node takes another value when it reads the file again (SIGHUP, `dynomite admin reload`). The others need a
# restart, which `dynomite admin restart` does without losing a connection that is being made.
# Sizes may have a unit (64kb, 64MB, 1Gi), and so may times (250ms, 1.5s, 5m, 3h). Any value may contain ${NAME}, the
# value of an environment variable.
dyn_o_mite:

  # --- Where it listens

  # Clients connect here: host:port, or the path of a unix socket.
  listen: 127.0.0.1:8102

  # Clients that use TLS connect here. Needs client_tls.
  # tls_listen: 127.0.0.1:8104

  # The certificate for tls_listen. Files that change are read again; clients stay connected.
  client_tls:

    # PEM: the certificate that clients see, then any between it and their CA.
    # certificate: /etc/dynomite/clients.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/clients.key

    # PEM: only clients with a certificate of this CA are served. Unset: clients need none.
    # ca: /etc/dynomite/clients-ca.crt

  # Peers connect here. Unless the environment names another, the host is also how the others know this node.
  dyn_listen: 127.0.0.1:8101

  # HTTP: /info, /metrics, /help and the operator's switches. Without admin_token or stats_tls, any host that reaches it may use them.
  stats_listen: 0.0.0.0:22222

  # More names for stats_listen in URLs that change the node or show keys. Addresses, names without a dot and this host's own names always work.
  # Live
  # stats_names: [node1.example.com]

  # Every request that changes something at stats_listen needs this token. ${NAME}: the value of an environment variable.
  # Live
  # admin_token: ${ADMIN_TOKEN}

  # The same, in the only line of a file. stats_token_file is another name for it.
  # Live
  # admin_token_file: /etc/dynomite/admin_token

  # stats_listen takes HTTPS, too. Changes then need it, and a certificate or admin_token. Files that change are read again.
  stats_tls:

    # PEM: this node's certificate, then any between it and the CA.
    # certificate: /etc/dynomite/node.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/node.key

    # PEM: a client with a certificate of this CA may change the node. dynomite admin trusts nodes with one.
    # ca: /etc/dynomite/operators-ca.crt

  # C Dynomite's paths that change something, such as GET /state/standby: any: from every host, local: from this machine or with admin_token, off: not at all. Paths below /v1 are not affected.
  # One of: any, local, off. Live
  stats_legacy: local

  # /metrics also has the names and labels of release 091a0e6. Set it to false unless a query needs them.
  # true or false. Live
  legacy_metrics: true

  # How long a node serves on after it was asked to stop. /readyz answers 503 meanwhile, so that load balancers send clients elsewhere.
  # 0 to 3600. Live
  drain_seconds: 0

  # After dynomite admin restart: how long the old process serves the clients that it has. New ones are the new process'.
  # 0 to 86400. Live
  handover_seconds: 300

  # Connections that may wait to be accepted, at each of the listeners.
  # 1 to 2147483647
  backlog: 512

  # --- Its datastore

  # The one datastore: host:port:weight [name] or /path:weight [name]. The weight has no meaning.
  servers:
  - 127.0.0.1:22122:1

  # 0: Redis (RESP). 1: memcached (text).
  # 0 to 1
  data_store: 0

  # The datastore's password. The node sends it to the datastore, and clients must send it to the node, unless acl_file has another one for the user default.
  # requirepass: secret

  # The same, in the only line of a file. requirepass: ${NAME} is the value of an environment variable.
  # requirepass_file: /etc/dynomite/password

  # Users of clients with their passwords and rights, as in the aclfile of Redis. ACL LOAD reads it again. See docs/security.md.
  # acl_file: /etc/dynomite/users.acl

  # Users of acl_file with fewer than all rights may run scripts, too. The datastore runs these with all rights.
  # true or false
  acl_scripts: false

  # Wrong passwords in a minute from one address. After them this address must wait. 0: no limit.
  # 0 to 2147483647. Live
  wrong_passwords_max: 1000

  # The user of the datastore's ACL whose password is requirepass. Clients say the password alone.
  # datastore_user: dynomite

  # Redis: the number of the first database that is served. Clients know it as database 0.
  # 0 to 1048576
  database: 0

  # Redis: how many databases are served. Without it: 15, or 1 if database is not 0. The node leaves all others alone.
  # 1 to 15
  # databases: 1

  # Connections to the datastore use TLS. The fast path in the kernel is off then.
  datastore_tls:

    # PEM: the CA of the datastore's certificate.
    # ca: /etc/ssl/certs/ca-certificates.crt

    # The name that the datastore's certificate must have, also sent to it (SNI). Unset: the host in servers.
    # server_name: redis.example.com

    # PEM: this node's certificate, if the datastore asks for one.
    # certificate: /etc/dynomite/datastore.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/datastore.key

  # Any client may send REPLICAOF, which makes the datastore drop its data. false: see docs/repair.md.
  # true or false. Live
  allow_dangerous_commands: false

  # Connections to the datastore, shared by all clients, of each worker.
  # 1 to 255
  datastore_connections: 1

  # If `servers` is a loopback address and that Redis has a unix socket, too, shared connections use the socket.
  # true or false
  prefer_unix_socket: true

  # Connect to the datastore at the start, not at the first request.
  # true or false
  preconnect: true

  # Fill a Redis that is empty at the start from a replica, before the node is read. Needs enable_gossip.
  # true or false
  fill_empty_datastore: false

  # A node without saved state starts only when `dynomite admin check` passes at this host, or host:port of stats_listen. So new nodes join one at a time.
  # join_after: node2.example.com

  # How long a joining memcached gets copies of the items that clients read, before it serves reads.
  # 1 to 86400
  warm_seconds: 300

  # log: replicas apply one log, so they converge and lose no acknowledged write. plain: a node sends each write to all replicas. auto: the log while the cluster has several racks and all nodes support it.
  # One of: auto, plain, log
  replication: auto

  # The size of the log's entries that are kept for other replicas, in memory and on disk.
  # Bytes, 1048576 to 1099511627776
  log_bytes_max: 268435456

  # Where the node saves its log, or which replicas have missed writes of which keys. If unset, systemd's StateDirectory=, else they are in memory only.
  # hints_directory: /var/lib/dynomite

  # Memory for these hints. Beyond it replicas are compared with each other instead. 0: no hints.
  # Bytes, 0 to 1099511627776
  hints_bytes_max: 67108864

  # A replica that is down for longer is compared with another one when it is back.
  # Milliseconds, 1 to 2147483647
  hints_age_max: 10800000

  # How many keys the node copies in a second when its datastore has missed writes.
  # 1 to 10000000
  heal_keys_per_second: 25000

  # Every ten minutes the node compares its keys with another replica. How much of the datastores' time that may take. 0: never.
  # 0 to 100
  compare_percent: 2

  # How long the datastore may take to answer one request; peers get as long, and the way there and back.
  # Milliseconds, 1 to 2147483647. Live
  timeout: 5000

  # The longest pause between two attempts to reach a datastore that is down.
  # Milliseconds, 1 to 2147483647
  server_retry_timeout: 10000

  # Failures in a row after which the datastore is left alone for server_retry_timeout. One that cannot be connected is tried again within a second.
  # 1 to 2147483647
  server_failure_limit: 3

  # Leave a failing datastore alone at all. false: try with every request.
  # true or false
  auto_eject_hosts: true

  # --- Its place in the cluster

  # Its datacenter's name.
  datacenter: localdc

  # Its rack's name. Every rack holds one full copy of the data.
  rack: localrack

  # Where its range of the ring ends: 0 to 4294967295. One, if the cluster has C nodes.
  tokens: 0

  # The other nodes: host:port:rack:datacenter:token [name].
  # Live
  # dyn_seeds:
  # - 127.0.0.2:8101:rack1:dc1:1383429731

  # More nodes, looked up while the node runs: file_provider, dns_provider or florida_provider (HTTP); see docs/membership.md.
  dyn_seed_provider: simple_provider

  # For file_provider: entries as in dyn_seeds, one in a line. The file is read again when it changes.
  # dyn_seed_file: /etc/dynomite/seeds

  # Nodes with different names refuse each other. Without it, nodes with a hints_directory identify their cluster themselves.
  # cluster_name: orders

  # Where other nodes reach this one: host or host:port. If unset, what the environment names (see env), else dyn_listen.
  # advertise: node1.example.com:8101

  # With hash: redis_cluster, where clients reach this node: host or host:port. If unset, the address of listen.
  # advertise_clients: redis1.example.com:6379

  # How keys become tokens. The same on all nodes.
  # One of: one_at_a_time, md5, crc16, crc32, crc32a, fnv1_64, fnv1a_64, fnv1_32, fnv1a_32, hsieh, murmur, jenkins, murmur3, redis_cluster
  hash: murmur

  # Two characters: of a key with both, only what lies between them is hashed. The same on all nodes.
  # hash_tag: "{}"

  # All keys that begin with one of these texts have the same owners, as if that text were their hash tag. The same on all nodes.
  # hash_prefixes: celery-taskset-meta-

  # With hash: redis_cluster, clients get MOVED if another node of this rack owns their keys.
  # true or false
  cluster_redirects: false

  # aws: its public name and address are in EC2_PUBLIC_HOSTNAME, EC2_PUBLIC_IPV4; else in PUBLIC_HOSTNAME, …
  env: aws

  # --- Consistency

  # How many replicas must answer a read: see docs/consistency.md.
  # One of: dc_one, dc_quorum, dc_safe_quorum, dc_each_safe_quorum. Live
  read_consistency: dc_one

  # How many replicas must answer a write. All replicas get it, whatever the level.
  # One of: dc_one, dc_quorum, dc_safe_quorum, dc_each_safe_quorum. Live
  write_consistency: dc_one

  # Repair replicas that a read found out of date. Needs both levels above dc_one, and Redis.
  # true or false. Live
  read_repairs_enabled: false

  # Which other replicas are asked for a dc_one read when the owner in this rack is down.
  # One of: off, racks, datacenters. Live
  read_failover: racks

  # Serve transactions whose keys have several owners. They are atomic only for each owner.
  # true or false. Live
  split_transactions: false

  # --- Links to peers

  # Connections to each peer of this datacenter, of each worker.
  # 1 to 255
  local_peer_connections: 1

  # Connections to each peer of another datacenter, of each worker.
  # 1 to 255
  remote_peer_connections: 1

  # Requests a second on one connection to another datacenter. 0: no limit.
  # 0 to 2147483647
  conn_msg_rate: 50000

  # Exchange the list of members with other nodes. dyn_seeds are then the first ones to ask.
  # true or false
  enable_gossip: false

  # The pause between two rounds of gossip, and between two questions to dyn_seed_provider, at least a second. Changes are passed on at once.
  # Milliseconds, 1 to 2147483647
  gos_interval: 30000

  # Which hosts may connect to dyn_listen without a certificate: any host, as with C Dynomite, or only the addresses of members. See docs/security.md.
  # One of: any, members
  peer_allow: any

  # Links that are encrypted: none, those to other racks and datacenters (rack), to other datacenters (datacenter), or all. The same on all nodes. With peer_tls they use TLS, else C Dynomite's encryption.
  # One of: none, rack, datacenter, all
  secure_server_option: none

  # Certificates for links between nodes. Both ends show one. Files that change are read again; links stay.
  peer_tls:

    # PEM: this node's certificate, then any between it and the CA. It has this node's host in dyn_seeds as a name, or the URI dynomite://datacenter/rack/token.
    # certificate: /etc/dynomite/node.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/node.key

    # PEM: the CA that signs the certificates of nodes, and of nothing else. While it is replaced: the old one and the new one.
    # ca: /etc/dynomite/ca.crt

    # false: every certificate of the CA is that of a node, whatever names it has.
    # true or false
    verify_name: true

  # require: no plaintext on links that use TLS. To switch a running cluster: prefer on one node after the other, then require. See docs/security.md.
  # One of: accept, prefer, require
  tls_migration: require

  # The RSA key of C Dynomite's encryption, the same on all nodes. Only used without peer_tls. See docs/migrating.md.
  # pem_key_file: conf/dynomite.pem

  # --- Limits

  # Clients connected at one time; more are closed at once. 0: no limit but that of open files, of which some are kept for others.
  # 0 to 2147483647. Live
  client_connections: 0

  # How long a client may take to its first valid request (with requirepass: to its password). 0: no limit, until others need its place.
  # Milliseconds, 0 to 2147483647. Live
  first_request_timeout: 0

  # Requests of one client that are not yet answered; it is not read from until some are.
  # 1 to 2147483647. Live
  client_outstanding_max: 20000

  # Bytes of replies that one client may leave unread before it is closed.
  # Bytes, 65536 to 1099511627776. Live
  client_output_bytes_max: 1073741824

  # Bytes that a subscriber may leave unread before it is closed. Other replies have client_output_bytes_max.
  # Bytes, 65536 to 1099511627776. Live
  subscriber_output_bytes_max: 33554432

  # Requests that take this long are in the slow log, in milliseconds; blocking commands are not. 0: none.
  # Milliseconds, 0 to 2147483647
  slow_request_time: 10

  # Requests and replies of this size are in the slow log. 0: none.
  # Bytes, 0 to 1099511627776
  large_request_bytes: 1048576

  # The largest request of a client or a peer.
  # Bytes, 1024 to 1099511627776. Live
  request_bytes_max: 1073741824

  # Arguments of one request, its name among them.
  # 16 to 2147483647. Live
  request_arguments_max: 1048576

  # The largest reply of the datastore or a peer.
  # Bytes, 1024 to 1099511627776. Live
  reply_bytes_max: 1073741824

  # Bytes of requests that may wait for one connection to the datastore; more are refused.
  # Bytes, 65536 to 1099511627776. Live
  datastore_queue_bytes_max: 1073741824

  # Bytes of requests that may wait for one connection to a peer; more are refused.
  # Bytes, 65536 to 1099511627776
  peer_queue_bytes_max: 1073741824

  # Requests in the whole node that are not yet answered; more are refused.
  # 100000 to 1000000. Live
  max_msgs: 200000

  # Only for C Dynomite's encryption: the same as on the C nodes.
  # Bytes, 512 to 512000
  mbuf_size: 16384

  # --- The process

  # Lines of the log: text, or json with time, level, place and message.
  # One of: text, json. Live
  log_format: text

  # Threads that serve clients. 0: one less than there are cores, which is the datastore's; at least one.
  # 0 to 1024
  workers: 0

  # --- Traces

  # An OpenTelemetry collector that takes OTLP over HTTP. It gets the traces of some requests; the kernel's are not among them.
  # trace_endpoint: http://127.0.0.1:4318

  # One of so many requests of clients is traced, through all nodes that it reaches.
  # 1 to 2147483647
  trace_one_in: 1000

  # --- Hot keys

  # Reads of the keys that clients ask for most are answered from memory, without the datastore. See docs/hot-keys.md.
  hot_keys:

    # auto: before a Redis that reports changed keys (6.0). off: the datastore answers everything.
    # One of: auto, off
    mode: off

    # For the keys and values of all workers together.
    # Bytes, 65536 to 1099511627776
    memory: 16mb

    # Longer values are not kept.
    # Bytes, 1 to 1048576
    value_max: 4kb

    # The node reads a cached value again after this time. That limits how stale it is after a direct write to the datastore.
    # Milliseconds, 10 to 60000
    lease: 500ms

  # --- The fast path in the kernel

  # Requests that the kernel answers without the daemon. It may be left out: the daemon then answers everything.
  kernel:

    # auto: the kernel answers what the probe proves, unless kernel.panic_on_warn is set. off: the daemon answers everything. required: do not start without.
    # One of: auto, off, required
    mode: auto

    # Network interfaces whose packets to our ports are counted and guarded (XDP), whenever they are there. None: no guard.
    # interface: [eth0]

    # How the guard attaches. auto: native, else generic.
    # One of: auto, native, generic, off
    xdp: auto

    # observe: count what should not come in. enforce: drop it, and do not start if that is not possible. A node that joins must then be in the dyn_seeds of a member.
    # One of: observe, enforce
    guard: observe

    # New connections a second from one address, to listen and to stats_listen. Members may open more. 0: no limit.
    # 0 to 2147483647
    guard_syn_rate: 0

    # Clients that the kernel may answer at one time. Each takes one more descriptor, and connection of the datastore.
    # 0 to 65536
    flows_max: 1024

    # With more clients than this that wait for an answer at the same time, the daemon answers all, except those on the local route.
    # 0 to 2147483647
    busy_clients_max: 8

    # Shared connections to the datastore go past TCP, from socket to socket.
    # true or false
    shortcut: false

    # auto: clients on this machine reach the datastore and the node without TCP. This changes their sockets: see docs/local-route.md. ignore_fionread: also on kernels that break FIONREAD for them.
    # One of: auto, ignore_fionread, off
    local_clients: off

    # A cgroup (version 2) that holds the datastore; for local_clients also the node and the clients. No socket outside it is changed. Found from the mount table when not given.
    # cgroup: /sys/fs/cgroup

  # --- Accepted from older files, without effect
  # stats_interval: metrics are always current
  # dyn_read_timeout: timeout is what counts
  # dyn_write_timeout: timeout is what counts
  # dyn_port: dyn_listen has the port
  # dyn_connections: local_peer_connections and remote_peer_connections are what counts
  # distribution: keys are distributed by token
  # server_connections: datastore_connections is what counts
  # fill_bytes_per_second: heal_keys_per_second limits a join
  # recon_key_file: there is no reconciliation
  # recon_iv_file: there is no reconciliation
