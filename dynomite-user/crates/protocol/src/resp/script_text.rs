//! Finds out from the text of a client's script whether it can write or publish.
//! Owns: the rule. Unsure means that it can.

use memchr::{memchr, memmem};

use super::commands::find;
use super::facts;
use crate::commands::{Command, Flags};

/// With these words a script can reach functions whose names are not in its text.
const INDIRECT: [&str; 5] = ["load", "dofile", "getfenv", "_G", "_ENV"];
/// The names of the object with which a script calls commands.
const INTERFACES: [&str; 2] = ["redis", "server"];
/// Its functions that run no command.
const HARMLESS: [&[u8]; 5] = [b"error_reply(", b"status_reply(", b"sha1hex(", b"log(", b"LOG_"];

/// Returns true if every command that the script calls is named by a literal, and only reads.
pub fn only_reads(text: &[u8]) -> bool {
    calls_only(text, |command| facts::flags(command).any(|flag| flag == "readonly"))
}

/// Returns false if every command that the script calls is named by a literal, and publishes no message.
pub fn may_publish(text: &[u8]) -> bool {
    !calls_only(text, |command| !command.has(Flags::PUBLISHES))
}

fn calls_only(text: &[u8], permits: fn(&Command) -> bool) -> bool {
    let is_harmless =
        |name: &str| memmem::find_iter(text, name).all(|at| is_permitted(&text[at + name.len()..], permits));
    INDIRECT.iter().all(|word| memmem::find(text, word.as_bytes()).is_none()) && INTERFACES.into_iter().all(is_harmless)
}

/// `rest`: what follows the name of the interface.
fn is_permitted(rest: &[u8], permits: fn(&Command) -> bool) -> bool {
    let Some(function) = rest.strip_prefix(b".") else { return false };
    if HARMLESS.iter().any(|name| function.starts_with(name)) {
        return true;
    }
    let call = function.strip_prefix(b"call(").or_else(|| function.strip_prefix(b"pcall("));
    let Some((quote @ (b'\'' | b'"'), rest)) = call.and_then(|call| call.trim_ascii_start().split_first()) else {
        return false;
    };
    let Some(end) = memchr(*quote, rest) else { return false };
    // Otherwise more is appended to the name.
    let is_whole = matches!(rest[end + 1..].trim_ascii_start().first(), Some(b',' | b')'));
    is_whole && find(&rest[..end]).is_some_and(permits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_that_can_publish_are_found() {
        for (text, expected) in [
            ("return 1", false),
            ("redis.call('SET', KEYS[1], 1) return redis.call('expire', KEYS[1], 9)", false),
            ("redis.call('set', 'a', 1) redis.call('PUBLISH', 'c', 'm')", true),
            ("redis.pcall('spublish', 'c', 'm')", true),
            ("redis.call(ARGV[1], 'c', 'm')", true),
            ("redis.call('pub' .. 'lish', 'c', 'm')", true),
        ] {
            assert_eq!(may_publish(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn scripts_that_can_write_are_found() {
        let reads = [
            "return 1",
            "return redis.call('GET', KEYS[1])",
            "local v = redis.pcall( \"hget\" , KEYS[1], 'f')\nif not v then return redis.error_reply('no') end return v",
            "return {redis.call('exists', KEYS[1]), redis.sha1hex('x')}",
        ];
        reads.iter().for_each(|text| assert!(only_reads(text.as_bytes()), "{text}"));
        let writes = [
            "return redis.call('SET', KEYS[1], 1)",
            "redis.call('get', 'a') return redis.call('incr', 'a')",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('g' .. 'etdel', KEYS[1])",
            "return redis.call('get' .. ARGV[1], KEYS[1])",
            "return redis.call('sort', 'a', 'store', 'b')",
            "return redis.call 'flushall'",
            "local r = redis return r.call('set', 'a', 1)",
            "return redis['call']('set', 'a', 1)",
            "return _G['red' .. 'is'].call('set', 'a', 1)",
            "return loadstring(ARGV[1])()",
            "return server.call('set', 'a', 1)",
            "return redis.call('get",
            "redis",
        ];
        writes.iter().for_each(|text| assert!(!only_reads(text.as_bytes()), "{text}"));
    }
}
