//! The clients of a few fixed keys with long histories, and the checks of what they see. A check uses only replies and the final values, never a writer's report.
//!
//! Each datacenter has keys of its own at the quorum level, which must behave as in one Redis. All datacenters share the keys of
//! `dc_one`, whose acknowledged writes must survive. The only excuse is the loss of a log, for the writes that it may have had alone.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;

use crate::datastore::{Datastore, frames, texts};
use crate::model::Level;
use crate::progress::Attempt;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Count,
    ReadCount,
    Enqueue,
    Dequeue,
    /// WATCH and GET, then a transaction that writes the next number.
    Watch,
    Commit,
    AddMember,
    AddToSum,
    Push,
    /// SET of a key that has one writer, through any node.
    Rewrite,
    /// SET and GET of a client's own key, in one pipeline.
    WriteAndRead,
    /// Any write. The replicas must only be equal.
    Mixed,
}

const AT_QUORUM: &[Operation] =
    &[Operation::Count, Operation::ReadCount, Operation::Enqueue, Operation::Dequeue, Operation::Watch];
const AT_ONE: &[Operation] = &[
    Operation::AddMember,
    Operation::AddToSum,
    Operation::Push,
    Operation::WriteAndRead,
    Operation::Mixed,
    Operation::Mixed,
    Operation::Mixed,
];

/// The beginnings of the errors with which one Redis answers some of the requests of `Operation::Mixed`, and with which a node
/// refuses keys of several shards.
const REFUSALS: &[&str] = &["-WRONGTYPE", "-ERR value is not an integer", "-ERR no such key", "-ERR Dynomite: Keys of"];

impl Operation {
    fn level(self) -> Level {
        if AT_QUORUM.contains(&self) || self == Operation::Commit { Level::Quorum } else { Level::One }
    }
}

struct Record {
    operation: Operation,
    datacenter: u32,
    began: u64,
    /// The slowest clock when it began, and the fastest one at its reply.
    clocks: (u64, u64),
    /// The time and the texts of the reply. `None`: the request may have been executed.
    reply: Option<(u64, Vec<String>)>,
}

struct Client {
    node: usize,
    /// The record of its requests in progress, and their number.
    pending: Option<(usize, usize)>,
    inbox: Vec<u8>,
    next_at: u64,
    /// The number that it has read behind WATCH.
    watched: Option<u64>,
}

pub struct Clients {
    pub is_stopped: bool,
    pub attempts: Vec<Attempt>,
    clients: Vec<Client>,
    operations: Vec<Operation>,
    mixed: Vec<&'static str>,
    /// The database of the checked keys. Unless it is the first one, `Mixed` also writes and flushes its two neighbours.
    database: Database,
    period: u64,
    records: Vec<Record>,
    /// The periods in which a host of a datacenter has lost its log.
    excuses: Vec<(u64, u64, u32)>,
    now: u64,
    racks: BTreeMap<u32, usize>,
}

/// `K` is a key, `E` an element, `N` a unique number, and `T` a time to live.
#[rustfmt::skip]
const MIXED: &[&str] = &[
    "SET K N", "SET K N PX T", "SET K N NX", "DEL K", "INCRBY K N", "INCRBY K N", "APPEND K E", "HSET K E N", "HSET K a N b N", "HDEL K E",
    "HINCRBY K E N", "SADD K E", "SREM K E", "SPOP K", "ZADD K N E", "ZINCRBY K 1 E", "ZPOPMIN K", "RPUSH K N", "LPOP K", "LTRIM K -3 -1",
    "PEXPIRE K T", "PEXPIRE K T", "PERSIST K", "RENAME K mixed0", "LMOVE K mixed1 LEFT RIGHT", "MULTI;INCRBY K N;PEXPIRE K T;EXEC",
];

impl Clients {
    pub fn new(world: &mut World, has_databases: bool) -> Clients {
        let client =
            |at| Client { node: at % world.nodes.len(), pending: None, inbox: Vec::new(), next_at: 0, watched: None };
        let clients = (0..world.nodes.len() + 3).map(client).collect();
        let random = &mut world.random;
        let mostly_reads = [&[Operation::Count][..], &[Operation::ReadCount; 7]].concat();
        let mixes = [[AT_QUORUM, AT_ONE].concat(), AT_QUORUM.to_vec(), AT_ONE.to_vec(), mostly_reads];
        let operations = mixes[[0, 0, 1, 1, 2, 2, 3][random.usize(..7)]].clone();
        let mixed = (0..random.usize(2..12)).map(|_| MIXED[random.usize(..MIXED.len())]).collect();
        let mut racks = BTreeMap::new();
        let places: BTreeSet<_> = world.nodes.iter().map(|node| (node.place.datacenter, node.place.rack)).collect();
        places.iter().for_each(|(datacenter, _)| *racks.entry(*datacenter).or_default() += 1);
        let period = [30, 150][random.usize(..2)];
        Clients {
            is_stopped: false,
            attempts: Vec::new(),
            clients,
            operations,
            mixed,
            database: Database::new(u8::from(has_databases)).unwrap(),
            period,
            records: Vec::new(),
            excuses: Vec::new(),
            now: 0,
            racks,
        }
    }

