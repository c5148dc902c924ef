//! Replicas whose logs cannot merge with this one's, because each has dropped entries that the other one lacks.
//!
//! Rivals treat each other as unreachable, so each side goes on as in a partition. A replica of the smaller side then gives up
//! its log and follows that of the majority. Its datastore stays as it is until the majority's history includes it.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;

use crate::history::{self, Span};
use crate::message::{Content, Fitness, ReplicaReport, Report};
use crate::position::{NodeId, Vector};
use crate::view::View;

/// A third replica may have the entries of both sides. It gets this time to be heard.
const BRIDGE_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Rivals {
    /// The last report of each rival, and since when it is one.
    reports: BTreeMap<NodeId, (ReplicaReport, Moment)>,
}

impl Rivals {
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

    /// Returns true if another side prevails. A side with a complete datastore prevails over one without. Then the number of
    /// replicas decides, and then the first one. A replica that is not heard counts for this side.
    pub fn prevail(&self, is_whole: bool, applied: &Vector, view: &View) -> bool {
        let rivals = self.lasting(view);
        let strength = |is_on_side: &dyn Fn(NodeId) -> Option<bool>| {
            let side = view.members.replicas().enumerate().filter_map(|(rank, one)| Some((rank, is_on_side(one.id)?)));
            let side: Vec<(usize, bool)> = side.collect();
            (side.iter().any(|(_, is_whole)| *is_whole), side.len(), std::cmp::Reverse(side.first().copied()))
        };
        let rival = |id| rivals.clone().find(|(one, _)| *one == id).map(|(_, report)| report);
        let is_on_this_side = |id| match view.peers.report(id, view.now) {
            _ if id == view.id => Some(is_whole),
            _ if rival(id).is_some() => None,
            report => Some(report.is_none_or(|report| !matches!(report.content, Content::Partial { .. }))),
        };
        let prevails = |(_, one): (NodeId, &ReplicaReport)| {
            let is_on_that_side = |id| {
                rival(id)
                    .filter(|other| one.span().can_merge_with(other.span()))
                    .map(|other| other.content == Content::Whole)
            };
            let supersedes = one.content == Content::Whole && history::includes(&one.history.parent, applied);
            supersedes || strength(&is_on_that_side) > strength(&is_on_this_side)
        };
        rivals.clone().any(prevails)
    }
}
