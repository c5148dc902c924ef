//! Requests of other nodes about hints (`healing`).
//!
//! `dyno_hints <datacenter> <rack> <token> <what> …`, where the place is that of the replica which has missed writes:
//!
//! - `list <count>`: how many keys there are, their bytes, since when, when writes of unknown keys were missed (0: never) and why, and some of the keys
//! - `behind <key> …`: which replicas have missed writes of these keys, this one included: for each its place, and one
//!   word with a `MissedAt` for each key
//! - `remove <pause> <key> …`: the replica has these keys now. Only while this pause of writes is on
//! - `remove_all <pause>`: the same for all keys
//! - `compared <time>`: it was compared after writes of unknown keys were missed at this time
//! - `keep <records>`: the node at that place stops, and has no file for these hints (`healing::hint_log`)
//! - `offer`: the asking node has hints for this one
//! - `reaches`: whether the asked node has a link to that place
//! - `source`: this connection copies keys. Returns 1 if it may do so although the asked node is not read
//! - `confirmed`: 0 if a member that is away may have hints for the asked node (`Control::is_confirmed`)
//! - `catches_up`: the replica was away. It copies what it has missed, and is not read until then

use dynomite_common::token::Token;
use dynomite_protocol::request::Request;
use dynomite_protocol::resp::encode;
use dynomite_ring::Place;
use dynomite_state::hints::BEHIND_WORDS;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};

/// Keys in one reply.
const KEYS_MAX: usize = 10_000;

impl Coordinator {
    pub(in crate::coordinator) fn on_hints_request(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) {
        let mut reply = self.buffers.empty();
        match self.answer_about_hints(client, request, effects, &mut reply) {
            Some(()) => self.answer(client, &reply, effects),
            None => self.refuse_peer(client, "invalid arguments for 'dyno_hints'", effects),
        }
        self.buffers.keep(reply);
    }

