//! ACL LOG: passwords and requests that were refused lately.

use std::collections::VecDeque;

use super::rules::Denied;
use crate::request::Request;
use crate::resp::encode::{self, Version};

/// As by default in Redis.
const ENTRIES_MAX: usize = 128;
/// The same refusal within this time only counts.
const SAME_MICROS: u64 = 60_000_000;
const SHOWN: i64 = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclDenial {
    reason: &'static str,
    is_in_transaction: bool,
    /// The command, the key or the channel.
    object: Vec<u8>,
    user: Vec<u8>,
}

impl AclDenial {
    /// A wrong password in AUTH or HELLO.
    pub fn of_login(request: &Request<'_>) -> AclDenial {
        let words: Vec<&[u8]> = request.arguments().collect();
        let user = match words[..] {
            [_, user, _] if request.command.name == "auth" => user,
            _ => {
                let at = words.iter().skip(2).position(|word| word.eq_ignore_ascii_case(b"auth"));
                at.and_then(|at| words.get(at + 3)).copied().unwrap_or(b"default")
            }
        };
        let object = request.command.name.as_bytes().to_vec();
        AclDenial { reason: "auth", is_in_transaction: false, object, user: user.to_vec() }
    }

    pub fn of_request(denied: &Denied<'_>, name: &str, is_in_transaction: bool, user: &str) -> AclDenial {
        let (reason, object) = match denied {
            Denied::Key(key, _) => ("key", key.to_vec()),
            Denied::Channel(channel, _) => ("channel", channel.to_vec()),
            Denied::Command(command) => ("command", command.full_name().into_bytes()),
            Denied::Sort(_) | Denied::Script => ("command", name.as_bytes().to_vec()),
        };
        AclDenial { reason, is_in_transaction, object, user: user.as_bytes().to_vec() }
    }
}

struct AclLogEntry {
    refusal: AclDenial,
    count: i64,
    /// Of the last one, in microseconds.
    at: u64,
    client: Vec<u8>,
}

/// The newest first.
#[derive(Default)]
pub struct RefusalLog {
    entries: VecDeque<AclLogEntry>,
}

impl RefusalLog {
    /// `client`: its line in CLIENT LIST. `now`: in microseconds.
    pub fn note(&mut self, refusal: AclDenial, client: Vec<u8>, now: u64) {
        let is_same = |entry: &AclLogEntry| entry.refusal == refusal && entry.at + SAME_MICROS > now;
        let before = self.entries.iter().position(is_same).and_then(|at| self.entries.remove(at));
        let count = before.map_or(0, |entry| entry.count) + 1;
        self.entries.truncate(ENTRIES_MAX - 1);
        self.entries.push_front(AclLogEntry { refusal, count, at: now, client });
    }

    /// Answers ACL LOG with its arguments.
    pub fn answer(&mut self, request: &Request<'_>, version: Version, now: u64, out: &mut Vec<u8>) {
        let shown = match request.argument(2) {
            _ if request.args > 3 => {
                let text = "ERR unknown subcommand or wrong number of arguments for 'log'. Try ACL HELP.";
                return encode::error(text, out);
            }
            None => SHOWN,
            Some(word) if word.eq_ignore_ascii_case(b"reset") => {
                self.entries.clear();
                return encode::status("OK", out);
            }
            Some(word) => match std::str::from_utf8(word).ok().and_then(|word| word.parse::<i64>().ok()) {
                Some(count) => count,
                None => return encode::error("ERR value is not an integer or out of range", out),
            },
        };
        let shown = usize::try_from(shown).unwrap_or(0).min(self.entries.len());
        encode::array_head(shown, out);
        for entry in self.entries.iter().take(shown) {
            let AclDenial { reason, is_in_transaction, object, user } = &entry.refusal;
            let context: &[u8] = if *is_in_transaction { b"multi" } else { b"toplevel" };
            let age = format!("{:.3}", now.saturating_sub(entry.at) as f64 / 1e6);
            encode::map_head(7, version, out);
            encode::bulk(b"count", out);
            encode::integer(entry.count, out);
            let fields: [(&str, &[u8]); 6] = [
                ("reason", reason.as_bytes()),
                ("context", context),
                ("object", object),
                ("username", user),
                ("age-seconds", age.as_bytes()),
                ("client-info", &entry.client),
            ];
            for (name, value) in fields {
                encode::bulk(name.as_bytes(), out);
                encode::bulk(value, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::decode::Decoder;

    fn with_request<T>(line: &str, act: impl FnOnce(&Request<'_>) -> T) -> T {
        let (mut decoder, line) = (Decoder::default(), format!("{line}\r\n"));
        match decoder.decode(line.as_bytes(), &Limits::default()) {
            Decoded::Request { request, .. } => act(&request),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_newest_refusal_is_shown_first_and_the_same_one_counts() {
        let mut log = RefusalLog::default();
        for (line, user, seconds) in [
            ("auth u wrong", "u", 0),
            ("hello 3 auth v wrong", "v", 1),
            ("auth wrong", "default", 2),
            ("auth u x", "u", 3),
        ] {
            let refusal = with_request(line, AclDenial::of_login);
            assert_eq!(refusal.user, user.as_bytes(), "{line}");
            log.note(refusal, b"id=1".to_vec(), seconds * 1_000_000);
        }
        let key = AclDenial::of_request(&Denied::Key(b"k", 0), "get", true, "u");
        log.note(key, b"id=2".to_vec(), 4_000_000);
        let mut ask = |line: &str| {
            let mut out = Vec::new();
            with_request(line, |request| log.answer(request, Version::Resp2, 5_500_000, &mut out));
            String::from_utf8_lossy(&out).replace("\r\n", "|")
        };
        let all = ask("acl log");
        assert!(all.starts_with("*4|*14|$5|count|:1|$6|reason|$3|key|$7|context|$5|multi|$6|object|$1|k|"), "{all}");
        assert!(all.contains("|:2|$6|reason|$4|auth|") && all.contains("$5|2.500|"), "{all}");
        assert_eq!(ask("acl log 1").matches("count").count(), 1);
        assert_eq!([ask("acl log -1"), ask("acl log x")], ["*0|", "-ERR value is not an integer or out of range|"]);
        assert_eq!([ask("acl log reset"), ask("acl log")], ["+OK|", "*0|"]);
    }
}
