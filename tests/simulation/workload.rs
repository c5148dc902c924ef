//! The clients of a simulated cluster: their requests and replies.
//! Owns: the state of each client's connection. The oracle checks the replies.
//!
//! Every register has one writer, which is one connection: after it is lost its keys are not written again, and the next
//! connection writes new keys. So the writes of a key have an order, and it is known which of them must be visible.
//! Requests without a reply may be repeated on the next connection.
//!
//! A client may also continue through another node with a key whose write failed: a write that was answered with an
//! error must not be executed after the next one.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;

use crate::history::WriteId;
use crate::network::ConnId;
use crate::oracle::{KeyId, Oracle};
use crate::updates::{Action, TICK, Update};

pub struct Client {
    pub number: usize,
    /// The node to which it connects.
    pub node: usize,
    pub conn: Option<ConnId>,
    pub is_connected: bool,
    /// Time of its next action.
    pub next_at: Moment,
    /// The keys that it writes.
    keys: Vec<KeyId>,
    outstanding: VecDeque<Outstanding>,
    /// Writes that were not answered when the last connection was lost.
    unanswered: Vec<Operation>,
    /// Keys whose last write was answered with an error, on this connection or the one before.
    refused: Vec<KeyId>,
    /// The node of the last connection, and its number of restarts.
    last: Option<(usize, u32)>,
    inbox: Vec<u8>,
    /// The release of the lock that this connection holds.
    release: Option<Update>,
}

/// A request that waits for its reply.
pub struct Outstanding {
    pub at: Moment,
    pub what: Operation,
    pub writes: Vec<WriteId>,
}

#[derive(Clone, Debug)]
pub enum Operation {
    /// Writes these versions of the keys.
    Write(Vec<(KeyId, u64)>),
    /// Reads the keys.
    Read(Vec<KeyToRead>, Style),
    /// Asks the node to return a word.
    Echo(String),
    /// A command of a transaction.
    Queue,
    /// Any other write; of a transaction, its EXEC.
    Update(Update),
}

/// A key to be read.
#[derive(Clone, Copy, Debug)]
pub struct KeyToRead {
    pub key: KeyId,
    /// The oldest version that the reply may contain.
    pub floor: u64,
    /// The lowest version that a replica held at the time of the request.
    pub lowest: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Get,
    Mget,
}

/// Returns the lowest version that the replicas of a key hold now, and the highest one that any of them has held since
/// that time.
pub type Span<'a> = &'a mut dyn FnMut(&str, Moment) -> (u64, u64);

/// The behaviour of all clients of one run.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientBehaviour {
    pub pipeline_max: usize,
    /// Maximum time between requests.
    pub pause: Duration,
    pub value_bytes_max: usize,
    pub many_keys: bool,
    /// Clients also remove keys.
    pub removes: bool,
    /// Requests without a reply are repeated.
    pub repeats: bool,
    /// After an error, the request is sent again through another node.
    pub asks_elsewhere: bool,
    pub transactions: bool,
    /// Clients also write counters and lists.
    pub tallies: bool,
    /// The clients of each datacenter share queues and locks.
    pub contends: bool,
    /// Most requests of a client read one key.
    pub has_hot_key: bool,
}

const KEYS_PER_CLIENT: usize = 4;
/// Number of sets that transactions write.
const SETS: usize = 3;

impl Client {
    pub fn new(number: usize, node: usize) -> Client {
        Client {
            number,
            node,
            conn: None,
            is_connected: false,
            next_at: Moment(0),
            keys: Vec::new(),
            outstanding: VecDeque::new(),
            unanswered: Vec::new(),
            refused: Vec::new(),
            last: None,
            inbox: Vec::new(),
            release: None,
        }
    }

    /// The client is connected. Returns the requests that it sends at once.
    pub fn connected(
        &mut self,
        life: u32,
        habits: &ClientBehaviour,
        oracle: &mut Oracle,
        random: &mut Random,
        now: Moment,
    ) -> Vec<u8> {
        self.is_connected = true;
        let same_node = self.last.replace((self.node, life)) == Some((self.node, life));
        let mut again = std::mem::take(&mut self.unanswered);
        again.retain(|_| habits.repeats);
        // Only the last version of a key may be written twice, and only if no other write of the key is under way.
        let is_alone = |what: &Operation| match what {
            Operation::Write(keys) => same_node && keys.iter().all(|(key, version)| oracle.awaits_only(*key, *version)),
            _ => false,
        };
        again.retain(is_alone);
        self.keys = std::mem::take(&mut self.refused);
        self.keys.retain(|key| oracle.is_settled(*key, now));
        for key in &self.keys {
            again.push(Operation::Write(vec![(*key, oracle.begin_write(*key, false))]));
        }
        let new = self.keys.len()..KEYS_PER_CLIENT;
        self.keys.extend(new.map(|_| oracle.new_key(self.number, self.node)));
        let mut bytes = Vec::new();
        for what in again {
            write(&what, habits, oracle, random, &mut bytes);
            self.expect(what, oracle, now);
        }
        bytes
    }

