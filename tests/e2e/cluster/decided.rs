//! Commands whose effect depends on chance or time: clients of all nodes get the replies that one Redis would give, and
//! all replicas end with the same data.

use std::collections::BTreeSet;

use dynomite_tests::{Client, Cluster, Shape, Value, until};

/// Every client sends this many requests.
const ROUNDS: usize = 200;

fn start(datacenters: usize, level: &str) -> Option<Cluster> {
    let shape = Shape::redis(datacenters, 3, 1);
    let shape = shape.line(&format!("read_consistency: {level}")).line(&format!("write_consistency: {level}"));
    Cluster::start(shape.line("timeout: 5000"))
}

/// Returns the replies to clients of all these nodes that send the same request at the same time. `#` is its number.
fn from_everywhere(cluster: &Cluster, members: usize, line: &str) -> Vec<Value> {
    std::thread::scope(|scope| {
        let ask = |member| {
            let mut client = cluster.client(member);
            (0..ROUNDS).map(|n| client.ask(&line.replace('#', &n.to_string()))).collect::<Vec<_>>()
        };
        let clients: Vec<_> = (0..members).map(|member| scope.spawn(move || ask(member))).collect();
        clients.into_iter().flat_map(|client| client.join().expect("a client")).collect()
    })
}

fn same_everywhere(cluster: &Cluster, line: &str) -> Value {
    let mut datastores = cluster.datastores();
    let mut said = Value::Null;
    until(&format!("{line} is the same everywhere"), || {
        let mut answers = datastores.iter_mut().map(|datastore| datastore.ask(line));
        said = answers.next().expect("a datastore");
        answers.all(|answer| answer == said)
    });
    said
}

#[test]
fn no_member_is_taken_twice() {
    for level in ["dc_one", "dc_quorum"] {
        let Some(cluster) = start(1, level) else { return };
        let members: Vec<String> = (0..700).map(|n| format!("m{n}")).collect();
        cluster.client(0).ask(&format!("SADD s {}", members.join(" ")));
        same_everywhere(&cluster, "SCARD s");
        let taken = from_everywhere(&cluster, 3, "SPOP s");
        let different: BTreeSet<String> = taken.iter().map(Value::text).collect();
        assert_eq!((taken.len(), different.len()), (600, 600), "{level}");
        assert_eq!(same_everywhere(&cluster, "SCARD s"), Value::Integer(100));
        let left = same_everywhere(&cluster, "SORT s ALPHA");
        assert!(left.elements().iter().all(|member| !different.contains(&member.text())));
    }
}

#[test]
fn no_element_is_taken_twice() {
    for level in ["dc_one", "dc_safe_quorum"] {
        let Some(cluster) = start(1, level) else { return };
        let elements: Vec<String> = (0..700).map(|n| format!("e{n}")).collect();
        for line in ["LPOP l", "EVAL return(redis.call('lpop',KEYS[1])) 1 l"] {
            cluster.client(0).ask(&format!("RPUSH l {}", elements.join(" ")));
            same_everywhere(&cluster, "LLEN l");
            let taken = from_everywhere(&cluster, 3, line);
            let different: BTreeSet<String> = taken.iter().map(Value::text).collect();
            assert_eq!((taken.len(), different.len()), (600, 600), "{level}, {line}");
            assert_eq!(same_everywhere(&cluster, "LLEN l"), Value::Integer(100));
            same_everywhere(&cluster, "LRANGE l 0 -1");
            cluster.client(0).ask("DEL l");
            same_everywhere(&cluster, "LLEN l");
        }
    }
}

#[test]
fn a_counter_gives_each_number_once_and_a_lock_has_one_owner() {
    for level in ["dc_one", "dc_safe_quorum"] {
        let Some(cluster) = start(1, level) else { return };
        let taken = from_everywhere(&cluster, 3, "SET lock# v NX");
        assert_eq!(taken.iter().filter(|reply| **reply == Value::ok()).count(), ROUNDS, "{level}");
        assert!(!taken.iter().any(Value::is_error), "{level}: {taken:?}");
        let numbers: BTreeSet<_> = from_everywhere(&cluster, 3, "INCR n").iter().map(Value::integer).collect();
        if level != "dc_one" {
            assert_eq!(numbers, (1..=3 * ROUNDS as i64).map(Some).collect(), "{level}");
        }
        assert_eq!(same_everywhere(&cluster, "GET n"), Value::bulk("600"));
    }
}

