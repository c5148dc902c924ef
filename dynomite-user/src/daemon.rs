//! Creates, starts and stops the components of the node.
//! Owns: the order of start and stop, and the control thread: stats port, signals, periodic tasks. It is the first
//! thread of the process; the others are workers.

mod certificates;
mod cluster;
mod command_counts;
mod conversation;
mod datastore_name;
mod embedded_server;
mod environment;
mod fill;
mod flow_budget;
mod gossip;
mod guard;
pub mod handover;
mod healing;
mod hot_keys;
mod identity;
pub mod kernel;
pub mod members;
mod members_file;
mod notify;
mod peer_call;
mod process;
pub mod reload;
mod ring_file;
mod signals;
mod state_file;
#[cfg(feature = "otlp")]
mod traces;
mod unix_socket;
mod workers;

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use dynomite_base::address::HostPort;
use dynomite_base::log::Log;
use dynomite_base::moment::Clock;
use dynomite_base::stats::render::NodeIdentity;
use dynomite_base::stats::{Registry, Stat};
use dynomite_base::{VERSION, always, lock};
use dynomite_cluster::gossip::discovery::MemberList;
use dynomite_cluster::peer_registry::PeerRegistry;
use dynomite_cluster::resolver::Resolver;
use dynomite_cluster::seeds::{TIMEOUT_FIRST, environment};
use dynomite_protocol::Protocol;
use dynomite_replication::healing::absence::others_serve;
use dynomite_ring::NodeState;
use dynomite_ring::topology::Topology;
use dynomite_state::inbox::GossipInbox;
use dynomite_state::{Control, MissingData, fence};
use socket2::{Domain, Socket, Type};
use tokio::sync::oneshot;

use crate::admin::{self, AccessControl, Admin, Service};
use crate::config::{Config, LoadedConfig, advertise};
use crate::net::listener::ListenerRole;
use crate::net::open_files;
use cluster::Cluster;
use command_counts::CommandCounts;
use fill::Filler;
use handover::Takeover;
use handover::parent::Parent;
use handover::predecessors::{PredecessorEvent, PredecessorLinks};
use healing::HealerThread;
use kernel::Kernel;
use members_file::MembersFile;
use notify::Notifier;
use process::{ExitCause, Process, ProcessRequest};
use reload::{ConfigLoader, InUse, Reloader};
use workers::Workers;
pub use workers::in_memory_settings;

/// Interval for resetting the histograms, so that old peaks do not hide new ones.
const HISTOGRAMS_RESET: Duration = Duration::from_secs(5 * 60);
/// Stopping takes as long as the slowest request may take, plus this time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// `None` in tools that start only workers.
    pub kernel: Option<Arc<Kernel>>,
}

