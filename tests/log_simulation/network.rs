//! The links between the writers. A link keeps its order, and a cut only delays its messages.
//! With a bandwidth, the messages wait in the `Outbox` of their sender, and their bytes arrive a few at a time.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_log::Chain;
use dynomite_log::NodeId;
use dynomite_log::message::Envelope;
use dynomite_log::outbox::Outbox;

use crate::ring::index_of;
use crate::world::World;

const LINK_SILENCE: Duration = Duration::from_secs(2);
/// The daemon closes a link with more unsent bytes.
const UNSENT_MAX: usize = 640 << 20;

/// One end of a link.
pub struct End {
    /// The id with which the other end has begun the link.
    peer: NodeId,
    /// The bytes to this end, each with the time of their arrival, and those of a message that is not complete.
    queue: VecDeque<(u64, Vec<u8>)>,
    inbox: Vec<u8>,
    /// The bytes from this end that wait for the bandwidth: in the socket, and before it.
    socket: Chain,
    outbox: Outbox,
    heard: u64,
    /// The other end has closed the link in a way that this one sees.
    is_ended: bool,
}

impl End {
    pub fn unsent(&self) -> usize {
        self.socket.len() + self.outbox.bytes()
    }
}

/// A summary of a node's links. Most milliseconds need no look at them.
#[derive(Default)]
pub struct Traffic {
    /// No message arrives and no link ends before this time.
    arrives_at: u64,
    may_have_unsent: bool,
}

impl World {
    #[cfg(test)]
    pub fn has_unsent(&self) -> bool {
        self.nodes.iter().flat_map(|node| node.links.values()).any(|end| end.unsent() > 10_000)
    }

    /// Closes the links of a process that has ended.
    pub fn close_links(&mut self, at: usize, is_noticed: bool) {
        let peers: Vec<usize> = self.nodes[at].links.keys().copied().filter(|_| is_noticed).collect();
        // The kernel still sends what the socket has.
        peers.into_iter().for_each(|peer| self.drain_link(at, peer, self.nodes[at].links[&peer].socket.len()));
        for peer in std::mem::take(&mut self.nodes[at].links).into_keys() {
            self.nodes[peer].links.get_mut(&at).into_iter().for_each(|end| end.is_ended |= is_noticed);
            self.nodes[peer].traffic.arrives_at = 0;
        }
    }

    /// The writer closes all its links.
    pub fn drop_links(&mut self, at: usize) {
        self.meter.on_fault();
        let node = &mut self.nodes[at];
        node.writer.iter_mut().for_each(|writer| node.links.values().for_each(|end| writer.on_link_lost(end.peer)));
        self.close_links(at, true);
    }

    pub fn connect_links(&mut self) {
        let runs = |at: usize| self.nodes[at].writer.as_ref().filter(|_| self.nodes[at].paused_until <= self.now);
        let mut pairs = Vec::new();
        for (at, writer) in (0..self.nodes.len()).filter_map(|at| Some((at, runs(at)?))) {
            let is_there = |id: &NodeId| runs(index_of(*id)).is_some_and(|other| other.id() == *id);
            pairs.extend(writer.wanted_links().into_iter().filter(is_there).map(|id| (at, index_of(id))));
        }
        for (one, other) in pairs {
            let is_cut = self.cuts.contains(&(one, other)) || self.cuts.contains(&(other, one));
            if is_cut || self.nodes[one].links.contains_key(&other) && self.nodes[other].links.contains_key(&one) {
                continue;
            }
            // The link of a node's previous id is not replaced, so its last messages arrive.
            let is_ending = |at: usize, peer: usize| {
                self.nodes[at].links.get(&peer).is_some_and(|end| end.is_ended && end.peer != self.id(peer))
            };
            if is_ending(one, other) || is_ending(other, one) {
                continue;
            }
            for (at, peer) in [(one, other), (other, one)] {
                let Some(id) = self.nodes[peer].writer.as_ref().map(dynomite_log::Writer::id) else { continue };
                let ((queue, inbox, socket, outbox), node) = (Default::default(), &mut self.nodes[at]);
                let end = End { peer: id, queue, inbox, socket, outbox, heard: self.now, is_ended: false };
                let Some(writer) = &mut node.writer else { continue };
                node.links.insert(peer, end).into_iter().for_each(|old| writer.on_link_lost(old.peer));
                writer.on_link(id);
                node.has_news = true;
            }
        }
    }

