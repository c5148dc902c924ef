//! `DYNO_TRANSFER <id> <verb> …`: the calls of a range transfer. Every reply is an array, which is empty unless a verb says otherwise.

use std::borrow::Cow;

use dynomite_base::HostPort;
use dynomite_ring::{Token, tokens_of};

use super::{Words, next, parsed, word};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferCall {
    /// The driver at this address begins to copy keys, and will have the tokens `new` instead of `old`. `ring` is the fingerprint
    /// of its ring.
    Begin { ring: u64, driver: HostPort, old: Vec<Token>, new: Vec<Token> },
    /// The reply is a `TransferChanges`.
    Changes,
    /// Requests for the moving keys wait from now on.
    Fence,
    /// Requests for the moving keys go on.
    Open,
    /// The call fails if the callee no longer takes part.
    Check,
    /// The driver will not come back.
    Abandon,
    /// The transfer is over, or was given up before the switch.
    End,
    /// The reply is a `TransferStatus`.
    Status,
}

const VERBS: [(&str, TransferCall); 7] = [
    ("changes", TransferCall::Changes),
    ("fence", TransferCall::Fence),
    ("open", TransferCall::Open),
    ("check", TransferCall::Check),
    ("abandon", TransferCall::Abandon),
    ("end", TransferCall::End),
    ("status", TransferCall::Status),
];
/// The word for an empty list of tokens.
const NO_TOKENS: &str = "-";

impl TransferCall {
    pub fn encode(&self, id: u64) -> Words<'static> {
        let mut words = vec![word("DYNO_TRANSFER"), word(id)];
        let list = |tokens: &[Token]| match tokens {
            [] => word(NO_TOKENS),
            _ => word(tokens.iter().map(|token| token.0.to_string()).collect::<Vec<_>>().join(",")),
        };
        if let TransferCall::Begin { ring, driver, old, new } = self {
            words.extend([word("begin"), word(ring), word(&driver.host), word(driver.port), list(old), list(new)]);
        }
        words.extend(VERBS.iter().filter(|(_, call)| call == self).map(|(verb, _)| word(verb)));
        words
    }

    /// Parses the arguments after the command's name. Returns the id of the transfer, too.
    pub fn parse<'a>(mut arguments: impl Iterator<Item = &'a [u8]>) -> Option<(u64, TransferCall)> {
        let (id, verb) = (next(&mut arguments)?, arguments.next()?);
        let list = |text: String| if text == NO_TOKENS { Some(Vec::new()) } else { tokens_of(&text).ok() };
        let call = match verb {
            b"begin" => TransferCall::Begin {
                ring: next(&mut arguments)?,
                driver: HostPort { host: next(&mut arguments)?, port: next(&mut arguments)? },
                old: list(next(&mut arguments)?)?,
                new: list(next(&mut arguments)?)?,
            },
            _ => VERBS.into_iter().find(|(known, _)| known.as_bytes() == verb)?.1,
        };
        arguments.next().is_none().then_some((id, call))
    }
}

pub struct TransferChanges {
    /// The callee has read the reports of its datastore so many times.
    pub polls: u64,
    /// Some of the moving keys that have changed.
    pub keys: Vec<Vec<u8>>,
}

impl TransferChanges {
    pub fn encode(self) -> Words<'static> {
        [word(self.polls)].into_iter().chain(self.keys.into_iter().map(Cow::Owned)).collect()
    }

    pub fn parse(reply: Vec<Vec<u8>>) -> TransferChanges {
        TransferChanges { polls: number(&reply, 0), keys: reply.into_iter().skip(1).collect() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferStatus {
    /// The fingerprint of the ring that the callee uses; 0: not known.
    pub ring: u64,
    pub is_driver: bool,
    pub reaches_all: bool,
}

impl TransferStatus {
    pub fn encode(self) -> Words<'static> {
        [self.ring, self.is_driver.into(), self.reaches_all.into()].map(word).to_vec()
    }

    pub fn parse(reply: &[Vec<u8>]) -> TransferStatus {
        TransferStatus { ring: number(reply, 0), is_driver: number(reply, 1) == 1, reaches_all: number(reply, 2) == 1 }
    }
}

/// Returns 0 if the reply has no number at this position.
fn number(reply: &[Vec<u8>], at: usize) -> u64 {
    reply.get(at).and_then(|word| parsed(word)).unwrap_or(0)
}
