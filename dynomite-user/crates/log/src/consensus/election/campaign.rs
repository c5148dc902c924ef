//! Elections. A candidate first holds a pre-vote, so a replica that is cut off disturbs no leader when it returns.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Election, Role};
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::entry::{Base, Term, Voter};
use crate::model::position::{GENERATION, NodeId, Origin, Vector};
use crate::storage::store::Store;
use crate::transport::message::Message;
use crate::transport::view::{LAST_RESORT, View};

/// Replicas stand for election in turn, with this time between them.
const TURN: Duration = Duration::from_millis(40);
const RETRY: Duration = Duration::from_millis(150);
/// A replica that cannot serve stands so much later. It may have decisions that no other one has.
const UNFIT_DELAY: Duration = Duration::from_millis(400);

#[derive(Clone)]
pub(super) struct Campaign {
    term: Term,
    is_pre_vote: bool,
    is_transfer: bool,
    /// Each voter with the entries that the candidate must have before its vote counts. It is empty until the requests leave.
    votes: BTreeMap<NodeId, (Origin, Vector)>,
}

impl Election {
    /// Stands for election if there is no leader, and it is this replica's turn.
    pub fn campaign_if_due(&mut self, is_fit: bool, store: &mut Store, cx: &mut Context) {
        if self.leader(cx).is_some() {
            (self.leaderless_since, self.campaigns_at) = (None, None);
            return;
        }
        self.leaderless_since.get_or_insert(cx.now);
        if matches!(&self.role, Role::Candidate(one) if one.votes.values().any(|(_, entries)| !entries.is_empty())) {
            self.count_votes(store, cx);
            if self.led_term().is_some() {
                return;
            }
        }
        let Some(position) = cx.members.group().position(|id| id == cx.id) else { return };
        let rank =
            if cx.lead_rank() >= LAST_RESORT { cx.members.group().count() + position } else { cx.lead_rank().into() };
        let due = *self.campaigns_at.get_or_insert(cx.now + TURN * rank as u32);
        if due + if is_fit { Duration::ZERO } else { UNFIT_DELAY } <= cx.now && self.is_vote_synced() {
            self.campaigns_at = Some(cx.now + RETRY + TURN.mul_f32(2.0 * cx.random.f32()));
            match &mut self.role {
                // A new term would void the votes that slow disks are still syncing, again and again.
                Role::Candidate(Campaign { is_pre_vote: false, is_transfer, .. }) => {
                    *is_transfer = false;
                    self.ask_for_votes(store, cx);
                }
                _ => self.campaign(true, false, store, cx),
            }
        }
    }

    /// Another replica has voted in this term, and so refuses each earlier one.
    pub(super) fn give_up_campaign_before(&mut self, term: Term) {
        if matches!(&self.role, Role::Candidate(own) if !own.is_pre_vote && own.term < term) {
            self.role = Role::Follower;
        }
    }

    /// The leader wants this replica to succeed it.
    pub fn on_hand_over(&mut self, term: Term, store: &mut Store, cx: &mut Context) {
        if term == self.voted && matches!(self.role, Role::Follower) {
            (self.leader, self.campaigns_at) = (None, Some(cx.now + RETRY));
            self.campaign(false, true, store, cx);
        }
    }

    fn campaign(&mut self, is_pre_vote: bool, is_transfer: bool, store: &mut Store, cx: &mut Context) {
        // All replicas may have lost their votes, and got the last decisions back from another datacenter. Those would look
        // later than the new term, so its calls would count as void and be executed again.
        let position = self.position(store);
        Branch::TermBeyondVotes.record_if(|| position.0.0 > self.voted.0.max(self.highest));
        let term = Term(self.voted.0.max(self.highest).max(position.0.0).saturating_add(1), self.origin);
        if term <= self.voted {
            return;
        }
        if !is_pre_vote {
            self.enter_term(term);
        }
        tracing::debug!("is a candidate for term {} (pre-vote: {is_pre_vote})", term.0);
        self.role = Role::Candidate(Campaign { term, is_pre_vote, is_transfer, votes: BTreeMap::new() });
        // A candidate that forgot its own vote could lead the same term twice.
        if is_pre_vote || self.is_vote_synced() {
            self.ask_for_votes(store, cx);
        }
    }

    fn ask_for_votes(&mut self, store: &mut Store, cx: &mut Context) {
        let Role::Candidate(Campaign { term, is_pre_vote, is_transfer, .. }) = self.role else { return };
        let (own, position) = (cx.id, self.position(store));
        for id in cx.members.group().filter(|id| *id != own).collect::<Vec<_>>() {
            cx.send(id, Message::RequestVote { term, position, is_pre_vote, is_transfer });
        }
        self.on_vote(Voter(own, self.origin), (term, is_pre_vote), Vector::default(), store, cx);
    }

