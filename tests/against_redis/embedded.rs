//! Compares the embedded datastore with Redis: random commands on few keys must have identical replies.

use std::time::{SystemTime, UNIX_EPOCH};

use dynomite_embedded::redis::{SessionId, Sessions, Store};
use dynomite_tests::random::seed;
use dynomite_tests::{Client, Random, Value, resp};

use crate::redis;

/// One command per line. Words in capitals are replaced: `KS` by a key that usually holds a string (`KL` a list, `KH` a
/// hash, `KE` a set, `KZ` a sorted set, `KX` one with a single score, `K` any), `V` by a value, `N` a small number, `D`
/// a decimal number, `B` a bit position, `R` the end of a score range, `X` the end of a byte range, `M` a member, `F` a
/// field, `T` a future time, `Z` a score.
const TEMPLATES: &str = "
get KS|set KS V|set KS N|set KS V nx|set KS V xx|set KS V get|set KS V ex 100|set KS V px 100000|set KS V exat T|set KS V keepttl|set KS V nx xx
set KS V ex 0|set KS V ex x|set KS V nx get|set KS V xx get ex 100|set KS V ex 100 px 100|set KS V bogus|set KS V ex|set KS V keepttl ex 5|set KS V pxat 1
setnx KS V|setex KS 100 V|setex KS 0 V|psetex KS 100000 V|psetex KS -1 V|getset KS V|getdel KS|getex KS|getex KS ex 100|getex KS persist|getex KS ex 0
getex KS exat T|getex KS bogus|mget KS KS KS|mset KS V KS V|mset KS V KS|msetnx KS V KS V|append KS V|strlen KS|setrange KS N V|setrange KS -1 V
getrange KS N N|substr KS N N|incr KS|decr KS|incrby KS N|decrby KS N|incrby KS 9223372036854775807|decrby KS -9223372036854775808|incrbyfloat KS D
incrbyfloat KS x|incr K|append K V|lcs KS KS|lcs KS KS len|lcs KS KS idx|lcs KS KS idx withmatchlen|lcs KS KS idx minmatchlen 2|lcs KS KS len idx
setbit KS B N|setbit KS B 1|setbit KS B 0|setbit KS -1 1|getbit KS B|getbit KS x|bitcount KS|bitcount KS N N|bitcount KS N N bit|bitcount KS N
bitpos KS 0|bitpos KS 1|bitpos KS 1 N|bitpos KS 0 N|bitpos KS 0 N N|bitpos KS 1 N N bit|bitpos KS 2|bitop and KS KS KS|bitop or KS KS KS|bitop xor KS KS
bitop not KS KS|bitop not KS KS KS|bitop bogus KS KS|bitfield KS get u8 B|bitfield KS set u8 B N|bitfield KS incrby i5 B N|bitfield KS overflow sat incrby u2 B N
bitfield KS overflow fail incrby u2 B N get u4 0|bitfield KS set i8 #1 200 get i8 #1|bitfield KS get u64 0|bitfield_ro KS get i8 B|bitfield_ro KS set i8 0 1
bitfield KS overflow bogus|bitfield KS set u8 B -1|bitfield KS incrby i64 0 9223372036854775807|bitfield KS overflow fail set i4 0 N
hset KH F V|hset KH F N|hset KH F V F V|hset KH F|hmset KH F V F V|hsetnx KH F V|hget KH F|hmget KH F F F|hdel KH F|hdel KH F F F|hlen KH|hstrlen KH F
hexists KH F|hkeys KH|hvals KH|hgetall KH|hincrby KH F N|hincrby KH F x|hincrbyfloat KH F D|hincrbyfloat KH F x|hincrby KH F 9223372036854775807|hset K F V
lpush KL V|rpush KL V V V|lpushx KL V|rpushx KL V V|lpop KL|rpop KL|lpop KL N|rpop KL 2|lpop KL -1|llen KL|lindex KL N|lset KL N V|lrange KL N N|lrange KL 0 -1
ltrim KL N N|lrem KL N V|lrem KL 0 V|linsert KL before V V|linsert KL after V V|linsert KL bogus V V|lpos KL V|lpos KL V rank N|lpos KL V count N|lpos KL V count 0 rank -1
lpos KL V maxlen 2|lpos KL V rank 0|lpos KL V rank|lmove KL KL left right|lmove KL KL right left|lmove KL KL up left|rpoplpush KL KL|lmpop 2 KL KL left|lmpop 1 KL right count 2
lmpop 0 KL left|lmpop 1 KL left count 0|lmpop 3 KL left|lmpop 1 KL bogus|lpush K V|rpop K|blpop KL KL 0.01|brpop KL x|blpop KL -1|blmove KL KL left left x|lindex KL x
sadd KE M|sadd KE M M M|srem KE M|srem KE M M|sismember KE M|smismember KE M M|scard KE|smembers KE|smove KE KE M|sinter KE KE|sinter KE|sunion KE KE KE|sdiff KE KE|sdiff KE KE KE
sinterstore KE KE KE|sunionstore KE KE KE|sdiffstore KE KE KE|sintercard 2 KE KE|sintercard 2 KE KE limit 1|sintercard 0 KE|sintercard 3 KE|sintercard 1 KE limit -1|sadd K M|sinter K K|sunionstore K KE
spop KE 0|spop KE -1|srandmember KE 0|spop KE 1 1|spop KE 100|srandmember KE 0 0
zadd KZ Z M|zadd KX 0 M|zadd KX 0 M 0 M|zadd KZ Z M Z M|zadd KZ nx Z M|zadd KZ xx Z M|zadd KZ gt Z M|zadd KZ lt ch Z M Z M|zadd KZ ch Z M Z M|zadd KZ incr Z M|zadd KZ incr nx Z M|zadd KZ xx incr Z M|zadd KZ nx xx Z M
zadd KZ gt lt Z M|zadd KZ gt nx Z M|zadd KZ incr Z M Z M|zadd KZ Z|zadd KZ x M|zadd KZ ch|zadd KZ gt incr Z M|zincrby KZ Z M|zincrby KZ x M|zrem KZ M|zrem KZ M M M|zscore KZ M|zmscore KZ M M|zcard KZ
zrank KZ M|zrevrank KZ M|zcount KZ R R|zlexcount KX X X|zrange KZ N N|zrange KZ 0 -1 withscores|zrange KZ N N rev|zrange KZ R R byscore|zrange KZ R R byscore limit N N|zrange KZ R R byscore rev
zrange KX X X bylex|zrange KX X X bylex rev limit 1 2|zrange KZ R R byscore withscores limit 0 2|zrange KZ N N limit 1 1|zrange KX X X bylex withscores|zrange KZ N x|zrevrange KZ N N|zrevrange KZ 0 -1 withscores
zrangebyscore KZ R R|zrangebyscore KZ R R withscores limit 1 2|zrangebyscore KZ x R|zrevrangebyscore KZ R R|zrevrangebyscore KZ R R limit 0 N|zrangebylex KX X X|zrangebylex KX X x|zrevrangebylex KX X X limit 0 2
zrangestore KZ KZ N N|zrangestore KZ KZ R R byscore|zrangestore KX KX X X bylex rev limit 0 2|zrangestore KZ KZ 0 -1 withscores|zremrangebyrank KZ N N|zremrangebyscore KZ R R|zremrangebylex KX X X|zadd KX 0 M 0 M 0 M|zpopmin KZ|zpopmax KZ|zpopmin KZ N|zpopmax KZ 2
zpopmin KZ -1|zmpop 2 KZ KZ min|zmpop 1 KZ max count 2|zmpop 0 KZ min|zmpop 1 KZ min count 0|zmpop 2 KZ min|bzpopmin KZ KZ 0.01|bzpopmax KZ x|bzmpop 0.01 1 KZ max
zunion 2 KZ KZ withscores|zunion 2 KZ KZ weights 2 3 withscores|zunion 2 KZ KZ aggregate max withscores|zunion 1 KE withscores|zinter 2 KZ KZ|zinter 2 KZ KZ aggregate min withscores|zinter 2 KZ KE withscores|zdiff 2 KZ KZ|zdiff 2 KZ KZ withscores
zunionstore KZ 2 KZ KZ|zunionstore KZ 2 KZ KZ weights 2 -1 aggregate sum|zinterstore KZ 2 KZ KZ|zdiffstore KZ 2 KZ KZ|zunionstore KZ 0 KZ|zunionstore KZ 3 KZ|zunionstore KZ 1 KZ weights x|zunionstore KZ 1 KZ bogus|zunionstore KZ x KZ|zunion 0 KZ|zinter 1 KZ aggregate bogus
zintercard 2 KZ KZ|zintercard 2 KZ KZ limit 1|zintercard 0 KZ|zrandmember KZ 0|zadd K Z M|zrange K 0 -1|zunionstore K 1 K
del K|del K K K|unlink K|exists K K K|type K|touch K K|expire K 100|expire K 100 nx|expire K 200 xx|expire K 50 gt|expire K 50 lt|expire K 100 nx xx|expire K 100 gt lt|expire K 100 bogus|expire K x|expire K -1
expire K 9223372036854775807|pexpire K 100000|expireat K T|pexpireat K 1|expireat K T gt|ttl K|pttl K|expiretime K|persist K|rename K K|renamenx K K|rename none K|copy K K|copy K K replace|copy K K db 0|copy K K db 9 replace|copy K K bogus
keys *|keys [hl]*|keys ?1|dbsize|sort KL alpha|sort KL|sort KL desc|sort KE alpha|sort KE alpha desc limit 1 2|sort KZ alpha|sort KX by nosort|sort KX by nosort desc|sort KL alpha store KL|sort KE alpha get # get s*|sort KL by s* alpha get h*->f2
sort KL bogus|sort KH|sort KL limit x y|sort_ro KL alpha|sort_ro KL alpha store KL|sort KE alpha get #
ping|ping V|ping V V|echo V|echo|select 0|select 1|select x|get|get KS KS|bogus|bogus V V|set KS|object encoding none|object bogus KS|object encoding|script exists|config get|config|script load|type|hset KH|config bogus|wait 0 0|script bogus|flushall bogus
";

