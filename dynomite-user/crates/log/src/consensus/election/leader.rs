//! The leader: it proposes decisions, and counts their confirmations.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use smallvec::SmallVec;

use super::succession::Succession;
use super::thrift::{Demand, Progress, Thrift};
use super::{Election, LEASE, Role};
use crate::base::rules::{Rule, invariant};
use crate::base::sorted_map::SortedMap;
use crate::context::Context;
use crate::model::entry::{Decision, Entry, Term, Voter};
use crate::model::marker::Executed;
use crate::model::position::{NodeId, Origin, Vector};
use crate::storage::store::Store;
use crate::transport::message::{Append, Appended, Fitness, Message, Quote};
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;

/// The leader decides no further write while so many bytes of decisions are not committed.
const OPEN_BYTES_MAX: usize = 2 << 20;

#[derive(Clone)]
pub(super) struct Leadership {
    /// The number of the term's first decision.
    pub(super) opening: u64,
    /// The read index: a majority that acknowledges a round shows that this replica still led when the round began.
    round: u64,
    confirmed_round: u64,
    needs_round: bool,
    round_at: Moment,
    has_majority_at: Moment,
    pub(super) succession: Succession,
    pub(super) followers: SortedMap<NodeId, Follower>,
    thrift: Thrift,
    /// The voters that this leader has removed, and that an owner is to replace.
    pub(super) vacancies: usize,
    /// The voters are exactly the owners, as far as this leader knows their incarnations.
    pub(super) has_final_voters: bool,
    pending: Pending,
    /// The demand of the last `advance`.
    demand: Demand,
    /// The quotes for the last proposed decision, each with its receiver.
    quotes: Vec<(NodeId, Quote)>,
}

/// The most urgent reason for the next `advance`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pending {
    Nothing,
    /// A follower has answered, or lacks a message.
    Follower,
    Proposal,
}

/// Why the leader sends appends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    News,
    Heartbeat,
    Commit,
}

#[derive(Clone, Default)]
pub(super) struct Follower {
    pub(super) origin: Origin,
    /// The last round that it has acknowledged in an append, and the last one in a `Heartbeat`.
    pub(super) round: u64,
    heartbeat: u64,
    /// The last decision that it has logged, and the last one that its disk has. A power failure lowers only the first.
    pub(super) number: u64,
    synced: u64,
    clean: u64,
    /// The last decision, commit and round that were sent.
    sent: (u64, u64, u64),
    /// The last decision of which it was told that the leader's disk has it.
    sent_synced: u64,
    /// The last decision that was sent before the previous heartbeat.
    pub(super) due: u64,
    /// A decision and a later round. A link keeps its order, so the decision is lost if only the round is acknowledged.
    expected: (u64, u64),
}

impl Follower {
    fn progress(&self) -> (u64, u64) {
        (self.number, self.round)
    }

    /// Returns the last decision that need not be sent. A decision that is still on a slow link is not sent again.
    fn begin_append(&mut self, round: u64, is_heartbeat: bool) -> u64 {
        let (number, is_acknowledged) = (self.expected.0, self.round >= self.expected.1);
        let is_lost = is_acknowledged && self.number < number;
        if is_lost {
            self.expected = (self.sent.0, round + 1);
        } else if is_heartbeat && is_acknowledged {
            // A newer decision may still wait at the follower for an entry that it has seen.
            self.expected = (self.due, round);
        }
        if is_heartbeat {
            self.due = self.sent.0;
        }
        if is_lost { self.number } else { self.sent.0 }
    }
}

impl Leadership {
    /// The next `advance` counts the replicas again.
    pub(super) fn recount(&mut self) {
        self.pending = self.pending.max(Pending::Follower);
    }

    /// A follower has answered as this incarnation.
    fn follower_as(&mut self, id: NodeId, origin: Origin) -> &mut Follower {
        self.recount();
        let follower = self.followers.get_or_default(id);
        if follower.origin != origin {
            self.has_final_voters = false;
            *follower = Follower { origin, round: 0, heartbeat: 0, number: 0, synced: 0, clean: 0, ..*follower };
        }
        follower
    }

