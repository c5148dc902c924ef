//! `DYNO_WRITE_PAUSE <id> <datacenter> <rack> <token> <milliseconds> <step> [scope]`. The reply is a `PauseStatus`.

use std::borrow::Cow;
use std::time::Duration;

use dynomite_ring::Place;

use super::{Words, next, next_place, place_words, word};
use crate::write_pause::{PauseScope, PauseStep};

/// A pause of writes, for the node at this place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseCall {
    /// An id is never 0.
    pub id: u64,
    pub place: Place,
    pub scope: PauseScope,
    pub limit: Duration,
}

impl PauseCall {
    pub fn encode(&self, step: PauseStep) -> Words<'static> {
        let head = [word("DYNO_WRITE_PAUSE"), word(self.id)].into_iter().chain(place_words(&self.place));
        head.chain([word(self.limit.as_millis()), word(step.name())])
            .chain(self.scope.bytes().map(Cow::Owned))
            .collect()
    }

    /// Parses the arguments after the command's name.
    pub fn parse<'a>(mut arguments: impl Iterator<Item = &'a [u8]>) -> Option<(PauseCall, PauseStep)> {
        let (id, place) = (next(&mut arguments).filter(|id| *id != 0)?, next_place(&mut arguments)?);
        let limit = Duration::from_millis(next(&mut arguments)?);
        let step = PauseStep::parse(std::str::from_utf8(arguments.next()?).ok()?)?;
        let scope = arguments.next().map_or(Some(PauseScope::All), PauseScope::parse)?;
        Some((PauseCall { id, place, scope, limit }, step))
    }
}
