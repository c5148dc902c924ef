//! sock_ops: finds the client's end of connections to `listen` from this kernel, and puts it into the map of the local route.
//!
//! The node's end notes the sequence numbers of each handshake. A socket that completes a handshake with the same numbers is the
//! client's end; no other socket is touched. Sockets in blocking mode stay out, or are removed when they send: in a socket map, a
//! blocking `read` that is interrupted by a signal fails with EAGAIN, and MSG_WAITALL is ignored (Linux 5.10 to 7.3).

use aya_ebpf::bindings::{
    BPF_NOEXIST, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_HDR_OPT_LEN_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
    BPF_SOCK_OPS_RWND_INIT, BPF_SOCK_OPS_WRITE_HDR_OPT_CB_FLAG,
};
use aya_ebpf::helpers::generated::bpf_map_delete_elem;
use aya_ebpf::macros::sock_ops;
use aya_ebpf::programs::SockOpsContext;
use dynomite_common::local::{LocalConfig, Queue, handshake};
use dynomite_common::reason::Reason;

use crate::count::bump;
use crate::load;
use crate::maps::{CLIENT_PAIR_ENDS, FLOWS, HANDSHAKES, LOCAL_CLIENTS, LOCAL_CONFIG, LOCAL_ENDS};

/// With this flag the program runs before each segment that the socket sends.
const ON_SEND: u32 = BPF_SOCK_OPS_WRITE_HDR_OPT_CB_FLAG;

#[sock_ops]
pub fn local_connect(ctx: SockOpsContext) -> u32 {
    let Some(config) = LOCAL_CONFIG.get(0) else { return 1 };
    match ctx.op() {
        BPF_SOCK_OPS_RWND_INIT if is_node_end(&ctx, config) => _ = on_syn(&ctx),
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB => _ = on_connected(&ctx),
        BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB if is_node_end(&ctx, config) => _ = on_accepted(&ctx),
        BPF_SOCK_OPS_HDR_OPT_LEN_CB => _ = on_send(&ctx, config),
        _ => {}
    }
    1
}

#[inline(always)]
fn is_node_end(ctx: &SockOpsContext, config: &LocalConfig) -> bool {
    u64::from(ctx.local_port()) == config.port.get()
        && config.listens_at(load::local_ip(ctx))
        && load::is_in_own_net(ctx)
}

#[inline(always)]
fn on_syn(ctx: &SockOpsContext) -> Option<()> {
    let (received, sent) = load::socket_of_ops(ctx)?.initial_seqs()?;
    let (key, no_cookie) = (handshake(received.wrapping_add(1), sent.wrapping_add(1)), 0);
    HANDSHAKES.insert(&key, &no_cookie, 0).ok()
}

#[inline(always)]
fn on_connected(ctx: &SockOpsContext) -> Option<()> {
    let (receive, send) = load::next_seqs(ctx);
    let noted = HANDSHAKES.get_ptr_mut(&handshake(send, receive))?;
    if load::socket_of_ops(ctx)?.is_blocking() {
        bump(Reason::LocalBlocking, 0);
        return None;
    }
    let mut cookie = load::cookie(ctx);
    // SAFETY: the context is the kernel's own.
    if LOCAL_ENDS.update(&mut cookie, unsafe { &mut *ctx.ops }, BPF_NOEXIST.into()).is_err() {
        bump(Reason::LocalRefused, 0);
        return None;
    }
    // SAFETY: a value of the map. The node's end reads it when it has the acknowledgement, which is sent after this.
    unsafe { *noted = cookie };
    bump(Reason::LocalConnected, 0);
    ctx.set_cb_flags((ctx.cb_flags() | ON_SEND) as i32).ok()
}

#[inline(always)]
fn on_accepted(ctx: &SockOpsContext) -> Option<()> {
    let (receive, send) = load::next_seqs(ctx);
    let key = handshake(receive, send);
    // SAFETY: the value is one word.
    let client_end = *unsafe { HANDSHAKES.get(&key) }?;
    let _ = HANDSHAKES.remove(&key);
    if client_end == 0 { None } else { LOCAL_CLIENTS.insert(&load::cookie(ctx), &client_end, 0).ok() }
}

/// Makes the client's end an ordinary socket again if it is in blocking mode, or the local route is off.
#[inline(always)]
fn on_send(ctx: &SockOpsContext, config: &LocalConfig) -> Option<()> {
    let socket = load::socket_of_ops(ctx)?;
    if config.port.get() != 0 && !socket.is_blocking() {
        return None;
    }
    // Removal discards local replies. Without a flow or a shortcut there will be no more of them.
    let cookie = socket.cookie()?;
    if FLOWS.get_ptr(&cookie).is_some() || CLIENT_PAIR_ENDS.get_ptr(&cookie).is_some() || socket.queue() != Queue::Empty
    {
        return None;
    }
    // SAFETY: a map, and a key of its type. aya has no method for this.
    if unsafe { bpf_map_delete_elem((&raw const LOCAL_ENDS).cast_mut().cast(), (&raw const cookie).cast()) } != 0 {
        return None;
    }
    bump(Reason::LocalRemoved, 0);
    ctx.set_cb_flags((ctx.cb_flags() & !ON_SEND) as i32).ok()
}
