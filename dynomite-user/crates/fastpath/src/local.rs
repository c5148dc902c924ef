//! The daemon's side of the local route, apart from single flows (`flow::local`): its programs and maps, and its switch.
//! `dynomite_common::local` has the rules.

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Mutex;

use aya::maps::{HashMap, MapData, SockHash};
use aya::programs::links::CgroupAttachMode;
use aya::programs::{SkMsg, SockOps, SocketFilter, TestRun as _, TestRunOptions};
use aya::{Ebpf, EbpfLoader};
use dynomite_common::abi::{Ip, map, program};
use dynomite_common::client_pair::ClientPair;
use dynomite_common::limits::LOCAL_CLIENTS_MAX;
use dynomite_common::local::{LocalConfig, Queue};
use dynomite_common::{abi, hot};

use super::hot::HotTable;
use super::slots::Slots;
use super::sys::{self, Mapping};
use super::{FastPath, LoadError, lock};
use crate::object::{get, not_attached, refused, shared, take};

/// The settings of the local route while it is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalSettings {
    pub listen: SocketAddr,
    /// Replies skip TCP, too.
    pub replies: bool,
    pub hot_keys: bool,
}

/// A client's own socket, which is in the map of the local route: its cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientEnd(pub(super) u64);

pub(super) struct LocalRoute {
    config: Mapping<LocalConfig>,
    clients: Mutex<HashMap<MapData, u64, u64>>,
    pub hot_table: Mutex<Option<HotTable>>,
    pub ends: Mutex<SockHash<MapData, u64>>,
    /// For client shortcuts.
    pub pairs: Mapping<ClientPair>,
    pub pair_ends: Mutex<HashMap<MapData, u64, u32>>,
    pub pair_slots: Mutex<Slots>,
}

impl LocalRoute {
    pub(crate) fn set_map_sizes(loader: &mut EbpfLoader<'_>, slots: u32) {
        for (name, entries) in [
            (map::HANDSHAKES, LOCAL_CLIENTS_MAX),
            (map::LOCAL_CLIENTS, LOCAL_CLIENTS_MAX),
            (map::LOCAL_ENDS, 2 * LOCAL_CLIENTS_MAX),
            (map::CLIENT_PAIRS, LOCAL_CLIENTS_MAX),
            (map::CLIENT_PAIR_ENDS, 2 * LOCAL_CLIENTS_MAX),
            (map::HOT_ENTRIES, hot::ENTRIES),
            (map::HOT_COUNTERS, hot::KEY_COUNTERS + 1),
            (map::HOT_SAMPLES, hot::SAMPLES_BYTES),
            (map::HOT_SCRATCH, slots),
        ] {
            loader.map_max_entries(name, entries);
        }
    }

    /// Loads and attaches the programs, while `object` still has all maps. `cgroup` contains the daemon and its local clients.
    pub fn load(object: &mut Ebpf, cgroup: &Path) -> Result<LocalRoute, LoadError> {
        use program::{LOCAL_CONNECT, LOCAL_QUEUE, LOCAL_REQUEST};
        get::<SkMsg>(object, LOCAL_REQUEST)?.load().map_err(|error| refused(LOCAL_REQUEST, &error))?;
        get::<SocketFilter>(object, LOCAL_QUEUE)?.load().map_err(|error| refused(LOCAL_QUEUE, &error))?;
        get::<SockOps>(object, LOCAL_CONNECT)?.load().map_err(|error| refused(LOCAL_CONNECT, &error))?;

        let ends: SockHash<MapData, u64> = take(object, map::LOCAL_ENDS)?;
        get::<SkMsg>(object, LOCAL_REQUEST)?.attach(ends.fd()).map_err(|error| not_attached(LOCAL_REQUEST, &error))?;
        let cgroup = File::open(cgroup).map_err(|error| not_attached(LOCAL_CONNECT, &error))?;
        let connect: &mut SockOps = get(object, LOCAL_CONNECT)?;
        connect.attach(cgroup, CgroupAttachMode::Single).map_err(|error| not_attached(LOCAL_CONNECT, &error))?;
        Ok(LocalRoute {
            config: shared(object, map::LOCAL_CONFIG, 1)?,
            clients: Mutex::new(take(object, map::LOCAL_CLIENTS)?),
            hot_table: Mutex::new(Some(HotTable::of(object)?)),
            ends: Mutex::new(ends),
            pairs: shared(object, map::CLIENT_PAIRS, LOCAL_CLIENTS_MAX as usize)?,
            pair_ends: Mutex::new(take(object, map::CLIENT_PAIR_ENDS)?),
            pair_slots: Mutex::new(Slots::new(LOCAL_CLIENTS_MAX)),
        })
    }
}

