//! The options of the writes whose replication depends on them. A request with any other option is replicated by its result.

use crate::commands::Flags;
use crate::request::Request;

pub struct Syntax {
    pub name: &'static str,
    /// The position of the first option among the words.
    pub from: usize,
    /// Each option with the number of its values. `=` or `~` may precede a value.
    pub options: &'static [(&'static str, usize)],
}

/// In place of a number of values: no option follows this word. The same holds for a word that begins with no letter.
pub const LAST: usize = 9;

#[rustfmt::skip]
pub const TABLE: &[Syntax] = &[
    Syntax { name: "set", from: 3,
        options: &[("ex", 1), ("px", 1), ("nx", 0), ("xx", 0), ("get", 0), ("keepttl", 0), ("exat", 1), ("pxat", 1)] },
    Syntax { name: "zadd", from: 2,
        options: &[("nx", 0), ("xx", 0), ("gt", 0), ("lt", 0), ("ch", 0), ("incr", 0), ("inf", LAST)] },
    Syntax { name: "xadd", from: 2,
        options: &[("maxlen", 1), ("minid", 1), ("limit", 1), ("nomkstream", 0), ("keepref", 0), ("delref", 0), ("acked", 0)] },
    Syntax { name: "xreadgroup", from: 1, options: &[("group", 2), ("count", 1), ("block", 1), ("noack", 0), ("claim", 1),
        ("maxcount", 1), ("maxsize", 1), ("streams", LAST)] },
    Syntax { name: "increx", from: 2, options: &[("byint", 1), ("lbound", 1), ("ubound", 1), ("saturate", 0), ("enx", 0),
        ("ex", 1), ("px", 1), ("exat", 1), ("pxat", 1), ("persist", 0)] },
    // REDUCE is left out, because its projection may be random.
    Syntax { name: "vadd", from: 2, options: &[("fp32", LAST), ("values", LAST)] },
];

/// Returns the position of the first word behind the options, or the number of words. `None`: an option is unknown.
pub fn end(request: &Request<'_>) -> Option<usize> {
    let name = request.command.name;
    let syntax = TABLE.iter().find(|syntax| name.strip_suffix(" block").unwrap_or(name) == syntax.name)?;
    let mut words = request.arguments().enumerate().skip(syntax.from);
    while let Some((at, word)) = words.next() {
        if !word.first().is_some_and(u8::is_ascii_alphabetic) {
            return Some(at);
        }
        match syntax.options.iter().find(|(option, _)| word.eq_ignore_ascii_case(option.as_bytes()))?.1 {
            LAST => return Some(at),
            1 => _ = words.next().filter(|(_, value)| matches!(*value, b"=" | b"~")).and_then(|_| words.next()),
            values => words.by_ref().take(values).for_each(drop),
        }
    }
    Some(request.args as usize)
}

#[inline]
pub fn has_unknown(request: &Request<'_>) -> bool {
    request.args > 3 && request.command.has(Flags::OPTIONS) && end(request).is_none()
}

/// Returns true for a SET that compares an invalid digest, and has GET. Redis 8.8 answers it with two replies,
/// after which all clients of a shared connection would get the replies of others.
#[inline(never)]
pub(super) fn is_answered_twice(arguments: super::arguments::Arguments<'_>) -> bool {
    let mut options = arguments.skip(2);
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let (mut has_get, mut has_bad_digest) = (false, false);
    while let Some(word) = options.next() {
        has_get |= is(word, "get");
        if word.len() > 2 && is(&word[..2], "if") {
            let value = options.next().unwrap_or_default();
            has_bad_digest |= (is(word, "ifdeq") || is(word, "ifdne"))
                && (value.len() != 16 || !value.iter().all(u8::is_ascii_hexdigit));
        }
    }
    has_get && has_bad_digest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::commands::COMMANDS;
    use crate::resp::decode::Decoder;
    use crate::{Decoded, Limits};

    fn decoded(line: &str) -> Option<(Option<usize>, bool)> {
        match Decoder::default().decode(format!("{line}\r\n").as_bytes(), &Limits::default()) {
            Decoded::Request { request, .. } => Some((end(&request), has_unknown(&request))),
            _ => None,
        }
    }

    #[test]
    fn a_value_is_not_taken_for_an_option() {
        for (line, at) in [
            ("set k v ex 5 nx get", Some(7)),
            ("set k b ifeq nx", None),
            ("zadd k nx ch inf m", Some(4)),
            ("zadd k new 1 m", None),
            ("xadd k keepref maxlen ~ 5 limit 3 * idmp v", Some(8)),
            ("xadd k maxlen ~ 5 idmp p i * f v", None),
            ("xreadgroup group streams new block 5 streams k >", Some(6)),
            ("xreadgroup group g c maxcount 5 maxsize 9 streams k >", Some(8)),
            ("xreadgroup group g c block 5 new streams k >", None),
        ] {
            assert_eq!(decoded(line), Some((at, at.is_none())), "{line}");
        }
    }

    #[test]
    fn the_rows_with_options_are_marked() {
        for row in &COMMANDS {
            let is_listed = TABLE.iter().any(|syntax| row.name.split(' ').next() == Some(syntax.name));
            assert_eq!(row.has(Flags::OPTIONS), is_listed, "{}", row.name);
        }
    }

    #[test]
    fn a_request_that_would_get_two_replies_is_refused() {
        assert_eq!(decoded("set k v ifdeq abc get"), None);
        assert!(decoded("set k v ifdeq 0123456789abcdef get").is_some() && decoded("set k v ifeq ifdeq get").is_some());
    }
}
