//! Parses the text of a token in the same way as every other node of the cluster.
//! Owns: the rules. Knows nothing of: which node a token belongs to.

use dynomite_base::ValueError;
use dynomite_common::token::Token;

/// More digits than any valid token has. A longer text is a mistake.
const DIGITS_MAX: usize = 1000;

/// A token as it was written in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenText {
    pub token: Token,
    /// The text is a number from 0 to 4294967295. Other texts are accepted too, with surprising results; the
    /// configuration check warns about them.
    pub plain: bool,
}

/// The text is empty or much too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoToken;

/// Parses one token.
///
/// The digits are read in groups of ten, from the end. A group that contains anything else counts as 0, and the groups
/// are joined with a factor of 9^9 modulo 2^32. This matters only beyond ten digits, but all nodes must agree there. A
/// token with a minus sign lies above all others in C Dynomite, whatever its digits: here it is the largest token.
pub fn parse(text: &str) -> Result<TokenText, NoToken> {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    if digits.is_empty() || digits.len() > DIGITS_MAX {
        return Err(NoToken);
    }
    if text.starts_with('-') {
        return Ok(TokenText { token: Token(u32::MAX), plain: false });
    }
    const GROUP: usize = 10;
    let (first, rest) = digits.split_at(match digits.len() % GROUP {
        0 => GROUP,
        n => n,
    });
    let join = |value: u32, group: &[u8]| value.wrapping_mul(0x1717_9149).wrapping_add(read_group(group));
    let value = rest.chunks(GROUP).fold(read_group(first), join);
    Ok(TokenText {
        token: Token(value),
        plain: text.parse::<u32>().is_ok_and(|plain| plain == value) && !text.starts_with('+'),
    })
}

/// Parses a list of tokens, `"1,200,3000"`, in the order in which other nodes number them: the last one in the text
/// comes first, and it is the only one that gossip and C Dynomite nodes know.
pub fn parse_list(text: &str) -> Result<Vec<TokenText>, NoToken> {
    text.rsplit(',').map(parse).collect()
}

/// At most ten bytes, modulo 2^32.
fn read_group(group: &[u8]) -> u32 {
    if !group.iter().all(u8::is_ascii_digit) {
        return 0;
    }
    group.iter().fold(0_u32, |value, digit| value.wrapping_mul(10).wrapping_add(u32::from(digit - b'0')))
}

/// Parses `1,200,3000`. Rejects texts that other nodes of a cluster would read as a different number.
pub fn tokens_of(text: &str) -> Result<Vec<Token>, ValueError> {
    let list = parse_list(text).map_err(|_| ValueError::of("has an invalid value"))?;
    if let Some(odd) = text.split(',').find(|text| !parse(text).is_ok_and(|token| token.plain)) {
        return Err(ValueError::of(format!(
            "has an invalid value: the token '{odd}' is not a number from 0 to {}",
            u32::MAX
        )));
    }
    Ok(list.into_iter().map(|token| token.token).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, token: u32, plain: bool) {
        assert_eq!(parse(text), Ok(TokenText { token: Token(token), plain }), "{text}");
    }

    #[test]
    fn plain_tokens() {
        check("0", 0, true);
        check("7", 7, true);
        check("1383429731", 1_383_429_731, true);
        check("4294967295", u32::MAX, true);
    }

    #[test]
    fn tokens_that_wrap() {
        check("4294967296", 0, false);
        check("9999999999", 1_410_065_407, false);
        check("12345678901", 2_733_099_390, false);
        check("123456789012345678901", 3_042_642_723, false);
    }

    #[test]
    fn invalid_tokens_are_rejected() {
        check("12a", 0, false);
        check(" 5", 0, false);
        check("+5", 0, false);
        check("00000000005", 5, true);
        check("x0000000005", 5, false);
        check("-5", u32::MAX, false);
        check("-0", u32::MAX, false);
        for text in ["", "-", &"1".repeat(1001)] {
            assert_eq!(parse(text), Err(NoToken), "{text}");
        }
    }

    #[test]
    fn a_list_starts_with_the_last_one_written() {
        let tokens = |text| parse_list(text).map(|list| list.iter().map(|text| text.token.0).collect::<Vec<_>>());
        assert_eq!(tokens("1,200,3000"), Ok(vec![3000, 200, 1]));
        assert_eq!(tokens("9"), Ok(vec![9]));
        assert_eq!(tokens("1,,3"), Err(NoToken));
        assert_eq!(tokens(""), Err(NoToken));
    }
}
