//! Finds the end of a reply that the kernel leaves to the daemon, from its header. The reply is a single element of any
//! length.
//! Owns: the position in one reply. Knows nothing of: sockets, clients.

use dynomite_common::gate::ReplyHead;
use dynomite_common::peek;

/// The datastore's protocol, and what the route program stored about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFormat {
    Resp,
    /// memcached's `get` of a key with this length.
    Memcache {
        key_len: u32,
    },
}

#[derive(Debug)]
pub struct Relay {
    format: ReplyFormat,
    /// Bytes of an incomplete header. They have already been forwarded.
    head: Vec<u8>,
    place: RelayPosition,
}

#[derive(Debug, PartialEq, Eq)]
enum RelayPosition {
    Head,
    /// In a line of any length: until the line end.
    Line,
    /// This number of bytes is missing.
    Body(u64),
}

/// Result of feeding bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayProgress {
    /// All bytes belong to the reply, and more will follow.
    More,
    /// The reply ends with the last byte.
    End,
    /// Not a reply to this request, or there are bytes after its end.
    Broken,
}

/// Maximum length of a header: `VALUE`, the longest key, two numbers.
const HEAD_BYTES_MAX: usize = 320;

impl Relay {
    pub fn new(format: ReplyFormat) -> Relay {
        Relay { format, head: Vec::new(), place: RelayPosition::Head }
    }

    /// So many bytes more of a reply that began elsewhere.
    pub fn rest(bytes: u64) -> Relay {
        Relay { format: ReplyFormat::Resp, head: Vec::new(), place: RelayPosition::Body(bytes) }
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) -> RelayProgress {
        match &mut self.place {
            RelayPosition::Head => self.feed_head(bytes),
            RelayPosition::Line => line(bytes),
            RelayPosition::Body(rest) => match (bytes.len() as u64).cmp(rest) {
                std::cmp::Ordering::Less => {
                    *rest -= bytes.len() as u64;
                    RelayProgress::More
                }
                std::cmp::Ordering::Equal => RelayProgress::End,
                std::cmp::Ordering::Greater => RelayProgress::Broken,
            },
        }
    }

    fn feed_head(&mut self, bytes: &[u8]) -> RelayProgress {
        let earlier = self.head.len();
        let room = HEAD_BYTES_MAX - earlier;
        self.head.extend_from_slice(&bytes[..bytes.len().min(room)]);
        let whole = (earlier + bytes.len()) as u64;
        let byte = |at: u32| self.head.get(at as usize).copied();
        let (is_line, head) = match (self.format, self.head.first()) {
            (_, None) => return RelayProgress::More,
            (ReplyFormat::Resp, Some(b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(')) => (true, ReplyHead::Unknown),
            (ReplyFormat::Memcache { .. }, Some(b'E' | b'S' | b'C')) => (true, ReplyHead::Unknown),
            (ReplyFormat::Resp, Some(_)) => (false, peek::resp_reply(whole.min(u64::from(u32::MAX)) as u32, byte)),
            (ReplyFormat::Memcache { key_len }, Some(_)) => (false, peek::memcache_reply(0, key_len, byte)),
        };
        if is_line {
            self.place = RelayPosition::Line;
            return line(bytes);
        }
        match head {
            ReplyHead::Bytes(total) if total > whole => {
                self.place = RelayPosition::Body(total - whole);
                RelayProgress::More
            }
            ReplyHead::Bytes(total) if total == whole => RelayProgress::End,
            ReplyHead::Bytes(_) => RelayProgress::Broken,
            // A header is one line. If the line is complete but not understood, the reply is invalid.
            ReplyHead::Unknown if self.head.len() < HEAD_BYTES_MAX && !self.head.contains(&b'\n') => {
                RelayProgress::More
            }
            ReplyHead::Unknown => RelayProgress::Broken,
        }
    }
}

/// The reply ends at the first line end.
fn line(bytes: &[u8]) -> RelayProgress {
    match bytes.iter().position(|&byte| byte == b'\n') {
        None => RelayProgress::More,
        Some(at) if at + 1 == bytes.len() => RelayProgress::End,
        Some(_) => RelayProgress::Broken,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// However the reply is divided, it ends exactly at its last byte.
    fn check(format: ReplyFormat, reply: &str) {
        let bytes = reply.as_bytes();
        for cut in 0..bytes.len() {
            let mut relay = Relay::new(format);
            if cut > 0 {
                assert_eq!(relay.feed(&bytes[..cut]), RelayProgress::More, "{reply:?} cut at {cut}");
            }
            assert_eq!(relay.feed(&bytes[cut..]), RelayProgress::End, "{reply:?} cut at {cut}");
        }
        let mut relay = Relay::new(format);
        for byte in &bytes[..bytes.len() - 1] {
            assert_eq!(relay.feed(&[*byte]), RelayProgress::More, "{reply:?} byte by byte");
        }
        assert_eq!(relay.feed(&bytes[bytes.len() - 1..]), RelayProgress::End);
        let twice = [bytes, bytes].concat();
        assert_eq!(Relay::new(format).feed(&twice), RelayProgress::Broken, "{reply:?} twice");
    }

    #[test]
    fn the_end_of_each_reply_is_found() {
        for reply in [
            "+OK\r\n",
            "-ERR no\r\n",
            ":12\r\n",
            "$-1\r\n",
            "$0\r\n\r\n",
            "$3\r\nfoo\r\n",
            "$12\r\nhello\r\nworld\r\n",
            "_\r\n",
        ] {
            check(ReplyFormat::Resp, reply);
        }
        check(ReplyFormat::Resp, &format!("-ERR {}\r\n", "x".repeat(1000)));
        for reply in
            ["END\r\n", "VALUE foo 0 3\r\nbar\r\nEND\r\n", "VALUE foo 1 0\r\n\r\nEND\r\n", "SERVER_ERROR x\r\n"]
        {
            check(ReplyFormat::Memcache { key_len: 3 }, reply);
        }
    }

    #[test]
    fn input_that_is_not_one_reply_is_refused() {
        for bad in ["*1\r\n", "foo\r\n", "$x\r\n", "%1\r\n"] {
            assert_eq!(Relay::new(ReplyFormat::Resp).feed(bad.as_bytes()), RelayProgress::Broken, "{bad:?}");
        }
        assert_eq!(Relay::new(ReplyFormat::Memcache { key_len: 3 }).feed(b"VALUE fooo 0 3\r\n"), RelayProgress::Broken);
        assert_eq!(Relay::new(ReplyFormat::Resp).feed(&[b'$'; 400]), RelayProgress::Broken);
    }
}