    /// It writes no more.
    pub fn settle(&mut self) {
        self.refused.clear();
    }

    /// A write failed: the client goes on with its key through another node.
    pub fn wants_to_move(&self, habits: &ClientBehaviour) -> bool {
        habits.asks_elsewhere && !self.refused.is_empty()
    }

    /// The connection is closed; the next one goes to this node. Keys of writes that are not answered yet stay behind.
    pub fn move_to(&mut self, node: usize, at: Moment, oracle: &mut Oracle, now: Moment) {
        let mut refused = std::mem::take(&mut self.refused);
        let is_asked = |key: &KeyId| {
            let is_written = |asked: &Outstanding| matches!(&asked.what, Operation::Write(keys) if keys.iter().any(|(other, _)| other == key));
            self.outstanding.iter().any(is_written)
        };
        refused.retain(|key| !is_asked(key));
        self.disconnected(oracle, now);
        self.unanswered.clear();
        (self.refused, self.node, self.next_at) = (refused, node, at);
    }

    /// The connection is lost. Its writes may have been executed, or may be executed later.
    pub fn disconnected(&mut self, oracle: &mut Oracle, now: Moment) {
        self.conn = None;
        self.is_connected = false;
        self.unanswered.clear();
        self.refused.clear();
        self.release = None;
        for asked in self.outstanding.drain(..) {
            asked.writes.iter().for_each(|write| oracle.history.record_no_reply(write, now));
            if let Operation::Write(keys) = &asked.what {
                oracle.lost_sight(keys);
                self.unanswered.push(asked.what);
            }
        }
        self.inbox.clear();
    }

    pub fn outstanding(&self) -> usize {
        self.outstanding.len()
    }

    /// Returns the time of the oldest request without a reply.
    pub fn waits_since(&self) -> Option<Moment> {
        self.outstanding.front().map(|asked| asked.at)
    }

    /// Returns new requests as bytes.
    pub fn ask(
        &mut self,
        habits: &ClientBehaviour,
        oracle: &mut Oracle,
        random: &mut Random,
        span: Span<'_>,
        now: Moment,
    ) -> Vec<u8> {
        if habits.has_hot_key && !random.one_in(8) {
            let (key, lowest) = (self.keys[0], span(oracle.name(self.keys[0]), now).0);
            return (0..5).flat_map(|_| self.ask_for(key, lowest, oracle, now)).collect();
        }
        // Of a new key no write is on its way that was acknowledged before.
        if habits.asks_elsewhere && random.one_in(4) {
            let place = random.below(self.keys.len());
            self.keys[place] = oracle.new_key(self.number, self.node);
        }
        let mut bytes = Vec::new();
        if habits.transactions && random.one_in(8) {
            let (key, action) = (format!("set{}", random.below(SETS)), Action::Transaction(oracle.unique()));
            self.update(Update { key, action }, oracle, now, &mut bytes);
        }
        if habits.tallies && random.one_in(3) {
            self.update(Update::tally(self.connection(), oracle.unique(), random), oracle, now, &mut bytes);
        }
        if habits.contends && (now.0.is_multiple_of(TICK.as_nanos() as u64) || random.one_in(4)) {
            // A quarter of the locks are never released.
            let release = self.release.take().filter(|_| !random.one_in(4));
            let datacenter = oracle.history.stands[self.node].datacenter;
            let update = release.unwrap_or_else(|| Update::contended(datacenter, oracle.unique(), random, now));
            self.update(update, oracle, now, &mut bytes);
        }
        for _ in 0..1 + random.below(habits.pipeline_max) {
            let what = self.choose(habits, oracle, random, span, now);
            write(&what, habits, oracle, random, &mut bytes);
            self.expect(what, oracle, now);
        }
        bytes
    }

    fn update(&mut self, update: Update, oracle: &mut Oracle, now: Moment, out: &mut Vec<u8>) {
        let commands = update.commands();
        for command in &commands {
            words(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>(), out);
        }
        (1..commands.len()).for_each(|_| self.expect(Operation::Queue, oracle, now));
        self.expect(Operation::Update(update), oracle, now);
    }

    /// Records a request that is being sent.
    fn expect(&mut self, what: Operation, oracle: &mut Oracle, now: Moment) {
        let writes = oracle.record_request(&what, self.node, self.connection(), now);
        self.outstanding.push_back(Outstanding { at: now, what, writes });
    }

    fn connection(&self) -> u32 {
        self.conn.expect("a client sends only while it is connected").0
    }

