//! The daemon's side of the fast path: clients whose requests are answered by the kernel.
//! Owns: the programs, which slots are free, whether requests may be routed. Knows nothing of: protocols except for the
//! length of a reply, the coordinator, configuration files.
//!
//! In reading order: `settings`, `load` (object → kernel), `handle` (a worker's part), `adoption` (one client's phases),
//! `adoption_policy` and `busy` (which clients are adopted, and when the kernel is the faster way),
//! `flow` (the system calls for it), `turn` (what the daemon may do with passed data), `relay` (long replies), `local`,
//! `client_shortcut` and `hot` (clients on this kernel), `trust` (when routing is disabled, and for how long), `events`,
//! `program_log`, `slots`, `descriptors`, `btf`, `sys`; and, independent of these, `guard`.

#![expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]

mod adopt_error;
pub mod adoption;
pub mod adoption_policy;
mod btf;
pub mod busy;
mod client_shortcut;
mod cork;
mod counts;
mod descriptors;
mod events;
mod flow;
pub mod guard;
mod handle;
pub mod hot;
mod load;
mod local;
mod object;
pub mod probe;
pub mod program_log;
mod relay;
pub mod selftest;
mod settings;
mod slots;
mod sys;
mod trust;
mod turn;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynomite_base::{Moment, lock};
use dynomite_common::abi::{Name, Table};
use dynomite_common::event::Event;
use dynomite_common::flow::Armed;
use dynomite_common::limits::RANGES_MAX;
use dynomite_common::reason::{Answers, Reason, Tally};
use mio::Waker;
use socket2::{Domain, Protocol, Socket, Type};

pub use crate::object::LoadError;
pub use adopt_error::AdoptError;
pub use client_shortcut::ClientShortcut;
use client_shortcut::local_route;
pub use cork::{Corked, push};
pub use counts::{KernelCounts, Reset};
pub use descriptors::DescriptorLimit;
pub use events::PendingSlots;
pub use flow::{Flow, FlowProgress, FlowSession, LocalUse, Owed, Released};
pub use handle::FastPathHandle;
use load::{Constants, LoadedPrograms};
pub use local::{ClientEnd, LocalSettings};
use program_log::ProgramLog;
pub use settings::{DatastoreProtocol, FastPathSettings, KernelRouting, OwnedKeys};
use slots::Slots;
pub use sys::PausedReceive;
pub use sys::allocator;
use trust::Trust;
pub use turn::{Turn, View};

/// The datastore, the local address for connections to it, and its protocol.
#[derive(Clone, Copy, Debug)]
struct DatastoreTarget {
    datastore: SocketAddr,
    own_ip: IpAddr,
    language: DatastoreProtocol,
}

impl DatastoreTarget {
    fn at(datastore: SocketAddr, language: DatastoreProtocol) -> io::Result<DatastoreTarget> {
        Ok(DatastoreTarget { datastore, own_ip: source_address(datastore)?, language })
    }
}

/// A slot that was removed from all maps but may still be used by a running program.
enum RetiredSlot {
    Flow(u32),
    ClientPair(u32),
}

/// The running programs. There is one in a process, shared by the workers.
pub struct FastPath {
    loaded: LoadedPrograms,
    aim: Mutex<DatastoreTarget>,
    descriptors: DescriptorLimit,
    slots: Mutex<Slots>,
    flows_max: AtomicU32,
    /// Clients of all workers that wait at the same time, on average, in thousandths.
    waiting: AtomicI64,
    /// The last time at which the datastore answered on any flow.
    answered_at: AtomicU64,
    /// Until this time, the kernel is reported as answering.
    serves_until: AtomicU64,
    /// Faults: flows that stalled while others made progress.
    route_trust: Mutex<Trust>,
    used: Sender<RetiredSlot>,
    counts: KernelCounts,
    mailboxes: Mutex<Vec<Arc<PendingSlots>>>,
    /// For each slot, the number of the worker that has the flow.
    owners: Vec<AtomicU32>,
    table: Mutex<()>,
    events_end: Mutex<Option<Waker>>,
}