/// The order of these replies is not defined.
const UNORDERED: &[&str] = &["hkeys", "hvals", "smembers", "sinter", "sunion", "sdiff", "keys", "spop"];
/// Pairs in undefined order.
const UNORDERED_PAIRS: &[&str] = &["hgetall"];
/// These change between the two requests.
const TIMES: &[&str] = &["ttl", "pttl"];

fn fill(word: &str, random: &mut Random) -> String {
    let key = |kind: &str, random: &mut Random| {
        let any = random.pick(&["s", "l", "h", "e", "z"]).to_string();
        let kind = if kind.is_empty() || random.one_in(25) { any } else { kind.to_string() };
        format!("{kind}{}", 1 + random.below(3))
    };
    match word {
        "K" => key("", random),
        "KS" => key("s", random),
        "KL" => key("l", random),
        "KH" => key("h", random),
        "KE" => key("e", random),
        "KZ" => key("z", random),
        "KX" => format!("x{}", 1 + random.below(2)),
        "V" => random
            .pick(&["a", "b", "c", "abc", "aabbcc", "", "10", "3", "-7", "3.5", "\u{e4}\r\n", "1e2", "foobar"])
            .to_string(),
        "M" | "F" => format!("{}{}", if word == "M" { "m" } else { "f" }, random.below(5)),
        "N" => random.between(-4, 6).to_string(),
        "B" => random.below(40).to_string(),
        "D" => random.pick(&["0.5", "-1.25", "3", "1e2", "0.1", "-0.1", "10.50"]).to_string(),
        "Z" => random.pick(&["1", "2", "3", "-1.5", "0", "1e3", "2.5", "inf", "-inf", "1"]).to_string(),
        "R" => random.pick(&["-inf", "+inf", "(1", "1", "2.5", "(2.5", "0", "3", "(-1.5"]).to_string(),
        "X" => random.pick(&["-", "+", "[m1", "(m1", "[m3", "(m3", "[m"]).to_string(),
        "T" => random.pick(&["4102444800", "4102444900"]).to_string(),
        other => other.to_string(),
    }
}

