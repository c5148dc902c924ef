//! Complete configurations: their values and errors.

mod forms;
mod old_options;
mod samples;

use std::path::{Path, PathBuf};

use dynomite_ring::{HashKind, HashTag};

use super::*;

/// The required options, on the four lines after the pool's name.
const NEEDED: &str =
    "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 7\n  servers: [127.0.0.1:22122:1]\n";

/// `keys` start at line 6.
fn with(keys: &str) -> String {
    format!("{NEEDED}{}\n", keys.lines().map(|line| format!("  {line}\n")).collect::<String>())
}

fn config(keys: &str) -> Config {
    check(&with(keys)).unwrap_or_else(|problems| panic!("{keys}: {problems:?}")).config
}

fn refused(keys: &str, problems: &[&str]) {
    let found = check(&with(keys)).expect_err(keys);
    assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), problems, "{keys}");
}

fn warned(keys: &str, warnings: &[&str]) {
    let loaded = check(&with(keys)).unwrap_or_else(|problems| panic!("{keys}: {problems:?}"));
    assert_eq!(loaded.warnings.iter().map(ToString::to_string).collect::<Vec<_>>(), warnings, "{keys}");
}

#[test]
fn the_defaults_are_the_documented_ones() {
    let config = config("");
    assert_eq!((config.pool.as_str(), config.datacenter.as_str(), config.rack.as_str()), ("p", "localdc", "localrack"));
    assert_eq!(config.stats_listen.to_string(), "0.0.0.0:22222");
    assert_eq!((config.timeout, config.server_retry_timeout), (Duration::from_secs(5), Duration::from_secs(10)));
    assert_eq!((config.gossip_interval, config.enable_gossip), (Duration::from_secs(30), false));
    assert_eq!((config.backlog, config.server_failure_limit, config.mbuf_size), (512, 3, 16_384));
    assert_eq!((config.max_msgs, config.conn_msg_rate, config.client_connections), (200_000, 50_000, 0));
    assert_eq!(
        (config.datastore_connections, config.local_peer_connections, config.remote_peer_connections),
        (1, 1, 1)
    );
    assert!(config.preconnect && config.auto_eject_hosts);
    assert_eq!(
        (config.partitioner.hash, config.partitioner.tag, config.secure),
        (HashKind::Murmur, None, Secure::None)
    );
    assert_eq!((config.protocol, config.requirepass), (Protocol::Resp, None));
    assert_eq!((config.environment, config.seed_provider), (Platform::Aws, SeedProvider::Simple));
    assert_eq!((config.read_consistency, config.write_consistency), (ConsistencyLevel::DcOne, None));
    assert_eq!(config.kernel, KernelOptions { flows_max: 1024, busy_clients_max: 8, ..KernelOptions::default() });
}

#[test]
fn false_and_zero_are_not_treated_as_unset() {
    let config = config("preconnect: false\nauto_eject_hosts: false\nconn_msg_rate: 0\nclient_connections: 0");
    assert!(!config.preconnect && !config.auto_eject_hosts);
    assert_eq!((config.conn_msg_rate, config.client_connections), (0, 0));
    warned("timeout: 0", &["line 6: directive \"timeout\": 0 stands for the default, 5000"]);
    assert_eq!(self::config("timeout: 0").timeout, Duration::from_secs(5));
}

