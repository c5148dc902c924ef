//! Buffers for received data and data to send. They are borrowed from a pool and returned when empty, so that an idle
//! connection has none.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use dynomite_base::Moment;

/// Unused buffers of one worker. All their bytes are initialized.
#[derive(Debug, Default)]
pub struct Pool {
    buffers: Vec<Vec<u8>>,
    /// The total size of the buffers.
    held: usize,
    surplus: SurplusBuffers,
}

/// Buffers that have grown and exceed the limits of the pool. They are kept while outboxes need them: with deep pipelines of
/// 16 KB values, the page faults of new buffers took more than half of a worker's time.
#[derive(Debug, Default)]
struct SurplusBuffers {
    buffers: Vec<Vec<u8>>,
    /// The total size of the buffers.
    held: usize,
    /// So many of the first buffers were not lent since `trimmed_at`.
    unused: usize,
    trimmed_at: Moment,
}

/// Initial size of a buffer.
const LENT_BYTES: usize = 16 << 10;
/// A larger buffer is surplus. This holds the replies to a thousand small requests of a peer.
const KEPT_BYTES: usize = 256 << 10;
/// Maximum size of the pool: usually enough for all connections that are busy in one wake-up.
const HELD_BYTES: usize = 2 << 20;
/// Maximum size of all surplus buffers: enough for a thousand values of 16 KB in buffers that are half full.
const SURPLUS_BYTES: usize = 32 << 20;
/// A surplus buffer is freed if it was not lent for so long.
const SURPLUS_UNUSED: Duration = Duration::from_secs(1);

impl SurplusBuffers {
    fn lend(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let buffer = self.buffers.pop_if(|buffer| buffer.capacity() >= bytes)?;
        self.held -= buffer.capacity();
        self.unused = self.unused.min(self.buffers.len());
        Some(buffer)
    }

    fn take_back(&mut self, buffer: Vec<u8>) {
        if buffer.capacity() > LENT_BYTES && self.held + buffer.capacity() <= SURPLUS_BYTES {
            self.held += buffer.capacity();
            self.buffers.push(buffer);
        }
    }
}

impl Pool {
    /// Frees the surplus buffers that are no longer used.
    pub fn trim(&mut self, now: Moment) {
        let surplus = &mut self.surplus;
        if now.since(surplus.trimmed_at) >= SURPLUS_UNUSED {
            surplus.held -= surplus.buffers.drain(..surplus.unused).map(|buffer| buffer.capacity()).sum::<usize>();
            (surplus.unused, surplus.trimmed_at) = (surplus.buffers.len(), now);
            dynomite_base::heap::let_shrink();
        }
    }

    fn lend(&mut self) -> Vec<u8> {
        match self.buffers.pop() {
            Some(buffer) => {
                self.held -= buffer.capacity();
                buffer
            }
            None => vec![0; LENT_BYTES],
        }
    }

    fn take_back(&mut self, buffer: Vec<u8>) {
        if (1..=KEPT_BYTES).contains(&buffer.capacity()) && self.held < HELD_BYTES {
            self.held += buffer.capacity();
            self.buffers.push(buffer);
        } else {
            self.surplus.take_back(buffer);
        }
    }
}

/// Received data that was not processed yet.
#[derive(Debug, Default)]
pub struct Inbox {
    /// Initialized space. The data is in `start..end`.
    space: Vec<u8>,
    start: usize,
    end: usize,
}

