//! The guard: a program on the configured network interfaces.
//! Owns: the links, which end with the last process that has them, and the program's rules. Knows nothing of:
//! topologies, host names.
//!
//! The program tracks no connections. It rejects a packet that hides its flags, in fragments or behind too many
//! headers, unless a member has sent the packet.

mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use aya::maps::{Array, HashMap, MapData, PerCpuHashMap, PerCpuValues};
use aya::programs::{ProgramFd, TestRun as _, Xdp};
use aya::{Ebpf, EbpfLoader, TestRunOptions, VerifierLogLevel};
use dynomite_base::lock;
use dynomite_common::abi::{map, program};
use dynomite_common::guard::{Cell, Class, Listener, Mode, Rules, Ruling};
use dynomite_common::limits::INTERFACES_MAX;
use dynomite_common::reason::Tally;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;

use super::load::OBJECT;
use super::local::address_words;
use super::program_log::{self, ProgramLog};
use super::selftest::Trial;
use super::sys;
use crate::object::{LoadError, get, not_read, refused, take, walked};

/// The decision of the program about a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    Drop,
}

/// Where an attached program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XdpMode {
    /// In the driver.
    Native,
    /// In the network stack, for any driver.
    Generic,
}

impl XdpMode {
    pub fn name(self) -> &'static str {
        match self {
            XdpMode::Native => "native",
            XdpMode::Generic => "generic",
        }
    }
}

/// Why an interface is not guarded. The interface is unchanged.
#[derive(Debug)]
pub enum NotAttached {
    Missing,
    /// Its frames have no Ethernet header, so the program would read the wrong bytes.
    NotEthernet(u16),
    /// Another program is attached. It is not replaced.
    Taken,
    /// The kernel has no links for XDP: it is older than 5.9.
    NoLinks,
    TooMany,
    Refused(XdpMode, io::Error),
}

impl fmt::Display for NotAttached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NotAttached::Missing => write!(f, "there is no such interface"),
            NotAttached::NotEthernet(kind) => write!(f, "not an Ethernet interface (its type is {kind})"),
            NotAttached::Taken => write!(f, "another XDP program is attached to it, and stays"),
            NotAttached::NoLinks => write!(f, "this kernel has no links for XDP programs (before 5.9)"),
            NotAttached::TooMany => write!(f, "more than {INTERFACES_MAX} interfaces"),
            NotAttached::Refused(place, error) => write!(f, "cannot attach in {} mode: {error}", place.name()),
        }
    }
}

/// A guarded interface. Dropping this value detaches the program.
#[derive(Debug)]
struct Attached {
    name: String,
    index: u32,
    link: OwnedFd,
    /// The link still runs the program of the process that this one replaces.
    is_inherited: bool,
}

impl Attached {
    /// Returns true if the interface is still guarded. The kernel detaches the program when an interface is removed,
    /// and a privileged process can detach it. An interface stays guarded if it was renamed or moved to another
    /// namespace, unless another interface has its old name.
    fn holds(&self) -> bool {
        sys::interface_of_link(self.link.as_fd()).is_ok_and(|index| index != 0)
            && if_nametoindex(self.name.as_str()).map_or(true, |index| index == self.index)
    }
}

/// The number of packets of one class with one ruling on one interface.
#[derive(Clone, Debug)]
pub struct PacketCount {
    pub interface: String,
    pub class: Class,
    pub ruling: Ruling,
    pub tally: Tally,
}

pub struct Guard {
    /// Number of instructions that the verifier has checked; 0 on kernels before 5.16, which do not report it.
    pub walked: u32,
    /// The program's log messages.
    pub words: Option<ProgramLog>,
    attached: Mutex<Vec<Attached>>,
    maps: Mutex<GuardMaps>,
    object: Ebpf,
    /// The program of the object that this kernel has loaded.
    name: &'static str,
}

struct GuardMaps {
    published: Rules,
    rules: Array<MapData, Rules>,
    members: HashMap<MapData, [u32; 4], u32>,
    counts: PerCpuHashMap<MapData, Cell, Tally>,
    /// Counters of removed interfaces, by name.
    past: BTreeMap<String, Vec<Tally>>,
}

impl Guard {
    /// Loads the program. It has no effect before it is attached and its rules are set.
    pub fn load() -> Result<Guard, LoadError> {
        program_log::if_possible(Guard::load_with)
    }

