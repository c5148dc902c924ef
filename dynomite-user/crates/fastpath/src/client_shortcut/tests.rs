//! The rules of `dynomite_common::client_pair` under random schedules of a writer and an edge-triggered reader.

use std::collections::VecDeque;
use std::ops::Range;

use dynomite_common::client_pair::{ClientPair, REPLY_BYTES_MAX, REQUEST_BYTES_MAX, Reader, Receiver, Sender};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    IgnoresUnreadTcp,
    ReadsOnce,
    /// The daemon compares `hidden` with its value after the last short read.
    ReadsAgainOnce,
    DoesNotWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Reordered,
    Stalled,
    Unbounded,
}

/// The receiving end. Bytes are their positions in the stream.
#[derive(Default)]
struct Socket {
    queue: VecDeque<Range<u64>>,
    tcp: VecDeque<Range<u64>>,
    /// Sent over TCP, and not here yet.
    in_transit: VecDeque<Range<u64>>,
    has_event: bool,
    written: u64,
    read: u64,
}

impl Socket {
    fn state(&self, bug: Bug) -> Receiver {
        Receiver {
            has_read_tcp: self.tcp.is_empty() && self.in_transit.is_empty() || bug == Bug::IgnoresUnreadTcp,
            is_queue_empty: self.queue.is_empty(),
            is_short_of_memory: false,
        }
    }

    fn write(&mut self, sender: &Sender, size: u64, skips_tcp: bool) {
        let bytes = self.written..self.written + size;
        self.written += size;
        if skips_tcp {
            sender.on_redirected(size);
            self.queue.push_back(bytes);
            self.has_event = true;
        } else {
            sender.on_passed();
            self.in_transit.push_back(bytes);
        }
    }

    fn arrive(&mut self) {
        self.has_event |= !self.in_transit.is_empty();
        self.tcp.extend(self.in_transit.pop_front());
    }

    fn read(&mut self, room: u64) -> Result<u64, Failure> {
        let source = if self.queue.is_empty() { &mut self.tcp } else { &mut self.queue };
        let mut count = 0;
        while let Some(bytes) = source.front_mut().filter(|_| count < room) {
            if bytes.start != self.read + count {
                return Err(Failure::Reordered);
            }
            let taken = (bytes.end - bytes.start).min(room - count);
            (bytes.start, count) = (bytes.start + taken, count + taken);
            if bytes.is_empty() {
                source.pop_front();
            }
        }
        self.read += count;
        Ok(count)
    }
}

/// Runs one direction: that of requests, or that of replies.
fn run(seed: u64, is_requests: bool, bug: Bug) -> Result<(), Failure> {
    let mut state = seed;
    let mut below = |limit: u64| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (state >> 33) % limit
    };
    let (pair, mut socket, mut reader) = (ClientPair::default(), Socket::default(), Reader::default());
    pair.client.is_open.set(1);
    let bytes_max = if is_requests { REQUEST_BYTES_MAX } else { REPLY_BYTES_MAX };
    let (mut writes, mut is_readable, mut hidden) = (1 + below(8), false, 0);
    // Between a read and the look at the slot: whether the read has filled the buffer.
    let mut last_read = None;
    while writes > 0 || is_readable || socket.has_event || last_read.is_some() || !socket.in_transit.is_empty() {
        match below(5) {
            0 | 1 if writes > 0 => {
                let size = 1 + below(bytes_max * 5 / 4);
                let skips_tcp = if is_requests {
                    pair.admits_requests(size, socket.state(bug))
                } else {
                    let has_room = pair.has_room(size);
                    if !has_room && !socket.queue.is_empty() && bug != Bug::DoesNotWait {
                        continue;
                    }
                    pair.node.is_open.set(has_room.into());
                    pair.admits_replies(socket.state(bug))
                };
                socket.write(if is_requests { &pair.client } else { &pair.node }, size, skips_tcp);
                writes -= 1;
            }
            2 => socket.arrive(),
            3 if last_read.is_none() => is_readable |= std::mem::take(&mut socket.has_event),
            4 => match last_read.take() {
                Some(has_filled) if !is_requests || bug == Bug::ReadsOnce => is_readable = has_filled,
                Some(has_filled) if bug == Bug::ReadsAgainOnce => {
                    let now = pair.client.hidden.get();
                    is_readable = has_filled || std::mem::replace(&mut hidden, now) != now;
                }
                Some(has_filled) => is_readable = reader.on_read(&pair.client, has_filled),
                None if is_readable => {
                    let room = 1 + below(2 * bytes_max);
                    let count = socket.read(room)?;
                    (is_readable, last_read) = (false, (count > 0).then_some(count == room));
                }
                None => {}
            },
            _ => {}
        }
        if socket.queue.iter().map(|bytes| bytes.end - bytes.start).sum::<u64>() > bytes_max {
            return Err(Failure::Unbounded);
        }
    }
    if socket.read == socket.written { Ok(()) } else { Err(Failure::Stalled) }
}

fn first_failure(is_requests: bool, bug: Bug) -> Option<Failure> {
    (0..50_000).find_map(|seed| run(seed, is_requests, bug).err())
}

#[test]
fn all_bytes_are_read_in_order() {
    assert_eq!([true, false].map(|is_requests| first_failure(is_requests, Bug::None)), [None, None]);
}

#[test]
fn planted_bugs_are_found() {
    for (is_requests, bug, failure) in [
        (true, Bug::IgnoresUnreadTcp, Failure::Reordered),
        (false, Bug::IgnoresUnreadTcp, Failure::Reordered),
        (true, Bug::ReadsOnce, Failure::Stalled),
        (true, Bug::ReadsAgainOnce, Failure::Stalled),
        (false, Bug::DoesNotWait, Failure::Stalled),
    ] {
        assert_eq!(first_failure(is_requests, bug), Some(failure), "{bug:?}");
    }
}
