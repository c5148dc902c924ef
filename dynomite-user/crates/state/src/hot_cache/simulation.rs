//! Plays two workers, a datastore, and programs that write past the node, in random orders. Each answer from memory is held against the
//! promise in `hot_cache`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_base::random::Random;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::versions::DOUBT;
use super::{HotCache, HotCacheSettings, SharedHotCache, Text, Versions, WriteTracker};

const WORKERS: usize = 2;
const KEYS: usize = 3;
const LEASE: Duration = Duration::from_millis(500);

/// A planted bug. The simulation must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    None,
    /// Entries are removed when a write is answered, as in a simple cache.
    RemovesWhenAnswered,
    /// A write that is under way does not keep entries from being filled.
    EndsAtOnce,
    /// A write on a lost connection counts as lost.
    ForgetsLost,
    /// The time to live does not matter.
    IgnoresExpiry,
    /// Changes past the node are not reported, and entries are kept for longer than the lease.
    TrustsForever,
}

/// The value of a key: the number of its last write, and when it expires. A removed key has no number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Held {
    write: Option<u64>,
    expires_at: Option<u64>,
}

/// A change of a key at the datastore.
#[derive(Clone, Copy, Debug)]
struct Change {
    held: Held,
    at: Moment,
    /// It went through the node.
    is_ours: bool,
}

#[derive(Clone, Debug)]
enum Request {
    Set(Vec<usize>, Held),
    RemoveAll,
    Get(usize),
}

/// A connection of a worker for its clients.
#[derive(Default)]
struct Line {
    writes: WriteTracker,
    requests: VecDeque<(Request, bool)>,
    /// Answered by the datastore and not read yet: the keys, and how many changes each had.
    replies: VecDeque<(Vec<(usize, usize)>, bool)>,
}

enum Report {
    Reply(Vec<u8>),
    Push(Vec<u8>),
}

struct Worker {
    cache: HotCache,
    line: Line,
    /// The connection on which entries are filled.
    asked: VecDeque<Vec<u8>>,
    reports: VecDeque<Report>,
    tracked: BTreeSet<usize>,
}

struct World {
    random: Random,
    now: Moment,
    workers: Vec<Worker>,
    /// Requests on lost connections that the datastore has received.
    late: Vec<(Request, Moment)>,
    history: Vec<Vec<Change>>,
    /// How many changes of each key have been observed, up to the last one that went through the node.
    known: [usize; KEYS],
    count: u64,
    hits: u64,
    mistake: Mistake,
}

fn name(key: usize) -> String {
    format!("key{key}")
}

fn frame(words: &[&str]) -> Vec<u8> {
    let mut frame = Vec::new();
    encode::array_head(words.len(), &mut frame);
    words.iter().for_each(|word| encode::bulk(word.as_bytes(), &mut frame));
    frame
}

impl World {
    fn new(seed: u64, mistake: Mistake) -> World {
        // So few places that keys share them.
        let versions = Arc::new(Versions::with_places(seed, 4));
        let lease = if mistake == Mistake::TrustsForever { LEASE * 100 } else { LEASE };
        let shared = SharedHotCache {
            settings: HotCacheSettings { memory: 1 << 20, value_max: 64, lease },
            versions: versions.clone(),
        };
        let worker = |_| Worker {
            cache: HotCache::new(Some(shared.clone())),
            line: Line { writes: WriteTracker::new(Some(versions.clone())), ..Line::default() },
            asked: VecDeque::new(),
            reports: VecDeque::new(),
            tracked: BTreeSet::new(),
        };
        let nothing = Change { held: Held::default(), at: Moment(0), is_ours: false };
        World {
            random: Random::new(seed),
            now: Moment(1_000_000_000),
            workers: (0..WORKERS).map(worker).collect(),
            late: Vec::new(),
            history: vec![vec![nothing]; KEYS],
            known: [1; KEYS],
            count: 0,
            hits: 0,
            mistake,
        }
    }

    fn micros(&self) -> u64 {
        self.now.0 / 1000
    }

    // The datastore ----------------------------------------------------------------------------------------------

    fn change(&mut self, key: usize, held: Held, is_ours: bool) {
        self.history[key].push(Change { held, at: self.now, is_ours });
        let mut push = Vec::new();
        encode::head(b'>', 2, &mut push);
        encode::bulk(b"invalidate", &mut push);
        encode::array_head(1, &mut push);
        encode::bulk(name(key).as_bytes(), &mut push);
        for worker in self.workers.iter_mut().filter(|_| self.mistake != Mistake::TrustsForever) {
            if worker.tracked.remove(&key) {
                worker.reports.push_back(Report::Push(push.clone()));
            }
        }
    }