    /// Returns the follower that is this voter, under the id with which it has confirmed last.
    pub(super) fn follower_for(&self, voter: Voter) -> Option<(NodeId, &Follower)> {
        let same = self.followers.iter().filter(|(id, follower)| voter.is(Voter(**id, follower.origin)));
        same.map(|(id, follower)| (*id, follower)).max_by_key(|(_, follower)| (follower.round, follower.number))
    }
}

impl Election {
    /// Returns true if the leader counts as this voter. It has all decisions, so it may stand for its earlier incarnation.
    pub(super) fn stands_for(&self, voter: Voter, view: &View) -> bool {
        voter.1 == self.origin || voter.0 == view.id && self.voters().iter().all(|one| one.1 != self.origin)
    }

    pub(super) fn lead(&mut self, voters: Option<Vec<Voter>>, store: &Store, cx: &mut Context) {
        invariant!(
            matches!(self.role, Role::Candidate(_)) && self.voted.1 == self.origin,
            "a leader has won its own term"
        );
        invariant!(voters.is_none() || self.position(store).1 == 0, "a unanimous election begins a new stream");
        tracing::info!("this node leads its shard in term {}", self.voted.0);
        cx.counts.terms_won += 1;
        self.role = Role::Leader(Box::new(Leadership {
            opening: self.position(store).1 + 1,
            round: 0,
            confirmed_round: 0,
            needs_round: true,
            round_at: cx.now,
            has_majority_at: cx.now,
            succession: Succession::default(),
            followers: SortedMap::default(),
            thrift: Thrift::default(),
            vacancies: 0,
            has_final_voters: false,
            pending: Pending::Follower,
            demand: Demand::Light,
            quotes: Vec::new(),
        }));
        self.propose_empty(voters, store, cx);
    }

    pub(super) fn propose_empty(&mut self, voters: Option<Vec<Voter>>, store: &Store, cx: &mut Context) {
        let (origin, number) = (self.base.stream, self.position(store).1 + 1);
        let mut seen = store.logged().clone();
        seen.set(origin, number - 1);
        let decision = Some(Decision { term: self.voted, voters, ..Decision::default() });
        let entry = Entry {
            origin,
            number,
            micros: cx.next_stamp(),
            shard: cx.tokens.id(),
            seen,
            decision,
            effects: Bytes::new(),
        };
        self.propose(entry, store, cx);
    }

    pub fn propose(&mut self, entry: Entry, store: &Store, cx: &mut Context) {
        invariant!(
            entry.term().is_some() && entry.term() == self.led_term(),
            "only the leader of a term proposes in it"
        );
        self.push(entry.into(), store, cx);
        if let Role::Leader(own) = &mut self.role {
            own.pending = Pending::Proposal;
            own.quotes.clear();
        }
    }

    /// The first append of the last proposed decision leaves these values out.
    pub fn set_quotes(&mut self, quotes: Vec<(NodeId, Quote)>) {
        if let Role::Leader(own) = &mut self.role {
            own.quotes = quotes;
        }
    }

    /// Returns true if `advance` has work, provided that the members and the ways to them are as before.
    #[inline]
    pub fn has_work(&self, demand: Demand, now: Moment) -> bool {
        let Role::Leader(own) = &self.role else { return false };
        own.pending != Pending::Nothing
            || own.needs_round
            || own.thrift.sends_at().is_some()
            || own.demand != demand
            || now.since(own.round_at) >= REPORT_PERIOD
            || now.since(own.has_majority_at) > LEASE
    }

    /// Returns true if the leader has committed the decisions of all earlier terms, and is not about to hand over.
    pub fn is_established(&self, store: &Store) -> bool {
        matches!(&self.role, Role::Leader(own) if self.committed(store) >= own.opening && !own.succession.has_begun())
    }