#[test]
fn keys_go_where_they_belong() {
    let config = config(
        "datacenter: dc1\nrack: r1\nhash: fnv1a_32\nhash_tag: \"{}\"\ndata_store: 1\ntimeout: 300\nenv: network\n\
         read_consistency : DC_SAFE_QUORUM\nwrite_consistency: dc_each_safe_quorum\n\
         dyn_seed_provider: florida_provider\nread_failover: datacenters\nworkers: 3\nclient_outstanding_max: 9\n\
         dyn_seeds:\n- 127.0.0.2:8101:r2:dc1:9\n- 127.0.0.3:8101:r1:dc2:7 third:8101\n\
         kernel:\n  mode: required\n  interface: [eth0, eth1]\n  xdp: generic\n  guard: enforce\n  \
         guard_syn_rate: 5\n  flows_max: 0\n  busy_clients_max: 9\n  local_clients: auto\n  cgroup: /c",
    );
    assert_eq!((config.datacenter.as_str(), config.rack.as_str()), ("dc1", "r1"));
    assert_eq!(
        (config.partitioner.hash, config.partitioner.tag),
        (HashKind::Fnv1a32, Some(HashTag { open: b'{', close: b'}' }))
    );
    assert_eq!((config.protocol, config.timeout), (Protocol::Memcache, Duration::from_millis(300)));
    assert_eq!(
        (config.environment, config.environment.variable("PUBLIC_IPV4")),
        (Platform::Other, "PUBLIC_IPV4".into())
    );
    assert_eq!(config.read_consistency, ConsistencyLevel::DcSafeQuorum);
    assert_eq!(config.write_consistency, Some(ConsistencyLevel::DcEachSafeQuorum));
    assert_eq!(
        (self::config("secure_server_option: rack").secure, config.seed_provider),
        (Secure::Rack, SeedProvider::Florida)
    );
    assert_eq!(
        (config.read_failover, config.workers, config.client_outstanding_max),
        (ReadFailover::Datacenters, 3, 9)
    );
    let seeds: Vec<_> = config.seeds.iter().map(|seed| (seed.name.as_str(), seed.tokens[0].0, seed.line)).collect();
    assert_eq!(seeds, [("127.0.0.2", 9, 20), ("third", 7, 21)]);
    let kernel = KernelOptions {
        mode: KernelMode::Required,
        interfaces: vec!["eth0".into(), "eth1".into()],
        xdp: Xdp::Generic,
        guard: GuardMode::Enforce,
        guard_syn_rate: 5,
        flows_max: 0,
        busy_clients_max: 9,
        local_clients: LocalClients::Auto,
        cgroup: Some("/c".into()),
    };
    assert_eq!(config.kernel, kernel);
}

#[test]
fn lists_and_scalars_stand_for_each_other() {
    let lists = "p:\n  listen: [127.0.0.1:8102]\n  dyn_listen: 127.0.0.1:8101\n  tokens:\n  - '00'\n  servers: /s:1\n  dyn_seeds:\n";
    let config = check(lists).expect("valid").config;
    assert_eq!((config.tokens, config.seeds.len()), (vec![Token(0)], 0));
    assert_eq!(config.datastore.address.to_string(), "/s");
}

/// The warning about links that have the encryption of C Dynomite.
fn c_encryption(option: &str, links: &str) -> String {
    format!(
        "directive \"secure_server_option\" '{option}' gives {links} C Dynomite's encryption, with which anybody can still \
         connect, and anybody with the key can read and change everything; write \"peer_tls\" when there are no C nodes"
    )
}

/// Files in the different styles of C Dynomite.
#[test]
fn forms_of_older_files() {
    let narrow = "pool:\n dyn_listen: 0.0.0.0:8101\n listen: 0.0.0.0:8102\n dyn_seed_provider: simple_provider\n\
                  \u{20}servers:\n  - 127.0.0.1:22122:1\n tokens: 437425602\n data_store: 0\n\
                  \u{20}stats_listen: 0.0.0.0:22222";
    let wide = "# a comment\n\nd:\n    datacenter: dc1\n    rack: rack1\n    listen: 0.0.0.0:8102\n    \
                dyn_listen: 0.0.0.0:8101\n    dyn_seeds: \n        - 127.0.0.1:8113:rack1:dc2:101134286\n    \
                tokens: '101134286'\n    servers:\n        - 127.0.0.1:11371:1\n    preconnect: true\n    \
                read_consistency : DC_SAFE_QUORUM\n    secure_server_option: datacenter\n    \
                pem_key_file: conf/dynomite.pem\n    mbuf_size: 16384\n    max_msgs: 300000\n    \
                datastore_connections: 3\n    local_peer_connections: 3\n    remote_peer_connections: 3\n\n";
    let of = |text: &str| check(text).unwrap_or_else(|problems| panic!("{text}: {problems:?}"));
    assert_eq!((of(narrow).config.tokens, of(narrow).warnings), (vec![Token(437_425_602)], vec![]));
    let warnings: Vec<_> = of(wide).warnings.iter().map(ToString::to_string).collect();
    assert_eq!(warnings, [format!("line 15: {}", c_encryption("datacenter", "the link to 127.0.0.1:8113"))]);
    let wide = of(&wide.replace("option: datacenter", "option: none"));
    assert_eq!((wide.config.max_msgs, wide.warnings), (300_000, vec![]));
    assert_eq!((wide.config.tokens, wide.config.seeds[0].port), (vec![Token(101_134_286)], 8113));
}