impl FastPath {
    /// Loads and attaches the programs. Nothing is routed before `publish`.
    pub fn start(settings: &FastPathSettings) -> Result<Arc<FastPath>, LoadError> {
        let aim = DatastoreTarget::at(settings.datastore, settings.language).map_err(LoadError::NotMapped)?;
        let slots = settings.flows_max + slots::SPARE;
        let loaded =
            LoadedPrograms::new(slots, &Constants::read()?, settings.local_clients.then_some(&settings.cgroup))?;
        loaded.see(&settings.cgroup)?;
        let records = loaded.maps().events.take();
        let (used, using) = channel();
        let path = Arc::new(FastPath {
            loaded,
            aim: Mutex::new(aim),
            descriptors: DescriptorLimit::of_this_process(),
            slots: Mutex::new(Slots::new(slots)),
            flows_max: AtomicU32::new(settings.flows_max),
            waiting: AtomicI64::new(0),
            answered_at: AtomicU64::new(0),
            serves_until: AtomicU64::new(0),
            route_trust: Mutex::default(),
            used,
            counts: KernelCounts::default(),
            mailboxes: Mutex::default(),
            owners: (0..slots).map(|_| AtomicU32::new(0)).collect(),
            table: Mutex::default(),
            events_end: Mutex::default(),
        });
        path.loaded.config().write(path.empty_table());
        if let Some(records) = records {
            let waker = events::listen(&path, records).map_err(LoadError::NotMapped)?;
            *lock(&path.events_end) = Some(waker);
        }
        events::retire(&path, using).map_err(LoadError::NotMapped)?;
        Ok(path)
    }

    /// Sets the cgroup (version 2) with the datastore's sockets.
    fn see(&self, cgroup: &Path) -> Result<(), LoadError> {
        self.loaded.see(cgroup)
    }

