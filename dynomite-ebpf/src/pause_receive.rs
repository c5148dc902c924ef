//! socket_filter: keeps bytes out of a client's socket for the moment of an adoption or a release. The peer's TCP sends
//! them again.

use aya_ebpf::macros::socket_filter;
use aya_ebpf::programs::SkBuffContext;

const FIN: u8 = 1;

/// Accepts a segment without bytes and without FIN, which TCP counts as a byte. A filter sees segments from their TCP header on; its
/// length in words is the upper half of byte 12, and byte 13 has the flags.
#[socket_filter]
pub fn pause_receive(ctx: SkBuffContext) -> i64 {
    match ctx.load::<[u8; 2]>(12) {
        Ok([offset, flags]) if ctx.len() == u32::from(offset >> 4) * 4 && flags & FIN == 0 => i64::from(ctx.len()),
        _ => 0,
    }
}
