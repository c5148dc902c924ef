//! CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT. The datastore does not know slots, so this node looks at all of its keys, a thousand at a
//! time. Other requests are served in between.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use dynomite_base::Moment;
use dynomite_common::token::{SLOTS, slot_of};
use dynomite_protocol::resp::cursor::scanned_keys;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::{Reply, Request};
use dynomite_ring::{ConsistencyLevel, PeerId};

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route::{Plan, Target};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, request_of};
use crate::coordinator::split::fragments::{Join, join_mut};

const STEP: &[u8] = b"1000";

pub(crate) struct SlotScan {
    slot: u32,
    /// The most keys to return; `None`: only their number.
    wanted: Option<usize>,
    /// Hashes of the keys found so far: SCAN may return a key twice.
    found: HashSet<u64>,
    keys: Vec<u8>,
    lane: ClientId,
}

impl SlotScan {
    pub fn new(request: &Request<'_>, lane: ClientId) -> Result<SlotScan, &'static str> {
        let number = |at| request.argument(at).and_then(canonical).ok_or("value is not an integer or out of range");
        let slot = u32::try_from(number(2)?).ok().filter(|slot| *slot < SLOTS);
        let wanted = match request.command.name {
            "cluster getkeysinslot" => Some(usize::try_from(number(3)?)),
            _ => None,
        };
        match (slot, wanted) {
            (Some(slot), None) => Ok(SlotScan::of(slot, None, lane)),
            (Some(slot), Some(Ok(wanted))) => Ok(SlotScan::of(slot, Some(wanted), lane)),
            (None, None) => Err("Invalid slot"),
            _ => Err("Invalid slot or number of keys"),
        }
    }

    fn of(slot: u32, wanted: Option<usize>, lane: ClientId) -> SlotScan {
        SlotScan { slot, wanted, found: HashSet::new(), keys: Vec::new(), lane }
    }

    fn is_full(&self) -> bool {
        self.wanted.is_some_and(|wanted| self.found.len() >= wanted)
    }

    fn add(&mut self, key: &[u8]) {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        if !self.is_full() && self.found.insert(hasher.finish()) && self.wanted.is_some() {
            encode::bulk(key, &mut self.keys);
        }
    }

    fn reply(&self, out: &mut Vec<u8>) {
        match self.wanted {
            None => encode::integer(self.found.len() as i64, out),
            Some(_) => {
                encode::array_head(self.found.len(), out);
                out.extend_from_slice(&self.keys);
            }
        }
    }
}

impl Coordinator {
    pub(crate) fn on_slot_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let scan = match SlotScan::new(request, client) {
            Ok(scan) => scan,
            Err(why) => {
                self.refuse(client, request, why, effects);
                return;
            }
        };
        if let Some(parent) = self.open_fragments(client, request, Join::Slot(Box::new(scan)), 1, now) {
            self.scan_slot(parent, b"0", now, effects);
        }
    }

    fn scan_slot(&mut self, parent: Ticket, cursor: &[u8], now: Moment, effects: &mut impl Effects) {
        let Some(Join::Slot(scan)) = join_mut(&mut self.flight.tickets, parent) else { return };
        let lane = scan.lane;
        let mut frame = self.buffers.empty();
        encode::array_head(4, &mut frame);
        [b"SCAN", cursor, b"COUNT", STEP].iter().for_each(|word| encode::bulk(word, &mut frame));
        let context = self.fragment_context(Some(parent), 0, lane, ConsistencyLevel::DcOne);
        if let Some(request) = request_of(&frame) {
            self.dispatch(&request, Plan::of(Target::vote(PeerId::SELF, 0)), context, now, effects);
        }
        self.buffers.keep(frame);
    }

    /// The datastore has returned some keys and the next cursor.
    pub(crate) fn on_slot_part(&mut self, parent: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let Some((cursor, keys)) = scanned_keys(reply.frame) else { return self.close(parent, reply, now, effects) };
        let is_given_up =
            self.flight.tickets.get(parent).is_some_and(|entry| matches!(entry.reply_to, ReplyTo::Nobody));
        let Some(Join::Slot(scan)) = join_mut(&mut self.flight.tickets, parent) else { return };
        let slot = scan.slot;
        let is_there = |key: &&[u8]| slot_of(self.settings.token(key)) == slot;
        keys.filter(is_there).for_each(|key| scan.add(key));
        if cursor != b"0" && !scan.is_full() && !is_given_up {
            return self.scan_slot(parent, cursor, now, effects);
        }
        let mut whole = Vec::new();
        scan.reply(&mut whole);
        self.close(parent, Reply { frame: &whole, is_error: false }, now, effects);
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::HashKind;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    #[test]
    fn all_keys_of_the_datastore_are_looked_at() {
        let mut client = Dialogue::new("a/r1:2147483647 a/r1:4294967295 a/r2:0", ConsistencyLevel::DcOne);
        client.coordinator.settings.partitioner.hash = HashKind::RedisCluster;
        // `foo` is in slot 12182, `bar` in 5061.
        let part =
            |cursor: &str, key: &str| format!("*2\r\n${}\r\n{cursor}\r\n*2\r\n$3\r\nbar\r\n$3\r\n{key}", cursor.len());
        assert_eq!(client.ask("cluster countkeysinslot 12182"), "SCAN 0 COUNT 1000");
        assert_eq!(client.answer_last(&part("17", "foo")), "SCAN 17 COUNT 1000");
        assert_eq!(client.answer_last(&part("0", "foo")), "=:1");
        client.ask("cluster getkeysinslot 5061 9");
        assert_eq!(client.answer_last(&part("0", "foo")), "=bar");
        client.ask("cluster getkeysinslot 5061 1");
        assert_eq!(client.answer_last(&part("17", "foo")), "=bar", "there are enough");
        client.ask("cluster countkeysinslot 1");
        assert_eq!(client.answer_last("-ERR why"), "=-ERR why");
        assert_eq!(client.ask("cluster countkeysinslot 16384"), "=-ERR Invalid slot");
        assert_eq!(client.ask("cluster getkeysinslot 1 -1"), "=-ERR Invalid slot or number of keys");
        assert_eq!(client.ask("cluster countkeysinslot x"), "=-ERR value is not an integer or out of range");
        assert_eq!(client.coordinator.in_flight(), 0);
    }
}
