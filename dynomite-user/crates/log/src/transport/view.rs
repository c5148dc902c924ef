//! The facts that a replica reads and never changes: the time, the ring, the other nodes, and its share of this node.
//! Only the shard and the writer set them.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::Database;
use dynomite_ring::TokenSet;

use crate::base::stopwatch::Lap;
use crate::model::checkpoint::{Manifest, Reloads};
use crate::model::clocks::Clocks;
use crate::model::effect::FUNCTIONS;
use crate::model::fault::{Fault, NodeFacts};
use crate::model::members::{Member, Members, Ring};
use crate::model::position::NodeId;
use crate::model::settings::Settings;
use crate::model::version::Version;
use crate::transport::message::{Content, ReplicaReport};
use crate::transport::outbox::Load;
use crate::transport::patience::STEPS_OF_A_CALL;
use crate::transport::peers::Peers;

/// See `View::lead_rank`.
pub const LAST_RESORT: u8 = u8::MAX - 1;

#[derive(Clone, Default)]
pub struct View {
    pub settings: Arc<Settings>,
    pub id: NodeId,
    pub tokens: TokenSet,
    /// See `Ring::position_of`.
    pub position: u32,
    /// The version that the cluster uses.
    pub version: Version,
    /// A random number that identifies this process, from the moment at which it has begun to deal with these tokens.
    pub process: u64,
    pub ring: Arc<Ring>,
    pub members: Members,
    pub peers: Peers,
    pub now: Moment,
    /// The time that the writer's caller has spent on the files so far.
    pub on_disk: Duration,
    /// The time by which the datastore expires keys.
    pub wall_micros: u64,
    pub clocks: Clocks,
    /// False while the node stops, or its state forbids it to serve.
    pub is_willing: bool,
    pub facts: NodeFacts,
    /// The datastore would refuse most writes that this replica executes as the leader.
    pub is_out_of_memory: bool,
    /// A sync of the log takes so long that another replica should lead.
    pub has_slow_disk: bool,
    pub checkpoint: Option<Arc<Manifest>>,
    /// The datastore is no cache, and the last attempt at a checkpoint has not failed.
    pub expects_checkpoints: bool,
    pub reloads: Reloads,
    /// This node's fault, as in its last report.
    pub fault: Option<Fault>,
    /// The links are about to be closed, so new calls of this node wait.
    pub is_closing: bool,
    /// The replica ends after that.
    pub seals: bool,
    /// The shard merges with others, so new calls of this node wait, and an idle replica seals its marker.
    pub is_merging: bool,
    /// This process has the files of the log.
    pub is_open: bool,
    /// A node of this rack has had a link to this one, and has none now.
    pub misses_neighbour: bool,
    /// The node has no other replica. Then every key of the datastore belongs to this one, whatever its token is.
    pub is_alone: bool,
    /// A replica of this node has come too late with keys from before the log.
    pub has_late_keys: bool,
    /// The datastore is a memcached that refuses `flush_all`.
    pub forbids_flush: bool,
    /// When the writer last noticed that another client had flushed its memcached.
    pub flushed_directly_at: Option<Moment>,
    /// This replica's share of `Limits::memory`.
    pub bytes_max: usize,
    /// The number of this node's replicas that share `Settings::keys_per_second`.
    pub copiers: u32,
    /// The replicas of a node are rebuilt one after the other, and it is this one's turn.
    pub may_scan: bool,
    /// Of the parts of a shard, this one publishes the messages in entries of the whole.
    pub publishes_inherited: bool,
    /// An operator has accepted the losses up to this time.
    pub accepted_micros: u64,
    /// Since when a node without a replica asks for reports.
    pub asks_since: Moment,
}

impl View {
    /// Returns the time until a call's deadline. Large values postpone that deadline, also for a call in progress.
    #[inline]
    pub fn time_until(&self, deadline: Moment) -> Duration {
        (deadline + self.peers.patience.extension(self.now) * STEPS_OF_A_CALL).since(self.now)
    }

    /// Returns true if a call's time is over.
    #[inline]
    pub fn is_past(&self, deadline: Moment) -> bool {
        self.time_until(deadline).is_zero()
    }

    /// Returns a time limit with the extension that large values have caused.
    #[inline]
    pub fn extended(&self, limit: Duration) -> Duration {
        limit + self.peers.patience.extension(self.now)
    }

    /// Returns true if the clock has become wrong or right, or has returned from the future.
    #[inline]
    pub fn set_time(&mut self, now: Moment, wall_micros: u64) -> bool {
        (self.now, self.wall_micros) = (now, self.clocks.follow_host(now, wall_micros));
        self.clocks.set_time(now, self.wall_micros) || self.clocks.was_ahead(self.wall_micros)
    }

    #[inline]
    pub fn lap(&self) -> Lap {
        Lap { at: self.now, on_disk: self.on_disk }
    }

    /// Returns true if this node's clock is wrong, and a replica of its datacenter has a right one. Its calls then wait for that
    /// replica, because this datastore would give keys wrong deadlines, and find them expired too early or too late.
    pub fn defers_to_clock(&self) -> bool {
        let may_be_outvoted = || self.members.group().count() > 1 && self.members.replicas().count() > 2;
        let has_deputy = || self.members.group().any(|id| self.peers.follows_log(id, self.now));
        self.clocks.is_wrong() && self.has_right_clock_nearby()
            || self.clocks.is_doubted(self.now, has_deputy) && may_be_outvoted()
    }