#[test]
fn hash_prefixes_are_distinct_texts_in_any_order() {
    assert_eq!(config("hash_prefixes: ['rq:', 'bull:']").partitioner.prefixes, ["bull:", "rq:"]);
    let check = |keys, why| refused(keys, &[&format!("line 6: directive \"hash_prefixes\" {why}")]);
    check("hash_prefixes: ['rq:*']", "takes the first characters of keys, without a wildcard");
    check("hash_prefixes: ['rq:job', rq]", "has a prefix that begins with another one");
    check("hash_prefixes: [rq]\nhash: redis_cluster", "cannot be used with \"hash: redis_cluster\"");
}

#[test]
fn every_problem_is_reported_with_its_line() {
    refused(
        "timout: 5\nlisten: 1.2.3.4:5\ntimeout: soon\npreconnect: maybe\nhash: sha1\nhash_tag: x\nrack:\ndata_store: 2\n\
         secure_server_option: datacentre\nread_consistency: dc_onefoo\nmbuf_size: 1000\nmax_msgs: 5\n\
         server_failure_limit: 99999999999999999999\nzzz: 1",
        &[
            "line 6: directive \"timout\" is unknown; the nearest known key is \"timeout\"",
            "line 7: directive \"listen\" is a duplicate",
            "line 8: directive \"timeout\" is not a number",
            "line 9: directive \"preconnect\" is not \"true\" or \"false\"",
            "line 10: directive \"hash\" is not a valid hash",
            "line 11: directive \"hash_tag\" is not a valid hash tag string with two characters",
            "line 12: directive \"rack\" has an invalid value: it is empty",
            "line 13: directive \"data_store\" must be from 0 to 1",
            "line 14: directive \"secure_server_option:\"must be one of 'none' 'rack' 'datacenter' 'all'",
            "line 15: directive \"read_consistency:\"must be one of 'DC_ONE' 'DC_QUORUM' 'DC_SAFE_QUORUM' 'DC_EACH_SAFE_QUORUM'",
            "line 16: mbuf_size: mbuf size must be a multiple of 16",
            "line 17: max_msgs: max allocated messages buffer must be between 100000 and 1000000 messages",
            "line 18: directive \"server_failure_limit\" must be from 1 to 2147483647",
            "line 19: directive \"zzz\" is unknown",
        ],
    );
}

#[test]
fn missing_keys_are_reported_by_name() {
    let problems = check("p:\n  rack: r\n  servers:\n").expect_err("nothing in it");
    let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
    let wanted = [
        "directive \"listen:\" is missing",
        "directive \"dyn_listen:\" is missing",
        "pool 'p' has no datastores",
        "directive \"tokens:\" is missing",
    ];
    assert_eq!(texts, wanted);
}

#[test]
fn keys_after_a_syntax_error_are_not_reported_as_missing() {
    let problems = check("p:\n  timout: 1\n  rack: \"r\n").expect_err("a quote is open");
    let texts: Vec<_> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(texts[0], "line 2: directive \"timout\" is unknown; the nearest known key is \"timeout\"");
    assert!(texts.iter().any(|text| text.starts_with("line 3: this is not YAML")), "{texts:?}");
    assert!(!texts.iter().any(|text| text.contains("missing")), "{texts:?}");
}

