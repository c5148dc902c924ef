//! The stages in which a node starts. `daemon::run` calls them in order.

use crate::daemon::change_reports;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use dynomite_base::{Clock, Registry, Stat, always};
use dynomite_cluster::seeds::TIMEOUT_FIRST;
use dynomite_cluster::{MemberList, PeerRegistry, Provider, Resolver};
use dynomite_mode::{Configured, Note, Start};
use dynomite_protocol::Protocol;
use dynomite_replication::MemberJobs;
use dynomite_replication::healing::absence::others_serve;
use dynomite_ring::{ConsistencyLevel, NodeState};
use dynomite_state::{Control, DatastoreFault, GossipInbox, MissingData, Setting, Verifier, fence};
use tokio::sync::oneshot;

use super::cluster::{Cluster, SeedLists, member_settings};
use super::handover::Takeover;
use super::handover::predecessors::{PredecessorEvent, PredecessorLinks};
use super::handover::traffic::Traffic;
use super::healing::HealerThread;
use super::healing::file::HintFile;
use super::kernel::Kernel;
use super::log::{LogStart, LogThread};
use super::notify::Notifier;
use super::seeds::Seeds;
use super::signals::{ProcessRequest, ProcessRequests};
use super::workers::Workers;
use super::{Components, RunOptions, datastore_commands, handover, hot_keys, identity, kernel, members, workers_of};
use crate::config::{Config, Replication};
use crate::log_writer;

/// A node whose workers run.
pub struct RunningNode {
    pub workers: Workers,
    pub cluster: Arc<Cluster>,
    pub seed_lists: SeedLists,
    pub jobs: Arc<MemberJobs>,
    pub log: Option<LogThread>,
}

/// Returns true if the node must not be read before it is known whether its datastore is empty.
fn fills_at_start(config: &Config, options: &RunOptions) -> bool {
    config.fill_empty_datastore
        && config.enable_gossip
        && (config.protocol == Protocol::Resp || may_switch(config, options))
        && !options.embedded_datastore
}

/// Returns true if the configuration lets the node change between plain replication and the log.
fn may_switch(config: &Config, options: &RunOptions) -> bool {
    config.replication == Replication::Auto && !options.embedded_datastore && options.admin_operation == 0
}

fn configured_mode(config: &Config, options: &RunOptions) -> anyhow::Result<Configured> {
    Ok(match config.replication {
        Replication::Plain if !options.embedded_datastore => Configured::Plain,
        Replication::Log if options.embedded_datastore => {
            bail!("replication: log needs Redis, Valkey or memcached, not the embedded datastore")
        }
        Replication::Log => Configured::Log,
        Replication::Auto if may_switch(config, options) => Configured::Auto,
        Replication::Plain | Replication::Auto => Configured::Never,
    })
}

/// Creates the ring, the shared state and the counters, loads the hints, and starts the fast path.
pub fn create_components(
    config: Config,
    settings: Vec<Setting>,
    options: RunOptions,
    seeds: &Seeds,
    takeover: &mut Option<Takeover>,
) -> anyhow::Result<Components> {
    let topology = members::topology(&config).map_err(|problems| {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        anyhow!("these nodes do not form a valid ring: {}", problems.join("; "))
    })?;
    let (workers, resolver) = (workers_of(&config), Arc::<Resolver>::default());
    let control = Arc::new(create_control(&config, &options, seeds.verifier.clone(), workers)?);
    control.switches.set_settings(settings);
    control.switches.follow_ring(&topology);
    let is_spared = config.databases.is_none() && super::log::has_note(&config, Note::OnlyFirstDatabase);
    seeds.verifier.set_has_one_database(is_spared || config.served_databases().count == 1);
    control.members.set_cluster(members::view(&config, &topology, &resolver));
    // A replaced process was there until now.
    let may_copy = config.protocol == Protocol::Resp && !options.embedded_datastore;
    if takeover.is_none() && may_copy && others_serve(&topology, |_| true) {
        control.replication.lack(MissingData::Writes);
    }
    let registry = Arc::new(Registry::new(workers));
    let slow_micros = u64::try_from(config.slow_request_time.as_micros()).unwrap_or(u64::MAX);
    registry.thresholds.set(slow_micros, config.large_request_bytes);
    registry.thresholds.trace(if config.trace_endpoint.is_some() { config.trace_one_in } else { 0 });
    let hint_file = Arc::new(HintFile::new(config.clone(), control.replication.clone(), registry.control()));
    // A replaced process writes the file until this one serves.
    if takeover.is_none() {
        hint_file.keep().context("state_directory")?;
    }
    let clock = Clock::start();
    let start = Start {
        configured: configured_mode(&config, &options)?,
        has_seed_provider: seeds.provider.is_some(),
        gossips: config.enable_gossip,
        has_saved_members: seeds.list == MemberList::Loaded,
        has_log_files: super::log::has_files(&config),
        had_clusters_log: super::log::has_note(&config, Note::ClustersLog),
    };
    start.begin(&control.replication.mode, &seeds.verifier, &topology, clock.now());
    if config.enable_gossip && options.admin_operation == 0 {
        control.fence.change(|fence| fence.unknown_since = Some(clock.now()));
    }
    control.fence.set_removed(seeds.verifier.is_own_removed(topology.own()));
    let dependencies = kernel::KernelDependencies {
        control: control.clone(),
        topology: Arc::new(topology.clone()),
        resolver: resolver.clone(),
        clock,
        registry: registry.clone(),
        embedded: options.embedded_datastore,
        shared: workers * config.datastore_connections.max(1),
        guard_links: takeover.as_mut().map(Takeover::take_guard_links),
    };
    let kernel = Kernel::start(&config, dependencies)?;
    let traffic = Traffic::new(registry.clone(), config.protocol);
    let (notifier, predecessors) =
        (Arc::new(Notifier::of_environment()), PredecessorLinks::new(control.clone(), traffic, clock));
    Ok(Components {
        config,
        options,
        topology,
        control,
        registry,
        workers,
        kernel,
        resolver,
        clock,
        hint_file,
        start,
        notifier,
        predecessors,
    })
}

