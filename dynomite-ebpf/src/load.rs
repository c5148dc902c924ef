//! Loads: of the segment, and of the few kernel fields that no context shows. The latter's places come from the
//! running kernel's type information and are set when the object is loaded.

use core::ffi::c_void;
use core::ptr;

use aya_ebpf::EbpfContext;
use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::generated::{
    self, bpf_get_current_task_btf, bpf_get_socket_cookie, bpf_jiffies64, bpf_skb_load_bytes, bpf_task_pt_regs,
};
use aya_ebpf::helpers::{bpf_ktime_get_ns, bpf_probe_read_kernel};
use aya_ebpf::programs::{SkBuffContext, SkMsgContext, SockOpsContext};
use dynomite_common::abi::{Ip, mapped};
use dynomite_common::limits::HEAD_BYTES;
use dynomite_common::local::Queue;
use dynomite_common::verifier::within;

macro_rules! offsets {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $($(#[$doc])*
        #[unsafe(no_mangle)]
        static $name: u32 = 0;)*
    };
}

offsets! {
    /// `cb` in `struct sk_buff`; TCP keeps the segment's first sequence number at its beginning.
    SKB_CB;
    /// `sk` in `struct sk_buff`.
    SKB_SK;
    /// `sk_wmem_queued` in `struct sock`: bytes in the send queue as the kernel accounts for them.
    SOCK_WMEM_QUEUED;
    /// `sk_sndbuf` in `struct sock`: up to how many the socket takes more.
    SOCK_SNDBUF;
    /// `write_seq` in `struct tcp_sock`: the sequence number of the next byte to be written.
    TCP_WRITE_SEQ;
    /// `skc_prot` in `struct sock_common`, and there the address of the mark that TCP is short of memory.
    SOCK_PROT;
    PROTO_MEMORY_PRESSURE;
    /// `sk_memcg` in `struct sock`: the cgroup that pays for the socket's memory. 0: this kernel does not account for it.
    SOCK_MEMCG;
    /// In `struct mem_cgroup`: the mark that the cgroup's sockets are short of memory, as version 1 keeps it; and until when
    /// they count as being so, as version 2 does. 0: there is none.
    MEMCG_TCPMEM_PRESSURE;
    MEMCG_SOCKET_PRESSURE;
    /// `sk` in `struct bpf_sock_ops_kern`.
    OPS_SK;
    /// `skc_net` in `struct sock_common`: the socket's network namespace.
    SOCK_NET;
    /// The namespace's number in `struct net`.
    NET_NUMBER;
    /// The number of the daemon's own. 0: this kernel has no namespaces.
    OWN_NET_NUMBER;

    // For the local route.
    /// `sk` in `struct sk_msg`.
    MSG_SK;
    /// `skc_cookie` and `skc_state` in `struct sock_common`.
    SOCK_COOKIE;
    SOCK_STATE;
    /// `sk_rcvlowat` in `struct sock`: SO_RCVLOWAT.
    SOCK_RCVLOWAT;
    /// From `struct sock` to the flags of its file: `sk_socket`, `file`, `f_flags`.
    SOCK_SOCKET;
    SOCKET_FILE;
    FILE_FLAGS;
    /// From `struct sock` to its queue of redirected messages: `sk_user_data`, and `ingress_msg` in `struct sk_psock`.
    SOCK_PSOCK;
    PSOCK_QUEUE;
    /// `copied_seq` in `struct tcp_sock`: the sequence number of the next byte to be read.
    TCP_COPIED_SEQ;
    /// `rcv_isn` and `snt_isn` in `struct tcp_request_sock`.
    REQUEST_RCV_ISN;
    REQUEST_SNT_ISN;
    /// `orig_ax` in `struct pt_regs`: the number of the system call. 0: programs cannot get the registers (before 5.15).
    REGS_SYSCALL;
}

#[inline(always)]
fn constant(value: &u32) -> u32 {
    // SAFETY: a reference. Volatile, or the compiler would take the zero of the source for the value.
    unsafe { ptr::read_volatile(value) }
}

