//! `bench absence --cut`: a rack or a datacenter is cut off while clients write on both sides. Measures what those clients notice
//! when it returns, and how long both sides need to catch up.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::resp::request;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Random, SetOnDrop, Value};
use serde_json::json;

use crate::network::{Sides, at_quorum};
use crate::outage::differing;
use crate::{Args, report};

const ONE_WAY: Duration = Duration::from_millis(30);
const PATIENCE: Duration = Duration::from_mins(30);
/// A side sends 1 MB a second in SETs of 250 bytes.
const WRITES_PER_SECOND: u32 = 4000;
const VALUE_BYTES: usize = 210;
const PIPELINE: u32 = 40;
const PHASES: [&str; 3] = ["connected", "cut", "catching up"];
const SIDES: [&str; 2] = ["staying", "returning"];
const BEFORE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Cut {
    /// The last of three racks, at `dc_one`
    Rack,
    /// The second of two datacenters of three racks, 60 ms apart, at `dc_quorum`
    Datacenter,
}

#[derive(Clone, Default)]
struct Noticed {
    writes: u64,
    errors: u64,
    first_error: Option<String>,
    longest: Duration,
}

/// One client's phases, and for each of its keys the number of the last write. `None`: it has failed, or there was none.
struct Written([Noticed; PHASES.len()], Vec<Option<u64>>);

fn key(side: usize, number: usize) -> String {
    format!("k{side}:{number:08}")
}

/// Each pipeline ends with a read. A pipeline counts for the phase in which it ends.
fn write(mut client: Client, (side, keys): (usize, usize), phase: &AtomicUsize, is_over: &AtomicBool) -> Written {
    let (mut random, mut next, mut count) = (Random::from_seed(side as u64), Instant::now(), 0);
    let Written(mut phases, mut last) = Written(Default::default(), vec![None; keys]);
    while !is_over.load(Ordering::Relaxed) {
        thread::sleep(next.saturating_duration_since(Instant::now()));
        next += Duration::from_secs(1) * PIPELINE / WRITES_PER_SECOND;
        let writes: Vec<(usize, u64)> =
            (count..count + u64::from(PIPELINE)).map(|at| (random.below(keys), at)).collect();
        let set =
            |(at, value): &(usize, u64)| request(["SET".into(), key(side, *at), format!("{value:0VALUE_BYTES$}")]);
        let bytes: Vec<u8> = writes.iter().flat_map(set).chain(request(["GET".into(), key(side, 0)])).collect();
        let started = Instant::now();
        client.send(&bytes);
        let replies: Vec<Value> = (0..=PIPELINE).map(|_| client.reply()).collect();
        let noticed = &mut phases[phase.load(Ordering::Relaxed)];
        noticed.longest = noticed.longest.max(started.elapsed());
        for ((at, value), reply) in writes.into_iter().zip(&replies) {
            last[at] = (!reply.is_error()).then_some(value);
            noticed.writes += u64::from(!reply.is_error());
        }
        for error in replies.iter().filter(|reply| reply.is_error()) {
            noticed.errors += 1;
            noticed.first_error.get_or_insert_with(|| error.text());
        }
        count += u64::from(PIPELINE);
    }
    Written(phases, last)
}

/// Returns the keys that lack their last acknowledged value.
fn lost(datastore: &mut Client, side: usize, last: &[Option<u64>]) -> usize {
    let known: Vec<(usize, u64)> = last.iter().enumerate().filter_map(|(at, value)| Some((at, (*value)?))).collect();
    let of_chunk = |chunk: &[(usize, u64)]| {
        let values = datastore.call(["MGET".to_owned()].into_iter().chain(chunk.iter().map(|(at, _)| key(side, *at))));
        let is_lost =
            |((_, value), found): &(&(usize, u64), &Value)| **found != Value::bulk(format!("{value:0VALUE_BYTES$}"));
        chunk.iter().zip(values.elements()).filter(is_lost).count()
    };
    known.chunks(1000).map(of_chunk).sum()
}

fn has_caught_up(sides: &Sides) -> bool {
    thread::sleep(Duration::from_millis(100));
    let has_probes = |datastore: &mut Client| datastore.ask("EXISTS probe0 probe1").integer() == Some(2);
    sides.sums(["ready", "keys_in_doubt"]) == [sides.nodes().count() as u64, 0]
        && sides.greatest("lag_seconds") == 0
        && sides.cluster.datastores().iter_mut().all(has_probes)
}

