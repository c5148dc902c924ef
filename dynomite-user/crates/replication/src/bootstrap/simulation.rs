//! Plays the end of filling with random delays, pauses that end too early, and writes that another datacenter sends for distribution.
//! In the end both datastores must have executed the same writes, each of them once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_base::random::Random;
use dynomite_ring::Place;
use dynomite_state::{PauseStatus, Reported, WritePause, write_pause};

use crate::quiescence::{FillDecision, Quiet, all_are};

/// The far member sends its writes to `FORWARDER`, which distributes them.
const FAR: usize = 3;
const FORWARDER: usize = 2;
const MEMBERS: usize = 4;
/// So short that a pause sometimes ends too early.
const LIMIT: Duration = Duration::from_millis(90);

/// A planted bug. The simulation must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    None,
    NoPause,
    OneRound,
    EndsEarly,
    IgnoresExpired,
}

#[derive(Default)]
struct Member {
    pause: WritePause,
    reported: Arc<Reported>,
    /// It sends writes to the filled node, too.
    knows: bool,
    under_way: BTreeSet<u32>,
    to_source: VecDeque<u32>,
    to_filled: VecDeque<u32>,
    to_forwarder: VecDeque<u32>,
}

/// Where the joining node stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Pausing,
    Leaving { end: usize },
    Telling,
    Ending,
    Done,
}

struct World {
    random: Random,
    now: Moment,
    members: Vec<Member>,
    writes: u32,
    source: Vec<u32>,
    filled: Vec<u32>,
    /// The filled datastore executes what the source has executed.
    follows: bool,
    /// The writes that the joining node keeps. `None`: it refuses them.
    kept: Option<Vec<u32>>,
    step: Step,
    id: u64,
    quiet: Quiet,
    answers: Vec<PauseStatus>,
    mistake: Mistake,
}

impl World {
    fn new(seed: u64, mistake: Mistake) -> World {
        let member = |_| {
            let mut member = Member::default();
            member.reported = member.pause.add_worker();
            member
        };
        World {
            random: Random::new(seed),
            now: Moment(0),
            members: (0..MEMBERS).map(member).collect(),
            writes: 0,
            source: Vec::new(),
            filled: Vec::new(),
            follows: true,
            kept: None,
            step: Step::Pausing,
            id: 1,
            quiet: Quiet::default(),
            answers: Vec::new(),
            mistake,
        }
    }

    /// One member distributes a write. It is under way there until the source has answered.
    fn distribute(&mut self, member: usize, write: u32) {
        let member = &mut self.members[member];
        member.under_way.insert(write);
        member.to_source.push_back(write);
        if member.knows {
            member.to_filled.push_back(write);
        }
    }

    fn client_writes(&mut self, number: usize) {
        if self.members[number].pause.until(self.now).is_some() {
            return;
        }
        self.writes += 1;
        if number == FAR {
            self.members[FAR].under_way.insert(self.writes);
            self.members[FAR].to_forwarder.push_back(self.writes);
        } else {
            self.distribute(number, self.writes);
        }
    }

    fn deliver(&mut self, number: usize, way: usize) {
        match way {
            0 => {
                if let Some(write) = self.members[number].to_source.pop_front() {
                    self.source.push(write);
                    self.members[number].under_way.remove(&write);
                }
            }
            1 => {
                if let Some(write) = self.members[number].to_filled.pop_front() {
                    match &mut self.kept {
                        _ if self.step == Step::Done => self.filled.push(write),
                        Some(kept) => kept.push(write),
                        None => {}
                    }
                }
            }
            // The forwarder answers before the source has.
            _ => {
                if let Some(write) = self.members[FAR].to_forwarder.pop_front() {
                    self.distribute(FORWARDER, write);
                    self.report(FORWARDER);
                    self.members[FAR].under_way.remove(&write);
                }
            }
        }
    }

    fn replicate(&mut self) {
        if self.follows && self.filled.len() < self.source.len() {
            self.filled.push(self.source[self.filled.len()]);
        }
    }

    fn report(&mut self, number: usize) {
        let member = &self.members[number];
        if member.pause.is_on() {
            let writes = member.under_way.len() + member.to_filled.len();
            member.pause.report(&member.reported, |_, _| writes);
        }
    }

    /// The member learns of the node that takes writes.
    fn on_received(&mut self, number: usize) {
        let member = &mut self.members[number];
        if let Some(place) = member.pause.awaited() {
            member.knows = true;
            member.pause.learned(&place);
        }
    }

