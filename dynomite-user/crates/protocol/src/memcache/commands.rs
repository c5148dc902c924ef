//! The command table of memcached.
//! Owns: properties that only this protocol has. The decoder, `rewrite`, the reply scanner and `quiet` read them here.

use crate::commands::{Across, Command, CommandFamily, Flags, Keys, Kind, Needs, Replay, Routing, Verb};
use crate::reply::Expect;

/// A command with the properties that only this protocol needs.
#[derive(Debug)]
pub struct MemcacheCommand {
    pub command: Command,
    /// The form of its command line, for decoding and rewriting.
    pub form: Form,
    /// Minimum and maximum number of words after the name, including `noreply`. Otherwise the reply is `ERROR`, as from
    /// memcached.
    pub words: (u32, u32),
    pub expect: Expect,
}

/// The forms of command lines. The names follow memcached's protocol description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `<key>+`
    Get,
    /// `<exptime> <key>+`
    GetAndTouch,
    /// `<key> <flags> <exptime> <bytes> [noreply]` and data.
    Store,
    /// `<key> <flags> <exptime> <bytes> <cas unique> [noreply]` and data.
    Cas,
    /// `<key> <value> [noreply]`
    Arithmetic,
    /// `<key> <exptime> [noreply]`
    Touch,
    /// `<key> [0] [noreply]`
    Delete,
    /// `<key> <flag>*`
    Meta,
    /// `<key> <bytes> <flag>*` and data.
    MetaStore,
    /// `<key> [b]`
    MetaDebug,
    /// `[delay] [noreply]`
    Flush,
    /// `<argument> [noreply]`: changes a setting of the datastore.
    Setting,
    /// The datastore checks the arguments.
    Open,
    /// Arguments are ignored.
    Bare,
}

impl Form {
    /// Returns true if the last word may be `noreply`.
    pub(crate) fn may_be_quiet(self) -> bool {
        use Form::{Arithmetic, Cas, Delete, Flush, Setting, Store, Touch};
        matches!(self, Store | Cas | Arithmetic | Touch | Delete | Flush | Setting)
    }
}

impl MemcacheCommand {
    const fn new(
        verb: u16,
        name: &'static str,
        form: Form,
        words: (u32, u32),
        kind: Kind,
        expect: Expect,
    ) -> MemcacheCommand {
        let keys = match form {
            Form::Get => Keys::Range { first: 1, but_last: 0, step: 1 },
            Form::GetAndTouch => Keys::Range { first: 2, but_last: 0, step: 1 },
            Form::Flush | Form::Setting | Form::Open | Form::Bare => Keys::None,
            _ => Keys::At(1),
        };
        let across = match form {
            Form::Get | Form::GetAndTouch => Across::Values,
            Form::Flush => Across::Ok,
            _ => Across::OneOwner,
        };
        MemcacheCommand {
            command: Command { verb: Verb(verb), kind, across, ..Command::read(name, -(words.0 as i16 + 1), keys) },
            form,
            words,
            expect,
        }
    }

    const fn with(self, flags: Flags) -> MemcacheCommand {
        MemcacheCommand { command: self.command.with(flags), ..self }
    }

    const fn routed(self, routing: Routing) -> MemcacheCommand {
        MemcacheCommand { command: self.command.routing(routing), ..self }
    }

    const fn needs(self, needs: Needs) -> MemcacheCommand {
        MemcacheCommand { command: self.command.needs(needs), ..self }
    }

    /// The number of words after the name that a C peer's parser accepts.
    const fn c_peer(self, words: u8) -> MemcacheCommand {
        MemcacheCommand { command: self.command.c(words, words as u32), ..self }
    }

    const fn tally(self, tally: CommandFamily) -> MemcacheCommand {
        MemcacheCommand { command: self.command.tally(tally), ..self }
    }

    const fn led(self) -> MemcacheCommand {
        MemcacheCommand { command: self.command.led(Replay::Item), ..self }
    }

    const fn fast(self) -> MemcacheCommand {
        MemcacheCommand { command: self.command.fast(), ..self }
    }
}

use Expect::{Line, Meta, Stats, Values};
use Kind::{Read, Write};

const MANY: u32 = u32::MAX;

