//! The table of RESP commands: all of Redis 7.0, and the JSON commands of C Dynomite.
//! Owns: the rows. `lookup.rs` looks up names, `learned.rs` adds the datastore's other commands; `protocol/commands.rs` describes the columns.
//!
//! Reads whose reply is random, or depends on the history of a replica (idle times, sizes in memory), are routed to one
//! replica at every level: `OWN_RACK`.
//!
//! Reads and writes are classified by the effect of a command, which differs from C Dynomite (TTL and PFCOUNT read;
//! SUNIONSTORE, ZINTERSTORE, ZUNIONSTORE and every command with a STORE option write). `c(min, max)` is the number of
//! arguments that the parser of a C peer accepts.

pub use super::lookup::find;
use super::resp3::{self, ByOption, Shape};
use super::transaction;
pub(crate) use crate::commands::CONTAINERS;
use crate::commands::{
    Across, Command, CommandFamily, Flags, Handler, Keys, Needs, ONE, PeerCall, PopFrom, Replay, Routing, ScriptUse,
    Stateful, Topic, Ttl,
};

const NONE: Keys = Keys::None;
const ALL: Keys = Keys::Range { first: 1, but_last: 0, step: 1 };
const PAIRED: Keys = Keys::Range { first: 1, but_last: 0, step: 2 };
const BUT_LAST: Keys = Keys::Range { first: 1, but_last: 1, step: 1 };
const TWO: Keys = Keys::Pair { first: 1 };
const SECOND: Keys = Keys::At(2);
const ANY: u32 = u32::MAX;
const OK: &str = "+OK\r\n";
const ZERO: &str = ":0\r\n";

const NODE: Routing = Routing::Node;
const LOCAL: Routing = Routing::Local;
const OWN_RACK: Routing = Routing::OwnRack;
const ALL_NODES: Routing = Routing::AllNodes;
const EVERY_OWNER: Routing = Routing::EveryOwner;
const EVERY_NODE: Routing = Routing::EveryNode;
const BLOCKING: Routing = Routing::Stateful(Stateful::Blocking);

/// Commands that operate a Redis Cluster.
const NO_CLUSTER: Routing =
    Routing::Refused("Not served by Dynomite, whose members are shown and changed by dynomite admin");
const OPERATOR: Routing = Routing::Refused("Not served by Dynomite, ask the datastore itself");
const REPLICATION: Routing = Routing::Refused("Not served by Dynomite, which replicates on its own");
const ONE_DATABASE: Routing = Routing::Refused("Not served by Dynomite, where a command works in one database");
const NO_DEBUG: Routing = Routing::Refused("Not served by Dynomite, other clients need this datastore whole");
const USERS: Routing = Routing::Refused("Not served by Dynomite, whose users are in acl_file");

const fn read(name: &'static str, arity: i16, keys: Keys) -> Command {
    Command::read(name, arity, keys)
}

const fn write(name: &'static str, arity: i16, keys: Keys) -> Command {
    Command::write(name, arity, keys)
}

/// Answered by this node, whatever its arguments.
const fn node(name: &'static str, arity: i16) -> Command {
    Command::read(name, arity, NONE).routing(NODE)
}

/// A command of Redis Cluster that this node answers.
const fn cluster(name: &'static str, arity: i16) -> Command {
    node(name, arity).handler(Handler::Cluster)
}

/// A command of Redis Sentinel that this node answers.
const fn sentinel(name: &'static str, arity: i16) -> Command {
    node(name, arity).handler(Handler::Sentinel)
}

/// Answered by this node's datastore.
const fn local(name: &'static str, arity: i16) -> Command {
    Command::read(name, arity, NONE).routing(LOCAL)
}

/// A command that depends on the state of the client's connection: see `state`.
const fn stateful(name: &'static str, arity: i16, keys: Keys, what: Stateful) -> Command {
    Command::read(name, arity, keys).routing(Routing::Stateful(what))
}

const fn refused(name: &'static str, arity: i16, routing: Routing) -> Command {
    Command::read(name, arity, NONE).routing(routing)
}

pub static COMMANDS: [Command; ROWS.len()] = Command::numbered(ROWS);

