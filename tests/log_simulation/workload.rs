//! The clients whose keys the model checks. A few keys are in use at a time, and each gets a few requests with unique values.
//! So a key's final value shows the fate of each write, and no later write hides a mistake for long.

mod menus;
pub mod wire;

use dynomite_protocol::Database;

use crate::datastore::frames;
use crate::features::{Feature, Features};
use crate::model::{Level, Reply, Request, Rules, is_read, is_simple};
use crate::progress::Attempt;
use crate::world::World;
use menus::Menu;
use wire::Form;

/// The numbers of these clients begin here. The lower ones are those of `clients`.
pub const FIRST_CLIENT: usize = 1000;
/// So many keys are in use by all clients.
const SLOTS: usize = 4;
/// Each request without a reply multiplies the model's search, so a key with so many of them gets no further one.
const UNKNOWN_MAX: usize = 4;
/// In seeds with several databases, the keys of this one are flushed, at most so often.
const FLUSHED: u8 = 3;
const FLUSHES_MAX: usize = 2;

pub struct Key {
    pub name: String,
    pub database: Database,
    pub rules: Rules,
    pub history: Vec<Request>,
    /// The rack that has evicted it, and the time.
    pub eviction: Option<(usize, u64)>,
    menu: Menu,
    /// With `Rules::OneHolder`, the datacenter that writes it.
    home: u32,
    levels: &'static [Level],
    requests_max: usize,
    /// The longest pause between two requests, and the end of the present one.
    pause: u64,
    next_at: u64,
}

#[derive(Default)]
struct Client {
    node: usize,
    connection: u64,
    /// The level and the database of the connection.
    settings: Option<(Level, Database)>,
    pending: Option<Pending>,
    inbox: Vec<u8>,
    next_at: u64,
    own_key: Option<usize>,
    /// The key that another client has just used.
    follows: Option<usize>,
}

#[derive(Clone, Copy)]
struct Pending {
    key: usize,
    request: usize,
    form: Form,
    replies: usize,
}

pub struct Workload {
    pub is_stopped: bool,
    /// The first one is no key: its history has the flushes of its database.
    pub keys: Vec<Key>,
    pub attempts: Vec<Attempt>,
    random: fastrand::Rng,
    features: Features,
    has_databases: bool,
    clients: Vec<Client>,
    slots: [usize; SLOTS],
    connections: u64,
    period: u64,
    /// The number of values above 64 KB that the seed may still write.
    large_values: usize,
}

impl Key {
    fn is_used_up(&self) -> bool {
        let unknown = self.history.iter().filter(|request| request.reply.is_none()).count();
        self.history.len() >= self.requests_max
            || unknown >= if self.rules == Rules::OwnWrites { 1 } else { UNKNOWN_MAX }
    }

    /// Returns the name by which `Datastore` knows the key.
    pub fn full_name(&self) -> Vec<u8> {
        self.database.name(self.name.as_bytes()).into_owned()
    }
}

impl Workload {
    pub fn new(world: &World, mut random: fastrand::Rng, features: Features, has_databases: bool) -> Workload {
        let count = world.nodes.len() + 2;
        let client = |at| Client { node: at % world.nodes.len(), connection: at as u64, ..Client::default() };
        let period = [12, 30][random.usize(..2)] * (world.members().len() as u64 + 2);
        let mut workload = Workload {
            is_stopped: false,
            keys: Vec::new(),
            attempts: Vec::new(),
            random,
            features,
            has_databases,
            clients: (0..count).map(client).collect(),
            slots: [0; SLOTS],
            connections: count as u64,
            period,
            large_values: if features.has(Feature::LargeValues) && !features.has(Feature::Overflow) { 3 } else { 0 },
        };
        workload.add_key(Rules::Conflicts, world);
        workload.keys[0].database = Database::new(FLUSHED).unwrap_or_default();
        workload
    }

    /// Returns the requests that have no reply yet.
    pub fn pending(&self) -> impl Iterator<Item = &Request> {
        self.clients.iter().filter_map(|client| client.pending).map(|one| &self.keys[one.key].history[one.request])
    }

