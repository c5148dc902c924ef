//! All options of the configuration, one row each: name, type, default, description, and where its value is stored. The
//! parser, the checks, the reference and the help read the row. To add an option, add a row and a field of `Config`.

mod nested;
mod parsers;
mod row;

use std::time::Duration;

use dynomite_base::ValueError;
use dynomite_base::address::{address, advertised, host_port};
use dynomite_cluster::SeedProvider;
use dynomite_cluster::seeds::seed::seed;
use dynomite_protocol::Protocol;
use dynomite_ring::tokens_of;
use dynomite_tls::Migration;

use super::Platform;
use super::value::{Durability, LogFormat, PeerAllow, ReadFailover, Replication, Secure, StatsLegacy, datastore};
pub use nested::{CLIENT_TLS, DATASTORE_TLS, HOT_KEYS, KERNEL, PEER_TLS, STATS_TLS};
use parsers::{HASHES, LEVELS, add_prefix, choose, directory, level, mbuf_size};
use row::rows;
pub use row::{OptionKind, OptionRow, OptionValue, Unset};

/// The largest number that C Dynomite accepts, and more than is ever needed.
const MAX: u64 = i32::MAX as u64;

use OptionKind::{
    Address, Bytes, Choice, Count, Datastores, Flag, HostPort, Map, Millis, Obsolete, Path, Secret, Seeds, Text,
    Tokens, Words,
};
use Unset::{Absent, Is, Required, Usually};