    /// Returns true if the clock has jumped during a batch, so that another replica must execute its calls.
    pub fn has_mistimed(&self, sent_at: Moment) -> bool {
        self.defers_to_clock() || self.clocks.has_returned_since(sent_at) && self.has_right_clock_nearby()
    }

    fn has_right_clock_nearby(&self) -> bool {
        self.members.group().any(|id| self.clocks.is_right(id))
    }

    #[inline]
    pub fn is_in_range(&self, key: &[u8]) -> bool {
        self.tokens.contains(self.settings.token(Database::of_name(key).1))
    }

    /// Returns true if this replica is responsible for a key of its datastore. A script may write a key of any token.
    pub fn holds(&self, key: &[u8]) -> bool {
        (self.is_alone || key == FUNCTIONS || self.is_in_range(key))
            && self.settings.databases.contains(Database::of_name(key).0)
    }

    /// Returns true if one command deletes all keys of this shard, and no others. memcached's `flush_all` may spare items that
    /// were used in the same second.
    pub fn can_flush_at_once(&self) -> bool {
        self.is_alone && !self.settings.has_memcached()
    }

    /// Returns the other replicas of the shard.
    pub fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.replicas().filter(|member| member.id != self.id)
    }

    /// Returns the other replicas that are reachable with their reports, those of this datacenter first.
    pub fn reachable(&self) -> impl Iterator<Item = (&Member, &ReplicaReport)> {
        let is_near = |member: &&Member| member.datacenter == self.members.datacenter;
        let others = self.others().filter(is_near).chain(self.others().filter(move |member| !is_near(member)));
        others.filter_map(|member| Some((member, self.peers.report(member.id, self.now)?)))
    }

    /// Returns another replica of this datacenter that is reachable, and reports that it leads.
    pub fn reported_leader(&self) -> Option<NodeId> {
        self.members.group().find(|id| self.peers.report(*id, self.now).is_some_and(|report| report.is_leader))
    }

    /// Returns true if this node and the reachable replicas are more than half of the shard's replicas.
    pub fn reaches_majority(&self) -> bool {
        2 * (self.reachable().count() + 1) > self.members.replicas().count()
    }

    /// Returns the reachable replicas whose datastores are complete.
    pub fn sources(&self) -> impl Iterator<Item = (&Member, &ReplicaReport)> {
        self.reachable().filter(|(_, report)| report.content == Content::Whole)
    }

    /// Returns true if a replica is reachable, and its datastore is complete.
    pub fn is_source(&self, id: NodeId) -> bool {
        self.peers.report(id, self.now).is_some_and(|report| report.content == Content::Whole)
    }

    pub fn is_only_replica(&self) -> bool {
        self.others().next().is_none()
    }

    /// Returns true if another replica runs and was complete at its last report. That report may be old after a pause of this node.
    pub fn has_other_copy(&self) -> bool {
        let runs = |id| self.peers.is_linked(id) || self.peers.is_reachable(id, self.now);
        let is_whole = |id| self.peers.last_report(id).is_some_and(|report| report.content == Content::Whole);
        self.others().any(|member| runs(member.id) && is_whole(member.id))
    }

    /// Returns true if the link to another replica has so long a backlog that new writes wait.
    pub fn is_congested(&self) -> bool {
        self.others().any(|member| self.peers.load(member.id, self.now) == Load::Congested)
    }

    /// Returns the part of a limit that falls to this shard by its tokens.
    pub fn share_of(&self, limit: u64) -> u64 {
        (limit as f64 * self.tokens.size() as f64 / self.ring.own.size().max(self.tokens.size()).max(1) as f64) as u64
    }

    pub fn is_near(&self, id: NodeId) -> bool {
        self.members.group().any(|near| near == id)
    }

    /// Returns true if a reply from another datacenter is probably on its way, even if its sender is not heard now.
    pub fn has_far_backlog(&self, from: NodeId) -> bool {
        self.peers.has_had_backlog(from, self.now) && !self.is_near(from)
    }

    /// Returns true if an earlier replica of this datacenter catches up from another one. This one then gets the same from there.
    pub fn has_forerunner(&self) -> bool {
        self.forerunners().next().is_some()
    }

    /// The same for any other replica of this datacenter, also a later one.
    pub fn has_fed_neighbour(&self) -> bool {
        let mut reports = self.members.group().filter_map(|id| self.peers.report(id, self.now));
        reports.any(|report| report.history.is_fed_from_afar)
    }

    pub fn forerunners(&self) -> impl Iterator<Item = &ReplicaReport> {
        let earlier = self.members.group().take_while(|id| *id != self.id);
        earlier.filter_map(|id| self.peers.report(id, self.now)).filter(|report| report.history.is_fed_from_afar)
    }

    /// Returns 0 for the shard's preferred leader, and at least `LAST_RESORT` for a replica that leads only if no other one can.
    pub fn lead_rank(&self) -> u8 {
        match self.members.lead_rank(self.id, self.position).filter(|_| !self.facts.avoids_lead) {
            Some(_) if self.is_out_of_memory || self.has_slow_disk => LAST_RESORT,
            rank => rank.unwrap_or(u8::MAX),
        }
    }

    /// Returns this node's position among the replicas, by which they take turns.
    pub fn rank(&self) -> u32 {
        self.members.replicas().position(|member| member.id == self.id).unwrap_or_default() as u32
    }
}