    /// Describes the requests that have no reply.
    pub fn unanswered(&self) -> Vec<String> {
        let describe = |client: &Client| {
            let record = &self.records[client.pending?.0];
            Some(format!("{:?} at node {} since {} ms", record.operation, client.node, record.began))
        };
        self.clients.iter().filter_map(describe).collect()
    }

    /// A host of this datacenter loses its log now. Its writes since this time may have reached no other replica.
    pub fn excuse_since(&mut self, since: u64, datacenter: u32) {
        self.excuses.push((since, self.now, datacenter));
    }

    fn is_excused(&self, record: &Record) -> bool {
        let is_alone = self.racks[&record.datacenter] == 1
            || !AT_QUORUM.contains(&record.operation) && record.operation != Operation::Commit;
        let ended = record.reply.as_ref().map_or(u64::MAX, |(at, _)| *at);
        is_alone
            && self
                .excuses
                .iter()
                .any(|(from, to, datacenter)| *datacenter == record.datacenter && ended >= *from && record.began <= *to)
    }

    pub fn step(&mut self, world: &mut World) -> Result<(), String> {
        self.now = world.now;
        for (at, bytes) in std::mem::take(&mut world.replies) {
            self.receive(at, &bytes, world)?;
        }
        let (deaths, closed) = (std::mem::take(&mut world.deaths), std::mem::take(&mut world.closed));
        for (at, client) in self.clients.iter_mut().enumerate() {
            if deaths.contains(&client.node) || closed.contains(&at) {
                (client.pending, client.inbox, client.watched) = (None, Vec::new(), None);
            }
        }
        for at in 0..self.clients.len() {
            let Client { node, pending, next_at, .. } = self.clients[at];
            let runs = world.nodes[node].writer.is_some() && world.nodes[node].paused_until <= world.now;
            if pending.is_none() && next_at <= world.now && runs && !self.is_stopped {
                self.ask(at, world);
            }
        }
        Ok(())
    }

    fn receive(&mut self, at: usize, bytes: &[u8], world: &World) -> Result<(), String> {
        let client = &mut self.clients[at];
        client.inbox.extend_from_slice(bytes);
        let count = frames(&client.inbox).count();
        let number = match client.pending {
            Some((_, requests)) if count < requests => return Ok(()),
            Some((number, requests)) if count == requests => number,
            _ => return Err("a request was answered twice".to_owned()),
        };
        let (inbox, record) = (std::mem::take(&mut client.inbox), &mut self.records[number]);
        client.pending = None;
        let errors = || frames(&inbox).filter(|reply| reply.starts_with(b"-"));
        let is_refusal = |error: &[u8]| REFUSALS.iter().any(|start| error.starts_with(start.as_bytes()));
        let failure = errors().find(|error| record.operation != Operation::Mixed || !is_refusal(error));
        self.attempts.push(Attempt {
            node: client.node,
            level: record.operation.level(),
            needs_leader: matches!(record.operation, Operation::Push | Operation::Mixed),
            began: record.began,
            ended: self.now,
            error: failure.map(|error| String::from_utf8_lossy(&error[1..]).trim_end().to_owned()),
            key: None,
        });
        if errors().next().is_some() {
            return Ok(());
        }
        record.clocks.1 = world.clocks().max().unwrap_or(0);
        let reply = texts(frames(&inbox).last().unwrap_or_default());
        match record.operation {
            Operation::Watch => client.watched = Some(reply.first().map_or(0, |seen| number_of(seen))),
            Operation::WriteAndRead if reply != [number.to_string()] => {
                return Err(format!("a client has not read its own write\n{reply:?} for {number}"));
            }
            _ => {}
        }
        record.reply = Some((self.now, reply));
        Ok(())
    }