#[test]
fn shapes_that_mean_nothing() {
    refused("timeout: [1, 2]", &["line 6: directive \"timeout\" is a duplicate"]);
    refused("timeout: {a: 1}", &["line 6: directive \"timeout\" has an invalid mapping \"key:\""]);
    refused("kernel: off", &["line 6: directive \"kernel\" must have its keys below it"]);
    refused("kernel: {mod: off}", &["line 6: directive \"mod\" is unknown; the nearest known key is \"mode\""]);
    refused("kernel: {rack: off}", &["line 6: directive \"rack\" is unknown; it belongs outside \"kernel:\""]);
    refused("flows_max: 1", &["line 6: directive \"flows_max\" is unknown; it belongs inside \"kernel:\""]);
    refused(
        "kernel: {cgroup: slice}",
        &["line 6: directive \"cgroup\" must be an absolute path: nodes are started from anywhere"],
    );
    refused("kernel: {mode: on}", &["line 6: directive \"mode\" must be one of 'auto' 'off' 'required'"]);
    let two = "a:\n  rack: b\nb: 1\n";
    assert!(
        check(two)
            .expect_err("two")
            .iter()
            .any(|p| p.to_string() == "line 3: a second pool, 'b': one file is one node")
    );
    assert_eq!(check("a: 1").expect_err("no keys")[0].to_string(), "line 1: pool 'a' must have its keys below it");
    assert_eq!(check("{}").expect_err("no pool")[0].to_string(), "there is no pool: a name, then its keys");
}

#[test]
fn one_datastore() {
    let text = NEEDED.replace("[127.0.0.1:22122:1]", "[127.0.0.1:22122:1, 127.0.0.1:22123:1]");
    let problems = check(&text).expect_err("two datastores");
    let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(problems, ["line 5: directive \"servers\" has more than one datastore: a node has one"]);
}

#[test]
fn seeds_are_the_other_nodes() {
    refused(
        "rack: r\ndatacenter: d\ndyn_seeds:\n- 127.0.0.1:8101:r:d:9\n- 127.0.0.2:8101:r:d:7\n- 127.0.0.3:8101:r2:d:7\n\
         - 127.0.0.3:8101:r3:d:7\n- 127.0.0.4:8101:r2:d:7\n- 127.0.0.5:8101:r2\n- 127.0.0.6:8101:r:d:x",
        &[
            "line 9: directive \"dyn_seeds\" has this node itself, 127.0.0.1:8101, with another datacenter, rack or token \
             than its own",
            "line 10: directive \"dyn_seeds\" has the token 7 of this node again for 127.0.0.2:8101, in rack 'r' of \
             datacenter 'd'",
            "line 12: directive \"dyn_seeds\" has 127.0.0.3:8101 twice, with different values",
            "line 13: directive \"dyn_seeds\" has the token 7 of 127.0.0.3:8101 again for 127.0.0.4:8101, in rack 'r2' of \
             datacenter 'd'",
            "line 14: directive \"dyn_seeds\" has an invalid format must match \"hostname:port:rack:dc:tokens [name]\"",
            "line 15: directive \"dyn_seeds\" has an invalid value: the token 'x' is not a number from 0 to 4294967295",
        ],
    );
}

#[test]
fn the_same_list_of_seeds_may_be_on_every_node() {
    let seeds =
        "rack: r\ndatacenter: d\ndyn_seeds:\n- 127.0.0.1:8101:r:d:7\n- 127.0.0.2:8101:r:d:9\n- 127.0.0.2:8101:r:d:9";
    warned(
        seeds,
        &[
            "line 9: directive \"dyn_seeds\" has this node itself, 127.0.0.1:8101: ignored",
            "line 11: directive \"dyn_seeds\" has 127.0.0.2:8101 twice",
        ],
    );
    assert_eq!(config(seeds).seeds.len(), 1);
}

#[test]
fn listeners_do_not_collide() {
    refused("stats_listen: 127.0.0.1:8102", &["line 6: directive \"stats_listen\" has the address of \"listen\""]);
    refused("stats_listen: 0.0.0.0:8101", &["line 6: directive \"stats_listen\" has the address of \"dyn_listen\""]);
    refused(
        "sentinel_listen: 127.0.0.1:8102",
        &["line 6: directive \"sentinel_listen\" has the address of \"listen\""],
    );
    refused(
        "sentinel_listen: 127.0.0.1:26379\ndata_store: 1",
        &["line 6: directive \"sentinel_listen\" needs Redis, and a TCP port for clients"],
    );
    config("stats_listen: 127.0.0.2:8102");
}

