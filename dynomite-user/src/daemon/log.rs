//! Chooses how the node replicates, and runs the log's writer if that is the choice.

mod choice;
mod node;
mod plain;
mod shown;
pub mod staleness;

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use anyhow::Context as _;
use dynomite_base::lock;
use dynomite_log::{NodeId, Settings};
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_replication::MemberJobs;
use dynomite_ring::{Node, Shards};
use dynomite_state::{Replicates, WriteTracker};
use sha2::{Digest as _, Sha256};

use super::cluster::Cluster;
use super::{Components, state_file};
use crate::log_writer::{Command, Options, Prepared};
use choice::Chooser;
pub use choice::change_objection;
use node::NodeOfLog;
use plain::ToPlain;
pub use shown::ShownLog;

/// The inputs of `LogThread::start` from the stages of the start.
pub struct LogStart {
    pub prepared: Prepared,
    pub io: IoSettings,
    /// The shards of `replication: log`.
    pub required: Option<Shards>,
    pub jobs: Arc<MemberJobs>,
    /// Plain replication would fill an empty datastore.
    pub fills: bool,
}

pub struct LogThread {
    /// `None` until the log is chosen.
    writer: Arc<Mutex<Option<JoinHandle<()>>>>,
    pub shown: Arc<ShownLog>,
}

pub fn id_of(node: &Node) -> NodeId {
    let token = node.tokens.iter().min().map_or(0, |token| token.0);
    let digest = Sha256::digest(format!("{}\n{}\n{token}", node.datacenter, node.rack));
    NodeId(digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

impl LogThread {
    pub fn start(parts: &Components, cluster: Arc<Cluster>, start: LogStart) -> anyhow::Result<LogThread> {
        let (config, LogStart { prepared, io, required, jobs, fills }) = (&parts.config, start);
        // Without it every start counts as one after a power failure.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| format!("{:?}", std::time::SystemTime::now()));
        let mut options = Options {
            settings: Settings {
                database: config.database,
                greeting: io.greeting.clone(),
                bytes_max: config.log_bytes_max,
                keys_per_second: config.heal_keys_per_second,
                adopts_keys: required.is_some(),
                boot,
                ..Settings::default()
            },
            id: id_of(parts.topology.own()),
            directory: state_file::path(config, "log"),
            name: format!("dynomite-log-{:08x}", crc32fast::hash(config.dyn_listen.to_string().as_bytes())),
            clock: parts.clock,
            writes: WriteTracker::new(parts.control.requests.versions()),
        };
        let shown = Arc::new(ShownLog { cluster: cluster.clone(), status: Mutex::default(), nodes: Mutex::default() });
        let to_plain = Arc::new(ToPlain { cluster: cluster.clone(), jobs, settings: options.settings.clone(), fills });
        let log = LogThread { writer: Arc::default(), shown: shown.clone() };
        let writer = log.writer.clone();
        let run = move || {
            let (chooser, control) =
                (Chooser { cluster: &cluster, settings: &to_plain.settings, required }, &cluster.control);
            let (started, chosen) = (cluster.clock.now(), chooser.choose());
            // The wait for other members need not be repeated.
            options.settings.alone_time = options.settings.alone_time.saturating_sub(chooser.alone_since(started));
            // `stop` must either find the writer, or prevent its start.
            let mut writer = lock(&writer);
            let Some(shards) = chosen.filter(|_| !control.node.is_draining()) else {
                drop((writer, prepared));
                return control.replication.mode.objection().into_iter().for_each(|_| to_plain.begin(None));
            };
            let node = NodeOfLog::new(shards.clone(), io, shown.clone(), to_plain.clone());
            control.members.verifier.set_replicates(Replicates::Log(shards.fingerprint()));
            control.replication.mode.choose_log(shards, cluster.clock.now());
            *writer = Some(prepared.start(options, Box::new(node)).expect("the thread of the log can be started"));
            drop(writer);
            chooser.watch(&shown);
        };
        std::thread::Builder::new()
            .name("log-choice".to_owned())
            .spawn(run)
            .context("cannot start the thread of the log")?;
        Ok(log)
    }

    /// Hands over the lead, and closes the log. The workers must have ended.
    pub fn stop(self) {
        self.shown.cluster.log.iter().for_each(|inbox| inbox.send(Command::Stop));
        lock(&self.writer).take().into_iter().for_each(|thread| _ = thread.join());
    }
}