    /// A rack evicts one of the keys that are in use. Each key is evicted at most once.
    pub fn evict(&mut self, rack: usize, world: &mut World) {
        let key = &mut self.keys[self.slots[self.random.usize(..SLOTS)]];
        for at in world.members() {
            if world.nodes[at].place.rack == rack && key.eviction.is_none() && world.evict_key(at, &key.full_name()) {
                key.eviction = Some((rack, world.now));
            }
        }
    }

    pub fn on_death(&mut self, node: usize) {
        for at in 0..self.clients.len() {
            if self.clients[at].node == node {
                self.on_closed(FIRST_CLIENT + at);
            }
        }
    }

    pub fn on_closed(&mut self, client: usize) {
        let client = &mut self.clients[client - FIRST_CLIENT];
        *client = Client { node: client.node, connection: self.connections, ..Client::default() };
        self.connections += 1;
    }

    pub fn on_reply(&mut self, client: usize, bytes: &[u8], world: &World) -> Result<(), String> {
        let client = &mut self.clients[client - FIRST_CLIENT];
        client.inbox.extend_from_slice(bytes);
        let pending = match (client.pending, frames(&client.inbox).count()) {
            (Some(pending), count) if count < pending.replies => return Ok(()),
            (Some(pending), count) if count == pending.replies => pending,
            _ => return Err("a request was answered twice".to_owned()),
        };
        let (inbox, key) = (std::mem::take(&mut client.inbox), &mut self.keys[pending.key]);
        let (request, mut words) = (&mut key.history[pending.request], wire::read(&inbox, pending.form));
        client.pending = None;
        let is_simple = request.commands.iter().all(|words| is_simple(words)) || request.is_read();
        if key.menu.has_several_types() && words.as_ref().is_err_and(|error| error.starts_with("WRONGTYPE")) {
            (request.commands, words) = (Vec::new(), Ok(Vec::new()));
        }
        self.attempts.push(Attempt {
            node: client.node,
            level: request.level,
            needs_leader: pending.form != Form::Plain || !is_simple,
            began: request.began,
            ended: world.now,
            error: words.as_ref().err().cloned(),
            key: Some(pending.key),
        });
        // The clock of a node that has left the ring may have raised the stamps of the others.
        let latest = world.clocks().max().unwrap_or(0);
        request.reply = words.ok().map(|words| Reply { at: world.now, latest, words });
        Ok(())
    }

    pub fn step(&mut self, world: &mut World) {
        for at in 0..self.clients.len() {
            let (client, node) = (&self.clients[at], &world.nodes[self.clients[at].node]);
            let runs = node.writer.is_some() && node.paused_until <= world.now && !node.place.is_removed;
            if client.pending.is_none() && client.next_at <= world.now && runs && !self.is_stopped {
                self.clients[at].next_at = world.now + self.random.u64(..self.period);
                self.choose_key(at, world).into_iter().for_each(|key| self.ask(at, key, world));
            }
        }
    }

    fn add_key(&mut self, rules: Rules, world: &World) -> usize {
        let (random, has_each) = (&mut self.random, self.features.has(Feature::EachQuorum));
        let levels: &[Level] = match (rules, random.u8(..4)) {
            (Rules::OneHolder, 0 | 1) if has_each => &[Level::EachQuorum],
            (Rules::OneHolder, _) | (Rules::Conflicts, 0) => &[Level::Quorum],
            (_, 1) if has_each => &[Level::One, Level::Quorum, Level::EachQuorum],
            (_, 0 | 1) => &[Level::One, Level::One, Level::Quorum],
            _ => &[Level::One],
        };
        let database = match self.has_databases {
            true if rules == Rules::Conflicts && random.bool() => FLUSHED,
            true => 1,
            false => 0,
        };
        self.keys.push(Key {
            name: format!("k{}", self.keys.len()),
            database: Database::new(database).unwrap_or_default(),
            rules,
            history: Vec::new(),
            eviction: None,
            menu: Menu::random(rules, self.features, random),
            home: world.nodes[random.usize(..world.nodes.len())].place.datacenter,
            levels,
            requests_max: random.usize(2..if rules == Rules::Conflicts { 8 } else { 12 }),
            pause: [1, 1, 60, 600][random.usize(..4)],
            next_at: 0,
        });
        self.keys.len() - 1
    }

