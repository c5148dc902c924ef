//! The comparisons of the replicas before and after a change to the log. The healer's thread runs them.

use std::io;
use std::time::Duration;

use dynomite_replication::healing::healer::{Healer, Tasks};
use dynomite_state::Phase;

use crate::datastore::own_database;
use crate::environment::ModeEnvironment;
use crate::memcached::comparison::Comparison;
use crate::memcached::{self, UNCOMPARED};

/// A comparison of memcached gives the thread back after this time.
const TURN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Comparisons {
    /// The last log of this process after whose beginning nothing is left to compare, apart from `of_items`.
    compared_logs: u64,
    /// The comparison of memcached that is under way.
    of_items: Option<Comparison>,
}

impl Comparisons {
    /// Runs those that are due. Call it after each round of the healer.
    pub fn run(&mut self, cluster: &dyn ModeEnvironment, healer: &mut Healer, tasks: &Tasks) {
        let mode = &cluster.shared().mode;
        let (logs, phase) = (mode.logs(), mode.phase());
        if cluster.has_memcached() {
            let compared = if phase == Phase::Log { self.compare_items(cluster, logs) } else { Ok(()) };
            return compared.unwrap_or_else(|why| tracing::debug!("the replicas are not compared yet: {why}"));
        }
        if let Some(number) = mode.awaited_comparison().filter(|_| matches!(phase, Phase::Plain | Phase::Log))
            && healer.make_equal(cluster, tasks) == Ok(true)
        {
            mode.end_comparison(number);
        }
        if phase == Phase::Log && self.compared_logs < logs {
            match compare_once(cluster, || healer.make_equal(cluster, tasks)) {
                Ok(true) => self.compared_logs = logs,
                Ok(false) => {}
                Err(why) => tracing::debug!("the replicas are not compared yet: {why}"),
            }
        }
    }

    fn compare_items(&mut self, cluster: &dyn ModeEnvironment, logs: u64) -> io::Result<()> {
        // Only a plain write could deliver a hint, and the comparison finds its item.
        let hints = &cluster.shared().hints;
        hints.places(cluster.wall_millis()).iter().for_each(|(place, _)| hints.remove_all(place));
        if self.compared_logs < logs {
            self.of_items = memcached::has(cluster, UNCOMPARED)?.then(Comparison::default);
            self.compared_logs = logs;
        }
        if let Some(comparison) = &mut self.of_items
            && comparison.run(cluster, TURN)?
        {
            memcached::delete(cluster, UNCOMPARED)?;
            self.of_items = None;
            tracing::info!("this node has compared its items from before the log with those of the other replicas");
        }
        Ok(())
    }
}

/// Calls `compare` if this node must still compare the replicas after a change to the log. Returns true if nothing is left to do.
fn compare_once(cluster: &dyn ModeEnvironment, compare: impl FnOnce() -> Result<bool, String>) -> Result<bool, String> {
    let ask = |command: &str| {
        let (mut datastore, [_, uncompared]) = own_database(cluster)?;
        datastore.ask(&[command, &uncompared])
    };
    let ask = |command| ask(command).map_err(|error: io::Error| error.to_string());
    let logs = cluster.shared().mode.logs();
    let is_same_log = || cluster.shared().mode.logs() == logs && cluster.shared().mode.phase() == Phase::Log;
    Ok(ask("EXISTS")? == "0" || compare()? && is_same_log() && ask("DEL").is_ok())
}
