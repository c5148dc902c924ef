//! Every map, with its writers and readers.

use aya_ebpf::bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC};
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, LruHashMap, PerCpuArray, PerCpuHashMap, RingBuf, SockHash, SockMap};
use dynomite_common::abi::{CommandRow, Ip, Name, ProgramConfig};
use dynomite_common::client_pair::ClientPair;
use dynomite_common::flow::{Count, Slot};
use dynomite_common::guard::{Cell, Rules, Ruling};
use dynomite_common::hot::{self, Entry, Sample};
use dynomite_common::limits::{
    CELLS_MAX, COMMANDS_MAX, EVENTS_BYTES, FLOWS_DEFAULT, HEAD_BYTES, MEMBERS_MAX, SOURCES_MAX,
};
use dynomite_common::local::LocalConfig;
use dynomite_common::peek::PeekState;
use dynomite_common::reason::{Answers, Reason, Tally};
use dynomite_common::token::KeyBounds;
use dynomite_common::verifier::Opaque;

/// Flows by slot. All programs and the daemon read; each field has one writer (`dynomite_common::flow`). The daemon maps it into memory
/// and sets the real size at load.
#[map]
pub static SLOTS: Array<Slot> = Array::with_max_entries(FLOWS_DEFAULT, BPF_F_MMAPABLE);

/// One element: written by the daemon, through memory; read by `adopt` and `route`.
#[map]
pub static CONFIG: Array<ProgramConfig> = Array::with_max_entries(1, BPF_F_MMAPABLE);

/// A `Port` by local port of the daemon. Written by the daemon before it dials, through memory; read by `adopt`
/// and `reply`, for which that port is the remote one.
#[map]
pub static PORTS: Array<u64> = Array::with_max_entries(1 << 16, BPF_F_MMAPABLE);

/// Cookie of a client's socket → slot. Written by the daemon at adoption and release; read by `route`. Addresses would not do:
/// a client that comes again from the same port finds its former connection here. A local client's end is here, too, for `local_request`.
#[map]
pub static FLOWS: HashMap<u64, u32> = HashMap::with_max_entries(FLOWS_DEFAULT, 0);

/// Slot → client socket; `route` is attached here. Written by the daemon; `reply` redirects to it.
#[map]
pub static CLIENTS: SockMap = SockMap::with_max_entries(FLOWS_DEFAULT, 0);

/// Slot → the datastore's own end of the flow's connection; `reply` is attached here. Written by `adopt`, deleted by the
/// daemon; `route` redirects to it.
#[map]
pub static DATASTORES: SockMap = SockMap::with_max_entries(FLOWS_DEFAULT, 0);

/// Eligible commands. Written by the daemon while the configuration's generation is odd; read by `route`.
#[map]
pub static COMMANDS: HashMap<Name, CommandRow> = HashMap::with_max_entries(COMMANDS_MAX, 0);

/// A counter per `Reason`. Written by every program; read by the daemon for the statistics. Programs interrupt each other on
/// one processor (see `SCRATCH`), so that counters of a processor are added to in one instruction (`count.rs`).
#[map]
pub static TALLIES: PerCpuArray<Tally> = PerCpuArray::with_max_entries(Reason::COUNT, 0);

/// Counters of each command, by `CommandRow::number`. Written by `route` and `reply`, each its own half; read by the
/// daemon for the statistics.
#[map]
pub static ANSWERS: PerCpuArray<Answers> = PerCpuArray::with_max_entries(COMMANDS_MAX, 0);

/// `Event`s for the daemon: a reply ended that it may be waiting for, or a segment was passed that its poll does not
/// report. Written by `reply` and `route`.
#[map]
pub static EVENTS: RingBuf = RingBuf::with_byte_size(EVENTS_BYTES, 0);

/// Working memory of `route`, which has only 512 bytes of stack: one element for each slot.
///
/// **One for each processor would be shared.** A segment that comes while its socket is locked waits in the socket's backlog, and
/// `route` sees it in `release_sock`, in the context of a process, where a soft interrupt (on preemptible kernels any process)
/// may run `route` for another client in the middle. `route` runs for a client under that client's socket lock, and a slot
/// has one client, so an element has one user.
#[map]
pub static SCRATCH: Array<Scratch> = Array::with_max_entries(FLOWS_DEFAULT, 0);