    /// Returns a request that reads one key.
    pub fn ask_for(&mut self, key: KeyId, lowest: u64, oracle: &mut Oracle, now: Moment) -> Vec<u8> {
        let mut bytes = Vec::new();
        let floor = oracle.floor(key, self.node);
        let what = Operation::Read(vec![KeyToRead { key, floor, lowest }], Style::Get);
        words(&oracle.read(key), &mut bytes);
        self.expect(what, oracle, now);
        bytes
    }

    fn choose(
        &self,
        habits: &ClientBehaviour,
        oracle: &mut Oracle,
        random: &mut Random,
        span: Span<'_>,
        now: Moment,
    ) -> Operation {
        let many = if habits.many_keys && random.one_in(4) { 2 + random.below(3) } else { 1 };
        match random.below(20) {
            0 => Operation::Echo(format!("client{}-{}", self.number, random.below(1 << 30))),
            1..8 => {
                let mut keys = self.keys.clone();
                while keys.len() > many {
                    keys.swap_remove(random.below(keys.len()));
                }
                let one = keys[0];
                if keys.len() > 1 {
                    keys.retain(|key| *key == one || oracle.is_text(*key) && oracle.is_text(one));
                }
                let removes = habits.removes && keys.len() == 1 && random.one_in(5);
                Operation::Write(keys.into_iter().map(|key| (key, oracle.begin_write(key, removes))).collect())
            }
            _ => {
                let mut keys: Vec<KeyId> = (0..many)
                    .map(|_| match random.below(3) {
                        0 => oracle.any_key(random),
                        _ => random.pick(&self.keys),
                    })
                    .collect();
                let one = keys[0];
                keys.retain(|key| oracle.is_text(*key));
                let style =
                    if keys.len() > 1 || !keys.is_empty() && random.one_in(8) { Style::Mget } else { Style::Get };
                if style == Style::Get {
                    keys = vec![one];
                }
                let wanted = |key: KeyId| KeyToRead {
                    key,
                    floor: oracle.floor(key, self.node),
                    lowest: if oracle.is_held_to_replicas() { span(oracle.name(key), now).0 } else { 0 },
                };
                Operation::Read(keys.into_iter().map(wanted).collect(), style)
            }
        }
    }

    /// Handles bytes from the node. Returns the reason if a reply is wrong.
    pub fn hear(&mut self, bytes: &[u8], oracle: &mut Oracle, span: Span<'_>, now: Moment) -> Result<(), String> {
        self.inbox.extend_from_slice(bytes);
        while let Some((reply, len)) = Value::parse(&self.inbox) {
            self.inbox.drain(..len);
            let asked = self.outstanding.pop_front().ok_or_else(|| format!("a reply to nothing: {reply:?}"))?;
            if let Operation::Write(keys) = &asked.what {
                self.refused.retain(|refused| keys.iter().all(|(key, _)| key != refused));
                let refused = keys.iter().filter(|_| keys.len() == 1 && matches!(reply, Value::Error(_)));
                self.refused.extend(refused.map(|(key, _)| *key));
            }
            if let (Operation::Update(Update { key, action: Action::Acquire(value) }), Value::Simple(_)) =
                (&asked.what, &reply)
            {
                self.release = Some(Update { key: key.clone(), action: Action::Release(*value) });
            }
            oracle.judge(&asked, &reply, self.node, span, now).map_err(|wrong| {
                format!(
                    "client {} of node {} asked {} and heard {reply:?}: {wrong}",
                    self.number,
                    self.node,
                    oracle.say(&asked.what)
                )
            })?;
        }
        Ok(())
    }
}

fn write(what: &Operation, habits: &ClientBehaviour, oracle: &Oracle, random: &mut Random, out: &mut Vec<u8>) {
    match what {
        Operation::Echo(word) => words(&[b"ECHO", word.as_bytes()], out),
        Operation::Queue | Operation::Update(_) => {
            unreachable!("written at once, and never repeated")
        }
        Operation::Read(keys, Style::Get) => words(&oracle.read(keys[0].key), out),
        Operation::Read(keys, Style::Mget) => {
            let names = keys.iter().map(|wanted| oracle.name(wanted.key).as_bytes());
            words(&[b"MGET".as_slice()].into_iter().chain(names).collect::<Vec<_>>(), out);
        }
        Operation::Write(keys) => {
            let values: Vec<_> = keys
                .iter()
                .map(|(key, version)| {
                    let padding = random.below(habits.value_bytes_max + 1);
                    format!("{}={version}={}", oracle.name(*key), ".".repeat(padding))
                })
                .collect();
            match (&keys[..], &values[..]) {
                ([(key, version)], [value]) => words(&oracle.write(*key, *version, value), out),
                _ => {
                    let pairs = keys.iter().zip(&values);
                    let pairs = pairs.flat_map(|((key, _), value)| [oracle.name(*key).as_bytes(), value.as_bytes()]);
                    words(&[b"MSET".as_slice()].into_iter().chain(pairs).collect::<Vec<_>>(), out);
                }
            }
        }
    }
}

fn words(words: &[&[u8]], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}
