//! `bench distance`: two datacenters of three racks of two nodes, with a round trip of 150 ms between them. Clients in both write at
//! a fixed rate. Measures how far the other datacenter is behind.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Random, SetOnDrop, Value, until};
use serde_json::json;

use crate::network::Sides;
use crate::{Args, machine, report};

const ONE_WAY: Duration = Duration::from_millis(75);
const WRITES_PER_SECOND: u32 = 52_000;
const PIPELINE: u32 = 250;
const KEYS: usize = 20_000;
/// The members that have a writing client: two in each datacenter.
const WRITERS: [usize; 4] = [0, 3, 6, 9];

/// Returns the number of acknowledged writes.
fn write(mut client: Client, seed: u64, is_over: &AtomicBool) -> u64 {
    let (mut random, mut count, mut next) = (Random::from_seed(seed), 0, Instant::now());
    let set = |number| {
        request(["SET".to_owned(), format!("k{seed}:{}", random.below(KEYS / WRITERS.len())), format!("{number:0100}")])
    };
    let requests: Vec<Vec<u8>> = (0..64 * PIPELINE).map(set).collect();
    let batches: Vec<Vec<u8>> = requests.chunks(PIPELINE as usize).map(<[_]>::concat).collect();
    for batch in batches.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
        thread::sleep(next.saturating_duration_since(Instant::now()));
        next += Duration::from_secs(1) * PIPELINE * WRITERS.len() as u32 / WRITES_PER_SECOND;
        client.send(batch);
        (0..PIPELINE).for_each(|_| assert_eq!(client.reply(), Value::ok()));
        count += u64::from(PIPELINE);
    }
    count
}

/// Returns the keys of a datastore, and their values.
fn content(datastore: &mut Client) -> (Vec<String>, Value) {
    let mut keys: Vec<String> = datastore.ask("KEYS *").elements().iter().map(Value::text).collect();
    keys.sort_unstable();
    let values = datastore.call(["MGET"].into_iter().chain(keys.iter().map(String::as_str)));
    (keys, values)
}

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let length = Duration::from_secs_f64(args.seconds.unwrap_or(if args.quick { 5.0 } else { 30.0 }));
    let sides = Sides::start(args, Shape::log(2, 3, 2), ONE_WAY, |place| place.datacenter)?;
    let cluster = &sides.cluster;
    let (is_over, mut delays, mut lag, started) = (&AtomicBool::new(false), Vec::new(), (0, 0), Instant::now());
    let writes = thread::scope(|scope| {
        let end = SetOnDrop(is_over);
        let writers = WRITERS
            .map(|at| (cluster.client(at), at as u64))
            .map(|(client, seed)| scope.spawn(move || write(client, seed, is_over)));
        let (mut near, mut far) = (cluster.client(1), cluster.client(11));
        while started.elapsed() < length {
            let (sent, value) = (Instant::now(), delays.len().to_string());
            near.call(["SET", "probe", &value]);
            while far.ask("GET probe").text() != value {
                thread::sleep(Duration::from_millis(2));
            }
            delays.push(sent.elapsed().as_millis());
            if delays.len() % 50 == 0 {
                lag = (sides.greatest("lag_entries").max(lag.0), sides.greatest("lag_seconds").max(lag.1));
            }
        }
        drop(end);
        writers.into_iter().map(|writer| writer.join().map_err(|_| anyhow!("a writer has failed"))).sum::<Result<u64>>()
    })?;
    let rate = writes as f64 / started.elapsed().as_secs_f64();
    until("every replica has applied the log", || sides.greatest("lag_entries") == 0);
    ensure!(sides.greatest("entries_overflowed") == 0, "a log has overflowed");
    let contents: Vec<_> = cluster.datastores().iter_mut().map(content).collect();
    ensure!(contents.chunks(2).all(|rack| *rack == contents[..2]), "the replicas differ");

    delays.sort_unstable();
    let (median, longest) = (delays[delays.len() / 2], delays[delays.len() - 1]);
    let text = format!(
        "12 nodes have replicated {rate:.0} SETs a second to 6 replicas each. A write was visible in the other datacenter after \
         {median} ms (median of {}), and after {longest} ms at most; the way takes {} ms. The nodes have reported a lag of at most \
         {} entries and {} s. All replicas are equal.\n",
        delays.len(),
        ONE_WAY.as_millis(),
        lag.0,
        lag.1,
    );
    let numbers =
        json!({ "per_second": rate, "median_millis": median, "longest_millis": longest, "lag_entries": lag.0 });
    let directory = dynomite_tests::need::target().join("bench");
    report::write("Two datacenters", &text, &numbers, &directory, args.save.as_deref())
}
