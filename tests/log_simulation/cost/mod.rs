//! The check of the cost: the bytes between the nodes and the work of the datastores must be in proportion to the requests.
//!
//! The bound is what replication needs, plus a fifth. It uses only the requests, the replies and the faults, never a writer's report.
//!
//! | part | needed |
//! |---|---|
//! | time | ten reports a second between any two replicas of a shard |
//! | read | one execution, and the way to the replica and back |
//! | write | the same, and one transfer and one execution for each further replica |
//! | concurrent writes whose order matters | a copy of their element for each replica, or of their key at a limited rate |
//! | request near a fault | three times its bytes, for a relay and a repetition; and a copy of its key, at a limited rate |
//! | lost datastore or log, new owner, outage beyond the log's size | one copy of all keys for each replica concerned |
//!
//! `needs` has these amounts, and `meter` adds them up. Each known fault of the log has a further allowance, which names the cause of
//! a violation. Delete that allowance together with its fault.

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A datastore gets the text of a script with each call.
    ScriptTexts,
    Unexplained,
}

const KNOWN: [Cause; 1] = [Cause::ScriptTexts];

#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    pub cause: Cause,
    measure: &'static str,
    spent: u64,
    bound: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { cause, measure, spent, bound } = self;
        write!(out, "the cost is out of proportion ({cause:?}): {spent} {measure}, and {bound} are allowed")
    }
}

/// Checks the cost since the start of the world. Of several violations it returns an unexplained one first.
pub fn check(world: &World) -> Result<(), Violation> {
    let of_node =
        |node: &crate::world::Node| Amount([node.sent.1, node.work.commands, node.work.bytes, node.work.dumped]);
    let (spent, meter) = (world.nodes.iter().map(of_node).sum::<Amount>(), &world.meter);
    let violation = |at: usize| {
        let (spent, bound) = (spent.0[at], meter.needed().0[at] * PERCENT_MAX / 100);
        tracing::info!("cost: {spent} of {bound} {}", MEASURES[at]);
        let excess = spent.checked_sub(bound).filter(|excess| *excess > 0)?;
        let allowances = KNOWN.map(|cause| (meter.allowance(cause).0[at], cause));
        let is_explained = excess <= allowances.iter().fold(0_u64, |sum, (amount, _)| sum.saturating_add(*amount));
        let largest = allowances.into_iter().max_by_key(|(amount, _)| *amount).filter(|_| is_explained);
        Some(Violation {
            cause: largest.map_or(Cause::Unexplained, |(_, cause)| cause),
            measure: MEASURES[at],
            spent,
            bound,
        })
    };
    (0..MEASURES.len()).filter_map(violation).min_by_key(|one| one.cause != Cause::Unexplained).map_or(Ok(()), Err)
}
