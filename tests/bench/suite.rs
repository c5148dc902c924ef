//! Runs the measurements in rounds: in each round every server is measured once for every task.

use std::time::Duration;

use anyhow::Result;
use dynomite_tests::need::target;

use crate::Args;
use crate::interval::{Claim, RoundLimits};
use crate::load::{Generator, Load};
use crate::machine::{self, CpuParts};
use crate::places::Server;
use crate::report::{Measured, Report, Unit, median};
use crate::turns::{TURN, Turn, Turns};

type Measure = Box<dyn Fn(&Server, Duration) -> Result<Vec<Option<f64>>>>;

type ExternalTurn = Box<dyn Fn(&Server) -> Result<Turn>>;

/// One measurement.
pub enum Task {
    /// Maximum throughput, and processor time per request.
    Throughput(Load, Claims),
    /// The same under this name, with another program as the client.
    External(String, Claims, ExternalTurn),
    Other(Other),
}

/// The targets of one server, in proportion to the first one.
#[derive(Clone, Copy, Default)]
pub struct Claims {
    pub server: usize,
    pub rate_min: Option<f64>,
    pub cpu_max: Option<f64>,
}

impl Claims {
    fn add_to(self, report: &mut Report, [rate, cpu]: [String; 2]) {
        report.claims.extend(self.rate_min.map(|least| (rate, self.server, Claim::AtLeast(least))));
        report.claims.extend(self.cpu_max.map(|most| (cpu, self.server, Claim::AtMost(most))));
    }
}

/// Returns the names of the two lines of a throughput.
fn line_names(name: &str) -> [String; 2] {
    [name.to_owned(), format!("{name}, CPU of all processes per request")]
}

/// A line of the report, or several.
pub struct Other {
    lines: Vec<(String, Unit)>,
    /// Measured in the first round only, because the value does not vary and takes long.
    once: bool,
    measure: Measure,
}

impl Task {
    pub fn new(name: String, unit: Unit, measure: impl Fn(&Server, Duration) -> Result<Option<f64>> + 'static) -> Task {
        let measure = move |place: &Server, time| Ok(vec![measure(place, time)?]);
        Task::Other(Other { lines: vec![(name, unit)], once: false, measure: Box::new(measure) })
    }

    pub fn once(self) -> Task {
        match self {
            Task::Other(other) => Task::Other(Other { once: true, ..other }),
            Task::Throughput(..) | Task::External(..) => self,
        }
    }

    pub fn throughput(load: Load) -> Task {
        Task::Throughput(load, Claims::default())
    }

    fn names(&self) -> Vec<String> {
        match self {
            Task::Throughput(load, _) => vec![load.name()],
            Task::External(name, ..) => vec![name.clone()],
            Task::Other(other) => other.lines.iter().map(|(name, _)| name.clone()).collect(),
        }
    }

    /// Median latency of single requests at a fixed rate. (Slower percentiles and the mean depend on other programs on
    /// the machine.)
    pub fn latency(load: Load, rate: f64) -> Task {
        let name = format!("{} at {}k/s, median latency", load.name(), rate / 1000.0);
        Task::new(name, Unit::Microseconds, move |place, time| {
            let mut generator = Generator::connect(load, place)?;
            generator.paced(rate, time / 5)?;
            Ok(Some(generator.paced(rate, time)?.1.median().as_secs_f64() * 1e6))
        })
    }

    /// The median and the 99th percentile of the latency at a fixed rate.
    pub fn percentiles(load: Load, rate: f64) -> Task {
        let line = |name| (format!("{} at {}k/s, {name}", load.name(), rate / 1000.0), Unit::Microseconds);
        let measure = move |place: &Server, time: Duration| {
            let mut generator = Generator::connect(load, place)?;
            generator.paced(rate, time / 5)?;
            let (_, latencies) = generator.paced(rate, time)?;
            Ok([0.5, 0.99].map(|share| Some(latencies.clone().percentile(share).as_secs_f64() * 1e6)).into())
        };
        Task::Other(Other { lines: ["p50", "p99"].map(line).into(), once: false, measure: Box::new(measure) })
    }

    /// Processor time of the server's own process.
    pub fn own_cpu(load: Load, rate: f64) -> Task {
        let name = format!("{} at {}k/s, CPU of its own per request", load.name(), rate / 1000.0);
        Task::new(name, Unit::Microseconds, move |place, time| {
            let mut generator = Generator::connect(load, place)?;
            generator.paced(rate, time / 5)?;
            let Some(before) = place.cpu() else { return Ok(None) };
            let (done, _) = generator.paced(rate, time * 2)?;
            let spent = place.cpu().unwrap_or(before).saturating_sub(before);
            Ok(Some(spent.as_secs_f64() * 1e6 / done.requests as f64))
        })
    }
}

