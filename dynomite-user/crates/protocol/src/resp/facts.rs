//! Facts about commands that only COMMAND reports, as in Redis 7.0.
//! Owns: the flags and tips of commands, and their access to keys. `tests/against_redis` compares them with a Redis.
//!
//! Names have the spelling of Redis, for example `client|id`. Commands with the same facts share a row.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::learned;
use crate::commands::{Command, Keys, Kind};

/// The facts about one command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    pub flags: &'static str,
    /// The access to the first key and, after a semicolon, to the others.
    pub access: &'static str,
    pub tips: &'static str,
}

static FACTS: LazyLock<HashMap<&str, Facts>> = LazyLock::new(|| {
    let mut facts: HashMap<&str, Facts> = HashMap::new();
    for (flags, names) in FLAGS {
        names.split(' ').for_each(|name| facts.entry(name).or_default().flags = flags);
    }
    for (access, names) in ACCESS {
        names.split(' ').for_each(|name| facts.entry(name).or_default().access = access);
    }
    for (tips, names) in TIPS {
        names.split(' ').for_each(|name| facts.entry(name).or_default().tips = tips);
    }
    facts
});

fn facts_of(command: &Command) -> Option<&'static Facts> {
    learned::of(command.verb).map(|row| &row.facts).or_else(|| FACTS.get(command.full_name().as_str()))
}

/// Returns the flags for COMMAND INFO.
pub fn flags(command: &Command) -> impl Iterator<Item = &'static str> + Clone {
    let flags = match (facts_of(command), command.kind) {
        (Some(facts), _) => facts.flags,
        // A command of a module. Without keys it is one of Dynomite's own.
        (None, _) if command.keys == Keys::None => "",
        (None, Kind::Read) => "readonly",
        (None, Kind::Write) => "write denyoom",
    };
    flags.split_whitespace()
}

/// Returns the tips for COMMAND INFO. `name`: with the spelling of Redis.
pub fn tips(name: &str) -> impl Iterator<Item = &'static str> {
    learned::row(name.as_bytes())
        .map_or_else(|| FACTS.get(name), facts_of)
        .map_or("", |facts| facts.tips)
        .split_whitespace()
}

/// Returns true if the command does not do the same with all its keys.
pub(crate) fn has_other_access(command: &Command) -> bool {
    facts_of(command).is_some_and(|facts| facts.access.contains(';'))
}

/// Returns the access to a key. `number` is its position among the keys, from 0.
pub fn access(command: &Command, number: usize) -> impl Iterator<Item = &'static str> + Clone {
    let mut parts = access_of_all(command).split("; ");
    let access = if number == 0 { parts.next() } else { parts.last() };
    access.unwrap_or_default().split_whitespace()
}

/// The same for a key specification.
pub(crate) fn access_of_spec(command: &Command, number: usize) -> impl Iterator<Item = &'static str> + Clone {
    access_of_all(command).split("; ").nth(number).unwrap_or_default().split_whitespace()
}

fn access_of_all(command: &Command) -> &'static str {
    match (facts_of(command), command.kind) {
        (Some(facts), _) => facts.access,
        (None, Kind::Read) => "RO access",
        (None, Kind::Write) => "RW update",
    }
}

