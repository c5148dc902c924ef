//! The line in which MONITOR shows a request, in the format of Redis.

use std::io::Write as _;

use super::facts;
use crate::{Database, Request};

/// Returns `None` for a command of operators, which Redis does not show either. `client` is an address.
pub fn line(request: &Request<'_>, epoch_micros: u64, database: Database, client: &str) -> Option<Vec<u8>> {
    if facts::flags(request.command).any(|flag| flag == "admin") {
        return None;
    }
    let (seconds, micros, mut line) = (epoch_micros / 1_000_000, epoch_micros % 1_000_000, Vec::new());
    let client = if client.starts_with('/') { format!("unix:{client}") } else { client.to_owned() };
    // Writing to a Vec cannot fail.
    let _ = write!(line, "+{seconds}.{micros:06} [{} {}]", database.number(), client.escape_debug());
    // The arguments of MIGRATE and HELLO behind the word AUTH are a user and a password.
    let (may_log_in, mut secrets) = (matches!(request.command.name, "auth" | "hello" | "migrate"), 0);
    for word in request.arguments() {
        quote(if secrets > 0 { b"(redacted)" } else { word }, &mut line);
        let is_login = may_log_in && [&b"auth"[..], b"auth2"].iter().any(|name| word.eq_ignore_ascii_case(name));
        secrets = match secrets {
            0 if is_login && request.command.name == "hello" => 2,
            0 if is_login => usize::MAX,
            more => more.saturating_sub(1),
        };
    }
    line.extend_from_slice(b"\r\n");
    Some(line)
}

fn quote(word: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b" \"");
    for byte in word {
        match byte {
            b'\'' => out.push(*byte),
            7 => out.extend_from_slice(b"\\a"),
            8 => out.extend_from_slice(b"\\b"),
            _ => out.extend(byte.escape_ascii()),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::decode::Decoder;
    use crate::resp::encode;
    use crate::{Decoded, Limits};

    fn shown(words: &[&[u8]]) -> Option<String> {
        let mut frame = Vec::new();
        encode::command(words, &mut frame);
        let mut decoder = Decoder::default();
        let Decoded::Request { request, .. } = decoder.decode(&frame, &Limits::default()) else { panic!("{words:?}") };
        let line = String::from_utf8(line(&request, 5_000_007, Database::FIRST, "a:1")?).expect("ASCII");
        Some(line.strip_prefix("+5.000007 [0 a:1] ").expect("the head").trim_end().to_owned())
    }

    #[test]
    fn values_stay_text_and_passwords_are_hidden() {
        assert_eq!(shown(&[b"SET", b"auth", b"'\"\r\n\xff\x07"]).unwrap(), r#""SET" "auth" "'\"\r\n\xff\a""#);
        assert_eq!(shown(&[b"auth", b"user", b"secret"]).unwrap(), r#""auth" "(redacted)" "(redacted)""#);
        assert_eq!(
            shown(&[b"HELLO", b"3", b"AUTH", b"auth", b"secret", b"SETNAME", b"n"]).unwrap(),
            r#""HELLO" "3" "AUTH" "(redacted)" "(redacted)" "SETNAME" "n""#
        );
        assert_eq!(shown(&[b"CONFIG", b"SET", b"dynomite.x", b"secret"]), None);
    }
}
