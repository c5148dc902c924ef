//! The connections to the local datastore that the clients of a worker share.
//! Owns: which of them a request takes, and in which version of RESP it is answered there.

use dynomite_base::Stat;
use dynomite_protocol::codec::question;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::state::MULTI;
use dynomite_protocol::{Expect, Protocol};

use super::lifecycle::LinkEnd;
use super::perform::{HELLO_3, Io};
use super::transport::Transport;
use crate::coordinator::{Leg, Outgoing, SendError};

const DISCARD: &[u8] = b"*1\r\n$7\r\nDISCARD\r\n";
const HELLO_2: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n";

impl<T: Transport> Io<T> {
    /// Returns the number of shared connections for ordinary requests. The slab contains as many again for clients that speak
    /// RESP3, one for urgent requests (SCRIPT KILL), and one for scripts. Those are dialled when they are first needed.
    pub(crate) fn shared_datastores(&self) -> usize {
        self.settings.datastore_connections.max(1)
    }

    pub(super) fn all_shared(&self) -> usize {
        2 * self.shared_datastores() + 2
    }

    /// Returns the index of the shared connection for a request.
    ///
    /// While a long script runs, Redis answers BUSY on every connection but the script's own, where requests wait. So
    /// scripts have a connection of their own. Requests of a client keep their order nevertheless: they follow those that
    /// are not answered yet.
    ///
    /// In plain replication, other replicas may acknowledge a write while it still waits here, and its client may even have
    /// reconnected. So a request for several replicas never chooses the connection of scripts, and always follows its predecessor.
    pub(super) fn datastore_of(&self, lane: u32, outgoing: &Outgoing<'_>) -> usize {
        let connections = self.shared_datastores();
        let index = if connections == 1 { 0 } else { lane as usize % connections };
        let (urgent, scripts) = (2 * connections, 2 * connections + 1);
        let usual = match outgoing.expect {
            Expect::Urgent => return urgent,
            expect if expect.version() == Version::Resp3 && expect != Expect::Resp3Once => connections + index,
            _ => index,
        };
        let waits = |index: usize| self.datastores[index].waits_for_script(self.now);
        let has_log = || self.control.as_ref().is_some_and(|control| control.replication.mode.has_log());
        let must_keep_order = || outgoing.has_copies && !has_log();
        if let Some(client) = self.clients.get(lane as usize)
            && let Some(&(index, frames)) = client.last_frames.iter().find(|(index, _)| *index == client.last_datastore)
            && !self.datastores[index].has_answered(frames)
            // Unless it got an error instead of an answer. Its next request is answered with BUSY, and overtakes nothing.
            && !(client.is_quiet && waits(index) && !must_keep_order())
        {
            return index;
        }
        let prefers_scripts = (runs_script(outgoing.frame) || waits(usual)) && !waits(scripts);
        if prefers_scripts && !must_keep_order() { scripts } else { usual }
    }

    /// Connects shared connections when it is time for another attempt.
    pub(crate) fn dial_datastores(&mut self) {
        for index in 0..self.all_shared() {
            // A failure counts against the datastore until the connection works again, even if no request needs it.
            if index < self.shared_datastores() || self.datastores[index].link.life().has_failed() {
                self.ready_datastore(index);
            }
        }
    }

    /// Moves shared connections to the datastore's unix socket. Only those without requests move, so the order is kept.
    pub(crate) fn move_to_unix_socket(&mut self) {
        for index in 0..self.all_shared() {
            let (scanner, datastore) = (self.scanner(), &mut self.datastores[index]);
            if datastore.link.unix_socket == self.unix_socket || !datastore.sent.is_empty() || datastore.is_unproven() {
                continue;
            }
            datastore.link.unix_socket = self.unix_socket.clone();
            if datastore.link.life().is_connected() {
                self.stats.sub(Stat::datastore_connections, 1);
                datastore.forget(scanner, &self.stats);
                datastore.link.lose(LinkEnd::Idle, &self.registry, self.now);
                self.ready_datastore(index);
            }
        }
    }

    /// Prepares a connection for frames. A new connection starts with the greeting.
    pub(crate) fn ready_datastore(&mut self, index: usize) -> bool {
        let datastore = &mut self.datastores[index];
        let was_down = datastore.link.life().is_down();
        let (registry, greeting) = (&self.registry, &self.settings.greeting);
        if !datastore.ready(registry, greeting, self.now, &mut self.pool) {
            self.note_failure(index);
            return false;
        }
        if was_down && datastore.owner.is_none() {
            self.ask_run_id(index);
            let datastore = &mut self.datastores[index];
            if is_for_resp3(self.settings.datastore_connections, index) {
                datastore.offer(HELLO_3, Expect::Hello, self.now, &mut self.pool);
            }
            let scripts = self.control.as_ref().map(|control| control.requests.scripts().loads());
            let scripts = scripts.into_iter().flatten();
            scripts.for_each(|frame| datastore.offer(&frame, Expect::Resp, self.now, &mut self.pool));
            if self.settings.protocol == Protocol::Resp {
                datastore.offer(MULTI, Expect::Multi, self.now, &mut self.pool);
                datastore.offer(DISCARD, Expect::Resp, self.now, &mut self.pool);
            }
            self.greet_datastore(index);
        }
        true
    }