    fn load_with(level: u8) -> Result<Guard, LoadError> {
        // The other programs of the object are not loaded, so their maps can be small.
        let others = [map::SLOTS, map::SCRATCH, map::FLOWS, map::CLIENTS, map::DATASTORES, map::PORTS, map::COMMANDS];
        let mut loader = EbpfLoader::new();
        others.iter().for_each(|name| _ = loader.map_max_entries(name, 1));
        let mut object = loader
            .map_max_entries(program_log::MAP, program_log::BYTES)
            .override_global(program_log::LEVEL, &level, true)
            .verifier_log_level(VerifierLogLevel::STATS)
            .load(OBJECT)
            .map_err(|error| not_read(&error))?;
        let mut load = |name| {
            let program: &mut Xdp = get(&mut object, name)?;
            program.load().map(|()| name).map_err(|error| refused(name, &error))
        };
        let name = load(program::GUARD_FRAGS).or_else(|_| load(program::GUARD))?;
        let maps = GuardMaps {
            published: Rules::default(),
            rules: take(&mut object, map::RULES)?,
            members: take(&mut object, map::MEMBERS)?,
            counts: take(&mut object, map::GUARDED)?,
            past: BTreeMap::new(),
        };
        let walked = walked(&object, name);
        let words = ProgramLog::of(&mut object);
        Ok(Guard { walked, words, attached: Mutex::default(), maps: Mutex::new(maps), object, name })
    }

    /// Returns true if the program takes packets of several buffers, which jumbo frames are.
    pub fn is_multi_buffer(&self) -> bool {
        self.name == program::GUARD_FRAGS
    }

    /// Tests the program on this kernel with artificial packets. It changes the rules and members.
    pub fn prove(&self) -> Vec<Trial> {
        trials::run(self)
    }

    /// Runs the program on a frame and returns its decision and the average time for `times` runs. Nothing is sent. The
    /// program sees the loopback interface as the source.
    pub fn try_frame(&self, frame: &[u8], times: u32) -> io::Result<(Verdict, Duration)> {
        let options = TestRunOptions { data_in: Some(frame), repeat: times, ..TestRunOptions::default() };
        let result = self.xdp()?.test_run(options).map_err(io::Error::other)?;
        let verdict = match result.return_value {
            1 => Verdict::Drop,
            2 => Verdict::Pass,
            other => return Err(io::Error::other(format!("the program said {other}"))),
        };
        Ok((verdict, result.duration))
    }

    /// Attaches the program to an interface, in the given mode or, without one, in native mode if the driver supports
    /// it.
    pub fn attach(&self, name: &str, place: Option<XdpMode>) -> Result<XdpMode, NotAttached> {
        let index = interface(name)?;
        let mut attached = lock(&self.attached);
        if attached.len() as u32 == INTERFACES_MAX {
            return Err(NotAttached::TooMany);
        }
        let mut maps = self.maps();
        maps.begin(index).map_err(|error| NotAttached::Refused(place.unwrap_or(XdpMode::Native), error))?;
        let linked = match place {
            Some(place) => self.link(index, place).map(|link| (place, link)),
            None => match self.link(index, XdpMode::Native) {
                Err(refusal @ NotAttached::Refused(..)) => self.link(index, XdpMode::Generic).map(|link| {
                    let hint =
                        if self.is_multi_buffer() { "" } else { "; jumbo frames need Linux 5.18 for native mode" };
                    tracing::warn!("guard: generic mode turns GRO off for all traffic of {name} ({refusal}){hint}");
                    (XdpMode::Generic, link)
                }),
                linked => linked.map(|link| (XdpMode::Native, link)),
            },
        };
        match linked {
            Ok((place, link)) => {
                attached.push(Attached { name: name.to_owned(), index, link, is_inherited: false });
                Ok(place)
            }
            Err(error) => {
                // The interface may be configured under two names. It is guarded under the first.
                if attached.iter().all(|other| other.index != index) {
                    maps.end(index);
                }
                Err(error)
            }
        }
    }

    /// Returns copies of the links, for the process that replaces this one.
    pub fn links(&self) -> io::Result<Vec<OwnedFd>> {
        lock(&self.attached).iter().map(|attached| attached.link.try_clone()).collect()
    }

