//! The links of a writer: passes each message to the shards that it is for, and to the next node if this one is a relay.
//! A message names its shard by an id. The tokens of that id precede it once on each link.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::Writer;
use crate::base::rules::Rule;
use crate::base::sorted_map::SortedMap;
use crate::model::position::NodeId;
use crate::transport::message::{Ending, Envelope, InvalidMessage, Message, OfferStep};
use crate::transport::outbox::Load;
use crate::transport::patience::{self, Patience};
use crate::transport::peers::REPORT_PERIOD;

#[derive(Default)]
struct Link {
    /// The shards whose tokens the other end has got.
    introduced: BTreeSet<u64>,
    /// How far the other end is with giving up the log, and what it has been told about this one.
    ending: Ending,
    told: Ending,
    /// The last `Message::Accepted` that it has got.
    accepted_micros: u64,
    /// The pieces of a message that has not arrived completely.
    pieces: Vec<u8>,
    /// When the first bytes of the next message or piece have come.
    receives_since: Option<Moment>,
}

#[derive(Default)]
pub struct Links {
    links: SortedMap<NodeId, Link>,
    /// The nodes that have ever had a link to this process.
    met: BTreeSet<NodeId>,
    /// The tokens of every shard that this process has had or heard of.
    shards: HashMap<u64, TokenSet>,
    /// Messages for a part of a shard that cannot be divided yet, each with its link.
    deferred: Vec<(NodeId, Envelope)>,
    /// The patience for the values that this writer has met itself. It does not pass on what others announce.
    announced: Patience,
}

impl Links {
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.links.keys().copied()
    }

    pub fn endings(&self) -> impl Iterator<Item = (NodeId, Ending)> + '_ {
        self.links.iter().map(|(id, link)| (*id, link.ending))
    }

    pub fn learn(&mut self, tokens: TokenSet) {
        self.shards.insert(tokens.id(), tokens);
    }

    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }
}

impl Writer {
    /// Returns the nodes that send at least ten messages a second. The link to any other node may be silent.
    pub fn expected(&self) -> BTreeSet<NodeId> {
        self.shards.values().flat_map(|shard| shard.asked().into_iter().chain(shard.router.senders())).collect()
    }

    /// Returns the nodes to which the caller must keep a link.
    pub fn wanted_links(&self) -> BTreeSet<NodeId> {
        let asked = self.shards.values().flat_map(|shard| shard.asked());
        asked.chain(self.cx.ring.rack().iter().copied()).filter(|id| *id != self.cx.id).collect()
    }

    pub fn name_of(&self, id: NodeId) -> &str {
        self.cx.ring.name(id)
    }

    /// Returns true if the node wants a link to this one, too.
    pub fn is_replica(&self, id: NodeId) -> bool {
        self.replicas().any(|(_, cx)| cx.members.is_owner(id) && cx.members.is_owner(cx.id))
    }

    pub fn on_link(&mut self, id: NodeId) {
        if self.links.links.contains_key(&id)
            && let Some(merge) = &mut self.merge
        {
            merge.on_link_lost(id);
        }
        self.links.links.insert(id, Link::default());
        self.links.met.insert(id);
        self.versions.on_link(id);
        self.note_neighbours();
        self.each(|shard| shard.on_link(id));
    }

    /// The link on which messages to this node were sent is lost.
    pub fn on_link_lost(&mut self, id: NodeId) {
        self.links.links.remove(&id);
        self.versions.on_link_lost(id);
        if let Some(merge) = &mut self.merge {
            merge.on_link_lost(id);
        }
        self.links.deferred.retain(|(through, _)| *through != id);
        self.note_neighbours();
        self.each(|shard| shard.on_link_lost(id));
    }

    /// The host of this node has refused a connection.
    pub fn on_refused(&mut self, id: NodeId) {
        self.shards.values_mut().for_each(|shard| shard.cx.view.peers.on_refused(id, shard.cx.view.now));
    }

    pub(super) fn note_neighbours(&mut self) {
        let is_missed =
            |id: &NodeId| *id != self.cx.id && self.links.met.contains(id) && !self.links.links.contains_key(id);
        let misses_neighbour = self.cx.ring.rack().iter().any(is_missed);
        self.set_all(|view| view.misses_neighbour = misses_neighbour);
    }