pub(super) const ROWS: &[Command] = &[
    // Strings
    write("append", 3, ONE).c(2, 2).fast().answered_by_leader(),
    write("decr", 2, ONE).c(1, 1).fast().tally(CommandFamily::IncrDecr).answered_by_leader().with(Flags::INTEGER),
    write("decrby", 3, ONE).c(2, 2).fast().answered_by_leader().with(Flags::INTEGER),
    read("get", 2, ONE).c(1, 1).fast().tally(CommandFamily::Get),
    write("getdel", 2, ONE).fast().led(Replay::RemoveValue).with(Flags::OVERWRITES).with(Flags::RETURNS_VALUE),
    write("getex", -2, ONE).fast().ttl(Ttl::Option { from: 2 }).with(Flags::RETURNS_VALUE),
    read("getrange", 4, ONE).c(3, 3).fast(),
    write("getset", 3, ONE).c(2, 2).fast().answered_by_leader().with(Flags::OVERWRITES).with(Flags::RETURNS_VALUE),
    write("incr", 2, ONE).c(1, 1).fast().tally(CommandFamily::IncrDecr).answered_by_leader().with(Flags::INTEGER),
    write("incrby", 3, ONE).c(2, 2).fast().answered_by_leader().with(Flags::INTEGER),
    write("incrbyfloat", 3, ONE).c(2, 2).fast().answered_by_leader(),
    read("lcs", -3, TWO).shape(Shape::ByOption(ByOption::Idx)),
    read("mget", -2, ALL).across(Across::Array).c(1, ANY).tally(CommandFamily::Mget),
    write("mset", -3, PAIRED).with(Flags::OVERWRITES).across(Across::Ok).c(2, ANY).with(Flags::SAYS_OK),
    write("msetnx", -3, PAIRED).led(Replay::Unconditional("MSET", OK)),
    write("psetex", 4, ONE)
        .with(Flags::OVERWRITES)
        .c(3, 3)
        .fast()
        .ttl(Ttl::BeforeValue { unit: 1 })
        .with(Flags::SAYS_OK),
    write("set", -3, ONE)
        .with(Flags::OVERWRITES)
        .with(Flags::OPTIONS)
        .c(1, ANY)
        .fast()
        .tally(CommandFamily::Set)
        .led(Replay::Set)
        .ttl(Ttl::Option { from: 3 }),
    write("setex", 4, ONE)
        .with(Flags::OVERWRITES)
        .c(3, 3)
        .fast()
        .tally(CommandFamily::Set)
        .ttl(Ttl::BeforeValue { unit: 1000 })
        .with(Flags::SAYS_OK),
    write("setnx", 3, ONE).c(2, 2).fast().led(Replay::Unconditional("SET", OK)),
    write("setrange", 4, ONE).c(3, 3).fast().tally(CommandFamily::Set),
    read("strlen", 2, ONE).c(1, 1).fast(),
    read("substr", 4, ONE).fast(),
    // Bitmaps
    read("bitcount", -2, ONE).c(1, ANY).fast(),
    write("bitfield", -2, ONE).answered_by_leader(),
    read("bitfield_ro", -2, ONE),
    write("bitop", -4, Keys::Range { first: 2, but_last: 0, step: 1 }),
    read("bitpos", -3, ONE).fast(),
    read("getbit", 3, ONE).c(2, 2).fast(),
    write("setbit", 4, ONE).c(3, 3).fast().tally(CommandFamily::Set).answered_by_leader(),
    // Hashes
    write("hdel", -3, ONE).c(1, ANY).fast(),
    read("hexists", 3, ONE).c(2, 2).fast(),
    read("hget", 3, ONE).c(2, 2).fast(),
    read("hgetall", 2, ONE).routing(OWN_RACK).c(1, 1).shape(resp3::MAP),
    write("hincrby", 4, ONE).c(3, 3).fast().tally(CommandFamily::Hashes).answered_by_leader().with(Flags::INTEGER),
    write("hincrbyfloat", 4, ONE).c(3, 3).fast().tally(CommandFamily::Hashes).answered_by_leader(),
    read("hkeys", 2, ONE).routing(OWN_RACK).c(1, 1),
    read("hlen", 2, ONE).c(1, 1).fast(),
    read("hmget", -3, ONE).c(1, ANY),
    write("hmset", -4, ONE).c(1, ANY).fast().with(Flags::SAYS_OK),
    read("hrandfield", -2, ONE).routing(OWN_RACK).shape(Shape::ByOption(ByOption::WithValues)),
    read("hscan", -3, ONE).routing(OWN_RACK).with(Flags::SCANS_ELEMENTS).c(1, ANY),
    write("hset", -4, ONE).c(3, 3).fast().tally(CommandFamily::Hashes),
    write("hsetnx", 4, ONE).c(3, 3).fast().tally(CommandFamily::Hashes).led(Replay::Unconditional("HSET", ZERO)),
    read("hstrlen", 3, ONE).fast(),
    read("hvals", 2, ONE).routing(OWN_RACK).c(1, 1),
    // Lists
    write("blmove", 6, TWO).routing(BLOCKING).led(Replay::MoveElement { has_ends: true }),
    write("blmpop", -5, Keys::Counted { count: 2 }).routing(BLOCKING).led(Replay::Pop(PopFrom::NamedEnd)),
    write("blpop", -3, BUT_LAST).routing(BLOCKING).led(Replay::Pop(PopFrom::Head)),
    write("brpop", -3, BUT_LAST).routing(BLOCKING).led(Replay::Pop(PopFrom::Tail)),
    write("brpoplpush", 4, TWO).routing(BLOCKING).led(Replay::MoveElement { has_ends: false }),
    read("lindex", 3, ONE).c(2, 2).fast().tally(CommandFamily::Lists),
    write("linsert", 5, ONE).c(4, 4).fast().answered_by_leader(),
    read("llen", 2, ONE).c(1, 1).fast(),
    write("lmove", 5, TWO).led(Replay::MoveElement { has_ends: true }),
    write("lmpop", -4, Keys::Counted { count: 1 }).led(Replay::Pop(PopFrom::NamedEnd)),
    write("lpop", -2, ONE).c(1, 1).led(Replay::Pop(PopFrom::Head)),
    read("lpos", -3, ONE),
    write("lpush", -3, ONE).c(1, ANY).fast().answered_by_leader(),
    write("lpushx", -3, ONE).c(2, 2).fast().tally(CommandFamily::Lists).led(Replay::Unconditional("LPUSH", ZERO)),
    read("lrange", 4, ONE).c(3, 3).tally(CommandFamily::Lists),
    write("lrem", 4, ONE).c(3, 3).fast().tally(CommandFamily::Lreqm),
    write("lset", 4, ONE).c(3, 3).fast().tally(CommandFamily::Lists),
    write("ltrim", 4, ONE).c(3, 3).fast().tally(CommandFamily::Lists),
    write("rpop", -2, ONE).c(1, 1).led(Replay::Pop(PopFrom::Tail)),
    write("rpoplpush", 3, TWO).c(2, 2).led(Replay::MoveElement { has_ends: false }),
    write("rpush", -3, ONE).c(1, ANY).fast().answered_by_leader(),
    write("rpushx", -3, ONE).c(2, 2).fast().led(Replay::Unconditional("RPUSH", ZERO)),
    // Sets
    write("sadd", -3, ONE).c(1, ANY).fast().tally(CommandFamily::Set).answered_by_leader(),
    read("scard", 2, ONE).c(1, 1).fast(),
    read("sdiff", -2, ALL).c(1, ANY).shape(Shape::Set).tally(CommandFamily::Set),
    write("sdiffstore", -3, ALL).c(1, ANY).tally(CommandFamily::Set),
    read("sinter", -2, ALL).c(1, ANY).shape(Shape::Set).tally(CommandFamily::Set),
    read("sintercard", -3, Keys::Counted { count: 1 }),
    write("sinterstore", -3, ALL).c(1, ANY).tally(CommandFamily::Set),
    read("sismember", 3, ONE).c(2, 2).fast(),
    read("smembers", 2, ONE).c(1, 1).shape(Shape::Set),
    read("smismember", -3, ONE),
    write("smove", 4, TWO).c(3, 3).led(Replay::MoveMember),
    write("spop", -2, ONE).c(1, ANY).shape(Shape::ByOption(ByOption::SetIfCount)).led(Replay::Pop(PopFrom::Set)),
    read("srandmember", -2, ONE).routing(OWN_RACK).c(1, 1),
    write("srem", -3, ONE).c(1, ANY).fast().tally(CommandFamily::Set),
    read("sscan", -3, ONE).routing(OWN_RACK).with(Flags::SCANS_ELEMENTS).c(1, ANY).tally(CommandFamily::Set),
    read("sunion", -2, ALL).c(1, ANY).shape(Shape::Set).tally(CommandFamily::Sunion),
    write("sunionstore", -3, ALL).c(1, ANY).tally(CommandFamily::Set).with(Flags::READ_FOR_C),
    // Sorted sets
    write("bzmpop", -5, Keys::Counted { count: 2 })
        .routing(BLOCKING)
        .shape(resp3::ZMPOP)
        .led(Replay::Pop(PopFrom::SortedSet)),
    write("bzpopmax", -3, BUT_LAST).routing(BLOCKING).shape(resp3::BZPOP).led(Replay::Pop(PopFrom::SortedSet)),
    write("bzpopmin", -3, BUT_LAST).routing(BLOCKING).shape(resp3::BZPOP).led(Replay::Pop(PopFrom::SortedSet)),
    write("zadd", -4, ONE)
        .with(Flags::OPTIONS)
        .c(1, ANY)
        .fast()
        .shape(Shape::ByOption(ByOption::Incr))
        .tally(CommandFamily::SortedSets)
        .answered_by_leader(),
    read("zcard", 2, ONE).c(1, 1).fast(),
    read("zcount", 4, ONE).c(3, 3).fast().tally(CommandFamily::SortedSets),
    read("zdiff", -3, Keys::Counted { count: 1 }).shape(Shape::ByOption(ByOption::WithScoresBehindKeys)),
    write("zdiffstore", -4, Keys::DestinationCounted { count: 2 }),
    write("zincrby", 4, ONE).c(3, 3).fast().shape(Shape::Double).tally(CommandFamily::SortedSets).answered_by_leader(),
    read("zinter", -3, Keys::Counted { count: 1 }).shape(Shape::ByOption(ByOption::WithScoresBehindKeys)),
    read("zintercard", -3, Keys::Counted { count: 1 }),
    write("zinterstore", -4, Keys::DestinationCounted { count: 2 })
        .c(1, ANY)
        .tally(CommandFamily::SortedSets)
        .with(Flags::READ_FOR_C),
    read("zlexcount", 4, ONE).c(3, 3).fast().tally(CommandFamily::SortedSets),
    write("zmpop", -4, Keys::Counted { count: 1 }).shape(resp3::ZMPOP).led(Replay::Pop(PopFrom::SortedSet)),
    read("zmscore", -3, ONE).shape(resp3::DOUBLES),
    write("zpopmax", -2, ONE).shape(Shape::ByOption(ByOption::PairsIfCount)).led(Replay::Pop(PopFrom::SortedSet)),
    write("zpopmin", -2, ONE).shape(Shape::ByOption(ByOption::PairsIfCount)).led(Replay::Pop(PopFrom::SortedSet)),
    read("zrandmember", -2, ONE).routing(OWN_RACK).shape(Shape::ByOption(ByOption::WithScores)),
    read("zrange", -4, ONE).c(1, ANY).shape(Shape::ByOption(ByOption::WithScores)).tally(CommandFamily::SortedSets),
    read("zrangebylex", -4, ONE).c(1, ANY).tally(CommandFamily::SortedSets),
    read("zrangebyscore", -4, ONE)
        .c(1, ANY)
        .shape(Shape::ByOption(ByOption::WithScores))
        .tally(CommandFamily::SortedSets),
    write("zrangestore", -5, TWO),
    // Redis 7.2 added WITHSCORE, which makes the reply an array. So the kernel must not serve them.
    read("zrank", -3, ONE).shape(Shape::ByOption(ByOption::WithScore)).c(2, 2),
    write("zrem", -3, ONE).c(1, ANY).fast().tally(CommandFamily::SortedSets),
    write("zremrangebylex", 4, ONE).c(3, 3).fast().tally(CommandFamily::SortedSets),
    write("zremrangebyrank", 4, ONE).c(3, 3).fast().tally(CommandFamily::SortedSets),
    write("zremrangebyscore", 4, ONE).c(3, 3).fast().tally(CommandFamily::SortedSets),
    read("zrevrange", -4, ONE).c(1, ANY).shape(Shape::ByOption(ByOption::WithScores)).tally(CommandFamily::SortedSets),
    read("zrevrangebylex", -4, ONE).c(1, ANY).tally(CommandFamily::SortedSets),
    read("zrevrangebyscore", -4, ONE)
        .c(1, ANY)
        .shape(Shape::ByOption(ByOption::WithScores))
        .tally(CommandFamily::SortedSets),
    read("zrevrank", -3, ONE).shape(Shape::ByOption(ByOption::WithScore)).c(2, 2),
    read("zscan", -3, ONE).routing(OWN_RACK).with(Flags::SCANS_ELEMENTS).c(1, ANY).tally(CommandFamily::SortedSets),
    read("zscore", 3, ONE).c(2, 2).fast().shape(Shape::Double),
    read("zunion", -3, Keys::Counted { count: 1 }).shape(Shape::ByOption(ByOption::WithScoresBehindKeys)),
    write("zunionstore", -4, Keys::DestinationCounted { count: 2 })
        .c(1, ANY)
        .tally(CommandFamily::SortedSets)
        .with(Flags::READ_FOR_C),
    // Streams
    write("xack", -4, ONE).fast().led(Replay::Acknowledge),
    write("xadd", -5, ONE).with(Flags::OPTIONS).fast().led(Replay::AddEntry).with(Flags::TRIMS),
    write("xautoclaim", -6, ONE).led(Replay::AutoClaim),
    write("xclaim", -6, ONE).led(Replay::Claim),
    write("xdel", -3, ONE).fast(),
    write("xgroup create", -5, SECOND),
    write("xgroup createconsumer", 5, SECOND),
    write("xgroup delconsumer", 5, SECOND),
    write("xgroup destroy", 4, SECOND),
    local("xgroup help", 2),
    write("xgroup setid", -5, SECOND),
    read("xinfo consumers", 4, SECOND).routing(OWN_RACK).shape(resp3::MAPS),
    read("xinfo groups", 3, SECOND).routing(OWN_RACK).shape(resp3::MAPS),
    local("xinfo help", 2),
    read("xinfo stream", -3, SECOND).routing(OWN_RACK).shape(Shape::ByOption(ByOption::Full)),
    read("xlen", 2, ONE).fast(),
    read("xpending", -3, ONE).routing(OWN_RACK),
    read("xrange", -4, ONE),
    read("xread", -4, Keys::Streams).shape(Shape::PairsToMap),
    read("xread block", -4, Keys::Streams).routing(BLOCKING).shape(Shape::PairsToMap),
    write("xreadgroup", -7, Keys::Streams).with(Flags::OPTIONS).shape(Shape::PairsToMap).led(Replay::ReadGroup),
    write("xreadgroup block", -7, Keys::Streams)
        .with(Flags::OPTIONS)
        .routing(BLOCKING)
        .shape(Shape::PairsToMap)
        .led(Replay::ReadGroup),
    read("xrevrange", -4, ONE),
    write("xsetid", -3, ONE).fast(),
    write("xtrim", -4, ONE).fast().with(Flags::TRIMS),
    // Geo
    write("geoadd", -5, ONE).c(1, ANY).fast(),
    read("geodist", -4, ONE).c(1, ANY).fast(),
    read("geohash", -2, ONE).c(1, ANY),
    read("geopos", -2, ONE).c(1, 2).shape(resp3::POSITIONS),
    read("georadius", -6, Keys::FirstAndStore { options: 6 }).c(1, ANY).shape(Shape::ByOption(ByOption::WithCoord)),
    write("georadius store", -6, Keys::FirstAndStore { options: 6 }).c(1, ANY).with(Flags::READ_FOR_C),
    read("georadius_ro", -6, ONE).shape(Shape::ByOption(ByOption::WithCoord)),
    read("georadiusbymember", -5, Keys::FirstAndStore { options: 5 })
        .c(1, ANY)
        .shape(Shape::ByOption(ByOption::WithCoord)),
    write("georadiusbymember store", -5, Keys::FirstAndStore { options: 5 }).c(1, ANY).with(Flags::READ_FOR_C),
    read("georadiusbymember_ro", -5, ONE).shape(Shape::ByOption(ByOption::WithCoord)),
    read("geosearch", -7, ONE).shape(Shape::ByOption(ByOption::WithCoord)),
    write("geosearchstore", -8, TWO),
    // HyperLogLog
    write("pfadd", -2, ONE).c(1, ANY).fast(),
    read("pfcount", -2, ALL).c(1, 1),
    refused("pfdebug", 3, NO_DEBUG),
    write("pfmerge", -2, ALL),
    refused("pfselftest", 1, NO_DEBUG),
    // Keys of any type
    write("copy", -3, TWO).needs(Needs::OneDatabase).led(Replay::Copy),
    write("del", -2, ALL).with(Flags::OVERWRITES).across(Across::Sum).c(1, ANY).fast().tally(CommandFamily::Del),
    read("dump", 2, ONE).routing(OWN_RACK).c(1, 1).fast(),
    read("exists", -2, ALL).across(Across::Sum).c(1, ANY).fast(),
    write("expire", -3, ONE).c(2, 2).fast().ttl(Ttl::Alone { unit: 1000 }),
    write("expireat", -3, ONE).c(2, 2).fast(),
    read("expiretime", 2, ONE).fast().with(Flags::SECONDS),
    read("keys", 2, NONE).routing(EVERY_OWNER).across(Across::Concat).c(1, 1).tally(CommandFamily::Keys),
    Command::write("migrate", -6, Keys::At(3)).routing(OPERATOR),
    refused("move", 3, ONE_DATABASE),
    read("object encoding", 3, SECOND).routing(OWN_RACK),
    read("object freq", 3, SECOND).routing(OWN_RACK),
    local("object help", 2),
    read("object idletime", 3, SECOND).routing(OWN_RACK),
    read("object refcount", 3, SECOND).routing(OWN_RACK),
    write("persist", 2, ONE).c(1, 1).fast(),
    write("pexpire", -3, ONE).c(2, 2).fast().ttl(Ttl::Alone { unit: 1 }),
    write("pexpireat", -3, ONE).c(2, 2).fast(),
    read("pexpiretime", 2, ONE).fast().with(Flags::MILLISECONDS),
    read("pttl", 2, ONE).c(1, 1).fast().with(Flags::MILLISECONDS),
    local("randomkey", 1),
    write("rename", 3, TWO),
    write("renamenx", 3, TWO).led(Replay::Unconditional("RENAME", OK)),
    write("restore", -4, ONE).with(Flags::OVERWRITES).c(3, 3).fast().ttl(Ttl::BeforeDump).with(Flags::DANGEROUS),
    read("scan", -2, NONE).routing(EVERY_OWNER).across(Across::Cursor).c(1, ANY).tally(CommandFamily::Scan),
    read("sort", -2, Keys::FirstAndStore { options: 2 }).needs(Needs::OneOwner).c(1, ANY).tally(CommandFamily::Sort),
    write("sort store", -2, Keys::FirstAndStore { options: 2 })
        .needs(Needs::OneOwner)
        .c(1, ANY)
        .tally(CommandFamily::Sort)
        .with(Flags::READ_FOR_C),
    read("sort_ro", -2, ONE).needs(Needs::OneOwner).tally(CommandFamily::Sort),
    read("touch", -2, ALL).across(Across::Sum).fast(),
    read("ttl", 2, ONE).c(1, 1).fast().with(Flags::SECONDS),
    read("type", 2, ONE).c(1, 1).fast(),
    write("unlink", -2, ALL).with(Flags::OVERWRITES).across(Across::Sum).fast().tally(CommandFamily::Del),
    local("wait", 3).routing(BLOCKING),
    local("waitaof", 4).routing(BLOCKING),
    // Scripts and functions
    write("eval", -3, Keys::Counted { count: 2 }).c(3, ANY).led(Replay::Script).script(ScriptUse::Text),
    read("eval_ro", -3, Keys::Counted { count: 2 }).script(ScriptUse::Text),
    write("evalsha", -3, Keys::Counted { count: 2 }).c(3, ANY).led(Replay::Script).script(ScriptUse::Digest),
    read("evalsha_ro", -3, Keys::Counted { count: 2 }).script(ScriptUse::Digest),
    write("fcall", -3, Keys::Counted { count: 2 }).led(Replay::Script).script(ScriptUse::Function),
    read("fcall_ro", -3, Keys::Counted { count: 2 }).script(ScriptUse::Function),
    write("function delete", 3, NONE).routing(ALL_NODES).with(Flags::CHANGES_FUNCTIONS),
    local("function dump", 2),
    write("function flush", -2, NONE).routing(ALL_NODES).with(Flags::CHANGES_FUNCTIONS),
    local("function help", 2),
    write("function kill", 2, NONE).routing(EVERY_NODE).across(Across::Killed).urgent(),
    local("function list", -2).shape(resp3::FUNCTION_LIST),
    write("function load", -3, NONE).routing(ALL_NODES).with(Flags::CHANGES_FUNCTIONS),
    write("function restore", -3, NONE).routing(ALL_NODES).with(Flags::CHANGES_FUNCTIONS),
    local("function stats", 2).shape(resp3::FUNCTION_STATS),
    refused("script debug", 3, NO_DEBUG),
    read("script exists", -3, NONE).routing(EVERY_NODE).across(Across::Flags).c(1, 1),
    write("script flush", -2, NONE).routing(ALL_NODES).across(Across::Ok).c(0, 0).script(ScriptUse::Flush),
    local("script help", 2),
    write("script kill", 2, NONE).routing(EVERY_NODE).across(Across::Killed).urgent().c(0, 0),
    write("script load", 3, NONE).routing(ALL_NODES).c(1, 1).script(ScriptUse::Load),
    // Messages: every datastore has its own subscribers. The reply counts those of this node.
    write("publish", 3, NONE).routing(ALL_NODES).with(Flags::PUBLISHES),
    write("spublish", 3, NONE).routing(ALL_NODES).with(Flags::PUBLISHES),
    stateful("subscribe", -2, NONE, Stateful::Subscribe(Topic::Channel)),
    stateful("psubscribe", -2, NONE, Stateful::Subscribe(Topic::Pattern)),
    stateful("ssubscribe", -2, NONE, Stateful::Subscribe(Topic::ShardChannel)),
    stateful("unsubscribe", -1, NONE, Stateful::Unsubscribe(Topic::Channel)),
    stateful("punsubscribe", -1, NONE, Stateful::Unsubscribe(Topic::Pattern)),
    stateful("sunsubscribe", -1, NONE, Stateful::Unsubscribe(Topic::ShardChannel)),
    read("pubsub channels", -2, NONE).routing(EVERY_NODE).across(Across::Union),
    local("pubsub help", 2),
    read("pubsub numpat", 2, NONE).routing(EVERY_NODE).across(Across::Sum),
    read("pubsub numsub", -2, NONE).routing(EVERY_NODE).across(Across::Counts),
    read("pubsub shardchannels", -2, NONE).routing(EVERY_NODE).across(Across::Union),
    read("pubsub shardnumsub", -2, NONE).routing(EVERY_NODE).across(Across::Counts),
    // Transactions
    stateful("multi", 1, NONE, Stateful::Multi),
    stateful("watch", -2, ALL, Stateful::Watch),
    stateful("exec", 1, NONE, Stateful::Exec),
    stateful("discard", 1, NONE, Stateful::Discard),
    stateful("unwatch", 1, NONE, Stateful::Unwatch),
    write(transaction::NAME, -3, Keys::Range { first: 3, but_last: 0, step: 1 })
        .needs(Needs::AnotherNode)
        .led(Replay::Transaction),
    // The connection
    node("auth", -2).with(Flags::ALWAYS_PERMITTED),
    node("client caching", 3),
    node("client getname", 2),
    node("client getredir", 2),
    node("client help", 2),
    node("client id", 2).with(Flags::DELEGATED),
    node("client info", 2),
    node("client kill", -3),
    node("client list", -2),
    node("client no-evict", 3),
    node("client no-touch", 3),
    node("client pause", -3).handler(Handler::Console),
    node("client reply", 3),
    node("client setinfo", 4),
    node("client setname", 3),
    node("client tracking", -3).with(Flags::DELEGATED),
    node("client trackinginfo", 2),
    node("client unblock", -3).handler(Handler::Unblock),
    node("client unpause", 2).handler(Handler::Console),
    node("echo", 2).with(Flags::STATELESS),
    node("hello", -1).with(Flags::ALWAYS_PERMITTED).with(Flags::CHANGES_VERSION),
    node("ping", -1).tally(CommandFamily::Ping).with(Flags::STATELESS).with(Flags::DELEGATED),
    node("quit", -1).with(Flags::ALWAYS_PERMITTED).with(Flags::ENDS_SESSION),
    node("readonly", 1).handler(Handler::Cluster).with(Flags::STATELESS),
    node("readwrite", 1).handler(Handler::Cluster).with(Flags::STATELESS),
    node("reset", 1).with(Flags::ALWAYS_PERMITTED).with(Flags::ENDS_SESSION).with(Flags::CHANGES_VERSION),
    stateful("select", 2, NONE, Stateful::Select),
    node("asking", 1).handler(Handler::Cluster),
    node("dyno_config:conn_consistency", 2),
    node("dyno_hints", -5).handler(Handler::Peer(PeerCall::Hints)),
    node("dyno_log", 4).handler(Handler::Peer(PeerCall::Log)),
    node("dyno_scripts", -2).handler(Handler::Scripts),
    node("dyno_select", 3).handler(Handler::Select),
    node("dyno_sentinels", 1).handler(Handler::Peer(PeerCall::Sentinels)),
    node("dyno_transfer", -3).handler(Handler::Peer(PeerCall::Transfer)),
    node("dyno_write_pause", -7).handler(Handler::Peer(PeerCall::WritePause)),
    // The node and its datastore
    node("command", -1),
    node("command count", 2),
    node("command docs", -2),
    node("command getkeys", -3),
    node("command getkeysandflags", -3),
    node("command help", 2),
    node("command info", -2),
    node("command list", -2),
    local("config get", -3).c(1, 1).shape(resp3::MAP),
    local("config help", 2),
    refused("config resetstat", 2, OPERATOR),
    refused("config rewrite", 2, OPERATOR),
    node("config set", -4).handler(Handler::Console),
    read("dbsize", 1, NONE).routing(EVERY_OWNER).across(Across::Sum),
    write("flushall", -1, NONE).routing(EVERY_OWNER).across(Across::Ok).with(Flags::WRITES_ALL_KEYS),
    write("flushdb", -1, NONE).routing(EVERY_OWNER).across(Across::Ok).with(Flags::WRITES_ALL_KEYS),
    local("info", -1).c(0, 1).shape(Shape::Verbatim),
    local("lastsave", 1),
    local("latency doctor", 2).shape(Shape::Verbatim),
    local("latency graph", 3).shape(Shape::Verbatim),
    local("latency help", 2),
    local("latency histogram", -2).shape(resp3::LATENCY_HISTOGRAM),
    local("latency history", 3),
    local("latency latest", 2),
    refused("latency reset", -2, OPERATOR),
    local("lolwut", -1).shape(Shape::Verbatim),
    local("memory doctor", 2).shape(Shape::Verbatim),
    local("memory help", 2),
    local("memory malloc-stats", 2).shape(Shape::Verbatim),
    refused("memory purge", 2, OPERATOR),
    local("memory stats", 2).shape(resp3::MEMORY_STATS),
    read("memory usage", -3, SECOND).routing(OWN_RACK),
    local("module help", 2),
    local("module list", 2).shape(resp3::MAPS),
    refused("module load", -3, OPERATOR),
    refused("module loadex", -3, OPERATOR),
    refused("module unload", 3, OPERATOR),
    local("role", 1),
    local("slowlog get", -2),
    local("slowlog help", 2),
    local("slowlog len", 2),
    node("slowlog reset", 2).handler(Handler::Console),
    node("time", 1).with(Flags::STATELESS),
    write("replicaof", 3, NONE).routing(Routing::Operator),
    write("slaveof", 3, NONE).routing(Routing::Operator),
    node("acl cat", -2),
    refused("acl deluser", -3, USERS),
    node("acl dryrun", -4),
    refused("acl genpass", -2, USERS),
    node("acl getuser", 3),
    node("acl help", 2),
    node("acl list", 2),
    node("acl load", 2),
    node("acl log", -2).handler(Handler::AclLog),
    refused("acl save", 2, USERS),
    refused("acl setuser", -3, USERS),
    node("acl users", 2),
    node("acl whoami", 2),
    refused("bgrewriteaof", 1, OPERATOR),
    refused("bgsave", -1, OPERATOR),
    refused("debug", -2, NO_DEBUG),
    refused("failover", -1, REPLICATION),
    node("monitor", 1).handler(Handler::Monitor),
    refused("psync", -3, REPLICATION),
    refused("replconf", -1, REPLICATION),
    refused("restore-asking", -4, NO_CLUSTER),
    refused("save", 1, OPERATOR),
    refused("shutdown", -1, NO_DEBUG),
    refused("swapdb", 3, ONE_DATABASE),
    refused("sync", 1, REPLICATION),
    // Redis Cluster: Dynomite does not implement its protocol.
    refused("cluster addslots", -3, NO_CLUSTER),
    refused("cluster addslotsrange", -4, NO_CLUSTER),
    refused("cluster bumpepoch", 2, NO_CLUSTER),
    refused("cluster count-failure-reports", 3, NO_CLUSTER),
    cluster("cluster countkeysinslot", 3),
    refused("cluster delslots", -3, NO_CLUSTER),
    refused("cluster delslotsrange", -4, NO_CLUSTER),
    refused("cluster failover", -2, NO_CLUSTER),
    refused("cluster flushslots", 2, NO_CLUSTER),
    refused("cluster forget", 3, NO_CLUSTER),
    cluster("cluster getkeysinslot", 4),
    refused("cluster help", 2, NO_CLUSTER),
    cluster("cluster info", 2),
    cluster("cluster keyslot", 3),
    refused("cluster links", 2, NO_CLUSTER),
    refused("cluster meet", -4, NO_CLUSTER),
    cluster("cluster myid", 2),
    cluster("cluster myshardid", 2),
    cluster("cluster nodes", 2),
    cluster("cluster replicas", 3),
    refused("cluster replicate", 3, NO_CLUSTER),
    refused("cluster reset", -2, NO_CLUSTER),
    refused("cluster saveconfig", 2, NO_CLUSTER),
    refused("cluster set-config-epoch", 3, NO_CLUSTER),
    refused("cluster setslot", -4, NO_CLUSTER),
    cluster("cluster shards", 2),
    cluster("cluster slaves", 3),
    cluster("cluster slots", 2),
    // The discovery commands of Redis Sentinel.
    sentinel("sentinel ckquorum", 3),
    sentinel("sentinel get-master-addr-by-name", 3),
    sentinel("sentinel help", 2),
    sentinel("sentinel master", 3),
    sentinel("sentinel masters", 2),
    sentinel("sentinel myid", 2),
    sentinel("sentinel replicas", 3),
    sentinel("sentinel sentinels", 3),
    sentinel("sentinel slaves", 3),
    // RedisJSON, if the datastore has this module.
    write("json.arrappend", -4, ONE).c(1, ANY).answered_by_leader(),
    read("json.arrindex", -4, ONE),
    write("json.arrinsert", -5, ONE).c(1, ANY).answered_by_leader(),
    read("json.arrlen", -2, ONE).c(1, ANY),
    write("json.arrpop", -2, ONE).answered_by_leader(),
    write("json.arrtrim", 5, ONE),
    write("json.clear", -2, ONE),
    write("json.del", -2, ONE).c(1, ANY),
    write("json.forget", -2, ONE),
    read("json.get", -2, ONE).c(1, ANY),
    write("json.merge", 4, ONE),
    read("json.mget", -3, BUT_LAST).c(1, ANY),
    write("json.mset", -4, Keys::Range { first: 1, but_last: 0, step: 3 }),
    write("json.numincrby", 4, ONE).answered_by_leader(),
    write("json.nummultby", 4, ONE).answered_by_leader(),
    read("json.objkeys", -2, ONE).c(1, ANY),
    read("json.objlen", -2, ONE).c(1, ANY),
    read("json.resp", -2, ONE),
    write("json.set", -4, ONE).c(1, ANY),
    write("json.strappend", -3, ONE).answered_by_leader(),
    read("json.strlen", -2, ONE),
    write("json.toggle", 3, ONE).answered_by_leader(),
    read("json.type", -2, ONE).c(1, ANY),
];
