//! The fast path as a part of the daemon: tested while the node already serves, switched at run time, disabled after
//! faults and tested again.
//! Owns: whether it is on, and why not. Knows nothing of: flows. `proof` tests the programs, `tables` decides what the
//! kernel may answer, `report` counts what it did, and `usage` explains that to users.

mod local;
mod proof;
mod report;
mod tables;
mod usage;
mod warnings;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::bail;
use dynomite_base::{Clock, ConfiguredAddress, Registry, always, lock};
use dynomite_cluster::Resolver;
use dynomite_fastpath::FastPath;
use dynomite_fastpath::guard::{self, NotAttached};
use dynomite_fastpath::probe::{self, Off, Proven};
use dynomite_fastpath::program_log::ProgramLog;
use dynomite_ring::{NodeState, Topology};
use dynomite_state::Control;
use dynomite_state::fence::{MODE_UNKNOWN, RING_UNKNOWN};
use tokio::sync::Notify;

use super::flow_budget::{self, ConnectionLimit, FlowBudget};
use super::guard::GuardMonitor;
use crate::admin::{KernelSwitch, api};
use crate::config::{Config, GuardMode, KernelMode};
use crate::event_loop;
pub use proof::{check, check_machine};
use proof::{datastore, prove};
use report::Counting;
pub use tables::commands;

pub struct Kernel {
    config: Config,
    /// The address of `listen`, if it is one of TCP.
    listen: Option<SocketAddr>,
    control: Arc<Control>,
    clock: Clock,
    /// Connections to the datastore that clients share.
    shared: usize,
    /// The node does not start without the fast path.
    is_required: bool,
    guard_monitor: Option<Arc<GuardMonitor>>,
    workers: Mutex<Vec<event_loop::Mailbox>>,
    counting: Mutex<Counting>,
    registry: Arc<Registry>,
    state: Mutex<KernelState>,
    /// Requests a self-test at once.
    hurry: Notify,
}

struct KernelState {
    topology: Arc<Topology>,
    proven: Result<Proven, Off>,
    flow_budget: FlowBudget,
    /// Where the datastore's name leads now, if that has changed since the start.
    moved_to: Option<SocketAddr>,
    /// By an operator.
    is_switched_off: bool,
    /// A sysctl that was set after the programs were loaded: see `warnings`.
    panic_setting: Option<&'static str>,
    /// The workers are changing to another topology.
    is_held: bool,
    /// Why nothing can be routed, although the kernel could.
    unroutable: Option<String>,
}

impl KernelState {
    /// Returns why no part may be used, although the programs work.
    fn forbidden(&self) -> Option<Off> {
        self.is_switched_off.then_some(Off::Switched).or(self.panic_setting.map(Off::Panics))
    }

    fn path(&self) -> Option<Arc<FastPath>> {
        self.proven.as_ref().ok().map(|proven| proven.path.clone())
    }
}

/// The interval at which unavailable parts are tried again.
const AGAIN: Duration = Duration::from_secs(5);

/// Other parts of the daemon that this one uses.
pub struct KernelDependencies {
    pub control: Arc<Control>,
    pub topology: Arc<Topology>,
    pub resolver: Arc<Resolver>,
    pub clock: Clock,
    pub registry: Arc<Registry>,
    /// The datastore is embedded in this process.
    pub embedded: bool,
    /// Connections to the datastore that clients share.
    pub shared: usize,
    /// The XDP links of the process that this one replaces. `None`: it replaces no other.
    pub guard_links: Option<Vec<OwnedFd>>,
}

