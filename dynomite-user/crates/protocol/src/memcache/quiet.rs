//! Suppresses replies that a client does not want.
//! Owns: the rules of memcached for `noreply` and the `q` flag. The mode of a request is stored with its place in the
//! client's reply queue.

use super::commands::{self, Form, row};
use crate::request::Request;

/// Which replies to a request are not sent to the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuietMode {
    /// Every reply is sent: the usual case.
    #[default]
    None,
    /// No reply is sent, not even an error: `noreply`.
    All,
    /// A miss is not sent, a hit is: `q` of a meta get.
    Misses,
    /// Success is not sent, a miss is: `q` of the other meta commands. (memcached 1.6 does send a reply when `ma` with
    /// `N` has created a counter, but that reply cannot be distinguished from other successes.)
    Successes,
}

impl QuietMode {
    pub fn of(request: &Request<'_>) -> QuietMode {
        if !request.quiet {
            return QuietMode::None;
        }
        match request.command.verb.0 {
            commands::MG | commands::MG_OWN | commands::MG_WRITE => QuietMode::Misses,
            _ if matches!(row(request.command).form, Form::Meta | Form::MetaStore) => QuietMode::Successes,
            _ => QuietMode::All,
        }
    }

    /// Returns true if this reply must not be sent to the client.
    pub fn hides(self, reply: &[u8]) -> bool {
        let code = || reply.split(|&byte| byte == b' ' || byte == b'\r').next().unwrap_or_default();
        match self {
            QuietMode::None => false,
            QuietMode::All => true,
            QuietMode::Misses => code() == b"EN",
            QuietMode::Successes => matches!(code(), b"HD" | b"VA"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;
    use crate::request::{Decoded, Limits};

    fn check(sent: &str, hidden: &[&str], rendered: &[&str]) {
        let mut decoder = Decoder::default();
        let Decoded::Request { request, .. } = decoder.decode(sent.as_bytes(), &Limits::default()) else {
            panic!("{sent:?}")
        };
        let quiet_mode = QuietMode::of(&request);
        for (replies, hides) in [(hidden, true), (rendered, false)] {
            for reply in replies {
                assert_eq!(quiet_mode.hides(reply.as_bytes()), hides, "{sent:?} {reply:?}");
            }
        }
    }

    #[test]
    fn memcached_suppresses_the_replies_of_quiet_commands() {
        check("get a\r\n", &[], &["END\r\n"]);
        check("set a 0 0 0 noreply\r\n\r\n", &["STORED\r\n", "SERVER_ERROR object too large for cache\r\n"], &[]);
        check("delete a noreply\r\n", &["DELETED\r\n", "NOT_FOUND\r\n"], &[]);
        check("mg a v q\r\n", &["EN\r\n", "EN ka O1\r\n"], &["VA 1\r\nx\r\n", "HD\r\n", "CLIENT_ERROR x\r\n"]);
        check("mg a t q\r\n", &["EN\r\n"], &["HD t-1\r\n"]);
        check("mg a N30 q\r\n", &["EN\r\n"], &["HD W\r\n"]);
        check("ms a 1 q\r\nx\r\n", &["HD\r\n", "HD c1 ka\r\n"], &["NS\r\n", "EX\r\n", "NF\r\n", "SERVER_ERROR x\r\n"]);
        check("md a q\r\n", &["HD\r\n"], &["NF\r\n", "EX ka\r\n"]);
        check("ma a q v\r\n", &["HD\r\n", "VA 1\r\n7\r\n"], &["NF\r\n", "NS\r\n", "EX\r\n", "CLIENT_ERROR x\r\n"]);
        check("me a q\r\n", &[], &["EN\r\n", "ME a exp=-1\r\n"]);
    }
}
