//! Gossip in a run that changes the members. The decisions are the daemon's: `Membership`, `Gaining`, `Discovery` and `ranges`.
//! An exchange is a model: after a random delay a node takes the table of another one, unless they are cut off from each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_cluster::membership::entry;
use dynomite_cluster::{
    Announcement, Discovery, Gaining, GossipEntry, MemberList, Membership, Observed as _, OperatorDecision,
    RingKnowledge,
};
use dynomite_replication::{ClusterEnvironment as _, Environment as _, MemberJobs, OwnMembership, ranges};
use dynomite_ring::{Node, NodeState, PeerId, Release};
use dynomite_state::{Change, MissingData};

use super::{Member, World, place};
use crate::network::Holder;
use crate::node::{epoch_micros, member_at};
use crate::site::Site;

/// The interval in which all nodes exchange their tables without news.
const ROUND: Duration = Duration::from_millis(500);
const DELAY_MICROS_MAX: usize = 3000;

/// The gossip of one process.
pub struct Gossip {
    pub jobs: Arc<MemberJobs>,
    site: Arc<Site>,
    membership: Membership,
    gaining: Gaining,
    discovery: Discovery,
    knowledge: RingKnowledge,
    /// The stamp and the state of its last entry.
    said: (u64, NodeState),
    /// When it takes the table of each other member.
    pulls: BTreeMap<usize, Moment>,
    round_at: Moment,
}

impl Gossip {
    fn table(&mut self, now: Moment) -> Vec<GossipEntry> {
        let (control, release) = (&self.site.control, Some(Release::own([true, false])));
        let state = control.node.state();
        self.said = (seconds(now).max(self.said.0 + u64::from(self.said.1 != state)), state);
        let knowledge = if control.fence.is_switching() { RingKnowledge::Switching } else { self.knowledge };
        let own =
            GossipEntry { stamp: self.said.0, state, release, knowledge, ..entry(self.membership.topology().own()) };
        self.membership.entries(own, &*self.site)
    }

    fn on_table(&mut self, table: &[GossipEntry], now: Moment) {
        let (site, sender, topology) = (&*self.site, &table[0], self.membership.topology().clone());
        ranges::hint_gaining(site, &mut self.gaining, &topology);
        let own = (&*topology, self.membership.advertised());
        lock(site.reports()).on_table(&(sender.host.clone(), 8101), table, own, |_, node| site.is_up(node));
        // The tokens of a node that is starting may be old, and a newcomer gets its range when it knows the members.
        let is_new = topology.find(&sender.host, 8101).is_none();
        if sender.knowledge == RingKnowledge::Starting
            && self.knowledge == RingKnowledge::Known
            && (is_new || topology.has_one_copy())
        {
            return;
        }
        if self.knowledge == RingKnowledge::Starting && sender.knowledge != RingKnowledge::Starting {
            self.membership.look_for_own_range();
        }
        let peer = topology.find(&sender.host, 8101);
        peer.into_iter().for_each(|peer| self.gaining.on_table(peer, table, &topology));
        let announce = |(at, GossipEntry { datacenter, rack, tokens, stamp, state, host, release, .. })| {
            let node =
                Node { name: host.clone(), host, port: 8101, datacenter, rack, tokens, secured: false, clients: None };
            Announcement { node, is_complete: true, state, stamp, is_own: at == 0, release }
        };
        let announcements: Vec<Announcement> = table.iter().cloned().enumerate().map(announce).collect();
        self.membership.on_table(&announcements[0].node.clone(), announcements, seconds(now), site);
        self.discovery.on_table(peer, sender.knowledge);
    }

