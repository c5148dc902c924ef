//! Scripts that use keys of other owners without declaring them.

use dynomite_tests::cluster::Member;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::join::until_job;
use super::log_rings::at_quorum;
use super::status::admin;

/// Returns keys with this prefix that a member of the first rack owns.
fn keys_of(cluster: &Cluster, member: usize, prefix: &str) -> impl Iterator<Item = String> {
    (0..).map(move |number| format!("{prefix}{number}")).filter(move |key| cluster.owners(key)[0] == member)
}

const LENIENT: &str = "strict_script_keys: false";
const NOT_LOCAL: &str = "ERR Script attempted to access a non local key";

#[test]
fn undeclared_keys_of_another_owner_are_counted_and_their_prefix_is_named() {
    let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 2, 2)).line(LENIENT)) else { return };
    cluster.until_led();
    let (mut client, tags) = (cluster.client(0), keys_of(&cluster, 0, "app:tags:").next().unwrap());
    let [own, other] = [0, 1].map(|member| keys_of(&cluster, member, "app:item:").next().unwrap());
    let library =
        "#!lua name=l\nredis.register_function('f', function(_, args) return {#args, redis.call('GET', args[1])} end)";
    assert_eq!(client.call(["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!(client.call(["MSET", &own, "1", &other, "1"]), Value::ok());
    let script = "redis.call('PUBLISH', ARGV[1] .. 'news', 1) return redis.call('DEL', KEYS[1], unpack(ARGV))";
    assert_eq!(client.call(["EVAL", script, "1", &tags, &own, &other]), Value::Integer(1));
    assert_eq!(client.call(["FCALL", "f", "1", &tags, &other]).elements(), [Value::Integer(1), Value::Null]);
    let count = |member: &Member| {
        let info: serde_json::Value = serde_json::from_str(&member.node.get("/info")).unwrap();
        info["log"]["foreign_script_keys"].as_u64().unwrap()
    };
    until("both uses are counted", || cluster.members.iter().map(count).sum::<u64>() == 2);
    let (_, text, _) = admin(cluster.members[0].place.host, "check");
    assert!(text.contains("undeclared keys of other owners") && text.contains("hash_prefixes: ['app:']"), "{text}");
    cluster.until_equal();
}

#[test]
fn strict_script_keys_refuses_exactly_the_keys_of_other_owners() {
    for options in ["hash_tag: '{}';hash_prefixes: ['rq:']", "hash: redis_cluster", "hash: md5;hash_tag: '{}'"] {
        let shape = options.split(';').fold(at_quorum(Shape::log(1, 2, 2)), Shape::line);
        let Some(cluster) = Cluster::start(shape) else { return };
        cluster.until_led();
        let (mut client, mut datastore) = (cluster.client(0), cluster.datastores().remove(0));
        let names = (0..40).map(|number| "k\u{e9}y:".repeat(number % 4) + &(number * number * 7).to_string());
        let names: Vec<String> =
            names.chain(["{a}1", "x{a}", "{}a", "{a", "rq:1", "rq:{b}", ""].map(String::from)).collect();
        names
            .iter()
            .map(String::as_str)
            .chain(["a"])
            .for_each(|key| assert_eq!(client.call(["SET", key, "v"]), Value::ok()));
        cluster.until_equal();
        let mut is_first_nodes = |key: &str| datastore.call(["EXISTS", key]) == Value::Integer(1);
        for key in &names {
            let is_allowed = match options.contains("md5") {
                true => key.contains("{a}"),
                false => is_first_nodes(key) == is_first_nodes("a"),
            };
            for (command, call) in [("EVAL", "call('STRLEN', "), ("EVAL_RO", "pcall('EXISTS', KEYS[1], ")] {
                let reply = client.call([command, &format!("return redis.{call}ARGV[1])"), "1", "a", key]);
                let is_refused = reply.text().starts_with(NOT_LOCAL);
                assert!(reply.is_error() == is_refused && is_refused != is_allowed, "{options} {key}: {reply:?}");
            }
        }
        let other = names.iter().find(|key| is_first_nodes(key) != is_first_nodes("a")).unwrap();
        let script = "redis.call('SET', KEYS[1], 'before') redis.call('RENAME', KEYS[1], ARGV[1])";
        assert!(client.call(["EVAL", script, "1", "a", other]).text().starts_with(NOT_LOCAL));
        assert_eq!(client.ask("GET a").text(), "before");
        cluster.until_equal();
    }
}

#[test]
fn a_listing_in_a_script_is_refused_unless_its_pattern_has_one_owner() {
    let options = ["hash_tag: '{}'", "hash_prefixes: ['rq:']", "strict_script_keys: true"];
    let Some(cluster) = Cluster::start(options.into_iter().fold(at_quorum(Shape::log(1, 2, 2)), Shape::line)) else {
        return;
    };
    cluster.until_led();
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET {a}1 v x{a}2 v rq:1 v rq:2 v"), Value::ok());
    let mut run = |keys: &str, line: &str| {
        client
            .call(["EVAL", "return redis.call(unpack(ARGV))"].into_iter().chain(keys.split(' ')).chain(line.split(' ')))
    };
    for line in ["KEYS *", "keys r*", "KEYS *{a}", "KEYS {a*", "SCAN 0", "SCAN 0 COUNT 9 match a?", "DBSIZE", "FLUSHDB"]
    {
        for keys in ["1 a", "1 *", "0"] {
            assert!(run(keys, line).text().starts_with(NOT_LOCAL), "{keys} {line}");
        }
    }
    assert_eq!(run("1 a", "KEYS x{a}*").elements(), [Value::bulk("x{a}2")]);
    assert_eq!(run("1 rq:1", "SCAN 0 MATCH rq:* COUNT 100").elements()[1].elements().len(), 2);
    assert_eq!(client.ask("DBSIZE"), Value::Integer(4));
}

#[test]
fn a_listing_in_a_script_is_counted() {
    let Some(cluster) = Cluster::start(at_quorum(Shape::log(1, 2, 2)).line(LENIENT)) else { return };
    cluster.until_led();
    let script = "return #redis.call('KEYS', 'app:*')";
    assert_eq!(cluster.client(0).call(["EVAL", script, "1", "app:lock"]), Value::Integer(0));
    until("check warns", || admin(cluster.members[0].place.host, "check").1.contains("hash_prefixes: ['app:']"));
}

#[test]
fn cleanup_deletes_only_what_the_owner_has() {
    let (other_value, other_deadline) = (&["of the owner"][..], &["of the script", "EX", "900"][..]);
    for (has_log, of_owner) in [(true, other_value), (true, other_deadline), (false, other_value)] {
        let shape = if has_log { Shape::log(1, 2, 2) } else { Shape::plain(1, 2, 2) };
        let Some(cluster) = Cluster::start(at_quorum(shape).line(LENIENT)) else { return };
        if has_log {
            cluster.until_led();
        }
        let (mut client, declared) = (cluster.client(0), keys_of(&cluster, 0, "queue").next().unwrap());
        let keys: Vec<String> = keys_of(&cluster, 1, "job:").take(3).collect();
        for key in &keys {
            let script = "return redis.call('SET', ARGV[1], 'of the script')";
            assert_eq!(client.call(["EVAL", script, "1", &declared, key]), Value::ok());
        }
        assert_eq!(client.call(["SET", &keys[0], "of the script"]), Value::ok());
        assert_eq!(client.call([&["SET", &keys[1]], of_owner].concat()), Value::ok());
        let mut datastores = cluster.datastores();
        until("the rack has the writes", || {
            [0, 1].map(|at| datastores[at].ask("DBSIZE").integer()) == [Some(3), Some(2)]
        });
        let Member { node, place, .. } = &cluster.members[0];
        assert_eq!(admin(place.host, "cleanup").0, Some(0));
        until_job(node, "cleanup", "done");
        let exists: Vec<bool> =
            keys.iter().map(|key| datastores[0].call(["EXISTS", key]) == Value::Integer(1)).collect();
        assert_eq!(exists, [false, has_log, true]);
        let kept = 1 + u64::from(has_log);
        assert!(admin(place.host, "check").1.contains(&format!("has kept {kept} keys")));
        until("the next job begins", || admin(place.host, "cleanup force").0 == Some(0));
        until("all are deleted", || node.stat("foreign_keys_deleted") == 3 && node.stat("foreign_keys_kept") == 0);
    }
}
