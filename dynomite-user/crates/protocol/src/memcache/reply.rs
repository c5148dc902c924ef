//! Finds the end of memcached's replies, and compares replies of replicas.
//! Owns: the position in an incomplete reply. Knows nothing of: requests, except the kind of reply they have.

use super::commands::row;
use super::line::{Words, unsigned};
use crate::reply::{Expect, Scanned};
use crate::request::Request;

/// A line of a reply contains a key and a few numbers, the text of an error, or one statistic.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The highest limit for items that `-I` allows is 1 GB.
const DATA_BYTES_MAX: u64 = 1 << 30;

/// Returns the kind of reply that a request has.
pub fn expect_of(request: &Request<'_>) -> Expect {
    row(request.command).expect
}

/// Finds replies at the start of an inbox. Each byte is read only once.
#[derive(Debug, Default)]
pub struct ReplyScanner {
    /// Length of the complete lines and data blocks of the current reply.
    at: usize,
    /// Number of bytes after `at` that contain no line end.
    searched: usize,
    /// A data block ends at `at`, and its line end was not checked yet.
    block: bool,
    /// That block is the last part of the reply.
    last: bool,
}

/// The effect of a line on the reply that contains it.
enum LineEffect {
    /// It is the last line.
    End {
        is_error: bool,
    },
    /// A data block of this length follows, then more lines.
    Block(u64),
    /// A data block of this length follows and is the last part.
    LastBlock(u64),
    /// Another line follows.
    More,
    Nonsense,
}

impl ReplyScanner {
    /// Finds a reply of the expected kind at the start of the inbox.
    pub fn scan(&mut self, expect: Expect, inbox: &[u8]) -> Scanned {
        loop {
            if inbox.len() < self.at {
                return Scanned::Incomplete { need: self.at };
            }
            // A block must be followed by a line end. Otherwise the position is lost.
            if std::mem::take(&mut self.block) && !inbox[..self.at].ends_with(b"\r\n") {
                return Scanned::Broken;
            }
            if self.last {
                return self.found(self.at, false);
            }
            let unsearched = inbox.get(self.at + self.searched..).unwrap_or_default();
            let Some(found) = memchr::memchr(b'\n', unsearched) else {
                self.searched = inbox.len() - self.at;
                if self.searched > LINE_BYTES_MAX {
                    return Scanned::Broken;
                }
                return Scanned::Incomplete { need: inbox.len() + 1 };
            };
            let start = self.at;
            let end = start + self.searched + found;
            let line = &inbox[start..end];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if end - start > LINE_BYTES_MAX {
                return Scanned::Broken;
            }
            match said(expect, line, start == 0) {
                LineEffect::End { is_error } => return self.found(end + 1, is_error),
                LineEffect::More => self.at = end + 1,
                LineEffect::Block(bytes) if bytes <= DATA_BYTES_MAX => {
                    self.at = end + 1 + bytes as usize + 2;
                    self.block = true;
                }
                LineEffect::LastBlock(bytes) if bytes <= DATA_BYTES_MAX => {
                    self.at = end + 1 + bytes as usize + 2;
                    (self.block, self.last) = (true, true);
                }
                _ => return Scanned::Broken,
            }
            self.searched = 0;
        }
    }

    /// Skips the received part of an incomplete reply whose content is not needed. Returns how many bytes can be
    /// dropped from the start of `inbox`; the next scan continues after them. The end of a data block is still checked.
    pub fn pass_over(&mut self, inbox: &[u8]) -> usize {
        let passed = inbox.len().min(self.at.saturating_sub(2));
        self.at -= passed;
        passed
    }

    fn found(&mut self, len: usize, is_error: bool) -> Scanned {
        *self = ReplyScanner::default();
        Scanned::Reply { len, is_error }
    }
}