    fn execute(&mut self, request: &Request, is_ours: bool) -> Vec<(usize, usize)> {
        let keys = match request {
            Request::Set(keys, held) => {
                keys.iter().for_each(|key| self.change(*key, *held, is_ours));
                keys.clone()
            }
            Request::RemoveAll => {
                (0..KEYS).for_each(|key| self.change(key, Held::default(), is_ours));
                (0..KEYS).collect()
            }
            Request::Get(key) => vec![*key],
        };
        keys.into_iter().map(|key| (key, self.history[key].len())).collect()
    }

    fn held(&self, key: usize) -> Held {
        let held = self.history[key].last().expect("the first one is nothing").held;
        if held.expires_at.is_some_and(|at| at <= self.micros()) { Held::default() } else { held }
    }

    /// Answers the next request on the connection that fills entries.
    fn report(&mut self, number: usize) {
        let Some(request) = self.workers[number].asked.pop_front() else { return };
        let words: Vec<&[u8]> = Arguments::of(&request).collect();
        let key = words.get(1).and_then(|word| (0..KEYS).find(|key| name(*key).as_bytes() == *word));
        let mut reply = Vec::new();
        match (words[0], key) {
            (b"GETRANGE", Some(key)) => {
                let value = self.held(key).write.map_or_default(|write| write.to_string());
                encode::bulk(value.as_bytes(), &mut reply);
            }
            (_, Some(key)) => {
                let held = self.held(key);
                let millis = held.expires_at.map_or(-1, |at| ((at - self.micros()) / 1000) as i64);
                encode::integer(if held.write.is_none() { -2 } else { millis }, &mut reply);
            }
            _ => encode::status("OK", &mut reply),
        }
        self.workers[number].tracked.extend(key);
        self.workers[number].reports.push_back(Report::Reply(reply));
    }

    // The node ---------------------------------------------------------------------------------------------------

    fn ask(&mut self, number: usize, request: Request, words: &[&str]) {
        let writes = &mut self.workers[number].line.writes;
        let is_counted = match self.mistake {
            Mistake::RemovesWhenAnswered => false,
            _ => writes.begin_for_all_keys() || writes.begin(&frame(words), true),
        };
        if is_counted && self.mistake == Mistake::EndsAtOnce {
            writes.end();
        }
        self.workers[number].line.requests.push_back((request, is_counted && self.mistake != Mistake::EndsAtOnce));
    }

    fn write(&mut self, number: usize) {
        self.count += 1;
        let expires_at =
            (self.random.below(3) == 0).then(|| self.micros() + 1000 * (1 + self.random.below(300) as u64));
        let held = Held { write: Some(self.count), expires_at };
        let (a, b) = (self.random.below(KEYS), self.random.below(KEYS));
        match self.random.below(12) {
            0 => self.ask(number, Request::RemoveAll, &["FLUSHALL"]),
            // Its keys are not declared.
            1 => self.ask(number, Request::Set(vec![a], held), &["EVAL", "...", "0"]),
            2 | 3 => self.ask(number, Request::Set(vec![a, b], held), &["MSET", &name(a), "", &name(b), ""]),
            _ => self.ask(number, Request::Set(vec![a], held), &["SET", &name(a), ""]),
        }
    }

    /// The datastore executes the oldest request of a worker's clients.
    fn serve(&mut self, number: usize) {
        if let Some((request, is_counted)) = self.workers[number].line.requests.pop_front() {
            let done = self.execute(&request, true);
            self.workers[number].line.replies.push_back((done, is_counted));
        }
    }

    /// A client gets its reply.
    fn reply(&mut self, number: usize) {
        let line = &mut self.workers[number].line;
        let Some((done, is_counted)) = line.replies.pop_front() else { return };
        if is_counted {
            line.writes.end();
        }
        if self.mistake == Mistake::RemovesWhenAnswered {
            let remove =
                |worker: &mut Worker| done.iter().for_each(|(key, _)| worker.cache.remove_value(name(*key).as_bytes()));
            self.workers.iter_mut().for_each(remove);
        }
        for (key, count) in done {
            let ours = self.history[key][..count].iter().rposition(|change| change.is_ours).map_or(1, |last| last + 1);
            self.known[key] = self.known[key].max(ours);
        }
    }

