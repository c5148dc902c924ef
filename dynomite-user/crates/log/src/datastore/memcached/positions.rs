//! The one item that holds the markers of all shards. It vanishes with the other items when memcached restarts or is flushed.
//!
//! A round writes it behind the entries of other replicas, and before the calls. So after a round that was cut short, the
//! replica repeats those entries, and knows which keys the calls may have written.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::item::{Fetched, Times};
use crate::base::encoding::write_value;
use crate::model::marker::{ANY_KEY_WRITTEN, WRITTEN};

pub const POSITIONS: &str = "dyn_o_mite:log:positions";
const FORMAT: u8 = 1;
/// A longer list of written keys is stored only by the round that writes them. The second size fits into any item.
const WRITTEN_BYTES_MAX: [usize; 2] = [1 << 10, 128 << 10];
/// The item is padded with zeros to one of these sizes. memcached reserves a megabyte for each slab class that was ever used.
const PADDED_BYTES: [usize; 4] = [1 << 10, 12 << 10, 144 << 10, 480 << 10];
/// Each shard logs a delayed flush by the clock of its own leader. Times that differ by less stand for one flush.
const SAME_FLUSH_MILLIS: u64 = 2000;

#[derive(Default)]
pub struct Positions {
    fields: BTreeMap<Bytes, Bytes>,
    /// The time of the last `flush_all` with a delay that memcached has got.
    flush_at: Option<u64>,
    is_changed: bool,
    /// The token of the item. `None`: memcached has none.
    pub token: Option<u64>,
}

/// Returns the command with which a memcached of a plain cluster begins a log. The argument is a result of `first_marker`.
pub fn first_positions([field, marker]: [Vec<u8>; 2]) -> Vec<u8> {
    let (mut positions, mut command) = (Positions::default(), Vec::new());
    positions.set(&field, &marker);
    positions.write(1, u64::MAX, &mut command);
    command
}

impl Positions {
    /// Reads the reply to a fetch of the item. One of another format counts as empty.
    pub fn of(reply: &[u8]) -> Positions {
        let Some(Fetched { item, .. }) = Fetched::of(reply) else { return Positions::default() };
        let decoded = item.data.strip_prefix(&[FORMAT]).and_then(|data| postcard::from_bytes(data).ok());
        let (fields, flush_at) = decoded.unwrap_or_default();
        Positions { fields, flush_at, is_changed: false, token: Some(item.token) }
    }

    pub fn fields(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.fields
    }

    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub fn set(&mut self, field: &[u8], value: &[u8]) {
        match self.fields.get_mut(field) {
            Some(known) => *known = Bytes::copy_from_slice(value),
            None => _ = self.fields.insert(Bytes::copy_from_slice(field), Bytes::copy_from_slice(value)),
        }
        self.is_changed = true;
    }

    pub fn remove(&mut self, field: &[u8]) {
        self.is_changed |= self.fields.remove(field).is_some();
    }

    pub fn flush_at(&self) -> Option<u64> {
        self.flush_at
    }

    /// Notes a delayed flush. Returns the time for its `flush_all`, unless memcached has had that flush or a later one.
    pub fn schedule_flush(&mut self, at: u64, now: u64, times: Times) -> Option<u64> {
        let is_done = |last: u64| last == at || at.max(last) <= now && at <= last + SAME_FLUSH_MILLIS;
        if self.flush_at.is_some_and(is_done) {
            return None;
        }
        (self.flush_at, self.is_changed) = (Some(at), true);
        Some(times.expiry_of(Some(at), now).unwrap_or(0))
    }

    /// Call it before a round sets any field.
    pub fn begin_round(&mut self) {
        self.shorten_lists(WRITTEN_BYTES_MAX[0]);
    }

    fn shorten_lists(&mut self, bytes_max: usize) {
        let long = self.fields.iter_mut().filter(|(field, keys)| keys.len() > bytes_max && field.starts_with(WRITTEN));
        long.for_each(|(_, keys)| *keys = Bytes::from_static(ANY_KEY_WRITTEN));
    }

    /// Appends the command that stores the item with this token, unless anything else has changed or removed it.
    pub fn write(&mut self, token: u64, item_bytes_max: u64, out: &mut Vec<u8>) {
        self.shorten_lists(WRITTEN_BYTES_MAX[1]);
        let mut data = Vec::with_capacity(PADDED_BYTES[0]);
        write_value(&(FORMAT, &self.fields, self.flush_at), &mut data);
        if let Some(size) = PADDED_BYTES.into_iter().find(|size| *size >= data.len())
            && (size as u64) < item_bytes_max
        {
            data.resize(size, 0);
        }
        let condition = self.token.map_or_else(|| "ME".to_owned(), |last| format!("C{last}"));
        let line = format!("ms {POSITIONS} {} {condition} E{token}\r\n", data.len());
        [line.as_bytes(), &data, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
        (self.token, self.is_changed) = (Some(token), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_item_has_a_fixed_format() {
        let command = first_positions([b"0-9".to_vec(), b"m".to_vec()]);
        let padded = [&b"\x01\x01\x030-9\x01m\0"[..], &[0; 1015], b"\r\n"].concat();
        assert_eq!(command, [b"ms dyn_o_mite:log:positions 1024 ME E1\r\n", &padded[..]].concat());
        assert_eq!(Positions::of(&[b"VA 1024 c1\r\n", &padded[..]].concat()).fields().len(), 1);
        let read = Positions::of(b"VA 9 c1\r\n\x01\x01\x030-9\x01m\0\r\n");
        assert_eq!((read.token, &read.fields()[&b"0-9"[..]][..]), (Some(1), &b"m"[..]));
        assert!(Positions::of(b"VA 1 c1\r\n\x02\r\n").fields().is_empty());
    }

    #[test]
    fn a_delayed_flush_happens_once_and_also_when_it_arrives_late() {
        let mut positions = Positions::default();
        assert_eq!(positions.schedule_flush(20_000, 10_000, Times::Narrow), Some(10));
        assert_eq!(positions.schedule_flush(20_000, 11_000, Times::Narrow), None);
        assert_eq!(positions.schedule_flush(20_003, 50_000, Times::Narrow), None);
        assert_eq!(positions.schedule_flush(40_000, 50_000, Times::Narrow), Some(0));
        assert_eq!(positions.schedule_flush(20_000, 50_000, Times::Narrow), None);
    }
}
