//! `cargo xtask fuzz --quick`: runs the fuzz targets on their seeds and on random mutations of them, without libFuzzer
//! and without coverage feedback. This program is a part of the workspace, so it needs no dependency compiled again, and
//! `cargo xtask lint` checks the targets with it.
#![expect(unused_attributes, clippy::duplicate_mod, reason = "each module is written as the root of a program")]

extern crate self as libfuzzer_sys;

#[path = "fuzz_targets/gossip.rs"]
mod gossip;
#[path = "fuzz_targets/log.rs"]
mod log;
#[path = "fuzz_targets/memcache_decode.rs"]
mod memcache_decode;
mod mutate;
#[path = "fuzz_targets/peek_agrees.rs"]
mod peek_agrees;
#[path = "fuzz_targets/peer_decode.rs"]
mod peer_decode;
#[path = "fuzz_targets/peer_encryption.rs"]
mod peer_encryption;
#[path = "fuzz_targets/resp_decode.rs"]
mod resp_decode;
#[path = "fuzz_targets/resp_reply.rs"]
mod resp_reply;
#[path = "fuzz_targets/resp_request.rs"]
mod resp_request;
#[path = "fuzz_targets/tls_records.rs"]
mod tls_records;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use dynomite_tests::{Random, TIMEOUT, random};

/// Replaces the macro of libFuzzer.
#[macro_export]
macro_rules! fuzz_target {
    ($target:expr) => {
        pub const TARGET: $crate::FuzzTarget = $target;
    };
}

type FuzzTarget = fn(&[u8]);

const TARGETS: &[(&str, FuzzTarget)] = &[
    ("gossip", gossip::TARGET),
    ("log", log::TARGET),
    ("memcache_decode", memcache_decode::TARGET),
    ("peek_agrees", peek_agrees::TARGET),
    ("peer_decode", peer_decode::TARGET),
    ("peer_encryption", peer_encryption::TARGET),
    ("resp_decode", resp_decode::TARGET),
    ("resp_reply", resp_reply::TARGET),
    ("resp_request", resp_request::TARGET),
    ("tls_records", tls_records::TARGET),
];

#[derive(Parser)]
struct QuickFuzzArgs {
    /// Targets to run; `cargo bench` names none
    targets: Vec<String>,
    /// Seconds for each target
    #[arg(long, default_value_t = 0)]
    seconds: u64,
    /// Given by `cargo bench`
    #[arg(long = "bench")]
    _bench: bool,
}

fn main() -> Result<()> {
    let args = QuickFuzzArgs::parse();
    let seed = random::seed();
    for name in &args.targets {
        let found = TARGETS.iter().find(|(known, _)| known == name);
        let (_, target) = found.with_context(|| format!("tests/fuzz/check.rs does not list the target {name}"))?;
        let inputs = run(name, *target, Random::from_seed(seed), Duration::from_secs(args.seconds))?;
        println!("{name}: {inputs} inputs in {} s, nothing found", args.seconds);
    }
    Ok(())
}

/// Runs a target on all its seeds, and then on mutations until the time is over. Returns the number of inputs. The
/// input at which the target panics or hangs is saved.
fn run(name: &str, target: FuzzTarget, mut random: Random, time: Duration) -> Result<usize> {
    let seeds = seeds(name)?;
    let end = Instant::now() + time;
    let current = Arc::new(Mutex::new(Vec::new()));
    let shared = current.clone();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let mutations = std::iter::from_fn(|| (Instant::now() < end).then(|| mutate::mutation(&seeds, &mut random)));
        let mut count = 0;
        for input in seeds.iter().cloned().chain(mutations) {
            shared.lock().expect("no target runs under the lock").clone_from(&input);
            target(&input);
            count += 1;
        }
        count
    })?;
    while !thread.is_finished() && Instant::now() < end + TIMEOUT {
        std::thread::sleep(Duration::from_millis(20));
    }
    let fault = match thread.is_finished().then(|| thread.join()) {
        Some(Ok(count)) => return Ok(count),
        Some(Err(_)) => "panics",
        None => "hangs",
    };
    let artifacts = place("artifacts", name);
    fs::create_dir_all(&artifacts)?;
    fs::write(artifacts.join("quick"), &*current.lock().expect("no target runs under the lock"))?;
    bail!("{name} {fault}; the input is in {}", artifacts.join("quick").display())
}

/// Returns the seeds of a target in the order of their names.
fn seeds(name: &str) -> Result<Vec<Vec<u8>>> {
    let entries = fs::read_dir(place("seeds", name)).with_context(|| format!("the seeds of {name}"))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!paths.is_empty(), "{name} has no seeds");
    paths.sort_unstable();
    paths.iter().map(|path| Ok(fs::read(path)?)).collect()
}

fn place(directory: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(directory).join(name)
}