impl Kernel {
    /// If the configuration requires the fast path, tests it before the node serves, and returns an error if it is not
    /// available. Otherwise `spawn` tests it while the node serves.
    pub fn start(config: &Config, around: KernelDependencies) -> anyhow::Result<Arc<Kernel>> {
        let KernelDependencies { control, topology, resolver, clock, registry, embedded, shared, guard_links } = around;
        let (wanted, is_successor) = (&config.kernel, guard_links.is_some());
        // Until a replaced process has ended, the fast path is its own.
        let is_required = wanted.mode == KernelMode::Required && !is_successor;
        // First, since it takes less time than to prove the fast path.
        let guard_monitor = GuardMonitor::start(config, &topology, &resolver, guard_links.unwrap_or_default());
        if let Some(guard_monitor) = guard_monitor.clone() {
            if is_required && let Some(fault) = guard_monitor.fault(|_| false) {
                bail!("kernel.mode is required, but the guard is not available: {fault}");
            }
            // An interface may appear later, and a replaced process may keep one that it has not handed over.
            let may_wait = |error: &NotAttached| {
                matches!((error, is_successor), (NotAttached::Missing, _) | (NotAttached::Taken, true))
            };
            if let (GuardMode::Enforce, Some(fault)) = (wanted.guard, guard_monitor.fault(may_wait)) {
                bail!("kernel.guard is enforce, but the guard is not available: {fault}");
            }
            control.members.peer_filter.install(move |address| guard_monitor.refuses(address));
        }
        warnings::log_risk(config);
        // Connections use the local route only if that is available when they are opened.
        let proves_first = is_required || wanted.wants_local_clients();
        let proven = match embedded {
            true => Err(Off::NoTcp(
                "the datastore is embedded in this process; `dynomite datastore` runs it as a process of its own",
            )),
            false if proves_first => prove(config),
            false => datastore(config).and(Err(Off::Unproven)),
        };
        let flow_budget =
            FlowBudget { flows: wanted.flows_max as u32, why: None, connection_limit: ConnectionLimit::Unanswered };
        let kernel = Arc::new(Kernel {
            config: config.clone(),
            listen: match &config.listen {
                ConfiguredAddress::Tcp(listen) => listen.resolve().ok(),
                ConfiguredAddress::Unix { .. } => None,
            },
            control,
            clock,
            shared,
            is_required,
            guard_monitor,
            workers: Mutex::default(),
            counting: Mutex::new(Counting::new(config.protocol, registry.kernel())),
            registry,
            state: Mutex::new(KernelState {
                topology,
                proven,
                flow_budget,
                moved_to: None,
                is_switched_off: false,
                panic_setting: None,
                is_held: false,
                unroutable: None,
            }),
            hurry: Notify::new(),
        });
        {
            let state = &mut kernel.state();
            kernel.repeat_failed(&state.proven, false);
            let connection_limit = flows_to(&state.proven).map(|datastore| kernel.ask(datastore));
            kernel.update_flow_budget(state, connection_limit);
            kernel.publish(state);
            kernel.log_state(state)?;
        }
        let weak = Arc::downgrade(&kernel);
        // Runs in the thread that makes a change, before the change is acknowledged.
        kernel.control.changes.listen(move |change| {
            if let Some(kernel) = weak.upgrade().filter(|_| !matches!(change, dynomite_state::Change::Monitored(_))) {
                if *change == dynomite_state::Change::Users {
                    kernel.path().iter().for_each(|path| path.withdraw_permits());
                }
                kernel.publish(&mut kernel.state());
            }
        });
        Ok(kernel)
    }

    /// Registers the workers, which get a fast path that becomes available later.
    pub fn set_workers(&self, workers: Vec<event_loop::Mailbox>) {
        *lock(&self.workers) = workers;
    }

    /// An operator has switched the fast path off.
    pub fn is_switched_off(&self) -> bool {
        self.state().is_switched_off
    }

    /// Returns the guard, if one is configured.
    pub(super) fn guard(&self) -> Option<&Arc<GuardMonitor>> {
        self.guard_monitor.as_ref()
    }

    /// For the workers.
    pub fn path(&self) -> Option<Arc<FastPath>> {
        self.state().path()
    }

