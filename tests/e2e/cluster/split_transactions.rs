//! Transactions whose keys have several owners, with `split_transactions`.

use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Datastore, Random, Shape, Value, random, until};

const OPTION: &str = "split_transactions: true";

fn shapes() -> [Shape; 3] {
    [Shape::log(1, 2, 2), Shape::plain(1, 2, 2), Shape::redis(1, 1, 3)]
}

/// Returns a key of each of the first two nodes.
fn keys(cluster: &Cluster) -> [String; 2] {
    let keys = (0..).map(|number| format!("k{number}"));
    [0, 1].map(|member| keys.clone().find(|key| cluster.owners(key)[0] == member).unwrap())
}

fn transact(client: &mut Client, lines: &[&str]) -> Value {
    client.ask("MULTI");
    lines.iter().for_each(|line| assert_eq!(client.ask(line).text(), "QUEUED", "{line}"));
    client.ask("EXEC")
}

fn command(random: &mut Random) -> String {
    let [a, b, c] = [(); 3].map(|()| random.below(8));
    match random.below(14) {
        0 => format!("SET s{a} {b}"),
        1 => format!("INCR s{a}"),
        2 => format!("MSET s{a} 1 s{b} 2 s{c} 3"),
        3 => format!("MGET s{a} s{b} l{c} s{a}"),
        4 => format!("DEL s{a} l{b} h{c}"),
        5 => format!("EXISTS s{a} l{b} h{c} s{a}"),
        6 | 7 => format!("RPUSH l{a} {b} {c}"),
        8 => format!("LPOP l{a}"),
        9 => format!("HSET h{a} f {b}"),
        10 => format!("HGETALL h{a}"),
        11 => format!("INCR l{a}"),
        12 => format!("SET s{a} {b} NX"),
        _ => format!("ECHO {a}"),
    }
}

#[test]
fn one_client_gets_the_replies_of_one_redis() {
    let mut random = Random::from_seed(random::seed());
    for shape in shapes() {
        let shape = shape.line(OPTION).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
        let (Some(cluster), Some(alone)) = (Cluster::start(shape), Datastore::redis()) else { return };
        for (member, version) in [(0, 2), (1, 3)] {
            let mut clients = [cluster.client(member), alone.client()];
            clients.iter_mut().for_each(|client| _ = client.ask(&format!("HELLO {version}")));
            for _ in 0..60 {
                let mut lines = vec![command(&mut random), "MULTI".to_owned()];
                lines.extend((0..1 + random.below(8)).map(|_| command(&mut random)).collect::<Vec<_>>());
                lines.extend(["EXEC".to_owned(), command(&mut random)]);
                let [got, expected] = clients.each_mut().map(|client| {
                    client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
                    lines.iter().map(|_| client.reply()).collect::<Vec<_>>()
                });
                assert_eq!(got, expected, "{:?}: {lines:?}", cluster.shape);
            }
        }
        cluster.until_equal();
    }
}

#[test]
fn a_message_follows_its_write_and_comes_once() {
    for shape in shapes() {
        let Some(cluster) = Cluster::start(shape.line(OPTION)) else { return };
        let [one, other] = keys(&cluster);
        let mut subscribers: Vec<_> = (0..cluster.members.len()).map(|member| cluster.client(member)).collect();
        subscribers.iter_mut().for_each(|subscriber| _ = subscriber.ask("SUBSCRIBE news"));
        for text in ["first", "second"] {
            let lines = [format!("INCR {one}"), format!("SET {other} {text}"), format!("PUBLISH news {text}")];
            assert_eq!(transact(&mut cluster.client(0), &lines.each_ref().map(String::as_str)).elements().len(), 3);
            subscribers.iter_mut().for_each(|subscriber| assert_eq!(subscriber.reply().elements()[2].text(), text));
        }
    }
}

#[test]
fn what_cannot_be_divided_is_refused_whole() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 2, 2)) else { return };
    let ([one, other], mut client) = (keys(&cluster), cluster.client(0));
    let mut refusal = |before: &str, line: String| {
        for line in [before, "MULTI", &format!("INCR {one}")] {
            assert!(!client.ask(line).is_error(), "{line}");
        }
        let (reply, exec) = (client.ask(&line), client.ask("EXEC"));
        assert_eq!(reply.is_error(), exec.is_error(), "{line}: {reply:?} {exec:?}");
        reply.text()
    };
    assert!(refusal("PING", format!("INCR {other}")).ends_with("split_transactions divides the transaction"));
    let node = &mut cluster.members[0].node;
    node.settings.lines.push(OPTION.to_owned());
    node.write_configuration();
    assert!(node.post("/v1/reload").contains("split_transactions"));
    until("the option acts", || refusal("PING", format!("GET {other}")) == "QUEUED");
    assert!(refusal("PING", format!("RENAME {one} {other}")).contains("Keys of 'rename' belong to different nodes"));
    assert!(refusal("PING", format!("MSETNX {one} 1 {other} 2")).contains("belong to different nodes"));
    assert_eq!(
        (client.ask(&format!("GET {one}")).text(), client.ask(&format!("GET {other}"))),
        ("1".into(), Value::Null)
    );
}