fn sorted(value: Value, pairs: bool) -> Value {
    match value {
        Value::Array(elements) if pairs => {
            let mut pairs: Vec<String> = elements.chunks(2).map(|pair| format!("{pair:?}")).collect();
            pairs.sort();
            Value::bulk(pairs.concat())
        }
        Value::Array(mut elements) => {
            elements.sort_by_key(|element| format!("{element:?}"));
            Value::Array(elements)
        }
        other => other,
    }
}

fn now_millis() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn ask(store: &mut Store, command: &[String]) -> Vec<u8> {
    let arguments: Vec<&[u8]> = command.iter().map(String::as_bytes).collect();
    let mut out = Vec::new();
    store.execute(&arguments, now_millis(), &mut out);
    out
}

/// Sends a command to both and returns both replies, sorted if their order is undefined.
fn compare(store: &mut Store, redis: &mut Client, command: &[String], history: &str) {
    let ours = ask(store, command);
    let theirs = match command[0].as_str() {
        // Redis counts expired keys until they are accessed.
        "dbsize" => Value::Integer(redis.ask("KEYS *").elements().len() as i64),
        _ => redis.call(command),
    };
    let (ours, len) = Value::parse(&ours).unwrap_or_else(|| panic!("no reply to {command:?}: {}", ours.escape_ascii()));
    let name = command[0].as_str();
    let is = |names: &[&str]| names.contains(&name);
    if is(TIMES)
        && let (Some(ours), Some(theirs)) = (ours.integer(), theirs.integer())
        && ours > 0
    {
        assert!((ours - theirs).abs() <= if name == "ttl" { 1 } else { 1000 }, "{command:?}: {ours} {theirs}");
        return;
    }
    // For more than twenty digits Redis computes with eleven more bits. Both continue from 0.
    if name.ends_with("incrbyfloat") && ours != theirs && ours.text().len().min(theirs.text().len()) > 20 {
        let again: Vec<String> = match name {
            "incrbyfloat" => vec!["set".into(), command[1].clone(), "0".into()],
            _ => vec!["hset".into(), command[1].clone(), command[2].clone(), "0".into()],
        };
        ask(store, &again);
        redis.call(&again);
        return;
    }
    let pairs = is(UNORDERED_PAIRS);
    // `sort … by` of a set has no defined order for equal weights either, but no template uses it.
    let (ours, theirs) = match pairs || is(UNORDERED) {
        true => (sorted(ours, pairs), sorted(theirs, pairs)),
        false => (ours, theirs),
    };
    assert_eq!(ours, theirs, "{command:?} ({len} bytes) after\n{history}");
}