/// The index of each row is its verb.
pub static ROWS: [MemcacheCommand; COUNT] = [
    // A C peer crashes on any `get` or `gets`, so it is never sent one.
    MemcacheCommand::new(GET, "get", Form::Get, (1, MANY), Read, Values).fast().tally(CommandFamily::Get),
    // Each replica has its own cas ids, so a later `cas` can only be compared at the same replica.
    MemcacheCommand::new(GETS, "gets", Form::Get, (1, MANY), Read, Values)
        .routed(Routing::OwnRack)
        .tally(CommandFamily::Get),
    MemcacheCommand::new(GAT, "gat", Form::GetAndTouch, (1, MANY), Write, Values)
        .with(Flags::RETURNS_VALUE)
        .tally(CommandFamily::Get),
    MemcacheCommand::new(GATS, "gats", Form::GetAndTouch, (1, MANY), Write, Values)
        .with(Flags::RETURNS_VALUE)
        .tally(CommandFamily::Get),
    MemcacheCommand::new(SET, "set", Form::Store, (4, 5), Write, Line).c_peer(4).tally(CommandFamily::Set),
    MemcacheCommand::new(ADD, "add", Form::Store, (4, 5), Write, Line).c_peer(4).tally(CommandFamily::Set).led(),
    MemcacheCommand::new(REPLACE, "replace", Form::Store, (4, 5), Write, Line)
        .c_peer(4)
        .tally(CommandFamily::Set)
        .led(),
    MemcacheCommand::new(APPEND, "append", Form::Store, (4, 5), Write, Line).c_peer(4).tally(CommandFamily::Set).led(),
    MemcacheCommand::new(PREPEND, "prepend", Form::Store, (4, 5), Write, Line)
        .c_peer(4)
        .tally(CommandFamily::Set)
        .led(),
    MemcacheCommand::new(CAS, "cas", Form::Cas, (5, 6), Write, Line)
        .c_peer(5)
        .needs(Needs::OneReplica)
        .tally(CommandFamily::Set),
    MemcacheCommand::new(INCR, "incr", Form::Arithmetic, (2, 3), Write, Line)
        .c_peer(2)
        .tally(CommandFamily::IncrDecr)
        .led(),
    MemcacheCommand::new(DECR, "decr", Form::Arithmetic, (2, 3), Write, Line)
        .c_peer(2)
        .tally(CommandFamily::IncrDecr)
        .led(),
    MemcacheCommand::new(TOUCH, "touch", Form::Touch, (2, 3), Write, Line).c_peer(2),
    MemcacheCommand::new(DELETE, "delete", Form::Delete, (1, 3), Write, Line).c_peer(1).tally(CommandFamily::Del),
    MemcacheCommand::new(MG, "mg", Form::Meta, (1, MANY), Read, Meta).tally(CommandFamily::Get),
    // An `mg` that asks for values that differ between replicas: cas id, hits, access time, remaining time.
    MemcacheCommand::new(MG_OWN, "mg", Form::Meta, (1, MANY), Read, Meta)
        .routed(Routing::OwnRack)
        .tally(CommandFamily::Get),
    // An `mg` that changes the item: touch, vivify, recache.
    MemcacheCommand::new(MG_WRITE, "mg", Form::Meta, (1, MANY), Write, Meta)
        .with(Flags::RETURNS_VALUE)
        .tally(CommandFamily::Get),
    MemcacheCommand::new(MS, "ms", Form::MetaStore, (1, MANY), Write, Meta).tally(CommandFamily::Set).led(),
    MemcacheCommand::new(MD, "md", Form::Meta, (1, MANY), Write, Meta).tally(CommandFamily::Del),
    MemcacheCommand::new(MA, "ma", Form::Meta, (1, MANY), Write, Meta).tally(CommandFamily::IncrDecr).led(),
    // `ms`, `md` and `ma` that compare a cas unique.
    MemcacheCommand::new(MS_CAS, "ms", Form::MetaStore, (1, MANY), Write, Meta)
        .needs(Needs::OneReplica)
        .tally(CommandFamily::Set),
    MemcacheCommand::new(MD_CAS, "md", Form::Meta, (1, MANY), Write, Meta)
        .needs(Needs::OneReplica)
        .tally(CommandFamily::Del),
    MemcacheCommand::new(MA_CAS, "ma", Form::Meta, (1, MANY), Write, Meta)
        .needs(Needs::OneReplica)
        .tally(CommandFamily::IncrDecr),
    MemcacheCommand::new(ME, "me", Form::MetaDebug, (0, MANY), Read, Meta).routed(Routing::OwnRack),
    // The barrier: answered in order, after everything before it.
    MemcacheCommand::new(MN, "mn", Form::Bare, (0, MANY), Read, Meta).routed(Routing::Node),
    MemcacheCommand::new(VERSION, "version", Form::Bare, (0, MANY), Read, Line).routed(Routing::Local),
    MemcacheCommand::new(VERBOSITY, "verbosity", Form::Setting, (1, 2), Read, Line).routed(Routing::Local),
    MemcacheCommand::new(STATS, "stats", Form::Open, (0, MANY), Read, Stats).routed(Routing::Local),
    MemcacheCommand::new(FLUSH_ALL, "flush_all", Form::Flush, (0, 2), Write, Line)
        .routed(Routing::EveryOwner)
        .with(Flags::WRITES_ALL_KEYS),
    steers(CACHE_MEMLIMIT, "cache_memlimit", "cache_memlimit is not served through Dynomite, ask the datastore itself"),
    MemcacheCommand::new(QUIT, "quit", Form::Bare, (0, MANY), Read, Line)
        .routed(Routing::Node)
        .tally(CommandFamily::Other),
    refused(SHUTDOWN, "shutdown", "shutdown not enabled"),
    // These control a single memcached process or turn the connection into a log, which is impossible on a shared
    // connection.
    refused(WATCH, "watch", "watch is not served through Dynomite, ask the datastore itself"),
    refused(SLABS, "slabs", "slabs is not served through Dynomite, ask the datastore itself"),
    refused(LRU, "lru", "lru is not served through Dynomite, ask the datastore itself"),
    refused(LRU_CRAWLER, "lru_crawler", "lru_crawler is not served through Dynomite, ask the datastore itself"),
    refused(EXTSTORE, "extstore", "extstore is not served through Dynomite, ask the datastore itself"),
    refused(REFRESH_CERTS, "refresh_certs", "refresh_certs is not served through Dynomite, ask the datastore itself"),
];

