//! `bench rebuild`: one of two datastores restarts empty, and gets all keys from the other one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::resp::request;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Value, until};
use serde_json::json;

use crate::network::{Sides, figures};
use crate::{Args, machine, report};

const PATIENCE: Duration = Duration::from_secs(3600);
const FILL: &str = "for n = tonumber(ARGV[1]), ARGV[2] - 1 do redis.call('SET', 'key:' .. n, 'value:' .. n) end";

/// Writes the same keys directly into each datastore, which is faster than through the nodes. The steps are small, so that no
/// replica takes its datastore for one that has lost keys.
fn fill(sides: &Sides, keys: usize) -> Result<()> {
    let (mut datastores, mut done) = (sides.cluster.datastores(), 0);
    while done < keys {
        let end = keys.min(done + (done / 4).clamp(4, 20_000));
        datastores
            .iter_mut()
            .for_each(|one| one.send(&request(["EVAL", FILL, "0", &done.to_string(), &end.to_string()])));
        ensure!(datastores.iter_mut().all(|one| !one.reply().is_error()), "a datastore refuses the keys");
        done = end;
    }
    Ok(())
}

/// Returns the seconds of the rebuild, and its bytes.
fn measure(mut sides: Sides, keys: usize) -> Result<(f64, u64)> {
    fill(&sides, keys)?;
    // A log that has dropped an entry cannot fill the datastore by itself.
    ensure!(sides.cluster.client(0).ask("SET key:0 value:0") == Value::ok(), "the cluster takes no write");
    thread::sleep(Duration::from_millis(500));
    until("the logs have dropped their entries", || sides.sums(["bytes"]) == [0]);
    let (network, member) = (&sides.network, &mut sides.cluster.members[1]);
    let (datastore, [rebuilds]) =
        (member.datastore.as_mut().context("no datastore")?, figures(&member.node, ["rebuilds"]));
    datastore.restart();
    let (started, before) = (Instant::now(), network.bytes());
    let is_done = || {
        thread::sleep(Duration::from_millis(20));
        matches!(figures(&member.node, ["rebuilds", "ready", "keys_in_doubt"]), [begun, 1, 0] if begun > rebuilds)
    };
    ensure!(holds_within(PATIENCE, is_done), "not rebuilt in {PATIENCE:?}");
    let (seconds, mut client) = (started.elapsed().as_secs_f64(), datastore.client());
    ensure!(client.ask("DBSIZE").integer() == Some(keys as i64), "the datastore lacks keys");
    let is_right = |key: usize| client.ask(&format!("GET key:{key}")) == Value::bulk(format!("value:{key}"));
    ensure!((0..keys).step_by(keys.div_ceil(1000)).all(is_right), "a key has a wrong value");
    Ok((seconds, network.bytes() - before))
}

pub fn run(args: &Args) -> Result<()> {
    let keys = args.keys.map_or(if args.quick { 20_000 } else { 1_000_000 }, usize::from);
    let mut text = format!(
        "{}.\n\n| {keys} keys | time | keys a second | bytes a key |\n|---|---|---|---|\n",
        machine::describe()
    );
    let mut rows = Vec::new();
    for (name, shape, one_way) in
        [("in one datacenter", Shape::log(1, 2, 1), 0), ("across 60 ms", Shape::log(2, 1, 1), 30)]
    {
        if args.wants(name) {
            let sides =
                Sides::start(args, shape, Duration::from_millis(one_way), |place| place.datacenter + place.rack)?;
            let (seconds, bytes) = measure(sides, keys)?;
            let rate = keys as f64 / seconds;
            text += &format!("| {name} | {seconds:.1} s | {rate:.0} | {} |\n", bytes / keys as u64);
            rows.push(json!({ "name": name, "keys": keys, "seconds": seconds, "per_second": rate, "bytes": bytes }));
        }
    }
    report::write("A rebuild", &text, &rows.into(), &dynomite_tests::need::target().join("bench"), args.save.as_deref())
}