    fn choose_key(&mut self, at: usize, world: &World) -> Option<usize> {
        if self.has_databases && self.keys[0].history.len() < FLUSHES_MAX && self.random.u16(..400) == 0 {
            return Some(0);
        }
        if self.features.has(Feature::OwnKeys) && self.random.u8(..3) == 0 {
            let own = self.clients[at].own_key.filter(|key| !self.keys[*key].is_used_up());
            self.clients[at].own_key = Some(own.unwrap_or_else(|| self.add_key(Rules::OwnWrites, world)));
            return self.clients[at].own_key;
        }
        for slot in 0..SLOTS {
            // A key whose datacenter is down would keep its slot.
            let key = &self.keys[self.slots[slot]];
            if self.slots[slot] == 0 || key.is_used_up() || key.next_at + 1000 < world.now {
                let rules = [Rules::OneHolder, Rules::Conflicts, Rules::Conflicts][self.random.usize(..3)];
                self.slots[slot] = self.add_key(rules, world);
                self.keys[self.slots[slot]].next_at = world.now;
            }
        }
        let (datacenter, first) = (world.nodes[self.clients[at].node].place.datacenter, self.random.usize(..SLOTS));
        let slots = (first..first + SLOTS).map(|slot| self.slots[slot % SLOTS]);
        self.clients[at].follows.take().into_iter().chain(slots).find(|key| {
            let key = &self.keys[*key];
            let may_use = key.rules != Rules::OneHolder || key.home == datacenter || key.levels == [Level::EachQuorum];
            may_use && !key.is_used_up() && key.next_at <= world.now
        })
    }

    fn ask(&mut self, at: usize, number: usize, world: &mut World) {
        let (client, key, random) = (&mut self.clients[at], &mut self.keys[number], &mut self.random);
        let datacenter = world.nodes[client.node].place.datacenter;
        let only_reads = key.rules == Rules::OneHolder && key.home != datacenter;
        let (commands, form) = match number {
            0 => (vec![vec!["DEL".to_owned()]], Form::Flush),
            _ => key.menu.choose((number, key.history.len()), only_reads, &mut self.large_values, random),
        };
        let (mut level, mut bytes) = (key.levels[random.usize(..key.levels.len())], Vec::new());
        // A worker sends a read at `dc_one` to the worker of the owner, and the world has no links between workers.
        if is_read(&commands[0]) && world.nodes.iter().any(|node| node.place.tokens != [0]) {
            level = level.max(Level::Quorum);
        }
        if client.settings.replace((level, key.database)) != Some((level, key.database)) {
            wire::write_settings(level, key.database, &mut bytes);
        }
        wire::write(&key.name, &commands, form, &mut bytes);
        client.pending =
            Some(Pending { key: number, request: key.history.len(), form, replies: frames(&bytes).count() });
        let near = (0..world.nodes.len()).filter(|one| world.nodes[*one].place.datacenter == datacenter);
        key.history.push(Request {
            connection: client.connection,
            node: client.node,
            datacenter,
            level,
            commands,
            began: world.now,
            earliest: near.map(|one| world.clock(one)).min().unwrap_or(0),
            ..Request::default()
        });
        key.next_at = world.now + random.u64(..key.pause);
        world.send(client.node, FIRST_CLIENT + at, &bytes);
        // Requests on one key in quick succession are those that conflict, or that overtake each other.
        if number > 0 && random.bool() {
            let next = if key.rules == Rules::OwnWrites { at } else { random.usize(..self.clients.len()) };
            let next = &mut self.clients[next];
            (next.follows, next.next_at) = (Some(number), next.next_at.min(world.now + random.u64(..4)));
        }
    }
}
