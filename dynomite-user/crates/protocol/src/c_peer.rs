//! Which requests a C Dynomite peer can be sent, and in which form. Such a peer closes the connection, with everything
//! outstanding on it, when its parser does not know a request. It also mixes up replies that its parser does not
//! understand.

use super::Protocol;
use super::commands::{CPeer, Keys};
use super::request::Request;
use super::resp::encode;
use super::resp::head::{ValueHead, number};
use crate::commands::{Flags, ScriptUse};

/// A key and its framing must fit into one buffer of the peer (16 KB by default).
const KEY_BYTES_MAX: usize = 16_319;

/// Lua code appended to a client's script that was turned into a function. It converts the result `r` to a reply that
/// the parser of a C peer understands. An array is written as one string, the only element of another array. So is an
/// error text without a blank: the parser searches for a blank and would treat the next reply as part of the error.
const ENVELOPE: &str = include_str!("c_reply.lua");

/// Executes the command given in its arguments.
const SCRIPT: &[u8] = b"return redis.pcall(unpack(ARGV))";
/// The same for a time, which can have more digits than a number of Lua.
const TIME_SCRIPT: &[u8] = b"local r=redis.pcall(unpack(ARGV)) \
    return type(r)=='number' and r>=2^53 and {err='ERR Dynomite: a C node cannot return so late a time'} or r";
/// Limit of Lua's stack.
const SCRIPT_ARGS_MAX: u32 = 6000;

/// How a request is sent to a C peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Translation {
    Verbatim,
    /// As written by `wrap`.
    ViaEval,
    /// As written by `envelop`. `unwrap_reply` converts the reply.
    Enveloped,
    Unsupported,
}

/// Decides how a C peer can be sent this request.
pub fn translation(request: &Request<'_>) -> Translation {
    if takes(request) {
        match request.command.script {
            ScriptUse::Text => Translation::Enveloped,
            // The type of a script's reply is not known before it has run, and the text of this script is not in the
            // request.
            ScriptUse::Digest => Translation::Unsupported,
            _ => Translation::Verbatim,
        }
    } else if is_wrappable(request) {
        Translation::ViaEval
    } else {
        Translation::Unsupported
    }
}

/// Returns true for a command that can be sent inside a script, where the peer's parser does not look at it. Only for
/// commands whose reply is a single element: scripts lose the difference between kinds of null and between nested
/// arrays.
fn is_wrappable(request: &Request<'_>) -> bool {
    request.protocol == Protocol::Resp
        && (request.command.fast || request.command.fast_alone)
        && request.args <= SCRIPT_ARGS_MAX
        && request.key.is_some()
        && request.keys().all(fits)
}

/// Appends the request as a script with the same keys and the same reply.
pub fn wrap(request: &Request<'_>, out: &mut Vec<u8>) {
    let keys = request.keys().count();
    out.reserve(request.frame.len() + 256);
    encode::array_head(3 + keys + request.args as usize, out);
    encode::bulk(b"eval", out);
    let is_time = request.command.has(Flags::SECONDS) || request.command.has(Flags::MILLISECONDS);
    encode::bulk(if is_time { TIME_SCRIPT } else { SCRIPT }, out);
    encode::bulk(keys.to_string().as_bytes(), out);
    request.keys().for_each(|key| encode::bulk(key, out));
    request.arguments().for_each(|argument| encode::bulk(argument, out));
}

/// Appends an EVAL with the same effect, whose reply a C peer understands.
pub fn envelop(request: &Request<'_>, out: &mut Vec<u8>) {
    let script = request.argument(1).unwrap_or_default();
    // A first line that starts with `#!` tells the datastore how to run the script. It must stay the first line.
    let head = if script.starts_with(b"#!") { script.iter().position(|byte| *byte == b'\n') } else { None };
    let (head, body) = script.split_at(head.map_or(0, |at| at + 1));
    let text = [head, b"local r=(function() ", body, b"\nend)()\n", ENVELOPE.as_bytes()].concat();
    encode::array_head(request.args as usize, out);
    for (at, argument) in request.arguments().enumerate() {
        encode::bulk(if at == 1 { &text } else { argument }, out);
    }
}

/// Returns the original reply from an envelope. A reply without an envelope is returned unchanged.
pub fn unwrap_reply(frame: &[u8]) -> &[u8] {
    let inside = || match number(frame.strip_prefix(b"*1\r\n$")?, 0) {
        ValueHead::Number { value, next } => frame.get(5 + next..)?.get(..usize::try_from(value).ok()?),
        _ => None,
    };
    inside().unwrap_or(frame)
}