const fn refused(verb: u16, name: &'static str, why: &'static str) -> MemcacheCommand {
    MemcacheCommand::new(verb, name, Form::Bare, (0, MANY), Read, Line).routed(Routing::Refused(why))
}

/// Like `refused`, for a command that may end in `noreply`.
const fn steers(verb: u16, name: &'static str, why: &'static str) -> MemcacheCommand {
    MemcacheCommand::new(verb, name, Form::Setting, (1, 2), Read, Line).routed(Routing::Refused(why))
}

macro_rules! verbs {
    ($($name:ident)*) => {
        verbs!(@at 0u16; $($name)*);
    };
    (@at $at:expr; $name:ident $($rest:ident)*) => {
        pub const $name: u16 = $at;
        verbs!(@at $at + 1; $($rest)*);
    };
    (@at $at:expr;) => {
        const COUNT: usize = $at as usize;
    };
}

verbs! {
    GET GETS GAT GATS SET ADD REPLACE APPEND PREPEND CAS INCR DECR TOUCH DELETE
    MG MG_OWN MG_WRITE MS MD MA MS_CAS MD_CAS MA_CAS ME MN VERSION VERBOSITY STATS FLUSH_ALL CACHE_MEMLIMIT QUIT
    SHUTDOWN WATCH SLABS LRU LRU_CRAWLER EXTSTORE REFRESH_CERTS
}

/// Returns the row of a command of this protocol.
pub fn row(command: &Command) -> &'static MemcacheCommand {
    &ROWS[usize::from(command.verb.0)]
}

/// Returns the row for a name. Names must be in lower case, as for memcached.
pub fn find(name: &[u8]) -> Option<&'static MemcacheCommand> {
    macro_rules! by_word {
        ($($verb:ident $spelled:literal)*) => {{
            mod words {
                $(pub const $verb: u64 = super::word($spelled);)*
            }
            match word(name) {
                $(words::$verb => Some($verb),)*
                _ => None,
            }
        }};
    }
    // Names of up to eight bytes are compared as one number. Longer ones are rare.
    let short = by_word! {
        GET b"get"
        GETS b"gets"
        GAT b"gat"
        GATS b"gats"
        SET b"set"
        ADD b"add"
        REPLACE b"replace"
        APPEND b"append"
        PREPEND b"prepend"
        CAS b"cas"
        INCR b"incr"
        DECR b"decr"
        TOUCH b"touch"
        DELETE b"delete"
        MG b"mg"
        MS b"ms"
        MD b"md"
        MA b"ma"
        ME b"me"
        MN b"mn"
        VERSION b"version"
        STATS b"stats"
        QUIT b"quit"
        SHUTDOWN b"shutdown"
        WATCH b"watch"
        SLABS b"slabs"
        LRU b"lru"
        EXTSTORE b"extstore"
    };
    let verb = short.or(match name {
        b"verbosity" => Some(VERBOSITY),
        b"flush_all" => Some(FLUSH_ALL),
        b"cache_memlimit" => Some(CACHE_MEMLIMIT),
        b"lru_crawler" => Some(LRU_CRAWLER),
        b"refresh_certs" => Some(REFRESH_CERTS),
        _ => None,
    })?;
    Some(&ROWS[usize::from(verb)])
}

/// Packs a short name into a number. Returns 0 for a longer one.
const fn word(name: &[u8]) -> u64 {
    let (mut number, mut at) = (0, 0);
    if name.len() > 8 {
        return 0;
    }
    while at < name.len() {
        number = number << 8 | name[at] as u64;
        at += 1;
    }
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_stands_at_its_verb_and_is_found_by_its_name() {
        for (place, row) in ROWS.iter().enumerate() {
            assert_eq!(usize::from(row.command.verb.0), place, "{}", row.command.name);
            let found = find(row.command.name.as_bytes()).expect(row.command.name);
            // The rows of a meta command share a name. The decoder chooses one of them by the flags.
            assert_eq!(found.command.name, row.command.name);
        }
        assert!(find(b"GET").is_none());
        assert!(find(b"").is_none());
    }
}
