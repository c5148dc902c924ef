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
