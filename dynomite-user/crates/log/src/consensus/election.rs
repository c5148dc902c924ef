//! The leader of a shard in one datacenter, and the order of its decisions. The rules are those of Raft, with five differences:
//!
//! - A replica that may have lost a vote or a confirmed decision has a new incarnation, which is another voter. The leader
//!   removes the old voter and then adds the new one. So a replica that does not sync can take part, too.
//! - If the voters that still exist are no majority, all replicas together elect a leader. It starts a new stream of decisions, so
//!   no number is used twice. A new cluster begins in this way.
//! - Only decisions that are not committed are proposed. Committed ones are entries like all others, and any replica passes them on.
//! - A follower that is a majority together with the leader commits what both have synced, which saves its clients a round trip.
//! - A vote names the entries of other datacenters for which clients have waited, and counts when the candidate has them.
//!
//! `docs/internals/log.md` has the safety argument. This file has the state; `follower`, `campaign` and `leader` have the roles.
//! `promise` says what the disk has, `voters` changes the voters, `succession` passes the lead on, and `thrift` saves messages.

mod campaign;
mod follower;
mod leader;
mod promise;
mod succession;
mod thrift;
mod voters;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;

use self::campaign::Campaign;
use self::leader::Leadership;
use crate::base::rules::invariant;
use crate::context::{Context, Event};
use crate::model::entry::{Base, Entry, Term, Voter};
use crate::model::marker::Executed;
use crate::model::position::{NodeId, Origin, Vector};
use crate::storage::record::Record;
use crate::storage::store::Store;
use crate::transport::message::{Append, Appended};
use crate::transport::view::View;
pub use promise::Promise;
pub use thrift::Demand;

/// A replica that has heard its leader within this time gives no vote. No guarantee depends on it.
const LEASE: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
enum Role {
    #[default]
    Follower,
    Candidate(Campaign),
    Leader(Box<Leadership>),
}

#[derive(Clone, Default)]
pub struct Election {
    /// This replica's incarnation.
    origin: Origin,
    voted: Term,
    base: Base,
    /// The decisions behind the last committed one.
    proposed: VecDeque<Arc<Entry>>,
    /// Proposed decisions that were replaced. The replica takes them.
    void: Vec<Arc<Entry>>,
    /// The entries of other datacenters for which a client has waited until this one had them.
    awaited: Vector,
    role: Role,
    /// The leader, and when it was last heard.
    leader: Option<(NodeId, Moment)>,
    /// The highest number of a term in which any replica has voted.
    highest: u64,
    leaderless_since: Option<Moment>,
    campaigns_at: Option<Moment>,
    early: VecDeque<(NodeId, Box<Append>)>,
    /// The last acknowledgement that was sent.
    confirmed: Appended,
    /// The next one, and its receiver.
    accepted: (Appended, Option<NodeId>),
    /// Until this time it waits for another message to the leader.
    acknowledges_at: Option<Moment>,
    /// The last decision that the leader of this term is known to have on its disk.
    synced_by_leader: (Term, u64),
    yields_until: Moment,
    /// The promise that the disk has. `None`: nothing waits for the disk.
    synced: Option<Promise>,
    /// A vote that leaves when the disk has it: the candidate and its term.
    owed_vote: Option<(NodeId, Term)>,
}

impl Election {
    pub fn new(origin: Origin, voted: Term, base: Base) -> Election {
        Election { origin, voted, base, ..Election::default() }
    }

    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the last term in which this replica has voted, or whose leader it has heard.
    pub fn voted(&self) -> Term {
        self.voted
    }

    pub fn base(&self) -> &Base {
        &self.base
    }

    pub fn proposed(&self) -> &VecDeque<Arc<Entry>> {
        &self.proposed
    }

    /// Returns the proposed decisions that were replaced since the last call.
    pub fn take_void(&mut self) -> Vec<Arc<Entry>> {
        std::mem::take(&mut self.void)
    }

    /// From now on this replica is another voter.
    pub fn renew(&mut self, origin: Origin) {
        self.step_down("it has a new incarnation");
        self.origin = origin;
        self.accepted = Default::default();
    }

    fn enter_term(&mut self, term: Term) {
        invariant!(term >= self.voted, "a replica never returns to an earlier term");
        invariant!(
            term == self.voted || self.led_term().is_none(),
            "a leader steps down before it enters a later term"
        );
        self.voted = term;
    }

    /// Returns an entry of the log, or a proposed decision.
    pub fn entry<'a>(&'a self, store: &'a Store, origin: Origin, number: u64) -> Option<&'a Arc<Entry>> {
        store.get(origin, number).or_else(|| self.get_proposed(origin, number))
    }

