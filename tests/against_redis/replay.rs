//! Replayed commands on other replicas: all replicas end with the same data, in whatever order the commands arrive.

use dynomite_protocol::resp::replay;
use dynomite_tests::{Client, Datastore, Random, Value, random, resp};

/// Executes a command at the first replica; returns the command for the others.
fn lead(first: &mut Client, command: &str, datacenter: usize) -> Option<Vec<u8>> {
    let frame = resp::request(command.split(' '));
    let sent = super::decode(&frame, |request| {
        assert!(replay::is_needed(&request), "{command}");
        let mut sent = Vec::new();
        replay::first(&request, datacenter, 2, &mut sent);
        sent
    });
    first.send(&sent.expect("a request"));
    let reply = first.frame();
    assert!(!reply.starts_with(b"-"), "{command}: {}", reply.escape_ascii());
    let mut replayed = Vec::new();
    let answer = super::decode(&frame, |request| replay::replay(&request, &reply, &mut replayed));
    answer.expect("a request").map(|_| replayed)
}

#[track_caller]
fn ask(client: &mut Client, frame: &[u8]) -> Value {
    client.send(frame);
    let reply = client.frame();
    Value::parse(&reply).expect("a reply").0
}

#[test]
fn randomly_popped_members_are_removed_everywhere() {
    let (Some(redis), Some(other)) = (Datastore::redis(), Datastore::redis()) else { return };
    let (mut first, mut second) = (redis.client(), other.client());
    for client in [&mut first, &mut second] {
        client.ask("sadd s a b c d e f g h");
    }
    for command in ["spop s", "spop s 3", "spop s 0"] {
        if let Some(frame) = lead(&mut first, command, 0) {
            ask(&mut second, &frame);
        }
        let sorted = |client: &mut Client| format!("{:?}", client.ask("sort s alpha"));
        assert_eq!(sorted(&mut first), sorted(&mut second), "{command}");
    }
    assert_eq!(first.ask("scard s"), Value::Integer(4));
    assert!(lead(&mut first, "spop none", 0).is_none());
}

/// Elements that one replica pops or moves are popped or moved at the other one, with equal times to live.
#[test]
fn lists_and_sorted_sets_are_the_same_everywhere() {
    let (Some(redis), Some(other)) = (Datastore::redis(), Datastore::redis()) else { return };
    let (mut first, mut second) = (redis.client(), other.client());
    let mut random = Random::from_seed(random::seed());
    for _ in 0..1000 {
        let (key, to, element) = (random.below(3), random.below(3), random.below(4));
        let end = ["LEFT", "RIGHT"];
        let (from_end, to_end) = (random.pick(&end), random.pick(&end));
        let mut both = |line: &str| {
            first.ask(line);
            second.ask(line);
        };
        match random.below(12) {
            0..4 => {
                let push = random.pick(&["LPUSH", "RPUSH"]);
                both(&format!("{push} l{key} {element} {to}"));
            }
            4 => both(&format!("EXPIRE l{key} 1000")),
            5 => both(&format!("ZADD z {element} m{key} {to} m{to}")),
            chosen => {
                let command = match chosen {
                    6 => format!("lpop l{key}"),
                    7 => format!("rpop l{key} 2"),
                    8 => format!("lmpop 2 l{key} l{to} {from_end} count 2"),
                    9 => format!("lmove l{key} l{to} {from_end} {to_end}"),
                    10 => format!("rpoplpush l{key} l{to}"),
                    _ => format!("zpopmin z {element}"),
                };
                if let Some(frame) = lead(&mut first, &command, 0) {
                    let found = ask(&mut second, &frame);
                    assert!(matches!(found, Value::Integer(1..)), "{command}: {found:?}");
                }
            }
        }
        for line in ["LRANGE l0 0 -1", "LRANGE l1 0 -1", "LRANGE l2 0 -1", "ZRANGE z 0 -1 WITHSCORES"] {
            assert_eq!(first.ask(line), second.ask(line), "{line}");
        }
        let mut has_time =
            |key| [&mut first, &mut second].map(|client| client.ask(&format!("TTL l{key}")).integer() > Some(0));
        (0..3).for_each(|key| assert!(matches!(has_time(key), [true, true] | [false, false]), "l{key}"));
    }
}

