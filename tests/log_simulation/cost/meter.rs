//! Watches the requests, the replies and the faults of a world, and adds up what they need.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dynomite_protocol::resp::transaction;
use dynomite_protocol::{Kind, Request};

use super::needs::{Amount, Shape, Size};
use crate::world::{Node, World};

/// All times are milliseconds. The meter looks at the nodes so often.
const PERIOD: u64 = 10;
/// A request is near a fault if it comes so long before its start or after its end. That covers a datastore's rollback, the
/// silence after which a link is closed, and an election.
const NEAR: u64 = 3000;
/// Without a fault, two writes through different nodes can be concurrent if they are so close.
const CONCURRENT: u64 = 500;
/// A key needs no more copies than one in this time, and no more than so many bytes of them a millisecond.
const COPY_PERIOD: u64 = 100;
const COPY_BYTES: u64 = 1000;
/// The same for the copies that faults need.
const REPAIR_PERIOD: u64 = 1000;

/// The writes that replicas can merge in any order: by stamps, as sums, or member by member.
const MERGED: &str = "set setex psetex setnx getset mset msetnx del unlink getdel incr decr incrby decrby hset hmset hsetnx hdel \
    hincrby sadd srem spop zadd zrem zpopmin zpopmax xadd setbit pfadd";
/// The same, but concurrent ones may need a copy of their element.
const MERGED_BY_ELEMENT: &str = "zincrby hincrbyfloat";
/// These compute a key from others. A result of up to so many bytes may be dumped, and a short script chooses that.
const DUMPED_BYTES_MAX: u64 = 16 << 10;
const CHOICE: Amount = Amount([0, 8, 800, 0]);
const DERIVED: &str =
    "rename renamenx copy bitop sdiffstore sinterstore sunionstore zdiffstore zinterstore zunionstore zrangestore";
/// The replica that executes one of these needs a script of the writer to find the removed elements.
const REMOVALS: &str = "ltrim zremrangebyrank zremrangebyscore zremrangebylex";
const REMOVAL_SCRIPT_BYTES: u64 = 1500;
/// Each replica may need a script to give an entry of a stream its id or its place.
const STREAM_SCRIPT_BYTES: u64 = 2500;
const RECORDER_BYTES: u64 = 20_000;

fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|one| one == name)
}

#[derive(Default)]
struct Key {
    size: Size,
    /// The node and the time of the last write, and the time of the last write through another node.
    last: Option<(usize, u64)>,
    rival_at: Option<u64>,
    /// A write on it depends on the order.
    is_ordered: bool,
    is_merged_by_element: bool,
    /// The earliest times of the next copy for concurrent writes, and of the next one for a fault.
    copies_at: u64,
    repairs_at: u64,
}

/// A request or a reply that no fault has come near yet.
struct Recent {
    at: u64,
    /// The further needs if one does.
    needs: Amount,
    written: u64,
}

#[derive(Default)]
pub struct Meter {
    shape: Shape,
    needed: Amount,
    keys: BTreeMap<Vec<u8>, Key>,
    /// The uses of each text or digest, and the number of scripts with the recorder that these need.
    scripts: BTreeMap<Vec<u8>, u64>,
    recorders: u64,
    /// The clients whose last requests had a write. The log may need such a reply, such as a popped element.
    writers: BTreeSet<usize>,
    recent: VecDeque<Recent>,
    now: u64,
    disturbed_until: u64,
    /// The bytes that were written near the present fault.
    backlog: u64,
    /// The rebuilds that the present fault needs. They are charged with the size of the keys at its end.
    rebuilds: u64,
    tokens: Vec<Vec<u32>>,
    boundaries: BTreeSet<u32>,
}

impl Meter {
    pub(super) fn needed(&self) -> Amount {
        self.needed + self.all_rebuilds()
    }

    fn all_rebuilds(&self) -> Amount {
        self.keys.values().map(|key| self.shape.copy(key.size)).sum::<Amount>() * self.rebuilds
    }

    /// A process or a connection has ended, or a fault goes on.
    pub fn on_fault(&mut self) {
        self.disturbed_until = self.now + NEAR;
    }

    pub fn on_connection_lost(&mut self) {
        self.on_fault();
        self.needed += self.shape.connection() + Amount::work(0, RECORDER_BYTES) * self.recorders;
    }

    /// A replica has lost keys or entries, and may need all keys.
    pub fn on_loss(&mut self) {
        self.on_connection_lost();
        self.rebuilds += 1;
    }

