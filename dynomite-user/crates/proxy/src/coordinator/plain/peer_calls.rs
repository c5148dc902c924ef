//! Answers the calls of other nodes (`dynomite_state::calls`).

use dynomite_base::{Moment, lock};
use dynomite_protocol::resp::encode;
use dynomite_protocol::{PeerCall, Request};
use dynomite_ring::Place;
use dynomite_state::{HintsCall, LogCall, PauseCall, SentinelsCall, TransferCall};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};

/// Keys in one reply.
const KEYS_MAX: usize = 10_000;

impl Coordinator {
    pub(crate) fn on_peer_call(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        kind: PeerCall,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (arguments, mut reply, shared) =
            (request.arguments().skip(1), self.buffers.empty(), &self.control.replication);
        let done = match kind {
            PeerCall::Hints => HintsCall::parse(arguments).map(|(place, call)| {
                self.on_hints_call(client, place, call, effects, &mut reply);
                Ok(())
            }),
            PeerCall::Log => LogCall::parse(arguments).map(|(pause, call)| {
                let done = shared.on_log_call(pause, call, &self.control.members.verifier, now);
                encode::bulk(done.err().unwrap_or_default().as_bytes(), &mut reply);
                Ok(())
            }),
            PeerCall::Sentinels => {
                let records = lock(&self.control.sentinels).records(now);
                encode::command(&SentinelsCall::encode_reply(&records), &mut reply);
                Some(Ok(()))
            }
            PeerCall::WritePause => PauseCall::parse(arguments).map(|(call, step)| {
                client_mut(&mut self.clients, client).into_iter().for_each(|state| state.pause = Some(call.id));
                encode::status(&shared.pause_writes(&call, step, now).text(), &mut reply);
                Ok(())
            }),
            PeerCall::Transfer => TransferCall::parse(arguments).map(|(id, call)| {
                let words = shared.on_transfer_call(id, &call, &self.topology, |peer| effects.reaches(peer), now);
                words.map(|words| encode::command(&words, &mut reply))
            }),
        };
        match done.unwrap_or_else(|| Err(format!("invalid arguments for '{}'", request.command.name))) {
            Ok(()) => self.answer(client, &reply, effects),
            Err(why) => self.refuse_peer(client, &why, effects),
        }
        self.buffers.keep(reply);
    }

    fn on_hints_call(
        &mut self,
        client: ClientId,
        place: Place,
        call: HintsCall<'_>,
        effects: &impl Effects,
        out: &mut Vec<u8>,
    ) {
        let (shared, hints) = (&self.control.replication, &self.control.replication.hints);
        let flag = match call {
            HintsCall::List(count) => {
                let (backlog, keys) = (hints.backlog(&place), hints.some(&place, KEYS_MAX.min(count)));
                return encode::command(&HintsCall::encode_list(&backlog, &keys), out);
            }
            HintsCall::Behind(keys) => return encode::command(&HintsCall::encode_behind(&hints.behind_in(&keys)), out),
            HintsCall::Remove { pause, keys } => {
                Some(shared.write_pause.has(pause).then(|| hints.remove(&place, keys)).is_some())
            }
            HintsCall::RemoveAll { pause } => {
                Some(shared.write_pause.has(pause).then(|| hints.remove_all(&place)).is_some())
            }
            HintsCall::Reaches => {
                let peer = self.topology.holder(&place.datacenter, &place.rack, place.token);
                Some(peer.is_some_and(|peer| effects.reaches(peer)))
            }
            HintsCall::Source => {
                client_mut(&mut self.clients, client).into_iter().for_each(|state| state.copies_keys = true);
                Some(shared.is_source_only())
            }
            HintsCall::Confirmed => Some(shared.is_confirmed()),
            HintsCall::Compared(at) => {
                hints.remove_unknown(&place, at);
                None
            }
            HintsCall::Keep(records) => {
                hints.take_over(records);
                None
            }
            HintsCall::Offer => {
                shared.offer_hints();
                None
            }
            HintsCall::CatchesUp => {
                shared.note_catching_up(place);
                None
            }
        };
        match flag {
            Some(flag) => encode::integer(i64::from(flag), out),
            None => encode::status("OK", out),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use dynomite_base::Moment;
    use dynomite_ring::Token;
    use dynomite_state::{Missed, MissedAt, MissingData, PauseScope, PauseStep};

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{ask_as_peer, coordinator};

    #[test]
    fn a_node_that_is_not_read_is_a_source_while_there_are_hints_for_all_that_it_lacks() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        let control = coordinator.control.clone();
        let mut is_read = |first: &str| {
            coordinator.connect(ClientId(0), Requester::Peer, Moment(0));
            let [_, said] = [first, "dump k"].map(|line| ask_as_peer(&mut coordinator, ClientId(0), line));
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
    fn a_pause_ends_with_the_connection_that_has_asked_for_it() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        let control = coordinator.control.clone();
        (0..2).for_each(|client| coordinator.connect(ClientId(client), Requester::Peer, Moment(0)));
        ask_as_peer(&mut coordinator, ClientId(0), "dyno_write_pause 7 a r2 0 2000 wait");
        coordinator.disconnect(ClientId(1));
        assert!(control.replication.write_pause.has(7));
        coordinator.disconnect(ClientId(0));
        assert!(!control.replication.write_pause.is_on());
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
            let said = ask_as_peer(&mut coordinator, ClientId(0), line);
            assert_eq!(said, expected, "{line}");
        };
        check("dyno_hints a r2 0 list 10", "=1 65 5 0 0 k");
        check("dyno_hints a r9 0 list 10", "=0 0 0 0 0");
        // Without its own hints the replica would take itself for the most complete one, and keep its old values.
        let times = String::from_utf8([0, 5].map(|at| MissedAt::new(at, true).to_bytes()).concat()).unwrap();
        check("dyno_hints a r2 0 behind x k", &format!("=a r2 0 {times} a r3 0 {times}"));
        check("dyno_hints a r2 0 remove 7 k", "=:0");
        let call = PauseCall { id: 7, place: place("r2"), scope: PauseScope::default(), limit: Duration::from_secs(1) };
        control.replication.pause_writes(&call, PauseStep::Wait, Moment(0));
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