/// The options of a pool, in the groups of the reference.
pub const GROUPS: &[(&str, &[OptionRow])] = &[
    (
        "Where it listens",
        rows! {
            "listen" Address, Required("127.0.0.1:8102"),
                "Clients connect here: host:port, or the path of a unix socket.",
                |config, value| config.listen = address(value.text())?;
            "tls_listen" HostPort, Absent("127.0.0.1:8104"),
                "Clients connect here with TLS 1.2 or 1.3, while listen still serves plaintext. This option needs \
                 client_tls.",
                |config, value| config.tls_listen = Some(host_port(value.text())?);
            "client_tls" Map(CLIENT_TLS), Absent(""),
                "The certificate for tls_listen. Files that change are read again; clients stay connected.";
            "dyn_listen" HostPort, Required("127.0.0.1:8101"),
                "Peers connect here. Unless the environment names another, the host is also how the others know this node.",
                |config, value| config.dyn_listen = host_port(value.text())?;
            "stats_listen" HostPort, Is("0.0.0.0:22222"),
                "HTTP: /info, /metrics, /help and the operator's switches. Without admin_token or stats_tls, only this host and members may change the node or read the names of keys.",
                |config, value| config.stats_listen = host_port(value.text())?;
            "stats_names" Words, Absent("[node1.example.com]"), live stats_names,
                "More host names for URLs that change the node, or show key names or options. Checking the name keeps \
                 web pages from using an operator's browser. Addresses, this host's names, names without a dot, and \
                 names in .internal or .local always work. Scrapes and probes work with any name.",
                |config, value| config.stats_names.push(value.text().to_owned());
            "admin_token" Secret, Absent("${ADMIN_TOKEN}"), live admin_token,
                "A request at stats_listen that changes the node or reads the names of keys must send this token, as \
                 `Authorization: Bearer TOKEN`. Environment variables are expanded as in requirepass.",
                |config, value| config.admin_token = Some(value.text().to_owned());
            "admin_token_file" Path, Absent("/etc/dynomite/admin_token"), live admin_token_file,
                "A file of at most 64 KiB whose only line is admin_token.",
                |config, value| config.admin_token_file = Some(value.text().into());
            "stats_tls" Map(STATS_TLS), Absent(""),
                "stats_listen also serves HTTPS. Changes from other hosts then need HTTPS, and a client certificate or \
                 admin_token. The node reads changed files again.";
            "stats_legacy" Choice(StatsLegacy::NAMES), Is("local"), live stats_legacy,
                "C Dynomite's paths that change something, such as GET /state/standby: any: as other changes, local: from this machine or with admin_token, off: not at all. Paths below /v1 are not affected.",
                |config, value| config.stats_legacy = choose(value.text(), StatsLegacy::parse, StatsLegacy::NAMES)?;
            "drain_seconds" Count(0, 3600), Is("0"), live drain_time,
                "How long a node serves on after it was asked to stop or to leave. /readyz answers 503 meanwhile, so that load balancers send clients elsewhere.",
                |config, value| config.drain_time = Duration::from_secs(value.number());
            "handover_seconds" Count(0, 86_400), Is("300"), live handover_time,
                "After dynomite admin restart: how long the old process serves the clients that it has. New ones are the new process'.",
                |config, value| config.handover_time = Duration::from_secs(value.number());
            "backlog" Count(1, MAX), Is("512"),
                "Connections that may wait to be accepted, at each of the listeners.",
                |config, value| config.backlog = value.number();
        },
    ),
    (
        "Its datastore",
        rows! {
            "servers" Datastores, Required("127.0.0.1:22122:1"),
                "The one datastore: host:port:weight [name] or /path:weight [name]. The weight has no meaning. The \
                 node resolves the host again whenever the datastore is unreachable.",
                |config, value| config.datastore = datastore(value.text())?;
            "data_store" Count(0, 1), Is("0"),
                "0: Redis (RESP). 1: memcached (text).",
                |config, value| config.protocol =
                    if value.number::<u64>() == 0 { Protocol::Resp } else { Protocol::Memcache };
            "requirepass" Secret, Absent("secret"),
                "The datastore's password. The node sends it to the datastore, and clients must send it to the node, \
                 unless acl_file has another one for the user default. An environment variable is expanded only if the \
                 value starts with ${ and ends with }, and has no tag !literal.",
                |config, value| config.requirepass = Some(value.text().to_owned());
            "requirepass_file" Path, Absent("/etc/dynomite/password"),
                "A file of at most 64 KiB whose first line is requirepass. A second line `next: PASSWORD` adds a password \
                 for a rotation. If the file changes and keeps one of its passwords, the node gives the new ones to its \
                 datastore and its clients within two seconds: see docs/security.md.",
                |config, value| config.requirepass_file = Some(value.text().into());
            "acl_file" Path, Absent("/etc/dynomite/users.acl"),
                "The users of this node's clients, as in Redis' ACL file: see docs/security.md. A # at the start of a \
                 line or between spaces starts a comment. Valkey's alldbs, resetdbs and db= must allow database 0, and \
                 a user may select the databases that all its selectors allow. ACL LOAD or a reload reads the file \
                 again, and disconnects the clients of changed users. An invalid file changes nothing.",
                |config, value| config.acl_file = Some(value.text().into());
            "acl_scripts" Flag, Is("false"),
                "Users of acl_file with limited rights may also run scripts. They can then do everything, because the \
                 datastore runs scripts with all rights.",
                |config, value| config.acl_scripts = value.flag();
            "wrong_passwords_max" Count(0, MAX), Is("1000"), live wrong_passwords_max,
                "Wrong passwords in a minute from one address. After them this address must wait. 0: no limit.",
                |config, value| config.wrong_passwords_max = value.number();
            "datastore_user" Text, Absent("dynomite"),
                "The user of the datastore's ACL whose password is requirepass. Clients send only the password. \
                 docs/datastore.md has the rules. The user needs FUNCTION DUMP and RESTORE to copy missed functions, \
                 CLIENT ID and TRACKING for CLIENT UNBLOCK, hot keys and client-side caching, and TIME to compare \
                 clocks.",
                |config, value| config.datastore_user = Some(value.text().to_owned());
            "database" Count(0, 1 << 20), Is("0"),
                "Redis: the number of the first database that is served. Clients know it as database 0.",
                |config, value| config.database = value.number();
            "databases" Count(1, 15), Absent("15"),
                "Redis: how many databases the node serves; it leaves the others alone. If unset, a cluster that has \
                 served 15 keeps them, and so does a single rack. Any other cluster serves 1, as does a node whose \
                 database is not 0. Give all nodes the same value. A key has the same owners in every database. With \
                 the log, FLUSHALL empties only the served databases. After a SELECT out of range, requests fail until \
                 the next SELECT, so that no pipeline writes into the wrong database.",
                |config, value| config.databases = Some(value.number());
            "datastore_tls" Map(DATASTORE_TLS), Absent(""),
                "Connections to the datastore use TLS. The fast path in the kernel is off then.";
            "allow_dangerous_commands" Flag, Is("false"), live allow_dangerous_commands,
                "Any client may send REPLICAOF, which empties the datastore. Otherwise the node accepts it only from a \
                 loopback address, in the states STANDBY and WRITES_ONLY. Any client may also send MONITOR, which \
                 otherwise needs a password or a loopback address.",
                |config, value| config.allow_dangerous_commands = value.flag();
            "datastore_connections" Count(1, 255), Is("1"),
                "Connections to the datastore, shared by all clients, of each worker.",
                |config, value| config.datastore_connections = value.number();
            "prefer_unix_socket" Flag, Is("true"),
                "If `servers` is a loopback address, shared connections use the unix socket of that Redis (6.2 or \
                 later), except with datastore_tls. Its unixsocket must be an absolute path that the node's user may \
                 open (unixsocketperm). The node finds it with CONFIG GET.",
                |config, value| config.prefer_unix_socket = value.flag();
            "preconnect" Flag, Is("true"),
                "Connect to the datastore at the start, not at the first request.",
                |config, value| config.preconnect = value.flag();
            "fill_empty_datastore" Flag, Usually("false"),
                "Fill a Redis that is empty at the start from a replica, before the node serves reads. Needs enable_gossip. \
                 The default is true for a node that is new to a cluster with one rack that has keys.",
                |config, value| config.fill_empty_datastore = value.flag();
            "join_after" Text, Absent("node2.example.com"),
                "A node that the cluster does not know yet starts only when `dynomite admin check` passes at this host, \
                 or host:port of stats_listen. So new nodes join one at a time.",
                |config, value| config.join_after = Some(advertised(value.text())?);
            "replaces" Text, Absent("node3.example.com"),
                "A node that the cluster does not know yet waits until the member at this host, or host:port of \
                 dyn_listen, is down, and then takes its tokens. The option needs enable_gossip.",
                |config, value| config.replaces = Some(advertised(value.text())?);
            "warm_seconds" Count(1, 86_400), Is("300"),
                "How long a joining memcached without the log gets copies of the items that clients read, before it serves reads.",
                |config, value| config.warm_time = Duration::from_secs(value.number());
            "replication" Choice(Replication::NAMES), Is("auto"),
                "log: replicas apply one log, so they converge and lose no acknowledged write. plain: a node sends each write to all replicas. auto: the log once the cluster has several racks and all nodes support it. A cluster never leaves the log.",
                |config, value| config.replication = choose(value.text(), Replication::parse, Replication::NAMES)?;
            "durability" Choice(Durability::NAMES), Is("sync"),
                "sync: with the log, a quorum write is on the disks of a majority before its reply. relaxed: no reply waits \
                for a disk, and a power failure of several hosts can lose the writes of the last second. A cache is always \
                relaxed.",
                |config, value| config.durability = choose(value.text(), Durability::parse, Durability::NAMES)?;
            "log_bytes_max" Bytes(1 << 20, 1 << 40), Usually("268435456"), live log_bytes_max,
                "The memory of the log, for the entries that other replicas lack and for their keys. Unset: at most a \
                quarter of memory_bytes_max.",
                |config, value| config.log_bytes_max = Some(value.number());
            "log_disk_bytes_max" Bytes(1 << 20, 1 << 50), Is("8589934592"), live log_disk_bytes_max,
                "The size up to which the log's files keep entries for an absent rack. A store keeps further ones for its \
                checkpoint and for other datacenters. The log takes at most half of the room that its file system has for it.",
                |config, value| config.log_disk_bytes_max = value.number();
            "state_directory" Path, Absent("/var/lib/dynomite"),
                "Where the node saves its log or hints, the members, their tokens and the cluster identity. If unset, the \
                 node uses systemd's StateDirectory=, or else a directory named after dyn_listen: see \
                 docs/configuration.md.",
                |config, value| config.state_directory = Some(directory(value.text())?);
            "hints_bytes_max" Bytes(0, 1 << 40), Is("67108864"),
                "The memory for hints, which name the keys whose writes a replica has missed. Beyond it, that replica \
                 is rebuilt. 0: no hints.",
                |config, value| config.hints_bytes_max = value.number();
            "hints_age_max" Millis(1, MAX), Is("10800000"),
                "In plain replication, a replica that is down for longer is rebuilt when it returns.",
                |config, value| config.hints_age_max = value.millis();
            "heal_keys_per_second" Count(1, 10_000_000), Usually("25000"),
                "How many keys the node copies in a second when its datastore has missed writes. A higher rate \
                finishes sooner, but slows clients more. With the log the default is 100000.",
                |config, value| config.heal_keys_per_second = Some(value.number());
            "compare_percent" Count(0, 100), Is("2"),
                "The share of the datastores' time for the comparison of replicas that runs every ten minutes. \
                 `dynomite admin repair` takes a quarter. Only key names and digests cross the network. 0: no periodic \
                 comparison. Clusters with the log have none either.",
                |config, value| config.compare_percent = value.number();
            "timeout" Millis(1, MAX), Is("5000"), live timeout,
                "How long the datastore may take to answer one request; peers get as long, and the way there and back.",
                |config, value| config.timeout = value.millis();
            "server_retry_timeout" Millis(1, MAX), Is("10000"),
                "The longest pause between two attempts to reach a datastore that is down.",
                |config, value| config.server_retry_timeout = value.millis();
            "server_failure_limit" Count(1, MAX), Is("3"),
                "Failures in a row after which the datastore is left alone for server_retry_timeout. One that cannot be connected is tried again within a second.",
                |config, value| config.server_failure_limit = value.number();
            "auto_eject_hosts" Flag, Is("true"),
                "Suspend requests to a failing datastore. false: try with every request.",
                |config, value| config.auto_eject_hosts = value.flag();
        },
    ),
    (
        "Its place in the cluster",
        rows! {
            "datacenter" Text, Is("localdc"),
                "The name of the node's datacenter. Use letters, digits, '-', '_' and '.'.",
                |config, value| config.datacenter = value.text().to_owned();
            "rack" Text, Is("localrack"),
                "The name of the node's rack. Use letters, digits, '-', '_' and '.'. Every rack holds one full copy of \
                 the data.",
                |config, value| config.rack = value.text().to_owned();
            "tokens" Tokens, Required("0"),
                "Where the node's ranges end: 0 to 4294967295. A cluster with C nodes allows only one.",
                |config, value| config.tokens.splice(..0, tokens_of(value.text())?);
            "dyn_seeds" Seeds, Absent("127.0.0.2:8101:rack1:dc1:1383429731"), live seeds,
                "The other nodes: host:port:rack:datacenter:token [name]. A node ignores its own entry, which must \
                 match its rack and token.",
                |config, value| config.seeds.push(seed(value.text())?);
            "dyn_seed_provider" Text, Is("simple_provider"),
                "A source of further members: file_provider reads dyn_seed_file, and dns_provider and florida_provider \
                 (HTTP) query a server every gos_interval. A failing provider changes nothing; `dynomite -t` tests it. \
                 See docs/hand-written.md.",
                |config, value| config.seed_provider = SeedProvider::parse(value.text());
            "dyn_seed_file" Path, Absent("/etc/dynomite/seeds"),
                "The file of file_provider, of at most 1 MiB. It has entries as in dyn_seeds, separated by line ends, \
                 spaces, commas, ';' or '|'. Commas also separate the tokens of one entry, and a # starts a comment. \
                 One wrong entry invalidates the file. The node reads the file again when it changes.",
                |config, value| config.seed_file = Some(value.text().into());
            "cluster_name" Text, Absent("orders"),
                "Nodes with different names refuse each other. If both nodes have a name, it replaces the random \
                 cluster identity, so you can add it node by node. To change a name, remove it from all nodes first. \
                 To merge two clusters, give both the same name.",
                |config, value| config.cluster_name = Some(value.text().to_owned());
            "advertise" Text, Absent("node1.example.com:8101"),
                "Where other nodes reach this one: host or host:port. If unset, what the environment names (see env), \
                 else dyn_listen. A node that listens at 0.0.0.0 announces the address from which it reaches its \
                 peers. With gossip, peers follow a node that returns at another address.",
                |config, value| config.advertise = Some(advertised(value.text())?);
            "advertise_clients" Text, Absent("redis1.example.com:6379"),
                "Where clients of Sentinel or Redis Cluster reach this node: host or host:port. If unset, the address of \
                 listen. Gossip distributes the address. Without gossip, and for TLS clients, all nodes must use the \
                 same port. A TLS client is sent to the host of dyn_listen if listen is a loopback address, or if the \
                 client has used that host.",
                |config, value| config.advertise_clients = Some(advertised(value.text())?);
            "sentinel_listen" HostPort, Absent("127.0.0.1:26379"),
                "Clients of Redis Sentinel ask here which node to use: see docs/clients.md. Only nodes with this option \
                 are named. The port has the passwords of listen, and also serves TLS if tls_listen is set.",
                |config, value| config.sentinel_listen = Some(host_port(value.text())?);
            "sentinel_names" Words, Absent("mymaster"),
                "The names of masters under which clients of Redis Sentinel find a node of this cluster: see \
                 docs/clients.md. Blanks and commas separate names. Without this option the name is mymaster.",
                |config, value| config.sentinel_names.push(value.text().to_owned());
            "hash" Choice(HASHES), Is("murmur"),
                "How keys become tokens. All nodes need the same hash, hash_tag and hash_prefixes. An existing cluster \
                 cannot change them, because its keys would get other owners: restore a backup into a new cluster \
                 instead.",
                |config, value| config.partitioner.hash =
                    value.text().parse().map_err(|_| ValueError::of("is not a valid hash"))?;
            "hash_tag" Text, Absent("{}"),
                "Two characters: of a key with both, only what lies between them is hashed. The same on all nodes. An \
                 existing cluster cannot change this option: see hash.",
                |config, value| config.partitioner.tag = Some(value.text().parse()
                    .map_err(|_| ValueError::of("is not a valid hash tag string with two characters"))?);
            "hash_prefixes" Words, Absent("celery-taskset-meta-"),
                "All keys that begin with one of these texts have the same owners, as if that text were their hash \
                 tag. The same on all nodes. An existing cluster cannot change this option: see hash.",
                |config, value| add_prefix(&mut config.partitioner.prefixes, value.text())?;
            "cluster_redirects" Flag, Is("false"),
                "With hash: redis_cluster, clients get MOVED if another node of this rack owns their keys.",
                |config, value| config.cluster_redirects = value.flag();
            "env" Text, Is("aws"),
                "With aws, the node's public name and address are in the variables EC2_PUBLIC_HOSTNAME and \
                 EC2_PUBLIC_IPV4. With another value, the variables' names lack the prefix EC2_.",
                |config, value| config.environment =
                    if value.text() == "aws" { Platform::Aws } else { Platform::Other };
        },
    ),
    (
        "Consistency",
        rows! {
            "read_consistency" Choice(LEVELS), Is("dc_one"), live read_consistency,
                "How many replicas must answer a read: see docs/consistency.md.",
                |config, value| config.read_consistency = level("read_consistency", value.text())?;
            "read_consistency_by_prefix" Words, Absent("cache:=dc_one"), live read_levels,
                "Keys that begin with one of these prefixes are read at its level, unless the connection has chosen \
                 one. The longest prefix counts, and a request with several keys takes their strongest level.",
                |config, value| config.read_levels.add(value.text()).map_err(ValueError::of)?;
            "write_consistency" Choice(LEVELS), Usually("dc_one"), live write_consistency,
                "How many replicas must answer a write. All replicas get it, whatever the level. The default is \
                 dc_quorum while the node has the log and its datacenter has at least three racks.",
                |config, value| config.write_consistency = Some(level("write_consistency", value.text())?);
            "read_failover" Choice(ReadFailover::NAMES), Is("racks"), live read_failover,
                "Which other replicas are asked for a dc_one read when the owner in this rack is down.",
                |config, value| config.read_failover = choose(value.text(), ReadFailover::parse, ReadFailover::NAMES)?;
            "split_transactions" Flag, Is("false"), live split_transactions,
                "Serve transactions whose keys have several owners. Only each owner's part is atomic, and EXEC returns \
                 an error for each command of a failed part. MGET, MSET, DEL, EXISTS, TOUCH and UNLINK are divided; \
                 any other command needs one owner. PUBLISH belongs to the part of the last key before it, and \
                 messages of different parts arrive in any order. With the log, BLPOP, BRPOP, BZPOPMIN and BZPOPMAX \
                 may also span owners: the node polls all but the first ten times a second.",
                |config, value| config.split_transactions = value.flag();
            "strict_script_keys" Flag, Is("true"),
                "With the log, a script gets an error for a key of another owner that it has not declared, as in Redis \
                 Cluster. With false it uses that key at the wrong datastore.",
                |config, value| config.strict_script_keys = value.flag();
        },
    ),
    (
        "Links to peers",
        rows! {
            "local_peer_connections" Count(1, 255), Is("1"),
                "Connections to each peer of this datacenter, of each worker.",
                |config, value| config.local_peer_connections = value.number();
            "remote_peer_connections" Count(1, 255), Is("1"),
                "Connections to each peer of another datacenter, of each worker.",
                |config, value| config.remote_peer_connections = value.number();
            "conn_msg_rate" Count(0, MAX), Is("50000"),
                "Requests a second on one connection to another datacenter. The log is not limited. 0: no limit.",
                |config, value| config.conn_msg_rate = value.number();
            "enable_gossip" Flag, Is("false"),
                "Exchange the list of members with other nodes. dyn_seeds are then the first ones to ask.",
                |config, value| config.enable_gossip = value.flag();
            "gos_interval" Millis(1, MAX), Is("30000"),
                "The pause between two rounds of gossip, and between two requests to dyn_seed_provider, at least a second. Changes are passed on at once.",
                |config, value| config.gossip_interval = value.millis();
            "peer_allow" Choice(PeerAllow::NAMES), Is("auto"),
                "Which hosts may connect to dyn_listen without a certificate. members: only the addresses of members. \
                 any: every host, even if clients need a password. auto: every host if clients need no password, and \
                 otherwise the addresses of members, and nodes with the same requirepass. Prefer peer_tls, because \
                 addresses can be forged, and every user of a member's host has its address.",
                |config, value| config.peer_allow = choose(value.text(), PeerAllow::parse, PeerAllow::NAMES)?;
            "secure_server_option" Choice(Secure::NAMES), Is("none"),
                "Links that are encrypted: none, those to other racks and datacenters (rack), to other datacenters \
                 (datacenter), or all. The same on all nodes. With peer_tls they use TLS, else C Dynomite's \
                 encryption. The other links accept plaintext from any host that has, or can forge, the address of \
                 such a node.",
                |config, value| config.secure = Secure::parse(value.text()).ok_or_else(|| ValueError::Whole(
                    "directive \"secure_server_option:\"must be one of 'none' 'rack' 'datacenter' 'all'".to_owned()))?;
            "peer_tls" Map(PEER_TLS), Absent(""),
                "Links between nodes use TLS 1.3, and both ends show a certificate that names a member. The node reads \
                 changed files within a second, without closing links, and keeps the old ones if the new ones are \
                 invalid or expired. `dynomite -t` warns 30 days before expiry.";
            "tls_migration" Choice(Migration::NAMES), Is("require"),
                "require: links that use TLS refuse plaintext. prefer: the node connects with TLS if the peer has it. \
                 accept: the node connects in plaintext. With prefer and accept, dyn_listen accepts plaintext from \
                 anywhere. See docs/hand-written.md.",
                |config, value| config.tls_migration = choose(value.text(), Migration::parse, Migration::NAMES)?;
            "pem_key_file" Path, Absent("conf/dynomite.pem"),
                "The RSA key of C Dynomite's encryption, the same on all nodes. Only used without peer_tls. See docs/c-dynomite.md.",
                |config, value| config.pem_key_file = Some(value.text().into());
        },
    ),
    (
        "Limits",
        rows! {
            "memory_bytes_max" Bytes(64 << 20, 1 << 50), Absent("1073741824"), live memory_bytes_max,
                "The memory for requests, replies, links and the log. Clients with large requests wait for their share. \
                Unset: the limit of the node's cgroup, or else the memory of the host.",
                |config, value| config.memory_bytes_max = Some(value.number());
            "client_connections" Count(0, MAX), Is("0"), live client_connections,
                "Clients connected at one time; more are closed at once. 0: no limit but that of open files, of which some are kept for others.",
                |config, value| config.client_connections = value.number();
            "first_request_timeout" Millis(0, MAX), Is("0"), live first_request_timeout,
                "How long a client may take to its first valid request (with requirepass: to its password). 0: no limit, until others need its place.",
                |config, value| config.first_request_timeout = value.millis();
            "client_outstanding_max" Count(1, MAX), Is("20000"), live client_outstanding_max,
                "Requests of one client that are not yet answered; it is not read from until some are.",
                |config, value| config.client_outstanding_max = value.number();
            "client_output_bytes_max" Bytes(65_536, 1 << 40), Usually("1073741824"), live client_output_bytes_max,
                "Bytes of replies that one client may leave unread before it is closed. Unset: at most half of memory_bytes_max.",
                |config, value| config.client_output_bytes_max = Some(value.number());
            "subscriber_output_bytes_max" Bytes(65_536, 1 << 40), Is("33554432"), live subscriber_output_bytes_max,
                "Bytes that a subscriber may leave unread before it is closed. Other replies have client_output_bytes_max.",
                |config, value| config.subscriber_output_bytes_max = value.number();
            "slow_request_time" Millis(0, MAX), Is("10"),
                "Requests that take this long are in the slow log, in milliseconds; blocking commands are not. 0: none.",
                |config, value| config.slow_request_time = value.millis();
            "large_request_bytes" Bytes(0, 1 << 40), Is("1048576"),
                "Requests and replies of this size are in the slow log. 0: none.",
                |config, value| config.large_request_bytes = value.number();
            "request_bytes_max" Bytes(1024, 1 << 40), Usually("1073741824"), live request_bytes_max,
                "The largest request of a client or a peer. Unset: at most an eighth of memory_bytes_max.",
                |config, value| config.request_bytes_max = Some(value.number());
            "request_arguments_max" Count(16, MAX), Is("1048576"), live request_arguments_max,
                "Arguments of one request, its name among them.",
                |config, value| config.request_arguments_max = value.number();
            "reply_bytes_max" Bytes(1024, 1 << 40), Usually("1073741824"), live reply_bytes_max,
                "The largest reply of the datastore or a peer. Unset: at most an eighth of memory_bytes_max.",
                |config, value| config.reply_bytes_max = Some(value.number());
            "datastore_queue_bytes_max" Bytes(65_536, 1 << 40), Usually("1073741824"), live datastore_queue_bytes_max,
                "Bytes of requests that may wait for one connection to the datastore; more are refused. Unset: at most a quarter of memory_bytes_max.",
                |config, value| config.datastore_queue_bytes_max = Some(value.number());
            "peer_queue_bytes_max" Bytes(65_536, 1 << 40), Usually("1073741824"),
                "Bytes of requests that may wait for one connection to a peer; more are refused. Unset: at most a quarter of memory_bytes_max.",
                |config, value| config.peer_queue_bytes_max = Some(value.number());
            "max_msgs" Count(100_000, 1_000_000), Is("200000"), live max_msgs,
                "Requests in the whole node that are not yet answered; more are refused.",
                |config, value| config.max_msgs = value.number();
            "mbuf_size" Bytes(512, 512_000), Is("16384"),
                "Only for C Dynomite's encryption: the same as on the C nodes.",
                |config, value| config.mbuf_size = mbuf_size(value.number())?;
        },
    ),
    (
        "The process",
        rows! {
            "log_format" Choice(LogFormat::NAMES), Is("text"), live log_format,
                "Lines of the log: text, or json with time, level, place and message.",
                |config, value| config.log_format = choose(value.text(), LogFormat::parse, LogFormat::NAMES)?;
            "workers" Count(0, 1024), Is("0"),
                "Threads that serve clients. 0: one less than there are cores, which is the datastore's; at least one.",
                |config, value| config.workers = value.number();
        },
    ),
    (
        "Traces",
        rows! {
            "trace_endpoint" Text, Absent("http://127.0.0.1:4318"),
                "An OpenTelemetry collector that takes OTLP over HTTP. It gets the traces of some requests; the kernel's are not among them.",
                |config, value| config.trace_endpoint = Some(value.text().parse()?);
            "trace_one_in" Count(1, MAX), Is("1000"),
                "One of so many requests of clients is traced, through all nodes that it reaches.",
                |config, value| config.trace_one_in = value.number();
        },
    ),
    (
        "Hot keys",
        rows! {
            "hot_keys" Map(HOT_KEYS), Absent(""),
                "Reads of the keys that clients ask for most are answered from memory, without the datastore. See docs/hot-keys.md.";
        },
    ),
    (
        "The fast path in the kernel",
        rows! {
            "kernel" Map(KERNEL), Absent(""),
                "The fast path serves simple requests in the kernel, without the daemon. If a self-test fails or \
                 requests stall, the node turns it off and retries later. See docs/fast-path.md.";
        },
    ),
    (
        "Accepted from the files of C Dynomite, without effect",
        rows! {
            "stats_interval" Obsolete, Is("30000"), "metrics are always current";
            "dyn_read_timeout" Obsolete, Is("10000"), "timeout is what counts";
            "dyn_write_timeout" Obsolete, Is("10000"), "timeout is what counts";
            "dyn_port" Obsolete, Is("8101"), "dyn_listen has the port";
            "dyn_connections" Obsolete, Is("100"), "local_peer_connections and remote_peer_connections are what counts";
            "distribution" Obsolete, Is("vnode"), "keys are distributed by token";
            "server_connections" Obsolete, Is("1"), "datastore_connections is what counts";
            "recon_key_file" Obsolete, Is("conf/recon_key.pem"), "there is no reconciliation";
            "recon_iv_file" Obsolete, Is("conf/recon_iv.pem"), "there is no reconciliation";
        },
    ),
];

pub fn rows() -> impl Iterator<Item = &'static OptionRow> {
    GROUPS.iter().flat_map(|(_, rows)| rows.iter())
}
