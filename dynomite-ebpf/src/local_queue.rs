//! socket_filter that is attached to nothing: the daemon runs it to learn whether a client has read its local replies.

use aya_ebpf::macros::socket_filter;
use aya_ebpf::programs::SkBuffContext;

use crate::load;
use crate::maps::SLOTS;

/// Takes the number of a slot as its packet. Returns a `Queue`, or 0 if there is no such slot.
#[socket_filter]
pub fn local_queue(ctx: SkBuffContext) -> i64 {
    match ctx.load::<u32>(0).ok().and_then(|index| SLOTS.get(index)) {
        Some(slot) => load::queue_of(&slot.local) as i64,
        None => 0,
    }
}
