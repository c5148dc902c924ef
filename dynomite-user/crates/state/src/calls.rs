//! The calls between nodes. Each travels as a RESP command on a peer link, and has its encoding next to its parser.
//! The words are part of the peer protocol, so they never change.

mod hints;
mod log;
mod pause;
mod sentinels;
mod transfer;

use std::borrow::Cow;
use std::str::FromStr;

use dynomite_ring::{Place, Token};

pub use hints::{HintsCall, StaleReplica};
pub use log::LogCall;
pub use pause::PauseCall;
pub use sentinels::SentinelsCall;
pub use transfer::{TransferCall, TransferChanges, TransferStatus};

/// The arguments of a command or the elements of a reply.
pub type Words<'a> = Vec<Cow<'a, [u8]>>;

fn word<'a>(value: impl ToString) -> Cow<'a, [u8]> {
    Cow::Owned(value.to_string().into_bytes())
}

fn parsed<T: FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

fn next<'a, T: FromStr>(arguments: &mut impl Iterator<Item = &'a [u8]>) -> Option<T> {
    parsed(arguments.next()?)
}

fn place_words<'a>(place: &Place) -> [Cow<'a, [u8]>; 3] {
    [word(&place.datacenter), word(&place.rack), word(place.token.0)]
}

fn next_place<'a>(arguments: &mut impl Iterator<Item = &'a [u8]>) -> Option<Place> {
    Some(Place { datacenter: next(arguments)?, rack: next(arguments)?, token: Token(next(arguments)?) })
}

#[cfg(test)]
mod tests;