    /// While the value lives, the socket gets no bytes; their sender's TCP sends them again.
    pub fn pause_receive<'a>(&self, socket: BorrowedFd<'a>) -> io::Result<PausedReceive<'a>> {
        self.loaded.pause_receive(socket)
    }

    /// Sets what the kernel may answer; nothing with `None`. When this returns, no program uses the old rules any more.
    /// So call it before a new topology is used anywhere else.
    pub fn publish(&self, routing: Option<&KernelRouting>) {
        let _one_at_a_time = lock(&self.table);
        let config = self.loaded.config();
        let generation = config[0].generation.get() | 1;
        config[0].generation.set(generation);
        self.wait_for_programs();
        let Some(routing) = routing else { return };
        let mut table = self.empty_table();
        if let Some(keys) = &routing.keys {
            if keys.ranges.len() > RANGES_MAX {
                return;
            }
            table.hash = keys.hash as u32;
            (table.tag_open, table.tag_close) = keys.tag.map_or((0, 0), |(open, close)| (open.into(), close.into()));
            table.ranges = keys.ranges.len() as u32;
            table.range[..keys.ranges.len()].copy_from_slice(&keys.ranges);
        }
        config.write(table);
        let mut maps = self.loaded.maps();
        let old: Vec<Name> = maps.commands.keys().flatten().collect();
        for name in old.iter().filter(|old| !routing.commands.iter().any(|(name, _)| name == *old)) {
            let _ = maps.commands.remove(name);
        }
        for (name, row) in &routing.commands {
            if let Err(error) = maps.commands.insert(name, row, 0) {
                tracing::warn!(%error, "a command is not known to the kernel");
            }
        }
        drop(maps);
        config[0].generation.set(generation + 1);
    }

    /// Adds a worker to `ProgramConfig::lagging`, or removes it. Requests that arrive after this call obey it.
    pub fn set_lagging(&self, is_lagging: bool) {
        self.loaded.config()[0].lagging.add(if is_lagging { 1 } else { u64::MAX });
    }

    /// The users or the topology have changed, so the daemon must judge the next request of each flow.
    pub fn withdraw_permits(&self) {
        let used = self.loaded.slots.iter().filter(|slot| slot.daemon.armed.get() != Armed::Off as u64);
        used.for_each(|slot| slot.permit.withdraw());
    }

    /// Returns how many clients of all workers wait for an answer at the same time, on average.
    pub fn clients_waiting(&self) -> f64 {
        self.waiting.load(Ordering::Relaxed) as f64 / 1e3
    }

    pub fn saw_answer(&self, now: Moment) {
        self.answered_at.fetch_max(now.0, Ordering::Relaxed);
    }

    pub fn answered_at(&self) -> Moment {
        Moment(self.answered_at.load(Ordering::Relaxed))
    }

    /// The kernel has answered a client.
    pub fn note_serving(&self, now: Moment) {
        self.serves_until.fetch_max((now + Duration::from_secs(1)).0, Ordering::Relaxed);
    }

    /// Returns true if the kernel has answered a client in the last second.
    pub fn serves(&self, now: Moment) -> bool {
        now.0 < self.serves_until.load(Ordering::Relaxed)
    }

    /// Call this when a flow has stopped while the datastore answered others. After a few cases within a short time,
    /// nothing is routed any more.
    pub fn distrust_route(&self, now: Moment) {
        let mut trust = lock(&self.route_trust);
        if trust.fault(now) {
            let delay = trust.delay(now).unwrap_or_default();
            drop(trust);
            tracing::error!(
                "fast path: off, clients' requests stood still in the kernel while the datastore answered others; it is \
                 tested again in {} seconds",
                delay.as_secs()
            );
            self.publish(None);
        }
    }

    pub fn route_is_given_up(&self) -> bool {
        lock(&self.route_trust).is_given_up()
    }

    /// Returns true if routing is disabled, and may be tested again now.
    pub fn is_due(&self, now: Moment) -> bool {
        lock(&self.route_trust).is_due(now)
    }

    /// Stores the result of a new self-test.
    pub fn tested(&self, is_sound: bool, now: Moment) {
        let mut trust = lock(&self.route_trust);
        if trust.is_due(now) {
            trust.tested(is_sound, now);
        }
    }

    /// The self-test has failed: it is repeated after a while, or now.
    pub fn repeat_test(&self, is_urgent: bool, now: Moment) {
        match is_urgent {
            true => lock(&self.route_trust).retry_now(now),
            false => lock(&self.route_trust).tested(false, now),
        }
    }

    /// The operator enables it regardless of earlier faults.
    pub fn reset_trust(&self) {
        lock(&self.route_trust).reset();
    }

    /// Returns true if the kernel may route requests now.
    pub fn is_open(&self) -> bool {
        self.loaded.config()[0].generation.get() & 1 == 0
    }

    /// Returns the counters of all programs, by reason.
    pub fn tallies(&self) -> Vec<(Reason, Tally)> {
        Reason::ALL.iter().map(|&reason| (reason, self.tally(reason))).collect()
    }

    pub fn tally(&self, reason: Reason) -> Tally {
        self.loaded.tally(reason)
    }

    /// Returns what the kernel has answered of the command with this `CommandRow::number`.
    pub fn answers(&self, number: u32) -> Answers {
        self.loaded.answers(number)
    }

    /// Returns the number of instructions that the verifier has checked, by program; 0 on kernels before 5.16.
    pub fn walked(&self) -> &[(&'static str, u32)] {
        &self.loaded.walked
    }

    /// Returns the programs' log, once.
    pub fn take_log(&self) -> Option<ProgramLog> {
        lock(&self.loaded.words).take()
    }

    pub fn counts(&self) -> &KernelCounts {
        &self.counts
    }

    pub fn flows_now(&self) -> u32 {
        lock(&self.slots).in_use()
    }

    pub fn flows_max(&self) -> u32 {
        self.flows_max.load(Ordering::Relaxed)
    }

    /// Changes the maximum number of flows, limited by the number of slots. Existing flows stay.
    pub fn allow_flows(&self, flows_max: u32) {
        self.flows_max.store(flows_max, Ordering::Relaxed);
    }

    pub fn descriptors(&self) -> DescriptorLimit {
        self.descriptors
    }

    fn language(&self) -> DatastoreProtocol {
        lock(&self.aim).language
    }

    fn empty_table(&self) -> Table {
        let aim = *lock(&self.aim);
        Table {
            protocol: match aim.language {
                DatastoreProtocol::Resp => 0,
                DatastoreProtocol::Memcache => 1,
            },
            datastore_port: u32::from(aim.datastore.port()),
            daemon_ip: local::address_words(SocketAddr::new(aim.own_ip, 0)),
            ..Table::EMPTY
        }
    }

    /// Waits until every program that may have read the old configuration has ended.
    fn wait_for_programs(&self) {
        let give_up_at = Instant::now() + Duration::from_secs(1);
        for slot in self.loaded.slots.iter() {
            while slot.route.running.get() != 0 && Instant::now() < give_up_at {
                std::thread::yield_now();
            }
        }
    }

    /// Sets another datastore: that of the self-test, then the real one. Nothing is routed until the next `publish`.
    fn aim(&self, datastore: SocketAddr, language: DatastoreProtocol) -> io::Result<()> {
        *lock(&self.aim) = DatastoreTarget::at(datastore, language)?;
        self.publish(None);
        self.loaded.config().write(self.empty_table());
        Ok(())
    }

    /// Removes the traffic of the self-test from the counters.
    fn forget(&self) {
        self.loaded.forget_tallies();
        self.counts.forget();
        self.reset_trust();
    }

    /// Returns a socket for a datastore connection, bound in advance so that its port is known, and the datastore's
    /// address.
    fn bound(&self) -> io::Result<(Socket, u16, SocketAddr)> {
        let aim = *lock(&self.aim);
        let socket = Socket::new(Domain::for_address(aim.datastore), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        socket.bind(&SocketAddr::new(aim.own_ip, 0).into())?;
        let port = socket.local_addr()?.as_socket().map_or(0, |address| address.port());
        Ok((socket, port, aim.datastore))
    }

    fn wake_workers(&self) {
        lock(&self.mailboxes).iter().for_each(|mailbox| mailbox.wake());
    }

    fn deliver(&self, event: Event) {
        let Some(owner) = self.owners.get(event.slot as usize) else { return };
        if self.loaded.slots[event.slot as usize].daemon.life.get() != event.life {
            return;
        }
        let mailbox = lock(&self.mailboxes).get(owner.load(Ordering::Relaxed) as usize).cloned();
        if let Some(mailbox) = mailbox {
            mailbox.put(event.slot as u32);
        }
    }

    fn retire(&self, used: RetiredSlot) {
        match used {
            RetiredSlot::Flow(slot) => lock(&self.slots).retire(slot),
            RetiredSlot::ClientPair(pair) => lock(&local_route(self).pair_slots).retire(pair),
        }
        // The receiver lives as long as `self`.
        let _ = self.used.send(used);
    }

    fn recycle(&self, used: Vec<RetiredSlot>) {
        for used in used {
            match used {
                RetiredSlot::Flow(number) => {
                    let slot = &self.loaded.slots[number as usize];
                    if slot.is_in_hand() {
                        // It is still in use.
                        let _ = self.used.send(RetiredSlot::Flow(number));
                        continue;
                    }
                    slot.reset(0);
                    lock(&self.slots).recycle(number);
                }
                RetiredSlot::ClientPair(number) => {
                    let local = local_route(self);
                    let pair = &local.pairs[number as usize];
                    if pair.client.running.get() != 0 {
                        let _ = self.used.send(used);
                        continue;
                    }
                    pair.reset();
                    lock(&local.pair_slots).recycle(number);
                }
            }
        }
    }
}

impl Drop for FastPath {
    fn drop(&mut self) {
        if let Some(waker) = lock(&self.events_end).take() {
            let _ = waker.wake();
        }
    }
}

/// Returns the local address that is used for a connection to `datastore`.
fn source_address(datastore: SocketAddr) -> io::Result<IpAddr> {
    let any: SocketAddr = if datastore.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any)?;
    socket.connect(datastore)?;
    Ok(socket.local_addr()?.ip())
}