#[test]
fn random_commands() {
    let Some(redis) = redis(&["--databases", "1"]) else { return };
    let mut redis = redis.client();
    let mut random = Random::from_seed(seed());
    let templates: Vec<Vec<&str>> = TEMPLATES
        .lines()
        .filter(|line| !line.is_empty())
        .flat_map(|line| line.split('|'))
        .map(|template| template.split(' ').collect())
        .collect();
    for _ in 0..60 {
        let mut store = Store::with_seed(random.bits());
        redis.ask("FLUSHALL");
        let mut history = String::new();
        for _ in 0..250 {
            let template = &templates[random.below(templates.len())];
            let command: Vec<String> = template.iter().map(|word| fill(word, &mut random)).collect();
            compare(&mut store, &mut redis, &command, &history);
            history += &format!("{command:?}\n");
        }
    }
}

#[test]
fn equal_weights_are_sorted_alike() {
    let Some(redis) = redis(&["--databases", "1"]) else { return };
    let (mut store, mut redis) = (Store::default(), redis.client());
    for command in [
        "rpush l 3 1 4 2",
        "sort l by w*",
        "sort l by w* alpha",
        "sort l by w* alpha desc",
        "mset w3 a\0z w1 a\0b",
        "sort l by w* alpha",
        "sort l by w* alpha store stored",
        "lrange stored 0 -1",
    ] {
        compare(&mut store, &mut redis, &command.split(' ').map(str::to_string).collect::<Vec<_>>(), "");
    }
}