#[test]
fn a_node_is_not_its_own_datastore() {
    let check = |listen: &str, servers: &str, listener: &str| {
        let text = NEEDED.replace("listen: 127.0.0.1:8102", &format!("listen: {listen}"));
        let problems = super::check(&text.replace("127.0.0.1:22122", servers)).expect_err(servers);
        let wanted = format!(
            "line 5: directive \"servers\" has the address of \"{listener}\": the node would be its own datastore"
        );
        assert_eq!(problems.iter().map(ToString::to_string).collect::<Vec<_>>(), [wanted], "{listen} {servers}");
    };
    check("127.0.0.1:8102", "127.0.0.1:8102", "listen");
    check("0.0.0.0:8102", "localhost:8102", "listen");
    check("/run/dynomite.sock", "/run/dynomite.sock", "listen");
    check("127.0.0.1:8102", "127.0.0.1:8101", "dyn_listen");
}

#[test]
fn the_messages_that_are_encrypted() {
    let seeds =
        "datacenter: d\nrack: r\ndyn_seeds:\n- 127.0.0.2:8101:r:d:9\n- 127.0.0.3:8101:s:d:9\n- 127.0.0.4:8101:s:e:9";
    let without = |option: &str, links: &str| {
        let wanted = format!("line 12: {}", c_encryption(option, links));
        warned(&format!("{seeds}\nsecure_server_option: {option}"), &[&wanted]);
    };
    without("all", "the link to 127.0.0.2:8101 and 2 other peers");
    without("rack", "the link to 127.0.0.3:8101 and one other peer");
    without("datacenter", "the link to 127.0.0.4:8101");
    warned(&format!("{seeds}\nsecure_server_option: none"), &[]);
    warned(seeds, &[]);
    warned(
        "secure_server_option: datacenter\ntls_migration: prefer",
        &[
            "line 6: directive \"secure_server_option\" has no effect: there are no such links",
            "line 7: directive \"tls_migration\" has no effect without \"peer_tls\"",
        ],
    );
    refused("peer_tls: {certificate: a, key: b}", &["line 6: directive \"peer_tls\" needs certificate, key and ca"]);
    let tls = "peer_tls: {certificate: a, key: b, ca: c}";
    warned(&format!("{seeds}\nsecure_server_option: all\n{tls}"), &[]);
    warned(
        tls,
        &[
            "line 6: directive \"peer_tls\" is only used by nodes that connect to this one: its own links are not encrypted \
           while secure_server_option is none",
        ],
    );
    warned(
        &format!("{tls}\nsecure_server_option: all\ntls_migration: accept"),
        &[
            "line 8: directive \"tls_migration\" lets any host connect in plaintext; write \"tls_migration: require\" when \
           all nodes have TLS",
        ],
    );
    refused(
        "tls_listen: 127.0.0.1:1",
        &["line 6: directive \"tls_listen\" needs \"client_tls\" with certificate and key"],
    );
    refused(
        "tls_listen: 127.0.0.1:8102\nclient_tls: {certificate: a, key: b}",
        &["line 6: directive \"tls_listen\" has the address of \"listen\""],
    );
    warned(
        "client_tls: {certificate: a, key: b}",
        &["line 6: directive \"client_tls\" has no effect without \"tls_listen\""],
    );
    refused("datastore_tls: {server_name: redis.example}", &["line 6: directive \"datastore_tls\" needs ca"]);
    refused(
        "datastore_tls: {ca: a}\nkernel: {mode: required}",
        &[
            "line 6: directive \"datastore_tls\" excludes \"kernel: {mode: required}\": the kernel cannot talk TLS to a datastore",
        ],
    );
    refused(
        "datastore_user: dynomite",
        &["line 6: directive \"datastore_user\" needs its password in \"requirepass\""],
    );
    refused("certificate: a", &["line 6: directive \"certificate\" is unknown; it belongs inside \"client_tls:\""]);
}

