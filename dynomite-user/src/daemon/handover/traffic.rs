//! The requests that a replaced process serves, which count in the figures of the process that serves now.
//! Owns: the names of the counts. The two processes may be different versions, which number their stats differently.

use std::collections::BTreeMap;
use std::sync::Arc;

use dynomite_base::stats::histogram::OFFSETS;
use dynomite_base::stats::{DaemonReason, Histogram, StatKind};
use dynomite_base::{Registry, Stat};
use dynomite_protocol::{self as protocol, Protocol};

#[derive(Clone, Copy)]
enum Count {
    Stat(Stat),
    Command(u16),
    Reason(DaemonReason),
    /// The position of a bucket.
    Bucket(Histogram, usize),
}

pub struct Traffic {
    registry: Arc<Registry>,
    /// Each count with its value at the last `take`.
    counts: BTreeMap<String, (Count, u64)>,
}

impl Traffic {
    pub fn new(registry: Arc<Registry>, protocol: Protocol) -> Traffic {
        let stats = Stat::ALL.iter().filter(|stat| stat.row().kind == StatKind::Counter);
        let mut all: Vec<_> = stats.map(|stat| (stat.row().name.to_owned(), Count::Stat(*stat))).collect();
        // Of the rows with one name, the first is that of the command without options.
        let commands: Vec<_> = protocol::commands(protocol).collect();
        let commands = commands.iter().rev();
        all.extend(commands.map(|one| (format!("command {}", one.full_name()), Count::Command(one.verb.0))));
        all.extend(DaemonReason::ALL.iter().map(|one| (format!("reason {}", one.name()), Count::Reason(*one))));
        for histogram in Histogram::ALL {
            let bucket = |(at, offset)| (format!("{} {offset}", histogram.row().name), Count::Bucket(*histogram, at));
            all.extend(OFFSETS.iter().enumerate().map(bucket));
        }
        Traffic { registry, counts: all.into_iter().map(|(name, count)| (name, (count, 0))).collect() }
    }

    /// Returns the increases since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        let registry = &self.registry;
        let summaries: Vec<_> = Histogram::ALL.iter().map(|histogram| registry.summary(*histogram)).collect();
        let mut increases = BTreeMap::new();
        for (name, (count, before)) in &mut self.counts {
            let now = match *count {
                Count::Stat(stat) => registry.total(stat),
                Count::Command(number) => registry.commands(number),
                Count::Reason(reason) => registry.daemon_requests(reason),
                Count::Bucket(histogram, at) => summaries[histogram as usize].counts()[at],
            };
            // The buckets are emptied now and then.
            if let increase @ 1.. = now.saturating_sub(std::mem::replace(before, now)) {
                increases.insert(name.as_str(), increase);
            }
        }
        serde_json::to_vec(&increases).unwrap_or_default()
    }

    /// Adds the result of another process's `take`.
    pub fn add(&self, increases: &[u8]) {
        let stats = self.registry.replaced();
        for (name, increase) in serde_json::from_slice::<BTreeMap<String, u64>>(increases).unwrap_or_default() {
            match self.counts.get(&name).map(|(count, _)| *count) {
                Some(Count::Stat(stat)) => stats.add(stat, increase),
                Some(Count::Command(number)) => stats.add_commands(number, increase),
                Some(Count::Reason(reason)) => stats.add_daemon_requests(reason, increase),
                Some(Count::Bucket(histogram, at)) => stats.record_times(histogram, OFFSETS[at], increase as u32),
                None => {}
            }
        }
    }
}
