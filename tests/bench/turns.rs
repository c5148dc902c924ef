//! Servers take turns with a fixed number of requests over connections that stay open: on a shared machine a disturbance then
//! hits all of them, and ratios within a round mean something.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::interval::Sample;
use crate::load::{Generator, Load};
use crate::machine::{CpuOf, CpuParts};
use crate::places::Server;

/// The time of one turn at the first server.
pub const TURN: Duration = Duration::from_millis(40);

/// Requests per second, and the processor time for one, in microseconds.
pub type Turn = (f64, CpuParts);

pub struct Turns<'p> {
    places: &'p [Server],
    /// `None`: the server has failed, or is no longer measured.
    generators: Vec<Option<Generator>>,
    /// The number of requests of one turn.
    pub requests: u64,
    rounds: usize,
}

impl<'p> Turns<'p> {
    /// Connects to all servers and warms them up.
    pub fn begin(load: Load, places: &'p [Server], time: Duration) -> Result<Turns<'p>> {
        let connect = |place| -> Result<Generator> {
            let mut generator = Generator::connect(load, place)?;
            generator.run(5 * time)?;
            Ok(generator)
        };
        let mut generators: Vec<_> = places.iter().map(|place| noted(place, load, connect(place))).collect();
        let first = generators[0].as_mut().context("the first server fails")?;
        let outstanding = (load.connections * load.pipeline) as u64;
        let requests = (first.run(5 * time)?.per_second() * time.as_secs_f64()) as u64 + 2 * outstanding;
        Ok(Turns { places, generators, requests, rounds: 0 })
    }

    /// Returns the connections to a server.
    pub fn generator(&mut self, place: usize) -> Result<&mut Generator> {
        self.generators[place].as_mut().with_context(|| format!("{} fails", self.places[place].name))
    }

    /// Measures only these servers from now on.
    pub fn keep_only(&mut self, places: [usize; 2]) {
        for (place, generator) in self.generators.iter_mut().enumerate() {
            generator.take_if(|_| !places.contains(&place));
        }
    }

    /// Measures every server once. `None`: it fails.
    pub fn round(&mut self, load: Load) -> Vec<Option<Turn>> {
        // Each server is first equally often, and each comes before and after each other one.
        let mut order: Vec<usize> = (0..self.places.len()).collect();
        order.rotate_left(self.rounds / 2 % self.places.len());
        if self.rounds % 2 == 1 {
            order.reverse();
        }
        self.rounds += 1;
        let mut turns = vec![None; self.places.len()];
        for place in order {
            let Some(generator) = &mut self.generators[place] else { continue };
            let cpu = CpuOf::now(&self.places[place]);
            let done = generator.run_requests(self.requests);
            let spent = cpu.since();
            turns[place] = noted(&self.places[place], load, done)
                .map(|done| (done.per_second(), spent.per_request(done.requests)));
            if turns[place].is_none() {
                self.generators[place] = None;
            }
        }
        turns
    }
}

/// One of the numbers of a turn.
pub type Quantity = fn(&Turn) -> f64;

pub fn rate(turn: &Turn) -> f64 {
    turn.0
}

pub fn cpu(turn: &Turn) -> f64 {
    turn.1.total()
}

/// Returns the raw numbers of all rounds.
pub fn numbers(rounds: &[Vec<Turn>]) -> Value {
    let round = |round: &Vec<Turn>| round.iter().map(|(rate, parts)| json!([rate, parts.0])).collect::<Value>();
    rounds.iter().map(round).collect()
}

/// Formats the parts of a server's processor time.
pub fn cpu_parts(rounds: &[Vec<Turn>], place: usize) -> String {
    CpuParts::show_medians(&rounds.iter().map(|round| round[place].1).collect::<Vec<_>>())
}

/// Returns what a server had in proportion to another one in the same round.
pub fn ratio(rounds: &[Vec<Turn>], place: usize, other: usize, value: Quantity) -> Sample {
    let ratios = rounds.iter().map(|round| value(&round[place]) / value(&round[other])).collect();
    Sample::new(ratios).expect("there are rounds")
}

fn noted<T>(place: &Server, load: Load, result: Result<T>) -> Option<T> {
    result.inspect_err(|error| eprintln!("{}, {}: {error:#}", load.name(), place.name)).ok()
}
