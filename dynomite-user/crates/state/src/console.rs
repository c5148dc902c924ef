//! Commands of Redis that show or change the node: INFO, SLOWLOG, LATENCY HISTOGRAM, CONFIG GET, CONFIG SET.
//! Owns: the way from a worker to the parts that know it. The control thread's side implements `Console`.

use std::sync::{Arc, OnceLock};

use dynomite_base::stats::slow_log::SlowLogEntry;

use super::settings::Setting;

pub trait Console: Send + Sync {
    /// Returns the lines of the sections `Clients` and `Dynomite` of INFO, as `name:value`.
    fn info(&self) -> Info;
    /// Returns true if the node should get new clients.
    fn is_ready(&self) -> bool;
    /// Returns the newest slow requests, the newest first.
    fn slow_requests(&self, most: usize) -> Vec<SlowLogEntry>;
    fn clear_slow_requests(&self);
    /// Returns how long requests of each class took: upper limits in microseconds, with how many took no longer.
    fn latencies(&self) -> Vec<(&'static str, Vec<(u64, u64)>)>;
    /// Sets options until the next restart, each with its name. The error says why all stay as they were.
    fn set(&self, options: &[(String, String)]) -> Result<(), String>;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    pub clients: Vec<(&'static str, String)>,
    /// These replace the datastore's lines of the same names.
    pub own: Vec<(&'static str, String)>,
    pub node: Vec<(&'static str, String)>,
}

/// Empty until the node has started, and in tests.
#[derive(Default)]
pub struct ConsoleSlot(OnceLock<Arc<dyn Console>>);

impl ConsoleSlot {
    pub fn install(&self, console: Arc<dyn Console>) {
        // There is one node in a process.
        let _ = self.0.set(console);
    }

    pub fn info(&self) -> Info {
        self.0.get().map_or_default(|console| console.info())
    }

    pub fn is_ready(&self) -> bool {
        self.0.get().is_none_or(|console| console.is_ready())
    }

    pub fn slow_requests(&self, most: usize) -> Vec<SlowLogEntry> {
        self.0.get().map_or_default(|console| console.slow_requests(most))
    }

    pub fn clear_slow_requests(&self) {
        if let Some(console) = self.0.get() {
            console.clear_slow_requests();
        }
    }

    pub fn latencies(&self) -> Vec<(&'static str, Vec<(u64, u64)>)> {
        self.0.get().map_or_default(|console| console.latencies())
    }

    pub fn set(&self, options: &[(String, String)]) -> Result<(), String> {
        self.0.get().ok_or("the node has not started yet")?.set(options)
    }
}

/// The names of options in CONFIG GET and CONFIG SET begin with this.
pub const PREFIX: &str = "dynomite.";

/// Returns the name and the value of every option that one of the patterns selects.
pub fn selected<'s>(
    settings: &'s [Setting],
    is_selected: impl Fn(&str) -> bool + 's,
) -> impl Iterator<Item = (String, &'s str)> {
    settings
        .iter()
        .map(|setting| (format!("{PREFIX}{}", setting.name), setting.shown()))
        .filter(move |(name, _)| is_selected(name))
}
