//! Performs the coordinator's effects: writes into the buffers of connections, which are flushed once at the end of a
//! wake-up.

use std::time::Duration;

use dynomite_base::{MissedWrite, PeerStat, Stat};
use dynomite_protocol::Expect;
use dynomite_protocol::resp::encode::Version;
use dynomite_ring::{NodeState, PeerId};

use super::{CLIENT_ID, HELLO_3, Io};
use crate::connection::transport::{Socket, Transport};
use crate::coordinator::{Ask, ClientId, Dialect, Effects, Leg, Outgoing, SendError};

impl<T: Transport> Effects for Io<T> {
    fn to_datastore(&mut self, lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        let index = self.datastore_of(lane, &outgoing);
        if self
            .review_backlogs(outgoing.frame.len())
            .is_some_and(|most| self.datastores[index].link.outbox.len() > most)
        {
            self.stats.bump(Stat::datastore_shed);
            return Err(SendError::Full);
        }
        self.send_to_datastore(index, outgoing)?;
        if let Some(client) = self.clients.get_mut(lane as usize) {
            let frames = self.datastores[index].frames;
            if outgoing.expect != Expect::Urgent {
                (client.last_datastore, client.is_quiet) = (index, false);
            }
            match client.last_frames.iter_mut().find(|(datastore, _)| *datastore == index) {
                Some((_, last)) => *last = frames,
                None => client.last_frames.push((index, frames)),
            }
        }
        Ok(())
    }

    fn to_peer(&mut self, peer: PeerId, ask: Ask, lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        if self.review_backlogs(outgoing.frame.len()).is_some_and(|most| self.peers.unanswered_bytes(peer, lane) > most)
        {
            self.stats.bump(Stat::peer_shed);
            return Err(SendError::Full);
        }
        let ((peers, mut out), frame) = (self.peers(), &outgoing.leg.database().for_peer(outgoing.frame));
        peers.send((peer, ask, lane), Outgoing { frame, ..outgoing }, &mut out)
    }

