//! The command table: names, numbers of arguments, functions.

use super::arguments::{Argv, is};
use super::error::{CommandError, CommandResult};
use super::store::Store;
use super::{bits, hash, keys, list, node, script, set, sort, string, zset, zset_combine};

pub struct EmbeddedCommand {
    /// Lower case.
    pub name: &'static str,
    /// Number of arguments including the name: `n` exactly, `-n` at least.
    pub arity: i16,
    pub run: fn(&mut Store, Argv<'_>, &mut Vec<u8>) -> CommandResult,
}

macro_rules! rows {
    ($($name:literal $arity:literal $run:path,)*) => {
        /// Sorted by name.
        pub static ROWS: &[EmbeddedCommand] = &[$(EmbeddedCommand { name: $name, arity: $arity, run: $run },)*];
    };
}

rows! {
    "append" 3 string::append,
    "auth" -2 node::auth,
    "bitcount" -2 bits::bitcount,
    "bitfield" -2 bits::bitfield,
    "bitfield_ro" -2 bits::bitfield_ro,
    "bitop" -4 bits::bitop,
    "bitpos" -3 bits::bitpos,
    "blmove" 6 list::blmove,
    "blmpop" -5 list::blmpop,
    "blpop" -3 list::blpop,
    "brpop" -3 list::brpop,
    "brpoplpush" 4 list::brpoplpush,
    "bzmpop" -5 zset::bzmpop,
    "bzpopmax" -3 zset::bzpopmax,
    "bzpopmin" -3 zset::bzpopmin,
    "command" -1 node::command,
    "config" -2 node::config,
    "copy" -3 keys::copy,
    "dbsize" 1 keys::dbsize,
    "decr" 2 string::decr,
    "decrby" 3 string::decrby,
    "del" -2 keys::del,
    "echo" 2 node::echo,
    "eval" -3 script::eval,
    "evalsha" -3 script::evalsha,
    "exists" -2 keys::exists,
    "expire" -3 keys::expire,
    "expireat" -3 keys::expireat,
    "expiretime" 2 keys::expiretime,
    "flushall" -1 keys::flush,
    "flushdb" -1 keys::flush,
    "get" 2 string::get,
    "getbit" 3 bits::getbit,
    "getdel" 2 string::getdel,
    "getex" -2 string::getex,
    "getrange" 4 string::getrange,
    "getset" 3 string::getset,
    "hdel" -3 hash::hdel,
    "hexists" 3 hash::hexists,
    "hget" 3 hash::hget,
    "hgetall" 2 hash::hgetall,
    "hincrby" 4 hash::hincrby,
    "hincrbyfloat" 4 hash::hincrbyfloat,
    "hkeys" 2 hash::hkeys,
    "hlen" 2 hash::hlen,
    "hmget" -3 hash::hmget,
    "hmset" -4 hash::hmset,
    "hrandfield" -2 hash::hrandfield,
    "hscan" -3 hash::hscan,
    "hset" -4 hash::hset,
    "hsetnx" 4 hash::hsetnx,
    "hstrlen" 3 hash::hstrlen,
    "hvals" 2 hash::hvals,
    "incr" 2 string::incr,
    "incrby" 3 string::incrby,
    "incrbyfloat" 3 string::incrbyfloat,
    "info" -1 node::info,
    "keys" 2 keys::keys,
    "lcs" -3 string::lcs,
    "lindex" 3 list::lindex,
    "linsert" 5 list::linsert,
    "llen" 2 list::llen,
    "lmove" 5 list::lmove,
    "lmpop" -4 list::lmpop,
    "lpop" -2 list::lpop,
    "lpos" -3 list::lpos,
    "lpush" -3 list::lpush,
    "lpushx" -3 list::lpushx,
    "lrange" 4 list::lrange,
    "lrem" 4 list::lrem,
    "lset" 4 list::lset,
    "ltrim" 4 list::ltrim,
    "mget" -2 string::mget,
    "mset" -3 string::mset,
    "msetnx" -3 string::msetnx,
    "object" -2 keys::object,
    "persist" 2 keys::persist,
    "pexpire" -3 keys::pexpire,
    "pexpireat" -3 keys::pexpireat,
    "pexpiretime" 2 keys::pexpiretime,
    "ping" -1 node::ping,
    "psetex" 4 string::psetex,
    "pttl" 2 keys::pttl,
    "randomkey" 1 keys::randomkey,
    "rename" 3 keys::rename,
    "renamenx" 3 keys::renamenx,
    "rpop" -2 list::rpop,
    "rpoplpush" 3 list::rpoplpush,
    "rpush" -3 list::rpush,
    "rpushx" -3 list::rpushx,
    "sadd" -3 set::sadd,
    "scan" -2 keys::scan,
    "scard" 2 set::scard,
    "script" -2 script::script,
    "sdiff" -2 set::sdiff,
    "sdiffstore" -3 set::sdiffstore,
    "select" 2 node::select,
    "set" -3 string::set,
    "setbit" 4 bits::setbit,
    "setex" 4 string::setex,
    "setnx" 3 string::setnx,
    "setrange" 4 string::setrange,
    "sinter" -2 set::sinter,
    "sintercard" -3 set::sintercard,
    "sinterstore" -3 set::sinterstore,
    "sismember" 3 set::sismember,
    "smembers" 2 set::smembers,
    "smismember" -3 set::smismember,
    "smove" 4 set::smove,
    "sort" -2 sort::sort,
    "sort_ro" -2 sort::sort_ro,
    "spop" -2 set::spop,
    "srandmember" -2 set::srandmember,
    "srem" -3 set::srem,
    "sscan" -3 set::sscan,
    "strlen" 2 string::strlen,
    "substr" 4 string::getrange,
    "sunion" -2 set::sunion,
    "sunionstore" -3 set::sunionstore,
    "time" 1 node::time,
    "touch" -2 keys::exists,
    "ttl" 2 keys::ttl,
    "type" 2 keys::type_of,
    "unlink" -2 keys::del,
    "wait" 3 node::wait,
    "zadd" -4 zset::zadd,
    "zcard" 2 zset::zcard,
    "zcount" 4 zset::zcount,
    "zdiff" -3 zset_combine::zdiff,
    "zdiffstore" -4 zset_combine::zdiffstore,
    "zincrby" 4 zset::zincrby,
    "zinter" -3 zset_combine::zinter,
    "zintercard" -3 zset_combine::zintercard,
    "zinterstore" -4 zset_combine::zinterstore,
    "zlexcount" 4 zset::zlexcount,
    "zmpop" -4 zset::zmpop,
    "zmscore" -3 zset::zmscore,
    "zpopmax" -2 zset::zpopmax,
    "zpopmin" -2 zset::zpopmin,
    "zrandmember" -2 zset::zrandmember,
    "zrange" -4 zset::zrange,
    "zrangebylex" -4 zset::zrangebylex,
    "zrangebyscore" -4 zset::zrangebyscore,
    "zrangestore" -5 zset::zrangestore,
    "zrank" 3 zset::zrank,
    "zrem" -3 zset::zrem,
    "zremrangebylex" 4 zset::zremrangebylex,
    "zremrangebyrank" 4 zset::zremrangebyrank,
    "zremrangebyscore" 4 zset::zremrangebyscore,
    "zrevrange" -4 zset::zrevrange,
    "zrevrangebylex" -4 zset::zrevrangebylex,
    "zrevrangebyscore" -4 zset::zrevrangebyscore,
    "zrevrank" 3 zset::zrevrank,
    "zscan" -3 zset::zscan,
    "zscore" 3 zset::zscore,
    "zunion" -3 zset_combine::zunion,
    "zunionstore" -4 zset_combine::zunionstore,
}

pub fn find(name: &[u8]) -> Option<&'static EmbeddedCommand> {
    let mut lower = [0; 24];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let at = ROWS.binary_search_by(|row| row.name.as_bytes().cmp(lower)).ok()?;
    Some(&ROWS[at])
}

