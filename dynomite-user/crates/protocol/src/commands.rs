//! The row type of the command tables. Parser, router, merge, RESP3, stats, help and docs all read the row.
//! The rows are in `resp/commands.rs` and `memcache/commands.rs`.

mod columns;
mod shape;

use dynomite_base::Stat;

pub use columns::{Flags, Handler, Leader, PeerCall, PopFrom, Replay, ScriptUse, Ttl};
pub use shape::{ByOption, Shape};

/// One command: its name, the positions of its keys, which nodes answer it, and how the replies of several owners are
/// combined. Rows are written with `read`, `write` and the setters, so that a row mentions only what differs from the
/// default.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// Lower case. Two-word commands have rows of their own, with a blank in the name (`"script load"`). So do the few
    /// commands that an option turns into something else (`"sort store"` is a write, `"xread block"` blocks).
    pub name: &'static str,
    pub verb: Verb,
    /// Number of arguments including the name(s), as Redis counts: `n` exactly, `-n` at least. Checked by the decoder.
    pub arity: i16,
    pub keys: Keys,
    pub kind: Kind,
    pub routing: Routing,
    /// The requirement on the cluster. If it is not met, the command is refused with an explanation.
    pub needs: Needs,
    pub across: Across,
    /// How a RESP2 reply is converted to RESP3.
    pub shape: Shape,
    /// With which arguments a C Dynomite peer accepts it.
    pub c_peer: CPeer,
    /// A read of one owner whose reply is a single element. The kernel may serve it (with one key, if several are
    /// allowed).
    pub fast: bool,
    /// A write of one key whose reply is a single element. The kernel may serve it if this node holds the only replica.
    pub fast_alone: bool,
    pub leader: Leader,
    pub ttl: Ttl,
    pub script: ScriptUse,
    pub handler: Handler,
    pub flags: Flags,
    /// The command ends another request (SCRIPT KILL), so it must not wait behind that one on a datastore connection.
    pub urgent: bool,
    /// The `redis_req_*` counter of the command.
    pub tally: CommandFamily,
}

/// Names that need a second word. `command` is also a command by itself.
pub(crate) const CONTAINERS: &[&str] = &[
    "acl", "client", "cluster", "command", "config", "function", "latency", "memory", "module", "object", "pubsub",
    "script", "sentinel", "slowlog", "xgroup", "xinfo",
];

/// The most common case: one key after the name.
pub const ONE: Keys = Keys::At(1);

impl Command {
    /// A read with the defaults: one owner, the same reply in RESP2 and RESP3, not for C peers. The table numbers the
    /// verb.
    pub const fn read(name: &'static str, arity: i16, keys: Keys) -> Command {
        Command {
            name,
            verb: Verb(0),
            arity,
            keys,
            kind: Kind::Read,
            routing: Routing::Normal,
            needs: Needs::Nothing,
            across: Across::OneOwner,
            shape: Shape::Same,
            c_peer: CPeer::Never,
            fast: false,
            fast_alone: false,
            leader: Leader::Needless,
            ttl: Ttl::None,
            script: ScriptUse::None,
            handler: Handler::Session,
            flags: Flags::empty(),
            urgent: false,
            tally: CommandFamily::Other,
        }
    }

    pub const fn write(name: &'static str, arity: i16, keys: Keys) -> Command {
        Command { kind: Kind::Write, ..Command::read(name, arity, keys) }
    }

    pub const fn routing(self, routing: Routing) -> Command {
        Command { routing, ..self }
    }

    pub const fn needs(self, needs: Needs) -> Command {
        Command { needs, ..self }
    }

    pub const fn across(self, across: Across) -> Command {
        Command { across, ..self }
    }

    pub const fn shape(self, shape: Shape) -> Command {
        Command { shape, ..self }
    }

    pub const fn led(self, replay: Replay) -> Command {
        Command { leader: Leader::Executes(replay), ..self }
    }

    pub const fn ttl(self, ttl: Ttl) -> Command {
        Command { ttl, ..self }
    }

    pub const fn script(self, script: ScriptUse) -> Command {
        Command { script, ..self }
    }

    pub const fn handler(self, handler: Handler) -> Command {
        Command { handler, ..self }
    }

    pub const fn with(self, flags: Flags) -> Command {
        Command { flags: self.flags.union(flags), ..self }
    }

