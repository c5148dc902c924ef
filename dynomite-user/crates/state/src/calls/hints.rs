//! `DYNO_HINTS <datacenter> <rack> <token> <verb> …`: calls about the hints for the replica at that place.

use std::borrow::Cow;

use dynomite_protocol::Key;
use dynomite_ring::{Place, Token};

use super::{Words, next, next_place, parsed, place_words, word};
use crate::hints::{Backlog, MissedAt, UnknownCause};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HintsCall<'a> {
    /// Asks for the replica's backlog and at most this number of its keys.
    List(usize),
    /// Asks which replicas have missed writes of these keys.
    Behind(Vec<&'a [u8]>),
    /// The replica has these keys now. The call has an effect only while that write pause is on.
    Remove { pause: u64, keys: Vec<&'a [u8]> },
    /// The replica has all keys now, under the same condition.
    RemoveAll { pause: u64 },
    /// The replica was compared after it had missed writes of unknown keys at this time.
    Compared(u64),
    /// The caller stops, and has no file for these records of `hint_log`.
    Keep(&'a [u8]),
    /// The caller has hints for the callee.
    Offer,
    /// Asks whether the callee has a link to the replica.
    Reaches,
    /// The connection copies keys. The reply is 1 if it may do so although clients do not read the callee.
    Source,
    /// The reply is 0 if a member that is away may have hints for the callee.
    Confirmed,
    /// The replica was away. It copies what it has missed, and is not read until then.
    CatchesUp,
}

/// A replica in the reply to `HintsCall::Behind`, and when it missed a write of each key.
pub type StaleReplica = (Place, Vec<MissedAt>);

impl<'a> HintsCall<'a> {
    pub fn encode(&self, place: &Place) -> Words<'a> {
        let (verb, number, rest): (_, _, &[&[u8]]) = match self {
            HintsCall::List(count) => ("list", Some(*count as u64), &[]),
            HintsCall::Behind(keys) => ("behind", None, keys),
            HintsCall::Remove { pause, keys } => ("remove", Some(*pause), keys),
            HintsCall::RemoveAll { pause } => ("remove_all", Some(*pause), &[]),
            HintsCall::Compared(at) => ("compared", Some(*at), &[]),
            HintsCall::Keep(records) => ("keep", None, std::slice::from_ref(records)),
            HintsCall::Offer => ("offer", None, &[]),
            HintsCall::Reaches => ("reaches", None, &[]),
            HintsCall::Source => ("source", None, &[]),
            HintsCall::Confirmed => ("confirmed", None, &[]),
            HintsCall::CatchesUp => ("catches_up", None, &[]),
        };
        let head = [word("DYNO_HINTS")].into_iter().chain(place_words(place)).chain([word(verb)]);
        head.chain(number.map(word)).chain(rest.iter().copied().map(Cow::Borrowed)).collect()
    }

    /// Parses the arguments after the command's name.
    pub fn parse(mut arguments: impl Iterator<Item = &'a [u8]>) -> Option<(Place, HintsCall<'a>)> {
        let place = next_place(&mut arguments)?;
        let call = match arguments.next()? {
            b"list" => HintsCall::List(next(&mut arguments)?),
            b"behind" => HintsCall::Behind(arguments.collect()),
            b"remove" => HintsCall::Remove { pause: next(&mut arguments)?, keys: arguments.collect() },
            b"remove_all" => HintsCall::RemoveAll { pause: next(&mut arguments)? },
            b"compared" => HintsCall::Compared(next(&mut arguments)?),
            b"keep" => HintsCall::Keep(arguments.next()?),
            b"offer" => HintsCall::Offer,
            b"reaches" => HintsCall::Reaches,
            b"source" => HintsCall::Source,
            b"confirmed" => HintsCall::Confirmed,
            b"catches_up" => HintsCall::CatchesUp,
            _ => return None,
        };
        Some((place, call))
    }

    /// Encodes the reply to `List`: five numbers, then the keys.
    pub fn encode_list(backlog: &Backlog, keys: &'a [Key]) -> Words<'a> {
        let Backlog { keys: count, bytes, since, unknown_at, cause } = *backlog;
        let numbers = [count as u64, bytes as u64, since, unknown_at, cause.map_or(0, |cause| cause as u64)];
        numbers.into_iter().map(word).chain(keys.iter().map(|key| Cow::Borrowed(&**key))).collect()
    }

    pub fn parse_list(reply: Vec<Vec<u8>>) -> Option<(Backlog, Vec<Key>)> {
        let mut words = reply.into_iter();
        let mut number = || parsed::<u64>(&words.next()?);
        let (keys, bytes, since, unknown_at, cause) = (number()?, number()?, number()?, number()?, number()?);
        let causes = [UnknownCause::LostHints, UnknownCause::LostData, UnknownCause::MissedWrites];
        let cause = causes.into_iter().find(|known| *known as u64 == cause);
        let backlog = Backlog { keys: keys as usize, bytes: bytes as usize, since, unknown_at, cause };
        Some((backlog, words.map(Vec::into_boxed_slice).collect()))
    }

    /// Encodes the reply to `Behind`: for each replica its place, and one word with all its times.
    pub fn encode_behind(replicas: &[StaleReplica]) -> Words<'a> {
        let words = |(place, times): &StaleReplica| {
            place_words(place).into_iter().chain([times.iter().flat_map(|at| at.to_bytes()).collect()])
        };
        replicas.iter().flat_map(words).collect()
    }

    pub fn parse_behind(reply: &[Vec<u8>]) -> Option<Vec<StaleReplica>> {
        let replica = |[datacenter, rack, token, times]: &[Vec<u8>; 4]| {
            let place = Place { datacenter: parsed(datacenter)?, rack: parsed(rack)?, token: Token(parsed(token)?) };
            Some((place, times.as_chunks().0.iter().copied().map(MissedAt::from_bytes).collect()))
        };
        reply.as_chunks().0.iter().map(replica).collect()
    }
}