#[test]
fn places_that_look_like_mistakes_are_warned_of() {
    let seed = |own: &str, seed: &str, warnings: &[&str]| {
        let warnings: Vec<String> = warnings.iter().map(|text| format!("line 9: directive {text}")).collect();
        let warnings: Vec<&str> = warnings.iter().map(String::as_str).collect();
        warned(&format!("{own}\ndyn_seeds:\n- 127.0.0.2:8101:{seed}:9"), &warnings);
    };
    let own = "datacenter: dc1\nrack: r1";
    for fine in ["r1:dc1", "r2:dc1", "r1:dc2", "r2:dc2"] {
        seed(own, fine, &[]);
    }
    let order = "the order is host:port:rack:datacenter:token";
    for (rack, datacenter) in [("dc1", "r1"), ("dc1", "r2"), ("x", "r1")] {
        let text = format!("\"dyn_seeds\" has 127.0.0.2:8101 in rack '{rack}' of datacenter '{datacenter}': {order}");
        seed(own, &format!("{rack}:{datacenter}"), &[&text]);
    }
    let cut_short = "\"dyn_seeds\" has the datacenter 'us-east-1', and this node is in 'us-east': the names differ, so they are treated as separate";
    seed("datacenter: us-east\nrack: r1", "r1:us-east-1", &[cut_short]);
    seed("datacenter: us-east-1\nrack: r1", "r1:us-east-2", &[]);
    seed(
        own,
        "r1:DC-1",
        &["\"dyn_seeds\" has the datacenters 'dc1' and 'DC-1': the names differ, so they are treated as separate"],
    );
    seed(
        own,
        "R1:dc1",
        &["\"dyn_seeds\" has the racks 'r1' and 'R1' in 'dc1': the names differ, so they are treated as separate"],
    );
    warned(
        "rack: r1\ndyn_seeds:\n- 127.0.0.2:8101:r1:dc1:9",
        &["line 7: directive \"datacenter\" is missing: this node is in 'localdc', and no seed is"],
    );
}

#[test]
fn keys_of_other_programs_lead_to_ours() {
    for (other, known) in [("redis_requirepass", "requirepass"), ("dc", "datacenter"), ("seeds", "dyn_seeds")] {
        let text = format!("line 6: directive \"{other}\" is unknown; it is \"{known}\" here");
        refused(&format!("{other}: x"), &[&text]);
    }
}

#[test]
fn paths_of_sockets_fit_into_linux() {
    let path = |len: usize| format!("/{}", "s".repeat(len - 1));
    let of = |path: &str| check(&NEEDED.replace("listen: 127.0.0.1:8102", &format!("listen: {path}")));
    assert!(of(&path(107)).is_ok());
    let problems = of(&path(108)).expect_err("too long");
    let wanted = "line 2: directive \"listen\" has a path of 108 bytes: Linux takes at most 107 for a unix socket";
    assert_eq!(problems.iter().map(ToString::to_string).collect::<Vec<_>>(), [wanted]);
}

#[test]
fn interfaces_have_names_that_linux_knows() {
    config("kernel: {interface: [abcdefghijklmno, eth0]}");
    refused(
        "kernel: {interface: [eth0, abcdefghijklmnop]}",
        &["line 6: directive \"interface\" has 'abcdefghijklmnop': names of interfaces have at most 15 bytes"],
    );
}

#[test]
fn warnings_name_what_has_no_effect() {
    warned(
        "data_store: 1\nhot_keys: {mode: auto}",
        &["line 7: directive \"hot_keys\" has no effect with memcached, which does not report changed keys"],
    );
    warned("data_store: 1\nhot_keys: {mode: off}", &[]);
    refused(
        "hot_keys: {value_max: 128kb, memory: 64kb}",
        &["line 6: directive \"value_max\" must not be larger than \"memory\""],
    );
    warned("kernel: {guard: enforce}", &["line 6: directive \"guard\" has no effect without \"interface\""]);
    warned(
        "kernel: {guard: enforce, interface: [eth0], xdp: off}",
        &["line 6: directive \"guard\" has no effect with \"xdp: off\""],
    );
    warned("kernel: {guard: enforce, interface: eth0}", &[]);
    warned("distribution: vnode", &["line 6: directive \"distribution\" has no effect: keys are distributed by token"]);
    warned(
        "server_connections: [1, {a: b}]",
        &["line 6: directive \"server_connections\" has no effect: datastore_connections is what counts"],
    );
    warned("replication: log\nhints_age_max: 1h", &["line 7: directive \"hints_age_max\" has no effect with the log"]);
    warned("replication: auto\nhints_age_max: 1h", &[]);
    warned("enable_gossip: true\nfill_empty_datastore: true", &[]);
    warned(
        "fill_empty_datastore: true",
        &["line 6: directive \"fill_empty_datastore\" has no effect without Redis and \"enable_gossip: true\""],
    );
    warned("enable_gossip: false\ndyn_seed_provider: simple_provider", &[]);
    warned("hash: murmur3", &[]);
    warned("rack: r\nhash: murmur3\ndyn_seeds:\n- 127.0.0.2:8101:other:localdc:9", &[]);
    warned("hash: murmur\ndyn_seeds:\n- 127.0.0.2:8101:localrack:localdc:9", &[]);
    warned(
        "hash: murmur3\ndyn_seeds:\n- 127.0.0.2:8101:localrack:localdc:9",
        &[
            "line 6: directive \"hash\": murmur3 sends every key of a rack to its smallest token in C Dynomite, and to its owner \
             here: do not mix the two, nor expect to find what C nodes have written; murmur is the same in both",
        ],
    );
    let text = NEEDED.replace("tokens: 7", "tokens: 7,8");
    let warnings = check(&text).expect("valid").warnings;
    assert_eq!(warnings[0].to_string(), "line 4: directive \"tokens\" has several: C nodes cannot join this cluster");
}

