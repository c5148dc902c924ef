//! The healer's rounds as a job that operators see, and may start and cancel.

use dynomite_ring::PeerId;
use dynomite_state::{JobKind, MissingData};

use super::healer::{ComparisonJob, Healer, Tasks};
use super::pass::other_racks;
use crate::environment::{ClusterEnvironment, Environment};
use crate::runner::progress;

/// Returns why an operator cannot have this comparison.
pub fn check(cluster: &dyn ClusterEnvironment, job: &ComparisonJob) -> Result<(), &'static str> {
    let topology = cluster.topology();
    let is_c = |peer| peer != PeerId::SELF && topology.node(peer).is_some_and(|node| cluster.peer(node).is_c);
    match job {
        ComparisonJob::Rebuild if cluster.shared().mode.has_log() && !topology.has_one_copy() => Ok(()),
        _ if !cluster.member_settings().has_redis => Err("only Redis datastores are compared"),
        _ if topology.has_one_copy() => Err("there is no other replica"),
        ComparisonJob::All { is_dry: false, .. } if !cluster.shared().hints.are_kept() => {
            Err("a repair needs hints, and hints_bytes_max is 0")
        }
        ComparisonJob::All { from: Some(rack), .. } if rack.nodes(&topology).is_empty() => {
            Err("there is no such rack: name it as RACK or DATACENTER:RACK")
        }
        ComparisonJob::All { from: Some(rack), .. } if rack.nodes(&topology).into_iter().any(is_c) => {
            Err("that rack has a C node, and C nodes are not compared")
        }
        _ => Ok(()),
    }
}

impl Healer {
    /// Runs one round, and records it in the status of the comparison job, if there is one.
    pub fn round_of_job(&mut self, environment: &dyn Environment, tasks: &Tasks) -> Result<(), String> {
        let shared = environment.shared();
        if tasks.lock().repair.is_some() {
            shared.jobs.begin_round(progress(environment), || {
                let count = environment.datastore().ok().and_then(|mut datastore| datastore.key_count());
                // The keys of every rack are scanned.
                count.map_or(0, |keys| keys * (1 + other_racks(&environment.topology()).len() as u64))
            });
        }
        let done = self.round(environment, tasks);
        if shared.jobs.is_cancelled(JobKind::Compare) {
            tasks.lock().repair = None;
            if shared.lacks(MissingData::Keys) {
                tracing::warn!(
                    "copying was cancelled: this node lacks keys and is not read; `dynomite admin rebuild` continues"
                );
            }
        }
        shared.jobs.end_round(|| tasks.lock().repair.is_some(), environment.wall_millis(), progress(environment));
        done
    }
}
