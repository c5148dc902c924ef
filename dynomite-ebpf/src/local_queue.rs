//! socket_filter that is attached to nothing: the daemon runs it to learn whether a client has read its local replies.

use aya_ebpf::macros::socket_filter;
use aya_ebpf::programs::SkBuffContext;

use crate::load::KernelSocket;

/// Takes the address and the cookie of the client's end as its packet. Returns a `Queue`, or 0 if the packet is too short.
#[socket_filter]
pub fn local_queue(ctx: SkBuffContext) -> i64 {
    ctx.load::<[u64; 2]>(0).map_or(0, |[address, cookie]| KernelSocket::at(address).queue_if(cookie) as i64)
}