fn said(expect: Expect, line: &[u8], is_first: bool) -> LineEffect {
    let end = |is_good: bool| if is_good { LineEffect::End { is_error: false } } else { LineEffect::Nonsense };
    if is_error(line) {
        return LineEffect::End { is_error: true };
    }
    match expect {
        Expect::Line => end(is_answer(line)),
        Expect::Values => match line.strip_prefix(b"VALUE ") {
            Some(words) => {
                Words::of_line(words).nth(2).and_then(unsigned).map_or(LineEffect::Nonsense, LineEffect::Block)
            }
            None => end(line == b"END"),
        },
        Expect::Stats => match line {
            b"END" => LineEffect::End { is_error: false },
            b"OK" | b"RESET" if is_first => LineEffect::End { is_error: false },
            _ => LineEffect::More,
        },
        Expect::Meta => match line.get(..2) {
            Some(b"VA") => {
                Words::of_line(&line[2..]).next().and_then(unsigned).map_or(LineEffect::Nonsense, LineEffect::LastBlock)
            }
            Some(b"HD" | b"EN" | b"NF" | b"NS" | b"EX" | b"ME" | b"MN") => {
                end(line.get(2).is_none_or(|&byte| byte == b' '))
            }
            _ => LineEffect::Nonsense,
        },
        _ => LineEffect::Nonsense,
    }
}

/// Returns true if the line is an error. `ERROR` may stand alone or have a text, the other kinds always have one.
pub fn is_error(line: &[u8]) -> bool {
    line.starts_with(b"ERROR") || line.starts_with(b"CLIENT_ERROR") || line.starts_with(b"SERVER_ERROR")
}

