//! Commands that write only if a key is there or is not (SET NX, RENAMENX). The first replica decides: so of several clients that take
//! a lock one gets it, everywhere. The others get the command without the condition.

use super::{found, write};
use crate::request::Request;

/// Returns true for SET with NX or XX, and for COPY without REPLACE.
pub(super) fn has_condition(request: &Request<'_>) -> bool {
    match request.command.name {
        "set" => request.args > 3 && (has_option(request, b"nx") || has_option(request, b"xx")),
        _ => !has_option(request, b"replace"),
    }
}

fn has_option(request: &Request<'_>, option: &[u8]) -> bool {
    request.arguments().skip(3).any(|word| word.eq_ignore_ascii_case(option))
}

/// See `replay` of the parent module. A number in the reply would say how much the other replicas must find: nothing.
pub(super) fn replay(request: &Request<'_>, reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    const OK: &[u8] = b"+OK\r\n";
    const NOTHING: &[u8] = b":0\r\n";
    let (name, answer): (&[u8], _) = match request.command.name {
        "copy" => (b"COPY", NOTHING),
        "hsetnx" => (b"HSET", NOTHING),
        "lpushx" => (b"LPUSH", NOTHING),
        "rpushx" => (b"RPUSH", NOTHING),
        "msetnx" => (b"MSET", OK),
        "renamenx" => (b"RENAME", OK),
        _ => (b"SET", OK),
    };
    let is_set = request.command.name == "set";
    let is_met = match is_set {
        true => has_set(request, reply),
        false => found(reply).is_some_and(|count| count > 0),
    };
    if !is_met {
        return None;
    }
    let is_condition = |word: &[u8]| [&b"nx"[..], b"xx", b"get"].iter().any(|one| word.eq_ignore_ascii_case(one));
    let kept = request.arguments().enumerate().skip(1).filter(|(at, word)| !(is_set && *at > 2 && is_condition(word)));
    let option = (name == b"COPY").then_some(&b"REPLACE"[..]);
    let words: Vec<&[u8]> = [name].into_iter().chain(kept.map(|(_, word)| word)).chain(option).collect();
    write(words.iter().copied(), words.len(), out);
    Some(answer.to_vec())
}

/// Returns true if SET has written, according to its reply. With GET that is the old value.
fn has_set(request: &Request<'_>, reply: &[u8]) -> bool {
    let is_null = matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n");
    match has_option(request, b"get") {
        true => is_null == has_option(request, b"nx"),
        false => !is_null,
    }
}