    /// The joining node asks the next member, or acts on the answers of all.
    fn go_on(&mut self) {
        let asked = match self.step {
            Step::Pausing => Some(write_pause::PauseStep::Wait),
            Step::Telling => Some(write_pause::PauseStep::Learn),
            Step::Ending => Some(write_pause::PauseStep::End),
            Step::Leaving { .. } | Step::Done => None,
        };
        if let Some(asked) = asked
            && self.answers.len() < MEMBERS
        {
            let pause = &self.members[self.answers.len()].pause;
            let (status, _) = pause.ask(self.id, &Place::default(), LIMIT, asked, self.now);
            self.answers.push(status);
            if self.mistake == Mistake::EndsEarly && status == PauseStatus::Knows {
                pause.ask(self.id, &Place::default(), LIMIT, write_pause::PauseStep::End, self.now);
            }
            return;
        }
        match self.step {
            Step::Pausing => {
                let answers = std::mem::take(&mut self.answers);
                let verdict = self.quiet.on_round(&answers);
                let is_enough = match self.mistake {
                    Mistake::NoPause => true,
                    Mistake::OneRound => answers.iter().all(|status| *status == PauseStatus::Waits(0)),
                    _ => verdict == FillDecision::Done,
                };
                match verdict {
                    _ if is_enough => self.step = Step::Leaving { end: self.source.len() },
                    FillDecision::Failed(_) => self.begin_again(),
                    FillDecision::Wait | FillDecision::Done => {}
                }
            }
            Step::Leaving { end } if self.filled.len() >= end => {
                (self.follows, self.kept, self.step) = (false, Some(Vec::new()), Step::Telling);
            }
            Step::Telling | Step::Ending => {
                let answers = std::mem::take(&mut self.answers);
                let is_over = |status: &PauseStatus| {
                    matches!(status, PauseStatus::Knows | PauseStatus::Ended | PauseStatus::Expired)
                };
                let is_careless = matches!(self.mistake, Mistake::IgnoresExpired | Mistake::EndsEarly);
                let (wanted, next) = match self.step {
                    Step::Telling => (PauseStatus::Knows, Step::Ending),
                    _ => (PauseStatus::Ended, Step::Done),
                };
                match all_are(wanted, &answers) {
                    FillDecision::Done => self.step = next,
                    _ if is_careless && answers.iter().all(is_over) => self.step = next,
                    FillDecision::Failed(_) => self.begin_again(),
                    FillDecision::Wait => {}
                }
                if self.step == Step::Done {
                    self.end();
                }
            }
            Step::Leaving { .. } | Step::Done => {}
        }
    }

    fn end(&mut self) {
        self.filled.extend(self.kept.take().unwrap_or_default());
        // The news reaches all members sooner or later.
        self.members.iter_mut().for_each(|member| member.knows = true);
    }

    fn begin_again(&mut self) {
        let cancel = |member: &Member| {
            member.pause.ask(self.id, &Place::default(), LIMIT, write_pause::PauseStep::Cancel, self.now)
        };
        self.members.iter().for_each(|member| _ = cancel(member));
        self.id += 1;
        (self.step, self.kept, self.follows) = (Step::Pausing, None, true);
        (self.quiet, self.answers, self.filled) = (Quiet::default(), Vec::new(), Vec::new());
    }

    /// Returns true if both datastores have the same writes, each of them once.
    fn play(mut self) -> bool {
        let mut rest = 300;
        while rest > 0 {
            assert!(self.writes < 1_000_000, "it never ends");
            rest -= usize::from(self.step == Step::Done);
            let (member, way) = (self.random.below(MEMBERS), self.random.below(3));
            match self.random.below(16) {
                0 | 1 => self.client_writes(member),
                2..6 => self.deliver(member, way),
                6..8 => self.replicate(),
                8..10 => self.report(member),
                10 => self.on_received(member),
                11 => self.now = self.now + Duration::from_millis(2),
                _ => self.go_on(),
            }
        }
        for _ in 0..2 {
            for number in 0..MEMBERS * 3 {
                (0..self.writes).for_each(|_| self.deliver(number % MEMBERS, 2 - number / MEMBERS));
            }
        }
        let all: BTreeSet<u32> = self.source.iter().copied().collect();
        assert!(all.len() == self.source.len() && all.len() == self.writes as usize);
        self.filled.sort_unstable();
        self.filled == all.into_iter().collect::<Vec<_>>()
    }
}

#[test]
fn every_write_is_executed_once() {
    for seed in 1..300 {
        assert!(World::new(seed, Mistake::None).play(), "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for mistake in [Mistake::NoPause, Mistake::OneRound, Mistake::EndsEarly, Mistake::IgnoresExpired] {
        let is_found = (1..3000).any(|seed| !World::new(seed, mistake).play());
        assert!(is_found, "{mistake:?}");
    }
}
