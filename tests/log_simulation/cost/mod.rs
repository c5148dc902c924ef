//! The check of the cost: the bytes between the nodes and the work of the datastores must be in proportion to the requests.
//!
//! The bound is what replication needs, plus a fifth. It uses only the requests, the replies and the faults, never a writer's report.
//!
//! | part | needed |
//! |---|---|
//! | time | ten reports a second between any two replicas of a shard |
//! | read | one execution, and the way to the replica and back |
//! | write | the same, and one transfer and one execution for each further replica |
//! | script | the recorder for the runner, and again for a text that is used repeatedly, once on each connection |
//! | script beside other writes of its client | the recorder, because SCRIPT FLUSH must not let half of a call fail |
//! | XADD, a removal by range | the text of the writer's own script, for the same reason |
//! | concurrent writes whose order matters | a copy of their element for each replica, or of their key at a limited rate |
//! | request near a fault | three times its bytes, for a relay and a repetition; and a copy of its key, at a limited rate |
//! | lost datastore or log, new owner, outage beyond the log's size | one copy of all keys for each replica concerned |
//!
//! `needs` has these amounts, and `meter` adds them up.

#[cfg(test)]
mod cases;
mod meter;
mod needs;

use std::fmt;

pub use meter::Meter;
use needs::Amount;

use crate::world::World;

/// The cost may be so many percent of what is needed.
const PERCENT_MAX: u64 = 120;
const MEASURES: [&str; 4] = ["bytes between nodes", "datastore commands", "datastore bytes", "dumped elements"];

#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    measure: &'static str,
    spent: u64,
    bound: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { measure, spent, bound } = self;
        write!(out, "the cost is out of proportion: {spent} {measure}, and {bound} are allowed")
    }
}

/// Checks the cost since the start of the world.
pub fn check(world: &World) -> Result<(), Violation> {
    let of_node =
        |node: &crate::world::Node| Amount([node.sent.1, node.work.commands, node.work.bytes, node.work.dumped]);
    let (spent, meter) = (world.nodes.iter().map(of_node).sum::<Amount>(), &world.meter);
    let violation = |at: usize| {
        let (spent, bound) = (spent.0[at], meter.needed().0[at] * PERCENT_MAX / 100);
        tracing::info!("cost: {spent} of {bound} {}", MEASURES[at]);
        (spent > bound).then_some(Violation { measure: MEASURES[at], spent, bound })
    };
    (0..MEASURES.len()).find_map(violation).map_or(Ok(()), Err)
}
