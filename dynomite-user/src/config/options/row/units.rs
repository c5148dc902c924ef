//! Numbers with units: `64MB`, `1Gi`, `1.5s`, `1h30m`. Results may exceed the range of an option, which the row checks.

use dynomite_base::ValueError;
use jiff::{Span, SpanRelativeTo};

/// Parses a number without a unit. Underscores may group its digits.
pub fn count(text: &str) -> Result<u128, ValueError> {
    let digits = text.replace('_', "");
    match text.starts_with(|c: char| c.is_ascii_digit()) && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Ok(digits.parse().unwrap_or(u128::MAX)),
        false => Err(ValueError::of("is not a number")),
    }
}

/// Parses a number of bytes. All units are powers of 1024, as `kb`, `mb` and `gb` are in Redis.
pub fn bytes(text: &str) -> Result<u128, ValueError> {
    let Some((number, unit)) = split_unit(text) else { return count(text) };
    let shift = match unit.to_ascii_lowercase().as_str() {
        "b" => return count(number),
        "kb" | "ki" | "kib" => 10,
        "mb" | "mi" | "mib" => 20,
        "gb" | "gi" | "gib" => 30,
        "tb" | "ti" | "tib" => 40,
        short @ ("k" | "m" | "g" | "t") => {
            return Err(ValueError::of(format!(
                "has the unit '{unit}', which is a power of 1000 in some programs and of 1024 in others: write \
                 '{number}{short}b' for 1024, or the number of bytes"
            )));
        }
        _ => return Err(ValueError::of("is not a number with one of the units kb, mb, gb, tb")),
    };
    let number: f64 = number.replace('_', "").parse().map_err(|_| ValueError::of("is not a number"))?;
    Ok((number * (1_u64 << shift) as f64).ceil() as u128)
}

pub fn milliseconds(text: &str) -> Result<u128, ValueError> {
    time(text, 1_000_000, "milliseconds")
}

pub fn seconds(text: &str) -> Result<u128, ValueError> {
    time(text, 1_000_000_000, "seconds")
}

fn time(text: &str, unit_nanos: u128, unit_name: &str) -> Result<u128, ValueError> {
    if split_unit(text).is_none() {
        return count(text);
    }
    // A comma may be a decimal point or group thousands.
    let span = text.to_ascii_lowercase().replace('_', "").parse::<Span>().ok().filter(|_| !text.contains(','));
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    match duration.and_then(|duration| u128::try_from(duration.as_nanos()).ok()) {
        Some(nanos) if nanos.is_multiple_of(unit_nanos) => Ok(nanos / unit_nanos),
        Some(_) => Err(ValueError::of(format!("is not a whole number of {unit_name}"))),
        None => Err(ValueError::of("is not a number with one of the units ms, s, m, h, d")),
    }
}

/// `None`: the text does not start with a digit, or has no letter.
fn split_unit(text: &str) -> Option<(&str, &str)> {
    let at = text.find(char::is_alphabetic).filter(|_| text.starts_with(|c: char| c.is_ascii_digit()))?;
    Some((text[..at].trim_end(), &text[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An error is given by its start.
    fn check(parse: fn(&str) -> Result<u128, ValueError>, cases: &[(&str, Result<u128, &str>)]) {
        for (text, wanted) in cases {
            match (parse(text), wanted) {
                (Ok(number), Ok(wanted)) => assert_eq!(number, *wanted, "{text}"),
                (Err(ValueError::Of(why)), Err(wanted)) => assert!(why.starts_with(wanted), "{text}: {why}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }

    #[test]
    fn sizes() {
        check(bytes, &[("512", Ok(512)), ("512B", Ok(512)), ("1_024", Ok(1024)), ("2kb", Ok(2048))]);
        check(bytes, &[("64MB", Ok(64 << 20)), ("64 MiB", Ok(64 << 20)), ("1Gi", Ok(1 << 30)), ("1.5gb", Ok(3 << 29))]);
        check(bytes, &[("64M", Err("has the unit 'M'")), ("5s", Err("is not a number with one of the units kb"))]);
        for text in ["1.5", "1,5gb", "1.5b", "-1kb", "mb", "1e3", ""] {
            check(bytes, &[(text, Err("is not a number"))]);
        }
    }

    #[test]
    fn times() {
        check(milliseconds, &[("250", Ok(250)), ("250ms", Ok(250)), ("1.5s", Ok(1500)), ("5 S", Ok(5000))]);
        check(milliseconds, &[("3h", Ok(10_800_000)), ("1h30m0s", Ok(5_400_000)), ("1d", Ok(86_400_000))]);
        check(milliseconds, &[("2147483647ms", Ok(2_147_483_647)), ("0s", Ok(0)), ("007s", Ok(7000))]);
        check(milliseconds, &[("0.5ms", Err("is not a whole number of milliseconds"))]);
        check(seconds, &[("10", Ok(10)), ("5min", Ok(300)), ("1.5s", Err("is not a whole number of seconds"))]);
        for text in ["1.5", "1,000ms", "5s ago", "-5s", "1 month", "2kb", "s"] {
            check(milliseconds, &[(text, Err("is not a number"))]);
        }
    }
}