#[test]
fn plain_replication_divides_no_watched_transaction() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line(OPTION)) else { return };
    let ([one, other], mut client) = (keys(&cluster), cluster.client(0));
    let replies =
        [&format!("WATCH {one}"), "MULTI", &format!("INCR {other}"), "EXEC"].map(|line| client.ask(line).text());
    assert!(replies[2].ends_with("of a new cluster") && replies[3].starts_with("EXECABORT"), "{replies:?}");
}

#[test]
fn a_change_of_any_watched_key_stops_all_parts() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2).line(OPTION).line("write_consistency: dc_quorum")) else {
        return;
    };
    let ([one, other], mut client, mut writer) = (keys(&cluster), cluster.client(0), cluster.client(3));
    let (both, lines) = (format!("{one} {other}"), [format!("INCR {one}"), format!("INCR {other}")]);
    for (watched, lines) in [(&one, &lines[..]), (&other, &lines[..1]), (&other, &lines[..])] {
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        for changed in watched.split(' ').map(Some).chain([None]) {
            client.ask(&format!("DEL {both}"));
            assert_eq!(client.ask(&format!("WATCH {watched}")), Value::ok());
            changed.iter().for_each(|key| _ = writer.ask(&format!("SET {key} 0")));
            let done = if changed.is_some() { 0 } else { lines.len() };
            assert_eq!(
                transact(&mut client, &lines).elements(),
                vec![Value::Integer(1); done],
                "{watched} {changed:?}"
            );
            let values = client.ask(&format!("MGET {both}"));
            assert_eq!(values.elements().iter().filter(|value| value.text() == "1").count(), done);
        }
    }
}

#[test]
fn watched_keys_need_one_owner() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2).line(OPTION)) else { return };
    let ([one, other], mut client) = (keys(&cluster), cluster.client(0));
    for (before, watched) in [("PING".to_owned(), format!("{one} {other}")), (format!("WATCH {one}"), other.clone())] {
        assert!(!client.ask(&before).is_error());
        assert!(client.ask(&format!("WATCH {watched}")).text().contains("belong to different nodes"));
        assert_eq!(transact(&mut client, &[&format!("INCR {one}")]).elements(), [], "{before}");
    }
    assert_eq!(client.ask(&format!("EXISTS {one}")), Value::Integer(0));
}

#[test]
fn clients_that_watch_a_key_and_write_keys_of_two_owners_lose_no_update() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2).line(OPTION).line("write_consistency: dc_quorum")) else {
        return;
    };
    let [one, other] = keys(&cluster);
    std::thread::scope(|scope| {
        for mut client in (0..4).map(|member| cluster.client(member)) {
            let (one, other) = (&one, &other);
            scope.spawn(move || {
                for _ in 0..15 {
                    until("the transaction is executed", || {
                        client.ask(&format!("WATCH {one}"));
                        let next = client.ask(&format!("GET {one}")).text().parse().unwrap_or(0) + 1;
                        !transact(&mut client, &[&format!("INCR {other}"), &format!("SET {one} {next}")])
                            .elements()
                            .is_empty()
                    });
                }
            });
        }
    });
    cluster.until_equal();
    assert_eq!(
        cluster.client(0).ask(&format!("MGET {one} {other}")).elements(),
        [Value::bulk("60"), Value::bulk("60")]
    );
}

#[test]
fn a_blocking_pop_takes_one_element_of_any_owner() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2).line(OPTION).line("write_consistency: dc_quorum")) else {
        return;
    };
    let ([one, other], mut client, mut writer) = (keys(&cluster), cluster.client(0), cluster.client(3));
    let popped = |reply: Value| reply.elements().iter().map(Value::text).collect::<Vec<_>>();
    [&one, &other].iter().for_each(|key| _ = writer.ask(&format!("RPUSH {key} a")));
    for key in [&other, &one] {
        assert_eq!(popped(client.ask(&format!("BRPOP {other} {one} 1"))), [key, "a"], "the first key goes first");
    }
    let started = Instant::now();
    assert_eq!(popped(client.ask(&format!("BLPOP {one} {other} 0.25"))), [] as [String; 0]);
    assert!(started.elapsed() >= Duration::from_millis(250));
    for key in [&one, &other] {
        client.send(&[words(&format!("BLPOP {one} {other} 0")), words("PING")].concat());
        assert!(client.is_silent(Duration::from_millis(150)));
        writer.ask(&format!("RPUSH {key} b c"));
        assert_eq!((popped(client.reply()), client.reply().text()), (vec![key.clone(), "b".into()], "PONG".into()));
        assert_eq!(writer.ask(&format!("LPOP {key}")).text(), "c");
    }
}

#[test]
fn the_commands_of_an_owner_that_is_down_get_errors() {
    for shape in shapes() {
        let Some(mut cluster) = Cluster::start(shape.line(OPTION).line("timeout: 500")) else { return };
        let [one, other] = keys(&cluster);
        cluster.owners(&other).into_iter().for_each(|member| cluster.members[member].node.kill());
        let lines = [format!("INCR {one}"), format!("INCR {other}"), format!("INCR {one}")];
        let reply = transact(&mut cluster.client(0), &lines.each_ref().map(String::as_str));
        assert!(matches!(reply.elements(), [Value::Integer(1), Value::Error(_), Value::Integer(2)]), "{reply:?}");
    }
}
