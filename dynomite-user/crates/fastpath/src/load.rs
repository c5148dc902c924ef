//! Loads the object into the kernel: maps, programs, attachments. Dropping it undoes everything in reverse order;
//! nothing is pinned.
//! Owns: the descriptors. Knows nothing of: clients.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

use aya::maps::{Array, HashMap, MapData, PerCpuArray, PerCpuValues, RingBuf, SockMap};
use aya::programs::links::CgroupAttachMode;
use aya::programs::sock_ops::SockOpsLink;
use aya::programs::{SkMsg, SkSkb, SockOps, SocketFilter};
use aya::{Ebpf, EbpfLoader, VerifierLogLevel};
use dynomite_base::lock;
use dynomite_common::abi::{CommandRow, Name, ProgramConfig, map, program};
use dynomite_common::flow::{Count, Slot};
use dynomite_common::limits::{COMMANDS_MAX, HEAD_BYTES};
use dynomite_common::peek;
use dynomite_common::reason::{Answers, Reason, Tally};
use dynomite_common::token::KeyBounds;

use super::btf::Btf;
use super::local::LocalRoute;
use super::object::{LoadError, get, not_attached, not_read, refused, shared, take, walked};
use super::program_log::{self, ProgramLog};
use super::sys::{Mapping, PausedReceive};

/// The compiled object: built from source if `cargo xtask ebpf` found a toolchain, otherwise the stored one.
pub(super) static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/dynomite-ebpf.o"));