/// Returns everything that a scan returns, sorted.
fn walk(step: impl FnMut(&str) -> Value) -> Vec<String> {
    let mut found: Vec<_> = resp::walk(step).iter().map(|element| format!("{element:?}")).collect();
    found.sort();
    found
}

#[test]
fn walks_find_the_same() {
    let Some(redis) = redis(&["--databases", "1"]) else { return };
    let mut redis = redis.client();
    let mut store = Store::default();
    for n in 0..300 {
        for command in [
            format!("set key:{n} {n}"),
            format!("hset hash f{n} {n}"),
            format!("sadd set m{n}"),
            format!("zadd zset {n}.5 m{n}"),
        ] {
            let command: Vec<String> = command.split(' ').map(str::to_string).collect();
            compare(&mut store, &mut redis, &command, "");
        }
    }
    for walked in [
        "scan C",
        "scan C count 1000",
        "scan C match key:1*",
        "scan C type string",
        "scan C type zset count 50",
        "hscan hash C",
        "hscan hash C match f2* count 7",
        "sscan set C",
        "sscan set C match none",
        "zscan zset C count 3",
        "zscan none C",
        "scan C match key:[1-3]",
    ] {
        let command = |cursor: &str| walked.replace('C', cursor).split(' ').map(str::to_string).collect::<Vec<_>>();
        let ours = walk(|cursor| Value::parse(&ask(&mut store, &command(cursor))).unwrap().0);
        let theirs = walk(|cursor| redis.call(command(cursor)));
        assert_eq!(ours, theirs, "{walked}");
    }
    for wrong in [
        "scan x",
        "scan 0 count 0",
        "scan 0 count x",
        "scan 0 bogus 1",
        "scan 0 count",
        "hscan key:1 0",
        "sscan none x",
        "scan 0 type",
    ] {
        compare(&mut store, &mut redis, &wrong.split(' ').map(str::to_string).collect::<Vec<_>>(), "");
    }
}

#[test]
fn random_replies_have_the_right_shape() {
    let Some(redis) = redis(&["--databases", "1"]) else { return };
    let mut redis = redis.client();
    let mut store = Store::default();
    for command in ["sadd e a b c d", "hset h a 1 b 2 c 3", "zadd z 1 a 2 b 3 c"] {
        compare(&mut store, &mut redis, &command.split(' ').map(str::to_string).collect::<Vec<_>>(), "");
    }
    let shape = |value: &Value| format!("{:?} {}", std::mem::discriminant(value), value.elements().len());
    for command in [
        "srandmember e",
        "srandmember e 3",
        "srandmember e 10",
        "srandmember e -7",
        "srandmember none",
        "srandmember none 2",
        "srandmember e x",
        "hrandfield h",
        "hrandfield h 2",
        "hrandfield h -5 withvalues",
        "hrandfield h 9 withvalues",
        "hrandfield none",
        "hrandfield none 1",
        "hrandfield h 1 bogus",
        "zrandmember z",
        "zrandmember z 2 withscores",
        "zrandmember z -5",
        "zrandmember none",
        "zrandmember none 1",
        "randomkey",
        "spop e",
        "spop e 2",
        "spop none",
        "spop none 1",
        "scard e",
        "srandmember h",
        "spop h",
        "hrandfield e",
    ] {
        let command: Vec<String> = command.split(' ').map(str::to_string).collect();
        let ours = Value::parse(&ask(&mut store, &command)).unwrap().0;
        assert_eq!(shape(&ours), shape(&redis.call(&command)), "{command:?}: {ours:?}");
    }
}