    /// Returns true if the log could commit this entry behind the first `len` proposed decisions.
    fn fits(&self, entry: &Entry, len: usize, store: &Store) -> bool {
        let (stream, before) = (self.base.stream, self.committed(store).saturating_add(len as u64));
        let is_logged = |(origin, number)| number <= if origin == stream { before } else { store.logged().get(origin) };
        entry.origin == stream && before.checked_add(1) == Some(entry.number) && entry.seen.iter().all(is_logged)
    }

    /// Takes the proposed decisions of the files. Returns false if the log lacks what one of them needs.
    pub fn recover_proposed(&mut self, proposed: VecDeque<Arc<Entry>>, store: &Store) -> bool {
        proposed.into_iter().all(|entry| {
            let fits = self.fits(&entry, self.proposed.len(), store);
            self.proposed.extend(fits.then_some(entry));
            fits
        })
    }

    pub fn committed(&self, store: &Store) -> u64 {
        store.logged().get(self.base.stream)
    }

    /// Returns the term and the number of the last decision.
    pub fn position(&self, store: &Store) -> (Term, u64) {
        let term = self.proposed.back().and_then(|entry| entry.term()).unwrap_or(self.base.term);
        (term, self.committed(store) + self.proposed.len() as u64)
    }

    pub fn voters(&self) -> &[Voter] {
        let changed = self.proposed.iter().rev().find_map(|entry| entry.decision.as_ref()?.voters.as_deref());
        changed.unwrap_or(&self.base.voters)
    }

    /// Returns true if this replica votes now, or would again if the proposed decisions became void.
    pub fn is_voter(&self) -> bool {
        self.voters().iter().chain(&self.base.voters).any(|voter| voter.1 == self.origin)
    }

    fn counts(&self, voter: Voter) -> bool {
        self.voters().iter().any(|one| one.is(voter))
    }

    /// Returns true if these two are a majority of the voters, and no change of the voters is in progress.
    fn are_majority(&self, pair: [Voter; 2]) -> bool {
        self.voters().len() <= 3 && *self.voters() == *self.base.voters && pair.iter().all(|voter| self.counts(*voter))
    }

    fn get_proposed(&self, origin: Origin, number: u64) -> Option<&Arc<Entry>> {
        let first = self.proposed.front().filter(|first| first.origin == origin)?;
        self.proposed.get(usize::try_from(number.checked_sub(first.number)?).ok()?)
    }

    /// Returns the term that this replica leads.
    pub fn led_term(&self) -> Option<Term> {
        matches!(self.role, Role::Leader(_)).then_some(self.voted)
    }

    pub fn leader(&self, view: &View) -> Option<NodeId> {
        match self.role {
            Role::Leader(_) => Some(view.id),
            _ => {
                let heard = self.leader.filter(|(_, heard)| view.now.since(*heard) < view.extended(LEASE));
                heard.map(|(leader, _)| leader).filter(|leader| view.members.group().any(|id| id == *leader))
            }
        }
    }

    /// Returns true if there is a leader, and this replica neither passes the lead on nor may have to change the voters.
    #[inline]
    pub fn is_steady(&self, view: &View) -> bool {
        match &self.role {
            Role::Leader(own) => own.has_final_voters && own.succession.is_idle(),
            Role::Follower => self.leaderless_since.is_none() && self.leader(view).is_some(),
            Role::Candidate(_) => false,
        }
    }