    fn ask(&mut self, at: usize, world: &mut World) {
        let (client, number, random) = (&mut self.clients[at], self.records.len(), &mut world.random);
        let (datacenter, watched) = (world.nodes[client.node].place.datacenter, client.watched.take());
        let operation = match self.operations[random.usize(..self.operations.len())] {
            _ if watched.is_some() => Operation::Commit,
            Operation::Mixed if at == 0 => Operation::Rewrite,
            operation => operation,
        };
        let seen = watched.unwrap_or_default();
        let is_blocking = operation == Operation::Dequeue && random.bool();
        let text = match operation {
            Operation::Count => format!("INCR count{datacenter}"),
            Operation::ReadCount => format!("GET count{datacenter}"),
            Operation::Enqueue => format!("RPUSH queue{datacenter} {number}"),
            Operation::Dequeue if is_blocking => format!("BLPOP queue{datacenter} 0.2"),
            Operation::Dequeue => format!("LPOP queue{datacenter}"),
            Operation::Watch => format!("WATCH watched{datacenter};GET watched{datacenter}"),
            Operation::Commit => format!(
                "MULTI;SET watched{datacenter} {};INCR commits{{watched{datacenter}}};GET watched{datacenter};EXEC",
                seen + 1
            ),
            Operation::AddMember => format!("SADD members{} {number}", number % 4),
            Operation::AddToSum => "INCR sum".to_owned(),
            Operation::Push => format!("RPUSH list{} {number}", number % 4),
            Operation::Rewrite => format!("SET rewritten {number}"),
            Operation::WriteAndRead => format!("SET own{at} {number};GET own{at}"),
            Operation::Mixed => {
                let words = [
                    (" K", format!(" mixed{}", random.u8(..2) + 2 * (world.now / 1500) as u8)),
                    (" E", format!(" {}", random.char('a'..='c'))),
                    (" NX", " nx".to_owned()),
                    (" N", format!(" {number}")),
                    (" T", format!(" {}", [30, 300, 600_000][random.usize(..3)])),
                ];
                words.iter().fold(self.mixed[random.usize(..self.mixed.len())].to_owned(), |text, (from, to)| {
                    text.replace(from, to)
                })
            }
        };
        let text = match (self.database.is_first(), operation) {
            (true, _) => text,
            (false, Operation::Mixed) => match random.u8(..30) {
                number @ (0 | 2) => format!("SELECT {number};FLUSHDB"),
                number => format!("SELECT {};{text}", number % 3),
            },
            (false, _) => format!("SELECT 1;{text}"),
        };
        let level = if operation.level() == Level::Quorum { "dc_quorum" } else { "dc_one" };
        let unwatch = if operation == Operation::Commit { "" } else { "UNWATCH;" };
        let (text, mut requests) = (format!("{unwatch}DYNO_CONFIG:CONN_CONSISTENCY {level};{text}"), Vec::new());
        text.split(';').for_each(|line| encode::command(&line.split(' ').collect::<Vec<_>>(), &mut requests));
        (client.pending, client.next_at) = (
            Some((number, text.split(';').count())),
            world.now + if operation == Operation::Watch { 0 } else { random.u64(..self.period) },
        );
        let clocks = (world.clocks().min().unwrap_or(0), u64::MAX);
        self.records.push(Record { operation, datacenter, began: world.now, clocks, reply: None });
        world.send(client.node, at, &requests);
    }

    fn of(&self, operation: Operation, datacenter: Option<u32>) -> impl Iterator<Item = (u64, &Record)> + Clone {
        let is_meant = move |(_, record): &(u64, &Record)| {
            record.operation == operation && datacenter.is_none_or(|one| one == record.datacenter)
        };
        (0..).zip(&self.records).filter(is_meant)
    }

    /// Returns true if a write must have taken effect.
    fn is_certain(&self, record: &Record) -> bool {
        record.reply.is_some() && !self.is_excused(record)
    }