/// Steps of several connections, `connection: command`, separated by `/`. Each connection must receive the same
/// messages at the same steps as from Redis.
#[track_caller]
fn check_sessions(redis: &mut Client, address: std::net::SocketAddr, story: &str) {
    redis.ask("FLUSHALL");
    let mut sessions = Sessions::new(Store::default());
    let mut connections: Vec<(SessionId, Client)> = Vec::new();
    for step in story.split('/').map(str::trim) {
        let (number, command) = step.split_once(": ").expect("connection: command");
        let number: usize = number.parse().expect("a connection's number");
        while connections.len() < number {
            connections.push((sessions.connect(), Client::connect(address)));
        }
        let mut said: Vec<(SessionId, Vec<u8>)> = Vec::new();
        let words: Vec<&str> = command.split(' ').collect();
        let id = connections[number - 1].0;
        if let ["passes", millis] = words[..] {
            // The clock of the embedded datastore is advanced. For Redis, real time passes.
            sessions
                .wake(now_millis() + millis.parse::<u64>().unwrap(), &mut |id, bytes| said.push((id, bytes.to_vec())));
        } else {
            let arguments: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            sessions.execute(id, &arguments, now_millis(), &mut |id, bytes| said.push((id, bytes.to_vec())));
            connections[number - 1].1.send(&dynomite_tests::resp::request(&words));
        }
        if !sessions.is_blocked(id) {
            assert!(!said.is_empty(), "{step} of {story}: nothing said");
        }
        for (id, expected) in said {
            let (_, client) = connections.iter_mut().find(|(other, _)| *other == id).expect("a connection");
            let found = client.bytes(expected.len());
            assert_eq!(found.escape_ascii().to_string(), expected.escape_ascii().to_string(), "{step} of {story}");
        }
    }
    // No connection may have received anything else.
    for (id, client) in &mut connections {
        if !sessions.is_blocked(*id) {
            client.send(b"*2\r\n$4\r\nPING\r\n$3\r\nend\r\n");
            let left = client.through(b"end\r\n");
            let expected: &[&[u8]] = &[b"$3\r\nend\r\n", b"*2\r\n$4\r\npong\r\n$3\r\nend\r\n"];
            let queued = left.starts_with(b"+QUEUED");
            assert!(queued || expected.contains(&left.as_slice()), "{story}: {}", left.escape_ascii());
        }
    }
}

#[test]
fn connections_with_state() {
    let Some(datastore) = redis(&["--databases", "1"]) else { return };
    let mut redis = datastore.client();
    for story in STORIES.lines().filter(|line| !line.is_empty()) {
        check_sessions(&mut redis, datastore.address(), story);
    }
}

