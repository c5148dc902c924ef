//! Commands and options that Valkey 9 and Redis 8 have, and the table of commands lacks.

use std::time::{Duration, Instant};

use dynomite_tests::cluster::Member;
use dynomite_tests::datastore::{newer, with_newer};
use dynomite_tests::{Client, Cluster, Datastore, Node, NodeOptions, Shape, Value, until};

/// Each datastore lacks some of these. The first word of a key is a hash tag.
const LINES: &[&str] = &[
    "HSET {t}h a 1 b 2 c 3 d 4",
    "HEXPIRE {t}h 1000 FIELDS 3 a b none",
    "HEXPIRE {t}h 10 GT FIELDS 1 a",
    "HINCRBY {t}h a 5",
    "HPERSIST {t}h FIELDS 1 b",
    "HGETEX {t}h PX 500000 FIELDS 1 c",
    "HSETEX {t}h FNX EX 2000 FIELDS 2 e 5 fields 6",
    "HSETEX {t}h FNX EX 2000 FIELDS 1 e 7",
    "HSETEX {t}h KEEPTTL FIELDS 1 a 8",
    "HPEXPIREAT {t}h 1 FIELDS 1 d",
    "HGETDEL {t}h FIELDS 2 b none",
    "SET {t}s nx",
    "SET {t}s b IFEQ nx",
    "SET {t}s c IFEQ other GET",
    "SET {t}s d IFEQ b GET EX 1000",
    "SET {t}s e IFNE x KEEPTTL",
    "HEXPIRE {t}s 10 FIELDS 1 a",
    "MSETEX 2 {t}m 1 {t}n 2 NX PX 900000",
    "DELIFEQ {t}m 2",
    "DELIFEQ {t}m 1",
    "DELEX {t}n IFEQ 2",
    "INCREX {t}i BYINT 7 UBOUND 10 EX 1000",
    "INCREX {t}i BYINT 7 UBOUND 10",
    "INCREX {t}i BYINT 7 UBOUND 10 SATURATE PERSIST",
    "INCREX {t}j BYFLOAT 0.5",
    "XADD {t}x 1-1 f v",
    "XADD {t}x 2-1 f v",
    "XADD {t}x KEEPREF MAXLEN ~ 100 3-1 f v",
    "XGROUP CREATE {t}x g 0",
    "XREADGROUP GROUP g c COUNT 2 STREAMS {t}x >",
    "XREADGROUP GROUP g c MAXCOUNT 1 MAXSIZE 1000 STREAMS {t}x >",
    "XACKDEL {t}x g IDS 1 1-1",
    "XDELEX {t}x DELREF IDS 1 3-1",
    "VADD {t}v VALUES 2 1 0 one",
    "VADD {t}v VALUES 2 0 1 two SETATTR {}",
    "VADD {t}r REDUCE 2 VALUES 3 1 2 3 one",
    "VREM {t}v one",
    "ARSET {t}a 3 x y",
    "ARINSERT {t}a z",
    "ARDEL {t}a 4",
];

/// The datastore chooses a part of each reply, so only the replicas are compared.
const CHOOSING: &[&str] =
    &["XADD {t}x KEEPREF * f v", "XADD {t}x IDMP producer id * f v", "XADD {t}x IDMP producer id * f v"];

const READS: &[&str] =
    &["HEXPIRETIME {t}h FIELDS 1 none", "DIGEST {t}s", "VISMEMBER {t}v two", "VEMB {t}v two", "ARGET {t}a 3"];

fn start(shape: Shape, level: &str) -> Option<Cluster> {
    let shape = shape.line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"));
    Cluster::start(shape.line("hash_tag: '{}'"))
}

/// An error counts by its kind, since the node words some errors in another way.
fn kind_of(reply: Value) -> Value {
    if reply.is_error() { Value::Error(String::new()) } else { reply }
}

/// A way to send a command.
type Way = fn(&mut Client, &str) -> Value;

