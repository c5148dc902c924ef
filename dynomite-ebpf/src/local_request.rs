//! sk_msg: one request that a local client writes → into the datastore's socket, back as the reply for a hot key, or over TCP to
//! `route`. The rules of order are in `dynomite_common::local`. For a client that is not adopted: `client_shortcut`.
//! Owns: its part of the slot's `Local`; `RouteCounters` and the working memory while `route` has nothing of this client.

use aya_ebpf::bindings::{BPF_F_INGRESS, BPF_RB_NO_WAKEUP, sk_action};
use aya_ebpf::helpers::generated::bpf_get_prandom_u32;
use aya_ebpf::macros::sk_msg;
use aya_ebpf::programs::SkMsgContext;
use dynomite_common::flow::Slot;
use dynomite_common::gate::Gate;
use dynomite_common::hot::{REPLY_BYTES_MAX, REQUEST_BYTES_MAX, SAMPLE_ONE_IN, Sample};
use dynomite_common::limits::HEAD_BYTES;
use dynomite_common::local::{Queue, STREAK_MIN, is_in_step};
use dynomite_common::reason::Reason;
use dynomite_common::verifier::{byte, within};

use crate::client_shortcut;
use crate::count::{self, bump};
use crate::load::{self, KernelSocket};
use crate::maps::{
    CONFIG, DATASTORES, HOT_COUNTERS, HOT_ENTRIES, HOT_SAMPLES, HOT_SCRATCH, HotScratch, LOCAL_CONFIG, LOCAL_ENDS,
    SCRATCH,
};
use crate::route::{classify, flow};

#[sk_msg]
pub fn local_request(ctx: SkMsgContext) -> u32 {
    let len = ctx.size();
    let reason = handle(&ctx).unwrap_or(Reason::LocalPassed);
    // For a hot key the message is the reply now.
    bump(reason, u64::from(ctx.size()));
    if matches!(reason, Reason::LocalRouted | Reason::LocalHot) {
        bump(Reason::Routed, len.into());
    }
    if reason == Reason::LocalFailed { sk_action::SK_DROP } else { sk_action::SK_PASS }
}

/// `None`: over TCP.
#[inline(always)]
fn handle(ctx: &SkMsgContext) -> Option<Reason> {
    let socket = load::socket_of_message(ctx)?;
    let cookie = socket.cookie()?;
    let Some((index, slot)) = flow(cookie) else { return client_shortcut::carry(ctx, socket, cookie) };
    slot.local.socket.set(socket.address());
    if socket.is_blocking() {
        slot.local.is_blocking.set(1);
        return None;
    }
    // As in `route`: the daemon closes the gate, and waits until this is 0.
    slot.route.running.add(1);
    let reason = decide(ctx, socket, slot, index);
    slot.route.running.add(u64::MAX);
    if reason.is_none() {
        slot.local.streak.set(0);
    }
    reason
}

#[inline(always)]
fn decide(ctx: &SkMsgContext, socket: KernelSocket, slot: &Slot, index: u32) -> Option<Reason> {
    let len = ctx.size();
    if len > HEAD_BYTES as u32 || !load::is_contiguous(ctx) || !is_idle(socket, slot)? || socket.is_short_of_memory() {
        return None;
    }
    let (config, local_config) = (CONFIG.get(0)?, LOCAL_CONFIG.get(0)?);
    if config.generation.get() & 1 == 1 || config.lagging.get() != 0 {
        return None;
    }
    // SAFETY: `route` has finished with all that the client has sent, and the client's end is locked.
    let scratch = unsafe { &mut *SCRATCH.get_ptr_mut(index)? };
    load::copy::<HEAD_BYTES>(ctx.data() as *const u8, len, scratch.head.as_mut_ptr())?;
    let number = classify(&config.table, slot, scratch, len, [0; 2]).ok()?;
    let (local, now) = (&slot.local, load::now());
    slot.route.ask(number, scratch.look.key_len.get(), now);

    let is_reply_local = local_config.replies.get() != 0 && socket.sees_local_replies();
    if is_reply_local
        && local_config.hot_keys.get() != 0
        && let Some((hot, reply_len)) = find_hot(ctx, slot, index, now)
    {
        // The next reply of the datastore goes over TCP, and so confirms the last one.
        local.streak.set(0);
        if local.is_unconfirmed.get() == 0 {
            return answer_hot(ctx, slot, hot, reply_len);
        }
    }

    if DATASTORES.redirect_msg(ctx, index, BPF_F_INGRESS.into()) != i64::from(sk_action::SK_PASS) {
        return None;
    }
    local.streak.set(local.streak.get() + 1);
    if is_reply_local && local.streak.get() >= STREAK_MIN {
        local.wanted.set(slot.route.sent.get() + 1);
    }
    local.request_bytes.set(local.request_bytes.get() + u64::from(len));
    slot.route.sent.add(1);
    count::asked(number, u64::from(len));
    Some(Reason::LocalRouted)
}