/// Returns a low rate: an eighth of the maximum throughput of the first server, rounded to two digits.
pub fn pace(load: Load, place: &Server) -> Result<f64> {
    let mut generator = Generator::connect(load, place)?;
    generator.run(Duration::from_millis(200))?;
    let most =
        (0..9).map(|_| Ok(generator.run(Duration::from_millis(100))?.per_second())).collect::<Result<Vec<_>>>()?;
    let rate = median(most) / 8.0;
    let digits = 10_f64.powf(rate.log10().floor() - 1.0);
    Ok((rate / digits).round() * digits)
}

/// Runs every task on every server, round by round, and writes the report.
pub fn run(args: &Args, title: &str, places: &[Server], mut tasks: Vec<Task>) -> Result<()> {
    let limits = args.round_limits();
    let rounds = limits.least;
    // Many short measurements rather than a few long ones: disturbances by other programs last for seconds.
    let time = Duration::from_secs_f64(args.seconds.unwrap_or(0.3));
    // Each name is passed to `wants`, which records the filters that have matched.
    tasks.retain(|task| task.names().iter().filter(|name| args.wants(name)).count() > 0);
    let busy = machine::busy()?;
    if busy > 0.1 {
        eprintln!("the machine is {:.0} % busy with something else: these numbers are worth little", busy * 100.0);
    }
    let mut report = Report::new(title, places.iter().map(|place| place.name).collect(), rounds, time, busy);
    let mut others = Vec::new();
    for task in tasks {
        match task {
            Task::Throughput(load, claims) => {
                let mut turns = Turns::begin(load, places, args.seconds.map_or(TURN, Duration::from_secs_f64))?;
                throughput(&load.name(), claims, places, limits, &mut report, |round| {
                    if round == limits.least {
                        turns.keep_only([0, claims.server]);
                    }
                    Ok(turns.round(load))
                })?;
            }
            Task::External(name, claims, turn) => throughput(&name, claims, places, limits, &mut report, |round| {
                let mut done = vec![None; places.len()];
                for place in (0..places.len()).map(|place| (place + round) % places.len()) {
                    done[place] = Some(turn(&places[place])?);
                }
                Ok(done)
            })?,
            Task::Other(other) => others.push(other),
        }
    }
    for round in 0..rounds {
        for task in others.iter().filter(|task| round == 0 || !task.once) {
            let line = |(name, unit): &(String, Unit)| Measured {
                name: name.clone(),
                unit: *unit,
                values: vec![None; places.len()],
            };
            let mut lines: Vec<Measured> = task.lines.iter().map(line).collect();
            // Each server is first equally often.
            for turn in 0..places.len() {
                let place = (turn + round) % places.len();
                match (task.measure)(&places[place], time) {
                    Ok(values) => lines.iter_mut().zip(values).for_each(|(line, value)| line.values[place] = value),
                    Err(error) => eprintln!("{}, {}: {error:#}", task.lines[0].0, places[place].name),
                }
            }
            for line in lines {
                eprintln!("round {}: {}", round + 1, report.line(&line));
                report.add(line);
            }
        }
    }
    report.finish(&target().join("bench"), args.save.as_deref())
}

/// Adds two lines to the report: requests per second, and processor time per request.
fn throughput(
    name: &str,
    claims: Claims,
    places: &[Server],
    limits: RoundLimits,
    report: &mut Report,
    mut measure: impl FnMut(usize) -> Result<Vec<Option<Turn>>>,
) -> Result<()> {
    let names = line_names(name);
    claims.add_to(report, names.clone());
    let mut round = 0;
    while limits.needs_more(round, || report.is_open(&names)) {
        let done = measure(round)?;
        round += 1;
        let rates = done.iter().map(|turn| turn.map(|(rate, _)| rate)).collect();
        let is_known = |place: &Server| !place.processes().is_empty();
        let cpu = places.iter().zip(&done).map(|(place, turn)| turn.filter(|_| is_known(place)).map(|(_, cpu)| cpu));
        let cpu: Vec<Option<CpuParts>> = cpu.collect();
        let rates = Measured { name: names[0].clone(), unit: Unit::PerSecond, values: rates };
        eprintln!("round {round}: {}", report.line(&rates));
        report.add(rates);
        report.add_cpu(&names[1], &cpu);
    }
    Ok(())
}