pub fn run(args: &Args, cut: Cut, away: Duration) -> Result<()> {
    let (title, sides) = match cut {
        Cut::Rack => {
            ("A rack is cut off", Sides::start(args, Shape::log(1, 3, 1), Duration::ZERO, |place| place.rack / 2)?)
        }
        Cut::Datacenter => (
            "A datacenter is cut off",
            Sides::start(args, at_quorum(Shape::log(2, 3, 1)), ONE_WAY, |place| place.datacenter)?,
        ),
    };
    let (members, keys) = ([0, sides.nodes().count() - 1], args.keys.map_or(100_000, usize::from));
    // A new cluster fills its datastores by rebuilds, too.
    let at_start = sides.sums(["keys_copied", "rebuilds"]);
    let (phase, is_over, mut bytes) = (&AtomicUsize::new(0), &AtomicBool::new(false), 0);
    let (written, caught_up_in) = thread::scope(|scope| -> Result<_> {
        let (end, clients) = (SetOnDrop(is_over), members.map(|at| sides.cluster.client(at)));
        let start = |(side, client)| scope.spawn(move || write(client, (side, keys), phase, is_over));
        let writers: Vec<_> = clients.into_iter().enumerate().map(start).collect();
        thread::sleep(BEFORE);
        phase.store(1, Ordering::Relaxed);
        sides.network.set_cut(true);
        thread::sleep(away);
        // A side whose log is full takes its probe only after the return.
        let mut missing = vec![0, 1];
        let mut probe = || {
            missing.retain(|side| sides.cluster.client(members[*side]).ask(&format!("SET probe{side} 1")).is_error());
        };
        probe();
        phase.store(2, Ordering::Relaxed);
        sides.network.set_cut(false);
        let (started, before) = (Instant::now(), sides.network.bytes());
        let is_done = || {
            probe();
            has_caught_up(&sides)
        };
        ensure!(holds_within(PATIENCE, is_done), "not caught up in {PATIENCE:?}");
        let caught_up_in = started.elapsed();
        bytes = sides.network.bytes() - before;
        drop(end);
        let written = writers.into_iter().map(|writer| writer.join().map_err(|_| anyhow!("a writer has failed")));
        Ok((written.collect::<Result<Vec<_>>>()?, caught_up_in))
    })?;
    // The reports must have the last writes.
    thread::sleep(Duration::from_secs(1));
    ensure!(holds_within(PATIENCE, || sides.greatest("lag_entries") == 0), "a replica lacks entries in the end");
    let datastores: Vec<_> = sides.datastores().collect();
    let differing: usize = datastores[1..].iter().map(|other| differing(datastores[0], other)).sum();
    let lost: usize =
        written.iter().enumerate().map(|(side, one)| lost(&mut datastores[0].client(), side, &one.1)).sum();

    let mut text =
        "| side | while | SETs a second | errors | longest wait | first error |\n|---|---|---|---|---|---|\n"
            .to_owned();
    let mut rows = Vec::new();
    for (side, Written(phases, _)) in SIDES.iter().zip(&written) {
        for ((name, noticed), time) in PHASES.iter().zip(phases).zip([BEFORE, away, caught_up_in]) {
            let (rate, millis) = (noticed.writes as f64 / time.as_secs_f64(), noticed.longest.as_millis());
            let (errors, error) = (noticed.errors, noticed.first_error.as_deref().unwrap_or_default());
            text += &format!("| {side} | {name} | {rate:.0} | {errors} | {millis} ms | {error} |\n");
            rows.push(
                json!({ "side": side, "phase": name, "per_second": rate, "errors": errors, "longest_millis": millis }),
            );
        }
    }
    let (at_end, seconds) = (sides.sums(["keys_copied", "rebuilds"]), caught_up_in.as_secs_f64());
    let [copied, rebuilds] = [0, 1].map(|at| at_end[at] - at_start[at]);
    text += &format!(
        "\nCut for {} s: all replicas had caught up {seconds:.1} s after the return, with {:.0} MB between the sides, {copied} \
         copied keys and {rebuilds} rebuilds. {lost} keys lack their last write, and {differing} differ.\n",
        away.as_secs(),
        bytes as f64 / 1e6,
    );
    let numbers =
        json!({ "phases": rows, "caught_up_seconds": seconds, "bytes": bytes, "keys_copied": copied, "lost": lost });
    report::write(title, &text, &numbers, &dynomite_tests::need::target().join("bench"), args.save.as_deref())?;
    ensure!(lost + differing == 0, "keys are lost or differ");
    Ok(())
}