/// Rule 1. The sequence numbers are compared twice: first to know that `route` starts nothing more, and again behind the open gate,
/// when no reply is being counted any more.
#[inline(always)]
fn is_idle(socket: KernelSocket, slot: &Slot) -> Option<bool> {
    let (write_seq, read_seq) = (socket.write_seq()?, socket.read_seq()?);
    Some(
        is_in_step(slot, write_seq, read_seq)
            && slot.route.running.get() == 1
            && Gate::read(slot).open().is_ok()
            && is_in_step(slot, write_seq, read_seq)
            && socket.is_established()
            && socket.queue() == Queue::Empty,
    )
}

/// Samples the request. If the table has its reply, returns a copy and its length.
#[inline(always)]
fn find_hot(ctx: &SkMsgContext, slot: &Slot, index: u32, now: u64) -> Option<(&'static HotScratch, u32)> {
    if ctx.size() > REQUEST_BYTES_MAX as u32 {
        return None;
    }
    // SAFETY: this client's own memory, under its socket's lock.
    let hot = unsafe { &mut *HOT_SCRATCH.get_ptr_mut(index)? };
    hot.sample = Sample { version: slot.local.version.get(), at: now, ..Sample::default() };
    load::copy::<REQUEST_BYTES_MAX>(ctx.data() as *const u8, ctx.size(), hot.sample.request.as_mut_ptr().cast())?;
    // SAFETY: a helper without arguments.
    if unsafe { bpf_get_prandom_u32() } % SAMPLE_ONE_IN == 0 {
        // A full ring has enough samples.
        let _ = HOT_SAMPLES.output::<Sample>(&hot.sample, BPF_RB_NO_WAKEUP.into());
    }
    let entry = HOT_ENTRIES.get(hot.sample.index())?;
    let sequence = entry.sequence.get();
    if sequence & 1 == 1 || !entry.answers(&hot.sample, |counter| Some(HOT_COUNTERS.get(counter)?.get())) {
        return None;
    }
    let len = entry.reply_len.get() as u32;
    load::copy::<REPLY_BYTES_MAX>(entry.reply.as_ptr().cast(), len, hot.reply.as_mut_ptr())?;
    (entry.sequence.get() == sequence).then_some((hot, len))
}

/// Replaces the request by its reply, and directs that to the client's own end. `write` still returns the request's length.
#[inline(always)]
fn answer_hot(ctx: &SkMsgContext, slot: &Slot, hot: &HotScratch, len: u32) -> Option<Reason> {
    let request_len = ctx.size();
    ctx.push_data(0, len, 0).ok()?;
    // The message has changed, so it must not go over TCP any more.
    let is_done = load::first_piece_len(ctx) == len && {
        fill(ctx, &hot.reply);
        ctx.pop_data(len, request_len, 0).is_ok()
            && LOCAL_ENDS.redirect_msg(ctx, &mut slot.local.cookie.get(), BPF_F_INGRESS.into())
                == i64::from(sk_action::SK_PASS)
    };
    if !is_done {
        return Some(Reason::LocalFailed);
    }
    let local = &slot.local;
    local.request_bytes.set(local.request_bytes.get() + u64::from(request_len));
    local.hot_reply_bytes.set(local.hot_reply_bytes.get() + u64::from(len));
    local.hot_replies.add(1);
    Some(Reason::LocalHot)
}

/// Overwrites the first piece of the message. No helper may write there, so words are copied, then the last bytes.
#[inline(always)]
fn fill(ctx: &SkMsgContext, reply: &[u8; REPLY_BYTES_MAX]) {
    let (data, end) = (ctx.data(), ctx.data_end());
    for word in 0..REPLY_BYTES_MAX as u32 / 8 {
        let at = within::<REPLY_BYTES_MAX>(word * 8);
        if data + at + 8 > end {
            break;
        }
        // SAFETY: within the message and within the reply, both aligned.
        unsafe { ((data + at) as *mut u64).write_volatile(reply.as_ptr().add(at).cast::<u64>().read()) };
    }
    let rest_at = load::first_piece_len(ctx) & !7;
    for number in 0..7 {
        let at = within::<REPLY_BYTES_MAX>(rest_at + number);
        if data + at + 1 > end {
            break;
        }
        // SAFETY: checked just now against the message's end.
        unsafe { ((data + at) as *mut u8).write_volatile(byte(reply, at as u32)) };
    }
}
