//! Plays writes, replicas that are away, and the copying of keys in random orders. In the end every replica must have executed every write
//! once, or have got the state of one that has.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_base::random::Random;
use dynomite_protocol::Key;
use dynomite_ring::{PeerId, Place, Token};
use dynomite_state::{Hints, Missed, PauseScope, PauseStatus, PauseStep, Reported, WritePause};

use super::catch_up::{BatchContext, Digest, Replica, StaleKey, catch_up};

const NODES: usize = 3;
const KEYS: usize = 3;
/// So short that a pause sometimes ends too early.
const LIMIT: Duration = Duration::from_millis(12);

/// A planted bug. The simulation must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    None,
    /// Keys are copied while they are written.
    NoPause,
    /// A write that no client waits for any more may still arrive.
    IgnoresQueued,
    /// A pause that ended too early is taken for one that lasted.
    IgnoresExpired,
    /// A replica that has missed writes is a source.
    AnySource,
}

#[derive(Default)]
struct Node {
    pause: WritePause,
    reported: Arc<Reported>,
    hints: Hints,
    /// Writes on their way to each datastore. `bool`: the client still waits for it.
    sent: [VecDeque<(usize, u32, bool)>; NODES],
    /// The writes that the datastore has executed, for each key.
    store: [Vec<u32>; KEYS],
    is_away: bool,
}

struct World {
    random: Random,
    now: Moment,
    nodes: Vec<Node>,
    writes: [Vec<u32>; KEYS],
    count: u32,
    pauses: u64,
    mistake: Mistake,
}

fn place(node: usize) -> Place {
    Place { token: Token(node as u32), ..Place::default() }
}

fn name(key: usize) -> Key {
    key.to_string().into_bytes().into()
}

fn number(key: &[u8]) -> usize {
    usize::from(key[0] - b'0')
}

impl World {
    fn new(seed: u64, mistake: Mistake) -> World {
        let node = |_| {
            let mut node = Node::default();
            node.reported = node.pause.add_worker();
            node
        };
        World {
            random: Random::new(seed),
            now: Moment(1_000_000_000),
            nodes: (0..NODES).map(node).collect(),
            writes: Default::default(),
            count: 0,
            pauses: 0,
            mistake,
        }
    }

    fn millis(&self) -> u64 {
        self.now.0 / 1_000_000
    }

    fn write(&mut self, from: usize, key: usize) {
        let pause = &self.nodes[from].pause;
        let is_paused = pause.until(self.now).is_some() && pause.scope().1.covers(Some(Token(key as u32)));
        if is_paused || self.nodes[from].is_away {
            return;
        }
        self.count += 1;
        self.writes[key].push(self.count);
        for to in 0..NODES {
            match self.nodes[to].is_away {
                true => self.miss(from, to, key, true),
                false => self.nodes[from].sent[to].push_back((key, self.count, true)),
            }
        }
    }

    fn miss(&mut self, from: usize, to: usize, key: usize, is_certain: bool) {
        let now = self.millis();
        self.nodes[from].hints.add([(Arc::new(place(to)), Missed::Key { key: name(key), is_certain })], now);
    }

    /// The oldest write of a link is executed, or no client waits for it any longer.
    fn deliver(&mut self, from: usize, to: usize) {
        // One replica is always complete.
        if to != 0 && self.random.below(8) == 0 {
            if let Some(late) = self.nodes[from].sent[to].iter().position(|(.., is_awaited)| *is_awaited) {
                self.nodes[from].sent[to][late].2 = false;
                let key = self.nodes[from].sent[to][late].0;
                self.miss(from, to, key, false);
            }
        } else if let Some((key, write, _)) = self.nodes[from].sent[to].pop_front() {
            self.nodes[to].store[key].push(write);
        }
    }

