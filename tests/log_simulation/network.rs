//! The links between the writers.

use std::collections::VecDeque;

use dynomite_log::NodeId;
use dynomite_log::message::Envelope;

use crate::ring::index_of;
use crate::world::World;

/// All times are milliseconds.
const LINK_SILENCE: u64 = 2000;

/// One end of a link.
pub struct End {
    /// The id with which the other end has begun the link.
    peer: NodeId,
    /// The messages to this end, each with the time of its arrival.
    queue: VecDeque<(u64, Vec<u8>)>,
    heard: u64,
    /// The other end has closed the link in a way that this one sees.
    is_ended: bool,
}

impl World {
    /// Closes the links of a process that has ended.
    pub fn close_links(&mut self, at: usize, is_noticed: bool) {
        for peer in std::mem::take(&mut self.nodes[at].links).into_keys() {
            self.nodes[peer].links.get_mut(&at).into_iter().for_each(|end| end.is_ended |= is_noticed);
        }
    }

    /// The writer closes all its links.
    pub fn drop_links(&mut self, at: usize) {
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
                let (end, node) =
                    (End { peer: id, queue: VecDeque::new(), heard: self.now, is_ended: false }, &mut self.nodes[at]);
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
        let Some(writer) = &mut node.writer else { return };
        let expected = now.is_multiple_of(50).then(|| writer.expected());
        for (peer, end) in &mut node.links {
            let is_cut = self.cuts.contains(&(*peer, at));
            while end.queue.front().is_some_and(|(due, _)| *due <= now && !is_cut)
                && let Some((_, bytes)) = end.queue.pop_front()
            {
                writer.on_bytes(end.peer);
                writer.on_message(end.peer, Envelope::decode(&bytes).ok().flatten().expect("a whole message").0);
                (end.heard, node.has_news) = (now, true);
            }
            if expected.as_ref().is_some_and(|expected| !expected.contains(&end.peer)) {
                end.heard = now;
            }
            if end.is_ended && !is_cut && end.queue.is_empty() || expected.is_some() && now - end.heard > LINK_SILENCE {
                writer.on_link_lost(end.peer);
                lost.push(*peer);
            }
        }
        for peer in lost {
            self.nodes[at].links.remove(&peer);
            self.nodes[at].has_news = true;
            self.nodes[peer].links.get_mut(&at).into_iter().for_each(|end| end.is_ended = true);
        }
    }

    pub fn transmit(&mut self, at: usize, messages: Vec<(NodeId, Envelope)>) {
        for (id, envelope) in messages {
            let to = index_of(id);
            if self.nodes[at].links.get(&to).is_none_or(|end| end.peer != id) {
                continue;
            }
            let distance = if self.nodes[at].place.datacenter == self.nodes[to].place.datacenter { 0 } else { 25 };
            let (due, mut bytes) = (self.now + distance + self.random.u64(..=self.jitter), Vec::new());
            envelope.encode(&mut bytes);
            self.nodes[at].sent = (self.nodes[at].sent.0 + 1, self.nodes[at].sent.1 + bytes.len() as u64);
            self.nodes[to]
                .links
                .get_mut(&at)
                .into_iter()
                .zip([bytes])
                .for_each(|(end, bytes)| end.queue.push_back((due, bytes)));
        }
    }
}