/// The kernel's monotonic clock, in nanoseconds.
#[inline(always)]
pub fn now() -> u64 {
    // SAFETY: it has no arguments.
    unsafe { bpf_ktime_get_ns() }
}

#[inline(always)]
fn field<T>(base: *const u8, offset: &u32) -> Option<T> {
    // SAFETY: the helper checks the address.
    unsafe { bpf_probe_read_kernel(base.wrapping_add(constant(offset) as usize).cast::<T>()).ok() }
}

/// The TCP sequence number of the segment's first byte.
#[inline(always)]
pub fn sequence(ctx: &SkBuffContext) -> Option<u32> {
    field(ctx.as_ptr().cast(), &SKB_CB)
}

/// A socket in the kernel's memory.
#[derive(Clone, Copy)]
pub struct KernelSocket(*const u8);

#[inline(always)]
pub fn socket(ctx: &SkBuffContext) -> Option<KernelSocket> {
    field(ctx.as_ptr().cast(), &SKB_SK).map(KernelSocket)
}

impl KernelSocket {
    /// Its send buffer: the size, and how much of it is taken.
    #[inline(always)]
    pub fn send_buffer(self) -> Option<(i32, i32)> {
        Some((field(self.0, &SOCK_SNDBUF)?, field(self.0, &SOCK_WMEM_QUEUED)?))
    }

    /// The TCP sequence number of the next byte that is written to it.
    #[inline(always)]
    pub fn write_seq(self) -> Option<u32> {
        field(self.0, &TCP_WRITE_SEQ)
    }

    /// Returns true if TCP is short of memory, globally or in the socket's cgroup. Then the kernel may take less of a reply
    /// than there is room for.
    #[inline(always)]
    pub fn is_short_of_memory(self) -> bool {
        self.is_tcp_short() || self.is_cgroup_short()
    }

    #[inline(always)]
    fn is_tcp_short(self) -> bool {
        let Some(protocol) = field::<*const u8>(self.0, &SOCK_PROT) else { return false };
        let Some(mark) = field::<*const u64>(protocol, &PROTO_MEMORY_PRESSURE) else { return false };
        // SAFETY: the helper checks the address.
        unsafe { bpf_probe_read_kernel(mark) }.is_ok_and(|mark| mark != 0)
    }

    #[inline(always)]
    fn is_cgroup_short(self) -> bool {
        if constant(&SOCK_MEMCG) == 0 {
            return false;
        }
        // The lowest bits of the address are marks of their own (6.18).
        let cgroup = match field::<u64>(self.0, &SOCK_MEMCG) {
            Some(address) if address > 7 => (address & !7) as *const u8,
            _ => return false,
        };
        if constant(&MEMCG_TCPMEM_PRESSURE) != 0
            && field::<u32>(cgroup, &MEMCG_TCPMEM_PRESSURE).is_some_and(|it| it != 0)
        {
            return true;
        }
        // SAFETY: a helper without arguments.
        let now = unsafe { bpf_jiffies64() };
        constant(&MEMCG_SOCKET_PRESSURE) != 0
            && field::<u64>(cgroup, &MEMCG_SOCKET_PRESSURE).is_some_and(|until| (now.wrapping_sub(until) as i64) < 0)
    }
}

#[inline(always)]
pub fn socket_of_message(ctx: &SkMsgContext) -> Option<KernelSocket> {
    field(ctx.as_ptr().cast(), &MSG_SK).map(KernelSocket)
}

#[inline(always)]
pub fn socket_of_ops(ctx: &SockOpsContext) -> Option<KernelSocket> {
    field(ctx.as_ptr().cast(), &OPS_SK).map(KernelSocket)
}

/// For the local route.
impl KernelSocket {
    #[inline(always)]
    pub fn at(address: u64) -> KernelSocket {
        KernelSocket(address as *const u8)
    }

    #[inline(always)]
    pub fn address(self) -> u64 {
        self.0 as u64
    }

    #[inline(always)]
    pub fn cookie(self) -> Option<u64> {
        field(self.0, &SOCK_COOKIE)
    }