    pub(crate) const fn answered_by_leader(self) -> Command {
        Command { leader: Leader::Answers, ..self }
    }

    pub const fn urgent(self) -> Command {
        Command { urgent: true, ..self }
    }

    pub const fn tally(self, tally: CommandFamily) -> Command {
        Command { tally, ..self }
    }

    /// C peers accept it with `min` to `max` arguments after the name(s).
    pub const fn c(self, min: u8, max: u32) -> Command {
        Command { c_peer: CPeer::Args { min, max }, ..self }
    }

    /// The reply is a single element, so the kernel may serve the command (a write only if there is no other replica).
    pub const fn fast(self) -> Command {
        match self.kind {
            Kind::Read => Command { fast: true, ..self },
            Kind::Write => Command { fast_alone: true, ..self },
        }
    }

    /// Returns true if the datastore runs a script of the client.
    pub fn runs_script(&self) -> bool {
        matches!(self.script, ScriptUse::Text | ScriptUse::Digest | ScriptUse::Function)
    }

    /// Returns true if only the datastore knows the types that the reply has in RESP3.
    pub fn has_own_types(&self) -> bool {
        self.runs_script() || self.has(Flags::LEARNED)
    }

    /// Returns true for the form of this use that may write, such as EVAL and not EVAL_RO.
    pub fn writes_by(&self, script: ScriptUse) -> bool {
        self.script == script && self.kind == Kind::Write
    }

    pub fn has(&self, flags: Flags) -> bool {
        self.flags.contains(flags)
    }

    pub fn replay(&self) -> Option<Replay> {
        if let Leader::Executes(replay) = self.leader { Some(replay) } else { None }
    }

    /// Returns true for a whole transaction that one node sends to another.
    pub fn is_transaction(&self) -> bool {
        matches!(self.leader, Leader::Executes(Replay::Transaction))
    }

    /// Returns the name as Redis spells it in errors and in COMMAND, for example `client|id`. The name of an option that
    /// made another row of the command is left out.
    pub fn full_name(&self) -> String {
        match self.name.split_once(' ') {
            Some((first, second)) if CONTAINERS.contains(&first) => format!("{first}|{second}"),
            Some((first, _)) => first.to_owned(),
            None => self.name.to_owned(),
        }
    }

    /// Returns the rows with their verbs: the index of each row.
    pub const fn numbered<const N: usize>(rows: &[Command]) -> [Command; N] {
        let mut numbered = [rows[0]; N];
        let mut at = 0;
        while at < N {
            numbered[at] = rows[at];
            numbered[at].verb = Verb(at as u16);
            at += 1;
        }
        numbered
    }
}

/// Index of the row in its table, for counters and `match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Verb(pub u16);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Write,
}

/// The positions of the keys among the arguments. The name is argument 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    None,
    /// Exactly one, argument `n`.
    At(u8),
    /// From argument `first` to the last-but-`but_last`, every `step`-th: `mget` is `{1, 0, 1}`, `mset` is `{1, 0, 2}`, `blpop` is `{1, 1, 1}`.
    Range {
        first: u8,
        but_last: u8,
        step: u8,
    },
    /// The two arguments from `first` on (`rpoplpush`, `smove`, `copy`, …).
    Pair {
        first: u8,
    },
    /// Argument `count` is the number of keys that follow it (`eval`: 2, `zunion`: 1, `lmpop`: 1).
    Counted {
        count: u8,
    },
    /// The same, and each key begins a group of `step` arguments (`msetex`).
    CountedGroups {
        count: u8,
        step: u8,
    },
    /// A destination at argument 1, then counted sources (`zunionstore`: count at 2).
    DestinationCounted {
        count: u8,
    },
    /// After the word STREAMS, the first half of the remaining arguments (`xread`, `xreadgroup`).
    Streams,
    /// The first argument, and the one after STORE or STOREDIST among the options, which start at argument `options`
    /// (`sort store`, `georadius store`).
    FirstAndStore {
        options: u8,
    },
}