    pub fn on_log_lost(&mut self) {
        self.on_loss();
        self.shape.old_streams += 1;
    }

    pub fn on_eviction(&mut self, key: &[u8]) {
        self.needed += self.shape.image(self.keys.get(key).map_or_default(|key| key.size));
    }

    pub fn on_requests(&mut self, at: usize, client: usize, bytes: &[u8]) {
        let (mut has_write, mut scripts, mut has_other_write) = (false, BTreeSet::new(), false);
        transaction::each(bytes, |request| {
            let is_write = request.command.kind == Kind::Write || request.command.runs_script();
            has_write |= is_write;
            if request.command.runs_script() {
                scripts.insert(request.argument(1).unwrap_or_default().to_vec());
            } else {
                has_other_write |= is_write;
            }
            if is_write {
                self.on_write(at, request);
            } else if request.key.is_some() {
                self.needed += self.shape.command(1, false);
                self.charge(self.shape.payload(request.frame.len() as u64, false), 0);
            }
        });
        if has_other_write || scripts.len() > 1 {
            self.needed += Amount::work(1, RECORDER_BYTES) * scripts.len() as u64;
        }
        _ = if has_write { self.writers.insert(client) } else { self.writers.remove(&client) };
    }

    pub fn on_reply(&mut self, client: usize, bytes: usize) {
        self.charge(self.shape.payload(bytes as u64, self.writers.contains(&client)), 0);
    }

    /// Adds a payload. Near a fault it may take a relay, and be repeated.
    fn charge(&mut self, amount: Amount, written: u64) {
        self.needed += amount;
        self.recent.push_back(Recent { at: self.now, needs: amount * 2, written });
    }

    fn on_write(&mut self, at: usize, request: &Request<'_>) {
        let (shape, name, bytes) = (self.shape, request.command.name, request.frame.len() as u64);
        let keys = request.keys().count() as u64;
        // A script may have a write for every other argument, and a flush concerns every key.
        let commands = match name {
            _ if request.command.runs_script() => u64::from(request.args) / 2,
            "flushdb" | "flushall" => shape.shards + self.keys.len() as u64 / 10,
            _ => 1,
        };
        self.needed += shape.command(keys, true) * commands;
        self.charge(shape.payload(bytes, true), bytes);
        if request.command.runs_script() {
            let is_first = self.scripts.is_empty();
            let uses = self.scripts.entry(request.argument(1).unwrap_or_default().to_vec()).or_default();
            *uses += 1;
            if is_first || *uses == 3 {
                self.recorders += 1;
                self.needed += Amount::work(1, RECORDER_BYTES) * (shape.racks * shape.shards);
            }
        }
        // The arguments of a script may name its commands.
        for word in request.arguments().take(if request.command.runs_script() { usize::MAX } else { 1 }) {
            let name = String::from_utf8_lossy(&word[..word.len().min(20)]).to_ascii_lowercase();
            self.needed += Amount::work(0, STREAM_SCRIPT_BYTES) * (shape.racks * u64::from(name == "xadd"));
        }
        self.needed += Amount::work(0, REMOVAL_SCRIPT_BYTES) * u64::from(is_among(name, REMOVALS));
        // The dump of a stream also has its counters, and the length of each entry.
        let words = u64::from(request.args - 1).saturating_sub(keys) + if name == "xadd" { 4 } else { 0 };
        let share = Size { keys: 1, words: words / keys.max(1), bytes: bytes / keys.max(1) };
        // A command that is not merged may move the content of one key to another.
        let sizes = request.keys().filter(|_| !is_among(name, MERGED)).filter_map(|key| Some(self.keys.get(key)?.size));
        let largest = sizes.max_by_key(|size| size.bytes).unwrap_or_default();
        if is_among(name, DERIVED) {
            self.needed += CHOICE + shape.image(largest) * u64::from(largest.bytes <= DUMPED_BYTES_MAX);
        }
        for key in request.keys() {
            self.on_written_key(at, request, key, share, largest);
        }
    }

