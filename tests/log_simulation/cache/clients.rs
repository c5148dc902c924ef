//! The clients of memcached. They race on a few keys at a time, and now and then return to an earlier one.

use std::collections::VecDeque;

use dynomite_protocol::memcache::ReplyScanner;
use dynomite_protocol::{Expect, Scanned};
use dynomite_ring::PeerId;

use super::request::Verb::{self, Add, Append, Cas, Delete, Flush, Get, Gets, Incr, Replace, Set, Touch};
use super::request::{Reply, Request};
use crate::features::{Feature, Features};
use crate::memcached::ITEM_BYTES_MAX;
use crate::model::Level;
use crate::progress::Attempt;
use crate::world::{World, settings};

/// The requests of a key. Its first request is the first one here.
const MENUS: &[&[Verb]] = &[
    &[Set, Set, Get, Get, Delete],
    &[Add, Add, Add, Get, Delete],
    &[Add, Gets, Gets, Cas(0), Cas(0), Cas(0)],
    &[Add, Incr, Incr, Incr, Gets, Cas(0)],
    &[Add, Append, Append, Gets],
    &[Set, Incr, Incr, Get, Touch],
    &[Set, Add, Replace, Append, Cas(0), Get, Gets, Touch, Delete],
];
/// A key is replaced after the first number of requests, and gets none beyond the second.
const REQUESTS: [usize; 2] = [12, 20];
const FLUSHES_MAX: usize = 3;

#[derive(Default)]
pub struct Key {
    pub name: String,
    pub history: Vec<Request>,
    /// The time and the rack of each eviction.
    pub evictions: Vec<(u64, usize)>,
    /// `None`: the clients of all datacenters use it.
    datacenter: Option<u32>,
    menu: &'static [Verb],
    lives: &'static [u64],
}

#[derive(Default)]
struct Client {
    node: usize,
    /// For each request its key, its place in the history, and the form of its reply.
    pending: VecDeque<(usize, usize, Expect)>,
    /// A request of that pipeline needs the leader, so all of them may wait for it.
    needs_leader: bool,
    inbox: Vec<u8>,
    next_at: u64,
}

pub struct Clients {
    pub is_stopped: bool,
    pub level: Level,
    /// The history of the first key has the flushes.
    pub keys: Vec<Key>,
    pub attempts: Vec<Attempt>,
    current: Vec<usize>,
    clients: Vec<Client>,
    features: Features,
    has_flushes: bool,
    period: u64,
    last_number: u32,
    random: fastrand::Rng,
}

/// Returns true if a node owns a key when its worker routes a request. Unless that happens at once, the ring may change before.
fn owns(world: &World, at: usize, key: &str, is_at_once: bool) -> bool {
    let place = &world.nodes[at].place;
    let owned = || place.view.as_ref()?.owned_tokens(true).remove(&PeerId::SELF);
    world.nodes.iter().filter(|node| node.place.rack == place.rack).count() == 1
        || is_at_once && owned().is_some_and(|owned| owned.contains(settings().token(key.as_bytes())))
}

impl Clients {
    pub fn new(world: &World, mut random: fastrand::Rng, features: Features, level: Level) -> Clients {
        let client = |at| Client { node: at % world.nodes.len(), ..Client::default() };
        let mut clients = Clients {
            is_stopped: false,
            level,
            keys: vec![Key { menu: &[Flush], lives: &[0], ..Key::default() }],
            attempts: Vec::new(),
            current: Vec::new(),
            clients: (0..world.nodes.len() + 3).map(client).collect(),
            features,
            has_flushes: random.u8(..4) == 0,
            period: [40, 120][random.usize(..2)] * world.members().len() as u64,
            last_number: 0,
            random,
        };
        let datacenters = (0..=world.nodes.last().map_or(0, |node| node.place.datacenter)).map(Some);
        clients.current = datacenters.flat_map(|one| [one; 2]).chain([None]).map(|one| clients.add_key(one)).collect();
        clients
    }

    fn add_key(&mut self, datacenter: Option<u32>) -> usize {
        let (number, menu) = (self.keys.len(), MENUS[self.random.usize(..MENUS.len())]);
        let is_short = self.features.has(Feature::ShortDeadlines) && self.random.bool();
        let lives: &[u64] = if is_short { &[1, 2, 2, 5, 0] } else { &[0, 0, 600] };
        self.keys.push(Key { name: format!("k{number}"), datacenter, menu, lives, ..Key::default() });
        number
    }

    pub fn unanswered(&self) -> impl Iterator<Item = String> {
        let pending = self.clients.iter().flat_map(|client| &client.pending);
        pending.map(|(key, place, _)| format!("{} {}", self.keys[*key].name, self.keys[*key].history[*place]))
    }

    /// Evicts one of the current keys at a node.
    pub fn evict(&mut self, at: usize, world: &mut World) {
        let key = &mut self.keys[self.current[self.random.usize(..self.current.len())]];
        if world.memcached(at).evict(&key.name) {
            key.evictions.push((world.now, world.nodes[at].place.rack));
        }
    }

