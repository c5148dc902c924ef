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

  # Clients connect here with TLS 1.2 or 1.3, while listen still serves plaintext. This option needs
  # client_tls.
  # tls_listen: 127.0.0.1:8104

  # The certificate for tls_listen. Files that change are read again; clients stay connected.
  client_tls:

    # PEM: the certificate that clients see, then any between it and their CA.
    # certificate: /etc/dynomite/clients.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/clients.key

    # PEM: only clients with a certificate of this CA are served. Unset: clients need none. A self-signed
    # certificate works if this file contains it.
    # ca: /etc/dynomite/clients-ca.crt

  # Peers connect here. Unless the environment names another, the host is also how the others know this node.
  dyn_listen: 127.0.0.1:8101

  # HTTP: /info, /metrics, /help and the operator's switches. Without admin_token or stats_tls, only this host
  # and members may change the node or read the names of keys.
  stats_listen: 0.0.0.0:22222

  # More host names for URLs that change the node, or show key names or options. Checking the name keeps web
  # pages from using an operator's browser. Addresses, this host's names, names without a dot, and names in
  # .internal or .local always work. Scrapes and probes work with any name.
  # Live
  # stats_names: [node1.example.com]

  # A request at stats_listen that changes the node or reads the names of keys must send this token, as `Authorization:
  # Bearer TOKEN`. Environment variables are expanded as in requirepass.
  # Live
  # admin_token: ${ADMIN_TOKEN}

  # A file of at most 64 KiB whose only line is admin_token.
  # Live
  # admin_token_file: /etc/dynomite/admin_token

  # stats_listen also serves HTTPS. Changes from other hosts then need HTTPS, and a client certificate or
  # admin_token. The node reads changed files again.
  stats_tls:

    # PEM: this node's certificate, then any between it and the CA.
    # certificate: /etc/dynomite/node.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/node.key

    # PEM: a client with a certificate of this CA may change the node. dynomite admin trusts nodes with one. A
    # self-signed certificate works if this file contains it.
    # ca: /etc/dynomite/operators-ca.crt

  # C Dynomite's paths that change something, such as GET /state/standby: any: as other changes, local: from
  # this machine or with admin_token, off: not at all. Paths below /v1 are not affected.
  # One of: any, local, off. Live
  stats_legacy: local

  # How long a node serves on after it was asked to stop or to leave. /readyz answers 503 meanwhile, so that
  # load balancers send clients elsewhere.
  # 0 to 3600. Live
  drain_seconds: 0

  # After dynomite admin restart: how long the old process serves the clients that it has. New ones are the
  # new process'.
  # 0 to 86400. Live
  handover_seconds: 300

  # Connections that may wait to be accepted, at each of the listeners.
  # 1 to 2147483647
  backlog: 512

  # --- Its datastore

  # The one datastore: host:port:weight [name] or /path:weight [name]. The weight has no meaning. The node
  # resolves the host again whenever the datastore is unreachable.
  servers:
  - 127.0.0.1:22122:1

  # 0: Redis (RESP). 1: memcached (text).
  # 0 to 1
  data_store: 0

  # The datastore's password. The node sends it to the datastore, and clients must send it to the node, unless
  # acl_file has another one for the user default. An environment variable is expanded only if the value
  # starts with ${ and ends with }, and has no tag !literal.
  # requirepass: secret

  # A file of at most 64 KiB whose first line is requirepass. A second line `next: PASSWORD` adds a password
  # for a rotation. If the file changes and keeps one of its passwords, the node gives the new ones to its
  # datastore and its clients within two seconds: see docs/security.md.
  # requirepass_file: /etc/dynomite/password

  # The users of this node's clients, as in Redis' ACL file: see docs/security.md. A # at the start of a line
  # or between spaces starts a comment. Valkey's alldbs, resetdbs and db= must allow database 0, and a user
  # may select the databases that all its selectors allow. ACL LOAD or a reload reads the file again, and
  # disconnects the clients of changed users. An invalid file changes nothing.
  # acl_file: /etc/dynomite/users.acl

  # Users of acl_file with limited rights may also run scripts. They can then do everything, because the
  # datastore runs scripts with all rights.
  # true or false
  acl_scripts: false

  # Wrong passwords in a minute from one address. After them this address must wait. 0: no limit.
  # 0 to 2147483647. Live
  wrong_passwords_max: 1000

  # The user of the datastore's ACL whose password is requirepass. Clients send only the password.
  # docs/datastore.md has the rules. The user needs FUNCTION DUMP and RESTORE to copy missed functions, CLIENT
  # ID and TRACKING for CLIENT UNBLOCK, hot keys and client-side caching, and TIME to compare clocks.
  # datastore_user: dynomite

  # Redis: the number of the first database that is served. Clients know it as database 0.
  # 0 to 1048576
  database: 0

  # Redis: how many databases the node serves; it leaves the others alone. If unset, a cluster that has served
  # 15 keeps them, and so does a single rack. Any other cluster serves 1, as does a node whose database is not
  # 0. Give all nodes the same value. A key has the same owners in every database. With the log, FLUSHALL
  # empties only the served databases. After a SELECT out of range, requests fail until the next SELECT, so
  # that no pipeline writes into the wrong database.
  # 1 to 15
  # databases: 15

  # Connections to the datastore use TLS. The fast path in the kernel is off then.
  datastore_tls:

    # PEM: the CA of the datastore's certificate. A self-signed certificate works if this file contains it.
    # ca: /etc/ssl/certs/ca-certificates.crt

    # The name that the datastore's certificate must have, also sent to it (SNI). Unset: the host in servers.
    # server_name: redis.example.com

    # PEM: this node's certificate, if the datastore asks for one.
    # certificate: /etc/dynomite/datastore.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/datastore.key

  # Any client may send REPLICAOF, which empties the datastore. Otherwise the node accepts it only from a
  # loopback address, in the states STANDBY and WRITES_ONLY. Any client may also send MONITOR, which otherwise
  # needs a password or a loopback address.
  # true or false. Live
  allow_dangerous_commands: false

  # Connections to the datastore, shared by all clients, of each worker.
  # 1 to 255
  datastore_connections: 1

  # If `servers` is a loopback address, shared connections use the unix socket of that Redis (6.2 or later),
  # except with datastore_tls. Its unixsocket must be an absolute path that the node's user may open
  # (unixsocketperm). The node finds it with CONFIG GET.
  # true or false
  prefer_unix_socket: true

  # Connect to the datastore at the start, not at the first request.
  # true or false
  preconnect: true

  # Fill a Redis that is empty at the start from a replica, before the node serves reads. Needs enable_gossip.
  # The default is true for a node that is new to a cluster with one rack that has keys.
  # true or false
  # fill_empty_datastore: false

  # A node that the cluster does not know yet starts only when `dynomite admin check` passes at this host, or host:port
  # of stats_listen. So new nodes join one at a time.
  # join_after: node2.example.com

  # A node that the cluster does not know yet waits until the member at this host, or host:port of dyn_listen,
  # is down, and then takes its tokens. The option needs enable_gossip.
  # replaces: node3.example.com

  # How long a joining memcached without the log gets copies of the items that clients read, before it serves
  # reads.
  # 1 to 86400
  warm_seconds: 300

  # log: replicas apply one log, so they converge and lose no acknowledged write. plain: a node sends each
  # write to all replicas. auto: the log once the cluster has several racks and all nodes support it. A
  # cluster never leaves the log.
  # One of: auto, plain, log
  replication: auto

  # sync: with the log, a quorum write is on the disks of a majority before its reply. relaxed: no reply waits
  # for a disk, and a power failure of several hosts can lose the writes of the last second. A cache is always
  # relaxed.
  # One of: sync, relaxed
  durability: sync

  # The memory of the log, for the entries that other replicas lack and for their keys. Unset: at most a
  # quarter of memory_bytes_max.
  # Bytes, 1048576 to 1099511627776. Live
  # log_bytes_max: 268435456

  # The size up to which the log's files keep entries for an absent rack. A store keeps further ones for its
  # checkpoint and for other datacenters. The log takes at most half of the room that its file system has for
  # it.
  # Bytes, 1048576 to 1125899906842624. Live
  log_disk_bytes_max: 8589934592

  # Where the node saves its log or hints, the members, their tokens and the cluster identity. If unset, the
  # node uses systemd's StateDirectory=, or else a directory named after dyn_listen: see
  # docs/configuration.md.
  # state_directory: /var/lib/dynomite

  # The memory for hints, which name the keys whose writes a replica has missed. Beyond it, that replica is
  # rebuilt. 0: no hints.
  # Bytes, 0 to 1099511627776
  hints_bytes_max: 67108864

  # In plain replication, a replica that is down for longer is rebuilt when it returns.
  # Milliseconds, 1 to 2147483647
  hints_age_max: 10800000

  # How many keys the node copies in a second when its datastore has missed writes. A higher rate finishes
  # sooner, but slows clients more. With the log the default is 100000.
  # 1 to 10000000
  # heal_keys_per_second: 25000

  # The share of the datastores' time for the comparison of replicas that runs every ten minutes. `dynomite
  # admin repair` takes a quarter. Only key names and digests cross the network. 0: no periodic comparison.
  # Clusters with the log have none either.
  # 0 to 100
  compare_percent: 2

  # How long the datastore may take to answer one request; peers get as long, and the way there and back.
  # Milliseconds, 1 to 2147483647. Live
  timeout: 5000

  # The longest pause between two attempts to reach a datastore that is down.
  # Milliseconds, 1 to 2147483647
  server_retry_timeout: 10000

  # Failures in a row after which the datastore is left alone for server_retry_timeout. One that cannot be
  # connected is tried again within a second.
  # 1 to 2147483647
  server_failure_limit: 3

  # Suspend requests to a failing datastore. false: try with every request.
  # true or false
  auto_eject_hosts: true

  # --- Its place in the cluster

  # The name of the node's datacenter. Use letters, digits, '-', '_' and '.'.
  datacenter: localdc

  # The name of the node's rack. Use letters, digits, '-', '_' and '.'. Every rack holds one full copy of the
  # data.
  rack: localrack

  # Where the node's ranges end: 0 to 4294967295. A cluster with C nodes allows only one.
  tokens: 0

  # The other nodes: host:port:rack:datacenter:token [name]. A node ignores its own entry, which must match
  # its rack and token.
  # Live
  # dyn_seeds:
  # - 127.0.0.2:8101:rack1:dc1:1383429731

  # A source of further members: file_provider reads dyn_seed_file, and dns_provider and florida_provider
  # (HTTP) query a server every gos_interval. A failing provider changes nothing; `dynomite -t` tests it. See
  # docs/hand-written.md.
  dyn_seed_provider: simple_provider

  # The file of file_provider, of at most 1 MiB. It has entries as in dyn_seeds, separated by line ends,
  # spaces, commas, ';' or '|'. Commas also separate the tokens of one entry, and a # starts a comment. One
  # wrong entry invalidates the file. The node reads the file again when it changes.
  # dyn_seed_file: /etc/dynomite/seeds

  # Nodes with different names refuse each other. If both nodes have a name, it replaces the random cluster
  # identity, so you can add it node by node. To change a name, remove it from all nodes first. To merge two
  # clusters, give both the same name.
  # cluster_name: orders

  # Where other nodes reach this one: host or host:port. If unset, what the environment names (see env), else
  # dyn_listen. A node that listens at 0.0.0.0 announces the address from which it reaches its peers. With
  # gossip, peers follow a node that returns at another address.
  # advertise: node1.example.com:8101

  # Where clients of Sentinel or Redis Cluster reach this node: host or host:port. If unset, the address of
  # listen. Gossip distributes the address. Without gossip, and for TLS clients, all nodes must use the same
  # port. A TLS client is sent to the host of dyn_listen if listen is a loopback address, or if the client has
  # used that host.
  # advertise_clients: redis1.example.com:6379

  # Clients of Redis Sentinel ask here which node to use: see docs/clients.md. Only nodes with this option are
  # named. The port has the passwords of listen, and also serves TLS if tls_listen is set.
  # sentinel_listen: 127.0.0.1:26379

  # The names of masters under which clients of Redis Sentinel find a node of this cluster: see
  # docs/clients.md. Blanks and commas separate names. Without this option the name is mymaster.
  # sentinel_names: mymaster

  # How keys become tokens. All nodes need the same hash, hash_tag and hash_prefixes. An existing cluster
  # cannot change them, because its keys would get other owners: restore a backup into a new cluster instead.
  # One of: one_at_a_time, md5, crc16, crc32, crc32a, fnv1_64, fnv1a_64, fnv1_32, fnv1a_32, hsieh, murmur, jenkins, murmur3, redis_cluster
  hash: murmur

  # Two characters: of a key with both, only what lies between them is hashed. The same on all nodes. An
  # existing cluster cannot change this option: see hash.
  # hash_tag: "{}"

  # All keys that begin with one of these texts have the same owners, as if that text were their hash tag. The
  # same on all nodes. An existing cluster cannot change this option: see hash.
  # hash_prefixes: celery-taskset-meta-

  # With hash: redis_cluster, clients get MOVED if another node of this rack owns their keys.
  # true or false
  cluster_redirects: false

  # With aws, the node's public name and address are in the variables EC2_PUBLIC_HOSTNAME and EC2_PUBLIC_IPV4.
  # With another value, the variables' names lack the prefix EC2_.
  env: aws

  # --- Consistency

  # How many replicas must answer a read: see docs/consistency.md.
  # One of: dc_one, dc_quorum, dc_safe_quorum, dc_each_safe_quorum. Live
  read_consistency: dc_one

  # Keys that begin with one of these prefixes are read at its level, unless the connection has chosen one.
  # The longest prefix counts, and a request with several keys takes their strongest level.
  # Live
  # read_consistency_by_prefix: cache:=dc_one

  # How many replicas must answer a write. All replicas get it, whatever the level. The default is dc_quorum
  # while the node has the log and its datacenter has at least three racks.
  # One of: dc_one, dc_quorum, dc_safe_quorum, dc_each_safe_quorum. Live
  # write_consistency: dc_one

  # Which other replicas are asked for a dc_one read when the owner in this rack is down.
  # One of: off, racks, datacenters. Live
  read_failover: racks

  # Serve transactions whose keys have several owners. Only each owner's part is atomic, and EXEC returns an
  # error for each command of a failed part. MGET, MSET, DEL, EXISTS, TOUCH and UNLINK are divided; any other
  # command needs one owner. PUBLISH belongs to the part of the last key before it, and messages of different
  # parts arrive in any order. With the log, BLPOP, BRPOP, BZPOPMIN and BZPOPMAX may also span owners: the
  # node polls all but the first ten times a second.
  # true or false. Live
  split_transactions: false

  # With the log, a script gets an error for a key of another owner that it has not declared, as in Redis
  # Cluster. With false it uses that key at the wrong datastore.
  # true or false
  strict_script_keys: true

  # --- Links to peers

  # Connections to each peer of this datacenter, of each worker.
  # 1 to 255
  local_peer_connections: 1

  # Connections to each peer of another datacenter, of each worker.
  # 1 to 255
  remote_peer_connections: 1

  # Requests a second on one connection to another datacenter. The log is not limited. 0: no limit.
  # 0 to 2147483647
  conn_msg_rate: 50000

  # Exchange the list of members with other nodes. dyn_seeds are then the first ones to ask.
  # true or false
  enable_gossip: false

  # The pause between two rounds of gossip, and between two requests to dyn_seed_provider, at least a second.
  # Changes are passed on at once.
  # Milliseconds, 1 to 2147483647
  gos_interval: 30000

  # Which hosts may connect to dyn_listen without a certificate. members: only the addresses of members. any:
  # every host, even if clients need a password. auto: every host if clients need no password, and otherwise
  # the addresses of members, and nodes with the same requirepass. Prefer peer_tls, because addresses can be
  # forged, and every user of a member's host has its address.
  # One of: auto, any, members
  peer_allow: auto

  # Links that are encrypted: none, those to other racks and datacenters (rack), to other datacenters
  # (datacenter), or all. The same on all nodes. With peer_tls they use TLS, else C Dynomite's encryption. The
  # other links accept plaintext from any host that has, or can forge, the address of such a node.
  # One of: none, rack, datacenter, all
  secure_server_option: none

  # Links between nodes use TLS 1.3, and both ends show a certificate that names a member. The node reads
  # changed files within a second, without closing links, and keeps the old ones if the new ones are invalid
  # or expired. `dynomite -t` warns 30 days before expiry.
  peer_tls:

    # PEM: this node's certificate, then any intermediates. Its subject alternative name is this node's host
    # as in dyn_seeds, or the URI dynomite://datacenter/rack/token. Extended key usages, if present, must
    # include serverAuth and clientAuth.
    # certificate: /etc/dynomite/node.crt

    # PEM: the key of that certificate, without a password.
    # key: /etc/dynomite/node.key

    # PEM: the CA that signs the certificates of nodes, and of nothing else. While it is replaced: the old one
    # and the new one.
    # ca: /etc/dynomite/ca.crt

    # false: every certificate of the CA is that of a node, whatever names it has.
    # true or false
    verify_name: true

  # require: links that use TLS refuse plaintext. prefer: the node connects with TLS if the peer has it. accept:
  # the node connects in plaintext. With prefer and accept, dyn_listen accepts plaintext from anywhere. See
  # docs/hand-written.md.
  # One of: accept, prefer, require
  tls_migration: require

  # The RSA key of C Dynomite's encryption, the same on all nodes. Only used without peer_tls. See
  # docs/c-dynomite.md.
  # pem_key_file: conf/dynomite.pem

  # --- Limits

  # The memory for requests, replies, links and the log. Clients with large requests wait for their share. Unset:
  # the limit of the node's cgroup, or else the memory of the host.
  # Bytes, 67108864 to 1125899906842624. Live
  # memory_bytes_max: 1073741824

  # Clients connected at one time; more are closed at once. 0: no limit but that of open files, of which some
  # are kept for others.
  # 0 to 2147483647. Live
  client_connections: 0

  # How long a client may take to its first valid request (with requirepass: to its password). 0: no limit,
  # until others need its place.
  # Milliseconds, 0 to 2147483647. Live
  first_request_timeout: 0

  # Requests of one client that are not yet answered; it is not read from until some are.
  # 1 to 2147483647. Live
  client_outstanding_max: 20000

  # Bytes of replies that one client may leave unread before it is closed. Unset: at most half of
  # memory_bytes_max.
  # Bytes, 65536 to 1099511627776. Live
  # client_output_bytes_max: 1073741824

  # Bytes that a subscriber may leave unread before it is closed. Other replies have client_output_bytes_max.
  # Bytes, 65536 to 1099511627776. Live
  subscriber_output_bytes_max: 33554432

  # Requests that take this long are in the slow log, in milliseconds; blocking commands are not. 0: none.
  # Milliseconds, 0 to 2147483647
  slow_request_time: 10

  # Requests and replies of this size are in the slow log. 0: none.
  # Bytes, 0 to 1099511627776
  large_request_bytes: 1048576

  # The largest request of a client or a peer. Unset: at most an eighth of memory_bytes_max.
  # Bytes, 1024 to 1099511627776. Live
  # request_bytes_max: 1073741824

  # Arguments of one request, its name among them.
  # 16 to 2147483647. Live
  request_arguments_max: 1048576

  # The largest reply of the datastore or a peer. Unset: at most an eighth of memory_bytes_max.
  # Bytes, 1024 to 1099511627776. Live
  # reply_bytes_max: 1073741824

  # Bytes of requests that may wait for one connection to the datastore; more are refused. Unset: at most a
  # quarter of memory_bytes_max.
  # Bytes, 65536 to 1099511627776. Live
  # datastore_queue_bytes_max: 1073741824

  # Bytes of requests that may wait for one connection to a peer; more are refused. Unset: at most a quarter
  # of memory_bytes_max.
  # Bytes, 65536 to 1099511627776
  # peer_queue_bytes_max: 1073741824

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

  # An OpenTelemetry collector that takes OTLP over HTTP. It gets the traces of some requests; the kernel's
  # are not among them.
  # trace_endpoint: http://127.0.0.1:4318

  # One of so many requests of clients is traced, through all nodes that it reaches.
  # 1 to 2147483647
  trace_one_in: 1000

  # --- Hot keys

  # Reads of the keys that clients ask for most are answered from memory, without the datastore. See
  # docs/hot-keys.md.
  hot_keys:

    # auto: the cache is on if the datastore has CLIENT TRACKING (Redis 6, not memcached). off: the datastore
    # serves every read.
    # One of: auto, off
    mode: off

    # For the keys and values of all workers together.
    # Bytes, 65536 to 1099511627776
    memory: 16mb

    # Longer values are not kept.
    # Bytes, 1 to 1048576
    value_max: 4kb

    # The node reads a cached value again after this time. That limits how stale it is after a direct write to
    # the datastore. These reads also keep Redis from evicting the key as unused.
    # Milliseconds, 10 to 60000
    lease: 500ms

  # --- The fast path in the kernel

  # The fast path serves simple requests in the kernel, without the daemon. If a self-test fails or requests
  # stall, the node turns it off and retries later. See docs/fast-path.md.
  kernel:

    # auto: the fast path is on where the host supports it, unless the next kernel warning would cause a panic
    # (the sysctls kernel.panic_on_warn and kernel.warn_limit). off: the daemon serves everything. required:
    # the node does not start without the fast path, and only logs the risk of a panic.
    # One of: auto, off, required
    mode: auto

    # The network interfaces at which the guard (XDP) filters packets to the node's ports, whatever
    # kernel.mode is. If unset, the guard is off. It stays attached during a hot restart. While an interface
    # is missing or has lost the guard, the node itself closes connections of non-members, and retries every
    # second.
    # interface: [eth0]

    # How the guard attaches. auto: in the driver (native) if possible, or else in generic mode, which turns
    # GRO off for the interface.
    # One of: auto, native, generic, off
    xdp: auto

    # observe: count what should not come in. enforce: drop it, and do not start if that is not possible. For
    # new nodes, see docs/membership.md.
    # One of: observe, enforce
    guard: observe

    # New connections a second from one address, to listen and to stats_listen. Members may open more. 0: no
    # limit.
    # 0 to 2147483647
    guard_syn_rate: 0

    # How many clients the kernel may serve at one time. Each takes one more file descriptor and datastore
    # connection. The fast path uses at most 25 % of the node's descriptors and 50 % of the datastore's
    # connections.
    # 0 to 65536
    flows_max: 1024

    # With more clients than this that wait for an answer at the same time, the daemon answers all, except
    # those on the local route.
    # 0 to 2147483647
    busy_clients_max: 8

    # auto: clients on this host bypass TCP, which changes their sockets: see docs/local-route.md. On Linux
    # 5.10 and 6.1 only requests bypass TCP, and on 7.3 replies do too, if the self-test passes. On 6.18.44
    # the route stays off, because a client that polls FIONREAD (Java's available()) would hang.
    # ignore_fionread forces the route on, and works with redis-py, ioredis, Java NIO and redis-benchmark. The
    # node tracks at most 16384 local connections.
    # One of: auto, ignore_fionread, off
    local_clients: off

    # A cgroup (version 2) that holds the datastore; for local_clients also the node and the clients. No
    # socket outside it is changed. Found from the mount table when not given.
    # cgroup: /sys/fs/cgroup

  # --- Accepted from the files of C Dynomite, without effect
  # stats_interval: metrics are always current
  # dyn_read_timeout: timeout is what counts
  # dyn_write_timeout: timeout is what counts
  # dyn_port: dyn_listen has the port
  # dyn_connections: local_peer_connections and remote_peer_connections are what counts
  # distribution: keys are distributed by token
  # server_connections: datastore_connections is what counts
  # recon_key_file: there is no reconciliation
  # recon_iv_file: there is no reconciliation