    fn send_all<'a>(
        &mut self,
        to: PeerId,
        lane: u32,
        frames: &mut impl Iterator<Item = Outgoing<'a>>,
    ) -> Result<(), (Leg, SendError)> {
        // The connection that has accepted one frame takes the others at once, if they need nothing around them.
        while let Some(first) = frames.next() {
            self.send_one(to, lane, first)?;
            if to == PeerId::SELF {
                self.append_for_datastore(lane, first.expect, frames)?;
            } else if first.leg.database().is_first() {
                let (peers, mut out) = self.peers();
                peers.append(to, lane, frames, &mut out);
            }
        }
        Ok(())
    }

    fn withdraw(&mut self, peer: PeerId, lane: u32) {
        let (peers, mut out) = self.peers();
        let lost = peers.withdraw(peer, lane, &mut out);
        self.withdrawn.extend(lost);
    }

    fn to_tracking(&mut self, frame: &[u8]) -> bool {
        self.ask_tracking(frame)
    }

    fn to_private(&mut self, client: ClientId, version: Version, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        let index = self.private_of(client)?;
        let datastore = &mut self.datastores[index];
        let was_down = datastore.link.life().is_down();
        if !datastore.ready(&self.registry, &self.settings.greeting, self.now, &mut self.pool) {
            self.drop_private(client);
            return Err(SendError::Down);
        }
        if was_down {
            self.ask_run_id(index);
            let datastore = &mut self.datastores[index];
            if version == Version::Resp3 {
                datastore.offer(HELLO_3, Expect::Hello, self.now, &mut self.pool);
            }
            datastore.offer(CLIENT_ID, Expect::ConnectionId, self.now, &mut self.pool);
        }
        if outgoing.expect != Expect::Pushes {
            return self.send_to_datastore(index, outgoing);
        }
        self.datastores[index].link.push(outgoing.frame, &mut self.pool);
        self.mark_datastore(index);
        Ok(())
    }

    fn to_replica(&mut self, client: ClientId, at: PeerId, outgoing: Outgoing<'_>) -> Result<(), SendError> {
        let index = self.replica_connection(client, at)?;
        let was_down = self.datastores[index].link.life().is_down();
        let delegation;
        let greeting: &[Vec<u8>] = match at {
            PeerId::SELF => &self.settings.greeting,
            _ => {
                let verifier = self.control.as_ref().filter(|_| was_down).map(|control| &*control.members.verifier);
                delegation = [self.peers.delegation_frame(at, verifier)];
                &delegation
            }
        };
        let datastore = &mut self.datastores[index];
        let is_ready = datastore.ready(&self.registry, greeting, self.now, &mut self.pool);
        if is_ready && was_down {
            datastore.offer(CLIENT_ID, Expect::ConnectionId, self.now, &mut self.pool);
            if at == PeerId::SELF {
                self.ask_run_id(index);
            }
        }
        let sent = if is_ready { self.send_to_datastore(index, outgoing) } else { Err(SendError::Down) };
        if sent.is_err() {
            let _ = self.close_replica(client.0 as usize);
        }
        sent
    }

    fn drop_replica(&mut self, client: ClientId) {
        // The coordinator no longer waits for these replies.
        let _ = self.close_replica(client.0 as usize);
    }

    fn drop_private(&mut self, client: ClientId) {
        // The coordinator no longer waits for these replies.
        let _ = self.close_private(client.0 as usize);
    }

    fn all_to_client(&mut self, client: ClientId, replies: &[&[u8]]) {
        let (number, bytes) = (client.0 as usize, replies.iter().map(|reply| reply.len()).sum::<usize>());
        let Some(connection) = self.clients.get_mut(number) else { return };
        let (held, shares) = (connection.outbox.held(), &self.settings.shares);
        if connection.outbox.len() + bytes > self.settings.client_output_max.min(shares.requests)
            || !connection.account.try_add_replies(held, bytes, shares, &self.memory)
        {
            return replies.iter().for_each(|reply| self.to_client(client, reply));
        }
        replies.iter().for_each(|reply| connection.push(reply, &mut self.pool));
        self.stats.add(Stat::client_replies, replies.len() as u64);
        self.mark_client(number);
    }

    fn to_client(&mut self, client: ClientId, reply: &[u8]) {
        self.queue_reply(client, reply, Stat::client_replies);
    }

    fn push(&mut self, client: ClientId, frame: &[u8]) {
        self.queue_reply(client, frame, Stat::client_pushes);
    }

    fn close(&mut self, client: ClientId) {
        let number = client.0 as usize;
        if let Some(connection) = self.clients.get_mut(number) {
            connection.state.close();
        }
        self.mark_client(number);
    }

    fn resume(&mut self, client: ClientId) {
        let number = client.0 as usize;
        if let Some(connection) = self.clients.get_mut(number) {
            connection.state.resume();
        }
        self.queue_client(number);
    }

    fn addresses(&self, client: ClientId) -> (String, String) {
        let Some(client) = self.clients.get(client.0 as usize) else { return Default::default() };
        let ask = || Box::new((client.stream.peer_name(), client.stream.local_name()));
        client.addresses.get_or_init(ask).as_ref().clone()
    }

    fn epoch_micros(&self) -> u64 {
        T::epoch_micros(&self.registry)
    }

    fn trace(&self) -> u32 {
        self.trace.map_or(0, |traced| traced.number)
    }

    fn is_up(&self, peer: PeerId) -> bool {
        match peer {
            PeerId::SELF => {
                let mut shared = self.datastores.iter().take(self.shared_datastores());
                shared.any(|(_, own)| own.link.life().may_be_tried(self.now))
            }
            peer => self.peers.is_up(peer, self.now),
        }
    }

    fn has_one_datastore_connection(&self) -> bool {
        (1..self.all_shared()).all(|index| self.datastores[index].sent.is_empty()) && self.shared_datastores() == 1
    }

    fn reaches(&self, peer: PeerId) -> bool {
        self.peers.reaches(peer)
    }

    fn state_of(&self, peer: PeerId) -> NodeState {
        self.peers.state_of(peer)
    }

    fn has_link(&self, peer: PeerId) -> bool {
        peer == PeerId::SELF || self.peers.has_link(peer)
    }

    fn dialect(&self, peer: PeerId, lane: u32) -> Dialect {
        self.peers.dialect(peer, lane)
    }

    fn count(&mut self, peer: PeerId, stat: PeerStat) {
        self.peers.count(peer, stat);
    }

    fn lagged(&mut self, peer: PeerId, by: Duration) {
        self.peers.count_lag(peer, by);
    }

    fn missed(&mut self, peer: PeerId, why: MissedWrite, frame: &[u8]) {
        self.peers.count_missed(peer, why);
        self.missed.add(peer, why, frame, self.settings.protocol);
    }

    fn in_doubt(&mut self, peer: PeerId, frame: &[u8]) {
        self.missed.add_in_doubt(peer, frame, self.settings.protocol);
    }
}
