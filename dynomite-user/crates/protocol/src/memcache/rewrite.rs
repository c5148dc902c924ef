//! Converts requests that cannot be forwarded unchanged.
//! Owns: the canonical form of every command. Knows nothing of: why a request is not canonical.
//!
//! On a shared connection every request must have exactly one reply. So `noreply` and the flag `q` are removed here,
//! and `quiet` suppresses the replies that memcached would not have sent. Optional and unusual spellings (LF alone, a
//! leading `+` or zeros, several blanks, `delete key 0`) are converted to the one form that C Dynomite and every
//! version of memcached read alike. `pairing` has the two cases in which memcached needs another form than C Dynomite.

use super::commands::{Form, MemcacheCommand, row};
use super::line::{Words, signed, split_line, unsigned, write_number};
use crate::request::Request;

/// A time in the past for any memcached: absolute, because it is more than 30 days. C Dynomite does not accept `-1`.
const LONG_AGO: u64 = 60 * 60 * 24 * 30 + 1;

/// Appends the form of a request to send: the frame itself if it is `verbatim`.
pub fn rewrite(request: &Request<'_>, out: &mut Vec<u8>) {
    let split = if request.verbatim { None } else { split_line(request.frame) };
    let Some((text, head)) = split else {
        return out.extend_from_slice(request.frame);
    };
    let row = row(request.command);
    let keep = words_kept(row, request);
    for (place, word) in Words::of_line(&request.frame[..text]).take(keep).enumerate() {
        if request.quiet && place >= first_flag(row.form) && word[0] == b'q' {
            continue;
        }
        if place > 0 {
            out.push(b' ');
        }
        write_word(row.form, place, word, out);
    }
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(&request.frame[head..]);
}

/// Appends the canonical spelling of the word at `place` in a valid line.
pub(super) fn write_word(form: Form, place: usize, word: &[u8], out: &mut Vec<u8>) {
    match number_at(form, place) {
        NumberKind::None => out.extend_from_slice(word),
        NumberKind::Plain => write_number(unsigned(word).unwrap_or(0), out),
        NumberKind::Flags => write_number(u64::from(unsigned(word).unwrap_or(0) as u32), out),
        NumberKind::Time => write_number(signed(word).map_or(0, |time| u64::try_from(time).unwrap_or(LONG_AGO)), out),
        NumberKind::Signed => {
            let number = signed(word).unwrap_or(0);
            out.extend((number < 0).then_some(b'-'));
            write_number(number.unsigned_abs(), out);
        }
    }
}

/// Returns how many words of the line to keep, without `noreply`.
fn words_kept(row: &MemcacheCommand, request: &Request<'_>) -> usize {
    match row.form {
        Form::Store | Form::Cas | Form::Arithmetic | Form::Touch | Form::Delete | Form::Setting | Form::Bare => {
            row.words.0 as usize + 1
        }
        // A single word may be `noreply`. After a delay, the second word is `noreply` or ignored by memcached.
        Form::Flush => {
            if request.quiet && request.args == 2 {
                1
            } else {
                2
            }
        }
        _ => usize::MAX,
    }
}

/// Returns the index of the first word that may be the flag `q`.
fn first_flag(form: Form) -> usize {
    match form {
        Form::Meta => 2,
        Form::MetaStore => 3,
        _ => usize::MAX,
    }
}

enum NumberKind {
    None,
    Plain,
    /// memcached accepts 64 bits and stores 32. Older versions may refuse larger values.
    Flags,
    Time,
    Signed,
}

