//! The questions that the general part of the log asks about a client's request, in either protocol.

use std::sync::LazyLock;

use dynomite_protocol::resp::commands::COMMANDS;
use dynomite_protocol::resp::facts;
use dynomite_protocol::{Command, Flags, Keys, Kind, Protocol, Request, Routing, Stateful};

use crate::datastore::memcached;
use crate::model::effect::forms::{self, Form};

/// Returns true if the leader executes a request at `dc_one`, too.
#[inline]
pub fn needs_leader(request: &Request<'_>) -> bool {
    match request.protocol {
        Protocol::Resp => forms::needs_leader(request),
        Protocol::Memcache => memcached::needs_leader(request),
    }
}

/// Returns true for a *costly* request: the stored data decide how long it takes, as with SORT or a script.
#[inline]
pub fn is_costly(request: &Request<'_>) -> bool {
    static BY_VERB: LazyLock<Vec<bool>> = LazyLock::new(|| COMMANDS.iter().map(is_costly_command).collect());
    // A module's command has no row.
    request.protocol == Protocol::Resp && BY_VERB.get(usize::from(request.command.verb.0)).is_none_or(|costly| *costly)
}

fn is_costly_command(command: &Command) -> bool {
    // Redis does not call SET or DEL fast, but their usual cost follows from the size of the request.
    !command.has(Flags::OVERWRITES)
        && command.routing != Routing::Stateful(Stateful::Exec)
        && facts::flags(command).all(|flag| flag != "fast")
}

/// Returns true if the reply or the effect of a request depends on what its keys hold.
pub fn needs_value(request: &Request<'_>) -> bool {
    if request.protocol == Protocol::Memcache {
        return memcached::needs_value(request);
    }
    let is_option = |word: &[u8]| [&b"get"[..], b"keepttl"].iter().any(|option| word.eq_ignore_ascii_case(option));
    let is_overwrite = !forms::needs_leader(request)
        && match Form::of(request) {
            Form::Set => !request.arguments().skip(3).any(is_option),
            form => matches!(form, Form::SetValue(3) | Form::SetMany),
        };
    request.command.routing == Routing::Stateful(Stateful::Watch)
        || request.command.kind == Kind::Write && !is_overwrite
}

/// Returns true if a request would get a wrong result from a key whose value the datastore has refused. memcached then lacks
/// the item, which is never wrong.
pub fn needs_refused_value(request: &Request<'_>) -> bool {
    request.protocol == Protocol::Resp && (Form::of(request) != Form::Delete || forms::needs_leader(request))
}

pub fn is_bracket(request: &Request<'_>) -> bool {
    matches!(request.command.name, "multi" | "exec")
}

/// Returns true for a request that uses only the keys that it names.
pub fn names_its_keys(request: &Request<'_>) -> bool {
    let command = request.command;
    let has_keys = request.key.is_some() && command.keys != Keys::None;
    has_keys && !command.runs_script() && !command.name.starts_with("sort") || is_bracket(request)
}
