//! The writes that the samples of logs and backups hold, and the replies that show each of them exactly once.

use dynomite_tests::{Client, Value};

const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)";
const BINARY: &[u8] = b"\x00\xff\r\n key";

/// The deadlines are in the year 2286.
const FIRST: &[&str] = &[
    "SET counter 100",
    "SET deleted 1",
    "SET text a",
    "SET lasting v PXAT 9999999999000",
    "HSET hash n 1",
    "RPUSH list a b",
    "SADD set a b",
    "ZADD scores 1 a",
    "XADD stream 1-1 f v",
    "XGROUP CREATE stream group 0",
];

/// Most of these writes give another value if they are repeated.
const LATER: &[&str] = &[
    "INCR counter",
    "DEL deleted",
    "APPEND text b",
    "PEXPIREAT lasting 9999999999123",
    "HINCRBY hash n 2",
    "RPUSH list a",
    "LPOP list",
    "SREM set a",
    "ZINCRBY scores 0.5 a",
    "XADD stream 2-1 f w",
    "XREADGROUP GROUP group reader COUNT 1 STREAMS stream >",
    "FCALL f 1 counter",
    "MULTI",
    "INCR counter",
    "INCR counter",
    "EXEC",
    "SELECT 1",
    "INCRBY counter 7",
    "SELECT 0",
];

/// Each read with the words of its reply after both lists of writes.
const READS: &[(&str, &str)] = &[
    ("GET counter", "104"),
    ("EXISTS deleted", "0"),
    ("GET text", "ab"),
    ("PEXPIRETIME lasting", "9999999999123"),
    ("HGETALL hash", "n 3"),
    ("LRANGE list 0 -1", "b a"),
    ("SMEMBERS set", "b"),
    ("ZRANGE scores 0 -1 WITHSCORES", "a 1.5"),
    ("XRANGE stream - +", "1-1 f v 2-1 f w"),
    ("XPENDING stream group", "1 1-1 1-1 reader 1"),
    ("SELECT 1", "OK"),
    ("GET counter", "7"),
    ("SELECT 0", "OK"),
];

/// The number of keys in database 0 after both lists of writes.
pub const COUNT: i64 = 9;

#[track_caller]
pub fn write(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = client.ask(line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
}

pub fn write_first(client: &mut Client) {
    assert_eq!(client.call(["FUNCTION", "LOAD", LIBRARY]).text(), "l");
    write(client, FIRST);
}

pub fn write_later(client: &mut Client) {
    write(client, LATER);
    assert_eq!(client.call([b"APPEND", BINARY, BINARY]), Value::Integer(BINARY.len() as i64));
}

pub fn words_of(value: &Value) -> String {
    match value {
        Value::Array(elements) => elements.iter().map(words_of).collect::<Vec<_>>().join(" "),
        other => other.text(),
    }
}

#[track_caller]
pub fn assert_written(client: &mut Client) {
    for (line, wanted) in READS {
        assert_eq!(words_of(&client.ask(line)), *wanted, "{line}");
    }
    assert_eq!(client.call([b"GET", BINARY]), Value::bulk(BINARY));
    assert!(words_of(&client.ask("FUNCTION LIST WITHCODE")).ends_with(LIBRARY));
}
