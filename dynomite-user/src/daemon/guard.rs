//! Controls the guard: interfaces, ports, and the addresses of the cluster's members.
//! Owns: the members' addresses, and why an interface is not guarded. Knows nothing of: packets.
//!
//! In a restart the successor inherits the links, and puts its own program into them when it serves. So an interface
//! always has a program, and a successor that fails has changed nothing.
//!
//! If `kernel.xdp` has changed, the successor cannot use the links. It then attaches its program within a second, and
//! filters peers itself until then.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dynomite_base::stats::render::Section;
use dynomite_base::{ConfiguredAddress, always, lock};
use dynomite_cluster::Resolver;
use dynomite_common::guard::Mode;
use dynomite_fastpath::guard::{Guard, NotAttached, XdpMode};
use dynomite_fastpath::probe::{self, Off};
use dynomite_fastpath::program_log::ProgramLog;
use dynomite_fastpath::selftest::Trial;
use dynomite_ring::Topology;
use serde_json::json;

use crate::config::{Config, GuardMode, Xdp};

/// Interval for checking the interfaces. An interface that is removed and added again has lost the guard.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// State of the configured interfaces. There is no `GuardMonitor` if none is configured.
pub struct GuardMonitor {
    wanted_mode: GuardMode,
    place: Option<XdpMode>,
    guard: Result<Guard, Off>,
    /// Empty when another process has taken over.
    interfaces: Mutex<Vec<Interface>>,
    trials: Vec<Trial>,
    words: Mutex<Option<ProgramLog>>,
    members: Mutex<MemberAddresses>,
    resolver: Arc<Resolver>,
}

struct Interface {
    name: String,
    attached: Result<XdpMode, NotAttached>,
}

/// The addresses of the members.
#[derive(Default)]
struct MemberAddresses {
    hosts: BTreeSet<String>,
    addresses: BTreeSet<IpAddr>,
    /// Every host has an address.
    are_known: bool,
    /// The program has these addresses.
    are_published: bool,
}

impl GuardMonitor {
    /// `links`: those of the process that this one replaces.
    pub fn start(
        config: &Config,
        topology: &Topology,
        resolver: &Arc<Resolver>,
        mut links: Vec<OwnedFd>,
    ) -> Option<Arc<GuardMonitor>> {
        let kernel = &config.kernel;
        // `mode: off` only disables the fast path.
        if kernel.xdp == Xdp::Off || kernel.interfaces.is_empty() {
            return None;
        }
        let mut guard_monitor = GuardMonitor {
            wanted_mode: kernel.guard,
            place: match kernel.xdp {
                Xdp::Native => Some(XdpMode::Native),
                Xdp::Generic => Some(XdpMode::Generic),
                Xdp::Auto | Xdp::Off => None,
            },
            guard: Err(Off::Configured),
            interfaces: Mutex::default(),
            trials: Vec::new(),
            words: Mutex::default(),
            members: Mutex::default(),
            resolver: resolver.clone(),
        };
        match prepared(config) {
            Ok((mut guard, trials)) => {
                guard_monitor.words = Mutex::new(guard.words.take());
                (guard_monitor.guard, guard_monitor.trials) = (Ok(guard), trials);
            }
            Err(off) => {
                always!("guard: off, {off}");
                guard_monitor.guard = Err(off);
                return Some(Arc::new(guard_monitor));
            }
        }
        // The members must be known before the first packet is checked.
        guard_monitor.set_topology(topology);
        for name in &kernel.interfaces {
            let Ok(guard) = &guard_monitor.guard else { break };
            let inherited = guard.inherit(name, guard_monitor.place, &mut links);
            let attached = inherited.map_or_else(|| guard.attach(name, guard_monitor.place), Ok);
            match &attached {
                Ok(place) => always!("guard: {}s at {name}, {}", kernel.guard.name(), place.name()),
                Err(error) => always!("guard: not at {name}: {error}"),
            }
            guard_monitor.interfaces().push(Interface { name: name.clone(), attached });
        }
        let guard_monitor = Arc::new(guard_monitor);
        let weak = Arc::downgrade(&guard_monitor);
        resolver.listen(move |found| {
            if let Some(guard_monitor) = weak.upgrade().filter(|_| found.is_changed) {
                guard_monitor.update(&mut guard_monitor.members());
            }
        });
        Some(guard_monitor)
    }

    /// Returns the first configured part that does not work, except for interfaces that the node may wait for.
    pub fn fault(&self, may_wait: impl Fn(&NotAttached) -> bool) -> Option<String> {
        match &self.guard {
            Err(off) => Some(off.to_string()),
            Ok(_) => self.interfaces().iter().find_map(|Interface { name, attached }| {
                let error = attached.as_ref().err().filter(|error| !may_wait(error))?;
                Some(format!("{name}: {error}"))
            }),
        }
    }

