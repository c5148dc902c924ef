//! Reads the elements of an array in a reply.

use super::head::{ValueHead, number};
use super::scan::ReplyScanner;
use crate::reply::Scanned;

/// Iterates over the elements of an array.
pub(crate) struct Elements<'a> {
    pub count: usize,
    pub rest: &'a [u8],
}

impl<'a> Elements<'a> {
    pub fn of(reply: &'a [u8]) -> Option<Elements<'a>> {
        match (reply.first()?, number(reply, 1)) {
            (b'*', ValueHead::Number { value, next }) => {
                Some(Elements { count: usize::try_from(value).ok()?, rest: &reply[next..] })
            }
            _ => None,
        }
    }

    pub fn next(&mut self) -> Option<&'a [u8]> {
        let Scanned::Reply { len, .. } = ReplyScanner::default().scan(self.rest) else { return None };
        let (element, rest) = self.rest.split_at(len);
        self.rest = rest;
        Some(element)
    }
}

/// Returns the elements of an array, and none for any other reply.
pub(crate) fn list(reply: &[u8]) -> Vec<&[u8]> {
    let Some(mut elements) = Elements::of(reply) else { return Vec::new() };
    (0..elements.count).map_while(|_| elements.next()).collect()
}

pub(crate) fn integer(reply: &[u8]) -> Option<i64> {
    match (reply.first(), number(reply, 1)) {
        (Some(b':'), ValueHead::Number { value, .. }) => Some(value),
        _ => None,
    }
}

pub(crate) fn bulk(reply: &[u8]) -> Option<&[u8]> {
    match (reply.first(), number(reply, 1)) {
        (Some(b'$'), ValueHead::Number { value, next }) => reply[next..].get(..usize::try_from(value).ok()?),
        _ => None,
    }
}

/// Returns the text of a bulk string or a status, and nothing for any other reply.
pub(crate) fn text(reply: &[u8]) -> &str {
    let bytes = bulk(reply).or_else(|| reply.strip_prefix(b"+").map(<[u8]>::trim_ascii_end));
    bytes.and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or_default()
}
