//! The links between writers: one connection to each node that is needed, on its peer port.
//!
//! The caller sends `Message::Log`, and a worker of the callee hands the connection to its writer. That sends `PREAMBLE` and its id,
//! and the caller answers with its own. Messages follow in both directions.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use dynomite_base::{Moment, Stat, Stats};
use dynomite_log::message::Envelope;
use dynomite_log::outbox::{Outbox, PIECE_BYTES};
use dynomite_log::{NodeId, Writer};
use mio::{Registry, Token};
use slab::Slab;

use super::Surroundings;
use super::pipe::{HANDSHAKE_TIMEOUT_MAX, Pipe};
use crate::net::stream::Stream;

/// The sender's id follows. The last byte never changes, because the writers announce their versions in a message.
const PREAMBLE: &[u8] = b"dynomite log\x07";
/// A link on which nothing comes for this long is closed, if the writer expects reports on it.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// An attempt to connect is given up sooner, because TCP would repeat its first packet ever more rarely.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const REDIAL: Duration = Duration::from_millis(100);
/// Of two nodes the one with the greater id waits so long before it dials, so that usually only one does.
const SECOND_DIAL: Duration = Duration::from_millis(300);
/// A link whose receiver has left more than the largest request unread is closed. The receiver fetches the entries later.
/// Only a relay gets so far, because writes otherwise wait for a congested link.
const UNSENT_MAX: usize = 640 << 20;
/// The tokens below this one belong to the waker, the datastore and the alarms.
pub const FIRST_TOKEN: usize = 4;

struct Link {
    pipe: Pipe,
    outbox: Outbox,
    /// The node that was dialled. `None`: the link was accepted.
    dialled: Option<NodeId>,
    /// The other end, once it has said that.
    peer: Option<NodeId>,
    since: Moment,
}

/// The attempts to get a link to one node.
struct Dials {
    next_at: Moment,
    count: u32,
    /// It doubles with each handshake that times out. It begins low, because a node without TLS ignores that handshake.
    handshake_timeout: Duration,
}

impl Dials {
    fn new(next_at: Moment) -> Dials {
        Dials { next_at, count: 0, handshake_timeout: SILENCE_MAX }
    }
}

#[derive(Default)]
pub struct Links {
    links: Slab<Link>,
    by_peer: BTreeMap<NodeId, usize>,
    dials: BTreeMap<NodeId, Dials>,
}

fn preamble(writer: &Writer) -> Vec<u8> {
    [PREAMBLE, &writer.id().0.to_le_bytes()].concat()
}

impl Link {
    fn flush(&mut self, writer: &mut Writer, now: Moment) -> io::Result<()> {
        let piece_bytes = self.outbox.piece_bytes();
        self.outbox.on_carried(self.pipe.flush()?, now);
        while self.pipe.outbox.is_empty() && self.outbox.next_piece(&mut self.pipe.outbox) {
            self.outbox.on_carried(self.pipe.flush()?, now);
        }
        if self.outbox.piece_bytes() != piece_bytes {
            self.pipe.stream().limit_unsent(self.outbox.piece_bytes());
        }
        if let Some((peer, load)) = self.peer.zip(self.outbox.changed_load(writer.limits())) {
            writer.set_load(peer, load);
        }
        Ok(())
    }
}

impl Links {
    fn add(&mut self, stream: Stream, dialled: Option<NodeId>, first: Vec<u8>, registry: &Registry, now: Moment) {
        let token = Token(FIRST_TOKEN + self.links.vacant_key());
        stream.limit_unsent(PIECE_BYTES);
        if let Ok(mut pipe) = Pipe::new(stream, registry, token, now) {
            (pipe.outbox, pipe.is_established) = (first.into(), dialled.is_none());
            self.links.insert(Link { pipe, outbox: Outbox::default(), dialled, peer: None, since: now });
        }
    }

    pub fn accept(&mut self, stream: Stream, writer: &Writer, registry: &Registry, now: Moment) {
        self.add(stream, None, preamble(writer), registry, now);
    }

