//! sk_skb: one request of an adopted client → straight into the datastore's own socket, or up to the daemon.
//! Owns: `RouteCounters` of the flow's slot. Next on the walk: the datastore, then `reply`.

use aya_ebpf::bindings::{BPF_F_INGRESS, sk_action};
use aya_ebpf::macros::stream_verdict;
use aya_ebpf::programs::SkBuffContext;
use dynomite_common::abi::{KernelHash, Name, Table};
use dynomite_common::flow::{Armed, Slot};
use dynomite_common::gate::{self, Gate};
use dynomite_common::limits::{HEAD_BYTES, RANGES_MAX, TRIM_BYTES_MAX};
use dynomite_common::peek::{Head, Peek};
use dynomite_common::reason::Reason;
use dynomite_common::token::{self, Token, Window};
use dynomite_common::verifier::byte;

use crate::count::{self, bump};
use crate::load;
use crate::maps::{COMMANDS, CONFIG, DATASTORES, FLOWS, SCRATCH, SLOTS, Scratch};
use crate::notify::notify;

#[stream_verdict]
pub fn route(ctx: SkBuffContext) -> u32 {
    let len = ctx.len();
    if len == 0 {
        bump(Reason::Empty, 0);
        return sk_action::SK_PASS;
    }
    let Some((index, slot)) = flow(load::cookie(&ctx)) else {
        bump(Reason::NoFlow, u64::from(len));
        return sk_action::SK_PASS;
    };
    // Set before `armed` is read and cleared after everything is written: the daemon closes the gate and then waits until it
    // is 0, and knows that nothing moves any more.
    slot.route.running.add(1);
    let reason = match decide(&ctx, slot, index, len) {
        Ok(()) => Reason::Routed,
        Err(reason) => {
            // Count first, then check the flag: the daemon clears the flag first, and then reads the count.
            slot.route.passed.add(u64::from(load::current_len(&ctx)));
            if slot.daemon.polls.get() == 0 {
                notify(slot, index);
            }
            reason
        }
    };
    slot.route.running.add(u64::MAX);
    bump(reason, u64::from(len));
    sk_action::SK_PASS
}

/// Ok: redirected. Err: to be passed.
#[inline(always)]
fn decide(ctx: &SkBuffContext, slot: &Slot, index: u32, len: u32) -> Result<(), Reason> {
    let gate = Gate::read(slot);
    if gate.armed == Armed::Off as u64 {
        return Err(Reason::Unarmed);
    }
    in_sequence(ctx, slot, len)?;
    gate.open()?;
    let config = CONFIG.get(0).ok_or(Reason::Unreadable)?;
    if config.generation.get() & 1 == 1 {
        return Err(Reason::Paused);
    }
    if config.lagging.get() != 0 {
        return Err(Reason::Lagging);
    }
    let socket = load::socket(ctx).ok_or(Reason::Unreadable)?;
    if !slot.is_delivered(socket.write_seq().ok_or(Reason::Unreadable)?) {
        return Err(Reason::Undelivered);
    }
    if socket.is_short_of_memory() {
        return Err(Reason::MemoryShort);
    }
    let (size, queued) = socket.send_buffer().ok_or(Reason::Unreadable)?;
    if !gate::has_room(size, queued) {
        return Err(Reason::NoRoom);
    }
    let scratch = SCRATCH.get_ptr_mut(index).ok_or(Reason::Unreadable)?;
    // SAFETY: this client's own memory, under its socket's lock.
    let scratch = unsafe { &mut *scratch };
    load::head(ctx, len, &mut scratch.head).ok_or(Reason::Unreadable)?;
    let tail = if len > HEAD_BYTES as u32 { load::tail(ctx, len).ok_or(Reason::Unreadable)? } else { [0; 2] };
    let number = classify(&config.table, slot, scratch, len, tail)?;
    slot.route.ask(number, scratch.look.key_len.get(), load::now());
    let verdict = DATASTORES.redirect_skb(ctx, index, BPF_F_INGRESS.into());
    if verdict != i64::from(sk_action::SK_PASS) {
        return Err(Reason::DatastoreAway);
    }
    slot.route.routed.add(u64::from(len));
    slot.route.sent.add(1);
    count::asked(number, u64::from(len));
    Ok(())
}

#[inline(always)]
pub fn flow(cookie: u64) -> Option<(u32, &'static Slot)> {
    // SAFETY: the value is one word; it is not freed while a program runs.
    let index = *unsafe { FLOWS.get(&cookie) }?;
    Some((index, SLOTS.get(index)?))
}

/// The kernel hands over whole segments, even if the head of one was delivered before (a retransmission that overlaps).
/// The program removes that head, and passes the rest. If that fails, the daemon would read what the client did not write,
/// so the flow is marked as broken, and nothing of it is ever routed again.
#[inline(always)]
fn in_sequence(ctx: &SkBuffContext, slot: &Slot, len: u32) -> Result<(), Reason> {
    if slot.route.broken.get() != 0 {
        return Err(Reason::Overlap);
    }
    let seq = load::sequence(ctx).ok_or(Reason::Unreadable)?;
    let repeated = slot.route.next_seq(slot.daemon.base_seq.get()).wrapping_sub(seq);
    if repeated == 0 {
        return Ok(());
    }
    if repeated < len && repeated <= TRIM_BYTES_MAX && trim_to(ctx, len - repeated) {
        slot.route.trimmed.set(1);
        return Err(Reason::Trimmed);
    }
    slot.route.broken_at.set(slot.route.passed.get());
    slot.route.broken.set(1);
    Err(Reason::Overlap)
}