    /// The leader has asked no follower for so long, so that time is not their silence. After a whole lease they may have
    /// elected another leader.
    pub fn on_stall(&mut self, gap: Duration, view: &View) {
        if let Role::Leader(own) = &mut self.role
            && gap < view.extended(LEASE)
        {
            own.has_majority_at = own.has_majority_at + gap.saturating_sub(REPORT_PERIOD);
        }
    }

    /// Returns a round that begins after this moment.
    pub fn next_round(&mut self) -> u64 {
        let Role::Leader(own) = &mut self.role else { return u64::MAX };
        own.needs_round = true;
        own.round + 1
    }

    /// Returns true if the leader and the sender of a read are a majority, so that the read needs no round. A later leader needs the
    /// vote of one of them, and the sender checks its own when the reply comes.
    pub fn is_majority_with(&self, node: NodeId, reader: Option<Origin>, view: &View) -> bool {
        let Role::Leader(_) = &self.role else { return false };
        let voter = || self.voters().iter().find(|voter| voter.0 == node).map(|voter| voter.1);
        let reader = match reader {
            Some(_) if !Rule::Reader.holds() => voter(),
            reader => reader,
        };
        reader
            .is_some_and(|one| one != self.origin && self.are_majority([Voter(view.id, self.origin), Voter(node, one)]))
    }

    /// Returns when a message that waits for company must leave.
    pub fn sends_at(&self) -> Option<Moment> {
        if let Role::Leader(own) = &self.role { own.thrift.sends_at() } else { self.acknowledges_at }
    }

    pub fn has_confirmed(&self, round: u64) -> bool {
        matches!(&self.role, Role::Leader(own) if own.confirmed_round >= round || !Rule::ReadRound.holds())
    }

    /// Returns true if a majority has this decision, and none of them depends on another replica to correct a void write.
    pub fn has_clean_majority(&self, Executed { stream, number, .. }: Executed, view: &View) -> bool {
        let is_clean = |voter: &&Voter| match &self.role {
            _ if self.stands_for(**voter, view) => true,
            Role::Leader(own) => own.follower_for(**voter).is_some_and(|(_, one)| one.clean >= number),
            // A former leader gets no acknowledgements. A fit replica has no tainted key, and it has applied the decision
            // only after the replies to its own last batch.
            _ => {
                view.peers.fitness(voter.0, view.now) == Fitness::Fit
                    && view.peers.report(voter.0, view.now).is_some_and(|report| report.applied.get(stream) >= number)
            }
        };
        2 * self.voters().iter().filter(is_clean).count() > self.voters().len()
    }

    /// Returns true if the last decision in `reached` has the reply to a call, and its sender commits that one on arrival.
    pub fn delivers_reply(&self, (node, call): (NodeId, u64), reached: &Vector, store: &Store, view: &View) -> bool {
        let (Role::Leader(own), number) = (&self.role, reached.get(self.base.stream)) else { return false };
        let is_in_step = |one: &Follower| {
            one.number.saturating_add(1) >= number
                && one.sent.0 >= number
                && self.are_majority([Voter(view.id, self.origin), Voter(node, one.origin)])
        };
        let decision = store.get(self.base.stream, number).and_then(|entry| entry.decision.as_ref());
        own.followers.get(&node).is_some_and(is_in_step)
            && decision.is_some_and(|one| one.calls.iter().any(|(id, replies)| *id == call && replies.is_some()))
    }

    /// `unsynced`: the follower has logged so many further decisions, which its disk lacks.
    pub fn on_appended(&mut self, from: NodeId, appended: Appended, unsynced: u64) {
        let Appended { term, round, number, origin, clean } = appended;
        let (Role::Leader(own), true) = (&mut self.role, term == self.voted) else { return };
        let (round, follower) = (round.min(own.round), own.follower_as(from, origin));
        if round >= follower.round {
            (follower.round, follower.number) = (round, number.saturating_add(unsynced));
        }
        (follower.synced, follower.clean) = (follower.synced.max(number), follower.clean.max(clean));
    }

