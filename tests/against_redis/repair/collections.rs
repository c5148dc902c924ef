//! The scripts of read repair on hashes and sets.

use super::*;

#[test]
fn fields() {
    let Some(redis) = Datastore::redis() else { return };
    let ours = &mut Stamping::of(&redis);
    check(
        ours,
        &[
            ("5 hset h a 1 b 2", "2"),
            ("9 hget h a", "[E 5 1]"),
            ("9 hget h c", "[X 0 nil]"),
            ("7 hmset h b 3 c 4", "OK"),
            ("zscore ._add-set h", "7"),
            // The newer field stays, the other one is written.
            ("6 hset h a 11 b 22", "[O 7]"),
            ("9 hget h a", "[E 6 11]"),
            ("9 hget h b", "[E 7 3]"),
            ("zscore ._add-set h", "7"),
            ("6 hdel h b", "[O 7]"),
            ("8 hdel h b x", "1"),
            ("9 hget h b", "[R 8 nil]"),
            ("9 hget h x", "[R 8 nil]"),
            ("7 hset h b back", "[O 8]"),
            ("9 hset h b back", "1"),
            ("9 hget h b", "[E 9 back]"),
            ("zscore ._rem-set_h b", "nil"),
        ],
    );
    let late = ("4 hset h a 2 b 2 c 2 d 2", "[O 7 5 6]");
    check(
        ours,
        &[("5 hset h a 1", "1"), ("7 hset h b 1", "1"), ("6 hset h c 1 e 1", "2"), late, ("4 hdel h a b c d", late.1)],
    );
    // The removal of the whole key applies to every field.
    check(
        ours,
        &[
            ("5 hset h a 1", "1"),
            ("7 del h", "1"),
            ("exists ._add-set_h", "0"),
            ("9 hget h a", "[R 7 nil]"),
            ("6 hset h a 1", "[O 7]"),
            ("8 hset h b 2", "1"),
            ("9 hget h a", "[X 0 nil]"),
            ("9 hget h b", "[E 8 2]"),
        ],
    );
    // Removing the last field removes the key.
    check(
        ours,
        &[
            ("5 hset h a 1", "1"),
            ("6 hdel h a", "1"),
            ("zscore ._add-set h", "nil"),
            ("9 hget h a", "[R 6 nil]"),
            ("5 hdel h a", "0"),
        ],
    );
    check(
        ours,
        &[
            ("set k v", "OK"),
            ("5 hset k a 1", "WRONGTYPE"),
            ("5 hget k a", "WRONGTYPE"),
            ("5 hdel k a", "WRONGTYPE"),
            ("exists ._add-set", "0"),
        ],
    );
    check(
        ours,
        &[("hset h a old", "1"), ("5 hget h a", "[X 0 old]"), ("5 hset h b 1", "1"), ("6 hget h a", "[X 0 old]")],
    );
}

#[test]
fn members() {
    let Some(redis) = Datastore::redis() else { return };
    let ours = &mut Stamping::of(&redis);
    check(
        ours,
        &[
            ("5 sadd s a b", "2"),
            ("6 sadd s b c", "1"),
            ("9 sismember s a", "[E 5 1]"),
            ("9 sismember s b", "[E 6 1]"),
            ("9 sismember s z", "[X 0 0]"),
            ("5 srem s b", "[O 6]"),
            ("7 srem s b", "1"),
            ("9 sismember s b", "[R 7 0]"),
            ("srem s c", "1"),
            ("9 sismember s c", "[X 0 0]"),
            ("srem s a", "1"),
            ("9 sismember s a", "[G 6 0]"),
        ],
    );
    check(
        ours,
        &[
            ("5 zadd z 1 a 2 b", "2"),
            ("9 zscore z a", "[E 5 1]"),
            ("6 zadd z ch 5 a 2 b", "1"),
            // B was not changed: its time stays the same, too.
            ("9 zscore z b", "[E 5 2]"),
            ("7 zadd z nx 9 a 9 c", "1"),
            ("9 zscore z a", "[E 6 5]"),
            ("9 zscore z c", "[E 7 9]"),
            ("8 zadd z xx gt ch 4 a 10 c", "1"),
            ("9 zscore z a", "[E 6 5]"),
            ("9 zscore z c", "[E 8 10]"),
            ("8 zadd z xx 4 none", "0"),
            ("9 zscore z none", "[X 0 nil]"),
            ("7 zadd z 1.5 c", "[O 8]"),
            ("9 zadd z 1.5 c x d", "ERR"),
            ("9 zadd z 1.5 c", "0"),
            ("9 zscore z c", "[E 9 1.5]"),
            ("9 zrem z c d", "1"),
            ("10 zscore z c", "[R 9 nil]"),
            ("9 zadd z incr 2 a", "7"),
            ("10 zscore z a", "[E 9 7]"),
            ("9 zadd z xx incr 2 zzz", "nil"),
        ],
    );
    check(ours, &[("5 zadd z xx 1 a", "0"), ("exists ._add-set", "0")]);
    check(ours, &[("set z v", "OK"), ("5 zadd z nx 1 a", "WRONGTYPE")]);
}

/// More fields than Lua's stack can hold.
#[test]
fn many_fields_at_once() {
    let Some(redis) = Datastore::redis() else { return };
    let mut ours = Stamping::of(&redis);
    let fields: Vec<String> = (0..20_000).map(|n| format!("f{n}")).collect();
    let with = |head: &[&str], each: &dyn Fn(&String) -> Vec<String>| {
        let words: Vec<String> = head.iter().map(ToString::to_string).chain(fields.iter().flat_map(each)).collect();
        resp::request(words)
    };
    assert_eq!(ours.raw(&with(&["hset", "h"], &|f| vec![f.clone(), "v".into()]), 5), b":20000\r\n");
    assert_eq!(ours.raw(&with(&["hmset", "h"], &|f| vec![f.clone(), "v".into()]), 5), b"+OK\r\n");
    assert_eq!(ours.raw(&with(&["zadd", "z", "ch"], &|f| vec!["1".into(), f.clone()]), 5), b":20000\r\n");
    assert_eq!(ours.raw(&with(&["sadd", "s"], &|f| vec![f.clone()]), 5), b":20000\r\n");
    assert_eq!(ours.raw(&with(&["srem", "s"], &|f| vec![f.clone()]), 6), b":20000\r\n");
    assert_eq!(ours.raw(&with(&["rpush", "l"], &|f| vec![f.clone()]), 6), b":20000\r\n");
    assert_eq!(ours.raw(&with(&["mset"], &|f| vec![f.clone(), "v".into()]), 5), b"+OK\r\n");
    assert_eq!(ours.raw(&with(&["del"], &|f| vec![f.clone()]), 6), b":20000\r\n");
}