/// Flags, and the commands that have them.
const FLAGS: &[(&str, &str)] = &[
    (
        "readonly",
        "bitcount bitpos dump geodist geohash geopos georadius_ro georadiusbymember_ro geosearch getrange hgetall \
         hkeys hrandfield hscan hvals keys lcs lindex lpos lrange memory|usage object|encoding object|freq \
         object|idletime object|refcount pfcount randomkey scan sdiff sinter smembers srandmember sscan substr \
         sunion xinfo|consumers xinfo|groups xinfo|stream xpending xrange xrevrange zrandmember zrange \
         zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore zscan",
    ),
    (
        "readonly fast",
        "bitfield_ro dbsize exists expiretime get getbit hexists hget hlen hmget hstrlen llen lolwut mget \
         pexpiretime pttl scard sismember smismember strlen touch ttl type xlen zcard zcount zlexcount zmscore \
         zrank zrevrank zscore",
    ),
    (
        "admin noscript loading stale",
        "acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users client|kill \
         client|list client|no-evict client|pause client|unblock client|unpause config|get config|resetstat \
         config|rewrite config|set debug latency|doctor latency|graph latency|histogram latency|history \
         latency|latest latency|reset monitor",
    ),
    (
        "write denyoom",
        "bitfield bitop copy geoadd geosearchstore linsert lmove lset mset msetnx pfmerge psetex restore \
         rpoplpush sdiffstore set setbit setex setrange sinterstore sunionstore xgroup|create \
         xgroup|createconsumer zrangestore",
    ),
    (
        "write fast",
        "expire expireat getdel getex hdel lpop move persist pexpire pexpireat renamenx rpop smove spop srem \
         swapdb unlink xack xautoclaim xclaim xdel zpopmax zpopmin zrem",
    ),
    (
        "write denyoom fast",
        "append decr decrby getset hincrby hincrbyfloat hmset hset hsetnx incr incrby incrbyfloat lpush lpushx \
         pfadd rpush rpushx sadd setnx xadd xsetid zadd zincrby",
    ),
    (
        "loading stale",
        "acl|help client|help cluster|help command|count command|docs command|getkeys command|getkeysandflags \
         command|help command|info command|list config|help function|help info latency|help memory|help \
         module|help object|help pubsub|help script|help slowlog|help xgroup|help xinfo|help",
    ),
    (
        "noscript loading stale",
        "acl|cat acl|genpass acl|whoami client|caching client|getname client|getredir client|id client|info \
         client|no-touch client|reply client|setinfo client|setname client|tracking client|trackinginfo",
    ),
    (
        "admin stale no_async_loading",
        "cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|delslots cluster|delslotsrange \
         cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicate cluster|saveconfig \
         cluster|set-config-epoch cluster|setslot",
    ),
    (
        "write",
        "del flushall flushdb lrem ltrim rename xgroup|delconsumer xgroup|destroy xgroup|setid xtrim \
         zremrangebylex zremrangebyrank zremrangebyscore",
    ),
    (
        "stale",
        "cluster|countkeysinslot cluster|getkeysinslot cluster|info cluster|keyslot cluster|links cluster|myid \
         cluster|nodes cluster|shards cluster|slots",
    ),
    ("loading stale fast", "echo lastsave readonly readwrite select time"),
    ("noscript", "function|dump function|list script|debug script|exists script|flush wait"),
    ("pubsub noscript loading stale", "psubscribe punsubscribe ssubscribe subscribe sunsubscribe unsubscribe"),
    ("readonly movablekeys", "sintercard sort_ro zdiff zinter zintercard zunion"),
    ("write denyoom movablekeys", "georadius georadiusbymember sort zdiffstore zinterstore zunionstore"),
    ("admin noscript no_async_loading", "bgrewriteaof bgsave module|load module|loadex module|unload"),
    ("pubsub loading stale", "pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub"),
    ("", "memory|doctor memory|malloc-stats memory|purge memory|stats"),
    ("noscript loading stale fast allow_busy", "discard multi unwatch watch"),
    ("noscript loading stale fast no_auth allow_busy", "auth hello quit reset"),
    ("admin loading stale", "slowlog|get slowlog|len slowlog|reset"),
    ("admin noscript no_async_loading no_multi", "psync save sync"),
    ("admin stale", "cluster|count-failure-reports cluster|replicas cluster|slaves"),
    ("noscript allow_busy", "function|kill function|stats script|kill"),
    ("noscript stale skip_monitor no_mandatory_keys movablekeys", "eval evalsha fcall"),
    ("readonly noscript stale skip_monitor no_mandatory_keys movablekeys", "eval_ro evalsha_ro fcall_ro"),
    ("write blocking movablekeys", "blmpop bzmpop xreadgroup"),
    ("write movablekeys", "lmpop migrate zmpop"),
    ("admin noscript stale", "cluster|reset failover"),
    ("admin noscript stale no_async_loading", "replicaof slaveof"),
    ("fast", "asking ping"),
    ("pubsub loading stale fast", "publish spublish"),
    ("write denyoom noscript", "function|load function|restore"),
    ("write denyoom noscript blocking", "blmove brpoplpush"),
    ("write noscript", "function|delete function|flush"),
    ("write noscript blocking", "blpop brpop"),
    ("write noscript blocking fast", "bzpopmax bzpopmin"),
    ("admin", "pfselftest"),
    ("admin noscript", "module|list"),
    ("admin noscript loading stale allow_busy", "replconf"),
    ("admin noscript loading stale no_multi allow_busy", "shutdown"),
    ("noscript loading stale fast", "role"),
    ("noscript loading stale skip_slowlog", "exec"),
    ("noscript stale", "script|load"),
    ("readonly blocking movablekeys", "xread"),
    ("write denyoom admin", "pfdebug"),
    ("write denyoom asking", "restore-asking"),
];