#[test]
fn seed_providers_have_what_they_need() {
    for provider in ["florida_provider", "florida_provider:x", "dns_provider", "simple_provider"] {
        warned(&format!("dyn_seed_provider: {provider}"), &[]);
    }
    warned("dyn_seed_provider: file_provider\ndyn_seed_file: seeds", &[]);
    refused(
        "dyn_seed_provider: file_provider",
        &["line 6: directive \"dyn_seed_provider\": file_provider reads a file: name it in \"dyn_seed_file\""],
    );
    warned(
        "dyn_seed_file: seeds",
        &["line 6: directive \"dyn_seed_file\" has no effect without \"dyn_seed_provider: file_provider\""],
    );
    warned(
        "dyn_seed_provider: nonsense",
        &["line 6: directive \"dyn_seed_provider\" is none of 'simple_provider' 'file_provider' 'dns_provider' \
           'florida_provider' and has no effect: members are those of dyn_seeds"],
    );
    let wanted = format!("line 6: {}", c_encryption("datacenter", "links to nodes of dns_provider"));
    warned("secure_server_option: datacenter\ndyn_seed_provider: dns_provider", &[&wanted]);
}

#[test]
fn an_advertised_address_has_a_port() {
    let advertised = |text: &str| config(&format!("advertise: {text}")).advertise.expect("it was given").to_string();
    assert_eq!((advertised("n1"), advertised("n1:9")), ("n1:8101".to_owned(), "n1:9".to_owned()));
    refused(
        "advertise: 0.0.0.0",
        &["line 6: directive \"advertise\" must be an address that leads to this node alone"],
    );
}

#[test]
fn numbers_may_have_units() {
    let hot_keys = config("hot_keys: {memory: 2mb, value_max: 2kb, lease: 1s}").hot_keys;
    assert_eq!((hot_keys.memory, hot_keys.value_max, hot_keys.lease.as_millis()), (2 << 20, 2048, 1000));
    assert_eq!(config("timeout: 250ms").timeout.as_millis(), 250);
    refused("timeout: 2kb", &["line 6: directive \"timeout\" is not a number with one of the units ms, s, m, h, d"]);
    refused("hot_keys: {memory: mb}", &["line 6: directive \"memory\" is not a number"]);
    refused("hot_keys: {memory: 99999999999gb}", &["line 6: directive \"memory\" must be from 65536 to 1099511627776"]);
}

#[test]
fn limits_follow_from_the_memory_budget_unless_they_are_set() {
    let megabytes = |lines| {
        let ByteLimits { request, reply, client_output, datastore_queue, peer_queue, log } =
            config(lines).byte_limits();
        [request, reply, client_output, datastore_queue, peer_queue, log].map(|bytes| bytes >> 20)
    };
    assert_eq!(megabytes("memory_bytes_max: 512mb"), [64, 64, 256, 128, 128, 128]);
    // These limits exceed the largest value of Redis.
    assert_eq!(megabytes("memory_bytes_max: 64gb"), [1024, 1024, 1024, 1024, 1024, 256]);
    let config = config("memory_bytes_max: 512mb\nrequest_bytes_max: 1gb");
    assert_eq!(config.byte_limits().request, 1 << 30);
}

fn conf(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf").join(name)
}
