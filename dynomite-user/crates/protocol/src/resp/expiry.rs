//! Converts requests with a time to live to requests with a time of expiry. Replicas execute a write at different
//! times, and each would count from its own.
//! Owns: the syntax of such requests. Knows nothing of: clocks, replicas.

use super::encode;
use super::head::canonical;
use crate::commands::Ttl;
use crate::request::Request;

/// The first version of Redis that supports the new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MinimumRedis(pub u8, pub u8);

/// A request with a time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    pub millis: u64,
    pub since: MinimumRedis,
    /// The position of the time among the arguments.
    at: usize,
    form: ExpiryForm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiryForm {
    /// EXPIRE, PEXPIRE.
    Expire,
    /// SETEX, PSETEX.
    SetEx,
    /// An option before the time: EX, PX.
    Option,
    Restore,
}

/// A thousand years. Redis rejects times that exceed its clock: such a request is not converted.
const MILLIS_MAX: u64 = 1000 * 365 * 24 * 60 * 60 * 1000;

/// Returns `None` if the request has no time to live, or an invalid one, which the datastore rejects.
pub fn lifetime(request: &Request<'_>) -> Option<Lifetime> {
    const ALWAYS: MinimumRedis = MinimumRedis(2, 6);
    let (at, unit, since, form) = match request.command.ttl {
        Ttl::Option { from } if request.args > u32::from(from) + 1 => option(request, from.into())?,
        Ttl::Alone { unit } => (2, unit.into(), ALWAYS, ExpiryForm::Expire),
        Ttl::BeforeValue { unit } => (2, unit.into(), MinimumRedis(6, 2), ExpiryForm::SetEx),
        Ttl::BeforeDump if !request.arguments().skip(4).any(|word| word.eq_ignore_ascii_case(b"absttl")) => {
            (2, 1, MinimumRedis(5, 0), ExpiryForm::Restore)
        }
        _ => return None,
    };
    let value = u64::try_from(canonical(request.argument(at)?)?).ok().filter(|value| *value > 0)?;
    let millis = value.checked_mul(unit).filter(|millis| *millis <= MILLIS_MAX)?;
    Some(Lifetime { millis, since, at, form })
}

/// Finds the time after EX or PX.
fn option(request: &Request<'_>, from: usize) -> Option<(usize, u64, MinimumRedis, ExpiryForm)> {
    let mut options = request.arguments().enumerate().skip(from);
    options.find_map(|(at, option)| {
        let unit = match option {
            option if option.eq_ignore_ascii_case(b"ex") => 1000,
            option if option.eq_ignore_ascii_case(b"px") => 1,
            _ => return None,
        };
        Some((at + 1, unit, MinimumRedis(6, 2), ExpiryForm::Option))
    })
}

/// Appends the same request with the time of expiry in milliseconds since 1970.
pub fn write(request: &Request<'_>, lifetime: Lifetime, expires_at: u64, out: &mut Vec<u8>) {
    let Lifetime { at, form, .. } = lifetime;
    let expires_at = expires_at.to_string();
    let args = request.args as usize + usize::from(matches!(form, ExpiryForm::SetEx | ExpiryForm::Restore));
    encode::array_head(args, out);
    for (place, argument) in request.arguments().enumerate() {
        match form {
            ExpiryForm::Expire if place == 0 => encode::bulk(b"PEXPIREAT", out),
            ExpiryForm::SetEx if place == 0 => encode::bulk(b"SET", out),
            // The value comes first.
            ExpiryForm::SetEx if place == at => {}
            ExpiryForm::Option if place + 1 == at => encode::bulk(b"PXAT", out),
            _ if place == at => encode::bulk(expires_at.as_bytes(), out),
            _ => encode::bulk(argument, out),
        }
    }
    match form {
        ExpiryForm::SetEx => [b"PXAT", expires_at.as_bytes()].iter().for_each(|word| encode::bulk(word, out)),
        ExpiryForm::Restore => encode::bulk(b"ABSTTL", out),
        ExpiryForm::Expire | ExpiryForm::Option => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::arguments::Arguments;
    use crate::resp::decode::Decoder;

    /// Returns the request as it is sent at the time 1000, and the lifetime of the key.
    #[track_caller]
    fn check(line: &str, expected: Option<(&str, u64)>) {
        let (mut decoder, text) = (Decoder::default(), format!("{line}\r\n"));
        let Decoded::Request { request, .. } = decoder.decode(text.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        let Some((expected, millis)) = expected else { return assert_eq!(lifetime(&request), None, "{line}") };
        let lifetime = lifetime(&request).expect("a time to live");
        let mut frame = Vec::new();
        write(&request, lifetime, 1000 + lifetime.millis, &mut frame);
        let words: Vec<_> = Arguments::of(&frame).map(String::from_utf8_lossy).collect();
        assert_eq!((words.join(" ").as_str(), lifetime.millis), (expected, millis));
        let mut decoder = Decoder::default();
        let decoded = decoder.decode(&frame, &Limits::default());
        assert!(matches!(decoded, Decoded::Request { consumed, .. } if consumed == frame.len()), "{line}");
    }

    #[test]
    fn a_time_to_live_becomes_the_time_of_expiry() {
        check("expire k 5", Some(("PEXPIREAT k 6000", 5000)));
        check("pexpire k 5 GT", Some(("PEXPIREAT k 1005 GT", 5)));
        check("setex k 5 v", Some(("SET k v PXAT 6000", 5000)));
        check("psetex k 5 v", Some(("SET k v PXAT 1005", 5)));
        check("set k v nx ex 5 get", Some(("set k v nx PXAT 6000 get", 5000)));
        check("set k ex PX 5", Some(("set k ex PXAT 1005", 5)));
        check("getex k EX 5", Some(("getex k PXAT 6000", 5000)));
        check("restore k 5 x replace", Some(("restore k 1005 x replace ABSTTL", 5)));
    }

    #[test]
    fn requests_without_a_valid_expiry_are_unchanged() {
        for line in [
            "set k v",
            "set k v exat 5",
            "set k v px",
            "set k v ex 0",
            "set k v ex -5",
            "set k v ex 05",
            "set k v ex 9223372036854775807",
            "expire k -1",
            "expireat k 5",
            "getex k persist",
            "getex k",
            "restore k 0 x",
            "restore k 5 x replace absttl",
            "get k",
        ] {
            check(line, None);
        }
    }
}
