//! Compares replies that may differ in their bytes and still agree: arrays with an element for each key, compared key
//! by key; sets, whose members come in any order; times to live, which decrease while the replicas answer.
//! Owns: how the replies of a command are compared. Knows nothing of: racks, consistency levels.

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::resp3::Shape;
use dynomite_protocol::{Across, Command, Flags};
use smallvec::SmallVec;

use crate::coordinator::run::gather::Comparison;

/// Returns how replies to a command are compared.
pub(crate) fn comparison_of(command: &Command) -> Comparison {
    match command.shape {
        _ if command.across == Across::Array => Comparison::PerElement,
        Shape::Set => Comparison::Alike(same_elements),
        _ if command.has(Flags::SECONDS) => Comparison::Alike(same_time::<1>),
        _ if command.has(Flags::MILLISECONDS) => Comparison::Alike(same_time::<1000>),
        _ => Comparison::Whole,
    }
}

/// Returns true if two times differ by `TOLERANCE` at most. Negative numbers mean that there is no time.
fn same_time<const TOLERANCE: u64>(one: &[u8], other: &[u8]) -> bool {
    let time = |reply: &[u8]| match reply.strip_prefix(b":") {
        Some(digits) => std::str::from_utf8(digits.trim_ascii_end()).ok()?.parse::<u64>().ok(),
        None => None,
    };
    matches!((time(one), time(other)), (Some(one), Some(other)) if one.abs_diff(other) <= TOLERANCE)
}

/// Joins arrays element by element: each element is the one that at least `quorum` replies agree on. Without such a
/// majority it is that of the first reply, or with `safe` the result is `None`. `None` also if the replies are not flat
/// arrays of one length.
pub fn majority(answers: &[&[u8]], quorum: usize, safe: bool) -> Option<Vec<u8>> {
    let (first, others) = answers.split_first()?;
    let mut elements: SmallVec<ScalarElements<'_>, 8> = SmallVec::new();
    for answer in answers {
        elements.push(ScalarElements::of(answer)?);
    }
    let count = elements[0].left;
    if others.is_empty() && quorum > 1 && safe || elements.iter().any(|other| other.left != count) {
        return None;
    }
    let mut joined = Vec::with_capacity(first.len());
    encode::array_head(count, &mut joined);
    for _ in 0..count {
        let mut here: SmallVec<&[u8], 8> = SmallVec::new();
        for answer in &mut elements {
            here.push(answer.next()?);
        }
        let agreed = here.iter().find(|one| here.iter().filter(|other| other == one).count() >= quorum);
        match agreed {
            Some(element) => joined.extend_from_slice(element),
            None if safe => return None,
            None => joined.extend_from_slice(here[0]),
        }
    }
    elements.iter().all(|answer| answer.rest.is_empty()).then_some(joined)
}

/// Returns true if two arrays have the same elements in any order.
pub(crate) fn same_elements(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let sorted = |frame| {
        let mut elements = ScalarElements::of(frame)?;
        let mut sorted = Vec::with_capacity(elements.left);
        for _ in 0..elements.left {
            sorted.push(elements.next()?);
        }
        sorted.sort_unstable();
        Some(sorted)
    };
    sorted(one).is_some_and(|one| Some(one) == sorted(other))
}

/// The elements of an array of bulk strings, nulls, numbers, statuses and errors.
struct ScalarElements<'a> {
    left: usize,
    rest: &'a [u8],
}

impl<'a> ScalarElements<'a> {
    fn of(frame: &'a [u8]) -> Option<ScalarElements<'a>> {
        let (head, rest) = line(frame.strip_prefix(b"*")?)?;
        let left = number(head)?;
        // Every element has at least three bytes.
        (left <= rest.len() / 3).then_some(ScalarElements { left, rest })
    }

    fn next(&mut self) -> Option<&'a [u8]> {
        let (head, behind) = line(self.rest)?;
        let len = match head.first()? {
            b'$' if head != b"$-1" => self.rest.len() - behind.len() + number(&head[1..])?.checked_add(2)?,
            b'$' | b':' | b'+' | b'-' | b'_' | b',' | b'#' => self.rest.len() - behind.len(),
            _ => return None,
        };
        let (element, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(element)
    }
}

fn line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memchr(b'\r', bytes)?;
    Some((&bytes[..end], bytes.get(end + 2..)?))
}

