//! Creates, starts and stops the components of the node.
//! Owns: the order of start and stop, and the control thread: stats port, signals, periodic tasks. It is the first
//! thread of the process; the others are workers.

mod arrival;
mod certificates;
mod change_reports;
mod cluster;
mod command_counts;
pub(crate) mod conversation;
mod datastore_commands;
mod datastore_name;
pub(crate) mod departure;
mod duplicate_file;
pub mod embedded_server;
mod flow_budget;
mod former_members;
mod guard;
pub mod handover;
mod healing;
mod heap;
mod holders_file;
mod hot_keys;
pub(crate) mod identity;
pub mod kernel;
mod log;
pub mod members;
pub(crate) mod members_file;
mod moves;
mod notify;
mod old_items;
mod operators;
mod passwords;
pub(crate) mod peer_call;
mod preflight;
mod process;
pub(crate) mod rdb;
pub mod reload;
mod removals_file;
mod ring_file;
mod seeds;
mod sentinel;
mod signals;
mod start;
pub(crate) mod state_directory;
pub(crate) mod state_file;
mod stop;
#[cfg(feature = "otlp")]
mod traces;
mod unix_socket;
mod workers;

use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use dynomite_base::log::Log;
use dynomite_base::{Clock, Registry};
use dynomite_cluster::Resolver;
use dynomite_ring::Topology;
use dynomite_state::Control;

pub use self::operators::operator_of;
use crate::config::{Config, LoadedConfig};
use crate::net::open_files;
use handover::Takeover;
use handover::parent::Parent;
use handover::predecessors::PredecessorLinks;
use healing::file::HintFile;
use kernel::Kernel;
use notify::Notifier;
use process::Process;
use reload::{ConfigLoader, InUse};
pub use workers::in_memory_settings;

/// Settings from the command line.
pub struct RunOptions {
    pub log: Log,
    /// Store data in this process and do not use the configured datastore.
    pub embedded_datastore: bool,
    /// 0: off. Otherwise no connections to peers; 1: delete only keys that this node owns.
    pub admin_operation: u32,
    /// `None`: the configuration stays as it is.
    pub examine: Option<ConfigLoader>,
    /// `None`: this process replaces no other.
    pub takeover: Option<Takeover>,
    /// A supervisor takes the end of this process for the end of the node, as far as the command line shows.
    pub is_watched: bool,
    /// Called when clients are served.
    pub when_serving: Box<dyn FnOnce() + Send>,
}

/// How the node, or this process of it, has ended.
pub enum Ended {
    Exit(ExitCode),
    /// Another process serves, and this one must not end before the node does.
    Parent(Parent),
}

/// The components that others need.
pub struct Components {
    pub config: Config,
    pub options: RunOptions,
    pub topology: Topology,
    pub control: Arc<Control>,
    pub registry: Arc<Registry>,
    pub workers: usize,
    pub kernel: Arc<Kernel>,
    pub resolver: Arc<Resolver>,
    pub clock: Clock,
    pub hint_file: Arc<HintFile>,
    /// The facts from which the choice of the mode begins.
    pub start: dynomite_mode::Start,
    pub notifier: Arc<Notifier>,
    pub predecessors: Arc<PredecessorLinks>,
}

/// Runs the node until it is stopped. Returns an error if it could not start; then nothing keeps running.
pub fn run(loaded: LoadedConfig, mut options: RunOptions) -> anyhow::Result<Ended> {
    let settings = loaded.settings();
    // Nodes that a seed provider adds later are not part of the file.
    let in_use = InUse::new(loaded.config.clone(), settings.clone());
    let has_default_fill = loaded.line("fill_empty_datastore").is_none();
    let (mut config, mut takeover) = (loaded.config, options.takeover.take());
    let when_serving = std::mem::replace(&mut options.when_serving, Box::new(|| {}));
    let is_watched = options.is_watched && takeover.is_none();

    state_directory::prepare(&config);
    let mut seeds = seeds::find(&mut config, takeover.is_none())?;
    preflight::check_plain(&config, options.embedded_datastore)?;
    preflight::check_room(&config)?;
    if has_default_fill && takeover.is_none() && !options.embedded_datastore {
        config.fill_empty_datastore |= preflight::divides_only_copy(&config);
    }
    departure::record(&config, false);
    let started = Instant::now();
    let parts = start::create_components(config, settings, options, &seeds, &mut takeover)?;
    // One thread is enough for signals, the stats port and periodic tasks, which must not block each other.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("control thread")?;
    let inside = runtime.enter();
    heap::manage(parts.config.memory_budget());
    let signals = signals::Signals::install().context("signal handlers")?;
    let stats_listener = operators::listen(&parts.config.stats_listen, parts.config.backlog, &mut takeover)
        .with_context(|| format!("stats: cannot listen at {}", parts.config.stats_listen))?;
    let sentinel_listener = sentinel::listen(&parts.config, &mut takeover)?;
    let (orders, received_orders) = process::orders();

    let node = start::start_workers(&parts, &runtime, &mut seeds, &mut takeover)?;
    start::serve_clients(&parts, &node, seeds.provider, takeover, orders.clone(), when_serving);
    let healer = start::start_replication(&parts, &node);
    let (admin, service) = operators::create_admin(&parts, &node, healer, (in_use, orders), started)?;
    let listeners = sentinel_listener.iter().chain([&stats_listener]);
    let control_sockets = listeners
        .map(|listener| listener.as_fd().try_clone_to_owned())
        .collect::<Result<_, _>>()
        .context("stats port")?;
    let stats_port = operators::serve(&parts, &node, admin, stats_listener)?;
    if let Some(listener) = sentinel_listener {
        sentinel::start(listener, &node)?;
    }

    let process = Process {
        signals,
        orders: received_orders,
        log: parts.options.log.clone(),
        control: parts.control.clone(),
        clock: parts.clock,
        notifier: parts.notifier.clone(),
        service,
        control_sockets,
        has_embedded_datastore: parts.options.embedded_datastore,
        predecessors: parts.predecessors.clone(),
        is_watched,
        kernel: parts.kernel.clone(),
        is_stopping: false,
    };
    let stopped = stop::serve_and_drain(&parts, &runtime, node, process, stats_port);
    drop(inside);
    // If draining was interrupted, it must not be waited for here either.
    runtime.shutdown_background();
    Ok(stopped.finish())
}

fn workers_of(config: &Config) -> usize {
    match config.workers {
        // One core is left for the datastore on the same machine.
        0 => std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1)),
        workers => workers,
    }
}

/// Returns advice about the number of descriptors that this configuration needs. Returns an error if the node cannot
/// start.
pub fn descriptors_advice(config: &Config) -> Result<Option<String>, String> {
    workers::needs(config, workers_of(config)).advice(open_files::limit_max())
}

/// Deletes what the state directory of a stopped node has of the log. Returns the log's directory if there was one.
#[cfg(feature = "tools")]
pub(crate) fn delete_log_state(mut config: Config) -> std::io::Result<Option<std::path::PathBuf>> {
    // The files of a node that has moved may be named after a former token.
    moves::Moves::restore(&mut config);
    holders_file::remove(&config);
    let directory = Some(state_file::path(&config, "log")).filter(|directory| directory.exists());
    directory.iter().try_for_each(std::fs::remove_dir_all)?;
    Ok(directory)
}