/// Returns true if the request can be sent to a C peer unchanged.
pub fn takes(request: &Request<'_>) -> bool {
    let CPeer::Args { min, max } = request.command.c_peer else { return false };
    if request.protocol == Protocol::Memcache {
        // Unusual spellings are never sent to any node: see `memcache::rewrite`.
        return true;
    }
    let words = request.command.name.split(' ').count() as u32;
    let args = request.args.saturating_sub(words);
    if args < min.into() || args > max {
        return false;
    }
    match request.command.keys {
        // The peer's parser takes the argument at the usual position of the key for a key.
        Keys::None => request.argument(words as usize).is_none_or(fits),
        // A script without keys, or with an invalid number of keys.
        _ if request.key.is_none() => false,
        _ => request.keys().all(fits) && !nests(request),
    }
}

/// Returns true if a C peer accepts a key of this length.
fn fits(key: &[u8]) -> bool {
    !key.is_empty() && key.len() <= KEY_BYTES_MAX
}

/// Returns true if a C peer recognizes the request as a write and replicates it within its datacenter. If not, the
/// owner in every rack must be asked directly.
pub fn replicates(request: &Request<'_>) -> bool {
    !request.command.has(Flags::READ_FOR_C)
}

/// Returns true if the reply is an array of arrays. A C peer understands only one nested array, in the last position.
fn nests(request: &Request<'_>) -> bool {
    const OPTIONS: [&str; 3] = ["withcoord", "withdist", "withhash"];
    request.command.name.starts_with("georadius")
        && request.arguments().any(|word| OPTIONS.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::decode::Decoder;

    #[track_caller]
    fn check(requests: &str, expected: bool) {
        for line in requests.split(" / ") {
            let mut decoder = Decoder::default();
            let line = format!("{line}\r\n");
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            assert_eq!(takes(&request), expected, "{line}");
        }
    }

    #[test]
    fn its_table_and_its_numbers_of_arguments() {
        check("get k / set k v ex 10 / hset h f v / lpop l / pfcount k / mget a b c / mset a 1 b 2 / del a b", true);
        check(
            "hstrlen k f / unlink k / bitpos k 1 / xadd k * a b / getex k / ping / hello 3 / multi / copy a b",
            false,
        );
        check(
            "hset h f v g w / lpop l 2 / srandmember s 2 / restore k 0 x replace / pfcount a b / lpushx l a b",
            false,
        );
        check("script load x / script exists a / script flush / script kill / info / keys * / scan 0 count 5", true);
        check("script exists a b / script flush sync / info a b / expire k 1 nx", false);
    }

    #[test]
    fn memcached_commands_as_they_are_rewritten() {
        for (line, expected) in [
            ("set k 0 0 1 noreply\r\nx", true),
            ("delete k 0", true),
            ("touch k 9", true),
            ("get k", false),
            ("mg k v", false),
        ] {
            let mut decoder = crate::memcache::Decoder::default();
            let line = format!("{line}\r\n");
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            assert_eq!(takes(&request), expected, "{line}");
        }
    }

    #[test]
    fn its_keys() {
        check("get '' / del a '' b / keys ''", false);
        check(&format!("get {}", "k".repeat(KEY_BYTES_MAX)), true);
        check(&format!("get {}", "k".repeat(KEY_BYTES_MAX + 1)), false);
        check(&format!("set k {}", "v".repeat(30_000)), true);
        check("eval s 1 k / evalsha s 2 a b", true);
        check("eval s 0 x / eval s 0 / eval s x k", false);
    }

    #[test]
    fn the_script_form_of_commands() {
        let check = |line: &str, expected: Option<&str>| {
            let mut decoder = Decoder::default();
            let line = format!("{line}\r\n");
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            let Some(expected) = expected else {
                return assert_eq!(translation(&request), Translation::Unsupported, "{line}");
            };
            assert_eq!(translation(&request), Translation::ViaEval, "{line}");
            let mut out = Vec::new();
            wrap(&request, &mut out);
            let mut again = Decoder::default();
            let Decoded::Request { consumed, request: wrapped } = again.decode(&out, &Limits::default()) else {
                panic!("{}", out.escape_ascii())
            };
            assert_eq!(consumed, out.len());
            assert!(takes(&wrapped));
            let words: Vec<_> = wrapped.arguments().skip(2).map(|word| String::from_utf8_lossy(word)).collect();
            assert_eq!(words.join(" "), expected);
        };
        check("hset h a 1 b 2", Some("1 h hset h a 1 b 2"));
        check("unlink a b a", Some("3 a b a unlink a b a"));
        check("Expire k 1 NX", Some("1 k Expire k 1 NX"));
        check("restore k 0 x replace", Some("1 k restore k 0 x replace"));
        check("lpop l 2", None);
        check("lpos l x", None);
        check("unlink a ''", None);
        check("dbsize", None);
        check(&format!("unlink {}", "k ".repeat(7000)), None);
    }

    #[test]
    fn its_replies() {
        check("geopos g a / georadius g 1 2 3 km / georadiusbymember g m 3 km count 2", true);
        check("geopos g a b / georadius g 1 2 3 km withdist / georadiusbymember g m 3 km WITHCOORD", false);
    }
}
