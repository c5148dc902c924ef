//! A part of `local_request`: what a local client that is not adopted and the daemon write to each other → straight to the other end.
//! The rules of order are in `dynomite_common::client_pair`.
//! Owns: its part of the slot's two `Sender`s.

use aya_ebpf::bindings::{BPF_F_INGRESS, sk_action};
use aya_ebpf::programs::SkMsgContext;
use dynomite_common::client_pair::{ClientMode, ClientPair, Receiver, Sender};
use dynomite_common::local::Queue;
use dynomite_common::reason::Reason;

use crate::load::KernelSocket;
use crate::maps::{CLIENT_PAIR_ENDS, CLIENT_PAIRS, LOCAL_CONFIG, LOCAL_ENDS};

/// `None`: over TCP.
#[inline(always)]
pub fn carry(ctx: &SkMsgContext, socket: KernelSocket, cookie: u64) -> Option<Reason> {
    // SAFETY: the value is one word; it is not freed while a program runs.
    let end = *unsafe { CLIENT_PAIR_ENDS.get(&cookie) }?;
    let pair = CLIENT_PAIRS.get(end / 2)?;
    if end & 1 == 1 { replies(ctx, socket, pair) } else { requests(ctx, socket, pair) }
}

#[inline(always)]
fn requests(ctx: &SkMsgContext, socket: KernelSocket, pair: &ClientPair) -> Option<Reason> {
    let mode = if socket.is_blocking() {
        ClientMode::Blocking
    } else if LOCAL_CONFIG.get(0)?.replies.get() != 0 && socket.sees_local_replies() {
        ClientMode::LocalReplies
    } else {
        ClientMode::TcpReplies
    };
    pair.client.socket.set(socket.address());
    pair.client.mode.set(mode as u64);
    // The daemon clears `is_open`, and then looks whether this is 0.
    pair.client.running.add(1);
    let is_admitted = pair.admits_requests(ctx.size().into(), receiver(socket, &pair.node))
        && mode != ClientMode::Blocking
        && socket.is_established();
    let is_redirected = send(ctx, &pair.client, is_admitted);
    pair.client.running.add(u64::MAX);
    is_redirected.then_some(Reason::LocalToDaemon)
}

#[inline(always)]
fn replies(ctx: &SkMsgContext, socket: KernelSocket, pair: &ClientPair) -> Option<Reason> {
    pair.node.socket.set(socket.address());
    send(ctx, &pair.node, pair.admits_replies(receiver(socket, &pair.client))).then_some(Reason::LocalToClient)
}

/// The other end may have been freed. Then this is meaningless, and the redirection fails.
#[inline(always)]
fn receiver(own: KernelSocket, other: &Sender) -> Receiver {
    let other = KernelSocket::at(other.socket.get());
    let read_seq = other.read_seq();
    Receiver {
        has_read_tcp: read_seq.is_some() && read_seq == own.write_seq(),
        is_queue_empty: other.queue() == Queue::Empty,
        is_short_of_memory: other.is_short_of_memory(),
    }
}

/// Returns true if the message skips TCP.
#[inline(always)]
fn send(ctx: &SkMsgContext, sender: &Sender, is_admitted: bool) -> bool {
    let is_redirected = is_admitted
        && LOCAL_ENDS.redirect_msg(ctx, &mut sender.receiver.get(), BPF_F_INGRESS.into())
            == i64::from(sk_action::SK_PASS);
    if is_redirected {
        sender.on_redirected(ctx.size().into());
    } else {
        sender.on_passed();
    }
    is_redirected
}