fn create_control(
    config: &Config,
    options: &RunOptions,
    verifier: Arc<Verifier>,
    workers: usize,
) -> anyhow::Result<Control> {
    // `MemberJobs::begin` ends JOINING.
    let state = if fills_at_start(config, options) { NodeState::Joining } else { NodeState::Normal };
    let mut control = Control::new(config.read_consistency, ConsistencyLevel::DcOne, state);
    control.switches.choose_write_consistency(config.write_consistency);
    control.members.verifier = verifier;
    let users = config.load_users().map_err(|error| anyhow!("acl_file: {error}"))?;
    let source = config.acl_file.is_some().then(|| config.clone());
    control.accounts.set_users(
        users,
        source.map(|config| Box::new(move || config.load_users()) as _),
        config.wrong_passwords_max,
    );
    if let Some(shared) = hot_keys::shared(config, workers, options) {
        control.requests.set_hot_cache(shared);
    }
    Ok(control)
}

/// Starts the workers, which serve peers at once, and begins to follow the members.
pub fn start_workers(
    parts: &Components,
    runtime: &tokio::runtime::Runtime,
    seeds: &mut Seeds,
    takeover: &mut Option<Takeover>,
) -> anyhow::Result<RunningNode> {
    let Components { config, control, kernel, registry, .. } = parts;
    let peer_registry = PeerRegistry::new(&parts.resolver, registry.control());
    let (inbox, received) = GossipInbox::new();
    let inbox = config.enable_gossip.then_some(inbox);
    if parts.options.embedded_datastore {
        control.datastore.set_databases(1);
    } else if config.protocol == Protocol::Resp {
        datastore_commands::follow(config.clone(), control.clone(), registry.clone())
            .context("cannot start a thread")?;
    }
    let may_return = may_switch(config, &parts.options);
    let has_writer = may_return || control.replication.mode.is_changing();
    let log = has_writer.then(log_writer::prepare).transpose().context("the log's writer")?;
    let (prepared, log) = log.unzip();
    let workers = Workers::start(parts, parts.clock, peer_registry.clone(), inbox.clone(), log.clone(), takeover)?;
    kernel.spawn(runtime);
    if takeover.is_some() {
        if let Ok(switched) = std::env::var(handover::switches::VARIABLE) {
            handover::switches::restore(&switched, config, &control.switches, &parts.options.log, &**kernel);
        }
        runtime.spawn(hot_keys::wait_for_replaced(control.clone(), config.handover_time));
    }
    runtime.spawn(workers.follow_datastore(kernel.clone()));
    let cluster = Arc::new(Cluster {
        config: config.clone(),
        control: control.clone(),
        resolver: parts.resolver.clone(),
        peer_registry,
        kernel: kernel.clone(),
        workers: workers.mailboxes(),
        stats: registry.control(),
        registry: registry.clone(),
        shown: Mutex::new(Arc::new(parts.topology.clone())),
        tls: workers.peer_tls(),
        inbox,
        log,
        settings: member_settings(config, parts.options.embedded_datastore),
        news: Default::default(),
        unlisted: Mutex::default(),
        members_file: seeds.members_file.take(),
        former: Mutex::new(seeds.former.clone()),
        moves: seeds.moves.clone(),
        predecessors: parts.predecessors.clone(),
        was_away: takeover.is_none(),
        was_member: identity::is_former_member(config),
        clock: parts.clock,
    });
    change_reports::follow(cluster.clone()).context("cannot start a thread")?;
    let seed_lists = cluster.follow(runtime, received, seeds);
    let (jobs, fills) = (MemberJobs::new(cluster.clone()), fills_at_start(config, &parts.options));
    let start = |prepared| {
        let io = workers.source.settings(config).io;
        LogThread::start(cluster.clone(), LogStart { prepared, io, jobs: jobs.clone(), fills, start: parts.start })
    };
    let log = prepared.map(start).transpose()?;
    if matches!(parts.start.configured, Configured::Plain | Configured::Never) && parts.options.admin_operation == 0 {
        runtime.spawn(super::log::stop_beside_log(cluster.clone()));
    }
    Ok(RunningNode { workers, cluster, seed_lists, jobs, log })
}

