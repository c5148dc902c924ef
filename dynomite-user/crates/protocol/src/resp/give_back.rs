//! Puts back what a blocking command has taken for a client that is gone.
//!
//! A datastore that gets an element just before it learns that the waiting client has disconnected gives it to that client.

use super::encode;
use super::head::{ValueHead, number};
use super::replay::pops_head;
use crate::commands::{PopFrom, Replay};
use crate::request::Request;

/// Writes the command that undoes `request`, which had this reply. Returns false if nothing is lost: it has taken nothing, or has moved
/// it to another key.
pub fn write(request: &Request<'_>, reply: &[u8], out: &mut Vec<u8>) -> bool {
    let Some((key, taken)) = parts(reply).and_then(|parts| Some((*parts.first()?, parts[1..].to_vec()))) else {
        return false;
    };
    let (verb, words): (&[u8], Vec<&[u8]>) = match request.command.replay() {
        _ if taken.is_empty() => return false,
        Some(Replay::Pop(PopFrom::SortedSet)) => {
            (b"ZADD", taken.as_chunks::<2>().0.iter().flat_map(|pair| [pair[1], pair[0]]).collect())
        }
        // The first one was the outermost.
        Some(Replay::Pop(from)) => (
            if pops_head(request, from) == Some(true) { b"LPUSH" } else { b"RPUSH" },
            taken.into_iter().rev().collect(),
        ),
        _ => return false,
    };
    encode::array_head(words.len() + 2, out);
    [verb, key].into_iter().chain(words).for_each(|word| encode::bulk(word, out));
    true
}

/// Returns all strings and numbers in a reply of either version, whatever arrays they are in.
fn parts(reply: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut parts, mut at) = (Vec::new(), 0);
    while let Some(kind) = reply.get(at) {
        match (kind, number(reply, at + 1)) {
            (b'*', ValueHead::Number { value: 0.., next }) => at = next,
            (b'$', ValueHead::Number { value, next }) => {
                let end = next.checked_add(usize::try_from(value).ok()?)?;
                parts.push(reply.get(next..end)?);
                at = end + 2;
            }
            (b',', _) => {
                let end = at + memchr::memchr(b'\r', &reply[at..])?;
                parts.push(&reply[at + 1..end]);
                at = end + 2;
            }
            _ => return None,
        }
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::arguments::Arguments;
    use crate::resp::decode::Decoder;

    #[track_caller]
    fn check(line: &str, reply: &str, wanted: &str) {
        let (bytes, mut decoder, mut out) = (format!("{line}\r\n"), Decoder::default(), Vec::new());
        let Decoded::Request { request, .. } = decoder.decode(bytes.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        let is_written = write(&request, reply.replace('|', "\r\n").as_bytes(), &mut out);
        let words: Vec<_> = Arguments::of(&out).map(String::from_utf8_lossy).collect();
        assert_eq!((is_written, words.join(" ").as_str()), (!wanted.is_empty(), wanted), "{line}");
    }

    #[test]
    fn a_taken_element_is_put_back() {
        check("blpop a b 0", "*2|$1|b|$1|x|", "LPUSH b x");
        check("brpop a 0", "*2|$1|a|$0||", "RPUSH a ");
        check("blmpop 0 2 a b left count 2", "*2|$1|b|*2|$1|x|$1|y|", "LPUSH b y x");
        check("blmpop 0 1 left right", "*2|$4|left|*1|$1|x|", "RPUSH left x");
        check("bzpopmin a 0", "*3|$1|a|$1|m|$3|1.5|", "ZADD a 1.5 m");
        check("bzpopmax a 0", "*3|$1|a|$1|m|,1.5|", "ZADD a 1.5 m");
        check("bzmpop 0 1 a min count 2", "*2|$1|a|*2|*2|$1|m|$1|1|*2|$1|n|$1|2|", "ZADD a 1 m 2 n");
    }

    #[test]
    fn nothing_is_put_back_that_is_not_lost() {
        check("blpop a 0", "*-1|", "");
        check("blpop a 0", "_|", "");
        check("blpop a 0", "-UNBLOCKED x|", "");
        check("blmove a b left left 0", "$1|x|", "");
        check("xread block 0 streams s 0", "*1|*2|$1|s|*1|*2|$3|1-1|*2|$1|a|$1|b|", "");
    }
}