    /// Lets the worker and the threads use what gossip knows, in the order of the daemon's task.
    fn publish(&mut self, node: &mut crate::node::Node, now: Moment) {
        let (site, shown) = (&*self.site, node.ring.topology());
        for decision in std::mem::take(&mut *lock(&site.decisions)) {
            self.membership.decide(decision, seconds(now), site).expect("a decision that the node has checked");
        }
        let (before, has_links) = (
            self.knowledge,
            self.discovery.answered.iter().all(|peer| shown.node(*peer).is_none_or(|node| site.is_up(node))),
        );
        if before != RingKnowledge::Known && has_links && (shown.is_alone() || self.discovery.is_confirmed(&shown)) {
            self.knowledge = RingKnowledge::Known;
        } else if before == RingKnowledge::Starting && has_links && self.discovery.has_seen_switch {
            self.knowledge = RingKnowledge::Switching;
        }
        let keeps_place = before == RingKnowledge::Starting && self.knowledge != before && site.can_transfer(&shown);
        if keeps_place && self.membership.had_other_range() {
            match self.membership.remembered_tokens() {
                Some(tokens) => _ = self.membership.decide(OperatorDecision::Move(tokens), seconds(now), site),
                None => _ = site.control.node.change_state(NodeState::Normal, NodeState::Left),
            }
        }
        let topology = self.membership.topology().clone();
        if topology.epoch() != shown.epoch() {
            let may_gain = before == RingKnowledge::Known && site.can_fetch(&topology);
            let gaining = if may_gain { topology.gaining_since(&shown) } else { BTreeSet::new() };
            self.gaining.add(&gaining, now);
            gaining.contains(&PeerId::SELF).then(|| site.shared().lack(MissingData::Keys));
            node.set_topology(topology.clone(), now);
            gaining.contains(&PeerId::SELF).then(|| site.shared().fetch_gained());
            site.announce();
        }
        for (id, peer) in topology.nodes().skip(1) {
            node.learn(peer, self.gaining.state(id, self.membership.record(id).state));
            let status = site.status(peer).expect("a member");
            if let Some(place) = ranges::takes_writes(site.shared(), peer, &status) {
                status.set_behind(false);
                site.shared().write_pause.learned(&place);
            }
        }
        let has_place = self.knowledge != RingKnowledge::Starting;
        *lock(&site.own) = OwnMembership {
            has_place,
            may_be_duplicate: !has_place,
            is_listed: self.membership.is_listed(),
            ..OwnMembership::default()
        };
        if has_place {
            ranges::note_ring(site, &topology);
        }
        if self.knowledge != before {
            site.announce();
            (self.knowledge == RingKnowledge::Known)
                .then(|| site.control.fence.change(|fence| fence.unknown_since = None));
        }
    }
}

impl World {
    /// Starts the gossip and the jobs of a process, in a run that changes the members.
    pub(super) fn start_gossip(&mut self, number: usize) {
        let (Some(change), Some(healer)) = (&mut self.change, &self.members[number].healer) else { return };
        let (site, now) = (healer.site.clone(), self.now);
        let (topology, control) = (site.topology(), &site.control);
        let state = change.saved_state(number);
        control.node.set_state(if state == NodeState::Normal && site.shared().lacks_anything() {
            NodeState::Resuming
        } else {
            state
        });
        control.fence.change(|fence| fence.unknown_since = Some(now));
        let weak = Arc::downgrade(&site);
        control.changes.listen(move |change| {
            if let (Change::State(_) | Change::Learn(_) | Change::Fence, Some(site)) = (change, weak.upgrade()) {
                site.announce();
            }
        });
        let mut membership = Membership::new(topology.clone(), (topology.own().host.clone(), 8101));
        membership.confirm_seeds(Vec::new());
        let jobs = MemberJobs::new(site.clone());
        jobs.listen();
        jobs.examine_datastore(state == NodeState::Joining);
        change.gossip.insert(
            number,
            Gossip {
                jobs,
                membership,
                gaining: Gaining::default(),
                discovery: Discovery::new(&topology, MemberList::InDoubt),
                knowledge: RingKnowledge::Starting,
                said: (0, NodeState::Unknown),
                pulls: BTreeMap::new(),
                round_at: now,
                site,
            },
        );
    }

    /// Lets the exchanges take place that are due, and plans those of nodes with news.
    pub(super) fn gossip(&mut self) {
        let (now, mut change) = (self.now, self.change.take().expect("a run that changes the members"));
        change.gossip.retain(|number, _| self.members[*number].node.is_some());
        for number in change.gossip.keys().copied().collect::<Vec<_>>() {
            let own = change.gossip.get_mut(&number).expect("a running node");
            let due: Vec<usize> = own.pulls.iter().filter(|(_, at)| **at <= now).map(|(from, _)| *from).collect();
            own.pulls.retain(|_, at| now < *at);
            for from in due.into_iter().filter(|from| !self.network.is_cut(place(number), place(*from))) {
                let Some(table) = change.gossip.get_mut(&from).map(|other| other.table(now)) else { continue };
                change.gossip.get_mut(&number).expect("a running node").on_table(&table, now);
            }
            let (own, Member { node, life, .. }) =
                (change.gossip.get_mut(&number).expect("a running node"), &mut self.members[number]);
            let (node, holder) = (node.as_mut().expect("a running node"), Holder::Node(number, *life));
            own.publish(node, now);
            let (wishes, topology, state) = (node.look(now), node.ring.topology(), node.control.node.state());
            self.grant(holder, wishes);
            if own.site.has_news.swap(false, Ordering::Relaxed) || own.round_at <= now {
                own.round_at = now + ROUND;
                for other in topology.nodes().skip(1).map(|(_, node)| member_at(&node.host)) {
                    for (to, from) in [(number, other), (other, number)] {
                        let at = now + Duration::from_micros(self.random.below(DELAY_MICROS_MAX) as u64);
                        change.gossip.get_mut(&to).into_iter().for_each(|to| _ = to.pulls.entry(from).or_insert(at));
                    }
                }
            }
            change.save(number, &topology, state);
        }
        self.change = Some(change);
    }
}

fn seconds(now: Moment) -> u64 {
    epoch_micros(now, 0) / 1_000_000
}
