//! The stages of a request that takes the replication log, and the time that it spends in each.

use std::fmt;
use std::time::Duration;

use super::Histogram;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The request waits for the writer's thread, for an earlier batch, or for a replica that can execute it.
    Writer,
    /// This node's datastore executes the request, or applies its entry.
    Datastore,
    /// Another node has the request. That node counts its own stages.
    Leader,
    /// The request is executed, and waits for the confirmations of other replicas.
    Quorum,
    /// This node writes the log's files.
    Disk,
}

impl Stage {
    pub const ALL: [Stage; 5] = [Stage::Writer, Stage::Datastore, Stage::Leader, Stage::Quorum, Stage::Disk];

    pub fn name(self) -> &'static str {
        ["writer", "datastore", "leader", "quorum", "disk"][self as usize]
    }

    pub fn histogram(self) -> Histogram {
        [
            Histogram::stage_writer,
            Histogram::stage_datastore,
            Histogram::stage_leader,
            Histogram::stage_quorum,
            Histogram::stage_disk,
        ][self as usize]
    }
}

/// Microseconds for each stage. All are zero for a request that has not taken the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageTimes(pub(super) [u32; Stage::ALL.len()]);

impl StageTimes {
    #[inline]
    pub fn add(&mut self, stage: Stage, time: Duration) {
        let micros = time.as_secs().saturating_mul(1_000_000).saturating_add(time.subsec_micros().into());
        self.0[stage as usize] = self.0[stage as usize].saturating_add(u32::try_from(micros).unwrap_or(u32::MAX));
    }

    /// Returns the stages that have taken any time, with their microseconds.
    pub fn iter(&self) -> impl Iterator<Item = (Stage, u64)> + use<> {
        Stage::ALL.into_iter().zip(self.0.map(u64::from)).filter(|(_, micros)| *micros > 0)
    }

    pub fn longest(&self) -> Option<Stage> {
        self.iter().max_by_key(|(_, micros)| *micros).map(|(stage, _)| stage)
    }
}

impl fmt::Display for StageTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.iter().map(|(stage, micros)| format!("{} {:.1} ms", stage.name(), micros as f64 / 1e3));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_add_up_and_the_longest_stage_is_named() {
        let mut times = StageTimes::default();
        assert_eq!((times.longest(), times.to_string()), (None, String::new()));
        [(Stage::Disk, 1500), (Stage::Writer, 2000), (Stage::Disk, 1000)]
            .into_iter()
            .for_each(|(stage, micros)| times.add(stage, Duration::from_micros(micros)));
        assert_eq!((times.longest(), &*times.to_string()), (Some(Stage::Disk), "writer 2.0 ms, disk 2.5 ms"));
        times.add(Stage::Quorum, Duration::MAX);
        assert_eq!(times.longest(), Some(Stage::Quorum));
    }
}
