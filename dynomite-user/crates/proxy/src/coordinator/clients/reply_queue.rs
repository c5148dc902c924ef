//! The replies of each client in the order of its requests.
//! Owns: a queue for every client. Knows nothing of: owners, votes, sockets.

use std::collections::VecDeque;

use dynomite_base::Stats;
use dynomite_common::token::Token;
use dynomite_protocol::Request;
use dynomite_protocol::resp::session::Mute;

use crate::coordinator::clients::request_info::RequestInfo;
use crate::coordinator::clients::window::Window;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::in_flight::Ticket;

/// A position in a client's reply queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyPosition {
    pub client: ClientId,
    number: u64,
}

impl ReplyPosition {
    pub(crate) fn later(self, by: u8) -> ReplyPosition {
        ReplyPosition { number: self.number + u64::from(by), ..self }
    }
}

#[derive(Debug)]
struct QueuedReply {
    /// Of the request's key; `None`: it has none, or several.
    token: Option<Token>,
    state: ReplyState,
    info: RequestInfo,
}

#[derive(Debug)]
enum ReplyState {
    Waiting(Option<Ticket>),
    /// Like `Waiting`, but the client does not want the reply.
    Muted(Option<Ticket>),
    Ready(Vec<u8>),
}

/// The replies of one client, in the order of its requests.
#[derive(Debug, Default)]
pub struct ReplyQueue {
    /// Number of the first slot.
    head: u64,
    slots: VecDeque<QueuedReply>,
    /// Close the connection after the last slot.
    closing: bool,
    /// Messages that follow the replies before these positions.
    pushes: VecDeque<(u64, Vec<u8>)>,
    pub mute: Mute,
    pub(crate) window: Window,
    /// The request that gets the next position.
    pub next: RequestInfo,
}

/// Number of slots that an empty queue may keep allocated.
const SLOTS_KEPT: usize = 64;

impl ReplyQueue {
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Returns true if the next requests get their replies.
    pub(crate) fn is_open(&self) -> bool {
        !self.closing && self.mute == Mute::Nothing
    }

