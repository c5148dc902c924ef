//! Compares the simulated datastore with a real Redis. The lists have no command whose reply depends on the clock.

use dynomite_tests::resp::{Value, request};

use super::{Datastore, frames};

const MILLIS: u64 = 1_700_000_000_000;
/// Stands for a line end within a word.
const LINE_END: &str = "\u{2028}";

/// Returns a reply without what the simulation leaves out: the place of a script's error, and the shape of a stream's tree.
fn comparable(reply: &[u8]) -> String {
    let text = reply.escape_ascii().to_string();
    let mut lines: Vec<&str> = text.split("\\r\\n").map(|line| line.split(" script: ").next().unwrap()).collect();
    for at in 1..lines.len() {
        if lines[at - 1].starts_with("radix-tree") {
            lines[at] = "";
        }
    }
    lines.join(" ")
}

/// Splits a line into words. Those between backticks stay together.
fn words(line: &str) -> Vec<&str> {
    let parts = line.split('`').enumerate();
    parts.flat_map(|(at, part)| if at % 2 == 1 { vec![part] } else { part.split_whitespace().collect() }).collect()
}

/// Each line is a pipeline of commands, with ` ; ` between them. The line `FULL` makes both datastores full.
fn compare(lines: &str) {
    let Some(redis) = dynomite_tests::datastore::Datastore::redis() else { return };
    let (mut client, mut simulated, mut differences) = (redis.client(), Datastore::new(0), String::new());
    // Later versions have other texts for errors.
    let is_same_version = client.ask("INFO server").text().contains("redis_version:7.0.");
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line == "FULL" {
            assert_eq!(client.ask("CONFIG SET maxmemory 1"), Value::ok());
            simulated.is_full = true;
            continue;
        }
        let bytes: Vec<u8> =
            line.split(" ; ").flat_map(|command| request(words(&command.replace(LINE_END, "\n")))).collect();
        client.send(&bytes);
        let replies = simulated.execute(&bytes, MILLIS);
        assert_eq!(frames(&replies).count(), line.split(" ; ").count(), "{line}");
        for (command, ours) in line.split(" ; ").zip(frames(&replies)) {
            let theirs = client.frame();
            let are_errors = ours.starts_with(b"-") && theirs.starts_with(b"-");
            if comparable(ours) != comparable(&theirs) && (is_same_version || !are_errors) {
                let command: String = command.chars().take(200).collect();
                differences += &format!("{command}\n  ours:  {}\n  Redis: {}\n", comparable(ours), comparable(&theirs));
            }
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn streams_are_those_of_redis() {
    compare(
        "XLEN s ; XRANGE s - + ; XDEL s 1 ; XTRIM s MAXLEN 0 ; XINFO STREAM s ; XSETID s 1 ; XADD s NOMKSTREAM 1 a b ; EXISTS s
        XADD s 0-0 a b ; XADD s x a b ; XADD s 1 a ; XADD s 1 a b c ; XADD s MAXLEN -1 1 a b ; XADD s MAXLEN 1 MINID 1 1 a b
        XADD s 0-* a 0 ; XADD s 5 a 1 ; XADD s 5-* a 2 b 3 ; XADD s 5-1 a 4 ; XADD s 4-* a 4 ; XADD s 7-* a `` ; xadd s 9-9 a 6
        TYPE s ; XLEN s ; XINFO STREAM s ; XINFO GROUPS s ; XRANGE s - + ; XRANGE s 5 5 ; XRANGE s (5-0 (9-9 ; XRANGE s 9 1
        XRANGE s - + COUNT 2 ; XRANGE s - + COUNT 0 ; XRANGE s - + COUNT ; XRANGE s - (0-0 ; XRANGE s a b ; XRANGE s -
        XREVRANGE s + - COUNT 2 ; XREVRANGE s 7 5-1 ; XREVRANGE s 0-0 0-0 ; XREVRANGE s - +
        XDEL s 5-1 5-1 6 ; XDEL s 0-0 ; XDEL s 5 x ; XDEL s 9-9 ; XINFO STREAM s ; XADD s 9-9 a 7
        XSETID s none ; XSETID s 9-9 MAXDELETEDID 10 ; XSETID s 9-9 MAXDELETEDID 0-1 ; XSETID s 6 ; XSETID s 7
        XSETID s 8 ENTRIESADDED 1 ; XSETID s 8 ENTRIESADDED -1 ; XSETID s 8 ENTRIESADDED 40 MAXDELETEDID 0-0 ; XINFO STREAM s
        XSETID s 99999999999999-5 ; XADD s * a 8 ; XADD s MAXLEN = 4 * a 9 ; XADD s MAXLEN ~ 1 * a 10 ; XINFO STREAM s
        XTRIM s MINID 7 ; XTRIM s MAXLEN 1 LIMIT 1 ; XTRIM s MAXLEN ~ 1 LIMIT 5 ; XTRIM s MAXLEN x ; XTRIM s a b ; XLEN s
        GET s ; HGET s a ; HSET s a b ; LPUSH s a ; SADD s a ; INCR s ; SET t 1 ; XADD t 1 a b ; XLEN t ; XINFO STREAM t
        PEXPIREAT s 99999999999999 ; COPY s c ; XTRIM c MAXLEN 0 ; XINFO STREAM c ; XLEN s ; RENAMENX s c ; XLEN c ; DBSIZE
        RENAME s t ; PEXPIRETIME t ; XRANGE t - + ; TYPE s ; HSET s a b ; TYPE s ; SET c 1 ; TYPE c ; XLEN c ; SCAN 0 MATCH t
        EVAL `return redis.call('RESTORE', 'r', 0, redis.call('DUMP', 't'))` 0 ; XINFO STREAM r ; XRANGE r - + ; PTTL r
        EVAL `return redis.call('RESTORE', 'r', 0, redis.call('DUMP', 's'))` 0 ; RESTORE x 0 nonsense ; DUMP x
        EVAL `return redis.call('RESTORE', 'r', '99999999999999', redis.call('DUMP', 's'), 'REPLACE', 'ABSTTL')` 0
        HGETALL r ; PEXPIRETIME r ; PEXPIREAT t 1 ; XLEN t ; XADD t 1 a b ; XINFO STREAM t ; DEL t ; XLEN t
        FLUSHALL soon ; FLUSHDB soon ; DBSIZE ; FLUSHALL ; DBSIZE
        EVAL `for at = 1, 250 do redis.call('XADD', 's', at, 'a', at) end` 0 ; XTRIM s MAXLEN ~ 10 ; XRANGE s - + COUNT 1",
    );
}

#[test]
fn scripts_are_those_of_redis() {
    compare(
        r"EVAL `return {KEYS, ARGV, 1.9, -1.9, true, false, 'a', {ok = 'FINE'}, {err = 'MY own'}, nil, 2}` 1 k a b
        EVAL `return` 0 ; EVAL `return` 1 ; EVAL `return` -1 ; EVAL `return` x ; EVAL `return (` 0
        EVAL `return {redis.call('SET', 'k', 1e15), redis.call('GET', 'k'), redis.call('GET', 'none') == false}` 0
        EVAL `redis.call('RPUSH', 'l', 0.1, -3, 1e17, 1700000000000) return redis.call('LRANGE', 'l', 0, -1)` 0
        EVAL `return redis.call('INCR', 'l')` 0 ; EVAL `return redis.pcall('INCR', 'l').err` 0 ; EVAL `redis.call()` 0
        EVAL `return {pcall(redis.call, 'INCR', 'l')}` 0 ; EVAL `redis.call('GET', {})` 0 ; EVAL `redis.call('NONE')` 0
        EVAL `redis.call('MULTI')` 0 ; EVAL `redis.call('EVAL', 'return', 0)` 0 ; EVAL `redis.call('SCRIPT', 'FLUSH')` 0
        EVAL `error('oops')` 0 ; EVAL `error({err = 'MY own'})` 0 ; EVAL `return none` 0 ; EVAL `new = 1` 0 ; EVAL `redis.call = 1` 0
        EVAL `return redis.error_reply('oops')` 0 ; EVAL `return redis.error_reply('MY own')` 0
        EVAL `return {redis.status_reply('FINE'), redis.sha1hex('a'), redis.REDIS_VERSION_NUM >= 0x70000, math.random(1)}` 0
        EVAL `redis.call('SELECT', 15) return redis.call('SET', 'k', 'other')` 0 ; GET k ; SELECT 15 ; GET k ; SELECT 0 ; SELECT 16
        EVAL `redis.call('SET', 'e', 1, 'PX', 1) for _ = 1, 300000 do end return redis.call('GET', 'e')` 0 ; DEL none
        EVAL `return cmsgpack.pack(0, 127, 128, 256, 65536, 2^32, -1, -32, -33, -129, -32769, -2^31 - 1, 0.5, 0.1, 2^70, true)` 0
        EVAL `return cmsgpack.pack({}, {false, {1, 'a'}}, {ok = 'OK'}, {[2] = 1}, {string.byte(string.rep('a', 16), 1, 16)})` 0
        EVAL `return redis.sha1hex(cmsgpack.pack('\255\0', string.rep('a', 32), string.rep('a', 256), string.rep('a', 65536)))` 0
        EVAL `return redis.call('COMMAND', 'GETKEYS', 'MSET', 'a', 1, 'b', 2)` 0
        COMMAND GETKEYS NONE a ; SCRIPT LOAD `return 1` ; EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0
        SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db a ; SCRIPT FLUSH ; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
        EVAL_RO `return redis.call('GET', 'k')` 0 ; EVAL_RO `return redis.call('DEL', 'k')` 0
        MULTI ; EVAL `return redis.call('INCR', 'n')` 0 ; EVAL `error('oops')` 0 ; INCR n ; EXEC",
    );
}

/// Returns EVAL with a script that has a `#!` line.
fn with_flags(flags: &str, body: &str) -> String {
    format!("EVAL `#!{flags}{LINE_END}{}` 0", body.replace('\n', LINE_END))
}

#[test]
fn flags_and_a_full_datastore_are_those_of_redis() {
    let (write, read) = ("return redis.call('INCR', 'n')", "return redis.call('GET', 'n')");
    let kinds = ["lua", "lua flags=no-writes", "lua flags=allow-oom,allow-stale", "lua flags=none", "lua a=b", "none"];
    let scripts = kinds.map(|flags| format!("{} ; {}", with_flags(flags, write), with_flags(flags, read))).join("\n");
    compare(&format!(
        "{scripts}
        {}
        SET k 1
        FULL
        {scripts}
        INCR n ; GET n ; XADD s 1 a b ; MULTI ; GET n ; EXEC ; EVAL `{write}` 0 ; EVAL `{read}` 0
        EVAL `redis.call('DEL', 'k') {write}` 0 ; DEL n",
        with_flags("lua", read).replace("EVAL", "EVAL_RO")
    ));
}

#[test]
fn the_scripts_of_a_batch_do_what_they_do_in_redis() {
    let text = concat!(
        include_str!("../../../dynomite-user/crates/log/src/datastore/batch/attempt.lua"),
        include_str!("../../../dynomite-user/crates/log/src/datastore/batch/insert.lua"),
        include_str!("../../../dynomite-user/crates/log/src/model/effect/removed.lua"),
        include_str!("../../../dynomite-user/crates/log/src/datastore/batch/ended.lua"),
        include_str!("../../../dynomite-user/crates/log/src/datastore/batch/spill.lua"),
        include_str!("../../../dynomite-user/crates/log/src/datastore/batch/apply.lua"),
    );
    let apply = with_flags("lua flags=allow-oom", &text.replace('`', "'"));
    let (mark, far) = (9_000_000_000_001_u64, 8_000_000_000_000_u64);
    compare(&format!(
        "XADD s 1 a 1 ; XADD s 5 a 5 ; XADD s 9 a 9 ; XDEL s 9 ; RPUSH l a b c d ; ZADD z 1 a 2 b 3 c
        {apply} 10 INSERT s 3 4-0 a 4 3 2-0 a 2 - all ; XRANGE s - + ; XINFO STREAM s
        SET old v ; SET young v ; SET heir v ; SET marked v PXAT {mark} ; SET dated v PXAT {far}
        FULL
        {apply} 5 ENDED old {mark} 1 0 5 ENDED young {mark} {far} 0 5 ENDED heir {mark} {far} 1 - all
        {apply} 5 ENDED none {mark} 1 0 5 ENDED marked {mark} 1 1 5 ENDED dated {mark} 1 1 - all
        PEXPIRETIME old ; PEXPIRETIME young ; PEXPIRETIME heir ; PEXPIRETIME marked ; PEXPIRETIME dated
        {apply} 5 REMOVED LTRIM l 1 -2 5 REMOVED ZREMRANGEBYSCORE z 2 9 3 SET k v 2 INCR k 6 SPLIT 2 SADD m a b - all
        {apply} 3 MSET k - 3 SET j - 2 GET k 2 GET j a b c d e - `all 8:3 4:2`
        {apply} 2 GET - k - `one 3:1`
        {apply} 6 INSERT s 3 10-0 a 10 6 INSERT l 3 1-0 a 1 - all ; XINFO STREAM s
        {apply} 6 INSERT s 3 5-0 a taken - all ; XRANGE s - +
        {apply} 4 XRANGE s - + 2 GET j `10 20 0 parts` all ; LRANGE parts 0 -1"
    ));
}