    /// The connection for clients is lost. Some of its requests are executed much later.
    fn lose(&mut self, number: usize) {
        let line = &mut self.workers[number].line;
        line.replies.clear();
        match self.mistake {
            Mistake::ForgetsLost => (0..line.requests.len()).for_each(|_| line.writes.end()),
            _ => line.writes.lose(),
        }
        for (request, _) in std::mem::take(&mut line.requests) {
            if self.random.below(2) == 0 {
                let delay = Duration::from_millis(self.random.below(DOUBT.as_millis() as usize) as u64);
                self.late.push((request, self.now + delay));
            }
        }
    }

    /// A worker reads what the datastore has sent it for its entries.
    fn listen(&mut self, number: usize) {
        let worker = &mut self.workers[number];
        match worker.reports.pop_front() {
            Some(Report::Reply(frame)) => _ = worker.cache.on_reply(&frame, false, self.now),
            Some(Report::Push(frame)) => worker.cache.on_push(&frame),
            None => {}
        }
    }

    /// Returns false if the answer breaks the promise.
    fn read(&mut self, number: usize, key: usize) -> bool {
        let (now, micros) = (self.now, self.micros());
        let clock = if self.mistake == Mistake::IgnoresExpiry { 0 } else { micros };
        let cache = &mut self.workers[number].cache;
        cache.sample(name(key).as_bytes(), now);
        let answer = cache.get(name(key).as_bytes(), now, || clock).map(|text| match text {
            Text::Missing => None,
            Text::Reply(reply, _) => {
                let value = Arguments::of(&[b"*1\r\n", reply].concat()).next().map_or_default(<[u8]>::to_vec);
                String::from_utf8(value).expect("digits").parse::<u64>().ok()
            }
        });
        while let Some(frames) = self.workers[number].cache.ask(now, micros) {
            self.workers[number].asked.extend(frames);
        }
        let Some(write) = answer else {
            if self.random.below(4) == 0 {
                self.ask(number, Request::Get(key), &["GET", &name(key)]);
            }
            return true;
        };
        self.hits += 1;
        let history = &self.history[key];
        // A change past the node may be missed for the time of the lease.
        let is_right = |at: usize| {
            let held = history[at].held;
            let is_expired = held.expires_at.is_some_and(|expires_at| expires_at <= micros);
            let is_recent = history.get(at + 1).is_none_or(|next| now.since(next.at) <= LEASE);
            is_recent && if is_expired { write.is_none() } else { held.write == write }
        };
        (self.known[key] - 1..history.len()).any(is_right)
    }

    fn play(&mut self) -> bool {
        for _ in 0..1000 {
            let number = self.random.below(WORKERS);
            match self.random.below(40) {
                0..10 => {
                    let (key, count) = (self.random.below(KEYS), 1 + self.random.below(12));
                    if !(0..count).all(|_| self.read(number, key)) {
                        return false;
                    }
                }
                10 => self.write(number),
                11..17 => self.serve(number),
                17..23 => self.reply(number),
                23..29 => self.report(number),
                29..35 => self.listen(number),
                35 => {
                    self.count += 1;
                    let held = Held { write: Some(self.count), expires_at: None };
                    let key = self.random.below(KEYS);
                    self.change(key, held, false);
                }
                36 if self.random.below(4) == 0 => self.lose(number),
                37 if self.random.below(8) == 0 => {
                    let worker = &mut self.workers[number];
                    worker.cache.on_lost(self.now);
                    worker.asked.clear();
                    worker.reports.clear();
                    worker.tracked.clear();
                }
                _ => {
                    let millis = if self.random.below(20) == 0 { 2000 } else { 40 };
                    self.now = self.now + Duration::from_micros(1000 * self.random.below(millis) as u64 + 1);
                    let (due, late) = std::mem::take(&mut self.late).into_iter().partition(|(_, at)| *at <= self.now);
                    self.late = late;
                    let due: Vec<(Request, Moment)> = due;
                    due.iter().for_each(|(request, _)| _ = self.execute(request, true));
                }
            }
        }
        true
    }
}

#[test]
fn answers_from_memory_keep_the_promise() {
    let mut hits = 0;
    for seed in 1..200 {
        let mut world = World::new(seed, Mistake::None);
        assert!(world.play(), "seed {seed}");
        hits += world.hits;
    }
    assert!(hits > 1_000, "{hits}");
}

#[test]
fn planted_bugs_are_found() {
    use Mistake::{EndsAtOnce, ForgetsLost, IgnoresExpiry, RemovesWhenAnswered, TrustsForever};
    for mistake in [RemovesWhenAnswered, EndsAtOnce, ForgetsLost, IgnoresExpiry, TrustsForever] {
        let is_found = (1..3000).any(|seed| !World::new(seed, mistake).play());
        assert!(is_found, "{mistake:?}");
    }
}