/// Lets clients in as soon as the members are known, and then takes over from the process that this one replaces.
pub fn serve_clients(
    parts: &Components,
    node: &RunningNode,
    provider: Option<Provider>,
    takeover: Option<Takeover>,
    orders: ProcessRequests,
    when_serving: Box<dyn FnOnce() + Send>,
) {
    let open = node.workers.open_when_settled(node.cluster.peer_registry.clone());
    let take_over = takeover.map(|takeover| take_over(parts, takeover, orders));
    let open = open_to_clients(open, parts, take_over, when_serving);
    let Some(provider) = provider else { return drop(tokio::spawn(open)) };
    let (first, first_list) = oneshot::channel();
    tokio::spawn(provider.follow(parts.registry.control(), node.seed_lists.clone(), first));
    let known = members::until_known(first_list, parts.config.clone(), parts.control.clone());
    tokio::spawn(async move {
        if tokio::time::timeout(TIMEOUT_FIRST, known).await.is_err() {
            tracing::warn!(
                "some nodes that the seed provider names are not known yet: clients are served without them"
            );
        }
        open.await;
    });
}

/// Returns the step that ends a takeover, and follows the replaced processes from then on.
fn take_over(
    parts: &Components,
    takeover: Takeover,
    orders: ProcessRequests,
) -> impl FnOnce() -> io::Result<()> + use<> {
    let (predecessors, guard) = (parts.predecessors.clone(), parts.kernel.guard().cloned());
    let mut hint_file = Some(parts.hint_file.clone());
    let on_event = move |event| match event {
        PredecessorEvent::FileIsLeft => {
            if let Some(Err(error)) = hint_file.take().map(|file| file.keep()) {
                tracing::error!("hints are only in memory: {error}");
            }
        }
        PredecessorEvent::ParentIsGone => {
            always!("the process that was started first was killed: the node stops");
            let _ = orders.try_send(ProcessRequest::Stop);
        }
    };
    move || {
        let sockets = takeover.finish();
        guard.iter().for_each(|guard| guard.take_over());
        sockets.and_then(|sockets| predecessors.follow(sockets, on_event))
    }
}

/// Starts the healer, and a join if the datastore needs one.
pub fn start_replication(parts: &Components, node: &RunningNode) -> Arc<HealerThread> {
    node.jobs.listen();
    if node.log.as_ref().is_none_or(|log| !log.chooses) {
        let fills = fills_at_start(&parts.config, &parts.options);
        node.jobs.examine_datastore(fills);
        // Only the log fills a memcached.
        if fills && parts.config.protocol == Protocol::Memcache {
            parts.control.node.change_state(NodeState::Joining, NodeState::Normal);
        }
    }
    HealerThread::start(node.cluster.clone(), node.log.as_ref().map(|log| log.shown.clone()))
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
    when_serving: Box<dyn FnOnce() + Send>,
) -> impl Future<Output = ()> + Send + 'static {
    let (registry, preconnects, control) = (parts.registry.clone(), parts.config.preconnect, parts.control.clone());
    let (notifier, is_first) = (parts.notifier.clone(), take_over.is_none());
    async move {
        let has_writes = async {
            // A process that replaces another one gets the log only after it serves.
            let awaits_log = || is_first && control.datastore.has(DatastoreFault::Log);
            while control.replication.mode.is_changing() || control.replication.catches_up() || awaits_log() {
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