    /// Tasks of the control thread: a self-test that is still missing, the guard's interfaces, the log of the programs.
    pub fn spawn(self: &Arc<Kernel>, runtime: &tokio::runtime::Runtime) {
        follow(self.path().and_then(|path| path.take_log()));
        if let Some(guard_monitor) = &self.guard_monitor {
            follow(guard_monitor.take_log());
            runtime.spawn(guard_monitor.clone().watch());
        }
        let kernel = Arc::clone(self);
        runtime.spawn(async move {
            loop {
                let looking = kernel.clone();
                let _ = tokio::task::spawn_blocking(move || looking.check_health()).await;
                let _ = tokio::time::timeout(AGAIN, kernel.hurry.notified()).await;
            }
        });
    }

    /// Lets the kernel answer nothing until `set_topology`: see `cluster::publish`.
    pub fn hold(&self) {
        let mut state = self.state();
        state.is_held = true;
        self.publish(&mut state);
    }

    /// Every worker uses this topology.
    pub fn set_topology(&self, topology: Arc<Topology>) {
        let mut state = self.state();
        // The permits of a lone node include the keys that now need a quorum.
        if let Some(path) = state.path()
            && state.topology.is_alone()
            && !topology.is_alone()
        {
            path.withdraw_permits();
        }
        (state.topology, state.is_held) = (topology, false);
        self.publish(&mut state);
    }

    /// Lets the guard admit these members.
    pub fn set_members(&self, topology: &Topology) {
        if let Some(guard_monitor) = &self.guard_monitor {
            guard_monitor.set_topology(topology);
        }
    }

    fn state(&self) -> MutexGuard<'_, KernelState> {
        lock(&self.state)
    }

    fn counting(&self) -> MutexGuard<'_, Counting> {
        lock(&self.counting)
    }

    /// Logs the state of each part. Returns an error if the configuration requires a part that is unavailable.
    fn log_state(&self, state: &KernelState) -> anyhow::Result<()> {
        match (probe::route(&state.proven), self.why_off(state)) {
            (Err(Off::Unproven), _) => {}
            (Err(Off::Unwanted(why)), _) if self.guard_monitor.is_some() => always!("fast path: off, {why}"),
            // A node that was away first gets the writes it has missed.
            (Ok(trials), Some(_)) if self.control.node.state() != NodeState::Normal => {
                always!("fast path: on once the node's state is NORMAL, {} self-tests passed", trials.len());
            }
            (Ok(trials), Some(why)) if why == RING_UNKNOWN => {
                always!("fast path: on once the ring is known, {} self-tests passed", trials.len());
            }
            (Ok(trials), Some(why)) if why == MODE_UNKNOWN => {
                always!(
                    "fast path: on once the node knows how the cluster replicates, {} self-tests passed",
                    trials.len()
                );
            }
            (_, Some(why)) if self.is_required => {
                bail!("kernel.mode is required, but the fast path is not available: {why}")
            }
            (_, Some(why)) => always!("fast path: off, {why}"),
            (Ok(trials), None) => always!("fast path: on, {} self-tests passed", trials.len()),
            (Err(_), None) => {}
        }
        self.log_local(state);
        Ok(())
    }

    /// Asks the datastore for its connection limit. This may take a second.
    fn ask(&self, datastore: SocketAddr) -> ConnectionLimit {
        flow_budget::ask(datastore, self.config.protocol, &super::workers::greeting(&self.config))
    }

    /// As many flows as the datastore has room for.
    fn update_flow_budget(&self, state: &mut KernelState, connection_limit: Option<ConnectionLimit>) {
        let (Ok(proven), Some(connection_limit)) = (&state.proven, connection_limit) else { return };
        let flow_budget = FlowBudget::find(&self.config, connection_limit, self.shared);
        if flow_budget != state.flow_budget {
            flow_budget.log(self.config.kernel.flows_max);
        }
        proven.path.allow_flows(flow_budget.flows);
        state.flow_budget = flow_budget;
    }

    /// The datastore's name leads elsewhere. The kernel's connections are still to the one that was proven, so it answers nothing.
    pub fn datastore_moved(&self, to: SocketAddr) {
        let mut state = self.state();
        state.moved_to = Some(to);
        self.publish(&mut state);
    }

    fn publish(&self, state: &mut KernelState) {
        let Ok(proven) = &state.proven else { return };
        let is_allowed = state.forbidden().is_none();
        proven.path.switch_local(self.local_settings(state).ok());
        let routing = match &state.flow_budget {
            _ if state.moved_to.is_some_and(|to| to != proven.datastore) => Err(format!(
                "the datastore's name leads to another address than {}: restart the node",
                proven.datastore
            )),
            _ if self.control.clients.client_pause().is_on() => Err("clients are paused".into()),
            _ if self.control.clients.has_monitors() => Err("a client has sent MONITOR".into()),
            _ if state.is_held => Err("the workers change to another topology".into()),
            FlowBudget { flows: 0, why: Some(why), .. } => Err(format!("there is no room for flows: {why}")),
            _ => tables::routing(&self.config, &self.control, &state.topology),
        };
        let routed =
            routing.as_ref().ok().filter(|_| proven.route.is_ok() && is_allowed && !proven.path.route_is_given_up());
        proven.path.publish(routed);
        state.unroutable = routing.err();
    }

    /// Why the fast path is off, if it is.
    fn why_off(&self, state: &KernelState) -> Option<String> {
        match (probe::route(&state.proven), state.forbidden()) {
            (Err(off), _) => Some(off.to_string()),
            (Ok(_), Some(off)) => Some(off.to_string()),
            _ if state.path().is_some_and(|path| path.route_is_given_up()) => Some(Off::GivenUp.to_string()),
            _ => state.unroutable.clone(),
        }
    }
}