const ALONE: Way = |client, line| client.ask(line);
const QUEUED: Way = |client, line| {
    let _ = (client.ask("MULTI"), client.ask(line), client.ask("EXISTS {t}none"));
    client.ask("EXEC")
};
const WATCHED: Way = |client, line| {
    client.ask("WATCH {t}none");
    QUEUED(client, line)
};
const SCRIPTED: Way = |client, line| {
    client.call(["EVAL", "return redis.pcall(unpack(ARGV))", "1", "{t}"].into_iter().chain(line.split(' ')))
};

fn check_ways(cluster: &Cluster, ways: &[Way]) {
    let datastore = Datastore::redis().unwrap();
    let (mut direct, mut client) = (datastore.client(), cluster.client(cluster.members.len() - 1));
    for (number, way) in ways.iter().enumerate() {
        assert_eq!([direct.ask("FLUSHALL"), client.ask("FLUSHALL")], [Value::ok(), Value::ok()]);
        cluster.until_equal();
        for line in LINES {
            assert_eq!(kind_of(way(&mut client, line)), kind_of(way(&mut direct, line)), "{line} in way {number}");
            cluster.until_equal();
        }
        for line in CHOOSING {
            assert_eq!(way(&mut client, line).is_error(), way(&mut direct, line).is_error(), "{line} in way {number}");
        }
        cluster.until_equal();
    }
    let _ = (client.ask("HELLO 3"), direct.ask("HELLO 3"));
    for line in READS {
        assert_eq!(kind_of(client.ask(line)), kind_of(direct.ask(line)), "{line} in RESP3");
    }
}

#[test]
fn the_log_replicates_them_without_copying_a_key() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 2, 2), "dc_quorum") else { return };
        cluster.until_led();
        let copies = || -> u64 {
            let of = |node: &Node| ["keys_copied", "images", "effects_failed"].map(|name| node.stat(name));
            cluster.members.iter().flat_map(|member| of(&member.node)).sum()
        };
        let before = copies();
        check_ways(&cluster, &[ALONE, WATCHED, SCRIPTED]);
        // Plain replication passes on neither the number of deliveries nor a consumer without entries.
        for (way, name) in [(ALONE, "one"), (SCRIPTED, "two")] {
            way(&mut cluster.client(0), &format!("XREADGROUP GROUP g {name} CLAIM 0 STREAMS {{t}}x >"));
            way(&mut cluster.client(0), "XREADGROUP GROUP g c STREAMS {t}x >");
            way(&mut cluster.client(0), &format!("XREADGROUP GROUP g idle-{name} STREAMS {{t}}x >"));
        }
        cluster.until_equal();
        for mut datastore in cluster.owners("t").into_iter().map(|owner| cluster.datastores().remove(owner)) {
            // Replicas count as equal without their idle consumers, so a follower may not have applied the last one yet.
            until("the replica has both idle consumers", || {
                let consumers = format!("{:?}", datastore.ask("XINFO CONSUMERS {t}x g"));
                consumers.contains("idle-one") && consumers.contains("idle-two")
            });
        }
        assert_eq!(copies(), before);
    });
}

#[test]
fn plain_replication_passes_on_their_results() {
    with_newer(|| {
        for level in ["dc_one", "dc_safe_quorum"] {
            let Some(cluster) = start(Shape::plain(1, 3, 1), level) else { return };
            check_ways(&cluster, &[ALONE, QUEUED, WATCHED]);
        }
    });
}

#[test]
fn a_node_describes_itself_as_its_datastore_does() {
    with_newer(|| {
        let Some(datastore) = Datastore::redis() else { return };
        let node = Node::before(&datastore);
        let (mut direct, mut client) = (datastore.client(), node.client());
        for version in ["HELLO 3", "HELLO 2"] {
            let (ours, theirs) = (client.ask(version), direct.ask(version));
            ["server", "version", "modules"].iter().for_each(|name| assert_eq!(ours.at(name), theirs.at(name)));
        }
        for entry in direct.ask("COMMAND").elements().iter().map(Value::elements) {
            let name = entry[0].text();
            // The cursor of CLUSTERSCAN is described as a key.
            if !entry[8].elements().is_empty() && name != "clusterscan" {
                let ours = client.call(["COMMAND", "INFO", &name]);
                assert_eq!(ours.elements()[0].elements().get(3..6), Some(&entry[3..6]), "{name}");
            }
        }
    });
}