    pub fn on_heartbeat_reply(&mut self, Voter(from, origin): Voter, term: Term, round: u64) {
        let (Role::Leader(own), true) = (&mut self.role, term == self.voted) else { return };
        let (round, follower) = (round.min(own.round), own.follower_as(from, origin));
        follower.heartbeat = follower.heartbeat.max(round);
    }

    /// Returns how many more bytes of writes the leader may decide. So clients write no faster than the links carry.
    pub fn room(&self) -> usize {
        OPEN_BYTES_MAX.saturating_sub(self.proposed.iter().map(|entry| entry.bytes()).sum())
    }

    /// Returns the greatest round and decision that a majority of the voters has.
    fn of_majority(&self, own: &Leadership, store: &Store, view: &View) -> (u64, u64) {
        let reached = |voter: &Voter| match own.follower_for(*voter) {
            _ if self.stands_for(*voter, view) => (own.round, self.synced_part(self.voted, self.position(store).1)),
            Some((_, follower)) => (follower.round.max(follower.heartbeat), follower.synced),
            None => (0, 0),
        };
        let [mut rounds, mut numbers]: [SmallVec<u64, 8>; 2] = Default::default();
        for (round, number) in self.voters().iter().map(reached) {
            rounds.push(round);
            numbers.push(number);
        }
        rounds.sort_unstable();
        numbers.sort_unstable();
        let at = rounds.len().saturating_sub(1) / 2;
        let number = if Rule::Majority.holds() { numbers.get(at) } else { numbers.last() };
        (rounds.get(at).copied().unwrap_or(0), number.copied().unwrap_or(0))
    }

    /// Commits what a majority has confirmed, and sends the news to the followers.
    pub fn advance(&mut self, demand: Demand, store: &mut Store, cx: &mut Context) {
        let Role::Leader(own) = &mut self.role else { return };
        // No reply waits for this commit, so its record can share a write with the next proposal. The timer bounds the wait.
        let has_timer = own.thrift.sends_at().is_some_and(|at| cx.now < at);
        if demand == Demand::Delivered && has_timer && own.pending != Pending::Proposal && !own.needs_round {
            return;
        }
        own.pending = Pending::Nothing;
        own.demand = demand;
        let is_heartbeat = cx.now.since(own.round_at) >= REPORT_PERIOD;
        if std::mem::take(&mut own.needs_round) || is_heartbeat {
            own.round += 1;
        }
        if is_heartbeat {
            own.round_at = cx.now;
        }
        let Role::Leader(own) = &self.role else { return };
        let ((round, number), opening) = (self.of_majority(own, store, cx), own.opening);
        // With a single voter a decision is committed at once, and the followers must get it before.
        let occasion = if is_heartbeat { Occasion::Heartbeat } else { Occasion::News };
        let need_commits = self.send_appends(occasion, (round, number), store, cx);
        if number >= opening && number > self.committed(store) {
            let is_far = |member: &&crate::model::members::Member| member.datacenter != cx.members.datacenter;
            let far: Vec<NodeId> = cx.others().filter(is_far).map(|member| member.id).collect();
            let entries: SmallVec<_, 4> =
                self.proposed.iter().take_while(|entry| entry.number <= number).cloned().collect();
            invariant!(
                entries.last().is_none_or(|last| last.term() == self.led_term()),
                "a leader counts replicas only for a decision of its own term"
            );
            self.commit_to(number, store, cx);
            far.into_iter()
                .for_each(|id| _ = cx.send_if_heard(id, Message::Entries { entries: entries.to_vec(), more: None }));
            if need_commits {
                self.send_appends(Occasion::Commit, (round, number), store, cx);
            }
        }
        let Role::Leader(own) = &mut self.role else { return };
        if round > own.confirmed_round {
            (own.confirmed_round, own.has_majority_at) = (round, cx.now);
        }
        if cx.now.since(own.has_majority_at) > cx.extended(LEASE) {
            self.step_down("no majority has answered for a second");
        }
    }