    /// Closes silent links, and dials the nodes that have none.
    pub fn maintain(&mut self, writer: &mut Writer, surroundings: &dyn Surroundings, registry: &Registry, now: Moment) {
        let expected = writer.expected();
        let unused = self.links.iter_mut().filter(|(_, link)| link.peer.is_some_and(|id| !expected.contains(&id)));
        unused.for_each(|(_, link)| link.pipe.heard_at = now);
        self.close_silent(writer, now);
        let is_needed = |id: &NodeId| {
            !self.by_peer.contains_key(id) && self.links.iter().all(|(_, link)| link.dialled != Some(*id))
        };
        for id in writer.wanted_links().into_iter().filter(is_needed).collect::<Vec<_>>() {
            let first = if id < writer.id() && writer.is_replica(id) { now + SECOND_DIAL } else { now };
            let dials = self.dials.entry(id).or_insert(Dials::new(first));
            if dials.next_at <= now
                && let Some((stream, greeting)) = surroundings.dial_node(id, dials.count)
            {
                dials.next_at = now + REDIAL;
                dials.count += 1;
                self.add(stream, Some(id), greeting, registry, now);
            }
        }
    }

    fn is_silent(&self, link: &Link, writer: &Writer, now: Moment) -> bool {
        let timeout = match link.dialled.and_then(|id| self.dials.get(&id)) {
            _ if link.peer.is_some() => writer.extended(SILENCE_MAX),
            _ if !link.pipe.is_connected() => CONNECT_TIMEOUT,
            Some(dials) => dials.handshake_timeout,
            None => HANDSHAKE_TIMEOUT_MAX,
        };
        now.since(link.pipe.heard_at) > timeout
    }

    fn close_silent(&mut self, writer: &mut Writer, now: Moment) {
        let silent = self.links.iter().filter(|(_, link)| self.is_silent(link, writer, now));
        for index in silent.map(|(index, _)| index).collect::<Vec<_>>() {
            // This process may have been stopped itself.
            self.on_event(index, false, writer, now);
            let Some(link) = self.links.get(index).filter(|link| self.is_silent(link, writer, now)) else { continue };
            if let Some(peer) = link.peer {
                let name = writer.name_of(peer);
                tracing::info!("a link of the log is closed, because {name} has been silent for {SILENCE_MAX:?}");
                // The kernel would go on sending calls whose clients now get an error.
                link.pipe.stream().forget_unsent();
            } else if link.pipe.is_connected()
                && let Some(dials) = link.dialled.and_then(|id| self.dials.get_mut(&id))
            {
                dials.handshake_timeout = (2 * dials.handshake_timeout).min(HANDSHAKE_TIMEOUT_MAX);
            }
            self.close(index, writer);
        }
    }

    /// Reads a link.
    pub fn on_event(&mut self, index: usize, is_closed: bool, writer: &mut Writer, now: Moment) {
        let Some(link) = self.links.get_mut(index) else { return };
        let (has_bytes, read) = link.pipe.read(is_closed, now);
        if let Err(error) = self.receive(index, has_bytes, writer, now).and(read) {
            tracing::debug!("a link of the log is closed: {error}");
            if let (io::ErrorKind::ConnectionRefused, Some(id)) =
                (error.kind(), self.links.get(index).and_then(|link| link.dialled))
            {
                writer.on_refused(id);
            }
            self.close(index, writer);
        }
    }

    fn receive(&mut self, index: usize, has_bytes: bool, writer: &mut Writer, now: Moment) -> io::Result<()> {
        if self.links[index].peer.is_none() {
            self.receive_preamble(index, writer, now)?;
        }
        let link = &mut self.links[index];
        let Some(peer) = link.peer.filter(|_| has_bytes) else { return Ok(()) };
        writer.on_bytes(peer);
        let mut used = 0;
        while let Some((envelope, len)) =
            Envelope::decode(&link.pipe.inbox()[used..]).map_err(|_| io::ErrorKind::InvalidData)?
        {
            writer.on_message(peer, envelope).map_err(|_| io::ErrorKind::InvalidData)?;
            used += len;
        }
        link.pipe.consume(used);
        Ok(())
    }