#[test]
fn a_datastore_that_is_upgraded_is_asked_again() {
    with_newer(|| {
        let Some(newer) = Datastore::redis() else { return };
        let mut datastore = Datastore::redis().unwrap();
        datastore.restart_as(dynomite_tests::need::find("redis-server").unwrap());
        let node = Node::before(&datastore);
        let line = "HTTL h FIELDS 1 a";
        assert_eq!(node.client().ask(line).is_error(), datastore.client().ask(line).is_error());
        datastore.restart_as(newer.program().to_owned());
        until("the node serves the new command", || node.client().ask(line) == Value::Array(vec![Value::Integer(-2)]));
    });
}

#[test]
fn the_categories_of_a_user_apply() {
    with_newer(|| {
        let (Some(datastore), directory) = (Datastore::redis(), tempfile::tempdir().unwrap()) else { return };
        let file = directory.path().join("users");
        std::fs::write(&file, "user default on nopass ~a* +@all -@write +@string\n").unwrap();
        let node =
            Node::start(dynomite_tests::NodeOptions::before(&datastore).line(&format!("acl_file: {}", file.display())));
        let is_denied = |line| node.client().ask(line).text().starts_with("NOPERM");
        let lines =
            ["HTTL a FIELDS 1 f", "HTTL b FIELDS 1 f", "HPERSIST a FIELDS 1 f", "MSETEX 1 a b", "MSETEX 2 a 1 b 2"];
        assert_eq!(lines.map(is_denied), [false, true, true, false, true]);
    });
}

/// Runs `act` with a client of each node at the same time.
fn at_each_node<T: Send>(cluster: &Cluster, act: impl Fn(usize, &mut Client) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let start = |member| {
            let (mut client, act) = (cluster.client(member), &act);
            scope.spawn(move || act(member, &mut client))
        };
        let threads: Vec<_> = (0..cluster.members.len()).map(start).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn a_condition_has_one_winner() {
    with_newer(|| {
        for (has_log, level) in [(true, "dc_one"), (false, "dc_quorum")] {
            let shape = if has_log { Shape::log(1, 3, 1) } else { Shape::plain(1, 3, 1) };
            let Some(cluster) = start(shape, level) else { return };
            let mut lines = vec!["SET s# @ IFEQ old"];
            if has_log {
                cluster.until_led();
                lines.extend(["ZADD z# NX @ m", "HSETNX h# f @", "EXPIRE h# 100@ NX"]);
            }
            let mut client = cluster.client(0);
            (0..50).for_each(|key| assert_eq!(client.ask(&format!("SET s{key} old")), Value::ok()));
            cluster.until_equal();
            let wins = at_each_node(&cluster, |member, client| {
                let lines = (0..50).flat_map(|key| lines.iter().map(move |line| line.replace('#', &key.to_string())));
                let replies = lines.map(|line| client.ask(&line.replace('@', &member.to_string())));
                replies.filter(|reply| *reply == Value::ok() || *reply == Value::Integer(1)).count()
            });
            assert_eq!(wins.iter().sum::<usize>(), 50 * lines.len());
            cluster.until_equal();
        }
    });
}

#[test]
fn plain_replication_puts_a_late_entry_in_its_place() {
    with_newer(|| {
        let Some(cluster) = start(Shape::plain(1, 3, 1), "dc_safe_quorum") else { return };
        at_each_node(&cluster, |_, client| {
            (0..100).map(|_| client.ask("XADD x * f v")).for_each(|reply| assert!(!reply.is_error(), "{reply:?}"));
        });
        cluster.until_equal();
        assert_eq!(cluster.client(0).ask("XLEN x"), Value::Integer(300));
    });
}

#[test]
fn a_deadline_of_one_field_loses_no_write_of_another() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(2, 2, 1), "dc_one") else { return };
        cluster.until_led();
        at_each_node(&cluster, |member, client| {
            for number in 0..40 {
                assert_eq!(client.ask(&format!("HSET h {member}-{number} v")), Value::Integer(1));
                assert!(!client.ask("HINCRBY h count 1").is_error());
                if client.ask("INCREX count EX 1000").is_error() {
                    client.ask("INCR count");
                }
                let reply = client.ask(&format!("HEXPIRE h 1000 FIELDS 1 {member}-{number}"));
                assert_eq!(reply.elements(), [Value::Integer(1)]);
            }
        });
        cluster.until_equal();
        let mut client = cluster.client(0);
        assert_eq!(client.ask("GET count").text(), "160");
        assert_eq!((client.ask("HLEN h"), client.ask("HGET h count").text()), (Value::Integer(161), "160".to_owned()));
    });
}

