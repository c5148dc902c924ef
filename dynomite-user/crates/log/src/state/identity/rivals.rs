//! Replicas whose logs cannot merge with this one's, because each has dropped entries that the other one lacks.
//!
//! Rivals treat each other as unreachable, so each side goes on as in a partition. A replica of the smaller side then gives up
//! its log and follows that of the majority. Its datastore stays as it is until the majority's history includes it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;

use crate::model::history::{self, Span};
use crate::model::position::{GENERATION, NodeId, Vector};
use crate::state::phase::{Phase, Stage};
use crate::transport::message::{Content, Fitness, ReplicaReport, Report};
use crate::transport::view::View;

/// A third replica may have the entries of both sides. It gets this time to be heard.
const BRIDGE_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Rivals {
    /// The last report of each rival, and since when it is one.
    reports: BTreeMap<NodeId, (ReplicaReport, Moment)>,
}

/// The stronger side prevails. The fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Strength {
    has_whole: bool,
    replicas: usize,
    has_leader: bool,
    first: Reverse<Option<usize>>,
}

impl Strength {
    /// `report_of` returns the report of each replica on the side.
    fn of<'a>(view: &View, report_of: impl Fn(NodeId) -> Option<&'a ReplicaReport>) -> Strength {
        let reports: Vec<Option<&ReplicaReport>> = view.members.replicas().map(|one| report_of(one.id)).collect();
        let side = || reports.iter().flatten();
        Strength {
            has_whole: side().any(|one| !matches!(one.content, Content::Partial { .. })),
            replicas: side().count(),
            has_leader: side().any(|one| one.is_leader),
            first: Reverse(reports.iter().position(Option::is_some)),
        }
    }
}

impl Rivals {
    pub fn is_empty(&self) -> bool {
        self.reports.is_empty()
    }

    /// Takes the replica out of a report if it is a rival. Returns true in that case.
    pub fn screen(&mut self, from: NodeId, report: &mut Report, own: Span<'_>, view: &View) -> bool {
        let before = self.reports.remove(&from).filter(|_| view.peers.has_recent_report(from, view.now));
        let Some(theirs) = report.replica.take_if(|theirs| !own.can_merge_with(theirs.span())) else { return false };
        report.fitness = Fitness::Unable;
        self.reports.insert(from, (theirs, before.map_or(view.now, |(_, since)| since)));
        true
    }

    pub fn has(&self, id: NodeId) -> bool {
        self.reports.contains_key(&id)
    }

    /// Returns the reachable rivals that no third replica has brought back in time.
    pub fn lasting<'a>(&'a self, view: &'a View) -> impl Iterator<Item = (NodeId, &'a ReplicaReport)> + Clone {
        let lasts = |id: NodeId, since: Moment| {
            view.now.since(since) >= BRIDGE_TIME && view.members.is_replica(id) && view.peers.is_reachable(id, view.now)
        };
        self.reports.iter().filter(move |(id, (_, since))| lasts(**id, *since)).map(|(id, (report, _))| (*id, report))
    }

    /// Returns the report of a rival whose side prevails over that of the replica with the report `own`.
    pub fn winner<'a>(&'a self, own: impl FnOnce() -> ReplicaReport, view: &'a View) -> Option<&'a ReplicaReport> {
        let rivals = self.lasting(view);
        let own = rivals.clone().next().map(|_| own())?;
        let rival = |id| rivals.clone().find(|(one, _)| *one == id).map(|(_, report)| report);
        // A replica that is not heard counts for this side, and may be complete.
        let unheard = ReplicaReport::default();
        let this_side = Strength::of(view, |id| match id == view.id {
            true => Some(&own),
            false => rival(id).is_none().then(|| view.peers.report(id, view.now).unwrap_or(&unheard)),
        });
        let prevails = |one: &&ReplicaReport| {
            let supersedes = one.content == Content::Whole && history::includes(&one.history.parent, &own.applied);
            supersedes
                || Strength::of(view, |id| rival(id).filter(|other| one.span().can_merge_with(other.span())))
                    > this_side
        };
        rivals.clone().map(|(_, report)| report).find(prevails)
    }

    /// Returns the replicas of another side, if this replica is set aside or no side has prevailed yet.
    pub fn diverged_from(&self, phase: &Phase, view: &View) -> Vec<NodeId> {
        let is_set_aside = matches!(phase.stage(), Stage::SetAside(_));
        let sources = view.sources().filter(|_| is_set_aside).map(|(member, _)| member.id);
        sources.chain(self.lasting(view).map(|(id, _)| id)).collect()
    }

    /// Returns the numbers of entries that only this side has, and that only the other side has.
    pub fn diverged_entries(&self, phase: &Phase, logged: &Vector, view: &View) -> [u64; 2] {
        let (own, theirs) = match (phase.stage(), self.lasting(view).next()) {
            (Stage::SetAside(history), _) => (history, logged),
            (_, Some((_, rival))) => (logged, &rival.logged),
            (_, None) => return [0, 0],
        };
        [(own, theirs), (theirs, own)].map(|(one, other)| one.filtered(|origin, _| origin != GENERATION).beyond(other))
    }
}
