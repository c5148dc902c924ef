//! The writes that this node has acknowledged. No later call may overtake them, whichever replica executes it.
//! That holds for those in this node's log. The others hold up only their own clients, through `Call::follows`.

use std::collections::BTreeMap;

use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::model::call::Level;
use crate::model::position::{NodeId, Vector};
use crate::model::version::Version;
use crate::transport::message::Fitness;
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct Acknowledged {
    /// Those of `Level::One`, which a leader need not have, and all of them.
    plain: Vector,
    all: Vector,
    /// In the oldest version: those that another replica has acknowledged first, and names in its later calls.
    through: BTreeMap<NodeId, Vector>,
}

impl Acknowledged {
    /// Returns the entries that a call of this level must name.
    pub fn before(&self, level: Level) -> &Vector {
        if level == Level::One { &self.all } else { &self.plain }
    }

    pub fn add(&mut self, level: Level, entries: &Vector) {
        self.all.join(entries);
        if level == Level::One {
            self.plain.join(entries);
        }
    }

    /// Another replica has answered a call for which it has chosen the executor.
    pub fn on_answer(&mut self, home: NodeId, entries: &Vector, view: &View) {
        if view.version < Version::HISTORIES {
            self.through.entry(home).or_default().join(entries);
        }
    }

    /// In the oldest version, a call for which `home` chooses the executor cannot name the entries that it follows. Returns
    /// true while a replica that `home` may choose lacks one of them.
    pub fn may_be_overtaken(&self, level: Level, after: &Vector, home: NodeId, view: &View) -> bool {
        if view.version >= Version::HISTORIES || !Rule::After.holds() {
            return false;
        }
        let named = |origin| self.through.get(&home).map_or(0, |entries| entries.get(origin));
        let lacks = |id: NodeId| {
            view.peers.report(id, view.now).is_some_and(|report| {
                let least = if report.is_leader { Fitness::Behind } else { Fitness::Fit };
                view.peers.fitness(id, view.now) >= least
                    && after.iter().any(|(origin, last)| last > named(origin).max(report.applied.get(origin)))
            })
        };
        // `home` may follow a leader of which this node has no report yet.
        let is_leader_unheard = level != Level::One && view.reported_leader().is_none();
        let has_unnamed = after.iter().any(|(origin, last)| last > named(origin));
        Branch::UnheardLeader.record_if(|| is_leader_unheard && has_unnamed);
        view.members.group().any(lacks) || is_leader_unheard && has_unnamed
    }
}
