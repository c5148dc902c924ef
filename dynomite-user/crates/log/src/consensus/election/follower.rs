//! The follower: it accepts the leader's decisions, and confirms them.

use std::sync::Arc;

use super::Election;
use crate::base::rules::Rule;
use crate::consensus::delay;
use crate::context::Context;
use crate::model::entry::{Entry, Term, Voter};
use crate::model::position::{NodeId, Origin};
use crate::storage::store::Store;
use crate::transport::message::{Append, Appended, Message};
use crate::transport::view::View;

/// The number of appends that wait for earlier entries. The leader repeats those that are dropped.
const EARLY_MAX: usize = 1024;

impl Election {
    /// Returns false if the sender leads an earlier term.
    fn follow(&mut self, leader: NodeId, term: Term, view: &View) -> bool {
        if term < self.voted && Rule::Fence.holds() {
            return false;
        }
        self.step_down("another replica leads a later term");
        self.enter_term(self.voted.max(term));
        if self.leader.is_none_or(|(known, _)| known != leader) {
            tracing::debug!("follows {} in term {}", view.ring.name(leader), self.voted.0);
        }
        self.leader = Some((leader, view.now));
        true
    }

    pub fn on_heartbeat(&mut self, from: NodeId, term: Term, round: u64, cx: &mut Context) {
        if self.follow(from, term, cx) {
            cx.send(from, Message::HeartbeatReply { term, round, origin: self.origin });
        }
    }

    /// `is_quiet`: the acknowledgement may wait.
    pub fn on_append(&mut self, from: NodeId, append: Box<Append>, is_quiet: bool, cx: &mut Context) {
        if !self.follow(from, append.term, cx) {
            return;
        }
        let synced = append.synced.unwrap_or(append.previous.0.saturating_add(append.entries.len() as u64));
        self.synced_by_leader = self.synced_by_leader.max((append.term, synced));
        let due = if is_quiet { cx.now + delay::SHORT } else { cx.now };
        self.acknowledges_at = Some(self.acknowledges_at.map_or(due, |earlier| earlier.min(due)));
        if self.early.len() == EARLY_MAX {
            self.early.pop_front();
        }
        self.early.push_back((from, append));
    }

    /// Accepts the appends for which the log has everything that they have seen. Returns true if the log has grown.
    pub fn accept_appends(&mut self, store: &mut Store, cx: &mut Context) -> bool {
        if self.early.is_empty() {
            return false;
        }
        let before = (self.base.stream, self.committed(store));
        for unseen in (0..self.early.len()).rev() {
            let Some((from, append)) = self.early.pop_front() else { break };
            if append.term < self.voted && Rule::Fence.holds() {
                continue;
            }
            let matched = self.accept(&append, store, cx);
            let (accepted, leader) = &mut self.accepted;
            if accepted.term != append.term {
                *accepted = Appended { term: append.term, ..Appended::default() };
            }
            (accepted.number, accepted.origin, *leader) = (accepted.number.max(matched), self.origin, Some(from));
            // A round without the decisions before it makes the leader send them again. Yet they may only wait here, for an entry
            // that they have seen and that is on a slow link.
            let is_complete = accepted.number >= append.previous.0 + append.entries.len() as u64;
            let is_on_its_way = || {
                let first = self.early.get(unseen).map_or(&append, |(_, first)| first);
                lacks_seen(store, first) && cx.peers.behind_backlog(cx.now).next().is_some()
            };
            if is_complete || !is_on_its_way() {
                accepted.round = accepted.round.max(append.round);
            }
            if !is_complete && !append.entries.is_empty() {
                self.early.push_back((from, append));
            }
            self.commit_with_leader(store, cx);
        }
        before != (self.base.stream, self.committed(store))
    }

    /// Returns the leader, if its next decision waits here for entries of other streams that it has seen.
    #[inline]
    pub fn leader_ahead(&self, store: &Store) -> Option<NodeId> {
        let (leader, append) = self.early.front()?;
        lacks_seen(store, append).then_some(*leader)
    }