    pub fn leaderless_for(&self, now: Moment) -> Duration {
        self.leaderless_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// The node has stopped, or its link is lost. If it leads, the lease ends at once.
    pub fn on_peer_gone(&mut self, id: NodeId) {
        self.leader.take_if(|(leader, _)| *leader == id);
    }

    pub fn knows_a_term(&self) -> bool {
        self.voted.0.max(self.highest) > 0
    }

    pub fn on_vote_elsewhere(&mut self, term: Term) {
        self.highest = self.highest.max(term.0);
        if self.led_term().is_some_and(|own| own < term) {
            self.step_down("another replica has voted in a later term");
        }
        self.give_up_campaign_before(term);
    }

    pub fn step_down(&mut self, why: &str) {
        if let Role::Leader(_) = std::mem::take(&mut self.role) {
            tracing::info!("this node no longer leads its shard: {why}");
            self.leader = None;
        }
    }

    /// The log skips entries that it never had, up to this decision. Returns true if confirmed decisions are forgotten.
    pub fn skip_to(&mut self, number: u64, store: &Store, cx: &mut Context) -> bool {
        let (term, last) = self.position(store);
        self.step_down("its log is incomplete");
        self.truncate(0, cx);
        (self.base.term, self.base.voters) = (term, Default::default());
        last > number
    }

    fn truncate(&mut self, len: usize, cx: &mut Context) {
        if len < self.proposed.len() {
            cx.record(&Record::Truncated(len as u64));
            self.void.extend(self.proposed.drain(len..));
        }
    }

    fn push(&mut self, entry: Arc<Entry>, store: &Store, cx: &mut Context) {
        invariant!(
            self.fits(&entry, self.proposed.len(), store),
            "decisions follow each other, and what they have seen"
        );
        cx.see(entry.micros);
        cx.record(&Record::Proposed(entry.clone()));
        self.proposed.push_back(entry);
    }

    fn commit_to(&mut self, number: u64, store: &mut Store, cx: &mut Context) {
        while self.proposed.front().is_some_and(|entry| entry.number <= number)
            && let Some(entry) = self.proposed.pop_front()
        {
            cx.record(&Record::Committed);
            self.note_committed(&entry);
            log_committed(entry, store, cx);
        }
    }

    fn note_committed(&mut self, entry: &Entry) {
        let Some(decision) = &entry.decision else { return };
        self.base.term = decision.term;
        if let Some(voters) = &decision.voters {
            self.base.voters = voters[..].into();
        }
    }

    /// The files have this committed entry. The state that they have may be older.
    pub fn note_recovered(&mut self, entry: &Entry) {
        self.note_awaited(entry);
        if entry.origin == self.base.stream && entry.term() >= Some(self.base.term) {
            self.note_committed(entry);
        }
    }

    fn note_awaited(&mut self, entry: &Entry) {
        if entry.origin != self.base.stream && entry.decision.as_ref().is_some_and(|one| one.is_awaited_everywhere) {
            self.awaited.raise(entry.origin, entry.number);
        }
    }

    /// The log has skipped these entries, for which a client has waited.
    pub fn note_skipped(&mut self, awaited: &Vector) {
        self.awaited.join(&awaited.filtered(|origin, _| origin != self.base.stream));
    }

    /// Appends an entry that another replica has sent as committed, and that the log accepts.
    pub fn append_received(&mut self, entry: Arc<Entry>, store: &mut Store, cx: &mut Context) {
        if entry.origin == self.base.stream {
            if self.proposed.front().is_some_and(|own| own.term() == entry.term()) {
                return self.commit_to(entry.number, store, cx);
            }
            self.step_down("another leader has committed a decision");
            self.truncate(0, cx);
            self.note_committed(&entry);
        }
        self.note_awaited(&entry);
        cx.record(&Record::Entry(entry.clone()));
        log_committed(entry, store, cx);
    }

    /// Returns the last uncommitted decision if this replica has made it. A leader executes a decision before it logs it.
    pub fn last_own_proposal(&self) -> Option<Executed> {
        Executed::of(self.proposed.back()?).filter(|last| last.term.1 == self.origin())
    }

    /// Returns true if no other replica can have a decision that this log lacks, or can repeat its calls as the leader.
    pub fn has_decided_alone(&self, decision: &Executed, view: &View) -> bool {
        // An earlier incarnation may have sent the decision before it lost its log.
        decision.term.1 == self.origin()
            && decision.term == self.base().term
            && self.voters().len() == 1
            && view.members.group().count() == 1
    }
}

/// A call that a decision names was executed, also if this replica does not follow that stream yet.
fn log_committed(entry: Arc<Entry>, store: &mut Store, cx: &mut Context) {
    let calls = entry.decision.iter().flat_map(|decision| &decision.calls);
    cx.events.extend(
        calls.map(|(id, replies)| Event::Decided(*id, replies.clone(), Vector::of(entry.origin, entry.number))),
    );
    store.append(entry, cx.now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::entry::Decision;
    use crate::model::settings::Settings;

    #[test]
    fn a_fetched_decision_answers_its_call_before_the_replica_follows_that_stream() {
        let (mut cx, mut store) = (Context::new(Settings::default(), NodeId(1), 0), Store::default());
        let decision = Some(Decision { calls: [(7, None)].into(), ..Decision::default() });
        let (seen, effects) = Default::default();
        let entry = Entry { origin: Origin(5), number: 1, micros: 1, shard: 0, seen, decision, effects };
        Election::default().append_received(entry.into(), &mut store, &mut cx);
        assert!(matches!(cx.events.make_contiguous()[..], [Event::Decided(7, ..)]));
    }
}