    /// Its links are lost, with the writes that were on them. It has executed some of these.
    fn leave(&mut self, away: usize) {
        self.nodes[away].is_away = true;
        for from in 0..NODES {
            for (from, to) in [(from, away), (away, from)] {
                while let Some((key, write, _)) = self.nodes[from].sent[to].pop_front() {
                    // A node that sends to its own datastore does not lose it.
                    match from == to || self.random.below(2) == 0 {
                        true => self.nodes[to].store[key].push(write),
                        false if from == away => {
                            // Only one replica has missed writes, so another one has it.
                            self.nodes[to].store[key].push(write);
                        }
                        false => {}
                    }
                    if from != to && to == away {
                        self.miss(from, to, key, false);
                    }
                }
            }
        }
    }

    fn report(&self, node: usize) {
        let node = &self.nodes[node];
        let (_, scope) = node.pause.scope();
        let counts = |(key, _, is_awaited): &&(usize, u32, bool)| {
            (*is_awaited || self.mistake != Mistake::IgnoresQueued) && scope.covers(Some(Token(*key as u32)))
        };
        let writes: usize = node.sent.iter().map(|sent| sent.iter().filter(counts).count()).sum();
        node.pause.report(&node.reported, |_, _| writes);
    }

    fn go_on(&mut self, steps: usize) {
        for _ in 0..steps {
            let (node, other, key) = (self.random.below(NODES), self.random.below(NODES), self.random.below(KEYS));
            match self.random.below(10) {
                0 | 1 => self.write(node, key),
                2..7 => self.deliver(node, other),
                7 | 8 => self.report(node),
                _ => self.now = self.now + Duration::from_millis(1),
            }
        }
    }

    fn heal(&mut self, own: usize) {
        let keys: Vec<Key> = (0..KEYS).map(name).collect();
        let keys: Vec<Key> = keys
            .into_iter()
            .filter(|key| {
                let is_behind = |node: &Node| node.hints.behind(key).iter().any(|(behind, _)| *behind == place(own));
                self.nodes.iter().any(is_behind)
            })
            .collect();
        if !keys.is_empty() {
            self.pauses += 1;
            let id = self.pauses;
            let scope = PauseScope::of(keys.iter().map(|key| Token(number(key) as u32)).collect());
            let started = self.now;
            let _ = catch_up(&keys, PeerId::SELF, &mut Batch { world: self, own, id, scope, started });
        }
    }

    /// Returns true if all replicas have every write once.
    fn play(mut self) -> bool {
        for _ in 0..4 {
            self.go_on(60);
            let away = 1 + self.random.below(NODES - 1);
            self.leave(away);
            self.go_on(60);
            self.nodes[away].is_away = false;
            for _ in 0..3 {
                let own = self.random.below(NODES);
                self.heal(own);
                self.go_on(20);
            }
        }
        for _ in 0..200 {
            (0..NODES).for_each(|own| self.heal(own));
        }
        for from in 0..NODES {
            for to in 0..NODES {
                while let Some((key, write, _)) = self.nodes[from].sent[to].pop_front() {
                    self.nodes[to].store[key].push(write);
                }
            }
        }
        let is_equal = |node: &Node| {
            node.store.iter().zip(&self.writes).all(|(store, writes)| {
                let mut store = store.clone();
                store.sort_unstable();
                store == *writes
            })
        };
        let is_behind = |node: &Node| !node.hints.places(0).is_empty();
        // The clients may have given up waiting for the last writes.
        self.nodes.iter().all(is_equal) || self.mistake == Mistake::None && self.nodes.iter().any(is_behind)
    }
}

struct Batch<'a> {
    world: &'a mut World,
    own: usize,
    id: u64,
    scope: PauseScope,
    started: Moment,
}

impl Batch<'_> {
    /// This node is `PeerId::SELF`.
    fn peer(&self, node: usize) -> PeerId {
        PeerId(((node + NODES - self.own) % NODES) as u32)
    }
}