    #[cold]
    fn receive_preamble(&mut self, index: usize, writer: &mut Writer, now: Moment) -> io::Result<()> {
        let link = &mut self.links[index];
        let Some((start, rest)) = link.pipe.inbox().split_at_checked(PREAMBLE.len()) else { return Ok(()) };
        let Some(id) = rest.first_chunk().map(|id| NodeId(u64::from_le_bytes(*id))) else { return Ok(()) };
        if start != PREAMBLE || id == writer.id() || link.dialled.is_some_and(|dialled| dialled != id) {
            return Err(io::Error::other("the other end is not the writer that was expected"));
        }
        link.pipe.consume(PREAMBLE.len() + 8);
        let is_dialled_by_first = link.dialled.is_some() == (writer.id() < id);
        if link.dialled.is_some() {
            link.pipe.outbox.tail().extend_from_slice(&preamble(writer));
        }
        if let Some(other) = self.by_peer.get(&id).copied() {
            // If both nodes have dialled at once, both keep the link of the one with the smaller id.
            if !is_dialled_by_first && self.links[index].since < self.links[other].since + CONNECT_TIMEOUT {
                return Err(io::Error::other("the nodes have a link already"));
            }
            self.close(other, writer);
        }
        // A second link would replace this one, and end the calls that are on it.
        self.links.retain(|other, link| other == index || link.dialled != Some(id));
        (self.links[index].peer, self.links[index].since) = (Some(id), now);
        self.by_peer.insert(id, index);
        self.dials.remove(&id);
        writer.on_link(id);
        Ok(())
    }

    #[cold]
    fn close(&mut self, index: usize, writer: &mut Writer) {
        let Some(link) = self.links.try_remove(index) else { return };
        link.pipe.abort();
        if let Some(peer) = link.peer {
            self.by_peer.remove(&peer);
            writer.on_link_lost(peer);
        }
    }

    /// Closes all links in order, so that their last messages arrive.
    pub fn close_all(&mut self, writer: &mut Writer) {
        self.links.clear();
        self.dials.clear();
        std::mem::take(&mut self.by_peer).into_keys().for_each(|peer| writer.on_link_lost(peer));
    }

    pub fn count(&mut self, stats: &Stats) {
        self.links.iter_mut().for_each(|(_, link)| link.pipe.count(stats, [Stat::peer_bytes_in, Stat::peer_bytes_out]));
    }

    /// Returns the links that may have bytes without another event.
    pub fn readable(&self) -> impl Iterator<Item = usize> {
        self.links.iter().filter(|(_, link)| link.pipe.is_readable && link.pipe.is_established).map(|(index, _)| index)
    }

    /// Sends messages. Returns true if a link was closed.
    pub fn send(&mut self, messages: &[(NodeId, Envelope)], writer: &mut Writer, now: Moment) -> bool {
        let mut failed = Vec::new();
        for (peer, envelope) in messages {
            let Some(index) = self.by_peer.get(peer).copied() else { continue };
            let Link { pipe, outbox, .. } = &mut self.links[index];
            match pipe.outbox.len() + outbox.bytes() > UNSENT_MAX {
                true => failed.push(index),
                false => outbox.push(envelope, &mut pipe.outbox),
            }
        }
        for (index, link) in &mut self.links {
            if (link.pipe.has_unsent() || link.outbox.bytes() > 0) && link.flush(writer, now).is_err() {
                failed.push(index);
            }
        }
        for index in &failed {
            // The last messages of the other end say what it has executed.
            self.on_event(*index, true, writer, now);
            self.close(*index, writer);
        }
        !failed.is_empty()
    }
}

#[cfg(test)]
mod tests;