    /// Sends a harmless request: a connection may be established although the datastore does not answer, or rejects it.
    pub(crate) fn greet_datastore(&mut self, index: usize) {
        let (frame, expect) = question(self.settings.protocol);
        self.datastores[index].offer(frame, expect, self.now, &mut self.pool);
        self.mark_datastore(index);
    }

    /// Queues frames behind the client's last one, unless that connection speaks another version of RESP.
    pub(super) fn append_for_datastore<'a>(
        &mut self,
        lane: u32,
        expect: Expect,
        frames: &mut impl Iterator<Item = Outgoing<'a>>,
    ) -> Result<(), (Leg, SendError)> {
        let Some(client) = self.clients.get_mut(lane as usize) else { return Ok(()) };
        let index = client.last_datastore;
        let has_version =
            is_for_resp3(self.settings.datastore_connections, index) == (expect.version() == Version::Resp3);
        let Some((_, last)) = client.last_frames.iter_mut().find(|(used, _)| *used == index && has_version) else {
            return Ok(());
        };
        let datastore = &mut self.datastores[index];
        frames.try_for_each(|outgoing| {
            datastore.send(outgoing, self.now, &mut self.pool, &self.stats).map_err(|error| (outgoing.leg, error))?;
            *last = datastore.frames;
            Ok(())
        })
    }

    pub(super) fn send_to_datastore(&mut self, index: usize, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if self.refuses_transactions && outgoing.frame.starts_with(MULTI) {
            return Err(SendError::NoTransactions);
        }
        if !self.ready_datastore(index) || self.may_be_restarted(index) {
            self.stats.bump(Stat::datastore_unreachable);
            return Err(SendError::Down);
        }
        let datastore = &mut self.datastores[index];
        if datastore.link.outbox.len() > self.settings.datastore_queue_max {
            self.stats.bump(Stat::datastore_shed);
            return Err(SendError::Full);
        }
        let speaks = match datastore.owner {
            None if is_for_resp3(self.settings.datastore_connections, index) => Version::Resp3,
            None => Version::Resp2,
            // Its version is that of its client.
            Some(_) => outgoing.expect.version(),
        };
        let wanted = outgoing.expect.version();
        let hello = |version| if version == Version::Resp3 { HELLO_3 } else { HELLO_2 };
        if speaks != wanted {
            datastore.offer(hello(wanted), Expect::Hello, self.now, &mut self.pool);
        }
        let sent = datastore.send(outgoing, self.now, &mut self.pool, &self.stats);
        if speaks != wanted {
            datastore.offer(hello(speaks), Expect::Hello, self.now, &mut self.pool);
        }
        self.mark_datastore(index);
        sent
    }
}

/// Returns true for the shared connections of clients that speak RESP3.
fn is_for_resp3(connections: usize, index: usize) -> bool {
    let connections = connections.max(1);
    (connections..2 * connections).contains(&index)
}

/// Returns true if a request in RESP runs a script: EVAL, FCALL and their variants.
#[inline(always)]
pub fn runs_script(frame: &[u8]) -> bool {
    // Behind the number of arguments, which is short, and the length of the name.
    let name = match frame {
        [b'*', _, b'\r', b'\n', b'$', _, b'\r', b'\n', name @ ..] => name,
        [b'*', ..] => frame.splitn(3, |byte| *byte == b'\n').nth(2).unwrap_or_default(),
        _ => return false,
    };
    matches!(name, [b'e' | b'E' | b'f' | b'F', ..])
        && name.get(..4).is_some_and(|start| [b"eval", b"fcal"].iter().any(|word| start.eq_ignore_ascii_case(*word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_recognised() {
        for (name, is_script) in [
            ("EVAL", true),
            ("evalsha_ro", true),
            ("FCALL", true),
            ("fcall_RO", true),
            ("EVA", false),
            ("FLUSHALL", false),
            ("EXPIRE", false),
            ("GET", false),
        ] {
            for args in [3, 12] {
                let frame = format!("*{args}\r\n${}\r\n{name}\r\n$1\r\na\r\n", name.len());
                assert_eq!(runs_script(frame.as_bytes()), is_script, "{frame:?}");
            }
        }
        assert!(!runs_script(b"get eval\r\n") && !runs_script(b"*1\r\n"));
    }
}
