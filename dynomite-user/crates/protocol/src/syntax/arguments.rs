//! Iterates over the arguments of a canonical frame.
//! Owns: a position in the frame. The decoder has checked the frame before. An invalid frame ends the iteration early;
//! it never panics.

use super::head::{ValueHead, number};

#[derive(Clone, Debug)]
pub struct Arguments<'a> {
    frame: &'a [u8],
    at: usize,
}

impl<'a> Arguments<'a> {
    #[inline]
    pub fn of(frame: &'a [u8]) -> Arguments<'a> {
        let at = match number(frame, 1) {
            ValueHead::Number { next, .. } => next,
            _ => frame.len(),
        };
        Arguments { frame, at }
    }
}

impl<'a> Iterator for Arguments<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match number(self.frame, self.at + 1) {
            ValueHead::Number { value, next } => {
                let end = next.checked_add(usize::try_from(value).ok()?)?;
                let argument = self.frame.get(next..end)?;
                self.at = end + 2;
                Some(argument)
            }
            _ => None,
        }
    }
}
