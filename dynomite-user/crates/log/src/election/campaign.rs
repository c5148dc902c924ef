//! Elections. A candidate first asks whether it would win, so a replica that is cut off disturbs no leader when it returns.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Base, Election, Role};
use crate::context::Context;
use crate::entry::{Term, Voter};
use crate::message::Message;
use crate::position::{GENERATION, NodeId, Origin};
use crate::rules::Rule;
use crate::store::Store;

/// Replicas stand for election in turn, with this time between them.
const TURN: Duration = Duration::from_millis(40);
const RETRY: Duration = Duration::from_millis(150);
/// A replica that cannot serve stands so much later. It may have decisions that no other one has.
const UNFIT_DELAY: Duration = Duration::from_millis(400);

#[derive(Clone)]
pub(super) struct Campaign {
    term: Term,
    is_trial: bool,
    grants: BTreeMap<NodeId, Origin>,
}

impl Election {
    /// Stands for election if there is no leader, and it is this replica's turn.
    pub fn campaign_if_due(&mut self, is_fit: bool, store: &mut Store, cx: &mut Context) {
        if self.leader(cx).is_some() {
            (self.leaderless_since, self.campaigns_at) = (None, None);
            return;
        }
        self.leaderless_since.get_or_insert(cx.now);
        let Some(rank) = cx.members.group().position(|id| id == cx.id) else { return };
        let due = *self.campaigns_at.get_or_insert(cx.now + TURN * rank as u32);
        if due + if is_fit { Duration::ZERO } else { UNFIT_DELAY } <= cx.now {
            self.campaigns_at = Some(cx.now + RETRY + TURN.mul_f32(2.0 * cx.random.f32()));
            self.campaign(true, false, store, cx);
        }
    }

    /// The leader wants this replica to succeed it.
    pub fn on_hand_over(&mut self, term: Term, store: &mut Store, cx: &mut Context) {
        if term == self.granted && matches!(self.role, Role::Follower) {
            (self.leader, self.campaigns_at) = (None, Some(cx.now + RETRY));
            self.campaign(false, true, store, cx);
        }
    }

    fn campaign(&mut self, is_trial: bool, is_urged: bool, store: &mut Store, cx: &mut Context) {
        let term = Term(self.granted.0.max(self.highest) + 1, self.origin);
        if !is_trial {
            self.granted = term;
        }
        self.role = Role::Candidate(Campaign { term, is_trial, grants: BTreeMap::new() });
        let (position, own) = (self.position(store), cx.id);
        for id in cx.members.group().filter(|id| *id != own).collect::<Vec<_>>() {
            cx.send(id, Message::Ask { term, position, is_trial, is_urged });
        }
        self.on_grant(Voter(own, self.origin), term, is_trial, store, cx);
    }

    pub fn on_ask(&mut self, from: NodeId, ask: &Message, store: &Store, cx: &mut Context) {
        let Message::Ask { term, position, is_trial, is_urged } = *ask else { return };
        let is_behind = position < self.position(store) && Rule::Position.holds();
        let has_other_leader = self.leader(cx).is_some_and(|leader| leader != from) && !is_urged;
        if term < self.granted || is_behind || has_other_leader {
            return;
        }
        if !is_trial {
            self.step_down("another replica stands for election");
            (self.granted, self.leader, self.campaigns_at) = (term, None, Some(cx.now + RETRY));
        }
        cx.send(from, Message::Grant { term, is_trial, origin: self.origin });
    }

    pub fn on_grant(&mut self, voter: Voter, term: Term, is_trial: bool, store: &mut Store, cx: &mut Context) {
        let Role::Candidate(campaign) = &mut self.role else { return };
        if (campaign.term, campaign.is_trial) != (term, is_trial) {
            return;
        }
        campaign.grants.insert(voter.0, voter.1);
        let granters: Vec<Voter> = campaign.grants.iter().map(|(id, origin)| Voter(*id, *origin)).collect();
        let has_majority = 2 * self.voters().iter().filter(|voter| granters.iter().any(|one| voter.is(*one))).count()
            > self.voters().len();
        // The report of a replica names the holders that it knows, and so makes them a part of the group.
        let has_granted =
            |id| granters.iter().any(|voter| voter.0 == id) && (id == cx.id || cx.peers.last_report(id).is_some());
        // The other replicas are new, and none of them can win without this one. They vote when they have the keys.
        let is_founder = cx.settings.has_only_copy
            && self.voters().is_empty()
            && store.logged().iter().map(|(origin, _)| origin).eq([GENERATION]);
        let is_unanimous = is_founder || cx.members.group().all(has_granted);
        if !has_majority && !is_unanimous {
            return;
        }
        if is_trial {
            return self.campaign(false, false, store, cx);
        }
        if has_majority {
            return self.lead(None, store, cx);
        }
        // No other replica can win without this one's grant, so its proposed decisions can no longer become void.
        self.commit_to(u64::MAX, store, cx);
        self.base = Base { stream: Origin(cx.random.u64(1..)), term: self.base.term, voters: Vec::new() };
        self.lead(Some(granters), store, cx);
    }

    /// Returns the replicas that an election needs and this replica does not reach.
    pub fn awaited(&self, cx: &Context) -> Vec<NodeId> {
        let is_away = |id: &NodeId| *id != cx.id && cx.peers.report(*id, cx.now).is_none();
        cx.members.group().filter(is_away).filter(|_| self.leader(cx).is_none()).collect()
    }
}
