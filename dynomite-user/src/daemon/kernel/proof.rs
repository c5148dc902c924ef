//! Loads and tests the kernel's programs: at the start, for `dynomite check`, and again after a fault.

use std::net::SocketAddr;

use dynomite_base::{ConfiguredAddress, always, lock};
use dynomite_fastpath::probe::{self, Off, Proven};
use dynomite_fastpath::selftest::Coverage;
use dynomite_fastpath::{DatastoreProtocol, DescriptorLimit, FastPath, FastPathSettings};
use dynomite_protocol::Protocol;

use super::{Kernel, flows_to, follow, tables, warnings};
use crate::config::{Config, KernelMode, LocalClients};
use crate::daemon::flow_budget::ConnectionLimit;
use crate::daemon::{heap, members, workers};

impl Kernel {
    /// Called regularly in a thread that may block: runs due self-tests, and retries if another node was using the
    /// datastore.
    pub(super) fn check_health(&self) {
        let state = self.state();
        match &state.proven {
            // The process that has replaced this one is to have it.
            Err(Off::Unproven | Off::Taken(..) | Off::Panics(_)) if self.control.node.is_leaving() => {}
            // Only checks the lock or the sysctl until that reason is gone.
            Err(Off::Unproven | Off::Taken(..) | Off::Panics(_)) => {
                drop(state);
                self.prove();
            }
            Err(_) => {}
            Ok(proven) => {
                let path = proven.path.clone();
                let unasked = flows_to(&state.proven)
                    .filter(|_| state.flow_budget.connection_limit == ConnectionLimit::Unanswered);
                drop(state);
                if self.follow_panic_setting() {
                    return;
                }
                if let Some(datastore) = unasked {
                    let connection_limit = self.ask(datastore);
                    let state = &mut self.state();
                    self.update_flow_budget(state, Some(connection_limit));
                    self.publish(state);
                }
                self.test_again(&path);
            }
        }
    }

    /// Tests the fast path while clients are served, and passes it to the workers.
    fn prove(&self) {
        let proven = prove(&self.config);
        // The loader has parsed the kernel's types, which takes about 10 MB.
        heap::shrink_own();
        self.repeat_failed(&proven, false);
        let connection_limit = flows_to(&proven).map(|datastore| self.ask(datastore));
        let state = &mut self.state();
        let reason = |proven: &Result<Proven, Off>| proven.as_ref().err().map(ToString::to_string);
        let is_news = reason(&proven) != reason(&state.proven);
        state.proven = proven;
        self.update_flow_budget(state, connection_limit);
        self.publish(state);
        if is_news && let Err(error) = self.log_state(state) {
            tracing::error!("{error:#}");
        }
        let Some(path) = state.path() else { return };
        follow(path.take_log());
        for worker in &*lock(&self.workers) {
            worker.join(&path);
        }
    }

    /// A self-test that has failed is repeated after a while, or now: the reason may be gone. Returns true if it has failed.
    pub(super) fn repeat_failed(&self, proven: &Result<Proven, Off>, is_urgent: bool) -> bool {
        let Ok(Proven { path, route: Err(Off::SelfTest(_)), .. }) = proven else { return false };
        path.repeat_test(is_urgent, self.clock.now());
        true
    }

    /// A fast path that was disabled or failed its self-test may be enabled after a while, if separate programs pass the
    /// self-test then. Clients are served meanwhile, and their flows are not affected.
    fn test_again(&self, path: &FastPath) {
        if !path.is_due(self.clock.now()) {
            return;
        }
        let tested = probe::check(None, self.config.kernel.cgroup.clone(), false);
        let fault = probe::route(&tested).err().map(ToString::to_string);
        path.tested(fault.is_none(), self.clock.now());
        let state = &mut self.state();
        if let (Ok(proven), Ok(tested)) = (&mut state.proven, tested)
            && let Err(Off::SelfTest(_)) = proven.route
        {
            proven.route = tested.route;
        }
        self.publish(state);
        match (self.why_off(state), fault) {
            (None, _) => always!("route: on, it was tested again"),
            (Some(why), Some(fault)) if why == fault => tracing::error!("route: still off, {why}"),
            (Some(why), Some(fault)) => tracing::error!("route: off, {why}; tested again, {fault}"),
            (Some(_), None) => {}
        }
    }
}

/// Programs and maps take some thirty descriptors, and flows no more than a quarter: of fewer than these, clients had better
/// have all.
const DESCRIPTORS_MIN: u64 = 256;

/// The datastore, if its sockets are such as the kernel can write into.
pub(super) fn datastore(config: &Config) -> Result<SocketAddr, Off> {
    if config.kernel.mode == KernelMode::Off {
        return Err(Off::Configured);
    }
    if config.has_datastore_tls() {
        return Err(Off::NoTcp("the datastore uses TLS"));
    }
    let descriptors = DescriptorLimit::of_this_process();
    if descriptors.max() < DESCRIPTORS_MIN {
        let why = format!(
            "{DESCRIPTORS_MIN} open files are the least it is worth it for, and {} are allowed",
            descriptors.max()
        );
        return Err(Off::Configuration(why));
    }
    let ConfiguredAddress::Tcp(datastore) = &config.datastore.address else {
        return Err(Off::NoTcp("the datastore is reached over a unix socket"));
    };
    if let Some(setting) = warnings::forbidding_setting(config) {
        return Err(Off::Panics(setting));
    }
    datastore.resolve().map_err(|error| Off::Configuration(format!("{datastore}: {error}")))
}

/// Returns the parts that this host supports with the default options.
pub fn check_machine() -> Result<Proven, Off> {
    probe::panic_setting().map_or_else(|| probe::check(None, None, false), |setting| Err(Off::Panics(setting)))
}

/// Returns the parts that this host supports with this configuration. No node needs to run.
pub fn check(config: &Config) -> Result<Proven, Off> {
    let datastore = datastore(config)?;
    let mut proven = probe::check(Some(datastore), config.kernel.cgroup.clone(), config.kernel.wants_local_clients())?;
    if config.kernel.local_clients == LocalClients::Auto {
        proven.require_fionread();
    }
    let topology = members::topology(config);
    let keys = topology
        .map_err(|_| "no ring can be made of these nodes".to_owned())
        .and_then(|all| tables::keys(config, &all));
    if let (Ok(_), Err(why)) = (&proven.route, keys) {
        proven.route = Err(Off::Configuration(why));
    }
    Ok(proven)
}

/// The programs in the kernel, proven and aimed at the datastore.
pub(super) fn prove(config: &Config) -> Result<Proven, Off> {
    let datastore = datastore(config)?;
    let settings = FastPathSettings {
        datastore,
        language: match config.protocol {
            Protocol::Resp => DatastoreProtocol::Resp,
            Protocol::Memcache => DatastoreProtocol::Memcache,
        },
        flows_max: (config.kernel.flows_max as u32).min(DescriptorLimit::of_this_process().flows_max()),
        cgroup: Default::default(),
        local_clients: config.kernel.wants_local_clients(),
    };
    let greeting = workers::greeting(config);
    let greeting: Vec<&[u8]> = greeting.iter().map(Vec::as_slice).collect();
    let mut proven = probe::start(settings, config.kernel.cgroup.clone(), &greeting, Coverage::Essential)?;
    if config.kernel.local_clients == LocalClients::Auto {
        proven.require_fionread();
    }
    if config.kernel.flows_max == 0 {
        proven.route = Err(Off::Unwanted("kernel.flows_max is 0"));
    }
    Ok(proven)
}