    #[inline(always)]
    pub fn is_established(self) -> bool {
        field::<u8>(self.0, &SOCK_STATE) == Some(1)
    }

    /// The TCP sequence number of the next byte that is read from it.
    #[inline(always)]
    pub fn read_seq(self) -> Option<u32> {
        field(self.0, &TCP_COPIED_SEQ)
    }

    /// The sequence numbers of the SYN that was received and of the one that is sent, during a passive open.
    #[inline(always)]
    pub fn initial_seqs(self) -> Option<(u32, u32)> {
        Some((field(self.0, &REQUEST_RCV_ISN)?, field(self.0, &REQUEST_SNT_ISN)?))
    }

    /// Also true if the socket has no file.
    #[inline(always)]
    pub fn is_blocking(self) -> bool {
        const O_NONBLOCK: u32 = 0o4000;
        let file = field(self.0, &SOCK_SOCKET).and_then(|socket| field(socket, &SOCKET_FILE));
        file.and_then(|file| field::<u32>(file, &FILE_FLAGS)).is_none_or(|flags| flags & O_NONBLOCK == 0)
    }

    #[inline(always)]
    pub fn queue(self) -> Queue {
        // The lowest bits of the address are flags.
        let psock = field::<u64>(self.0, &SOCK_PSOCK).unwrap_or(0) & !7;
        if psock == 0 {
            return Queue::Closed;
        }
        // An empty list points to itself.
        let head = psock + u64::from(constant(&PSOCK_QUEUE));
        if field(psock as *const u8, &PSOCK_QUEUE) == Some(head) { Queue::Empty } else { Queue::Unread }
    }

    /// The same for a socket that may have been freed, so the cookie is compared afterwards.
    #[inline(always)]
    pub fn queue_if(self, cookie: u64) -> Queue {
        let queue = self.queue();
        if self.cookie() == Some(cookie) { queue } else { Queue::Closed }
    }

    /// Returns true if the process that is writing to this socket reads local replies like any others. They do not count for
    /// SO_RCVLOWAT, and `splice` does not find them; a proxy that writes with `splice` also reads with it.
    #[inline(always)]
    pub fn sees_local_replies(self) -> bool {
        /// `write`, `writev`, `sendto` and `sendmsg` of x86-64.
        const PLAIN_WRITES: u64 = 1 << 1 | 1 << 20 | 1 << 44 | 1 << 46;
        if constant(&REGS_SYSCALL) == 0 || field::<u32>(self.0, &SOCK_RCVLOWAT) != Some(1) {
            return false;
        }
        // SAFETY: the current task is valid while the program runs.
        let registers = unsafe { bpf_task_pt_regs(bpf_get_current_task_btf()) } as *const u8;
        field::<u64>(registers, &REGS_SYSCALL).is_some_and(|call| call < 64 && PLAIN_WRITES >> call & 1 == 1)
    }
}

/// Returns the kernel's identifier of the context's socket.
#[inline(always)]
pub fn cookie(ctx: &impl EbpfContext) -> u64 {
    // SAFETY: the context is the kernel's own.
    unsafe { bpf_get_socket_cookie(ctx.as_ptr()) }
}

// A context may only be read at constant places from its beginning ("dereference of modified ctx ptr", all kernels).
// Volatile loads in a straight line stay what they are written as; in branches LLVM merges them into one load from either
// of two places.
macro_rules! word {
    ($context:expr, $($field:tt)*) => {
        // SAFETY: a field of the context, which outlives the program.
        unsafe { (&raw const (*$context).$($field)*).read_volatile() }
    };
}

macro_rules! address {
    ($context:expr, $six:ident) => {
        [word!($context, $six[0]), word!($context, $six[1]), word!($context, $six[2]), word!($context, $six[3])]
    };
}

/// The other end's address.
#[inline(always)]
pub fn remote_ip(ctx: &SockOpsContext) -> Ip {
    let (four, six) = (word!(ctx.ops, remote_ip4), address!(ctx.ops, remote_ip6));
    if word!(ctx.ops, family) == AF_INET { mapped(four) } else { six }
}

