//! Streams that are trimmed about (`XADD key MAXLEN ~ 1000`). Redis then removes only whole pieces of a stream. Where entries of several
//! nodes arrived in another order, the pieces differ, and replicas would keep different entries permanently. So `~` becomes `=`, which is
//! one of the results that `~` allows.
//! Owns: the syntax of such requests.

use super::encode;
use super::replay::xadd_id;
use crate::commands::{Flags, Replay};
use crate::request::Request;

/// Appends the request with an exact limit. Returns false if its limit is exact, or it has none.
pub fn write_exact(request: &Request<'_>, out: &mut Vec<u8>) -> bool {
    let end = match request.command.replay() {
        _ if !request.command.has(Flags::TRIMS) => return false,
        Some(Replay::AddEntry) if request.args <= 6 => return false,
        Some(Replay::AddEntry) => xadd_id(request).map_or(0, |(at, _)| at),
        _ => request.args as usize,
    };
    let is_option = |at: usize| (2..end).contains(&at);
    if !request.arguments().enumerate().any(|(at, word)| is_option(at) && word == b"~") {
        return false;
    }
    // LIMIT says how much may be removed at once, and is an error without `~`.
    let (mut words, mut arguments): (Vec<&[u8]>, _) = (Vec::new(), request.arguments().enumerate());
    while let Some((at, word)) = arguments.next() {
        match word {
            b"~" if is_option(at) => words.push(b"="),
            word if is_option(at) && word.eq_ignore_ascii_case(b"limit") => {
                let is_valid =
                    |limit: &[u8]| std::str::from_utf8(limit).is_ok_and(|limit| limit.parse::<u32>().is_ok());
                // The datastore replies with the error.
                if !arguments.next().is_some_and(|(at, limit)| is_option(at) && is_valid(limit)) {
                    return false;
                }
            }
            word => words.push(word),
        }
    }
    encode::command(&words, out);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::arguments::Arguments;
    use crate::resp::decode::Decoder;

    #[test]
    fn a_limit_becomes_exact() {
        for (line, expected) in [
            ("xadd s maxlen ~ 20 * a b", "xadd s maxlen = 20 * a b"),
            ("xadd s nomkstream MINID ~ 5-1 LIMIT 100 7-1 ~ b", "xadd s nomkstream MINID = 5-1 7-1 ~ b"),
            ("xtrim s maxlen ~ 20 limit 5", "xtrim s maxlen = 20"),
            ("xadd s * a ~ b c", ""),
            ("xadd s maxlen 20 * ~ b", ""),
            ("xadd s maxlen = 20 * limit b", ""),
            ("xtrim s maxlen 20", ""),
            ("xtrim s maxlen ~ 20 limit x", ""),
            ("lrem ~ ~ ~", ""),
        ] {
            let (mut decoder, bytes, mut out) = (Decoder::default(), format!("{line}\r\n"), Vec::new());
            let Decoded::Request { request, .. } = decoder.decode(bytes.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            assert_eq!(write_exact(&request, &mut out), !expected.is_empty(), "{line}");
            let words: Vec<_> = Arguments::of(&out).map(String::from_utf8_lossy).collect();
            assert_eq!(words.join(" "), expected, "{line}");
        }
    }
}