    /// Bytes have come on the link to this node. A long message holds up those of all shards.
    pub fn on_bytes(&mut self, from: NodeId) {
        let now = self.cx.now;
        let since = self.links.links.get_mut(&from).map_or(now, |link| *link.receives_since.get_or_insert(now));
        // On a slow link one piece takes longer than a request may wait, so a part of it must show the backlog already.
        let is_slow = now.since(since) >= REPORT_PERIOD && Rule::SlowPiece.holds();
        for shard in self.shards.values_mut() {
            shard.cx.view.peers.hear_bytes(from, now);
            if is_slow {
                shard.cx.view.peers.hear_piece(from, now);
            }
        }
    }

    /// Returns a time limit of the caller with the extension that large values have caused.
    pub fn extended(&self, limit: Duration) -> Duration {
        self.cx.extended(limit)
    }

    /// A request, a reply or a message has at least this size. The other nodes hear of a large one before it is complete or
    /// executed, and so before this writer falls silent.
    #[inline]
    pub(super) fn on_value(&mut self, bytes: usize) {
        if let Some(extension) = patience::extension_for(bytes)
            && let Some(announced) = self.links.announced.raised_to(extension, self.cx.now)
        {
            self.links.announced = announced;
            self.extend_limits(extension);
            for id in self.links.ids().filter(|id| self.versions.understands(*id)) {
                self.out.messages.push((id, self.cx.envelope(id, Message::Patience(extension.as_millis() as u32))));
            }
        }
    }

    #[cold]
    fn extend_limits(&mut self, extension: Duration) {
        if let Some(patience) = self.cx.peers.patience.raised_to(extension, self.cx.now)
            && Rule::Progress.holds()
        {
            self.set_all(|view| view.peers.patience = patience);
        }
    }

    /// The caller's `Outbox` for this node has another load.
    pub fn set_load(&mut self, id: NodeId, load: Load) {
        self.each(|shard| shard.cx.view.peers.set_load(id, load));
    }

    /// Handles a message that has come on the link to `through`. After an error the caller must close that link.
    pub fn on_message(&mut self, through: NodeId, envelope: Envelope) -> Result<(), InvalidMessage> {
        let mut link = self.links.links.get_mut(&through);
        if let Some(link) = &mut link {
            link.receives_since = None;
        }
        let (Message::Piece(piece), Some(link)) = (&envelope.message, link) else {
            self.on_whole_message(through, envelope);
            return Ok(());
        };
        let (mut bytes, mut used) = (std::mem::take(&mut link.pieces), 0);
        bytes.extend_from_slice(piece);
        self.on_value(bytes.len());
        self.shards.values_mut().for_each(|shard| shard.cx.view.peers.hear_piece(through, shard.cx.view.now));
        while let Some((envelope, len)) = Envelope::decode(&bytes[used..])? {
            self.on_whole_message(through, envelope);
            used += len;
        }
        let rest = if used == 0 { bytes } else { bytes[used..].to_vec() };
        self.links.links.get_or_default(through).pieces = rest;
        Ok(())
    }

    fn on_whole_message(&mut self, through: NodeId, envelope: Envelope) {
        if let Some(announcement) = envelope.announcement {
            self.versions.on_announcement(through, announcement);
            return self.follow_version();
        }
        match envelope.message {
            Message::Shard(ranges) => self.links.learn(TokenSet::new(ranges)),
            Message::Ending(ending) => self.links.links.get_or_default(through).ending = ending,
            Message::Piece(_) => {}
            // The sender has yet to read this node's announcement, and then reports again with its history.
            Message::Report(_) => {}
            _ if !self.versions.understands(through) => {}
            Message::Accepted(micros) => self.on_accepted(micros),
            Message::Patience(millis) => self.extend_limits(Duration::from_millis(millis.into())),
            Message::ShardMerge(notice) => self.on_merge_notice(through, *notice),
            _ if envelope.to == self.cx.id => {
                self.deliver(through, Envelope { message: envelope.message.received(), ..envelope });
            }
            _ if envelope.from == through && self.links.links.contains_key(&envelope.to) => {
                self.out.messages.push((envelope.to, envelope));
            }
            _ => {}
        }
    }