impl Inbox {
    pub fn bytes(&self) -> &[u8] {
        &self.space[self.start..self.end]
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the memory in use.
    pub(crate) fn held(&self) -> usize {
        self.space.len()
    }

    pub(crate) fn with_space(bytes: usize) -> Inbox {
        Inbox { space: vec![0; bytes], start: 0, end: 0 }
    }

    /// Makes room for `need` bytes in one piece, and some more.
    pub fn make_room(&mut self, need: usize, pool: &mut Pool) {
        if self.space.is_empty() {
            self.space = pool.lend();
        }
        let free_behind = self.space.len() - self.end;
        if free_behind >= LENT_BYTES / 4 && self.space.len() - self.start >= need {
            return;
        }
        if self.start > 0 {
            self.space.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let wanted = need.max(self.end + LENT_BYTES / 4);
        if self.space.len() < wanted {
            // The announced data may never arrive, so the space grows at most fourfold ahead of the received data.
            let step = (self.end * 4).max(LENT_BYTES);
            self.space.resize(wanted.min(step).max(self.end + LENT_BYTES / 4), 0);
        }
    }

    /// Reads once. Returns the number of bytes and whether the buffer was filled, in which case there may be more.
    pub fn read_from(&mut self, source: &mut impl Read) -> io::Result<(usize, bool)> {
        let room = &mut self.space[self.end..];
        let count = read_once(source, room)?;
        let filled = count == room.len();
        self.end += count;
        Ok((count, filled))
    }

    pub fn push(&mut self, bytes: &[u8], pool: &mut Pool) {
        if self.space.is_empty() {
            self.space = pool.lend();
        }
        if self.space.len() - self.end < bytes.len() {
            self.space.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            let wanted = self.end + bytes.len();
            if self.space.len() < wanted {
                self.space.resize(wanted, 0);
            }
        }
        self.space[self.end..self.end + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    /// Puts bytes before all others.
    pub fn push_front(&mut self, bytes: &[u8], pool: &mut Pool) {
        let behind = self.bytes().to_vec();
        self.clear();
        self.push(bytes, pool);
        self.push(&behind, pool);
    }

    pub fn advance(&mut self, count: usize) {
        self.start += count;
        debug_assert!(self.start <= self.end);
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Returns the buffer to the pool if it is empty.
    pub fn settle(&mut self, pool: &mut Pool) {
        if self.is_empty() && !self.space.is_empty() {
            let space = std::mem::take(&mut self.space);
            // No inbox borrows a surplus buffer, so those of large requests would only pile up.
            if space.capacity() <= KEPT_BYTES {
                pool.take_back(space);
            }
        }
    }

    /// For inboxes that keep their buffer: frees the space that a large frame needed.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        if self.is_empty() && self.space.len() > bytes {
            self.space = vec![0; bytes];
        }
    }

    pub fn clear(&mut self) {
        (self.start, self.end) = (0, 0);
    }

    /// Drops the newest bytes.
    pub fn drop_newest(&mut self, count: usize) {
        self.end -= count.min(self.len());
    }
}

/// Reads once, and retries after an interruption. `WouldBlock` is returned as an error.
pub fn read_once(source: &mut impl Read, room: &mut [u8]) -> io::Result<usize> {
    loop {
        match source.read(room) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Smaller data is copied to the buffer, so that everything of this wake-up is sent together.
const WRITE_NOW_BYTES: usize = 48 << 10;

/// Data to send.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The data is in `start..end`.
    space: Vec<u8>,
    start: usize,
    end: usize,
    /// A buffer up to this size is kept when everything is sent.
    keeps: usize,
    /// Number of bytes sent since `take_written`.
    written: u64,
}

impl Outbox {
    /// For connections that are few and busy.
    pub fn keeping(keeps: usize) -> Outbox {
        Outbox { keeps, ..Outbox::default() }
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns the memory in use. Sent bytes keep theirs until the buffer is empty or full.
    pub(crate) fn held(&self) -> usize {
        self.end
    }

    /// Data to send.
    pub fn bytes(&self) -> &[u8] {
        &self.space[self.start..self.end]
    }

    #[inline]
    pub fn push(&mut self, bytes: &[u8], pool: &mut Pool) {
        let end = self.end + bytes.len();
        let Some(room) = self.space.get_mut(self.end..end) else { return self.grow_and_push(bytes, pool) };
        room.copy_from_slice(bytes);
        self.end = end;
    }

    #[inline(never)]
    fn grow_and_push(&mut self, bytes: &[u8], pool: &mut Pool) {
        if self.space.capacity() - self.end < bytes.len() {
            self.make_room(bytes.len(), pool);
        }
        let (over, beyond) = bytes.split_at(bytes.len().min(self.space.len() - self.end));
        self.space[self.end..self.end + over.len()].copy_from_slice(over);
        self.space.extend_from_slice(beyond);
        self.end += bytes.len();
    }

    /// Queues data. Large data is written to `sink` directly if nothing is queued before it, which avoids a copy.
    #[inline(always)]
    pub(crate) fn write_or_push(&mut self, bytes: &[u8], sink: Option<&mut impl Write>, pool: &mut Pool) {
        let mut rest = bytes;
        if let Some(sink) = sink
            && self.is_empty()
            && bytes.len() >= WRITE_NOW_BYTES
        {
            let count = write_now(sink, bytes);
            self.written += count as u64;
            rest = &bytes[count..];
        }
        if !rest.is_empty() {
            self.push(rest, pool);
        }
    }

    #[cold]
    fn make_room(&mut self, more: usize, pool: &mut Pool) {
        if self.space.is_empty() {
            self.space = pool.lend();
        } else if self.start > 0 {
            self.space.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.space.capacity() < self.end + more
            && let Some(mut larger) = pool.surplus.lend(self.end + more)
        {
            larger.resize(larger.len().max(self.end), 0);
            larger[..self.end].copy_from_slice(self.bytes());
            pool.take_back(std::mem::replace(&mut self.space, larger));
        }
    }

    /// Writes as much as possible. Returns `Ok(true)` if everything was written.
    pub fn flush(&mut self, sink: &mut impl Write, pool: &mut Pool) -> io::Result<bool> {
        self.flush_part(usize::MAX, sink, pool)
    }

    /// The same for the first `limit` bytes.
    pub(crate) fn flush_part(&mut self, limit: usize, sink: &mut impl Write, pool: &mut Pool) -> io::Result<bool> {
        let end = self.end.min(self.start.saturating_add(limit));
        while self.start < end {
            match sink.write(&self.space[self.start..end]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.start += count;
                    self.written += count as u64;
                    // After a partial write the socket is full, so there is no point in trying again.
                    if self.start < end {
                        return Ok(false);
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        if self.start == self.end {
            self.clear(pool);
        }
        Ok(true)
    }

    /// Returns the number of bytes sent since the last call.
    pub(crate) fn take_written(&mut self) -> u64 {
        std::mem::take(&mut self.written)
    }

    pub fn clear(&mut self, pool: &mut Pool) {
        (self.start, self.end) = (0, 0);
        if self.space.capacity() > self.keeps {
            pool.take_back(std::mem::take(&mut self.space));
        }
    }
}

/// Writes as much of `bytes` as the socket accepts, and returns the length. Errors are reported by the next flush.
pub fn write_now(sink: &mut impl Write, bytes: &[u8]) -> usize {
    loop {
        match sink.write(bytes) {
            Ok(count) => return count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => return 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts only this many bytes per write.
    struct Narrow(Vec<u8>, usize);

    impl Write for Narrow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(self.1);
            self.0.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn grown_buffers_are_kept_while_they_are_used() {
        let (mut pool, mut now) = (Pool::default(), Moment(0));
        let mut send = |clients: usize, fill: u8| {
            let data: Vec<u8> = (0..20).flat_map(|number| [fill + number; LENT_BYTES]).collect();
            let mut outboxes: Vec<Outbox> = (0..clients).map(|_| Outbox::default()).collect();
            for outbox in &mut outboxes {
                data.chunks(10_000).for_each(|chunk| outbox.push(chunk, &mut pool));
                assert!(outbox.bytes() == data);
            }
            outboxes.iter_mut().for_each(|outbox| outbox.clear(&mut pool));
            now = now + SURPLUS_UNUSED;
            pool.trim(now);
            pool.surplus.held
        };
        let one = send(1, 0);
        assert!(one > KEPT_BYTES);
        assert_eq!([send(3, 1), send(3, 2), send(1, 3), send(0, 4)], [3 * one, 3 * one, one, 0]);
        assert!(send(100, 5) <= SURPLUS_BYTES);
    }

    #[test]
    fn partial_writes_keep_the_order_of_bytes() {
        let mut pool = Pool::default();
        for keeps in [0, 64 << 10] {
            let (mut outbox, mut pushed, mut sink) = (Outbox::keeping(keeps), Vec::new(), Narrow(Vec::new(), 0));
            for turn in 0..50usize {
                let bytes: Vec<u8> = (0..turn * 997 % 40_000).map(|at| (at * 31 + turn) as u8).collect();
                outbox.push(&bytes, &mut pool);
                pushed.extend_from_slice(&bytes);
                sink.1 = turn * 7_919 % 50_000 + 1;
                let all = outbox.flush(&mut sink, &mut pool).unwrap();
                assert_eq!(all, outbox.is_empty());
                assert_eq!(sink.0.len() + outbox.len(), pushed.len());
            }
            sink.1 = usize::MAX;
            assert!(outbox.flush(&mut sink, &mut pool).unwrap());
            assert!(sink.0 == pushed);
            assert_eq!(outbox.take_written(), pushed.len() as u64);
        }
        assert!(pool.held <= HELD_BYTES + KEPT_BYTES);
        assert_eq!(pool.held, pool.buffers.iter().map(Vec::capacity).sum::<usize>());
    }
}