    /// Tells the leader what this replica has accepted, if that is news. A decision is news only when the disk has it.
    pub fn acknowledge(&mut self, is_clean: bool, cx: &mut Context) {
        let has_company = cx.out.messages.iter().any(|(_, envelope)| Some(envelope.to) == self.accepted.1);
        self.acknowledges_at.take_if(|at| *at <= cx.now || has_company);
        let ((accepted, Some(leader)), None) = (&mut self.accepted, self.acknowledges_at) else { return };
        if is_clean {
            accepted.clean = accepted.number;
        }
        let (accepted, leader) = (*accepted, *leader);
        let synced = self.synced_part(accepted.term, accepted.number);
        let news = Appended { number: synced, clean: accepted.clean.min(synced), ..accepted };
        if std::mem::replace(&mut self.confirmed, news) != news {
            let unsynced = accepted.number - synced;
            cx.send(leader, if unsynced == 0 { Message::Appended(news) } else { Message::Syncing(news, unsynced) });
        }
    }

    /// Returns the number up to which this replica is known to have the leader's decisions.
    fn accept(&mut self, append: &Append, store: &mut Store, cx: &mut Context) -> u64 {
        let stream = append.base.stream;
        if stream != self.base.stream {
            let logged = store.logged().get(stream);
            let is_opening = |entry: &Arc<Entry>| entry.number == 1 && has_seen(store, entry, stream);
            if logged != append.committed || logged == 0 && !append.entries.first().is_some_and(is_opening) {
                return 0;
            }
            self.step_down("another replica leads another stream");
            self.truncate(0, cx);
            self.base = append.base.clone();
        }
        let committed = self.committed(store);
        let term_at = |election: &Election, number| election.get_proposed(stream, number).and_then(|own| own.term());
        let (previous, previous_term) = append.previous;
        if previous > committed && term_at(self, previous) != Some(previous_term) {
            return committed;
        }
        let mut matched = previous.max(committed);
        for entry in append.entries.iter().filter(|entry| entry.number > committed) {
            if term_at(self, entry.number) != entry.term() {
                let len = usize::try_from(matched - committed).unwrap_or(usize::MAX);
                if len > self.proposed.len() || !self.fits(entry, len, store) {
                    break;
                }
                self.truncate(len, cx);
                self.push(entry.clone(), store, cx);
            }
            matched = entry.number;
        }
        self.commit_to(append.committed.min(matched), store, cx);
        if self.committed(store) == append.committed && self.base != append.base {
            self.base = append.base.clone();
        }
        matched
    }

    /// Commits the decisions that the disks of this replica and of the leader have, if these two are a majority.
    #[inline]
    pub(super) fn commit_with_leader(&mut self, store: &mut Store, cx: &mut Context) {
        let (Appended { term, number, .. }, Some(leader)) = self.accepted else { return };
        let (leaders_term, leaders_number) = self.synced_by_leader;
        let own = self.synced_part(term, number);
        let number = if Rule::LeaderSync.holds() { own.min(leaders_number) } else { own };
        if leaders_term == term
            && self.get_proposed(self.base.stream, number).is_some_and(|entry| entry.term() == Some(term))
            && self.are_majority([Voter(leader, term.1), Voter(cx.id, self.origin)])
        {
            self.commit_to(number, store, cx);
        }
    }
}

/// Returns true if the log has the entries of other streams that a decision has seen.
fn has_seen(store: &Store, decision: &Entry, stream: Origin) -> bool {
    decision.seen.iter().all(|(origin, number)| origin == stream || store.logged().get(origin) >= number)
}

/// Returns true if a decision of this append has seen entries that the log lacks.
fn lacks_seen(store: &Store, append: &Append) -> bool {
    append.entries.iter().any(|entry| !has_seen(store, entry, append.base.stream))
}