const STORIES: &str = "
1: multi / 1: set a 1 / 2: get a / 1: incr a / 1: exec / 1: get a
1: multi / 1: set a x / 1: incr a / 1: get a / 1: exec
1: multi / 1: bogus / 1: set a 1 / 1: exec / 1: get a
1: multi / 1: set a / 1: exec
1: multi / 1: set a 1 / 1: discard / 1: get a / 1: exec
1: exec / 1: discard / 1: multi / 1: multi / 1: watch a / 1: exec
1: multi / 1: exec
1: watch a / 2: set a 1 / 1: multi / 1: get a / 1: exec / 1: multi / 1: get a / 1: exec
1: watch a b / 2: set c 1 / 1: multi / 1: get a / 1: exec
1: watch a / 2: get a / 1: multi / 1: ping / 1: exec
1: set a 1 / 1: watch a / 2: del a / 2: set a 1 / 1: multi / 1: ping / 1: exec
1: watch a / 1: set a 1 / 1: multi / 1: ping / 1: exec
1: watch a / 2: set a 1 / 1: unwatch / 1: multi / 1: ping / 1: exec
1: set a 1 / 1: watch a / 2: flushall / 1: multi / 1: ping / 1: exec
1: watch a / 2: flushall / 1: multi / 1: ping / 1: exec
1: rpush l 1 2 / 1: watch l / 2: lpop none / 2: lrem l 0 x / 1: multi / 1: ping / 1: exec
1: multi / 1: blpop l 0 / 1: brpoplpush l m 0 / 1: blmove l m left right 0 / 1: bzpopmin z 0 / 1: blmpop 0 1 l left / 1: exec
1: multi / 1: publish c x / 1: ping x / 1: echo y / 1: unwatch / 1: exec
1: blpop l 0 / 2: rpush l a b / 2: llen l
1: blpop l m 0 / 2: blpop l 0 / 3: rpush l a / 3: rpush l b / 3: rpush m c
1: brpop l 0 / 2: lpush m x / 2: lpush l a b c / 2: lrange l 0 -1
1: blpop l 0 / 2: multi / 2: rpush l a / 2: lpop l / 2: exec / 2: rpush l b
1: blpop l 0 / 2: multi / 2: rpush l a / 2: rpush l b / 2: exec / 2: lrange l 0 -1
1: blpop l 0 / 2: set l x / 2: del l / 2: rpush l a
1: set l x / 1: blpop l 0 / 1: blmove l m left left 0
1: brpoplpush l m 0 / 2: lpush l a / 2: lrange m 0 -1
1: rpush l a / 1: expire l 1000 / 1: lmove l l left right / 1: persist l
1: blmove l m left right 0 / 2: blpop m 0 / 3: rpush l a / 3: exists l m
1: set m x / 2: brpoplpush l m 0 / 1: lpush l a / 1: lrange l 0 -1
1: blmpop 0 2 l m left count 2 / 2: rpush m a b c / 2: lrange m 0 -1
1: bzpopmin z 0 / 2: zadd z 2 b 1 a / 2: zcard z
1: bzpopmax y z 0 / 2: zadd z 2 b 1 a
1: bzmpop 0 1 z max count 5 / 2: zadd z 1 a 2 b
1: blpop l 0 / 2: rpush m a / 2: rename m l
1: blpop l 0 / 2: rpush m a / 2: copy m l
1: blpop l 0 / 2: rpush m b a / 2: sort m alpha store l
1: blpop l 0.05 / 1: passes 100
1: brpoplpush l m 0.05 / 1: passes 100
1: bzpopmin z 0.05 / 1: passes 100
1: blmpop 0.05 1 l left / 1: passes 100
1: subscribe c d / 2: publish c x / 2: publish none y / 2: publish d z / 1: unsubscribe c / 2: publish c x / 1: unsubscribe
1: psubscribe c* ?d / 1: subscribe ca / 2: publish ca x / 2: publish xd y / 1: punsubscribe c* / 2: publish ca z / 1: punsubscribe / 1: unsubscribe
1: subscribe c / 1: get a / 1: ping / 1: ping x / 1: multi / 1: unsubscribe c / 1: get a
1: unsubscribe / 1: punsubscribe / 1: unsubscribe c d / 1: punsubscribe p
1: subscribe c / 2: subscribe c / 3: pubsub numsub c d / 3: pubsub channels / 3: pubsub numpat / 3: pubsub channels x* / 3: publish c m
1: subscribe c / 1: subscribe c / 1: unsubscribe d / 1: reset / 2: publish c x / 1: get a
1: multi / 1: set a 1 / 1: reset / 1: get a / 1: exec
1: multi / 1: subscribe c / 1: exec / 2: publish c x
1: client setname me / 1: client getname / 2: client getname / 1: client setname x y / 1: client bogus / 1: hello 9 / 1: hello x
1: multi / 1: client getname / 1: exec / 1: multi x / 1: watch / 1: publish c / 1: pubsub bogus
";
