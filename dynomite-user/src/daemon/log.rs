//! Chooses how the node replicates, and runs the log's writer while that is the choice.

mod choice;
mod node;
mod plain;
mod shown;
pub mod staleness;
pub mod switch;

use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context as _;
use dynomite_base::lock;
use dynomite_log::{NodeId, Settings};
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_replication::MemberJobs;
use dynomite_ring::Node;
use dynomite_state::{Phase, Replicates, WriteTracker};
use sha2::{Digest as _, Sha256};

use super::cluster::Cluster;
use super::state_file;
use crate::config::{Config, Replication};
use crate::log_writer::{Command, Options, Prepared};
use choice::Chooser;
pub use choice::ring_objection;
use node::{NodeOfLog, answer};
use plain::ToPlain;
pub use shown::ShownLog;
use switch::Switch;

/// The inputs of `LogThread::start` from the stages of the start.
pub struct LogStart {
    pub prepared: Prepared,
    pub io: IoSettings,
    pub jobs: Arc<MemberJobs>,
    /// Plain replication would fill an empty datastore.
    pub fills: bool,
    /// The configuration lets a plain node change to the log.
    pub may_return: bool,
}

pub struct LogThread {
    /// `None` until the log is chosen.
    writer: Arc<Mutex<Option<JoinHandle<()>>>>,
    pub shown: Arc<ShownLog>,
    /// The node has started without a mode. If it chooses plain replication, this thread examines the datastore.
    pub chooses: bool,
}

/// Returns a hash of the node's datacenter, rack and lowest token.
pub fn id_of(node: &Node) -> NodeId {
    let token = node.tokens.iter().min().map_or(0, |token| token.0);
    let digest = Sha256::digest(format!("{}\n{}\n{token}", node.datacenter, node.rack));
    NodeId(digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

pub fn settings_of(config: &Config) -> Settings {
    Settings {
        databases: config.served_databases(),
        partitioner: config.partitioner.clone(),
        bytes_max: config.log_bytes_max,
        keys_per_second: config.heal_keys_per_second,
        adopts_keys: config.replication == Replication::Log,
        ..Settings::default()
    }
}

/// The thread that follows the mode.
struct Follower {
    shown: Arc<ShownLog>,
    to_plain: Arc<ToPlain>,
    io: IoSettings,
    writer: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl Follower {
    /// Returns when the node stops, or can never change its mode again.
    fn run(&self, mut prepared: Prepared) -> Option<()> {
        let (cluster, settings) = (&*self.shown.cluster, &self.to_plain.settings);
        let (chooser, mode) = (Chooser { cluster, settings }, &cluster.control.replication.mode);
        if mode.phase() == Phase::Undecided {
            let started = cluster.clock.now();
            match chooser.choose() {
                true => {
                    // The wait for other members need not be repeated.
                    let alone_time = settings.alone_time.saturating_sub(chooser.alone_since(started));
                    prepared = self.run_log(prepared, alone_time, &chooser)?;
                }
                false => mode.objection().into_iter().for_each(|_| self.to_plain.begin(None)),
            }
        }
        let mut switch = self.to_plain.may_return.then(|| Switch::new(&chooser, &self.to_plain))?;
        loop {
            switch.await_log(|| answer(cluster, prepared.refuse_commands()))?;
            // A joining node knows that another rack has data, so it never begins a cluster.
            let alone_time = if switch::enters_with_data(cluster) { settings.alone_time } else { Duration::MAX };
            prepared = self.run_log(prepared, alone_time, &chooser)?;
        }
    }

    /// Returns when the log has ended. `None`: the node stops.
    fn run_log(&self, prepared: Prepared, alone_time: Duration, chooser: &Chooser<'_>) -> Option<Prepared> {
        let (cluster, control) = (&self.shown.cluster, &self.shown.cluster.control);
        // Without it every start counts as one after a power failure.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| format!("{:?}", std::time::SystemTime::now()));
        let options = Options {
            settings: Settings {
                greeting: self.io.greeting.clone(),
                boot,
                alone_time,
                has_only_copy: switch::has_only_copy(cluster),
                ..self.to_plain.settings.clone()
            },
            id: id_of(cluster.shown().own()),
            directory: state_file::path(&cluster.config, "log"),
            name: format!("dynomite-log-{:08x}", crc32fast::hash(cluster.config.dyn_listen.to_string().as_bytes())),
            clock: cluster.clock,
            writes: WriteTracker::new(control.requests.versions()),
        };
        // `stop` must either find the writer, or prevent its start.
        let mut writer = Some(lock(&self.writer)).filter(|_| !control.node.is_draining())?;
        let (is_switch, (sender, ended)) = (switch::enters_with_data(cluster), channel());
        let node = NodeOfLog::new(self.io.clone(), self.shown.clone(), self.to_plain.clone());
        control.members.verifier.set_replicates(Replicates::Log);
        let choose = || control.replication.mode.choose_log(cluster.clock.now());
        if !is_switch {
            choose();
        }
        *writer = Some(prepared.start(options, Box::new(node), sender).expect("the thread of the log can be started"));
        if is_switch {
            switch::await_leader(&self.shown);
            choose();
        }
        drop(writer);
        chooser.watch(&self.shown);
        ended.recv().ok()
    }
}

impl LogThread {
    pub fn start(cluster: Arc<Cluster>, start: LogStart) -> anyhow::Result<LogThread> {
        let LogStart { prepared, io, jobs, fills, may_return } = start;
        let chooses = cluster.control.replication.mode.phase() == Phase::Undecided;
        let shown = Arc::new(ShownLog { cluster: cluster.clone(), status: Mutex::default(), nodes: Mutex::default() });
        let to_plain = Arc::new(ToPlain { settings: settings_of(&cluster.config), cluster, jobs, fills, may_return });
        let log = LogThread { writer: Arc::default(), shown: shown.clone(), chooses };
        let follower = Follower { shown, to_plain, io, writer: log.writer.clone() };
        std::thread::Builder::new()
            .name("log-choice".to_owned())
            .spawn(move || follower.run(prepared))
            .context("cannot start the thread of the log")?;
        Ok(log)
    }

    /// Hands over the lead, and closes the log. The workers must have ended.
    pub fn stop(self) {
        self.shown.cluster.log.iter().for_each(|inbox| inbox.send(Command::Stop));
        lock(&self.writer).take().into_iter().for_each(|thread| _ = thread.join());
    }
}