    pub fn step(&mut self, world: &mut World) -> Result<(), String> {
        world.replies.drain(..).try_for_each(|(at, bytes)| self.receive(at, &bytes, world.now))?;
        for at in 0..self.clients.len() {
            let client = &mut self.clients[at];
            if world.deaths.contains(&client.node) {
                (client.pending, client.inbox) = Default::default();
            }
            let node = &world.nodes[client.node];
            let runs = node.writer.is_some() && node.paused_until <= world.now;
            if runs && client.pending.is_empty() && client.next_at <= world.now && !self.is_stopped {
                (client.next_at, client.needs_leader) = (world.now + self.random.u64(..self.period), false);
                let pipeline: String = (0..[1, 1, 1, 3][self.random.usize(..4)]).map(|_| self.ask(at, world)).collect();
                world.send(self.clients[at].node, at, pipeline.as_bytes());
            }
        }
        Ok(())
    }

    fn choose_key(&mut self, datacenter: u32) -> usize {
        if self.has_flushes && self.keys[0].history.len() < FLUSHES_MAX && self.random.u16(..500) == 0 {
            return 0;
        }
        loop {
            let slot = self.random.usize(..self.current.len());
            let current = &self.keys[self.current[slot]];
            if current.history.len() >= REQUESTS[0] {
                self.current[slot] = self.add_key(current.datacenter);
            }
            let at = if self.random.u8(..4) == 0 { self.random.usize(1..self.keys.len()) } else { self.current[slot] };
            let key = &self.keys[at];
            if key.datacenter.is_none_or(|own| own == datacenter) && key.history.len() < REQUESTS[1] {
                return at;
            }
        }
    }

    /// Adds a request to the history of a key, and returns its bytes.
    fn ask(&mut self, client: usize, world: &World) -> String {
        let node = self.clients[client].node;
        let at = self.choose_key(world.nodes[node].place.datacenter);
        self.last_number += 1;
        let is_direct = |key: &str| owns(world, node, key, self.clients[client].pending.is_empty());
        let (key, random, number) = (&mut self.keys[at], &mut self.random, self.last_number);
        let verb = match key.menu[if key.history.is_empty() { 0 } else { random.usize(..key.menu.len()) }] {
            Cas(_) => key.history.iter().rev().find_map(|one| one.value()?.token).map_or(Gets, Cas),
            // The workers have no links, so a read of another node's memcached must take the log.
            Get if self.level == Level::One && !is_direct(&key.name) => Gets,
            verb => verb,
        };
        let (data, padding) = match verb {
            Append => (format!("+{number}"), 0),
            _ if !verb.stores() => (String::new(), 0),
            // The number soon gets a further digit.
            _ if key.menu.contains(&Incr) => ((10_u64.pow(random.u32(1..10)) - random.u64(1..4)).to_string(), 0),
            _ if self.features.has(Feature::Overflow) => (number.to_string(), 2000),
            _ if self.features.has(Feature::LargeValues) && random.u8(..20) == 0 => {
                (number.to_string(), ITEM_BYTES_MAX / random.usize(1..3))
            }
            _ => (number.to_string(), 0),
        };
        let request = Request {
            number,
            verb,
            is_meta: random.u8(..4) == 0,
            data,
            padding,
            seconds: if verb.stores() || verb == Touch { key.lives[random.usize(..key.lives.len())] } else { 0 },
            client: Some(client),
            node,
            began: world.now,
            ended: u64::MAX,
            reply: Reply::Unknown,
        };
        let (bytes, expect) = request.encode(&key.name);
        self.clients[client].pending.push_back((at, key.history.len(), expect));
        self.clients[client].needs_leader |= verb.needs_leader() || verb == Flush;
        key.history.push(request);
        bytes
    }

    fn receive(&mut self, at: usize, bytes: &[u8], now: u64) -> Result<(), String> {
        let client = &mut self.clients[at];
        client.inbox.extend_from_slice(bytes);
        while !client.inbox.is_empty() {
            let (key, place, expect) = *client.pending.front().ok_or("a request was answered twice")?;
            let len = match ReplyScanner::default().scan(expect, &client.inbox) {
                Scanned::Reply { len, .. } => len,
                Scanned::Incomplete { .. } => break,
                Scanned::Broken => return Err(format!("a reply is broken: {}", client.inbox.escape_ascii())),
            };
            let (frame, request) = (String::from_utf8_lossy(&client.inbox[..len]), &mut self.keys[key].history[place]);
            request.reply = request.decode(&frame).ok_or_else(|| format!("{frame:?} is no reply to {request}"))?;
            let error = (request.reply == Reply::Unknown).then(|| frame.trim_end().to_owned());
            if error.is_none() {
                request.ended = now;
            }
            let (node, needs_leader, began, level) = (client.node, client.needs_leader, request.began, self.level);
            self.attempts.push(Attempt { node, level, needs_leader, began, ended: now, error, key: Some(key) });
            client.inbox.drain(..len);
            client.pending.pop_front();
        }
        Ok(())
    }
}