#[repr(C)]
pub struct Scratch {
    pub head: [u8; HEAD_BYTES],
    pub look: PeekState,
    pub place: KeyBounds,
    pub token: Opaque,
    pub zero: u32,
}

// SAFETY: an element has one user at a time, see `SCRATCH`.
unsafe impl Sync for Scratch {}

// The local route. Its maps get their real sizes at load, if it is configured.

/// One element: written by the daemon, through memory.
#[map]
pub static LOCAL_CONFIG: Array<LocalConfig> = Array::with_max_entries(1, BPF_F_MMAPABLE);

/// A handshake at `listen` → the cookie of the client's end, 0 while none is known. Used by `local_connect` alone.
#[map]
pub static HANDSHAKES: LruHashMap<u64, u64> = LruHashMap::with_max_entries(1, 0);

/// Cookie of the node's end → cookie of the client's end. Written by `local_connect`; the daemon takes each entry once.
#[map]
pub static LOCAL_CLIENTS: LruHashMap<u64, u64> = LruHashMap::with_max_entries(1, 0);

/// Cookie → the client's end; `local_request` is attached here. Written by `local_connect`; the daemon adds the node's end for a
/// client shortcut. Its sockets keep that program loaded, and the program keeps this map, so local replies can still be read after the daemon has ended.
#[map]
pub static LOCAL_ENDS: SockHash<u64> = SockHash::with_max_entries(1, 0);

/// The slots of client shortcuts. Each field has one writer (`dynomite_common::client_pair`); the daemon maps it into memory.
#[map]
pub static CLIENT_PAIRS: Array<ClientPair> = Array::with_max_entries(1, BPF_F_MMAPABLE);

/// Cookie of either end of a client shortcut → `ClientPair::end`. Written by the daemon.
#[map]
pub static CLIENT_PAIR_ENDS: HashMap<u64, u32> = HashMap::with_max_entries(1, 0);

/// Replies for hot keys, and the counters that invalidate them (`dynomite_common::hot`). Written by the daemon, through memory.
#[map]
pub static HOT_ENTRIES: Array<Entry> = Array::with_max_entries(1, BPF_F_MMAPABLE);
#[map]
pub static HOT_COUNTERS: Array<Count> = Array::with_max_entries(1, BPF_F_MMAPABLE);

/// `Sample`s from which the daemon finds hot keys. Written by `local_request`.
#[map]
pub static HOT_SAMPLES: RingBuf = RingBuf::with_byte_size(4096, 0);

/// Working memory of `local_request`: one element for each slot, like `SCRATCH`.
#[map]
pub static HOT_SCRATCH: Array<HotScratch> = Array::with_max_entries(1, 0);

#[repr(C)]
pub struct HotScratch {
    pub reply: [u8; hot::REPLY_BYTES_MAX],
    pub sample: Sample,
}

/// One element: written by the daemon, read by `guard`.
#[map]
pub static RULES: Array<Rules> = Array::with_max_entries(1, 0);

/// Addresses of members; the value is the daemon's. Read by `guard`.
#[map]
pub static MEMBERS: HashMap<Ip, u32> = HashMap::with_max_entries(MEMBERS_MAX, BPF_F_NO_PREALLOC);

/// The state of sources that open connections (`dynomite_common::guard::count_in_second`), while there is a limit.
#[map]
pub static SOURCES: LruHashMap<Ip, u64> = LruHashMap::with_max_entries(SOURCES_MAX, 0);

/// A counter per interface, class and ruling. Made by the daemon when it attaches, counted up by `guard`.
#[map]
pub static GUARDED: PerCpuHashMap<Cell, Tally> = PerCpuHashMap::with_max_entries(CELLS_MAX, 0);

/// When `guard` last logged a packet, by ruling.
#[map]
pub static SAID: Array<u64> = Array::with_max_entries(Ruling::COUNT, 0);
