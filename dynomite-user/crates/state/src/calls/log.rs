//! `DYNO_LOG <pause> <verb> <number>`: the steps by which a cluster changes to the log during that pause of writes.
//! The reply is an empty string, or the reason why the callee does not take the step.

use super::{Words, next, word};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCall {
    /// Asks whether the callee is ready with the ring of this fingerprint. The pause then also waits for its blocked clients.
    Ask(u64),
    /// No write is in progress. The callee is asked the same again, and closes its fence.
    Prepare(u64),
    /// All members are prepared. The callee begins the log of this generation.
    Begin(u64),
}

impl LogCall {
    pub fn encode(self, pause: u64) -> Words<'static> {
        let (verb, number) = match self {
            LogCall::Ask(ring) => ("ask", ring),
            LogCall::Prepare(ring) => ("prepare", ring),
            LogCall::Begin(generation) => ("begin", generation),
        };
        vec![word("DYNO_LOG"), word(pause), word(verb), word(number)]
    }

    /// Parses the arguments after the command's name. Returns the id of the pause, too.
    pub fn parse<'a>(mut arguments: impl Iterator<Item = &'a [u8]>) -> Option<(u64, LogCall)> {
        let (pause, verb, number) = (next(&mut arguments)?, arguments.next()?, next(&mut arguments)?);
        let call = match verb {
            b"ask" => LogCall::Ask(number),
            b"prepare" => LogCall::Prepare(number),
            b"begin" => LogCall::Begin(number),
            _ => return None,
        };
        Some((pause, call))
    }
}