    /// Returns true if the node must close a connection to the peer port itself: the program should have dropped it, but
    /// is not in place at every interface. On loopback, members connect from any address.
    pub fn refuses(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        if self.wanted_mode != GuardMode::Enforce || address.is_loopback() {
            return false;
        }
        let members = self.members();
        if members.addresses.iter().any(|member| member.to_canonical() == address) {
            return false;
        }
        let is_ready = members.are_published && self.guard.as_ref().is_ok_and(|guard| !guard.has_inherited());
        drop(members);
        let interfaces = self.interfaces();
        !is_ready || interfaces.is_empty() || !interfaces.iter().all(|interface| self.is_well(interface))
    }

    /// Returns copies of the links, for the process that replaces this one.
    pub fn links(&self) -> std::io::Result<Vec<OwnedFd>> {
        self.guard.as_ref().map_or_else(|_| Ok(Vec::new()), Guard::links)
    }

    /// Replaces the program of the replaced process. Call this when that process can no longer continue.
    pub fn take_over(&self) {
        let Ok(guard) = &self.guard else { return };
        for (name, error) in guard.take_over() {
            tracing::warn!("guard: the program at {name} cannot be replaced, and is attached again: {error}");
            guard.let_go(&name);
        }
    }

    /// Leaves the interfaces to the process that has replaced this one.
    pub fn release(&self) {
        self.interfaces().clear();
        self.guard.iter().for_each(Guard::detach);
    }

    pub fn take_log(&self) -> Option<ProgramLog> {
        lock(&self.words).take()
    }

    pub fn trials(&self) -> &[Trial] {
        &self.trials
    }

    /// Keeps the state of the interfaces up to date and attaches the guard again when an interface returns.
    pub async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(WATCH_PERIOD).await;
            if self.interfaces().iter().all(|interface| self.is_well(interface)) {
                continue;
            }
            // Attaching to a network card may take long.
            let guard_monitor = self.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || guard_monitor.reattach()).await {
                tracing::error!("the guard's interfaces cannot be monitored: {error}");
            }
        }
    }

    fn is_well(&self, interface: &Interface) -> bool {
        let Ok(guard) = &self.guard else { return true };
        interface.attached.is_ok() && guard.holds(&interface.name)
    }

    fn reattach(&self) {
        let Ok(guard) = &self.guard else { return };
        for interface in &mut *self.interfaces() {
            if self.is_well(interface) {
                continue;
            }
            let name = &interface.name;
            guard.let_go(name);
            let attached = guard.attach(name, self.place);
            let before = interface.attached.as_ref().map_err(ToString::to_string);
            match (before, &attached) {
                (Ok(_), Err(error)) => tracing::warn!("guard: lost {name}: {error}"),
                (Ok(_), Ok(place)) => {
                    tracing::warn!(
                        "guard: lost {name}, and {}s there again, {}",
                        self.wanted_mode.name(),
                        place.name()
                    );
                }
                (Err(_), Ok(place)) => {
                    tracing::info!("guard: {}s at {name}, {}", self.wanted_mode.name(), place.name());
                }
                (Err(before), Err(error)) if before != error.to_string() => {
                    tracing::warn!("guard: not at {name}: {error}");
                }
                (Err(_), Err(_)) => {}
            }
            interface.attached = attached;
        }
    }

    fn interfaces(&self) -> MutexGuard<'_, Vec<Interface>> {
        lock(&self.interfaces)
    }

    pub fn set_topology(&self, topology: &Topology) {
        let mut members = self.members();
        members.hosts = topology.nodes().map(|(_, node)| node.host.clone()).collect();
        members.hosts.iter().for_each(|host| self.resolver.follow(host));
        self.update(&mut members);
    }

    /// Passes the members' addresses to the program.
    fn update(&self, members: &mut MemberAddresses) {
        members.find(|host| self.resolver.addresses(host));
        let Ok(guard) = &self.guard else { return };
        // A name without an address must not open the port to all hosts. Its member connects once the name is found.
        let is_complete = members.are_known || self.wanted_mode == GuardMode::Enforce;
        let published = guard.set_members(&members.addresses, is_complete);
        members.are_published = published.is_ok();
        if let Err(error) = published {
            tracing::error!("the guard cannot distinguish members from other hosts: {error}");
        }
    }

    fn members(&self) -> MutexGuard<'_, MemberAddresses> {
        lock(&self.members)
    }

    pub fn describe(&self) -> serde_json::Value {
        let members = self.members();
        json!({
            "guard": self.wanted_mode.name(),
            "why": self.guard.as_ref().err().map(ToString::to_string),
            "members": members.addresses,
            "members_known": members.are_known,
            "interfaces": self.interfaces().iter().map(|Interface { name, attached }| json!({
                "name": name,
                "on": attached.is_ok(),
                "xdp": attached.as_ref().ok().map(|place| place.name()),
                "why": attached.as_ref().err().map(ToString::to_string),
            })).collect::<Vec<_>>(),
        })
    }

    /// Returns a sentence for each interface, with its packets.
    pub fn summary(&self) -> Vec<String> {
        let counts = match &self.guard {
            Ok(guard) => guard.counts(),
            Err(off) => return vec![format!("The guard is off: {off}.")],
        };
        let (action, fate) = match self.wanted_mode {
            GuardMode::Observe => ("observes", "unwanted"),
            GuardMode::Enforce => ("filters", "dropped"),
        };
        let sentence = |Interface { name, attached }: &Interface| {
            let own = || counts.iter().filter(|count| count.interface == *name);
            let all: u64 = own().map(|count| count.tally.times).sum();
            let rejected: u64 = own().filter(|count| count.ruling.rejects()).map(|count| count.tally.times).sum();
            match attached {
                Ok(mode) => {
                    format!("The guard {action} {name} ({} XDP): {all} packets, {rejected} {fate}.", mode.name())
                }
                Err(error) => format!("The guard is not at {name}: {error}."),
            }
        };
        self.interfaces().iter().map(sentence).collect()
    }

    /// Adds the guard's part to the kernel section of the stats.
    pub fn show(&self, section: &mut Section) {
        let interfaces = self.interfaces();
        for Interface { name, attached } in &*interfaces {
            section.gauge("guard_on", "1 when packets of this interface are inspected", attached.is_ok().into());
            section.labelled("interface", name);
        }
        for Interface { name, attached } in &*interfaces {
            let why = attached.as_ref().err().map(ToString::to_string);
            section.text("guard_why", "why packets of this interface are not inspected", why.unwrap_or_default());
            section.labelled("interface", name);
        }
        let Ok(guard) = &self.guard else { return };
        let counts = guard.counts();
        let mut all = |name, help, value: fn(&dynomite_fastpath::guard::PacketCount) -> u64| {
            for count in &counts {
                section.counter(name, help, value(count));
                section.labelled("interface", &count.interface);
                section.labelled("class", count.class.name());
                section.labelled("verdict", self.verdict(count.ruling.rejects()));
                section.labelled("reason", count.ruling.name());
            }
        };
        all("guard_packets", "packets to our ports", |count| count.tally.times);
        all("guard_bytes", "bytes of the packets to our ports", |count| count.tally.bytes);
    }

    fn verdict(&self, rejects: bool) -> &'static str {
        match (rejects, self.wanted_mode) {
            (false, _) => "pass",
            // In enforcing mode the packet would be dropped.
            (true, GuardMode::Observe) => "reject",
            (true, GuardMode::Enforce) => "drop",
        }
    }
}