/// Removes bytes from the head of the segment until `len` are left. Returns false if it could not remove all of them.
#[inline(always)]
fn trim_to(ctx: &SkBuffContext, len: u32) -> bool {
    /// The most that `bpf_skb_adjust_room` removes in one call.
    const STEP_BYTES: u32 = 0xfff;
    const STEPS_MAX: u32 = TRIM_BYTES_MAX.div_ceil(STEP_BYTES);
    for _ in 0..STEPS_MAX {
        let step = load::current_len(ctx).wrapping_sub(len).min(STEP_BYTES);
        if step == 0 || ctx.adjust_room(-(step as i32), 0, 0).is_err() {
            break;
        }
    }
    load::current_len(ctx) == len
}

/// Returns the `CommandRow::number` of the request in the working memory, if this node's datastore may answer it alone, and the
/// client may send it.
#[inline(always)]
pub fn classify(table: &Table, slot: &Slot, scratch: &Scratch, len: u32, tail: [u8; 2]) -> Result<u32, Reason> {
    let number = eligible(look(table, scratch, len, tail)?, scratch)?;
    owned(table, scratch)?;
    let (key_at, key_len) = (scratch.look.key_at.get(), scratch.look.key_len.get());
    match slot.permit.allows(number, key_len, |at| byte(&scratch.head, key_at + at as u32)) {
        true => Ok(number),
        false => Err(Reason::NotPermitted),
    }
}

#[inline(always)]
fn look(table: &Table, scratch: &Scratch, len: u32, tail: [u8; 2]) -> Result<Name, Reason> {
    let head = Head::new(&scratch.head, len, tail, &scratch.look);
    match if table.protocol == 0 { head.resp() } else { head.memcache() } {
        Peek::Sure(name) => Ok(name),
        Peek::Incomplete => Err(Reason::Incomplete),
        Peek::Unsure(reason) => Err(reason),
    }
}

#[inline(always)]
fn eligible(name: Name, scratch: &Scratch) -> Result<u32, Reason> {
    // SAFETY: rows change only while the generation is odd, and they are three words.
    let row = unsafe { COMMANDS.get(&name) }.ok_or(Reason::NotEligible)?;
    let args = scratch.look.args.get();
    if args < row.args_min || args > row.args_max { Err(Reason::Arguments) } else { Ok(row.number) }
}

#[inline(always)]
fn owned(table: &Table, scratch: &Scratch) -> Result<(), Reason> {
    if table.hash == 0 {
        return Ok(());
    }
    let Scratch { head, look, place, token, .. } = scratch;
    let mut key = Window::new(head, look.key_at.get(), look.key_len.get(), place).ok_or(Reason::TooLong)?;
    if table.tag_open != 0 {
        let (at, len) = token::tagged(key, table.tag_open as u8, table.tag_close as u8);
        key = key.part(at, len);
    }
    let Token(hashed) = hash(table.hash, key).ok_or(Reason::NotEligible)?;
    let token = token.through(hashed);
    for index in 0..RANGES_MAX {
        if index >= table.ranges as usize {
            break;
        }
        let range = &table.range[index];
        if range.first <= token && token <= range.last {
            return Ok(());
        }
    }
    Err(Reason::NotOwner)
}

#[inline(always)]
fn hash(number: u32, key: Window<'_, HEAD_BYTES>) -> Option<Token> {
    const MURMUR: u32 = KernelHash::Murmur as u32;
    const MURMUR3: u32 = KernelHash::Murmur3 as u32;
    const FNV1_32: u32 = KernelHash::Fnv132 as u32;
    const FNV1A_32: u32 = KernelHash::Fnv1a32 as u32;
    const FNV1_64: u32 = KernelHash::Fnv164 as u32;
    const FNV1A_64: u32 = KernelHash::Fnv1a64 as u32;
    const CRC32: u32 = KernelHash::Crc32 as u32;
    const CRC32A: u32 = KernelHash::Crc32a as u32;
    const JENKINS: u32 = KernelHash::Jenkins as u32;
    const REDIS_CLUSTER: u32 = KernelHash::RedisCluster as u32;
    Some(match number {
        MURMUR => token::murmur(key),
        MURMUR3 => token::murmur3(key),
        FNV1_32 => token::fnv1_32(key),
        FNV1A_32 => token::fnv1a_32(key),
        FNV1_64 => token::fnv1_64(key),
        FNV1A_64 => token::fnv1a_64(key),
        CRC32 => token::crc32(key),
        CRC32A => token::crc32a(key),
        JENKINS => token::jenkins(key),
        REDIS_CLUSTER => token::redis_cluster(key),
        _ => return None,
    })
}