/// Runs the node until it is stopped. Returns an error if it could not start; then nothing keeps running.
pub fn run(loaded: LoadedConfig, mut options: RunOptions) -> anyhow::Result<Ended> {
    let started = Instant::now();
    let settings = loaded.settings();
    // Nodes that a seed provider adds later are not part of the file.
    let in_use = InUse::new(loaded.config.clone(), settings.clone());
    let mut config = loaded.config;
    let (mut takeover, when_serving) =
        (options.takeover.take(), std::mem::replace(&mut options.when_serving, Box::new(|| {})));
    let seeds_of_file = config.seeds.len();
    let mut provider = advertise::seed_provider(&config, &environment).map_err(anyhow::Error::msg)?;
    let verifier = identity::load(&config, provider.is_some());
    if let Some(provider) = &mut provider {
        provider.verifier = Some(verifier.clone());
        match provider.start() {
            Ok(seeds) => members::add_seeds(&mut config, seeds),
            Err(why) => tracing::warn!("{why}; the node starts with the members of dyn_seeds"),
        }
    }
    let members_file = MembersFile::of(&config).filter(|_| provider.is_none());
    let list = match members_file.as_ref().and_then(MembersFile::load) {
        _ if provider.is_some() => MemberList::Awaited,
        Some(saved) => {
            members::add_seeds(&mut config, saved);
            MemberList::Loaded
        }
        None => MemberList::None,
    };
    let topology = members::topology(&config).map_err(|problems| {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        anyhow!("these nodes do not form a valid ring: {}", problems.join("; "))
    })?;
    let workers = workers_of(&config);
    // `Filler::begin` ends JOINING.
    let state = if Filler::fills_at_start(&config, &options) { NodeState::Joining } else { NodeState::Normal };
    let mut control =
        Control::new(config.read_consistency, config.write_consistency, config.read_repairs_enabled, state);
    control.members.verifier = verifier;
    let users = config.load_users().map_err(|error| anyhow!("acl_file: {error}"))?;
    let source = config.clone();
    let has_file = config.acl_file.is_some();
    control.accounts.set_users(
        users,
        has_file.then(|| Box::new(move || source.load_users()) as _),
        config.wrong_passwords_max,
    );
    let resolver: Arc<Resolver> = Arc::default();
    control.switches.set_settings(settings);
    control.members.set_cluster(members::view(&config, &topology, &resolver));
    if let Some(shared) = hot_keys::shared(&config, workers, &options) {
        control.requests.set_hot_cache(shared);
    }
    let control = Arc::new(control);
    // A replaced process was there until now.
    let may_copy = config.protocol == Protocol::Resp && !options.embedded_datastore;
    if takeover.is_none() && may_copy && others_serve(&topology, |_| true) {
        control.replication.lack(MissingData::Writes);
    }
    let registry = Arc::new(Registry::new(workers));
    let slow_micros = u64::try_from(config.slow_request_time.as_micros()).unwrap_or(u64::MAX);
    registry.thresholds.set(slow_micros, config.large_request_bytes);
    let hint_saver = Arc::new(Mutex::new(None));
    let keep_hints = {
        let (config, control, stats, saver) = (config.clone(), control.clone(), registry.control(), hint_saver.clone());
        move || -> io::Result<()> {
            *lock(&saver) = healing::file::keep(&config, &control, stats)?;
            Ok(())
        }
    };
    // A replaced process writes the file until this one serves.
    let keep_hints = match takeover {
        None => keep_hints().context("hints_directory").map(|()| None)?,
        Some(_) => Some(keep_hints),
    };
    registry.thresholds.trace(if config.trace_endpoint.is_some() { config.trace_one_in } else { 0 });
    let clock = Clock::start();
    if config.enable_gossip && options.admin_operation == 0 {
        control.fence.change(|fence| fence.unknown_since = Some(clock.now()));
    }
    let kernel = Kernel::start(
        &config,
        kernel::KernelDependencies {
            control: control.clone(),
            topology: Arc::new(topology.clone()),
            resolver: resolver.clone(),
            clock,
            stats: registry.kernel(),
            embedded: options.embedded_datastore,
            shared: workers * config.datastore_connections.max(1),
            guard_links: takeover.as_mut().map(Takeover::take_guard_links),
        },
    )?;
    let parts = Components { topology, control, kernel: Some(kernel.clone()), registry, workers, config, options };
    // One thread is enough for signals, the stats port and periodic tasks, which must not block each other.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("control thread")?;
    let inside = runtime.enter();
    let signals = signals::Signals::install().context("signal handlers")?;
    let stats_listener = listen(&parts.config.stats_listen, parts.config.backlog, &mut takeover)
        .with_context(|| format!("stats: cannot listen at {}", parts.config.stats_listen))?;
    let peer_registry = PeerRegistry::new(&resolver, parts.registry.control());
    let (inbox, received) = GossipInbox::new();
    let inbox = Some(inbox).filter(|_| parts.config.enable_gossip);
    let mut running = Workers::start(&parts, clock, peer_registry.clone(), inbox.clone(), &mut takeover)?;
    kernel.spawn(&runtime);
    if let (Some(_), Ok(switched)) = (&takeover, std::env::var(handover::switches::VARIABLE)) {
        let (config, control, log) = (&parts.config, &parts.control, &parts.options.log);
        handover::switches::restore(&switched, config, control, log, &*kernel);
    }
    if takeover.is_some() {
        runtime.spawn(hot_keys::wait_for_replaced(parts.control.clone(), parts.config.handover_time));
    }
    runtime.spawn(running.follow_datastore(kernel.clone()));
    let cluster = Arc::new(Cluster {
        config: parts.config.clone(),
        control: parts.control.clone(),
        resolver: resolver.clone(),
        peer_registry: peer_registry.clone(),
        kernel: kernel.clone(),
        workers: running.mailboxes(),
        stats: parts.registry.control(),
        shown: Mutex::new(Arc::new(parts.topology.clone())),
        tls: running.peer_tls(),
        inbox,
        has_redis: parts.config.protocol == Protocol::Resp && !parts.options.embedded_datastore,
        news: Default::default(),
        unlisted: Mutex::default(),
        members_file,
        was_away: takeover.is_none(),
        clock,
    });
    let seed_lists = cluster.spawn(&runtime, received, &parts.config.seeds[seeds_of_file..], list);
    let notifier = Arc::new(Notifier::of_environment());
    let open = running.open_when_settled(peer_registry.clone());
    let predecessors = PredecessorLinks::new(parts.control.clone(), clock);
    let (orders, received_orders) = process::orders();
    let has_taken_over = takeover.is_some();
    let take_over = {
        let (predecessors, orders, guard) = (predecessors.clone(), orders.clone(), kernel.guard().cloned());
        move |takeover: Takeover| {
            let mut keep_hints = keep_hints;
            let news = move |news| match news {
                PredecessorEvent::FileIsLeft => {
                    if let Some(Err(error)) = keep_hints.take().map(|keep| keep()) {
                        tracing::error!("hints are only in memory: {error}");
                    }
                }
                PredecessorEvent::ParentIsGone => {
                    always!("the process that was started first was killed: the node stops");
                    let _ = orders.try_send(ProcessRequest::Stop);
                }
            };
            let sockets = takeover.finish();
            guard.iter().for_each(|guard| guard.take_over());
            sockets.and_then(|sockets| predecessors.follow(sockets, news))
        }
    };
    let open = open_to_clients(
        open,
        &parts,
        takeover.map(|takeover| move || take_over(takeover)),
        notifier.clone(),
        when_serving,
    );
    match provider {
        None => drop(runtime.spawn(open)),
        Some(provider) => {
            let seed_lists = seed_lists.clone();
            let (first, first_list) = oneshot::channel();
            runtime.spawn(provider.follow(parts.registry.control(), seed_lists, first));
            let known = members::until_known(first_list, parts.config.clone(), parts.control.clone());
            runtime.spawn(async move {
                if tokio::time::timeout(TIMEOUT_FIRST, known).await.is_err() {
                    tracing::warn!(
                        "some nodes that the seed provider names are not known yet: clients are served without them"
                    );
                }
                open.await;
            });
        }
    }
    let filler = Arc::new(Filler {
        cluster: cluster.clone(),
        clock,
        stats: parts.registry.control(),
        registry: parts.registry.clone(),
        is_embedded: parts.options.embedded_datastore,
        is_running: AtomicBool::new(false),
        all_wait_since: AtomicU64::new(0),
        credentials: Default::default(),
    });
    filler.begin(Filler::fills_at_start(&parts.config, &parts.options));
    let healer = HealerThread::start(cluster.clone(), parts.options.embedded_datastore);
    let identity = identity(&parts.config);
    let stats_tls = parts.config.load_stats_tls().map_err(|error| anyhow!("stats_tls: {error}"))?.map(Arc::new);
    runtime.spawn(running.follow_certificates(stats_tls.clone()));
    let access = Arc::new(AccessControl::new(reload::rules(&parts.config, &identity.host_name, stats_tls.clone())));
    let service = parts.options.examine.clone().map(|examine| {
        Arc::new(Reloader {
            examine,
            control: parts.control.clone(),
            log: parts.options.log.clone(),
            access: access.clone(),
            stats_tls,
            source: running.source.clone(),
            workers: running.mailboxes(),
            cluster: cluster.clone(),
            seed_lists,
            host_name: identity.host_name.clone(),
            in_use: Mutex::new(in_use),
            orders,
        })
    });
    let command_counts = CommandCounts { registry: parts.registry.clone(), protocol: parts.config.protocol };
    let admin = Arc::new(Admin {
        access,
        control: parts.control.clone(),
        registry: parts.registry.clone(),
        stats: parts.registry.control(),
        identity,
        log: parts.options.log.clone(),
        started,
        // The kernel's section brings the counts of what the kernel answers up to date, so the commands come after it.
        sections: vec![
            peer_registry.clone(),
            cluster.clone(),
            kernel.clone(),
            healer.clone(),
            Arc::new(command_counts),
        ],
        peer_registry: Some(peer_registry.clone()),
        kernel: Some(kernel.clone()),
        join: Some(filler),
        ring: Some(cluster.clone()),
        heal: Some(healer),
        service: service.clone().map(|service| service as Arc<dyn Service>),
    });
    parts.control.console.install(admin.clone());
    spawn_exporter(&runtime, &parts, &admin)?;
    runtime.spawn(resolver.run());
    runtime.spawn(clockwork(parts.registry.clone()));
    let status = status(&parts, &admin);
    let (of_status, mailboxes) = (notifier.clone(), running.mailboxes());
    runtime.spawn(async move { of_status.follow(mailboxes, status).await });
    let stats_socket = stats_listener.as_fd().try_clone_to_owned().context("stats port")?;
    let stats_port = runtime.spawn(admin::serve(stats_listener, admin));
    let mut process = Process {
        signals,
        orders: received_orders,
        log: parts.options.log.clone(),
        control: parts.control.clone(),
        clock,
        notifier,
        service,
        stats_socket,
        has_embedded_datastore: parts.options.embedded_datastore,
        predecessors: predecessors.clone(),
        is_watched: parts.options.is_watched && !has_taken_over,
        kernel,
        is_stopping: false,
    };
    let mut is_refused = false;
    let replaced = runtime.block_on(async {
        let end = tokio::select! {
            end = process.until_end(&running) => end,
            () = cluster.refused() => {
                is_refused = true;
                return None;
            }
        };
        match end {
            ExitCause::Stopped => {
                process.linger().await;
                None
            }
            ExitCause::Replaced(successor) => {
                stats_port.abort();
                if let Some(file) = running.socket_file.take() {
                    file.leave();
                }
                running.stop_accepting().await;
                let saver = lock(&hint_saver).take();
                process.finish(successor, saver).await.inspect_err(|error| tracing::error!("{error}")).ok()
            }
        }
    });

    drop(running.socket_file.take());
    parts.control.node.drain();
    let patience = parts.config.timeout * u32::from(parts.control.switches.timeout_factor()) + DRAIN_TIMEOUT;
    let drained = runtime.block_on(async {
        tokio::select! {
            () = async {
                let others = tokio::task::spawn_blocking(move || predecessors.end(patience + DRAIN_TIMEOUT));
                let _ = tokio::task::spawn_blocking(move || running.drain(patience)).await;
                let _ = others.await;
            } => true,
            // A second signal stops the node immediately.
            () = process.until_insisted() => false,
        }
    });
    let has_hint_file = lock(&hint_saver).is_some();
    if drained
        && replaced.is_none()
        && !has_hint_file
        && cluster.has_redis
        && let Err(why) = dynomite_replication::healing::missed::pass_on(&*cluster)
    {
        tracing::warn!("the hints of this node are lost, because it has no hints_directory: {why}");
    }
    drop(inside);
    // If draining was interrupted, it must not be waited for here either.
    runtime.shutdown_background();
    if let Some(replaced) = replaced {
        replaced.settle();
        if let Some(parent) = replaced.parent() {
            always!("the clients of this process have left; it stays until the node ends");
            return Ok(Ended::Parent(parent));
        }
    }
    always!("stopped");
    Ok(Ended::Exit(if drained && !is_refused { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}

/// How long a service manager and a replaced process wait for the datastore. After that the node serves without it.
const DATASTORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long clients that connect during the start wait until it is known whether this node has missed writes. After that other replicas
/// answer reads for it.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves clients when `open` is done, and reports readiness.
fn open_to_clients(
    open: impl Future<Output = ()> + Send + 'static,
    parts: &Components,
    take_over: Option<impl FnOnce() -> io::Result<()> + Send + 'static>,
    notifier: Arc<Notifier>,
    when_serving: Box<dyn FnOnce() + Send>,
) -> impl Future<Output = ()> + Send + 'static {
    let (registry, preconnects, control) = (parts.registry.clone(), parts.config.preconnect, parts.control.clone());
    async move {
        let has_writes = async {
            while control.replication.catches_up() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let _ = tokio::time::timeout(ABSENCE_TIMEOUT, has_writes).await;
        let has_datastore = async {
            while preconnects && registry.total(Stat::datastore_connections) == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        // The replaced process serves meanwhile.
        let is_awaited = take_over.is_some();
        if is_awaited {
            let knows_ring = async {
                while !control.fence.knows_ring() {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            };
            let _ = tokio::time::timeout(fence::WAIT_MAX, knows_ring).await;
            let _ = tokio::time::timeout(DATASTORE_TIMEOUT, has_datastore).await;
            open.await;
        } else {
            open.await;
            let _ = tokio::time::timeout(DATASTORE_TIMEOUT, has_datastore).await;
        }
        if let Some(Err(error)) = take_over.map(|take_over| take_over()) {
            tracing::warn!("the replaced process cannot be asked: {error}");
        }
        when_serving();
        notifier.ready();
    }
}

/// Resets the histograms periodically.
async fn clockwork(registry: Arc<Registry>) {
    let mut reset = tokio::time::interval(HISTOGRAMS_RESET);
    reset.tick().await; // the first one is at once
    loop {
        reset.tick().await;
        registry.reset_histograms();
    }
}

/// Returns what a service manager shows about the node.
fn status(parts: &Components, admin: &Arc<Admin>) -> impl Fn() -> String + Send + 'static {
    let (control, admin) = (parts.control.clone(), admin.clone());
    move || {
        let why = match admin.not_ready() {
            reasons if reasons.is_empty() => "ready".to_owned(),
            reasons => format!("not ready: {}", reasons.join(", ")),
        };
        format!("{why}; {} clients", control.clients.count())
    }
}

fn workers_of(config: &Config) -> usize {
    match config.workers {
        // One core is left for the datastore on the same machine.
        0 => std::thread::available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1)),
        workers => workers,
    }
}

#[cfg(feature = "otlp")]
fn spawn_exporter(runtime: &tokio::runtime::Runtime, parts: &Components, admin: &Admin) -> anyhow::Result<()> {
    if let Some(collector) = parts.config.trace_endpoint.clone() {
        let (registry, identity) = (parts.registry.clone(), admin.identity.clone());
        runtime.spawn(traces::Exporter { collector, registry, identity, protocol: parts.config.protocol }.run());
    }
    Ok(())
}

#[cfg(not(feature = "otlp"))]
fn spawn_exporter(_: &tokio::runtime::Runtime, parts: &Components, _: &Admin) -> anyhow::Result<()> {
    anyhow::ensure!(
        parts.config.trace_endpoint.is_none(),
        "trace_endpoint: this program was built without the feature otlp"
    );
    Ok(())
}

/// Returns advice about the number of descriptors that this configuration needs. Returns an error if the node cannot
/// start.
pub fn descriptors_advice(config: &Config) -> Result<Option<String>, String> {
    workers::needs(config, workers_of(config)).advice(open_files::limit_max())
}

fn identity(config: &Config) -> NodeIdentity {
    NodeIdentity {
        host_name: nix::unistd::gethostname()
            .map_or_else(|_| String::new(), |name| name.to_string_lossy().into_owned()),
        version: VERSION.to_owned(),
        rack: config.rack.clone(),
        datacenter: config.datacenter.clone(),
        pool: config.pool.clone(),
        datastore: config.datastore.name.clone(),
    }
}

fn listen(address: &HostPort, backlog: i32, takeover: &mut Option<Takeover>) -> io::Result<tokio::net::TcpListener> {
    let address = address.resolve()?;
    let taken = takeover.as_mut().and_then(|takeover| takeover.take(ListenerRole::Stats).pop()).map(Socket::from);
    if let Some(socket) = taken
        && socket.local_addr()?.as_socket() == Some(address)
    {
        return tokio::net::TcpListener::from_std(TcpListener::from(socket));
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // A restart must not wait until old connections have timed out.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    socket.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(TcpListener::from(socket))
}
