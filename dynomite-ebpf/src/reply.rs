//! sk_msg: what the datastore writes to a flow's connection → straight out of the client's socket, or to the daemon.
//! Owns: `ReplyCounters` of the flow's slot.

use aya_ebpf::bindings::{BPF_F_INGRESS, sk_action};
use aya_ebpf::macros::sk_msg;
use aya_ebpf::programs::SkMsgContext;
use dynomite_common::abi::Port;
use dynomite_common::flow::Slot;
use dynomite_common::gate::{Carry, Gate, ReplyHead, carry};
use dynomite_common::local::Queue;
use dynomite_common::peek;
use dynomite_common::reason::Reason;
use dynomite_common::verifier::within;

use crate::count::{answered, answered_whole, bump};
use crate::load::{self, KernelSocket};
use crate::maps::{CLIENTS, CONFIG, LOCAL_ENDS, PORTS, SLOTS};
use crate::notify::notify;

#[sk_msg]
pub fn reply(ctx: SkMsgContext) -> u32 {
    let size = u64::from(ctx.size());
    let Some((index, slot)) = flow(&ctx) else {
        bump(Reason::ReplyNoFlow, size);
        return sk_action::SK_PASS;
    };
    slot.reply.running.add(1);
    let reason = deliver(&ctx, slot, index, size);
    slot.reply.running.add(u64::MAX);
    bump(reason, size);
    sk_action::SK_PASS
}

#[inline(always)]
fn flow(ctx: &SkMsgContext) -> Option<(u32, &'static Slot)> {
    // SAFETY: the context is the kernel's own.
    let port = u32::from_be(unsafe { (*ctx.msg).remote_port }) & 0xffff;
    let Port { slot } = Port::unpack(*PORTS.get(port)?)?;
    Some((slot, SLOTS.get(slot)?))
}

#[inline(always)]
fn deliver(ctx: &SkMsgContext, slot: &Slot, index: u32, size: u64) -> Reason {
    // This write confirms the one before.
    slot.local.is_unconfirmed.set(0);
    if slot.local.is_confirming.get() != 0 {
        return Reason::LocalConfirmed;
    }
    let gate = Gate::read(slot);
    // Matched at once: LLVM would save the undefined field of other variants around a call ("R3 !read_ok", 5.10).
    match carry(&gate, slot.reply.rest.get(), size, || head(ctx, slot, size as u32)) {
        Carry::Redirect { rest } => {
            if slot.local.socket.get() != 0 && slot.reply.rest.get() == 0 {
                if rest == 0 && deliver_locally(ctx, slot) {
                    slot.local.reply_bytes.set(slot.local.reply_bytes.get() + size);
                    answered(slot.route.number(), 1, size);
                    answered_whole(slot.route.number(), size);
                    complete(slot, index);
                    return Reason::LocalReplied;
                }
                // Rule 2 of `dynomite_common::local`: the daemon sends it when the client has read.
                if KernelSocket::at(slot.local.socket.get()).queue_if(slot.local.cookie.get()) == Queue::Unread {
                    return start_relay(slot, index);
                }
            }
            let verdict = CLIENTS.redirect_msg(ctx, index, 0);
            if verdict != i64::from(sk_action::SK_PASS) {
                return Reason::ClientAway;
            }
            if rest == 0 && slot.reply.rest.get() == 0 {
                answered_whole(slot.route.number(), size);
            }
            slot.reply.out.add(size);
            slot.reply.rest.set(rest);
            answered(slot.route.number(), u64::from(rest == 0), size);
            if rest > 0 {
                return Reason::ReplyPart;
            }
            complete(slot, index);
            Reason::Replied
        }
        Carry::RelayStart => start_relay(slot, index),
        Carry::RelayPart => Reason::RelayPart,
        Carry::Unasked => Reason::Unasked,
        Carry::Cut => {
            take_back(slot);
            notify(slot, index);
            Reason::ReplyCut
        }
        Carry::Overrun => {
            slot.reply.spoiled.set(1);
            notify(slot, index);
            Reason::Overrun
        }
    }
}

#[inline(always)]
fn start_relay(slot: &Slot, index: u32) -> Reason {
    count_wait(slot);
    slot.reply.relayed.add(1);
    answered(slot.route.number(), 1, 0);
    notify(slot, index);
    Reason::Relayed
}

/// Directs a whole reply to the client's end, if `local_request` has allowed that.
#[inline(always)]
fn deliver_locally(ctx: &SkMsgContext, slot: &Slot) -> bool {
    let local = &slot.local;
    if local.wanted.get() != slot.route.sent.get()
        || !load::is_contiguous(ctx)
        || LOCAL_ENDS.redirect_msg(ctx, &mut local.cookie.get(), BPF_F_INGRESS.into()) != i64::from(sk_action::SK_PASS)
    {
        return false;
    }
    local.is_unconfirmed.set(1);
    local.replies.set(local.replies.get() + 1);
    true
}

/// A reply of which the client's socket took a part becomes one that is relayed. The gate is shut all the while.
#[inline(always)]
fn take_back(slot: &Slot) {
    let reply = &slot.reply;
    let rest = reply.rest.get();
    reply.cut.set(reply.relayed.get() + 1);
    reply.out.add(rest);
    reply.rest.set(0);
    reply.relayed.add(1);
    if rest == 0 {
        // It was counted as a whole.
        reply.done.add(u64::MAX);
    } else {
        answered(slot.route.number(), 1, 0);
    }
}

/// Counts first, then checks: the daemon adds to what it waits for in the other order, so one of the two sees the other.
#[inline(always)]
fn complete(slot: &Slot, index: u32) {
    // Before the reply is counted, for then the next request may come.
    count_wait(slot);
    slot.reply.done.add(1);
    if Gate::read(slot).open().is_err() {
        notify(slot, index);
    }
}

#[inline(always)]
fn count_wait(slot: &Slot) {
    slot.reply.waited.add(load::now().wrapping_sub(slot.route.asked_at.get()));
}

#[inline(always)]
fn head(ctx: &SkMsgContext, slot: &Slot, size: u32) -> ReplyHead {
    const ABSENT: u32 = 256;
    let byte = |at: u32| {
        let (data, end) = (ctx.data(), ctx.data_end());
        // The place must be small enough for a verifier to follow; heads are within it.
        let at = within::<1024>(at);
        // SAFETY: read only if it is before the message's end.
        let value = if data + at + 1 > end { ABSENT } else { u32::from(unsafe { *((data + at) as *const u8) }) };
        // For a plain `None`, LLVM computes with whatever is in the byte's register, and that may be a pointer
        // ("pointer arithmetic with <<= operator prohibited", 5.10 to 6.12).
        u8::try_from(within::<512>(value)).ok()
    };
    match CONFIG.get(0) {
        Some(config) if config.table.protocol == 0 => peek::resp_reply(size, byte),
        Some(_) => peek::memcache_reply(size, slot.route.key_len() & 0xff, byte),
        None => ReplyHead::Unknown,
    }
}
