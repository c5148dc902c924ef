//! The effects of RENAME, COPY, BITOP and the STORE commands whose result is too large for a dump: a probe of each source, and
//! the command itself. `result.lua` chooses between the two forms, and `replica/redis/derived.rs` has the rules of the other replicas.

use dynomite_protocol::Request;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use smallvec::SmallVec;

use super::forms::Execution;
use super::{Effect, Head, Kind};

/// The results of these commands depend only on their sources. SORT names further keys by patterns, the GEO commands compute
/// with the datastore's own sine, and a HyperLogLog is small.
pub const COMMANDS: &[&str] = &[
    "bitop",
    "copy",
    "rename",
    "renamenx",
    "sdiffstore",
    "sinterstore",
    "sunionstore",
    "zdiffstore",
    "zinterstore",
    "zrangestore",
    "zunionstore",
];
/// The script of a full datastore cannot pass many more words to a command.
const WORDS_MAX: u32 = 7000;

/// Returns the keys that a request reads. There are none if its result is always dumped.
pub fn sources<'a>(request: &Request<'a>) -> SmallVec<&'a [u8], 2> {
    match request.command.name {
        name if !COMMANDS.contains(&name) || request.args > WORDS_MAX => SmallVec::new(),
        "copy" | "rename" | "renamenx" => request.argument(1).into_iter().collect(),
        _ => request.keys().skip(1).collect(),
    }
}

/// Appends the effects that compute the destination. `None`: the sources were not probed.
pub(super) fn write_effects(execution: &Execution<'_>, destination: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (request, mut probes) = (execution.request, execution.probes.iter());
    let probe_of = |source: &[u8]| probes.find(|(key, _)| *key == source);
    let probes: Vec<_> = sources(request).into_iter().map(probe_of).collect::<Option<_>>()?;
    let (first, _) = **probes.first()?;
    if is_rename(request) && first == destination {
        return Some(());
    }
    for (source, probe) in probes {
        Head { probe: *probe, ..Head::of(Kind::Source) }.write_words(&[b"PEXPIRETIME", source], out);
    }
    let head = Head { key_at: 2, ..Head::of(Kind::Derived) };
    match request.command.name {
        _ if is_rename(request) => {
            head.write_words(&[b"RENAME", first, destination], out);
            Head::of(Kind::Overwrite).write_words(&[b"DEL", first], out);
        }
        "copy" => head.write_words(&[b"COPY", first, destination, b"REPLACE"], out),
        "bitop" => head.write(request.frame, out),
        _ => Head::of(Kind::Derived).write(request.frame, out),
    }
    Some(())
}

fn is_rename(request: &Request<'_>) -> bool {
    request.command.name.starts_with("rename")
}

/// Lets a derived effect leave its source alone. The DEL behind a RENAME then merges with the concurrent writes of that key.
pub fn keep_source(effect: &mut Effect) {
    if let [b"RENAME", source, destination] = Arguments::of(&effect.command).take(4).collect::<Vec<_>>()[..] {
        let mut copy = Vec::new();
        encode::command(&[&b"COPY"[..], source, destination, b"REPLACE"], &mut copy);
        effect.command = copy.into();
    }
}