pub fn takes(arity: i16, arguments: usize) -> bool {
    if arity >= 0 { arguments == arity as usize } else { arguments >= arity.unsigned_abs() as usize }
}

/// Checks a command before anything is executed.
pub fn check(arguments: Argv<'_>) -> CommandResult<&'static EmbeddedCommand> {
    let Some(name) = arguments.first() else { return Err(CommandError::of("ERR empty command")) };
    let row = find(name).ok_or_else(|| unknown(arguments))?;
    if takes(row.arity, arguments.len()) { Ok(row) } else { Err(CommandError::arity(row.name)) }
}

/// The same for commands of two words.
pub(crate) fn check_second(rows: &[(&str, i16)], arguments: Argv<'_>) -> CommandResult {
    let container = String::from_utf8_lossy(arguments[0]);
    match rows.iter().find(|(name, _)| is(arguments[1], name)) {
        Some((_, arity)) if takes(*arity, arguments.len()) => Ok(()),
        Some((name, _)) => Err(CommandError::arity(&format!("{}|{name}", container.to_lowercase()))),
        None => {
            let word = clean(arguments[1], 128);
            Err(CommandError::text(format!("ERR unknown subcommand '{word}'. Try {} HELP.", container.to_uppercase())))
        }
    }
}

/// Prepares a client's text for an error message: without line ends, and not too long.
fn clean(text: &[u8], max: usize) -> String {
    String::from_utf8_lossy(&text[..text.len().min(max)]).replace(['\r', '\n'], " ")
}

pub fn call(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let row = check(arguments)?;
    store.commands_processed += 1;
    (row.run)(store, arguments, out)
}

fn unknown(arguments: Argv<'_>) -> CommandError {
    let mut reported = String::new();
    for argument in &arguments[1..] {
        if reported.len() >= 128 {
            break;
        }
        reported += &format!("'{}' ", clean(argument, 128 - reported.len()));
    }
    CommandError::text(format!(
        "ERR unknown command '{}', with args beginning with: {reported}",
        clean(arguments[0], 128)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_word_cannot_end_the_line() {
        for CommandError(text) in
            [unknown(&[b"x\r\n+OK", b"y\r\n"]), check_second(&[], &[b"config", b"x\r\n+OK"]).unwrap_err()]
        {
            assert!(!text.contains(['\r', '\n']), "{text}");
        }
    }

    #[test]
    fn rows_are_in_order() {
        assert!(ROWS.is_sorted_by(|left, right| left.name < right.name));
        assert!(find(b"ZUnionStore").is_some());
        assert!(find(b"").is_none());
        assert!(find(&[b'x'; 100]).is_none());
    }
}
