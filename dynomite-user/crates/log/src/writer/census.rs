//! Finds out which replicas of a shard have logged certain entries, for WAIT. A replica that syncs counts when its disk has them.
//!
//! Reports say that only ten times a second, and only to other replicas. So a node asks, and each replica answers as soon as it has
//! the entries. The node repeats its question while a client waits.

use std::collections::BTreeMap;

use dynomite_base::Moment;

use crate::context::Context;
use crate::model::position::{NodeId, Vector};
use crate::transport::message::Message;
use crate::transport::peers::HEARD_FOR;
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct Confirmations {
    /// The last answer of each replica, and its time.
    answers: BTreeMap<NodeId, (Vector, Moment)>,
    /// The questions of other nodes.
    questions: Vec<(NodeId, Vector, Moment)>,
}

fn has_reported(id: NodeId, entries: &Vector, view: &View) -> bool {
    view.peers.report(id, view.now).is_some_and(|report| report.durable().includes(entries))
}

pub fn ask(entries: &Vector, cx: &mut Context) {
    let lacking = cx.others().filter(|member| member.is_owner && !has_reported(member.id, entries, cx));
    for id in lacking.map(|member| member.id).collect::<Vec<_>>() {
        cx.send(id, Message::WantLogged(entries.clone()));
    }
}

impl Confirmations {
    pub fn on_question(&mut self, from: NodeId, entries: Vector, now: Moment) {
        self.questions.push((from, entries, now));
    }

    pub fn on_answer(&mut self, from: NodeId, logged: Vector, now: Moment) {
        self.answers.insert(from, (logged, now));
    }

    /// Answers the questions for entries that this node has. `logged` is `None` without a replica.
    #[inline]
    pub fn answer(&mut self, logged: Option<&Vector>, cx: &mut Context) {
        if self.questions.is_empty() {
            return;
        }
        let mut answered = Vec::new();
        self.questions.retain(|(from, entries, at)| {
            let Some(logged) = logged.filter(|logged| logged.includes(entries)) else {
                return cx.now.since(*at) < HEARD_FOR;
            };
            if !answered.contains(from) {
                answered.push(*from);
                cx.send(*from, Message::Logged(logged.clone()));
            }
            false
        });
    }

    /// Returns how many reachable owners have these entries. `own` are those of this node.
    pub fn count(&self, entries: &Vector, own: Option<&Vector>, view: &View) -> usize {
        let has_answered = |id| {
            self.answers
                .get(&id)
                .is_some_and(|(logged, at)| view.now.since(*at) < HEARD_FOR && logged.includes(entries))
        };
        let has_entries = |id: &NodeId| match *id == view.id {
            true => own.is_some_and(|own| own.includes(entries)),
            false => has_reported(*id, entries, view) || has_answered(*id) && view.peers.is_reachable(*id, view.now),
        };
        view.members.replicas().filter(|member| member.is_owner).map(|member| member.id).filter(has_entries).count()
    }
}
