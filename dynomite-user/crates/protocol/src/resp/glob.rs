//! Patterns of KEYS and COMMAND LIST: `*`, `?`, `[a-z]`, `[^a]`, and `\` to quote a character.

/// Returns true if the pattern matches the whole `text`. The time is limited by the product of both lengths, because
/// only the last star is retried.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // Where to retry: the pattern after the last star, and the text at which it was tried.
    let mut back: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            back = Some((pattern, text));
            continue;
        }
        match (text.split_first(), one(pattern)) {
            (None, _) if pattern.is_empty() => return true,
            (Some((&byte, behind)), Some((fits, rest))) if fits.fits(byte) => (pattern, text) = (rest, behind),
            _ => match back {
                Some((after, [_, behind @ ..])) => {
                    (pattern, text) = (after, behind);
                    back = Some((after, behind));
                }
                _ => return false,
            },
        }
    }
}

/// A pattern for a single byte.
enum BytePattern<'a> {
    Any,
    Byte(u8),
    /// The content of brackets.
    Class {
        set: &'a [u8],
        negated: bool,
    },
}

impl BytePattern<'_> {
    fn fits(&self, byte: u8) -> bool {
        match *self {
            BytePattern::Any => true,
            BytePattern::Byte(expected) => byte == expected,
            BytePattern::Class { mut set, negated } => {
                let mut found = false;
                loop {
                    set = match set {
                        [] => return found != negated,
                        [b'\\', escaped, rest @ ..] => {
                            found |= byte == *escaped;
                            rest
                        }
                        [from, b'-', to, rest @ ..] => {
                            found |= (*from.min(to)..=*from.max(to)).contains(&byte);
                            rest
                        }
                        [one, rest @ ..] => {
                            found |= byte == *one;
                            rest
                        }
                    };
                }
            }
        }
    }
}

/// Splits off the first element of a pattern, which must not be a star.
fn one(pattern: &[u8]) -> Option<(BytePattern<'_>, &[u8])> {
    Some(match pattern {
        [] => return None,
        [b'?', rest @ ..] => (BytePattern::Any, rest),
        [b'\\', escaped, rest @ ..] => (BytePattern::Byte(*escaped), rest),
        [b'[', inside @ ..] => {
            let (negated, inside) = match inside {
                [b'^', inside @ ..] => (true, inside),
                inside => (false, inside),
            };
            // A bracket that is not closed extends to the end.
            let mut end = 0;
            while end < inside.len() && inside[end] != b']' {
                end += if inside[end] == b'\\' { 2 } else { 1 };
            }
            let end = end.min(inside.len());
            (BytePattern::Class { set: &inside[..end], negated }, inside.get(end + 1..).unwrap_or_default())
        }
        [byte, rest @ ..] => (BytePattern::Byte(*byte), rest),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, fitting: &[&str], others: &[&str]) {
        for (texts, expected) in [(fitting, true), (others, false)] {
            for text in texts {
                assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text:?}");
            }
        }
    }

    #[test]
    fn patterns() {
        check("", &[""], &["a"]);
        check("abc", &["abc"], &["ab", "abcd", "", "abd"]);
        check("a*c", &["ac", "abc", "acbc"], &["ab", "bac", "aca"]);
        check("*", &["", "a", "abc"], &[]);
        check("**a*", &["a", "bab"], &["", "b"]);
        check("h?llo", &["hello", "h?llo"], &["hllo", "heello"]);
        check("h[ae]llo", &["hello", "hallo"], &["hillo", "hllo"]);
        check("h[^e]llo", &["hallo"], &["hello"]);
        check("[a-c]1", &["a1", "c1"], &["d1", "-1"]);
        check("[c-a]", &["b"], &["d"]);
        check("[\\]a]", &["]", "a"], &["\\"]);
        check("\\*a", &["*a"], &["ba", "\\a"]);
        check("[ab", &["a", "b"], &["[", "c"]);
        check("a\\", &["a\\"], &["a"]);
    }

    #[test]
    fn patterns_with_many_stars_match_quickly() {
        let text = b"a".repeat(20_000);
        assert!(!matches(b"*a*a*a*a*a*a*a*a*b", &text));
    }
}
