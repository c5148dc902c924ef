//! Merges the *parts* of one shard of the ring, which earlier changes of the ring have left. `docs/internals/log.md` has the
//! safety argument, and `MergeStep` lists the steps.
//!
//! The replicas of the parts stop at sealed markers, and a new log goes on from one marker for all of them. Nothing records an
//! attempt: an owner that crashes or aborts starts from the files and the markers that it finds, as after any other stop.
//! The new log keeps the files of the parts as its ancestors, for a datastore that restarts from an earlier save.
//!
//! The nodes that have a link to an owner take part, too, because their messages for a part would divide the shard again.

mod markers;

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::{FileChange, Writer};
use crate::context::status::Status;
use crate::model::position::NodeId;
use crate::replica::Replica;
use crate::storage::ancestors::Seal;
use crate::storage::record::{InheritedFile, Recovered};
use crate::transport::message::{Envelope, Fitness, MergeNotice, MergeStep, Message};
use crate::writer::shard::Shard;

/// An attempt holds calls for at most so long. An owner that still has its logs, or has lost a peer, waits half as long.
const TIMEOUT: Duration = Duration::from_secs(3);

pub struct ShardMerge {
    tokens: TokenSet,
    is_owner: bool,
    other_owners: Vec<NodeId>,
    began: Moment,
    own: MergeNotice,
    heard: BTreeMap<NodeId, MergeNotice>,
    told: BTreeMap<NodeId, MergeNotice>,
    /// Another node has aborted or is lost, so its calls may no longer wait.
    has_lost_peer: bool,
    /// Why this node must abort.
    failure: Option<&'static str>,
    /// The tokens of the markers that the merged one replaces.
    replaced_markers: Vec<TokenSet>,
    merged: Seal,
    /// The first file of the next log, from `MergeStep::Closed` on.
    next_log: Recovered,
    /// The writer's status just before it has ended the logs of the parts.
    last_status: Status,
}

impl ShardMerge {
    pub fn fail(&mut self, why: &'static str) {
        self.failure = Some(why);
    }

    pub fn on_link_lost(&mut self, id: NodeId) {
        self.told.remove(&id);
        if self.other_owners.contains(&id) {
            self.has_lost_peer = true;
        } else {
            self.heard.remove(&id);
        }
    }

    /// Returns the tokens for which this owner changes its replica, and its status before that. Their keys stay readable,
    /// because no node writes them.
    pub fn switching(&self) -> Option<(&TokenSet, &Status)> {
        let is_switching = matches!(self.own.step, MergeStep::Closed | MergeStep::Merged);
        (is_switching && !self.has_lost_peer && self.failure.is_none()).then_some((&self.tokens, &self.last_status))
    }

    /// Returns true for a message from a node that is on the other side of `Writer::replace_parts`.
    pub fn ignores(&self, tokens: &TokenSet, envelope: &Envelope) -> bool {
        let replaces_at = if self.is_owner { MergeStep::Closed } else { MergeStep::Quiet };
        if self.own.step < replaces_at {
            return *tokens == self.tokens && matches!(envelope.message, Message::Report(_));
        }
        // The sender of a call has aborted, and needs an answer.
        self.tokens.is_cut_by(tokens) && !matches!(envelope.message, Message::Call { .. })
    }

    fn step_of(&self, id: NodeId) -> MergeStep {
        self.heard.get(&id).map_or(MergeStep::Holding, |notice| notice.step)
    }

    /// Returns true if all other owners have reached this step with the same entries as this one.
    fn owners_agree(&self, step: MergeStep) -> bool {
        let agrees = |notice: &MergeNotice| notice.step >= step && notice.parts == self.own.parts;
        self.other_owners.iter().all(|id| self.heard.get(id).is_some_and(agrees))
    }

    fn are_owners_ready(&self) -> bool {
        self.other_owners.iter().filter_map(|id| self.heard.get(id)).all(|notice| notice.step == MergeStep::Ready)
    }

    fn hear(&mut self, from: NodeId, notice: MergeNotice) {
        self.has_lost_peer |= notice.step == MergeStep::Aborted;
        // No abort resumes the ended logs, so the other owners may still merge.
        if notice.step != MergeStep::Aborted || self.step_of(from) < MergeStep::Closed {
            self.heard.insert(from, notice);
        }
    }
}