    /// `confirmed` is the result of `of_majority`. Returns true if a follower may need to hear of a commit.
    fn send_appends(&mut self, occasion: Occasion, confirmed: (u64, u64), store: &Store, cx: &mut Context) -> bool {
        let is_heartbeat = occasion == Occasion::Heartbeat;
        let (committed, last, own_id) = (self.committed(store), self.position(store).1, cx.id);
        let Role::Leader(own) = &self.role else { return false };
        let commits_itself = |id| {
            own.followers
                .get(&id)
                .is_some_and(|one| self.are_majority([Voter(own_id, self.origin), Voter(id, one.origin)]))
        };
        let group = cx.members.group().filter(|id| *id != own_id).map(|id| (id, commits_itself(id)));
        let group: SmallVec<(NodeId, bool), 4> = group.collect();
        let (syncs, synced) = (self.synced.is_some(), self.synced_part(self.voted, last));
        let Role::Leader(own) = &mut self.role else { return false };
        let demand = own.demand;
        // The faster one of two disks counts only if both followers get each decision at once.
        let need = if syncs { Demand::Light } else { demand };
        let spare = own.thrift.spare_follower(&group, |id| own.followers.get(&id).map(Follower::progress), need, cx);
        let progress = Progress { committed, confirmed, bytes: store.bytes_appended() };
        for &(id, commits_itself) in &group {
            let follower = own.followers.get_or_default(id);
            let has_news = (follower.sent.0, follower.sent.2) != (last, own.round);
            if spare == Some(id) && !is_heartbeat && own.thrift.postpones(has_news, progress, cx) {
                continue;
            }
            // An append has only open decisions, and those that have waited may be committed by now.
            if let Some(before) = own.thrift.end_wait(id).filter(|before| follower.sent.0.max(*before) < committed) {
                let numbers = follower.sent.0.max(before) + 1..=committed;
                let entries = numbers.filter_map(|number| store.get(self.base.stream, number).cloned()).collect();
                cx.send_if_heard(id, Message::Entries { entries, more: None });
            }
            // The appends since the last heartbeat may wait in a backlog, in either direction.
            if is_heartbeat && follower.round < follower.sent.2 && Rule::Heartbeat.holds() {
                cx.send_if_heard(id, Message::Heartbeat { term: self.voted, round: own.round });
            }
            let previous = follower.begin_append(own.round, is_heartbeat);
            // A follower's clients must not wait for its own disk once the other two replicas have committed.
            let is_outrun = syncs && occasion == Occasion::Commit && follower.synced < committed;
            let awaits_commit = !commits_itself || is_outrun && cx.peers.has_called(id, cx.now);
            let could_commit_more = commits_itself && committed.max(synced) > follower.sent.1.max(follower.sent_synced);
            if (previous, follower.sent.2) == (last, own.round)
                && !(awaits_commit && follower.sent.1 != committed || could_commit_more)
            {
                continue;
            }
            let previous = previous.clamp(committed, last);
            let skipped = (previous - committed) as usize;
            let before = skipped.checked_sub(1).and_then(|at| self.proposed[at].term());
            let append = Append {
                term: self.voted,
                round: own.round,
                committed,
                base: self.base.clone(),
                previous: (previous, before.unwrap_or(self.base.term)),
                entries: self.proposed.range(skipped..).cloned().collect(),
                synced: (synced < last).then_some(synced),
            };
            let is_quiet = demand == Demand::Delivered && commits_itself && !is_heartbeat;
            let mut quotes = Vec::new();
            if !own.quotes.is_empty() {
                quotes.extend(own.quotes.extract_if(.., |(to, _)| *to == id).map(|(_, quote)| quote));
            }
            if cx.send_if_heard(id, append.into_message(is_quiet, quotes)) {
                (follower.sent, follower.sent_synced) = ((last, committed, own.round), synced);
            } else {
                own.pending = Pending::Follower;
            }
        }
        syncs || group.iter().any(|(_, commits_itself)| !commits_itself)
    }
}