    fn answer_about_hints(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &impl Effects,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let mut arguments = request.arguments().skip(1);
        let mut text = || std::str::from_utf8(arguments.next()?).ok();
        let place =
            Place { datacenter: text()?.to_owned(), rack: text()?.to_owned(), token: Token(text()?.parse().ok()?) };
        let (what, hints) = (text()?, &self.control.replication.hints);
        let is_paused = |id: &str| id.parse().is_ok_and(|id| self.control.replication.write_pause.has(id));
        match what {
            "list" => {
                let count = text()?.parse().ok()?;
                let (backlog, keys) = (hints.backlog(&place), hints.some(&place, KEYS_MAX.min(count)));
                let numbers = backlog.numbers();
                encode::array_head(numbers.len() + keys.len(), out);
                numbers.iter().for_each(|number| encode::bulk(number.to_string().as_bytes(), out));
                keys.iter().for_each(|key| encode::bulk(key, out));
            }
            "behind" => {
                let behind = hints.behind_in(&arguments.collect::<Vec<_>>());
                encode::array_head(behind.len() * BEHIND_WORDS, out);
                for (Place { datacenter, rack, token }, times) in behind {
                    [datacenter, rack, token.0.to_string()].iter().for_each(|word| encode::bulk(word.as_bytes(), out));
                    encode::bulk(times.iter().map(|at| at.to_bytes()).collect::<Vec<_>>().as_flattened(), out);
                }
            }
            "remove" => {
                let is_on = is_paused(text()?);
                if is_on {
                    hints.remove(&place, arguments);
                }
                encode::integer(i64::from(is_on), out);
            }
            "remove_all" => {
                let is_on = is_paused(text()?);
                if is_on {
                    hints.remove_all(&place);
                }
                encode::integer(i64::from(is_on), out);
            }
            "compared" => {
                hints.remove_unknown(&place, text()?.parse().ok()?);
                encode::status("OK", out);
            }
            "keep" => {
                hints.take_over(arguments.next()?);
                encode::status("OK", out);
            }
            "offer" => {
                self.control.replication.offer_hints();
                encode::status("OK", out);
            }
            "reaches" => {
                let peer = self.topology.holder(&place.datacenter, &place.rack, place.token);
                encode::integer(i64::from(peer.is_some_and(|peer| effects.reaches(peer))), out);
            }
            "source" => {
                client_mut(&mut self.clients, client)?.copies_keys = true;
                encode::integer(i64::from(self.control.replication.is_source_only()), out);
            }
            "confirmed" => encode::integer(i64::from(self.control.replication.is_confirmed()), out),
            "catches_up" => {
                self.control.replication.note_catching_up(place);
                encode::status("OK", out);
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use dynomite_base::moment::Moment;
    use dynomite_state::MissingData;
    use dynomite_state::hints::{Missed, MissedAt};
    use dynomite_state::write_pause::{PauseScope, PauseStep};

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::{Origin, RouteSettings};
    use crate::coordinator::testing::{ask, coordinator};

    #[test]
    fn a_node_that_is_not_read_is_a_source_while_there_are_hints_for_all_that_it_lacks() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        let control = coordinator.control.clone();
        let mut is_read = |first: &str| {
            coordinator.connect(ClientId(0), Requester::Peer, Moment(0));
            let [_, said] = [first, "dump k"].map(|line| {
                ask(&mut coordinator, &[], line, |coordinator, request, recorder| {
                    coordinator.on_peer_request(ClientId(0), request, Origin::Execute, Moment(0), recorder);
                })
            });
            said == "dump k"
        };
        let source = "dyno_hints a r2 0 source";
        control.replication.set_exact_hints(true);
        control.replication.lack(MissingData::Writes);
        assert!(!is_read(source));
        control.replication.set_exact_hints(true);
        assert!(is_read(source) && !is_read("ping"));
        control.replication.lack(MissingData::Keys);
        control.replication.set_exact_hints(true);
        assert!(!is_read(source));
    }

    #[test]
    fn another_node_asks_for_its_hints() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0 a/r3:0", RouteSettings::default());
        coordinator.connect(ClientId(0), Requester::Peer, Moment(0));
        let place = |rack: &str| Place { datacenter: "a".to_owned(), rack: rack.to_owned(), token: Token(0) };
        let control = coordinator.control.clone();
        let missed = |rack, key: &[u8]| (Arc::new(place(rack)), Missed::Key { key: key.into(), is_certain: true });
        control.replication.hints.add([missed("r2", b"k"), missed("r3", b"k")], 5);
        let mut check = |line: &str, expected: &str| {
            let said = ask(&mut coordinator, &[], line, |coordinator, request, recorder| {
                coordinator.on_peer_request(ClientId(0), request, Origin::Execute, Moment(0), recorder);
            });
            assert_eq!(said, expected, "{line}");
        };
        check("dyno_hints a r2 0 list 10", "=1 65 5 0 0 k");
        check("dyno_hints a r9 0 list 10", "=0 0 0 0 0");
        // Without its own hints the replica would take itself for the most complete one, and keep its old values.
        let times = String::from_utf8([0, 5].map(|at| MissedAt::new(at, true).to_bytes()).concat()).unwrap();
        check("dyno_hints a r2 0 behind x k", &format!("=a r2 0 {times} a r3 0 {times}"));
        check("dyno_hints a r2 0 remove 7 k", "=:0");
        control.replication.pause_writes(
            7,
            &place("r2"),
            &PauseScope::default(),
            Duration::from_secs(1),
            PauseStep::Wait,
            Moment(0),
        );
        check("dyno_hints a r2 0 remove 7 k", "=:1");
        check("dyno_hints a r2 0 list 10", "=0 0 0 0 0");
        check("dyno_hints a r3 0 remove_all 8", "=:0");
        check("dyno_hints a r3 0 remove_all 7", "=:1");
        check("dyno_hints a r3 0 compared 9", "=+OK");
        check("dyno_hints a r3 0 offer", "=+OK");
        check("dyno_hints a r3 0 reaches", "=:1");
        check("dyno_hints a r9 0 reaches", "=:0");
        check("dyno_hints a r3 0 catches_up", "=+OK");
        for wrong in ["dyno_hints a r3 x list 1", "dyno_hints a r3 0 forget 1", "dyno_hints a r3 0 list"] {
            check(wrong, "=-ERR invalid arguments for 'dyno_hints'");
        }
    }
}