    pub fn on_vote_request(&mut self, from: NodeId, request: &Message, store: &Store, cx: &mut Context) {
        let Message::RequestVote { term, position, is_pre_vote, is_transfer } = *request else { return };
        let is_behind = position < self.position(store) && Rule::Position.holds();
        let has_other_leader = self.leader(cx).is_some_and(|leader| leader != from) && !is_transfer;
        if term < self.voted || is_behind || has_other_leader {
            return;
        }
        if is_pre_vote {
            return cx.send(from, Message::Vote { term, is_pre_vote, origin: self.origin });
        }
        if term > self.voted {
            self.step_down("another replica stands for election");
            self.enter_term(term);
            (self.leader, self.campaigns_at) = (None, Some(cx.now + RETRY));
        }
        if self.is_vote_synced() {
            self.send_vote(from, cx);
        } else {
            self.owed_vote = Some((from, term));
        }
    }

    fn send_vote(&self, to: NodeId, cx: &mut Context) {
        let (term, origin) = (self.voted, self.origin);
        let vote = match !self.awaited.is_empty() && Rule::Awaited.holds() {
            true => Message::VoteAfter { term, origin, entries: self.awaited.clone() },
            false => Message::Vote { term, is_pre_vote: false, origin },
        };
        cx.send(to, vote);
    }

    /// The disk has this replica's last vote, for another candidate or for itself.
    #[cold]
    pub(super) fn send_synced_votes(&mut self, store: &mut Store, cx: &mut Context) {
        if let Some((candidate, _)) = self.owed_vote.take().filter(|(_, term)| *term == self.voted) {
            self.campaigns_at = Some(cx.now + RETRY);
            self.send_vote(candidate, cx);
        }
        if matches!(&self.role, Role::Candidate(own) if own.votes.is_empty()) {
            self.campaigns_at = Some(cx.now + RETRY);
            self.ask_for_votes(store, cx);
        }
    }

    /// `ballot` is the term, and true for a pre-vote. The vote counts when the log has `entries`.
    pub fn on_vote(
        &mut self,
        voter: Voter,
        ballot: (Term, bool),
        entries: Vector,
        store: &mut Store,
        cx: &mut Context,
    ) {
        if let Role::Candidate(campaign) = &mut self.role
            && (campaign.term, campaign.is_pre_vote) == ballot
        {
            campaign.votes.insert(voter.0, (voter.1, entries));
            self.count_votes(store, cx);
        }
    }

    fn count_votes(&mut self, store: &mut Store, cx: &mut Context) {
        let Role::Candidate(Campaign { is_pre_vote, votes, .. }) = &self.role else { return };
        let counting = votes.iter().filter(|(_, (_, entries))| store.logged().includes(entries));
        let (electors, is_pre_vote): (Vec<Voter>, _) =
            (counting.map(|(id, (origin, _))| Voter(*id, *origin)).collect(), *is_pre_vote);
        let has_majority = 2 * self.voters().iter().filter(|voter| electors.iter().any(|one| voter.is(*one))).count()
            > self.voters().len();
        // The report of a replica names the holders that it knows, and so makes them a part of the group.
        let has_voted =
            |id| electors.iter().any(|voter| voter.0 == id) && (id == cx.id || cx.peers.last_report(id).is_some());
        // The other replicas are new, and none of them can win without this one. They vote when they have the keys.
        let is_founder = cx.settings.has_only_copy
            && self.voters().is_empty()
            && store.logged().iter().map(|(origin, _)| origin).eq([GENERATION]);
        let is_unanimous = is_founder || cx.members.group().all(has_voted);
        if !has_majority && !is_unanimous {
            return;
        }
        if is_pre_vote {
            return self.campaign(false, false, store, cx);
        }
        if has_majority {
            return self.lead(None, store, cx);
        }
        // No other replica can win without this one's vote, so its proposed decisions can no longer become void.
        self.commit_to(u64::MAX, store, cx);
        self.base = Base { stream: Origin::random(&mut cx.random), term: self.base.term, voters: Default::default() };
        self.lead(Some(electors), store, cx);
    }

    /// Returns the replicas that an election needs and this replica does not reach.
    pub fn awaited(&self, view: &View) -> Vec<NodeId> {
        let is_away = |id: &NodeId| *id != view.id && view.peers.report(*id, view.now).is_none();
        view.members.group().filter(is_away).filter(|_| self.leader(view).is_none()).collect()
    }
}