impl MemberAddresses {
    fn find(&mut self, addresses_of: impl Fn(&str) -> Vec<IpAddr>) {
        (self.addresses, self.are_known) = (BTreeSet::new(), true);
        for host in &self.hosts {
            let addresses = addresses_of(host);
            self.are_known &= !addresses.is_empty();
            // A wildcard address does not identify the node.
            self.addresses.extend(addresses.into_iter().filter(|address| !address.is_unspecified()));
        }
    }
}

/// Loads and tests the program, and sets its ports.
fn prepared(config: &Config) -> Result<(Guard, Vec<Trial>), Off> {
    let (guard, trials) = probe::guard()?;
    let unresolved = |key: &str, error: &std::io::Error| Off::Configuration(format!("{key}: {error}"));
    let listen = match &config.listen {
        ConfiguredAddress::Tcp(address) => Some(address.resolve().map_err(|error| unresolved("listen", &error))?),
        ConfiguredAddress::Unix(_) => None,
    };
    let dyn_listen = config.dyn_listen.resolve().map_err(|error| unresolved("dyn_listen", &error))?;
    let stats_listen = config.stats_listen.resolve().map_err(|error| unresolved("stats_listen", &error))?;
    let listeners: [Option<SocketAddr>; 3] = [listen, Some(dyn_listen), Some(stats_listen)];
    let mode = match config.kernel.guard {
        GuardMode::Observe => Mode::Observe,
        GuardMode::Enforce => Mode::Enforce,
    };
    guard
        .set_rules(listeners, config.kernel.guard_syn_rate)
        .and_then(|()| guard.set_mode(mode))
        .map_err(|error| Off::Load(dynomite_fastpath::LoadError::NotMapped(error)))?;
    Ok((guard, trials))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_known_when_every_name_was_found() {
        let hosts = ["0.0.0.0", "10.0.0.1", "one"].map(str::to_owned).into();
        let mut members = MemberAddresses { hosts, ..MemberAddresses::default() };
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        members.find(|host| host.parse().into_iter().collect());
        assert_eq!((&members.addresses, members.are_known), (&BTreeSet::from([address("10.0.0.1")]), false));
        members.find(|host| vec![host.parse().unwrap_or(address("fd00::2"))]);
        let all = BTreeSet::from([address("10.0.0.1"), address("fd00::2")]);
        assert_eq!((&members.addresses, members.are_known), (&all, true));
    }
}
