//! Commands that write only if a key is there or is not (SET NX, RENAMENX). The first replica decides: so of several clients that take
//! a lock one gets it, everywhere. The others get the command without the condition.

use super::{found, write};
use crate::commands::Replay;
use crate::request::Request;

/// Returns true for SET with NX or XX, and for COPY without REPLACE.
pub(super) fn has_condition(request: &Request<'_>) -> bool {
    match request.command.replay() {
        Some(Replay::Set) => request.args > 3 && (has_option(request, b"nx") || has_option(request, b"xx")),
        _ => !has_option(request, b"replace"),
    }
}

pub(super) fn has_option(request: &Request<'_>, option: &[u8]) -> bool {
    request.arguments().skip(3).any(|word| word.eq_ignore_ascii_case(option))
}

/// See `replay` of the parent module. A number in the reply would say how much the other replicas must find: nothing.
pub(super) fn replay(request: &Request<'_>, reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let (name, answer) = match request.command.replay()? {
        Replay::Unconditional(name, answer) => (name, answer),
        Replay::Copy => ("COPY", ":0\r\n"),
        _ => ("SET", "+OK\r\n"),
    };
    let is_set = request.command.replay() == Some(Replay::Set);
    let is_met = match is_set {
        true => has_set(request, reply),
        false => found(reply).is_some_and(|count| count > 0),
    };
    if !is_met {
        return None;
    }
    let is_condition = |word: &[u8]| [&b"nx"[..], b"xx", b"get"].iter().any(|one| word.eq_ignore_ascii_case(one));
    let kept = request.arguments().enumerate().skip(1).filter(|(at, word)| !(is_set && *at > 2 && is_condition(word)));
    let option = (name == "COPY").then_some(&b"REPLACE"[..]);
    let words: Vec<&[u8]> = [name.as_bytes()].into_iter().chain(kept.map(|(_, word)| word)).chain(option).collect();
    write(words.iter().copied(), words.len(), out);
    Some(answer.into())
}

/// Returns true if SET has written, according to its reply. With GET that is the old value.
pub(super) fn has_set(request: &Request<'_>, reply: &[u8]) -> bool {
    let is_null = matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n");
    match has_option(request, b"get") {
        true => is_null == has_option(request, b"nx"),
        false => !is_null,
    }
}