/// The replica gets an extension and an increment after its own copies of the fields have expired.
#[test]
fn a_replica_that_is_late_has_the_same_fields() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 3, 1), "dc_one") else { return };
        let leader = cluster.until_led();
        let (late, mut client) = (&cluster.members[(leader + 1) % 3], cluster.client(leader));
        for key in ["extended", "counted"] {
            client.ask(&format!("HSET {key} f 1 other 1"));
            assert_eq!(client.ask(&format!("HPEXPIRE {key} 3000 FIELDS 1 f")).elements(), [Value::Integer(1)]);
        }
        let expires = Instant::now() + Duration::from_secs(3);
        cluster.until_equal();
        late.node.process().pause();
        assert_eq!(client.ask("HEXPIRE extended 1000 FIELDS 1 f").elements(), [Value::Integer(1)]);
        assert_eq!(SCRIPTED(&mut client, "HINCRBY counted f 1"), Value::Integer(2));
        until("the first deadline has passed", || Instant::now() > expires);
        late.node.process().resume();
        assert_eq!(client.ask("SET last write"), Value::ok());
        cluster.until_equal();
        assert_eq!(["HKEYS extended", "HKEYS counted"].map(|line| client.ask(line).elements().len()), [2, 1]);
    });
}

/// Redis 8.8 gives the new deadline to a field that has expired and is not deleted yet.
#[test]
fn an_extension_just_after_the_deadline_of_a_field_leaves_the_replicas_equal() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 3, 1), "dc_quorum") else { return };
        let mut client = cluster.client(cluster.until_led());
        for (key, is_scripted) in (0..60).map(|key| (format!("h{key}"), key % 2 == 1)) {
            client.ask(&format!("HSET {key} f 1 g 1"));
            assert_eq!(client.ask(&format!("HPEXPIRE {key} 5 FIELDS 1 f")).elements(), [Value::Integer(1)]);
            let expires = Instant::now() + Duration::from_millis(6);
            until("the deadline has passed", || Instant::now() > expires);
            let extension = format!("HPEXPIRE {key} 600000 FIELDS 1 f");
            assert!(!if is_scripted { SCRIPTED(&mut client, &extension) } else { client.ask(&extension) }.is_error());
        }
        cluster.until_equal();
    });
}

