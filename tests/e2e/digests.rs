//! The digests by which replicas are compared: equal for equal data, different otherwise, and cheap for large keys.

use dynomite_replication::healing::compare;
use dynomite_tests::datastore::with_newer;
use dynomite_tests::{Client, Datastore};

/// Returns the digests for plain replication and for the log.
fn digest(client: &mut Client, key: &str) -> String {
    let of = |has_log| {
        let reply = client.call(compare::command(&[key.as_bytes()], "1", has_log));
        assert!(!reply.is_error(), "{reply:?}");
        reply.elements()[0].text()
    };
    [false, true].map(of).join(" ")
}

fn started() -> Option<(Client, Datastore)> {
    Datastore::redis().map(|datastore| (datastore.client(), datastore))
}

#[test]
fn equal_data_has_equal_digests_in_all_versions() {
    let lines = ["ZADD z 0.1 a 1e21 b inf c 3 d", "SADD s b A a_ 1", "HSET h b 1 A 2", "RPUSH l a 1", "PFADD p a b"];
    let lines = lines.into_iter().map(str::to_owned).chain((1..40).map(|id| format!("XADD x {id}-1 f v")));
    let lines: Vec<String> = lines.collect();
    let digests = |client: &mut Client| {
        lines.iter().for_each(|line| assert!(!client.ask(line).is_error(), "{line}"));
        ["z", "s", "h", "l", "p", "x"].map(|key| digest(client, key))
    };
    let Some((mut old, _datastore)) = started() else { return };
    // Without compact encodings the elements come in another order.
    old.ask("CONFIG SET hash-max-listpack-entries 0 zset-max-listpack-entries 0");
    let expected = digests(&mut old);
    old.ask("PFCOUNT p");
    assert_eq!(digest(&mut old, "p"), expected[4]);
    with_newer(|| started().into_iter().for_each(|(mut new, _datastore)| assert_eq!(digests(&mut new), expected)));
}

#[test]
fn every_change_shows_in_the_digest() {
    let changes = [
        ["HSET k a b", "HPEXPIREAT k 9000000000000 FIELDS 1 a", "HPEXPIREAT k 9000000000001 FIELDS 1 a"],
        ["VADD k VALUES 2 1 2 a", "VSETATTR k a {}", "VADD k VALUES 2 2 1 a"],
        ["ARSET k 7 a", "ARSET k 7 b", "ARSET k 8 b"],
        ["ZADD k 0.1 a", "ZADD k 0.10000000000000002 a", "ZADD k 1 b"],
        ["SADD k a b", "SMOVE k other b", "SADD k ab"],
        ["PFADD k a", "PFADD k b", "PFADD k c"],
        ["XADD k 1-1 f v", "XADD k MAXLEN 1 2-1 f v", "XADD k 3-1 f v"],
    ];
    with_newer(|| {
        let Some((mut client, _datastore)) = started() else { return };
        for lines in changes {
            client.ask("DEL k");
            for line in lines {
                let (before, is_known) = (digest(&mut client, "k"), !client.ask(line).is_error());
                assert_eq!(digest(&mut client, "k") != before, is_known, "{line}");
            }
        }
    });
}

#[test]
fn only_a_part_of_a_large_key_is_read() {
    let Some((mut client, _datastore)) = started() else { return };
    let fill = "for n = 1, 40 do local v = string.rep('x', 2^20) .. n redis.call('HSET', 'h', n, v) \
        redis.call('SADD', 's', v) redis.call('RPUSH', 'l', v) redis.call('XADD', 'x', '*', 'f', v) end";
    assert!(!client.call(["EVAL", fill, "0"]).is_error());
    client.ask("CONFIG RESETSTAT");
    ["h", "s", "l", "x"].iter().for_each(|key| assert!(digest(&mut client, key).starts_with('~'), "{key}"));
    let calls = client.ask("INFO commandstats").text();
    for name in ["hscan", "sscan", "lrange", "xrevrange"] {
        let count = calls.split(&format!("cmdstat_{name}:calls=")).nth(1).and_then(|rest| rest.split(',').next());
        assert!(count.is_some_and(|count| count.parse::<u32>().unwrap() <= 8), "{name}: {calls}");
    }
}