    /// Reserves a position for each request of a series, and returns the first one.
    pub(crate) fn take_all(&mut self, client: ClientId, requests: &[(Request<'_>, Option<Token>)]) -> ReplyPosition {
        let number = self.end();
        self.slots.extend(requests.iter().map(|(request, token)| {
            self.next.set(request, 0);
            QueuedReply { token: *token, state: ReplyState::Waiting(None), info: self.next }
        }));
        ReplyPosition { client, number }
    }

    /// Reserves the next position. `ticket` will complete it.
    pub fn take(&mut self, client: ClientId) -> ReplyPosition {
        self.take_for(client, None)
    }

    /// The same for a request that is for this key alone.
    pub(crate) fn take_for(&mut self, client: ClientId, token: Option<Token>) -> ReplyPosition {
        let number = self.end();
        let state = match self.mute {
            Mute::Nothing => ReplyState::Waiting(None),
            Mute::Next | Mute::Everything => ReplyState::Muted(None),
        };
        self.slots.push_back(QueuedReply { token, state, info: self.next });
        if self.mute == Mute::Next {
            self.mute = Mute::Nothing;
        }
        ReplyPosition { client, number }
    }

    /// Reserves a position whose reply the client does not get.
    pub(crate) fn take_silent(&mut self, client: ClientId) -> ReplyPosition {
        self.slots.push_back(QueuedReply { token: None, state: ReplyState::Muted(None), info: self.next });
        ReplyPosition { client, number: self.end() - 1 }
    }

    /// Returns the number of the next position.
    pub(crate) fn end(&self) -> u64 {
        self.head + self.slots.len() as u64
    }

    /// Returns the newest position, unless it has its reply.
    pub(crate) fn last_unanswered(&self, client: ClientId) -> Option<ReplyPosition> {
        let is_ready = matches!(self.slots.back()?.state, ReplyState::Ready(_));
        (!is_ready).then(|| ReplyPosition { client, number: self.end() - 1 })
    }

    /// Sends a message that is no reply, as soon as the replies before the position `end` are sent.
    pub(crate) fn push_behind(&mut self, end: u64, client: ClientId, message: Vec<u8>, effects: &mut impl Effects) {
        if self.head >= end.min(self.end()) {
            return effects.push(client, &message);
        }
        let at = self.pushes.partition_point(|(other, _)| *other <= end);
        self.pushes.insert(at, (end, message));
    }

    /// Frees the newest position, because its request will take another one.
    pub(crate) fn give_up_last(&mut self) {
        let was_muted = matches!(self.slots.pop_back(), Some(QueuedReply { state: ReplyState::Muted(_), .. }));
        if was_muted && self.mute == Mute::Nothing {
            self.mute = Mute::Next;
        }
    }

    pub fn info(&mut self, position: ReplyPosition) -> Option<&RequestInfo> {
        self.slot_mut(position).map(|slot| &slot.info)
    }

    /// Are all requests behind this one for other keys?
    pub(crate) fn is_apart(&self, position: ReplyPosition) -> bool {
        let Some(at) = position.number.checked_sub(self.head) else { return false };
        let mut from_here = self.slots.iter().skip(at as usize).map(|slot| slot.token);
        let Some(own) = from_here.next() else { return false };
        from_here.all(|token| own.is_some() && token.is_some() && token != own)
    }

    pub(crate) fn set_ticket(&mut self, position: ReplyPosition, ticket: Ticket) {
        if let Some(QueuedReply { state: ReplyState::Waiting(slot) | ReplyState::Muted(slot), .. }) =
            self.slot_mut(position)
        {
            *slot = Some(ticket);
        }
    }

    pub(crate) fn set_tickets(&mut self, first: ReplyPosition, positions: impl Iterator<Item = u8>, ticket: Ticket) {
        // The first requests are answered already if their owner is down.
        for at in positions {
            if let ReplyState::Waiting(slot) = &mut self.slots[(first.later(at).number - self.head) as usize].state {
                *slot = Some(ticket);
            }
        }
    }

    /// Returns true if the client gets this reply next, and no message waits for any reply.
    pub(crate) fn is_next(&self, position: ReplyPosition) -> bool {
        position.number == self.head && self.pushes.is_empty()
    }

    /// Sends and counts the next replies of a series. The reply behind them must be outstanding.
    pub(crate) fn settle_run(
        &mut self,
        client: ClientId,
        frames: &[&[u8]],
        micros: u64,
        stats: &Stats,
        effects: &mut impl Effects,
    ) {
        RequestInfo::all_answered(self.slots.iter().map(|slot| &slot.info), frames, client, micros, stats, effects);
        self.window.on_replies(frames.len(), frames.iter().map(|frame| frame.len()).sum());
        effects.all_to_client(client, frames);
        self.slots.drain(..frames.len());
        self.head += frames.len() as u64;
    }

    /// Delivers the reply at this position even if the client does not want replies. For confirmations of subscriptions.
    pub(crate) fn unmute(&mut self, position: ReplyPosition) {
        if let Some(slot) = self.slot_mut(position)
            && let ReplyState::Muted(ticket) = slot.state
        {
            slot.state = ReplyState::Waiting(ticket);
        }
    }

    /// Returns the ticket of the first position.
    pub(crate) fn next_ticket(&self) -> Option<Ticket> {
        match &self.slots.front()?.state {
            ReplyState::Waiting(ticket) | ReplyState::Muted(ticket) => *ticket,
            ReplyState::Ready(_) => None,
        }
    }

    /// Sends `reply` if it is the next one, and all completed replies after it. Otherwise stores it.
    pub fn settle(
        &mut self,
        position: ReplyPosition,
        reply: &[u8],
        buffers: &mut BufferPool,
        effects: &mut impl Effects,
    ) {
        self.window.on_replies(1, reply.len());
        let is_next = position.number == self.head;
        let Some(slot) = self.slot_mut(position) else { return };
        let reply = if matches!(slot.state, ReplyState::Muted(_)) { b"" } else { reply };
        if !is_next {
            slot.state = ReplyState::Ready(buffers.copy_of(reply));
            return;
        }
        effects.to_client(position.client, reply);
        self.pop(position.client, effects);
        while let Some(QueuedReply { state: ReplyState::Ready(reply), .. }) = self.slots.front_mut() {
            let reply = std::mem::take(reply);
            effects.to_client(position.client, &reply);
            buffers.keep(reply);
            self.pop(position.client, effects);
        }
        if self.slots.is_empty() && self.closing {
            effects.close(position.client);
        }
    }

    /// No more requests will follow. Closes the connection when all are answered.
    pub fn close(&mut self, client: ClientId, effects: &mut impl Effects) {
        self.closing = true;
        if self.slots.is_empty() {
            effects.close(client);
        }
    }

    /// Returns the tickets of a client that has disconnected.
    pub fn abandon(&mut self) -> impl Iterator<Item = Ticket> + '_ {
        self.slots.drain(..).filter_map(|slot| match slot.state {
            ReplyState::Waiting(ticket) | ReplyState::Muted(ticket) => ticket,
            ReplyState::Ready(_) => None,
        })
    }

    fn slot_mut(&mut self, position: ReplyPosition) -> Option<&mut QueuedReply> {
        self.slots.get_mut(usize::try_from(position.number.checked_sub(self.head)?).ok()?)
    }

    #[inline(always)]
    fn pop(&mut self, client: ClientId, effects: &mut impl Effects) {
        self.slots.pop_front();
        self.head += 1;
        while self.pushes.front().is_some_and(|(end, _)| *end <= self.head) {
            self.pushes.pop_front().into_iter().for_each(|(_, message)| effects.push(client, &message));
        }
        if self.slots.is_empty() && self.slots.capacity() > SLOTS_KEPT {
            self.slots = VecDeque::new();
        }
    }
}

/// Reusable buffers for requests to several replicas, their replies, and replies that arrive out of order.
#[derive(Debug, Default)]
pub struct BufferPool {
    buffers: Vec<Vec<u8>>,
    /// Their capacity.
    bytes: usize,
}

/// A quorum read holds two buffers, and clients with pipelines have a thousand reads in progress.
const POOLED_BUFFERS_MAX: usize = 4096;
const POOL_BYTES_MAX: usize = 2 << 20;
const POOLED_BYTES_MAX: usize = 16 << 10;

impl BufferPool {
    pub fn empty(&mut self) -> Vec<u8> {
        let buffer = self.buffers.pop().unwrap_or_default();
        self.bytes -= buffer.capacity();
        buffer
    }

    pub(crate) fn copy_of(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut buffer = self.empty();
        buffer.extend_from_slice(bytes);
        buffer
    }

    pub fn keep(&mut self, mut buffer: Vec<u8>) {
        let fits = buffer.capacity() <= POOLED_BYTES_MAX.min(POOL_BYTES_MAX - self.bytes);
        if fits && self.buffers.len() < POOLED_BUFFERS_MAX {
            self.bytes += buffer.capacity();
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}
