//! The same comparison with `replication: log`. In addition the replicas must be equal after each round, also after every write was
//! executed within a script, and without copying a key.

use dynomite_protocol::{Keys, Kind, Protocol, Routing, commands};
use dynomite_tests::datastore::with_newer;
use dynomite_tests::{Cluster, Shape};

use super::{Subject, Words, answers_alike};

const ROUNDS: usize = 8;

const CLUSTER: Subject = Subject {
    includes: is_included,
    commands_min: 200,
    may_queue: has_first_key,
    as_executed: with_exact_limit,
    has_replicas: true,
};

/// A cluster refuses these, or answers them in another way than one Redis.
fn is_included(name: &str) -> bool {
    !matches!(name, "migrate" | "waitaof" | "script exists")
}

/// A transaction in a cluster needs keys. Random arguments may give other commands none.
fn has_first_key(name: &str) -> bool {
    commands(Protocol::Resp)
        .any(|row| row.name == name && matches!(row.keys, Keys::At(_) | Keys::Pair { .. } | Keys::Range { .. }))
}

/// A cluster trims a stream exactly, also where `~` would let Redis keep more.
pub fn with_exact_limit(words: &Words) -> Words {
    let is = |at: usize, names: &[&str]| {
        words.get(at).is_some_and(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
    };
    let is_inexact = |at: &usize| is(0, &["xadd", "xtrim"]) && is(at - 1, &["maxlen", "minid"]) && is(*at, &["~"]);
    let mut exact = words.clone();
    let Some(at) = (3..words.len()).find(is_inexact) else { return exact };
    if is(at + 2, &["limit"]) {
        if words.get(at + 3).is_none_or(|limit| String::from_utf8_lossy(limit).parse::<u32>().is_err()) {
            return exact;
        }
        exact.drain(at + 2..at + 4);
    }
    exact[at] = b"=".to_vec();
    exact
}

fn check(level: &str, version: u8) {
    let shape =
        Shape::log(1, 3, 1).line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"));
    let Some(cluster) = Cluster::start(shape) else { return };
    let follower = (cluster.until_led() + 1) % 3;
    let copies = || {
        cluster.members.iter().map(|member| member.node.stat("keys_copied") + member.node.stat("images")).sum::<u64>()
    };
    let before = copies();
    answers_alike(cluster.client(follower), version, ROUNDS, CLUSTER, |pair| {
        cluster.until_equal();
        pair.start_over();
        let script = format!("redis.setresp({version}) redis.pcall(unpack(ARGV)) return 1");
        let writes = commands(Protocol::Resp)
            .filter(|row| row.kind == Kind::Write && row.keys != Keys::None && row.routing == Routing::Normal);
        let mut writes: Vec<_> = writes.filter(|row| !row.runs_script() && pair.arguments.knows(row.name)).collect();
        writes.sort_unstable_by_key(|row| row.name);
        for row in writes {
            let words = pair.arguments.make(row.name, &mut pair.random);
            let reply = pair
                .through
                .call([b"EVAL", script.as_bytes(), b"0"].into_iter().chain(words.iter().map(Vec::as_slice)));
            assert_eq!(reply.integer(), Some(1), "{}: {reply:?}", row.name);
        }
        cluster.until_equal();
    });
    let failed: u64 = cluster.members.iter().map(|member| member.node.stat("effects_failed")).sum();
    assert!(
        failed == 0 && cluster.members.iter().all(|member| member.node.stat("rebuilds") <= 1),
        "{failed} effects have failed"
    );
    // A key that expires between the origin's write and a replica's is copied.
    assert!(copies() - before < 20, "{} keys were copied", copies() - before);
}

#[test]
fn every_write_has_the_same_effect_on_all_replicas_at_dc_one() {
    check("dc_one", 2);
}

#[test]
fn every_write_has_the_same_effect_on_all_replicas_at_a_quorum_in_resp3() {
    check("dc_quorum", 3);
}

#[test]
fn every_write_has_the_same_effect_on_all_replicas_of_newer_datastores() {
    with_newer(|| [("dc_one", 2), ("dc_quorum", 3)].into_iter().for_each(|(level, version)| check(level, version)));
}

/// The patterns of SORT name further keys.
fn has_one_key(name: &str) -> bool {
    !name.starts_with("sort") && commands(Protocol::Resp).any(|row| row.name == name && matches!(row.keys, Keys::At(_)))
}

/// The commands that need all their keys at one owner are left out.
#[test]
fn the_cluster_from_init_answers_as_one_redis() {
    const SPLIT: [&str; 9] = ["mget", "mset", "del", "unlink", "exists", "touch", "keys", "flushall", "flushdb"];
    let Some(cluster) = Cluster::from_init() else { return };
    let includes = |name: &str| is_included(name) && has_one_key(name) || SPLIT.contains(&name);
    let subject = Subject { includes, commands_min: 120, may_queue: has_one_key, ..CLUSTER };
    for (member, version) in [(0, 2), (3, 3)] {
        answers_alike(cluster.client(member), version, ROUNDS / 2, subject, |_| cluster.until_equal());
    }
}

/// The cache of PFCOUNT differs between replicas. It must change no count, and no key that is computed from it.
#[test]
fn a_count_that_one_replica_has_cached_changes_no_result() {
    let Some(cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    let leader = cluster.until_led();
    let (mut reader, mut writer) = (cluster.client((leader + 1) % 3), cluster.client((leader + 2) % 3));
    let counts = |key: &str| [0, 1, 2].map(|node| cluster.client(node).call(["PFCOUNT", key]).integer());
    writer.ask("PFADD p a b");
    cluster.until_equal();
    assert_eq!(reader.ask("PFCOUNT p").integer(), Some(2));
    let strings = [leader, (leader + 1) % 3].map(|node| cluster.datastores()[node].ask("GET p"));
    assert_ne!(strings[0], strings[1], "only the reader's replica has the cache");

    for line in ["BITOP NOT inverse p", "COPY p copy", "PFADD copy c", "PFMERGE p copy", "PFADD p d"] {
        assert!(!reader.ask(line).is_error(), "{line}");
    }
    cluster.until_equal();
    assert_eq!((counts("copy"), counts("p")), ([Some(3); 3], [Some(4); 3]));
    writer.ask("PFADD p e");
    cluster.until_equal();
    assert_eq!(counts("p"), [Some(5); 3]);
}

#[test]
fn a_script_with_a_wrong_number_of_keys_is_not_loaded() {
    let Some(cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(cluster.until_led());
    let digest = client.call(["SCRIPT", "LOAD", "return 7"]).text();
    assert_eq!(client.ask("SCRIPT FLUSH").text(), "OK");
    for count in ["many", "-1", "2"] {
        assert!(client.call(["EVAL", "return 7", count, "key"]).is_error(), "{count}");
        assert!(client.call(["EVALSHA", &digest, "1", "key"]).text().contains("NOSCRIPT"), "{count}");
    }
    assert_eq!(client.call(["EVAL", "return 7", "1", "key"]).integer(), Some(7));
    assert_eq!(client.call(["EVALSHA", &digest, "1", "key"]).integer(), Some(7));
}
