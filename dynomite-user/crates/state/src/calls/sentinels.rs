//! `DYNO_SENTINELS`: asks for the callee's table of sentinels. The reply has 13 words for each record.

use std::time::Duration;

use dynomite_base::HostPort;
use dynomite_ring::Token;

use super::{Words, next, word};
use crate::sentinels::{Profile, Record};

pub struct SentinelsCall;

impl SentinelsCall {
    pub const NAME: &str = "DYNO_SENTINELS";

    pub fn encode_reply(records: &[Record]) -> Words<'static> {
        let mut words = Vec::new();
        for Record { profile, incarnation, has_failed, age } in records {
            words.extend([word(&profile.rack), word(profile.token.0)]);
            for address in [&profile.peer, &profile.sentinel, &profile.clients, &profile.tls_clients] {
                words.extend([word(&address.host), word(address.port)]);
            }
            words.extend([word(incarnation), word(has_failed), word(age.as_micros())]);
        }
        words
    }

    pub fn parse_reply<'a>(words: impl Iterator<Item = &'a [u8]>) -> Option<Vec<Record>> {
        let (mut words, mut records) = (words.peekable(), Vec::new());
        while words.peek().is_some() {
            let (rack, token) = (next(&mut words)?, Token(next(&mut words)?));
            let mut address = || Some(HostPort { host: next(&mut words)?, port: next(&mut words)? });
            let profile = Profile {
                rack,
                token,
                peer: address()?,
                sentinel: address()?,
                clients: address()?,
                tls_clients: address()?,
            };
            let (incarnation, has_failed) = (next(&mut words)?, next(&mut words)?);
            records.push(Record { profile, incarnation, has_failed, age: Duration::from_micros(next(&mut words)?) });
        }
        Some(records)
    }
}