impl BatchContext for Batch<'_> {
    fn pause(&mut self, step: PauseStep) -> Result<Vec<PauseStatus>, String> {
        let mut answers = Vec::new();
        for node in 0..NODES {
            self.world.go_on(4);
            let (now, mistake) = (self.world.now, self.world.mistake);
            let pause = &self.world.nodes[node].pause;
            let (status, _) = pause.ask_for(self.id, &place(self.own), &self.scope, LIMIT, step, now);
            answers.push(match status {
                _ if mistake == Mistake::NoPause => PauseStatus::Waits(0),
                PauseStatus::Expired if mistake == Mistake::IgnoresExpired => PauseStatus::Waits(0),
                status => status,
            });
        }
        Ok(answers)
    }

    fn wait(&mut self) -> bool {
        self.world.go_on(5);
        self.world.now.since(self.started) < LIMIT * 2
    }

    fn behind(&mut self, keys: &[Key]) -> Result<Vec<StaleKey>, String> {
        let mut behind = Vec::new();
        for node in 0..NODES {
            for (key, name) in keys.iter().enumerate() {
                for (place, at) in self.world.nodes[node].hints.behind(name) {
                    let replica = self.peer(place.token.0 as usize);
                    if self.world.mistake != Mistake::AnySource || replica == PeerId::SELF {
                        behind.push(StaleKey { key, replica, at });
                    }
                }
            }
            self.world.go_on(2);
        }
        Ok(behind)
    }

    fn replicas(&self, _: &[u8]) -> Vec<Replica> {
        let replica = |node| Replica { peer: self.peer(node), is_there: true, rank: node };
        (0..NODES).map(|distance| replica((self.own + distance) % NODES)).collect()
    }

    fn digests(&mut self, asked: &BTreeMap<PeerId, Vec<&[u8]>>) -> Result<Vec<Vec<Digest>>, String> {
        let digest = |replica: PeerId, key: &[u8]| {
            let mut state = self.world.nodes[(replica.0 as usize + self.own) % NODES].store[number(key)].clone();
            state.sort_unstable();
            state.iter().flat_map(|write| write.to_le_bytes()).collect()
        };
        Ok(asked.iter().map(|(replica, keys)| keys.iter().map(|key| digest(*replica, key)).collect()).collect())
    }

    fn overrule(&mut self, key: &Key, replicas: &[PeerId]) {
        for replica in replicas {
            self.world.miss(self.own, (replica.0 as usize + self.own) % NODES, number(key), true);
        }
    }

    fn copy(&mut self, source: PeerId, keys: &[&Key]) -> Result<(), super::catch_up::CatchUpError> {
        for key in keys {
            let key = number(key);
            let state = self.world.nodes[(source.0 as usize + self.own) % NODES].store[key].clone();
            self.world.go_on(6);
            self.world.nodes[self.own].store[key] = state;
        }
        Ok(())
    }

    fn remove_hints(&mut self, keys: &[&Key]) -> Result<(), String> {
        for node in &self.world.nodes {
            if node.pause.has(self.id) {
                node.hints.remove(&place(self.own), keys.iter().map(|key| &***key));
            }
        }
        Ok(())
    }
}

#[test]
fn every_replica_gets_every_write_once() {
    for seed in 1..500 {
        assert!(World::new(seed, Mistake::None).play(), "seed {seed}");
    }
}

#[test]
fn a_key_without_a_hint_is_not_replaced() {
    // The first replica misses no write, and without a pause no batch fails.
    let mut world = World::new(1, Mistake::NoPause);
    let (scope, started) = (PauseScope::of(vec![Token(0)]), world.now);
    let healed = catch_up(&[name(0)], PeerId::SELF, &mut Batch { world: &mut world, own: 0, id: 1, scope, started });
    assert_eq!(healed.map(|healed| (healed.kept, healed.copied)), Ok((1, 0)));
}

#[test]
fn planted_bugs_are_found() {
    use Mistake::{AnySource, IgnoresExpired, IgnoresQueued, NoPause};
    for mistake in [NoPause, IgnoresQueued, IgnoresExpired, AnySource] {
        let is_found = (1..3000).any(|seed| !World::new(seed, mistake).play());
        assert!(is_found, "{mistake:?}");
    }
}