/// Access to the first and to the other keys, and the commands that have it.
const ACCESS: &[(&str, &str)] = &[
    (
        "RO access",
        "bitcount bitfield_ro bitpos dump eval_ro evalsha_ro expiretime fcall_ro geodist geohash geopos \
         georadius_ro georadiusbymember_ro geosearch get getbit getrange hget hgetall hkeys hmget hrandfield \
         hscan hvals lcs lindex lpos lrange mget pexpiretime pttl sdiff sinter sintercard smembers smismember \
         srandmember sscan substr sunion ttl xinfo|consumers xinfo|groups xinfo|stream xpending xrange xread \
         xreadgroup xrevrange zcount zdiff zinter zintercard zlexcount zmscore zrandmember zrange zrangebylex \
         zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion",
    ),
    (
        "RO",
        "exists hexists hlen hstrlen llen memory|usage object|encoding object|freq object|idletime \
         object|refcount scard sismember strlen touch type watch xlen zcard",
    ),
    (
        "RW access update",
        "decr decrby eval evalsha fcall getex getset hincrby hincrbyfloat incr incrby incrbyfloat move setbit \
         zincrby",
    ),
    (
        "RW update",
        "expire expireat geoadd hmset hset lset persist pexpire pexpireat setrange xack xadd xclaim xgroup|setid \
         xsetid zadd",
    ),
    (
        "RW access delete",
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel lmpop lpop rpop spop zmpop zpopmax zpopmin",
    ),
    (
        "RW delete",
        "hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim zrem zremrangebylex \
         zremrangebyrank zremrangebyscore",
    ),
    ("RW insert", "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer"),
    (
        "OW update; RO access",
        "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore zrangestore zunionstore",
    ),
    ("OW update", "mset psetex restore restore-asking setex"),
    ("RW access delete; RW insert", "blmove brpoplpush lmove rpoplpush smove"),
    ("OW insert", "msetnx setnx"),
    // Options change what the command does.
    ("RW access update variable_flags", "bitfield set"),
    ("not_key", "spublish ssubscribe sunsubscribe"),
    ("RM delete", "del unlink"),
    ("RO access; OW update; OW update", "georadius georadiusbymember"),
    ("RW access", "pfcount pfdebug"),
    ("RO access; OW update", "copy"),
    ("RO access; RO access", "sort_ro"),
    ("RO access; RO access; OW update", "sort"),
    ("RW access delete; OW insert", "renamenx"),
    ("RW access delete; OW update", "rename"),
    ("RW access delete; RW access delete incomplete", "migrate"),
    ("RW access insert; RO access", "pfmerge"),
    ("RW update; RO access", "sinterstore"),
];

/// Tips for clients and proxies, and the commands that have them.
const TIPS: &[(&str, &str)] = &[
    (
        "nondeterministic_output",
        "client|info client|list cluster|bumpepoch cluster|count-failure-reports cluster|getkeysinslot cluster|info \
         cluster|links cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots dump hrandfield \
         hscan lastsave migrate object|encoding object|freq object|idletime object|refcount pttl spop srandmember \
         sscan time ttl xadd xautoclaim xclaim xinfo|consumers xpending xtrim zrandmember zscan",
    ),
    (
        "nondeterministic_output_order",
        "command command|docs command|info command|list function|list hgetall hkeys hvals module|list sdiff sinter \
         smembers sunion",
    ),
    (
        "request_policy:all_shards response_policy:all_succeeded",
        "flushall flushdb function|delete function|flush function|load function|restore memory|purge ping",
    ),
    (
        "nondeterministic_output request_policy:all_nodes response_policy:special",
        "latency|doctor latency|graph latency|histogram latency|history latency|latest",
    ),
    (
        "nondeterministic_output request_policy:all_shards response_policy:special",
        "function|stats info memory|doctor memory|malloc-stats memory|stats",
    ),
    (
        "request_policy:all_nodes response_policy:all_succeeded",
        "config|set latency|reset script|flush script|load slowlog|reset",
    ),
    ("request_policy:multi_shard response_policy:agg_sum", "del exists touch unlink"),
    ("request_policy:all_shards response_policy:one_succeeded", "function|kill script|kill"),
    ("nondeterministic_output request_policy:special", "scan"),
    ("request_policy:all_nodes nondeterministic_output", "slowlog|get"),
    ("request_policy:all_nodes response_policy:agg_sum nondeterministic_output", "slowlog|len"),
    ("request_policy:all_shards nondeterministic_output", "randomkey"),
    ("request_policy:all_shards nondeterministic_output_order", "keys"),
    ("request_policy:all_shards response_policy:agg_logical_and", "script|exists"),
    ("request_policy:all_shards response_policy:agg_min", "wait"),
    ("request_policy:all_shards response_policy:agg_sum", "dbsize"),
    ("request_policy:multi_shard", "mget"),
    ("request_policy:multi_shard response_policy:agg_min", "msetnx"),
    ("request_policy:multi_shard response_policy:all_succeeded", "mset"),
];