    fn deliver(&mut self, through: NodeId, envelope: Envelope) {
        if let Some(shard) = self.shards.get_mut(&envelope.shard) {
            return shard.on_message(through, envelope);
        }
        let Some(tokens) = self.links.shards.get(&envelope.shard).cloned() else { return };
        if self.merge.as_ref().is_some_and(|merge| merge.ignores(&tokens, &envelope)) {
            return;
        }
        if !self.divide_by(&tokens) {
            return self.links.deferred.push((through, envelope));
        }
        let needs_answer = match &envelope.message {
            Message::Report(report) => report.asks,
            message => matches!(message, Message::Call { .. } | Message::Offer { step: OfferStep::Ask { .. }, .. }),
        };
        if needs_answer {
            self.cover(&tokens);
        }
        for id in self.ids(|shard| tokens.overlaps(shard.tokens())) {
            self.woken(id).into_iter().for_each(|shard| shard.on_message(through, envelope.clone()));
        }
    }

    pub(super) fn deliver_deferred(&mut self) {
        for (through, envelope) in std::mem::take(&mut self.links.deferred) {
            self.deliver(through, envelope);
        }
    }

    /// Puts the tokens of a shard before its first message on each link.
    pub(super) fn introduce_shards(&mut self) {
        let (Links { links, shards, .. }, mut first) = (&mut self.links, Vec::new());
        for (hop, Envelope { shard, .. }) in &self.out.messages {
            if links.get_mut(hop).is_some_and(|link| link.introduced.insert(*shard))
                && let Some(tokens) = shards.get(shard)
            {
                first.push((*hop, self.cx.envelope(*hop, Message::Shard(tokens.ranges().to_vec()))));
            }
        }
        if !first.is_empty() {
            self.out.messages.splice(..0, first);
        }
    }

    pub(super) fn tell_acceptance(&mut self) {
        let micros = self.cx.accepted_micros;
        if micros == 0 {
            return;
        }
        for (id, link) in self.links.links.iter_mut() {
            if link.accepted_micros < micros && self.versions.understands(*id) {
                link.accepted_micros = micros;
                self.out.messages.push((*id, self.cx.envelope(*id, Message::Accepted(micros))));
            }
        }
    }

    /// Tells the other nodes how far this one is with giving up the log. The reports before that have the applied entries.
    pub(super) fn tell_ending(&mut self) {
        if self.ends.is_none() {
            return;
        }
        let ending = self.ending();
        if self.links.links.values().any(|link| link.told != ending) {
            self.shards.values_mut().for_each(crate::writer::shard::Shard::send_reports);
            self.collect_all();
        }
        for (id, link) in self.links.links.iter_mut().filter(|(_, link)| link.told != ending) {
            link.told = ending;
            self.out.messages.push((*id, self.cx.envelope(*id, Message::Ending(ending))));
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;
    use crate::model::members::Ring;
    use crate::model::settings::Settings;
    use crate::transport::message::Report;

    #[test]
    fn a_report_without_a_history_is_dropped() {
        let (own, peer) = (NodeId(1), NodeId(2));
        let ring = Ring::new(&sketch("a/r1:0 a/r2:0"), true, |node| if &*node.rack == "r1" { own } else { peer });
        let mut writer = Writer::new(Settings::default(), own, 0);
        writer.set_ring(ring);
        writer.open(Vec::new());
        writer.on_link(peer);
        writer.advance();
        let shard = *writer.shards.keys().next().unwrap();
        let envelope = |message| Envelope { from: peer, to: own, shard, ..Envelope::of_link(message) };
        // The peer reads version 9, and still uses version 7.
        let announcement = postcard::from_bytes(&[9, 7, 9, 7, 0]).ok();
        writer.on_message(peer, Envelope { announcement, ..envelope(Message::Shard(Vec::new())) }).unwrap();
        let report = Report { process: 5, number: 1, asks: true, ..Report::default() };
        let mut is_heard_after = |message| {
            writer.on_message(peer, envelope(message)).unwrap();
            writer.shards.values().any(|one| one.cx.peers.asking(one.cx.now).any(|id| id == peer))
        };
        assert!(!is_heard_after(Message::Report(Box::new(report.clone()))));
        assert!(is_heard_after(Message::report(report)));
    }
}