/// Entries arrive in another order at each replica, so their streams consist of other pieces.
#[test]
fn a_stream_with_a_limit_has_the_same_entries_everywhere() {
    let Some(cluster) = start(1, "dc_safe_quorum") else { return };
    let ids = from_everywhere(&cluster, 3, "XADD x MAXLEN ~ 20 * f v");
    assert!(!ids.iter().any(Value::is_error));
    assert_eq!(same_everywhere(&cluster, "XLEN x"), Value::Integer(20));
    same_everywhere(&cluster, "XRANGE x - +");
}

#[test]
fn an_entry_of_a_stream_has_one_id() {
    let Some(cluster) = start(2, "dc_quorum") else { return };
    let ids = from_everywhere(&cluster, 6, "XADD x * f v");
    let ids: BTreeSet<String> = ids.iter().map(Value::text).collect();
    assert_eq!(ids.len(), 6 * ROUNDS);
    let entries = same_everywhere(&cluster, "XRANGE x - +");
    let there: BTreeSet<String> = entries.elements().iter().map(|entry| entry.elements()[0].text()).collect();
    assert!(there == ids, "{} ids, {} entries", ids.len(), there.len());
    let first = ids.first().expect("an id");
    let mut client = cluster.client(4);
    assert_eq!(client.ask(&format!("XDEL x {first}")), Value::Integer(1));
    assert_eq!(same_everywhere(&cluster, "XLEN x"), Value::Integer(6 * ROUNDS as i64 - 1));
}

#[test]
fn a_key_expires_everywhere_at_the_same_time() {
    let Some(cluster) = start(2, "dc_safe_quorum") else { return };
    let mut client = cluster.client(0);
    let is_known = |client: &mut Client| {
        client.ask("SET k v EX 100");
        let mut datastores = cluster.datastores();
        let mut times = datastores.iter_mut().map(|datastore| datastore.ask("PEXPIRETIME k"));
        let first = times.next();
        times.all(|time| Some(time) == first)
    };
    until("the datastores' clocks are known", || is_known(&mut client));
    for line in
        ["SETEX k 100 v", "PSETEX k 99999 v", "EXPIRE k 90", "PEXPIRE k 99998", "SET k v PX 99997 XX", "GETEX k EX 80"]
    {
        assert!(!client.ask(line).is_error(), "{line}");
        let time = same_everywhere(&cluster, "PEXPIRETIME k").integer().expect("a time");
        assert!(time > 0, "{line}");
        // The replies to a client that reads the time at a safe level.
        for (read, least) in [("TTL k", 70), ("PTTL k", 70_000), ("PEXPIRETIME k", time)] {
            assert!(client.ask(read).integer().is_some_and(|reported| reported >= least), "{line}, {read}");
        }
    }
    client.ask("SET k v PX 300");
    until("it is gone", || client.ask("GET k") == Value::Null);
}

/// The replies of replicas to these always differ: at a safe level they would never agree.
#[test]
fn one_replica_answers_random_reads() {
    let Some(cluster) = start(1, "dc_safe_quorum") else { return };
    let mut client = cluster.client(1);
    for line in ["SADD s a b c d e f g h", "HSET h a 1 b 2 c 3 d 4 e 5", "ZADD z 1 a 2 b 3 c 4 d 5 e", "SET k v"] {
        assert!(!client.ask(line).is_error(), "{line}");
    }
    for _ in 0..20 {
        for line in
            ["SRANDMEMBER s 4", "HRANDFIELD h 3", "ZRANDMEMBER z", "OBJECT IDLETIME k", "DUMP h", "MEMORY USAGE h"]
        {
            let reply = client.ask(line);
            assert!(!reply.is_error(), "{line}: {reply:?}");
        }
    }
}