    /// Takes an interface's link out of those of a replaced process, if there is one in the wanted mode. The link keeps
    /// the program of that process until `take_over`.
    pub fn inherit(&self, name: &str, wanted: Option<XdpMode>, links: &mut Vec<OwnedFd>) -> Option<XdpMode> {
        let index = interface(name).ok()?;
        let at = links.iter().position(|link| sys::interface_of_link(link.as_fd()).is_ok_and(|of| of == index))?;
        // A link does not report its mode, but the kernel refuses a second link with a different error for each mode.
        let place = match sys::attach_xdp(self.program().ok()?.as_fd(), index, false).err()?.raw_os_error()? {
            libc::EBUSY => XdpMode::Generic,
            libc::EEXIST => XdpMode::Native,
            _ => return None,
        };
        if wanted.is_some_and(|wanted| wanted != place) {
            return None;
        }
        let mut attached = lock(&self.attached);
        self.maps().begin(index).ok()?;
        attached.push(Attached { name: name.to_owned(), index, link: links.swap_remove(at), is_inherited: true });
        Some(place)
    }

    /// Puts this program into the inherited links. Returns the interfaces at which that failed.
    pub fn take_over(&self) -> Vec<(String, io::Error)> {
        let mut failed = Vec::new();
        for attached in lock(&self.attached).iter_mut().filter(|attached| attached.is_inherited) {
            match self.program().and_then(|program| sys::update_link(attached.link.as_fd(), program.as_fd())) {
                Ok(()) => attached.is_inherited = false,
                Err(error) => failed.push((attached.name.clone(), error)),
            }
        }
        failed
    }

    /// Returns true if a link still runs the program of a replaced process.
    pub fn has_inherited(&self) -> bool {
        lock(&self.attached).iter().any(|attached| attached.is_inherited)
    }

    /// Closes all links. This detaches the program unless another process has them, too.
    pub fn detach(&self) {
        lock(&self.attached).clear();
    }

    /// Returns true if the interface that had this name is still guarded.
    pub fn holds(&self, name: &str) -> bool {
        lock(&self.attached).iter().any(|attached| attached.name == name && attached.holds())
    }

    /// Detaches the program from an interface and keeps the interface's counters.
    pub fn let_go(&self, name: &str) {
        let mut all = lock(&self.attached);
        let Some(at) = all.iter().position(|attached| attached.name == name) else { return };
        let gone = all.remove(at);
        drop(gone.link);
        let mut maps = self.maps();
        let tallies = countable().map(|(class, ruling)| maps.sum(gone.index, class, ruling));
        let tallies: Vec<_> = tallies.zip(maps.past(name)).map(|(tally, past)| plus(tally, past)).collect();
        maps.past.insert(gone.name, tallies);
        maps.end(gone.index);
    }

    fn link(&self, interface: u32, place: XdpMode) -> Result<OwnedFd, NotAttached> {
        let program = self.program().map_err(|error| NotAttached::Refused(place, error))?;
        sys::attach_xdp(program.as_fd(), interface, place == XdpMode::Native).map_err(|error| {
            match error.raw_os_error() {
                Some(libc::EBUSY | libc::EEXIST) => NotAttached::Taken,
                // For a link, only kernels without support return this error. For a program, drivers return it.
                Some(libc::EINVAL) if place == XdpMode::Generic => NotAttached::NoLinks,
                _ => NotAttached::Refused(place, error),
            }
        })
    }

    fn program(&self) -> io::Result<&ProgramFd> {
        self.xdp()?.fd().map_err(io::Error::other)
    }

    fn xdp(&self) -> io::Result<&Xdp> {
        let program = self.object.program(self.name).and_then(|program| program.try_into().ok());
        program.ok_or_else(|| io::Error::other("no program"))
    }

    /// Sets the rules. The members stay the same.
    pub fn set_rules(&self, listeners: [Option<SocketAddr>; 3], syn_rate: u32) -> io::Result<()> {
        let listeners = listeners.map(|address| {
            address.map_or(Listener::default(), |address| Listener {
                address: address_words(address),
                port: address.port().into(),
            })
        });
        self.maps().change_rules(|rules| (rules.listeners, rules.syn_rate) = (listeners, syn_rate))
    }

    pub fn set_mode(&self, mode: Mode) -> io::Result<()> {
        self.maps().change_rules(|rules| rules.mode = mode as u32)
    }