fn number_at(form: Form, place: usize) -> NumberKind {
    match (form, place) {
        (Form::Store | Form::Cas, 2) => NumberKind::Flags,
        (Form::Store | Form::Cas, 4 | 5) | (Form::Arithmetic | Form::MetaStore, 2) | (Form::Setting, 1) => {
            NumberKind::Plain
        }
        (Form::GetAndTouch | Form::Flush, 1) => NumberKind::Signed,
        (Form::Store | Form::Cas, 3) | (Form::Touch, 2) => NumberKind::Time,
        _ => NumberKind::None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;
    use crate::request::{Decoded, Limits};

    fn check(sent: &str, forwarded: &str) {
        let mut decoder = Decoder::default();
        match decoder.decode(sent.as_bytes(), &Limits::default()) {
            Decoded::Request { consumed, request } => {
                assert_eq!(consumed, sent.len(), "{sent:?}");
                let mut out = Vec::new();
                rewrite(&request, &mut out);
                assert_eq!(out.escape_ascii().to_string(), forwarded.as_bytes().escape_ascii().to_string());
                assert_eq!(request.verbatim, sent == forwarded, "{sent:?}");
            }
            other => panic!("{sent:?}: {other:?}"),
        }
    }

    #[test]
    fn plain_requests_stay_as_they_are() {
        check("get a\r\n", "get a\r\n");
        check("set a 1 2 3\r\nabc\r\n", "set a 1 2 3\r\nabc\r\n");
        check("mg a v k Oq\r\n", "mg a v k Oq\r\n");
        check("gat -1 a\r\n", "gat -1 a\r\n");
        check("delete a\r\n", "delete a\r\n");
        check("set a 4294967295 2 3\r\nabc\r\n", "set a 4294967295 2 3\r\nabc\r\n");
    }

    #[test]
    fn flags_keep_32_bits() {
        check("set a 4294967297 2 3\r\nabc\r\n", "set a 1 2 3\r\nabc\r\n");
        check("cas a 18446744073709551615 2 3 4\r\nabc\r\n", "cas a 4294967295 2 3 4\r\nabc\r\n");
    }

    #[test]
    fn noreply_is_taken_out() {
        check("set a 1 2 3 noreply\r\nabc\r\n", "set a 1 2 3\r\nabc\r\n");
        check("cas a 1 2 3 4 noreply\r\nabc\r\n", "cas a 1 2 3 4\r\nabc\r\n");
        check("incr a 1 noreply\r\n", "incr a 1\r\n");
        check("touch a 1 noreply\r\n", "touch a 1\r\n");
        check("delete a noreply\r\n", "delete a\r\n");
        check("delete noreply noreply\r\n", "delete noreply\r\n");
        check("delete a 0 noreply\r\n", "delete a\r\n");
        check("flush_all noreply\r\n", "flush_all\r\n");
        check("flush_all 10 noreply\r\n", "flush_all 10\r\n");
        check("get noreply\r\n", "get noreply\r\n");
        check("set a 1 2 9 noreply\r\n noreply\r\r\n", "set a 1 2 9\r\n noreply\r\r\n");
    }

    #[test]
    fn the_quiet_flag_is_taken_out_and_others_stay() {
        check("mg q q k Oqq\r\n", "mg q k Oqq\r\n");
        check("mg a v q\r\n", "mg a v\r\n");
        check("ms q 1 q k\r\nq\r\n", "ms q 1 k\r\nq\r\n");
        check("md a I qq T30\r\n", "md a I T30\r\n");
        check("ma a q v\r\n", "ma a v\r\n");
        check("me a q\r\n", "me a q\r\n");
    }

    #[test]
    fn odd_spellings_become_plain_ones() {
        check("get a\n", "get a\r\n");
        check("set a 0 0 1\nx\r\n", "set a 0 0 1\r\nx\r\n");
        check("set a +1 +2 +1\r\nx\r\n", "set a 1 2 1\r\nx\r\n");
        check("set a 0 0 1 what\r\nx\r\n", "set a 0 0 1\r\nx\r\n");
        check("set a 0 -1 1\r\nx\r\n", "set a 0 2592001 1\r\nx\r\n");
        check("set a 0 -0 1\r\nx\r\n", "set a 0 0 1\r\nx\r\n");
        check("touch a -5\r\n", "touch a 2592001\r\n");
        check("incr a +5\r\n", "incr a 5\r\n");
        check("delete a 0\r\n", "delete a\r\n");
        check("flush_all 1 2\r\n", "flush_all 1\r\n");
        check("verbosity 01 noreply\r\n", "verbosity 1\r\n");
        check("version noreply\r\n", "version\r\n");
    }

    #[test]
    fn numbers_lose_signs_and_leading_zeros() {
        check("set x 0 0 000000000005\r\nhello\r\n", "set x 0 0 5\r\nhello\r\n");
        check("cas x 00 010 05 007\r\nhello\r\n", "cas x 0 10 5 7\r\nhello\r\n");
        check("ms x +5\r\nhello\r\n", "ms x 5\r\nhello\r\n");
        check("ms 007 000000000005 O007\r\nhello\r\n", "ms 007 5 O007\r\nhello\r\n");
        check("incr 007 007\r\n", "incr 007 7\r\n");
        check("touch a 00\r\n", "touch a 0\r\n");
        for (sent, forwarded) in [("+5", "5"), ("-05", "-5"), ("-0", "0"), ("000000000005", "5")] {
            check(&format!("gat {sent} 007\r\n"), &format!("gat {forwarded} 007\r\n"));
            check(&format!("flush_all {sent}\r\n"), &format!("flush_all {forwarded}\r\n"));
        }
    }

    /// memcached 1.6.40 looks for words in the first 64 KB of a line only.
    #[test]
    fn one_blank_separates_words() {
        check("get  a   b \r\n", "get a b\r\n");
        check("get a \r\n", "get a\r\n");
        check(&format!("get{}a\r\n", " ".repeat(70_000)), "get a\r\n");
        check("ms a  2 k\r\n  \r\n", "ms a 2 k\r\n  \r\n");
    }
}