impl Writer {
    /// Begins to merge the parts of one shard, unless a merge is in progress. Returns how many of this node's shards in the ring
    /// are not merged yet.
    pub fn merge_shards(&mut self) -> usize {
        let ring = self.cx.ring.clone();
        let is_divided = |tokens: &&TokenSet| {
            self.parts_of(tokens).count() > 1 || self.merge.as_ref().is_some_and(|merge| merge.tokens == **tokens)
        };
        let divided: Vec<&TokenSet> = ring.shards().filter(|one| ring.own.includes(one)).filter(is_divided).collect();
        if let Some(tokens) = divided.first() {
            let attempt = self.cx.random.u64(1..);
            self.begin_merge(attempt, tokens);
        }
        divided.len()
    }

    #[cfg(feature = "testing")]
    pub fn merge_step(&self) -> Option<MergeStep> {
        self.merge.as_ref().map(|merge| merge.own.step)
    }

    fn parts_of<'a>(&'a self, tokens: &'a TokenSet) -> impl Iterator<Item = &'a Shard> {
        self.shards.values().filter(|shard| tokens.overlaps(shard.tokens()))
    }

    fn begin_merge(&mut self, attempt: u64, tokens: &TokenSet) {
        if self.merge.is_some() {
            return;
        }
        if self.partition.is_due || !self.parts_of(tokens).all(may_merge) {
            tracing::info!("shards cannot merge now: a replica does not serve, or is no owner");
            return;
        }
        self.cover(tokens);
        self.each(|shard| {
            if tokens.overlaps(shard.tokens()) {
                shard.cx.view.is_merging = true;
                shard.router.recall_waits(&mut shard.cx);
            }
        });
        let (owners, ring) = (self.cx.ring.owners(tokens), self.cx.ring.fingerprint());
        self.last_merge = attempt;
        self.merge = Some(Box::new(ShardMerge {
            tokens: tokens.clone(),
            is_owner: owners.contains(&self.cx.id),
            other_owners: owners.into_iter().filter(|id| *id != self.cx.id).collect(),
            began: self.cx.now,
            own: MergeNotice { attempt, ring, shard: tokens.id(), step: MergeStep::Holding, parts: Vec::new() },
            heard: BTreeMap::new(),
            told: BTreeMap::new(),
            has_lost_peer: false,
            failure: None,
            replaced_markers: Vec::new(),
            merged: Seal::default(),
            next_log: Recovered::default(),
            last_status: Status::default(),
        }));
    }

    #[cold]
    pub(super) fn on_merge_notice(&mut self, from: NodeId, notice: MergeNotice) {
        let invites =
            notice.attempt != self.last_merge && (MergeStep::Holding..MergeStep::Closed).contains(&notice.step);
        let ring = self.cx.ring.clone();
        if invites
            && notice.ring == ring.fingerprint()
            && let Some(tokens) = ring.shards().find(|tokens| tokens.id() == notice.shard)
        {
            self.begin_merge(notice.attempt, tokens);
        }
        match &mut self.merge {
            Some(merge) if merge.own.attempt == notice.attempt => merge.hear(from, notice),
            _ if invites => {
                tracing::info!("this node refuses a merge of shards: it is not ready, or has another ring or merge");
                self.send_notice(from, MergeNotice { step: MergeStep::Aborted, ..notice });
            }
            _ => {}
        }
    }

    fn send_notice(&mut self, to: NodeId, notice: MergeNotice) {
        self.out.messages.push((to, self.cx.envelope(to, Message::ShardMerge(Box::new(notice)))));
    }