    /// Sets the addresses that may connect to the peer port. `all_known`: there are no other members, so all other
    /// addresses can be rejected. After an error, nothing is rejected until a later call succeeds.
    pub fn set_members(&self, members: &BTreeSet<IpAddr>, all_known: bool) -> io::Result<()> {
        let mut maps = self.maps();
        let members: BTreeSet<[u32; 4]> =
            members.iter().map(|&address| address_words(SocketAddr::new(address.to_canonical(), 0))).collect();
        // Cleared before an address is removed and set after all are added.
        if !all_known {
            maps.change_rules(|rules| rules.members_known = 0)?;
        }
        let old: BTreeSet<[u32; 4]> = maps.members.keys().flatten().collect();
        for member in members.difference(&old) {
            if let Err(error) = maps.members.insert(member, &0, 0) {
                maps.change_rules(|rules| rules.members_known = 0)?;
                return Err(io::Error::other(error));
            }
        }
        for gone in old.difference(&members) {
            // It may be missing already.
            let _ = maps.members.remove(gone);
        }
        maps.change_rules(|rules| rules.members_known = all_known.into())
    }

    /// Returns every counter of current and earlier interfaces.
    pub fn counts(&self) -> Vec<PacketCount> {
        let attached = lock(&self.attached);
        let maps = self.maps();
        let names: BTreeSet<&String> = attached.iter().map(|attached| &attached.name).chain(maps.past.keys()).collect();
        let mut counts = Vec::new();
        for name in names {
            let now = attached.iter().find(|attached| attached.name == *name);
            for ((class, ruling), past) in countable().zip(maps.past(name)) {
                let tally = now.map_or(past, |attached| plus(maps.sum(attached.index, class, ruling), past));
                counts.push(PacketCount { interface: name.clone(), class, ruling, tally });
            }
        }
        counts
    }

    fn maps(&self) -> MutexGuard<'_, GuardMaps> {
        lock(&self.maps)
    }
}

impl GuardMaps {
    fn change_rules(&mut self, change: impl FnOnce(&mut Rules)) -> io::Result<()> {
        change(&mut self.published);
        self.rules.set(0, &self.published, 0).map_err(io::Error::other)
    }

    /// Creates counters for an interface.
    fn begin(&mut self, interface: u32) -> io::Result<()> {
        let zeros = vec![Tally::default(); aya::util::nr_cpus().map_err(|(_, error)| error)?.get() as usize];
        for (class, ruling) in countable() {
            let zeros = PerCpuValues::try_from(zeros.clone())?;
            self.counts.insert(&cell(interface, class, ruling), zeros, 0).map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn end(&mut self, interface: u32) {
        for (class, ruling) in countable() {
            // It may be missing already.
            let _ = self.counts.remove(&cell(interface, class, ruling));
        }
    }

    /// In the order of `countable`.
    fn past(&self, name: &str) -> Vec<Tally> {
        self.past.get(name).cloned().unwrap_or_else(|| vec![Tally::default(); countable().count()])
    }

    /// The sum over all processors.
    fn sum(&self, interface: u32, class: Class, ruling: Ruling) -> Tally {
        let Ok(values) = self.counts.get(&cell(interface, class, ruling), 0) else { return Tally::default() };
        values.iter().fold(Tally::default(), |sum, tally| plus(sum, *tally))
    }
}

fn plus(one: Tally, other: Tally) -> Tally {
    Tally { times: one.times + other.times, bytes: one.bytes + other.bytes }
}

/// Returns every possible combination of class and ruling.
fn countable() -> impl Iterator<Item = (Class, Ruling)> {
    let all = Class::ALL.iter().flat_map(|&class| Ruling::ALL.iter().map(move |&ruling| (class, ruling)));
    all.filter(|(class, ruling)| ruling.is_of(*class))
}

fn cell(interface: u32, class: Class, ruling: Ruling) -> Cell {
    Cell { interface, class: class as u32, ruling: ruling as u32 }
}

/// Returns the index of an interface whose frames the program can parse.
pub fn interface(name: &str) -> Result<u32, NotAttached> {
    const ETHERNET: u16 = 1;
    const LOOPBACK: u16 = 772;
    let index = if_nametoindex(name).map_err(|_| NotAttached::Missing)?;
    let addresses = getifaddrs().map_err(|error| NotAttached::Refused(XdpMode::Generic, error.into()))?;
    let mut own = addresses.filter(|one| one.interface_name == name);
    let kind = own.find_map(|one| Some(one.address?.as_link_addr()?.hatype()));
    match kind {
        Some(ETHERNET | LOOPBACK) => Ok(index),
        kind => Err(NotAttached::NotEthernet(kind.unwrap_or(u16::MAX))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_are_known_by_name() {
        assert_eq!(interface("lo").ok(), if_nametoindex("lo").ok());
        assert!(matches!(interface("no-such-one"), Err(NotAttached::Missing)));
    }
}