    pub fn check(&self, datastore: &mut Datastore, millis: u64) -> Result<(), String> {
        let mut read = |line: String| -> Vec<u64> {
            let mut words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let name = self.database.name(words[1]);
            words[1] = &name;
            datastore.ask(&words, millis).iter().map(|text| number_of(text)).collect()
        };
        let members = (0..4).flat_map(|key| read(format!("SMEMBERS members{key}"))).collect();
        self.check_elements("a member", Operation::AddMember, None, members, 0)?;
        let pushed = (0..4).flat_map(|key| read(format!("LRANGE list{key} 0 -1"))).collect();
        self.check_elements("a pushed element", Operation::Push, None, pushed, 0)?;
        self.check_sum(Operation::AddToSum, None, read("GET sum".to_owned()).iter().sum())?;
        let last = self
            .of(Operation::Rewrite, None)
            .filter(|(_, record)| self.is_certain(record))
            .last()
            .map(|(number, _)| number);
        let found = read("GET rewritten".to_owned()).first().copied();
        let may_be_late = |number| self.records[number as usize].reply.is_none();
        // After its node's death the client writes through a process that has not seen its last stamp, and whose clock may be slow.
        let clocks = |number: u64| self.records.get(number as usize).map_or((0, 0), |record| record.clocks);
        let is_ordered = found.zip(last).is_none_or(|(found, last)| clocks(found).1 < clocks(last).0)
            || self.excuses.is_empty() && self.racks[&0] == 1;
        if found < last && !found.is_some_and(may_be_late) && is_ordered {
            return Err(format!("an older write has replaced a newer one: {found:?} for {last:?}"));
        }
        // A datacenter of one replica keeps no promise when that loses its log.
        let is_sound =
            |datacenter: &u32| self.racks[datacenter] > 1 || self.excuses.iter().all(|(.., one)| one != datacenter);
        for datacenter in self.racks.keys().copied().filter(is_sound) {
            self.check_sum(Operation::Count, Some(datacenter), read(format!("GET count{datacenter}")).iter().sum())?;
            self.check_counter(datacenter)?;
            let pops = self.of(Operation::Dequeue, Some(datacenter)).map(|(_, record)| &record.reply);
            let mut elements = read(format!("LRANGE queue{datacenter} 0 -1"));
            elements.extend(pops.clone().flatten().filter_map(|(_, texts)| texts.last()).map(|text| number_of(text)));
            let unknown = pops.filter(|reply| reply.is_none()).count();
            self.check_elements("an element of a queue", Operation::Enqueue, Some(datacenter), elements, unknown)?;
            let commits =
                self.of(Operation::Commit, Some(datacenter)).filter_map(|(_, record)| record.reply.as_ref()?.1.last());
            let [watched, count] =
                [format!("GET watched{datacenter}"), format!("GET commits{{watched{datacenter}}}")].map(&mut read);
            if commits.clone().collect::<BTreeSet<_>>().len() < commits.count() || watched != count {
                return Err(format!("two watching transactions have both committed: {watched:?} after {count:?}"));
            }
        }
        Ok(())
    }

    /// `unknown`: so many elements may have been taken without a reply.
    fn check_elements(
        &self,
        what: &str,
        operation: Operation,
        datacenter: Option<u32>,
        found: Vec<u64>,
        unknown: usize,
    ) -> Result<(), String> {
        let mut distinct = BTreeSet::new();
        if let Some(twice) = found.iter().find(|element| !distinct.insert(**element)) {
            return Err(format!("{what} exists twice: {twice}"));
        }
        let certain = self.of(operation, datacenter).filter(|(_, record)| self.is_certain(record));
        let lost: Vec<_> = certain
            .filter(|(number, _)| !distinct.contains(number))
            .map(|(number, record)| (number, record.began))
            .collect();
        if lost.len() > unknown { Err(format!("{what} is lost\n{lost:?}")) } else { Ok(()) }
    }

    fn check_sum(&self, operation: Operation, datacenter: Option<u32>, sum: u64) -> Result<(), String> {
        let all = self.of(operation, datacenter);
        let possible = all.clone().filter(|(_, record)| self.is_certain(record)).count() as u64..=all.count() as u64;
        if possible.contains(&sum) {
            Ok(())
        } else {
            Err(format!("the sum of {operation:?} is wrong: {sum}, not {possible:?}"))
        }
    }

    /// Each increment gets another number, and no request sees less than one that had ended before it began.
    fn check_counter(&self, datacenter: u32) -> Result<(), String> {
        let both = self.of(Operation::Count, Some(datacenter)).chain(self.of(Operation::ReadCount, Some(datacenter)));
        let seen = |(_, record): (u64, &Record)| {
            let (ended, texts) = record.reply.as_ref()?;
            Some((
                texts.first().map_or(0, |text| number_of(text)),
                record.operation == Operation::ReadCount,
                record.began,
                *ended,
            ))
        };
        let mut order: Vec<_> = both.filter_map(seen).collect();
        order.sort_unstable();
        if let Some(pair) = order.windows(2).find(|pair| pair[0].0 == pair[1].0 && !pair[1].1) {
            return Err(format!("a number was given twice\n{pair:?}"));
        }
        let mut latest_start = 0;
        for (value, _, began, ended) in order {
            if ended < latest_start {
                return Err(format!("a request has seen an old value\n{value} was known at {ended}"));
            }
            latest_start = latest_start.max(began);
        }
        Ok(())
    }
}

fn number_of(text: &str) -> u64 {
    text.parse().unwrap_or(u64::MAX)
}
