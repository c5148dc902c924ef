//! The amounts that replication needs for each of its tasks, in a cluster of a given shape.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Mul};

/// A message has ids, a stamp and a length beside its content.
const ENVELOPE_BYTES: u64 = 50;
/// A vector has an id and a number for each stream.
const STREAM_BYTES: u64 = 12;
const ID_BYTES: u64 = 10;
const REPORTS_A_SECOND: u64 = 10;
/// A batch selects the marker's database, checks and writes the marker, and selects the first database again.
const BATCH_COMMANDS: u64 = 4;
/// Their words without the marker's vector. Each names the key of the markers, and the tokens of the shard.
const BATCH_BYTES: u64 = 200;
/// A write comes with the key's deadline before it, or with a command that sets the deadline.
const COMMANDS_A_WRITE: u64 = 2;
/// A replica that connects reads its marker, and counts and scans the keys of every database.
const CONNECTION_COMMANDS: u64 = 100;
/// A write may dump a key of so many elements, because that costs no more than the write.
const SMALL_KEY_WORDS: u64 = 2;
/// The words of such a command, and its reply.
const COMMAND_BYTES: u64 = 40;

/// The bytes between nodes, and the commands, bytes and dumped elements of the datastores.
#[derive(Clone, Copy, Debug, Default)]
pub struct Amount(pub [u64; 4]);

impl Amount {
    pub fn sent(bytes: u64) -> Amount {
        Amount([bytes, 0, 0, 0])
    }

    pub fn work(commands: u64, bytes: u64) -> Amount {
        Amount([0, commands, bytes, 0])
    }
}

impl Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount(std::array::from_fn(|at| self.0[at].saturating_add(other.0[at])))
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        *self = *self + other;
    }
}

impl Mul<u64> for Amount {
    type Output = Amount;

    fn mul(self, factor: u64) -> Amount {
        Amount(self.0.map(|part| part.saturating_mul(factor)))
    }
}

impl Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(amounts: I) -> Amount {
        amounts.fold(Amount::default(), Add::add)
    }
}

/// The most that some keys can hold, according to the requests.
#[derive(Clone, Copy, Default)]
pub struct Size {
    pub keys: u64,
    pub words: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Default)]
pub struct Shape {
    /// The replicas of a shard.
    pub racks: u64,
    pub datacenters: u64,
    pub nodes: u64,
    pub shards: u64,
    /// The streams of replicas that have lost their log or their place. A peer may still ask for their entries.
    pub old_streams: u64,
}

impl Shape {
    fn vector(self) -> u64 {
        STREAM_BYTES * (self.racks + self.datacenters + self.old_streams)
    }

    /// A message with a vector.
    fn message(self) -> u64 {
        ENVELOPE_BYTES + self.vector()
    }

    /// An entry in a log's memory, without its effects.
    pub fn entry(self) -> u64 {
        3 * self.message()
    }

    /// A request goes to the leader, and before that to the owner in its rack.
    fn hops(self) -> u64 {
        1 + u64::from(self.nodes > self.racks)
    }

    /// One transaction with its marker.
    pub fn batch(self) -> Amount {
        Amount::work(BATCH_COMMANDS, BATCH_BYTES + 2 * self.vector())
    }

    /// The cost of a second. A report has the logged, applied and dropped entries, and two lists of replicas. A leader and
    /// each follower also exchange a heartbeat, and a node without a replica hears one that has it.
    pub fn second(self) -> Amount {
        let report = ENVELOPE_BYTES + 3 * self.vector() + 2 * ID_BYTES * self.racks;
        let others =
            (self.racks - self.datacenters + self.nodes.saturating_sub(self.racks)) * (ENVELOPE_BYTES + self.message());
        let sent = Amount::sent(REPORTS_A_SECOND * (self.racks * (self.racks - 1) * report + others));
        (sent + self.batch() * self.racks) * self.shards
    }

    /// A replica of each shard connects to its datastore.
    pub fn connection(self) -> Amount {
        Amount::work(CONNECTION_COMMANDS, CONNECTION_COMMANDS * COMMAND_BYTES) * self.shards
    }

    /// The bytes of a request or of its reply, on their way and in the datastores.
    pub fn payload(self, bytes: u64, is_write: bool) -> Amount {
        let replicas = if is_write { self.racks } else { 1 };
        Amount::sent(bytes * (self.hops() + replicas - 1)) + Amount::work(0, bytes * replicas)
    }

    /// One command without its payload. It has a call and an answer on each hop, and a round of confirmations.
    pub fn command(self, keys: u64, is_write: bool) -> Amount {
        let (entries, followers) =
            (if is_write { self.racks - 1 } else { 0 }, self.racks.div_ceil(self.datacenters) - 1);
        let messages =
            Amount::sent(self.message() * (self.hops() + entries) + ENVELOPE_BYTES * (self.hops() + 2 * followers));
        let commands = if is_write { COMMANDS_A_WRITE * keys.max(1) } else { 1 };
        let execution =
            self.batch() + Amount([0, commands, commands * COMMAND_BYTES, SMALL_KEY_WORDS * u64::from(is_write)]);
        messages + execution * if is_write { self.racks } else { 1 }
    }

    /// One replica lists and dumps keys, and another one restores them with their deadlines.
    pub fn copy(self, size: Size) -> Amount {
        let bytes = size.bytes + COMMAND_BYTES * size.keys;
        Amount([bytes, 5 * size.keys, 2 * bytes + 3 * COMMAND_BYTES * size.keys, 2 * size.words])
    }

    /// A copy of a key that goes through the log to every replica.
    pub fn image(self, size: Size) -> Amount {
        self.copy(size) * (self.racks - 1) + self.command(1, true)
    }
}