/// The first replica decides whether a condition is met. Both have the same afterwards.
#[test]
fn conditions_have_the_same_effect_everywhere() {
    let (Some(redis), Some(other)) = (Datastore::redis(), Datastore::redis()) else { return };
    let (mut first, mut second) = (redis.client(), other.client());
    let mut random = Random::from_seed(random::seed());
    for _ in 0..1000 {
        let (key, to, value) = (random.below(3), random.below(3), random.below(4));
        let line = match random.below(12) {
            0 => format!("set k{key} {value} nx"),
            1 => format!("set k{key} {value} xx get"),
            2 => format!("setnx k{key} {value}"),
            3 => format!("msetnx k{key} {value} k{to} {value}"),
            4 => format!("getdel k{key}"),
            5 if key != to && first.ask(&format!("exists k{key}")) == Value::Integer(1) => {
                format!("renamenx k{key} k{to}")
            }
            6 if key != to => format!("copy k{key} k{to}"),
            7 => format!("hsetnx h{key} f{to} {value}"),
            8 => format!("rpushx l{key} {value}"),
            9 if key != to => format!("smove s{key} s{to} {value}"),
            10 => format!("smove s{key} s{key} {value}"),
            _ => {
                for line in
                    [format!("sadd s{key} {value}"), format!("lpush l{key} {value}"), format!("del l{to} k{to}")]
                {
                    first.ask(&line);
                    second.ask(&line);
                }
                continue;
            }
        };
        if let Some(frame) = lead(&mut first, &line, 0) {
            assert!(!ask(&mut second, &frame).is_error(), "{line}");
        }
        for number in 0..3 {
            for read in ["GET k", "HGETALL h", "LRANGE l", "SORT s"] {
                let rest = if read.starts_with('L') { " 0 -1" } else { "" };
                let read = format!("{read}{number}{rest}");
                assert_eq!(first.ask(&read), second.ask(&read), "{line}, {read}");
            }
        }
    }
}

/// Two datacenters add to one stream; the replicas of each get the entries of the other in any order.
#[test]
fn a_stream_is_the_same_whatever_comes_first() {
    let (Some(redis), Some(other)) = (Datastore::redis(), Datastore::redis()) else { return };
    let (mut here, mut there) = (redis.client(), other.client());
    let mut random = Random::from_seed(random::seed());
    for options in ["", "maxlen 7 "] {
        let (mut to_here, mut to_there) = (Vec::new(), Vec::new());
        for n in 0..100 {
            to_there.extend(lead(&mut here, &format!("xadd x {options}* f here{n}"), 0));
            to_here.extend(lead(&mut there, &format!("xadd x {options}* f there{n}"), 1));
            // Commands in transit arrive some time later, in any order.
            for (client, frames) in [(&mut here, &mut to_here), (&mut there, &mut to_there)] {
                while frames.len() > 5 {
                    let reply = ask(client, &frames.swap_remove(random.below(frames.len())));
                    assert!(matches!(reply, Value::Bulk(_)), "{reply:?}");
                }
            }
        }
        to_here.iter().for_each(|frame| _ = ask(&mut here, frame));
        to_there.iter().for_each(|frame| _ = ask(&mut there, frame));
        let (one, other) = (here.ask("xrange x - +"), there.ask("xrange x - +"));
        assert_eq!(one.elements().len(), if options.is_empty() { 200 } else { 7 });
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
        // The next id is greater than all of them.
        assert!(lead(&mut here, "xadd x * f last", 0).is_some());
        here.ask("del x");
        there.ask("del x");
    }
}

#[test]
fn an_entry_that_is_there_is_not_added_twice() {
    let Some(redis) = Datastore::redis() else { return };
    let mut client = redis.client();
    let frame = lead(&mut client, "xadd x * f v", 0).expect("an entry");
    for _ in 0..2 {
        assert!(matches!(ask(&mut client, &frame), Value::Bulk(_)));
    }
    assert_eq!(client.ask("xlen x"), Value::Integer(1));
    client.ask("set k v");
    let text = String::from_utf8(frame).expect("text").replace("$1\r\nx\r\n", "$1\r\nk\r\n");
    assert!(matches!(ask(&mut client, text.as_bytes()), Value::Error(text) if text.starts_with("WRONGTYPE")));
}

#[test]
fn an_insertion_that_lacks_a_permission_deletes_no_entry() {
    for command in ["xsetid", "xdel", "xinfo", "xrange", "xadd"] {
        let Some(redis) = Datastore::redis() else { return };
        let mut client = redis.client();
        let frame = lead(&mut client, "xadd x * f late", 0).expect("an entry");
        for line in ["del x", "xadd x 9000000000000-0 f later", &format!("acl setuser default -{command}")] {
            assert!(!client.ask(line).is_error(), "{line}");
        }
        assert!(ask(&mut client, &frame).is_error(), "{command}");
        assert_eq!(client.ask("xlen x"), Value::Integer(1), "{command}");
    }
}