/// Which nodes execute the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// The key's owners, at the connection's consistency level.
    Normal,
    /// The key's owner in our own rack: one reply at any consistency level.
    OwnRack,
    /// Our own datastore.
    Local,
    /// Every node of every rack and datacenter. The client gets the reply of our own datastore.
    AllNodes,
    /// Every owner of our rack, with the replies combined by `across`. Writes go to every rack (`keys`, `dbsize`,
    /// `flushall`, `scan`).
    EveryOwner,
    /// Every node of every rack and datacenter, with the replies combined by `across` (`pubsub channels`).
    EveryNode,
    /// No datastore: this node answers at once (`ping`, `hello`, `client …`, `quit`, …), see `resp::session`.
    Node,
    /// Begins, uses or ends connection state (`multi`, `watch`, `subscribe`, `blpop`, …): see `resp::state`.
    Stateful(Stateful),
    /// To this node's own datastore, and only for its operator: these commands make it drop its data (`replicaof`).
    Operator,
    /// Never executed. The text, sent after `-ERR `, gives the reason.
    Refused(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stateful {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Select,
    /// One reply, possibly after a long time: BLPOP and similar commands.
    Blocking,
    /// After it, messages arrive without a request.
    Subscribe(Topic),
    Unsubscribe(Topic),
}

/// A kind of subscription. Redis confirms and counts each kind separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    Channel,
    Pattern,
    ShardChannel,
}

/// The largest cluster in which the command works correctly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    /// One replica of the key: the command compares a value that differs between replicas (memcached's cas unique).
    OneReplica,
    /// One owner for all keys: the command names further keys by patterns (SORT with BY or GET).
    OneOwner,
    /// No other node: the command has no keys, and may use any.
    OneNode,
    /// No other node: the command changes something that no dump of its keys restores, such as a search index.
    NoReplication,
    /// A datastore with all keys: the command reads a search index.
    AllKeys,
    /// No other database among its options (COPY … DB n).
    OneDatabase,
    /// Another node as its sender: this form of a request is only used between nodes.
    AnotherNode,
}

/// How the replies of several owners are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Across {
    /// The keys must have one owner. Otherwise the request is refused.
    OneOwner,
    /// The elements of all arrays in the order of the keys (`mget`).
    Array,
    /// `+OK` if all owners reply with it (`mset`, `flushall`).
    Ok,
    /// The sum of the integers (`del`, `exists`, `dbsize`).
    Sum,
    /// The concatenated arrays, in any order (`keys`).
    Concat,
    /// The different elements of all arrays (`pubsub channels`).
    Union,
    /// Arrays of names, each with a number: the numbers are added (`pubsub numsub`).
    Counts,
    /// Arrays of 0 and 1: an element is 1 if it is in all of them (`script exists`).
    Flags,
    /// The reply of a node at which a script was running, if there is one (`script kill`).
    Killed,
    /// One of the replies that are not nil (`randomkey`).
    Any,
    /// A cursor that visits all owners (`scan`).
    Cursor,
    /// memcached `get`: VALUE blocks in the order of the keys, then one END.
    Values,
}

/// Whether a C Dynomite peer accepts the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CPeer {
    /// Its parser accepts it with this number of arguments after the name(s). `c_peer::takes` checks the details.
    Args { min: u8, max: u32 },
    /// The peer would close the connection.
    Never,
}

/// The `redis_req_*` families of the stats document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandFamily {
    Get,
    Set,
    Del,
    IncrDecr,
    Keys,
    Mget,
    Scan,
    Sort,
    Lreqm,
    Sunion,
    Ping,
    Lists,
    Sets,
    Hashes,
    SortedSets,
    Other,
}

impl CommandFamily {
    pub fn stat(self) -> Stat {
        match self {
            CommandFamily::Get => Stat::redis_req_get,
            CommandFamily::Set => Stat::redis_req_set,
            CommandFamily::Del => Stat::redis_req_del,
            CommandFamily::IncrDecr => Stat::redis_req_incr_decr,
            CommandFamily::Keys => Stat::redis_req_keys,
            CommandFamily::Mget => Stat::redis_req_mget,
            CommandFamily::Scan => Stat::redis_req_scan,
            CommandFamily::Sort => Stat::redis_req_sort,
            CommandFamily::Lreqm => Stat::redis_req_lreqm,
            CommandFamily::Sunion => Stat::redis_req_sunion,
            CommandFamily::Ping => Stat::redis_req_ping,
            CommandFamily::Lists => Stat::redis_req_lists,
            CommandFamily::Sets => Stat::redis_req_sets,
            CommandFamily::Hashes => Stat::redis_req_hashes,
            CommandFamily::SortedSets => Stat::redis_req_sortedsets,
            CommandFamily::Other => Stat::redis_req_other,
        }
    }
}