/// This end's address.
#[inline(always)]
pub fn local_ip(ctx: &SockOpsContext) -> Ip {
    let (four, six) = (word!(ctx.ops, local_ip4), address!(ctx.ops, local_ip6));
    if word!(ctx.ops, family) == AF_INET { mapped(four) } else { six }
}

/// The sequence numbers of the next bytes to be received and to be sent.
#[inline(always)]
pub fn next_seqs(ctx: &SockOpsContext) -> (u32, u32) {
    (word!(ctx.ops, rcv_nxt), word!(ctx.ops, snd_nxt))
}

const AF_INET: u32 = 2;

/// Is the socket in the daemon's network namespace? Ports and loopback addresses are the same in all of them.
#[inline(always)]
pub fn is_in_own_net(ctx: &SockOpsContext) -> bool {
    let own = constant(&OWN_NET_NUMBER);
    if own == 0 {
        return true;
    }
    let net = socket_of_ops(ctx).and_then(|socket| field::<*const u8>(socket.0, &SOCK_NET));
    net.and_then(|net| field::<u32>(net, &NET_NUMBER)) == Some(own)
}

/// Copies the segment's head. `len` is the segment's length, at least one.
#[inline(always)]
pub fn head(ctx: &SkBuffContext, len: u32, head: &mut [u8; HEAD_BYTES]) -> Option<()> {
    let take = if len < HEAD_BYTES as u32 { len } else { HEAD_BYTES as u32 };
    // From one to all: no verifier takes a length that it believes could be zero ("R3 min value is outside of the
    // allowed memory range", "R4 invalid zero-sized read"), and what is compared is copied to another register first.
    let take = within::<HEAD_BYTES>(take.wrapping_sub(1)) as u32 + 1;
    bytes(ctx, 0, head.as_mut_ptr().cast(), take)
}

/// The last two bytes of a segment of `len`.
#[inline(always)]
pub fn tail(ctx: &SkBuffContext, len: u32) -> Option<[u8; 2]> {
    let mut tail = [0; 2];
    bytes(ctx, len - 2, tail.as_mut_ptr().cast(), 2)?;
    Some(tail)
}

#[inline(always)]
fn bytes(ctx: &SkBuffContext, at: u32, to: *mut c_void, len: u32) -> Option<()> {
    // SAFETY: both callers give room for `len` bytes, and the verifier checks that they do.
    let failed = unsafe { bpf_skb_load_bytes(ctx.as_ptr(), at, to, len) };
    if failed == 0 { Some(()) } else { None }
}

/// The length of the part of a message that a program can access.
#[inline(always)]
pub fn first_piece_len(ctx: &SkMsgContext) -> u32 {
    let mut len = ctx.data_end();
    // Spelled out: LLVM may truncate the pointers first, which the verifier refuses.
    // SAFETY: arithmetic on registers.
    unsafe { core::arch::asm!("{0} -= {1}", inout(reg) len, in(reg) ctx.data()) };
    len as u32
}

/// Returns true if the message is one piece of memory.
#[inline(always)]
pub fn is_contiguous(ctx: &SkMsgContext) -> bool {
    first_piece_len(ctx) == ctx.size()
}

/// Copies from 1 to `N` bytes into a buffer of `N`.
#[inline(always)]
pub fn copy<const N: usize>(from: *const u8, len: u32, to: *mut u8) -> Option<()> {
    let len = within::<N>(len.checked_sub(1)?) as u32 + 1;
    // SAFETY: the helper checks the source, and the verifier the room at the destination.
    (unsafe { generated::bpf_probe_read_kernel(to.cast(), len, from.cast()) } == 0).then_some(())
}

/// Returns the length of a segment that a helper may have changed.
#[inline(always)]
pub fn current_len(ctx: &SkBuffContext) -> u32 {
    // SAFETY: the context is the kernel's own.
    unsafe { (&raw const (*ctx.as_ptr().cast::<__sk_buff>()).len).read_volatile() }
}