    #[cold]
    pub(super) fn advance_merge(&mut self) {
        let Some(mut merge) = self.merge.take() else { return };
        let obstacle = self.merge_obstacle(&merge);
        match obstacle {
            None if merge.is_owner => self.step_as_owner(&mut merge),
            None => self.step_as_router(&mut merge),
            Some(_) if merge.own.step >= MergeStep::Merged => merge.own.step = MergeStep::Ready,
            Some(why) => {
                tracing::info!("a merge of shards is aborted, because {why}");
                self.start_replica(&merge);
                merge.own.step = MergeStep::Aborted;
            }
        }
        for id in self.links.ids().collect::<Vec<_>>() {
            let takes_part = merge.is_owner || merge.heard.contains_key(&id);
            if takes_part && self.versions.understands(id) && merge.told.get(&id) != Some(&merge.own) {
                merge.told.insert(id, merge.own.clone());
                self.send_notice(id, merge.own.clone());
            }
        }
        if obstacle.is_some() || merge.own.step == MergeStep::Ready && merge.are_owners_ready() {
            self.set_all(|view| view.is_merging = false);
        } else {
            self.merge = Some(merge);
        }
    }

    /// Returns why the attempt must end at this node now.
    fn merge_obstacle(&self, merge: &ShardMerge) -> Option<&'static str> {
        let is_closed = merge.own.step == MergeStep::Closed;
        let has_logs = merge.is_owner && merge.own.step < MergeStep::Closed;
        let limit = if has_logs || merge.has_lost_peer { TIMEOUT / 2 } else { TIMEOUT };
        // A closed owner must follow one that merges, or else it is rebuilt.
        let may_follow = is_closed && merge.other_owners.iter().all(|id| merge.step_of(*id) != MergeStep::Aborted);
        if self.cx.is_closing || self.ends.is_some() || merge.is_owner && !self.cx.is_open {
            Some("this node's log stops")
        } else if is_closed && self.shards.get(&merge.tokens.id()).is_none_or(|shard| shard.replica.is_some()) {
            Some("the shard was divided again")
        } else if merge.has_lost_peer && !may_follow {
            Some("another node is lost, or has aborted it")
        } else if self.cx.now.since(merge.began) >= limit {
            Some("the nodes have not come to rest in time")
        } else {
            merge.failure
        }
    }

    fn step_as_router(&mut self, merge: &mut ShardMerge) {
        if merge.own.step == MergeStep::Holding && self.are_parts_quiet(merge) {
            self.replace_parts(merge);
            merge.own.step = MergeStep::Quiet;
        }
        if merge.are_owners_ready() {
            merge.own.step = MergeStep::Ready;
        }
    }

    fn step_as_owner(&mut self, merge: &mut ShardMerge) {
        let is_quiet = |id: NodeId| merge.step_of(id) >= MergeStep::Quiet;
        let are_owners_quiet = merge.other_owners.iter().copied().all(is_quiet);
        let are_routers_quiet = self.links.ids().all(|id| merge.other_owners.contains(&id) || is_quiet(id));
        if merge.own.step < MergeStep::Closed && are_routers_quiet && self.are_parts_quiet(merge) {
            merge.own.step = merge.own.step.max(MergeStep::Quiet);
            if are_owners_quiet {
                self.close_if_level(merge);
            }
        }
        if merge.own.step == MergeStep::Closed && !self.datastore.reads_markers() {
            let has_any_merged = merge.other_owners.iter().any(|id| merge.step_of(*id) >= MergeStep::Merged);
            if has_any_merged || merge.owners_agree(MergeStep::Closed) {
                tracing::info!("{} shards with the same owners are merged", merge.own.parts.len());
                self.delete_replaced_markers(merge);
                self.start_replica(merge);
                merge.own.step = MergeStep::Merged;
            }
        }
        let is_readable = |shard: &Shard| shard.replica.as_ref().is_some_and(|one| one.is_readable(&shard.cx));
        if merge.own.step == MergeStep::Merged && self.parts_of(&merge.tokens).all(is_readable) {
            merge.own.step = MergeStep::Ready;
        }
    }

    fn are_parts_quiet(&self, merge: &ShardMerge) -> bool {
        let is_quiet = |shard: &Shard| {
            shard.router.only_holds_calls()
                && shard.cx.cached_reads.is_empty()
                && shard.replica.is_some() == merge.is_owner
        };
        !self.calls.has_divided() && self.parts_of(&merge.tokens).all(is_quiet)
    }

    /// Ends the logs of the parts if every owner has all their entries in its datastore.
    fn close_if_level(&mut self, merge: &mut ShardMerge) {
        let Some(markers) = self.sealed_markers(&merge.tokens) else { return };
        if self.datastore.reads_markers() {
            return;
        }
        let parts: Vec<_> = markers.iter().map(|(id, marker)| (*id, marker.applied.clone())).collect();
        if parts != merge.own.parts {
            merge.own.parts = parts;
            merge.own.step = MergeStep::Quiet;
            self.write_merged_marker(merge, &markers);
        } else if merge.own.step == MergeStep::Level && merge.owners_agree(MergeStep::Level) {
            merge.last_status = self.status();
            self.replace_parts(merge);
            merge.own.step = MergeStep::Closed;
        }
    }

    /// Replaces the parts by one shard without a replica, in which their calls go on waiting.
    fn replace_parts(&mut self, merge: &mut ShardMerge) {
        self.collect_all();
        let ids = self.ids(|shard| merge.tokens.overlaps(shard.tokens()));
        let parts: Vec<Shard> = ids.iter().filter_map(|id| self.shards.remove(id)).collect();
        self.cover(&merge.tokens);
        let whole = self.shards.get_mut(&merge.tokens.id()).expect("the ring does not cut its own shard");
        whole.cx.view.is_merging = true;
        for part in &parts {
            self.cx.counts.add(&part.cx.counts);
            whole.cx.see(part.cx.stamps.last());
            whole.cx.view.clocks = part.cx.clocks.clone();
            for (caller, call) in part.router.held_calls(&part.cx) {
                whole.submit(caller, call);
            }
        }
        if merge.is_owner {
            self.replace_files(merge, &parts);
        }
    }

    /// Writes the first file of the next log, which inherits the files of the parts, and then deletes their directories.
    fn replace_files(&mut self, merge: &mut ShardMerge, parts: &[Shard]) {
        let (mut state, mut inherited) = (Recovered::default(), Vec::new());
        for Shard { replica, cx, .. } in parts {
            let Some(replica) = replica else { continue };
            let history = replica.report(cx).history;
            state.parent.join(&history.parent);
            state.loss = state.loss.joined(history.loss);
            let ancestors = replica.to_ancestors(&merge.merged, cx);
            let count: usize = ancestors.iter().map(|one| one.files.len()).sum();
            inherited.extend((0..count as u64).rev().map(|age| InheritedFile { shard: cx.tokens.id(), age }));
            state.ancestors.extend(ancestors);
        }
        // The replica must not run before the next step, so this one only makes the file.
        let mut cx = self.cx.for_shard(merge.tokens.clone());
        Replica::open(state, &mut cx);
        let mut segment = cx.out.segment.take().expect("a replica begins a file when it opens");
        segment.inherited = inherited;
        merge.next_log.read(&segment.start).expect("a release reads its own files");
        let id = merge.tokens.id();
        self.out.files.extend([(id, FileChange::Begin(segment)), (id, FileChange::Sync)]);
        self.out.files.extend(parts.iter().map(|part| (part.tokens().id(), FileChange::DeleteAll)));
    }

    /// Gives a closed owner a new log. If the parts still have their markers, those divide it.
    fn start_replica(&mut self, merge: &ShardMerge) {
        self.each(|shard| {
            if merge.is_owner && shard.cx.is_open && shard.replica.is_none() && merge.tokens.includes(shard.tokens()) {
                shard.open(merge.next_log.clone());
            }
        });
        self.share();
        self.collect_all();
        let id = merge.tokens.id();
        if self.cx.is_open && merge.own.step == MergeStep::Closed && !self.shards.contains_key(&id) {
            self.out.files.push((id, FileChange::DeleteAll));
        }
    }
}

/// Returns true if all replicas of a part are owners that serve, as far as this node knows.
fn may_merge(shard: &Shard) -> bool {
    let cx = &shard.cx;
    let Some(replica) = &shard.replica else { return !cx.members.is_owner(cx.id) };
    let serves = |id| cx.peers.fitness(id, cx.now) == Fitness::Fit && cx.peers.hears_directly(id, cx.now);
    replica.fitness(cx) == Fitness::Fit && cx.others().all(|member| member.is_owner && serves(member.id))
}