    /// Passes the messages that have arrived to the writer.
    pub fn receive(&mut self, at: usize) {
        let (now, node, mut lost) = (self.now, &mut self.nodes[at], Vec::new());
        let is_due = node.traffic.arrives_at <= now || now.is_multiple_of(50);
        let (Some(writer), true) = (&mut node.writer, is_due) else { return };
        node.traffic.arrives_at = u64::MAX;
        let expected = now.is_multiple_of(50).then(|| writer.expected());
        for (peer, end) in &mut node.links {
            let is_cut = self.cuts.contains(&(*peer, at));
            while end.queue.front().is_some_and(|(due, _)| *due <= now && !is_cut)
                && let Some((_, bytes)) = end.queue.pop_front()
            {
                writer.on_bytes(end.peer);
                end.inbox.extend(bytes);
                while let Some((envelope, len)) = Envelope::decode(&end.inbox).expect("a valid message") {
                    end.inbox.drain(..len);
                    writer.on_message(end.peer, envelope).expect("valid pieces");
                }
                (end.heard, node.has_news) = (now, true);
            }
            let next = if end.is_ended { 0 } else { end.queue.front().map_or(u64::MAX, |(due, _)| *due) };
            node.traffic.arrives_at = node.traffic.arrives_at.min(next);
            if expected.as_ref().is_some_and(|expected| !expected.contains(&end.peer)) {
                end.heard = now;
            }
            let is_silent = || Duration::from_millis(now - end.heard) > writer.extended(LINK_SILENCE);
            if end.is_ended && !is_cut && end.queue.is_empty() || expected.is_some() && is_silent() {
                writer.on_link_lost(end.peer);
                lost.push(*peer);
            }
        }
        lost.into_iter().for_each(|peer| self.forget_link(at, peer));
    }

    /// The writer closes a link, and drops what it has not sent.
    fn abort_link(&mut self, at: usize, peer: usize) {
        let node = &mut self.nodes[at];
        node.writer.iter_mut().zip(node.links.get(&peer)).for_each(|(writer, end)| writer.on_link_lost(end.peer));
        self.forget_link(at, peer);
    }

    fn forget_link(&mut self, at: usize, peer: usize) {
        self.nodes[at].links.remove(&peer);
        self.nodes[at].has_news = true;
        self.nodes[peer].links.get_mut(&at).into_iter().for_each(|end| end.is_ended = true);
        self.nodes[peer].traffic.arrives_at = 0;
    }

    pub fn transmit(&mut self, at: usize, messages: Vec<(NodeId, Envelope)>) {
        for (id, envelope) in messages {
            let to = index_of(id);
            if self.nodes[at].links.get(&to).is_none_or(|end| end.peer != id) {
                continue;
            }
            let is_local = self.nodes[at].place.datacenter == self.nodes[to].place.datacenter;
            let (bytes, node) = (encoded(&envelope), &mut self.nodes[at]);
            let (Some(end), Some(writer)) = (node.links.get_mut(&to), &mut node.writer) else { continue };
            if end.unsent() > UNSENT_MAX {
                self.abort_link(at, to);
                continue;
            }
            node.sent = (node.sent.0 + 1, node.sent.1 + bytes.len() as u64);
            if !is_local && bytes.len() > 10_000 {
                node.sent_afar += bytes.len() as u64;
            }
            if (node.bandwidth.is_none() || is_local && node.has_fast_local_links) && end.unsent() == 0 {
                self.deliver(at, to, bytes);
            } else {
                end.outbox.push(&envelope, &mut end.socket);
                end.outbox.changed_load(writer.limits()).into_iter().for_each(|load| writer.set_load(id, load));
                node.traffic.may_have_unsent = true;
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: Vec<u8>) {
        let distance = if self.nodes[from].place.datacenter == self.nodes[to].place.datacenter { 0 } else { 25 };
        let (delay, node) = (distance + self.random.u64(..=self.jitter), &mut self.nodes[to]);
        if let Some(end) = node.links.get_mut(&from) {
            node.traffic.arrives_at = node.traffic.arrives_at.min(self.now + delay);
            end.queue.push_back((self.now + delay, bytes));
        }
    }

    /// Sends the bytes of one millisecond. As with TCP, the links share the bandwidth equally, and one that is cut takes none.
    pub fn drain_links(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.traffic.may_have_unsent = node.traffic.may_have_unsent && node.links.values().any(|end| end.unsent() > 0);
        if !node.traffic.may_have_unsent {
            return;
        }
        let is_active = |(to, end): &(&usize, &End)| end.unsent() > 0 && !self.cuts.contains(&(at, **to));
        let mut active: Vec<_> = node.links.iter().filter(is_active).map(|(to, end)| (end.unsent(), *to)).collect();
        let until = |millis: u64| node.bandwidth.map(|bandwidth| (bandwidth * millis / 1000) as usize);
        let mut budget = until(self.now + 1).zip(until(self.now)).map_or(usize::MAX, |(next, now)| next - now);
        // A link that needs less than its share leaves the rest to the others.
        active.sort_unstable();
        for (number, (unsent, to)) in active.iter().enumerate() {
            let share = (budget / (active.len() - number)).min(*unsent);
            budget -= share;
            self.drain_link(at, *to, share);
        }
    }

    fn drain_link(&mut self, at: usize, to: usize, bytes: usize) {
        let (moment, node) = (self.moment(at), &mut self.nodes[at]);
        let Some(end) = node.links.get_mut(&to).filter(|_| bytes > 0) else { return };
        while end.socket.len() < bytes && end.outbox.next_piece(&mut end.socket) {}
        let mut sent = Chain::default();
        end.socket.take_front(bytes.min(end.socket.len()), Some(&mut sent));
        end.outbox.on_carried(sent.len(), moment);
        if let Some(writer) = &mut node.writer
            && let Some(load) = end.outbox.changed_load(writer.limits())
        {
            writer.set_load(end.peer, load);
        }
        self.deliver(at, to, sent.into_vec());
    }
}

fn encoded(envelope: &Envelope) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    envelope.encode(&mut bytes);
    bytes
}