impl FastPath {
    /// Switches the local route for new connections. With `None`, the sockets of connected clients become ordinary ones once their
    /// flows and shortcuts have ended.
    pub fn switch_local(&self, settings: Option<LocalSettings>) {
        let Some(config) = self.local_config() else { return };
        let Some(LocalSettings { listen, replies, hot_keys }) = settings else {
            config.port.set(0);
            // Workers end their client shortcuts.
            return self.wake_workers();
        };
        let ip = if listen.ip().is_unspecified() { [0; 4] } else { address_words(listen) };
        config.ip.iter().zip(ip).for_each(|(word, value)| word.set(value.into()));
        config.replies.set(replies.into());
        config.hot_keys.set(hot_keys.into());
        config.port.set(listen.port().into());
    }

    pub fn is_local_on(&self) -> bool {
        self.local_config().is_some_and(|config| config.port.get() != 0)
    }

    /// Returns true if replies skip TCP, too.
    pub fn has_local_replies(&self) -> bool {
        self.local_config().is_some_and(|config| config.replies.get() != 0)
    }

    /// Returns the other end of an accepted connection, if it is a local client's. Each is returned once.
    pub fn take_client_end(&self, node_end: BorrowedFd<'_>) -> Option<ClientEnd> {
        let local = self.loaded.local.as_ref()?;
        let cookie = sys::cookie(node_end).ok()?;
        let mut clients = lock(&local.clients);
        let end = clients.get(&cookie, 0).ok()?;
        let _ = clients.remove(&cookie);
        Some(ClientEnd(end))
    }

    /// Makes a client's end an ordinary socket again. The client must have no flow or shortcut: unread local replies would be lost.
    pub fn remove_client_end(&self, ClientEnd(cookie): ClientEnd) {
        if let Some(local) = &self.loaded.local {
            // It may have left by itself.
            let _ = lock(&local.ends).remove(&cookie);
        }
    }

    /// Returns the table of hot keys, once: it has one writer.
    pub fn take_hot_table(&self) -> Option<HotTable> {
        lock(&self.loaded.local.as_ref()?.hot_table).take()
    }

    /// Returns the number of flows of local clients.
    pub fn local_flows_now(&self) -> u64 {
        let slots = self.loaded.slots.iter();
        slots.filter(|slot| slot.local.socket.get() != 0 && slot.daemon.armed.get() != 0).count() as u64
    }

    pub fn client_shortcuts_now(&self) -> u64 {
        self.loaded.local.as_ref().map_or(0, |local| lock(&local.pair_slots).in_use().into())
    }

    /// Returns the state of the queue at a client's end, by its address in the kernel; `Unread` if the kernel does not say.
    pub(super) fn local_queue(&self, address: u64, cookie: u64) -> Queue {
        // The program sees what follows an Ethernet header.
        let mut packet = [0; 30];
        packet[14..].copy_from_slice([address, cookie].map(u64::to_ne_bytes).as_flattened());
        let options = TestRunOptions { data_in: Some(&packet), ..TestRunOptions::default() };
        let mut object = lock(&self.loaded.object);
        let program = get::<SocketFilter>(&mut object, program::LOCAL_QUEUE).ok();
        let result = program.and_then(|program| program.test_run(options).ok()).map(|result| result.return_value);
        [Queue::Empty, Queue::Closed].into_iter().find(|&queue| Some(queue as u32) == result).unwrap_or(Queue::Unread)
    }

    fn local_config(&self) -> Option<&LocalConfig> {
        self.loaded.local.as_ref().map(|local| &local.config[0])
    }
}

/// Converts an address to the kernel's format.
pub(super) fn address_words(address: SocketAddr) -> Ip {
    match address {
        SocketAddr::V4(address) => abi::mapped(u32::from_ne_bytes(address.ip().octets())),
        SocketAddr::V6(address) => {
            let bytes = address.ip().octets();
            std::array::from_fn(|word| {
                u32::from_ne_bytes([bytes[4 * word], bytes[4 * word + 1], bytes[4 * word + 2], bytes[4 * word + 3]])
            })
        }
    }
}
