//! sock_ops: catches the datastore's own end of connections that the daemon has announced, at the moment they are
//! established, before a byte can have passed.

use aya_ebpf::bindings::{BPF_NOEXIST, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB};
use aya_ebpf::macros::sock_ops;
use aya_ebpf::programs::SockOpsContext;
use aya_log_ebpf::warn;
use dynomite_common::abi::Port;
use dynomite_common::reason::Reason;

use crate::count::bump;
use crate::load;
use crate::maps::{CONFIG, DATASTORES, PORTS, SLOTS};

#[sock_ops]
pub fn adopt(ctx: SockOpsContext) -> u32 {
    if ctx.op() == BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB
        && let Some(reason) = catch(&ctx)
    {
        bump(reason, 0);
    }
    1
}

/// None: nothing to do with our datastore.
#[inline(always)]
fn catch(ctx: &SockOpsContext) -> Option<Reason> {
    let table = &CONFIG.get(0)?.table;
    if ctx.local_port() != table.datastore_port {
        return None;
    }
    let port = u32::from_be(ctx.remote_port()) & 0xffff;
    let Some(Port { slot: index }) = PORTS.get(port).and_then(|&port| Port::unpack(port)) else {
        return Some(Reason::AdoptForeign);
    };
    if load::remote_ip(ctx) != table.daemon_ip || !load::is_in_own_net(ctx) {
        return Some(Reason::AdoptForeign);
    }
    let slot = SLOTS.get(index)?;
    // A slot takes one socket in its life: when that is gone, its port may belong to another socket.
    if slot.adopted.datastore.get() != 0 {
        return Some(Reason::AdoptForeign);
    }
    // SAFETY: the context is the kernel's own.
    let taken = unsafe { DATASTORES.update(index, ctx.ops, BPF_NOEXIST.into()) };
    slot.adopted.datastore.set(if taken.is_ok() { 1 } else { 2 });
    if let Err(error) = taken {
        warn!(ctx, "a connection of the datastore was not adopted: error {}", error);
        return Some(Reason::AdoptRefused);
    }
    Some(Reason::Adopted)
}