    fn on_written_key(&mut self, at: usize, request: &Request<'_>, key: &[u8], share: Size, largest: Size) {
        let (key, name) = (self.keys.entry(key.to_vec()).or_default(), request.command.name);
        let grown = |old: u64, added: u64| if is_among(name, "set mset") { old.max(added) } else { old + added };
        key.size = Size {
            keys: 1,
            words: grown(key.size.words.max(largest.words), share.words),
            bytes: grown(key.size.bytes.max(largest.bytes), share.bytes),
        };
        let is_conditional = |word: &[u8]| word.eq_ignore_ascii_case(b"gt") || word.eq_ignore_ascii_case(b"lt");
        key.is_merged_by_element |= is_among(name, MERGED_BY_ELEMENT)
            || name == "zadd" && request.arguments().skip(2).take(3).any(is_conditional);
        key.is_ordered |= !is_among(name, MERGED) && !is_among(name, MERGED_BY_ELEMENT);
        key.rival_at =
            key.last.replace((at, self.now)).filter(|(node, _)| *node != at).map(|(_, at)| at).or(key.rival_at);
        let (image, is_concurrent) =
            (self.shape.image(key.size), key.rival_at.is_some_and(|at| self.now - at < CONCURRENT));
        if is_concurrent && key.is_merged_by_element {
            self.needed += self.shape.image(share);
        }
        let period = COPY_PERIOD.max(key.size.bytes / COPY_BYTES);
        if is_concurrent && key.is_ordered && key.copies_at <= self.now {
            key.copies_at = self.now + period;
            self.needed += image;
        } else if key.repairs_at <= self.now {
            key.repairs_at = self.now + period.max(REPAIR_PERIOD);
            self.recent.push_back(Recent {
                at: self.now,
                needs: self.shape.copy(key.size) * (self.shape.racks - 1),
                written: 0,
            });
        }
    }

    fn follow_ring(&mut self, nodes: &[Node]) {
        if nodes.iter().map(|node| &node.place.tokens).eq(&self.tokens) {
            return;
        }
        let changed = nodes.iter().zip(&self.tokens).filter(|(node, tokens)| node.place.tokens != **tokens).count();
        self.tokens = nodes.iter().map(|node| node.place.tokens.clone()).collect();
        // Shards are divided, and never joined.
        self.boundaries.extend(self.tokens.iter().flatten());
        let count = |of: fn(&Node) -> usize| nodes.iter().map(of).collect::<BTreeSet<_>>().len() as u64;
        self.shape = Shape {
            racks: count(|node| node.place.rack),
            datacenters: count(|node| node.place.datacenter as usize),
            nodes: self.shape.nodes.max(self.tokens.iter().filter(|tokens| !tokens.is_empty()).count() as u64),
            shards: self.boundaries.len() as u64,
            ..self.shape
        };
        self.needed += self.shape.connection() * self.shape.racks;
        (0..changed).for_each(|_| self.on_log_lost());
    }

    fn pass_period(&mut self, bytes_max: usize) {
        self.needed += Amount(self.shape.second().0.map(|part| (part * PERIOD).div_ceil(1000)));
        if self.now >= self.disturbed_until {
            self.recent.drain(..self.recent.partition_point(|recent| recent.at + NEAR < self.now));
            self.needed += self.all_rebuilds();
            (self.rebuilds, self.backlog) = (0, 0);
            return;
        }
        let had_room = self.backlog * self.shape.shards < bytes_max as u64;
        while let Some(Recent { needs, written, .. }) = self.recent.pop_front() {
            self.needed += needs;
            self.backlog += if written > 0 { written + self.shape.entry() } else { 0 };
        }
        if had_room && self.backlog * self.shape.shards >= bytes_max as u64 {
            (1..self.shape.racks).for_each(|_| self.on_loss());
            self.backlog = 0;
        }
    }
}

impl Node {
    fn has_fault(&self, now: u64) -> bool {
        let is_down = self.writer.is_none() || self.is_stopping || self.is_disk_full || self.paused_until > now;
        let is_sick = !self.is_datastore_up || self.datastore.is_refusing || self.datastore.is_full;
        !self.place.tokens.is_empty() && (is_down || is_sick || self.datastore_paused_until > now)
    }
}

impl World {
    /// Shows the meter the faults that a schedule has written directly into the nodes.
    pub fn run_meter(&mut self) {
        let meter = &mut self.meter;
        meter.now = self.now;
        if !self.now.is_multiple_of(PERIOD) {
            return;
        }
        meter.follow_ring(&self.nodes);
        for node in &mut self.nodes {
            if std::mem::replace(&mut node.datastore.seen_at, self.now) + PERIOD < self.now {
                meter.on_loss();
            }
        }
        if !self.cuts.is_empty() || self.nodes.iter().any(|node| node.has_fault(self.now)) {
            meter.on_fault();
        }
        meter.pass_period(self.bytes_max);
    }
}