/// Constants of the programs that depend on the running kernel: offsets of the fields that they read, and the namespace
/// of this process.
#[derive(Clone, Debug)]
pub struct Constants(Vec<(&'static str, u32)>);

impl Constants {
    pub fn read() -> Result<Constants, LoadError> {
        let path = "/sys/kernel/btf/vmlinux";
        let bytes = std::fs::read(path).map_err(|error| LoadError::NoTypes(format!("{path}: {error}")))?;
        let btf = Btf::parse(&bytes).ok_or_else(|| LoadError::NoTypes(format!("{path} is not understood")))?;
        let find = |of: &str, field: &str| {
            btf.offset_of(of, field).ok_or_else(|| LoadError::NoTypes(format!("no field {field} in struct {of}")))
        };
        // Kernels may be built without these.
        let if_there = |of: &str, field: &str| btf.offset_of(of, field).unwrap_or(0);
        // The number of a namespace is the inode number of its file.
        let own_net = std::fs::metadata("/proc/thread-self/ns/net").map_or(0, |file| file.ino() as u32);
        Ok(Constants(vec![
            ("SKB_CB", find("sk_buff", "cb")?),
            ("SKB_SK", find("sk_buff", "sk")?),
            ("SOCK_WMEM_QUEUED", find("sock", "sk_wmem_queued")?),
            ("SOCK_SNDBUF", find("sock", "sk_sndbuf")?),
            ("TCP_WRITE_SEQ", find("tcp_sock", "write_seq")?),
            ("SOCK_PROT", find("sock_common", "skc_prot")?),
            ("PROTO_MEMORY_PRESSURE", find("proto", "memory_pressure")?),
            ("SOCK_MEMCG", if_there("sock", "sk_memcg")),
            ("MEMCG_TCPMEM_PRESSURE", if_there("mem_cgroup", "tcpmem_pressure")),
            ("MEMCG_SOCKET_PRESSURE", if_there("mem_cgroup", "socket_pressure")),
            ("OPS_SK", find("bpf_sock_ops_kern", "sk")?),
            ("SOCK_NET", find("sock_common", "skc_net")?),
            ("NET_NUMBER", find("net", "ns")? + find("ns_common", "inum")?),
            ("OWN_NET_NUMBER", own_net),
            // The self-test of the local route fails without one of these.
            ("MSG_SK", if_there("sk_msg", "sk")),
            ("SOCK_COOKIE", if_there("sock_common", "skc_cookie")),
            ("SOCK_STATE", if_there("sock_common", "skc_state")),
            ("SOCK_RCVLOWAT", if_there("sock", "sk_rcvlowat")),
            ("SOCK_SOCKET", if_there("sock", "sk_socket")),
            ("SOCKET_FILE", if_there("socket", "file")),
            ("FILE_FLAGS", if_there("file", "f_flags")),
            ("SOCK_PSOCK", if_there("sock", "sk_user_data")),
            ("PSOCK_QUEUE", if_there("sk_psock", "ingress_msg")),
            ("TCP_COPIED_SEQ", if_there("tcp_sock", "copied_seq")),
            ("REQUEST_RCV_ISN", if_there("tcp_request_sock", "rcv_isn")),
            ("REQUEST_SNT_ISN", if_there("tcp_request_sock", "snt_isn")),
            ("REGS_SYSCALL", if btf.has_name("bpf_task_pt_regs") { if_there("pt_regs", "orig_ax") } else { 0 }),
        ]))
    }
}

/// The programs and their maps, attached.
pub struct LoadedPrograms {
    /// Number of instructions that the verifier has checked, by program.
    pub walked: Vec<(&'static str, u32)>,
    /// The programs' log messages.
    pub words: Mutex<Option<ProgramLog>>,
    pub slots: Mapping<Slot>,
    pub ports: Mapping<Count>,
    pub(super) local: Option<LocalRoute>,
    /// Why the kernel rejects the local route. Taken by the first caller that reports it.
    pub local_error: Mutex<Option<LoadError>>,
    config: Mapping<ProgramConfig>,
    pause_receive: OwnedFd,
    maps: Mutex<Maps>,
    /// The attachment of `adopt`.
    attached: Mutex<Option<SockOpsLink>>,
    // Dropped last: this detaches and unloads the programs.
    pub object: Mutex<Ebpf>,
}

/// Size of the route program's working memory for one slot: the beginning of a request, then what was found in it.
const SCRATCH_BYTES: usize = HEAD_BYTES + size_of::<peek::PeekState>() + size_of::<KeyBounds>() + 2 * size_of::<u32>();

/// The maps that workers change by system calls, at adoption and release.
pub struct Maps {
    pub flows: HashMap<MapData, u64, u32>,
    pub clients: SockMap<MapData>,
    pub datastores: SockMap<MapData>,
    pub commands: HashMap<MapData, Name, CommandRow>,
    pub tallies: PerCpuArray<MapData, Tally>,
    pub answers: PerCpuArray<MapData, Answers>,
    pub scratch: Array<MapData, [u8; SCRATCH_BYTES]>,
    pub events: Option<RingBuf<MapData>>,
}

impl LoadedPrograms {
    /// Loads the object. `adopt` does not see any sockets yet. `local`: the cgroup of local clients, if they are wanted.
    pub fn new(flows_max: u32, constants: &Constants, local: Option<&Path>) -> Result<LoadedPrograms, LoadError> {
        program_log::if_possible(|level| LoadedPrograms::with(flows_max, constants, local, level))
    }

    fn with(
        flows_max: u32,
        Constants(constants): &Constants,
        local: Option<&Path>,
        level: u8,
    ) -> Result<LoadedPrograms, LoadError> {
        let mut loader = EbpfLoader::new();
        constants.iter().for_each(|(name, value)| _ = loader.override_global(name, value, true));
        if local.is_some() {
            LocalRoute::set_map_sizes(&mut loader, flows_max);
        }
        let mut object = loader
            // The full log of the verifier takes megabytes, so it is requested only after a failure.
            .verifier_log_level(VerifierLogLevel::STATS)
            .map_max_entries(map::SLOTS, flows_max)
            .map_max_entries(map::SCRATCH, flows_max)
            // Both ends of a local client.
            .map_max_entries(map::FLOWS, 2 * flows_max)
            .map_max_entries(map::CLIENTS, flows_max)
            .map_max_entries(map::DATASTORES, flows_max)
            // The guard has its own object.
            .map_max_entries(map::SOURCES, 1)
            .map_max_entries(map::GUARDED, 1)
            .map_max_entries(program_log::MAP, program_log::BYTES)
            .override_global(program_log::LEVEL, &level, true)
            .load(OBJECT)
            .map_err(|error| not_read(&error))?;

        // Programs are loaded before the maps are mapped, because they refer to the maps by descriptors, which are
        // closed below.
        let route: &mut SkSkb = get(&mut object, program::ROUTE)?;
        route.load().map_err(|error| refused(program::ROUTE, &error))?;
        let reply: &mut SkMsg = get(&mut object, program::REPLY)?;
        reply.load().map_err(|error| refused(program::REPLY, &error))?;
        let adopt: &mut SockOps = get(&mut object, program::ADOPT)?;
        adopt.load().map_err(|error| refused(program::ADOPT, &error))?;
        let pause_receive: &mut SocketFilter = get(&mut object, program::PAUSE_RECEIVE)?;
        pause_receive.load().map_err(|error| refused(program::PAUSE_RECEIVE, &error))?;
        let pause_receive = pause_receive.fd().map_err(|error| not_attached(program::PAUSE_RECEIVE, &error))?;
        let pause_receive = pause_receive.as_fd().try_clone_to_owned().map_err(LoadError::NotMapped)?;

        let (local, local_error) = match local.map(|cgroup| LocalRoute::load(&mut object, cgroup)).transpose() {
            Ok(local) => (local, Mutex::new(None)),
            Err(error) => (None, Mutex::new(Some(error))),
        };

        let walked = [program::ADOPT, program::ROUTE, program::REPLY, program::PAUSE_RECEIVE]
            .into_iter()
            .chain(local.as_ref().map(|_| program::LOCAL_REQUEST))
            .map(|name| (name, walked(&object, name)))
            .collect();
        let maps = Maps {
            flows: take(&mut object, map::FLOWS)?,
            clients: take(&mut object, map::CLIENTS)?,
            datastores: take(&mut object, map::DATASTORES)?,
            commands: take(&mut object, map::COMMANDS)?,
            tallies: take(&mut object, map::TALLIES)?,
            answers: take(&mut object, map::ANSWERS)?,
            scratch: take(&mut object, map::SCRATCH)?,
            events: Some(take(&mut object, map::EVENTS)?),
        };
        let slots = shared(&mut object, map::SLOTS, flows_max as usize)?;
        let ports = shared(&mut object, map::PORTS, 1 << 16)?;
        let config: Mapping<ProgramConfig> = shared(&mut object, map::CONFIG, 1)?;
        config[0].generation.set(1);

        let route: &mut SkSkb = get(&mut object, program::ROUTE)?;
        route.attach(maps.clients.fd()).map_err(|error| not_attached(program::ROUTE, &error))?;
        let reply: &mut SkMsg = get(&mut object, program::REPLY)?;
        reply.attach(maps.datastores.fd()).map_err(|error| not_attached(program::REPLY, &error))?;
        let words = Mutex::new(ProgramLog::of(&mut object));
        let maps = Mutex::new(maps);
        let (attached, object) = (Mutex::new(None), Mutex::new(object));
        Ok(LoadedPrograms {
            walked,
            words,
            slots,
            ports,
            local,
            local_error,
            config,
            pause_receive,
            maps,
            attached,
            object,
        })
    }

    /// `adopt` sees the sockets of `cgroup` and below from now on, and no others.
    pub fn see(&self, cgroup: &Path) -> Result<(), LoadError> {
        let mut object = lock(&self.object);
        let mut attached = lock(&self.attached);
        // If it were attached twice to one socket, the second would find the socket already adopted.
        drop(attached.take());
        let adopt: &mut SockOps = get(&mut object, program::ADOPT)?;
        let cgroup = File::open(cgroup).map_err(|error| not_attached(program::ADOPT, &error))?;
        let link = adopt.attach(cgroup, CgroupAttachMode::Single).and_then(|link| adopt.take_link(link));
        *attached = Some(link.map_err(|error| not_attached(program::ADOPT, &error))?);
        Ok(())
    }

    pub fn maps(&self) -> MutexGuard<'_, Maps> {
        lock(&self.maps)
    }

    /// See `PausedReceive`.
    pub fn pause_receive<'a>(&self, socket: BorrowedFd<'a>) -> io::Result<PausedReceive<'a>> {
        PausedReceive::new(socket, self.pause_receive.as_fd())
    }

    pub fn config(&self) -> &Mapping<ProgramConfig> {
        &self.config
    }

    /// Returns the beginning of the last request of a slot that the route program has sent to the datastore; what follows a
    /// shorter request is older. No program may be running for this slot.
    pub fn request(&self, slot: u32) -> Option<[u8; HEAD_BYTES]> {
        let scratch = self.maps().scratch.get(&slot, 0).ok()?;
        scratch.first_chunk().copied()
    }

    /// Sets all counters to zero.
    pub(crate) fn forget_tallies(&self) {
        let Maps { tallies, answers, .. } = &mut *self.maps();
        (0..Reason::COUNT).for_each(|index| clear(tallies, index));
        (0..COMMANDS_MAX).for_each(|index| clear(answers, index));
    }

    /// Returns a counter, summed over all processors.
    pub fn tally(&self, reason: Reason) -> Tally {
        let Ok(values) = self.maps().tallies.get(&(reason as u32), 0) else { return Tally::default() };
        values.iter().fold(Tally::default(), |sum, tally| Tally {
            times: sum.times + tally.times,
            bytes: sum.bytes + tally.bytes,
        })
    }

    /// Returns what the kernel has answered of a command, by `CommandRow::number`.
    pub fn answers(&self, number: u32) -> Answers {
        let Ok(values) = self.maps().answers.get(&number, 0) else { return Answers::default() };
        values.iter().fold(Answers::default(), |sum, answers| Answers {
            requests: sum.requests + answers.requests,
            request_bytes: sum.request_bytes + answers.request_bytes,
            replies: sum.replies + answers.replies,
            reply_bytes: sum.reply_bytes + answers.reply_bytes,
            nils: sum.nils + answers.nils,
        })
    }
}

fn clear<T: aya::Pod + Default>(map: &mut PerCpuArray<MapData, T>, index: u32) {
    let Ok(values) = map.get(&index, 0) else { return };
    let zeros: Vec<T> = values.iter().map(|_| T::default()).collect();
    if let Ok(zeros) = PerCpuValues::try_from(zeros) {
        let _ = map.set(index, zeros, 0);
    }
}