#[test]
fn a_command_that_the_leader_lacks_fails_alone() {
    let Some(cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    let follower = (cluster.until_led() + 1) % 3;
    let (line, cluster) = ("HPERSIST h FIELDS 1 a", std::cell::RefCell::new(cluster));
    if !cluster.borrow().datastores()[0].ask(line).is_error() {
        return dynomite_tests::need::skip("the system's Redis is not older than the others");
    }
    with_newer(|| {
        let (newer, cluster) = (Datastore::redis().unwrap(), &mut *cluster.borrow_mut());
        cluster.members[follower].datastore.as_mut().unwrap().restart_as(newer.program().to_owned());
        cluster.until_led();
        let mut client = cluster.client(follower);
        until("the leader refuses it", || client.ask(line).text().contains("at the replica that executes it"));
        let replies = ["MULTI", "SET k v", line, "EXEC", "GET k"].map(|line| client.ask(line));
        assert!(replies[3].text().starts_with("EXECABORT") && replies[4] != Value::Bulk(b"v".to_vec()), "{replies:?}");
    });
}

#[test]
fn a_cluster_moves_between_redis_and_valkey_rack_by_rack() {
    let (Some(valkey), Some(redis)) = (newer("valkey-server"), newer("redis-server")) else { return };
    let Some(mut cluster) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    client.call(["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    for line in ["SET s 1 EX 1000", "RPUSH l a b", "SADD e a b", "SADD i 1 2", "HSET h a 1", "ZADD z 0.5 a"] {
        assert!(!client.ask(line).is_error(), "{line}");
    }
    for (round, program) in [&redis, &valkey, &redis].into_iter().enumerate() {
        for number in 0..3 {
            cluster.until_equal();
            let member = &mut cluster.members[number];
            let before = member.node.stat("keys_copied");
            member.datastore.as_mut().unwrap().restart_as(program.clone());
            // The log may still have all writes, and then it replays them.
            let has_keys =
                |member: &Member| member.datastore.as_ref().unwrap().client().ask("DBSIZE").integer() == Some(6);
            until("the datastore has the keys", || has_keys(member));
            cluster.until_led();
            let member = &cluster.members[number];
            member.node.post("/v1/rebuild");
            until("the keys are copied", || member.node.stat("keys_copied") >= before + 7);
            cluster.until_led();
            // The result of this command is replicated as a dump, which Redis 7.0 can read for these types.
            let key = if round == 0 { "h" } else { "e" };
            for line in [format!("RENAME {key} other"), format!("RENAME other {key}")] {
                assert_eq!(client.ask(&line), Value::ok(), "{line}");
            }
        }
    }
    cluster.until_equal();
    assert_eq!((client.ask("FCALL f 0").integer(), client.ask("SCARD e").integer()), (Some(7), Some(2)));
}

#[test]
fn an_acl_file_may_name_every_command_and_category_of_a_newer_datastore() {
    with_newer(|| {
        let Some(datastore) = Datastore::redis() else { return };
        let mut direct = datastore.client();
        let mut rules = |line: &str, sign: &str| -> String {
            direct.ask(line).elements().iter().map(|name| format!(" {sign}{}", name.text())).collect()
        };
        let all = format!("user all on nopass ~*{}{}", rules("COMMAND LIST", "+"), rules("ACL CAT", "-@"));
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("users.acl");
        let users = "user default on nopass ~* &* +@all -hexpire\nuser few on nopass ~* +hset +httl";
        std::fs::write(&file, format!("{all}\n{users}\n")).unwrap();
        let node = Node::start(NodeOptions::before(&datastore).line(&format!("acl_file: {}", file.display())));
        let mut client = node.client();
        assert_eq!(client.ask("HSET h f v"), Value::Integer(1));
        assert!(client.ask("HEXPIRE h 100 FIELDS 1 f").text().starts_with("NOPERM"));
        assert_eq!(client.ask("HPEXPIRE h 100000 FIELDS 1 f").elements(), [Value::Integer(1)]);
        assert_eq!(client.ask("AUTH few any"), Value::ok());
        assert!(!client.ask("HTTL h FIELDS 1 f").is_error());
        assert!(client.ask("HPTTL h FIELDS 1 f").text().starts_with("NOPERM"));
    });
}

/// A full Valkey 9.2 refuses SCRIPT LOAD, as the ACL does here.
#[test]
fn a_script_frees_the_memory_of_a_datastore_that_loads_none() {
    let Some(cluster) = start(Shape::log(1, 2, 1), "dc_quorum") else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET {t}a 1 {t}b 2"), Value::ok());
    for mut datastore in cluster.datastores() {
        for line in ["CONFIG SET maxmemory 1", "ACL SETUSER default -script|load"] {
            assert_eq!(datastore.ask(line), Value::ok());
        }
    }
    assert_eq!(client.call(["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", "{t}a"]), Value::bulk("1"));
    for key in ["{t}a", "{t}b"] {
        assert_eq!(client.call(["EVAL", "return redis.call('DEL', KEYS[1])", "1", key]), Value::Integer(1));
    }
    for mut datastore in cluster.datastores() {
        until("each replica has freed the memory", || datastore.ask("DBSIZE") == Value::Integer(0));
    }
}