impl KernelSwitch for Kernel {
    fn describe(&self) -> String {
        self.document()
    }

    fn usage(&self) -> api::KernelUsage {
        self.usage_in(&self.state())
    }

    fn missing_interfaces(&self) -> Vec<String> {
        missing_interfaces(&self.config)
    }

    fn switch(&self, on: bool) -> Result<(), String> {
        // The guard stays: what makes answers faster may go, but not what keeps strangers out.
        let mut state = self.state();
        state.is_switched_off = !on;
        if let Some(path) = state.path().filter(|_| on) {
            path.reset_trust();
        }
        if let (true, Err(off)) = (on, &state.proven)
            && !matches!(off, Off::Configured | Off::NoTcp(_) | Off::Panics(_))
        {
            // This takes seconds, and the stats port must not wait for it.
            state.proven = Err(Off::Unproven);
            self.hurry.notify_one();
            return Ok(());
        }
        self.publish(&mut state);
        if on && self.repeat_failed(&state.proven, true) {
            self.hurry.notify_one();
            return Ok(());
        }
        match self.why_off(&state) {
            Some(why) if on => Err(why),
            _ => Ok(()),
        }
    }
}

/// Returns the names in `kernel.interface` that this host does not have now.
pub fn missing_interfaces(config: &Config) -> Vec<String> {
    let is_missing = |name: &&String| matches!(guard::interface(name), Err(NotAttached::Missing));
    config.kernel.interfaces.iter().filter(is_missing).cloned().collect()
}

/// Returns the datastore if flows to it are possible.
fn flows_to(proven: &Result<Proven, Off>) -> Option<SocketAddr> {
    proven.as_ref().ok().filter(|proven| proven.route.is_ok()).map(|proven| proven.datastore)
}

fn follow(words: Option<ProgramLog>) {
    if let Some(Err(error)) = words.map(ProgramLog::follow) {
        tracing::error!("the log of the kernel's programs cannot be read: {error}");
    }
}