/// Returns true if the line is a complete reply. Any other line here means that the position is lost.
fn is_answer(line: &[u8]) -> bool {
    match line {
        b"STORED" | b"NOT_STORED" | b"EXISTS" | b"NOT_FOUND" | b"DELETED" | b"TOUCHED" | b"OK" => true,
        _ if line.starts_with(b"VERSION ") || line.starts_with(b"MEMLIMIT_TOO_SMALL") => true,
        // `decr` may leave blanks after a number that became shorter.
        _ => line.first().is_some_and(u8::is_ascii_digit) && unsigned(line.trim_ascii_end()).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Scans `bytes` in the given pieces. Returns the length of each reply, with `!` after errors.
    fn scan_all(expect: Expect, bytes: &[u8], cuts: &[usize]) -> Vec<String> {
        scan_or_pass(expect, bytes, cuts, false)
    }

    /// The same. With `passes`, incomplete replies are skipped instead of kept.
    fn scan_or_pass(expect: Expect, bytes: &[u8], cuts: &[usize], passes: bool) -> Vec<String> {
        let mut passed = 0;
        let mut scanner = ReplyScanner::default();
        let (mut found, mut inbox, mut fed) = (Vec::new(), Vec::new(), 0);
        for cut in cuts.iter().copied().chain([bytes.len()]) {
            inbox.extend_from_slice(&bytes[fed..cut.max(fed)]);
            fed = cut.max(fed);
            loop {
                match scanner.scan(expect, &inbox) {
                    Scanned::Reply { len, is_error } => {
                        inbox.drain(..len);
                        let len = std::mem::take(&mut passed) + len;
                        found.push(format!("{len}{}", if is_error { "!" } else { "" }));
                    }
                    Scanned::Incomplete { need } => {
                        assert!(need > inbox.len(), "nothing is asked for that is here");
                        if passes {
                            passed += inbox.drain(..scanner.pass_over(&inbox)).len();
                        }
                        break;
                    }
                    Scanned::Broken => {
                        found.push("broken".into());
                        return found;
                    }
                }
            }
        }
        if !inbox.is_empty() || passed > 0 {
            found.push("incomplete".into());
        }
        found
    }

    fn check(expect: Expect, bytes: &str, found: &[&str]) {
        let bytes = bytes.replace('|', "\r\n").into_bytes();
        assert_eq!(scan_all(expect, &bytes, &[]), found, "{}", bytes.escape_ascii());
        let each: Vec<usize> = (1..bytes.len()).collect();
        assert_eq!(scan_all(expect, &bytes, &each), found, "{} byte by byte", bytes.escape_ascii());
    }

    #[test]
    fn lines() {
        check(Expect::Line, "STORED|NOT_STORED|", &["8", "12"]);
        check(Expect::Line, "EXISTS|NOT_FOUND|DELETED|TOUCHED|OK|", &["8", "11", "9", "9", "4"]);
        check(Expect::Line, "17|7  |VERSION 1.6.18|", &["4", "5", "16"]);
        check(Expect::Line, "ERROR|CLIENT_ERROR x|SERVER_ERROR out of memory|", &["7!", "16!", "28!"]);
        check(Expect::Line, "ERROR: shutdown not enabled|", &["29!"]);
        check(Expect::Line, "STOR", &["incomplete"]);
        check(Expect::Line, "END|", &["broken"]);
        check(Expect::Line, "VALUE a 0 1|x|END|", &["broken"]);
        check(Expect::Line, "17x|", &["broken"]);
        check(Expect::Line, "HD|", &["broken"]);
    }

    #[test]
    fn values() {
        check(Expect::Values, "END|END|", &["5", "5"]);
        check(Expect::Values, "VALUE a 0 3|abc|END|", &["23"]);
        check(Expect::Values, "VALUE a 0 3 99|abc|VALUE b 5 0||END|", &["41"]);
        check(Expect::Values, "VALUE a 0 6|END|!|END|", &["26"]);
        check(Expect::Values, "SERVER_ERROR x|END|", &["16!", "5"]);
        check(Expect::Values, "VALUE a 0 3|abcd|END|", &["broken"]);
        check(Expect::Values, "VALUE a 0 x|abc|END|", &["broken"]);
        check(Expect::Values, "VALUE a 0 99999999999|", &["broken"]);
        check(Expect::Values, "VALUE a 0|", &["broken"]);
        check(Expect::Values, "STORED|", &["broken"]);
        check(Expect::Values, "VALUE a 0 3|abc|", &["incomplete"]);
    }

    #[test]
    fn statistics() {
        check(Expect::Stats, "STAT pid 1|STAT uptime 2|END|", &["32"]);
        check(Expect::Stats, "END|RESET|OK|ERROR|", &["5", "7", "4", "7!"]);
        check(Expect::Stats, "ITEM a [1 b; 0 s]|END|", &["24"]);
        check(Expect::Stats, "STAT pid 1|OK|END|", &["21"]);
    }

    #[test]
    fn meta() {
        check(Expect::Meta, "HD|EN|NF|NS|EX|MN|", &["4", "4", "4", "4", "4", "4"]);
        check(Expect::Meta, "HD ka O1|ME a exp=-1|", &["10", "13"]);
        check(Expect::Meta, "VA 2|hi|VA 0 W||", &["10", "10"]);
        check(Expect::Meta, "VA 2 f1 ka|||END", &["16", "incomplete"]);
        check(Expect::Meta, "CLIENT_ERROR duplicate flag|", &["29!"]);
        check(Expect::Meta, "VA x|", &["broken"]);
        check(Expect::Meta, "VA 2|hix|", &["broken"]);
        check(Expect::Meta, "HDx|", &["broken"]);
        check(Expect::Meta, "END|", &["broken"]);
    }

    #[test]
    fn a_skipped_reply_is_not_buffered() {
        let mut scanner = ReplyScanner::default();
        let mut kept = b"VALUE a 0 100000\r\n".to_vec();
        for _ in 0..10 {
            kept.extend_from_slice(&[b'x'; 10_000]);
            assert!(matches!(scanner.scan(Expect::Values, &kept), Scanned::Incomplete { need } if need > kept.len()));
            kept.drain(..scanner.pass_over(&kept));
            assert_eq!(kept, [] as [u8; 0]);
        }
        assert_eq!(scanner.scan(Expect::Values, b"\r\nEND\r\n"), Scanned::Reply { len: 7, is_error: false });
    }

    #[test]
    fn lines_without_end_are_not_kept() {
        let line = "x".repeat(LINE_BYTES_MAX + 2);
        check(Expect::Stats, &line, &["broken"]);
        check(Expect::Stats, &format!("{line}|END|"), &["broken"]);
    }

    proptest! {
        #[test]
        fn any_cut_is_found_the_same(
            parts in prop::collection::vec(prop::sample::select(vec![
                "END\r\n", "VALUE a 0 3\r\nabc\r\n", "VALUE a 0 3", "\r\n", "VALUE b 0 0 7\r\n\r\n", "STORED\r\n", "HD\r\n",
                "VA 3\r\nabc\r\n", "VA 3\r\n", "abc", "EN\r\n", "ERROR\r\n", "STAT a b\r\n", "12\r\n", "\n", " ", "x",
            ]), 0..8),
            cuts in prop::collection::vec(0usize..120, 0..6),
            expect in prop::sample::select(vec![Expect::Line, Expect::Values, Expect::Stats, Expect::Meta]),
        ) {
            let bytes = parts.concat().into_bytes();
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
            cuts.sort_unstable();
            let whole = scan_all(expect, &bytes, &[]);
            prop_assert_eq!(&scan_or_pass(expect, &bytes, &cuts, true), &whole);
            prop_assert_eq!(scan_all(expect, &bytes, &cuts), whole);
        }
    }
}