fn number(digits: &[u8]) -> Option<usize> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses `a,b,-` as an array of strings, with `-` for null. `x` alone is a reply that is not an array.
    fn array(text: &str) -> Vec<u8> {
        if text == "x" {
            return b"$1\r\nx\r\n".to_vec();
        }
        let mut frame = Vec::new();
        let elements: Vec<_> = text.split(',').filter(|element| !element.is_empty()).collect();
        encode::array_head(elements.len(), &mut frame);
        for element in elements {
            match element {
                "-" => frame.extend_from_slice(b"$-1\r\n"),
                element => encode::bulk(element.as_bytes(), &mut frame),
            }
        }
        frame
    }

    fn check(quorum: usize, answers: &str, any: Option<&str>, safe: Option<&str>) {
        let frames: Vec<_> = answers.split_whitespace().map(array).collect();
        let frames: Vec<&[u8]> = frames.iter().map(Vec::as_slice).collect();
        assert_eq!(majority(&frames, quorum, false), any.map(array), "{answers}");
        assert_eq!(majority(&frames, quorum, true), safe.map(array), "{answers}, safe");
    }

    #[test]
    fn each_element_has_its_own_majority() {
        check(2, "a,b,c x,b,c a,y,c", Some("a,b,c"), Some("a,b,c"));
        check(2, "a,-,c -,-,c a,y,-", Some("a,-,c"), Some("a,-,c"));
        check(2, "a b c", Some("a"), None);
        check(2, "a,k b,k c,k", Some("a,k"), None);
        check(2, "a,k b,k", Some("a,k"), None);
        check(2, "a,k", Some("a,k"), None);
        check(1, "a,k", Some("a,k"), Some("a,k"));
    }

    #[test]
    fn sets_are_the_same_in_any_order() {
        let same = |one: &str, other: &str| same_elements(&array(one), &array(other));
        assert!(same("a,b,cc,-", "cc,a,-,b"));
        assert!(same("", ""));
        assert!(!same("a,b", "a,a"));
        assert!(!same("a,b", "a,c"));
        assert!(!same("a,b", "a"));
        assert!(!same("x", "x"), "no array");
        assert!(!same_elements(b"*1\r\n*1\r\n:1\r\n", b"*1\r\n*1\r\n:1\r\n"), "nested");
    }

    #[test]
    fn times_may_differ_by_a_second() {
        let same = |one: &str, other: &str| {
            same_time::<1>(format!(":{one}\r\n").as_bytes(), format!(":{other}\r\n").as_bytes())
        };
        assert!(same("10", "11") && same("1", "0") && same("10", "10"));
        assert!(!same("10", "12") && !same("0", "-1") && !same("-1", "-2"));
        assert!(!same_time::<1>(b"-LOADING\r\n", b"-LOADING\r\n"));
    }

    #[test]
    fn incomparable_data_is_not_compared() {
        check(2, "a,b a", None, None);
        check(2, "a,b x", None, None);
        check(1, "x", None, None);
        assert_eq!(majority(&[], 1, false), None);
        for nested in [
            &b"*1\r\n*1\r\n:1\r\n"[..],
            b"*2\r\n:1\r\n",
            b"*9999999999\r\n",
            b"*-1\r\n",
            b"*1\r\n$99999999999999999999\r\n",
        ] {
            assert_eq!(majority(&[nested], 1, false), None, "{}", nested.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn nothing_panics(answers in prop::collection::vec(prop::collection::vec(prop::sample::select(&b"*$-1203\r\n:+a"[..]), 0..30), 0..4)) {
            let answers: Vec<&[u8]> = answers.iter().map(Vec::as_slice).collect();
            majority(&answers, 2, false);
            answers.iter().for_each(|answer| _ = same_elements(answer, answers[0]));
        }
    }
}
