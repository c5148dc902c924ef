//! `dynomite import`: copies all keys of a standalone Redis, and then each key that the source reports as written. The
//! reports are those of client-side caching, so the source needs no setting and no right to replicate.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_log::Value;
use dynomite_protocol::Database;
use dynomite_protocol::resp::info_fields;
use dynomite_replication::Conversation;
use tokio::signal::unix::{SignalKind, signal};

use super::copy::{self, Key, TIMEOUT, Target};
use super::say;
use crate::admin::decoded;
use crate::config::Config;
use crate::daemon::conversation::with_server;
use crate::progress::Progress;

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS; the password may be in REDISCLI_AUTH
    #[arg(value_name = "URL")]
    url: String,
    /// The cluster's database that gets the keys [default: the number in the URL]
    #[arg(long, value_name = "DATABASE")]
    into: Option<u32>,
    /// End after one copy of all keys, and do not follow writes
    #[arg(long)]
    once: bool,
    /// The CA of the source's certificate
    #[arg(long, value_name = "FILE", default_value = "/etc/ssl/certs/ca-certificates.crt")]
    ca: std::path::PathBuf,
}

const POLL_PERIOD: Duration = Duration::from_millis(20);
/// The import fails if the source answers nothing for so long.
const SILENCE: Duration = Duration::from_secs(30);
const INCOMPLETE: &str =
    "the import is incomplete, and a repeated one leaves the keys that were deleted meanwhile in the cluster";

pub fn run(args: &Args, config: &Config) -> anyhow::Result<()> {
    let (client, address) = parse(args, config)?;
    let connect = |timeout| with_server(&client, &address, timeout).with_context(|| format!("the source at {address}"));
    let (mut source, mut target) = (connect(TIMEOUT)?, Target::connect(config)?);
    let info = source.ask(&["INFO"]).context("the source refuses INFO")?;
    ensure!(!info.contains("dynomite_version:"), "the source is a Dynomite node: use backup and restore");
    ensure!(!info.contains("cluster_enabled:1"), "the source is a node of Redis Cluster");
    let number = args.into.unwrap_or(client.database);
    target.select(Database::new(number).with_context(|| format!("a cluster has no database {number}: use --into"))?)?;
    for (other, keys) in info_fields::keyspace(&info).filter(|(other, _)| *other != client.database) {
        say!("The source also has {keys} keys in database {other}, which need an import of their own.");
    }
    let swaps_before = swaps(&mut source)?;
    let reports = (!args.once).then(|| follow(connect(SILENCE)?)).transpose()?;
    reports.iter().for_each(|_| target.follow_deletions());

    let (total, mut copied, mut progress) = (source.ask(&["DBSIZE"])?, 0, Progress::new());
    let mut written = Written::default();
    let libraries = copy_libraries(&mut source, &mut target)?;
    copy::scan(&mut source, &[], |source, keys| {
        target.copy(source, &keys)?;
        copied += keys.len();
        progress.show(|| format!("{copied} of {total} keys are copied"));
        written.add(reports.iter().flat_map(mpsc::Receiver::try_iter))
    })
    .context(INCOMPLETE)?;
    drop(progress);
    let Some(reports) = reports else {
        say!("{copied} keys are imported.");
        return Ok(());
    };
    let is_ending = on_signal()?;
    say!("{copied} keys are copied. To switch over, stop the source's writers, then press Ctrl-C.");
    let again = keep_up(&mut source, &mut target, &reports, written, &is_ending).context(INCOMPLETE)?;
    let mut copy_unreported = || {
        ensure!(swaps(&mut source)? == swaps_before, "the source has executed SWAPDB");
        // The source does not report the changes of consumer groups and of libraries.
        copy::scan(&mut source, &[b"TYPE", b"stream"], |source, keys| target.copy(source, &keys))?;
        libraries.difference(&copy_libraries(&mut source, &mut target)?).try_for_each(|name| target.unload(name))
    };
    copy_unreported().context(INCOMPLETE)?;
    say!("The import is complete; {again} copies have followed writes. Move the clients to the cluster now.");
    Ok(())
}

/// Copies written keys until the operator ends the import. Returns the number of copies.
fn keep_up(
    source: &mut Conversation,
    target: &mut Target,
    reports: &mpsc::Receiver<anyhow::Result<Written>>,
    mut written: Written,
    is_ending: &AtomicBool,
) -> anyhow::Result<usize> {
    let (mut progress, mut copies, mut ends_at) = (Progress::new(), 0, None);
    loop {
        ends_at = ends_at.or_else(|| is_ending.load(Ordering::Relaxed).then(Instant::now));
        written.add(reports.recv_timeout(2 * POLL_PERIOD).into_iter().chain(reports.try_iter()))?;
        let keys: Vec<Key> = written.keys.drain().collect();
        target.copy(source, &keys)?;
        copies += keys.len();
        let lag = written.until.map_or(0, |until| until.elapsed().as_millis());
        progress.show(|| format!("the cluster is {lag} ms behind; {copies} copies have followed writes"));
        if ends_at.is_some() && written.until > ends_at {
            break;
        }
    }
    Ok(copies)
}

/// Returns the names of the libraries.
fn copy_libraries(source: &mut Conversation, target: &mut Target) -> anyhow::Result<HashSet<String>> {
    copy::libraries(source)?.iter().map(|code| target.load(code)).collect()
}

/// Returns the source's count of SWAPDB, which changes all keys without a report.
fn swaps(source: &mut Conversation) -> anyhow::Result<Option<String>> {
    let counts = source.ask(&["INFO", "commandstats"]).context("the source refuses INFO")?;
    Ok(info_fields::value_of(&counts, "cmdstat_swapdb"))
}

/// The keys that the source has written up to some moment.
#[derive(Default)]
struct Written {
    keys: HashSet<Key>,
    until: Option<Instant>,
}

impl Written {
    fn add(&mut self, reports: impl Iterator<Item = anyhow::Result<Written>>) -> anyhow::Result<()> {
        for report in reports {
            let later = report?;
            self.keys.extend(later.keys);
            self.until = later.until;
        }
        Ok(())
    }
}

/// Reads the source's reports on a thread of its own, because the source disconnects a subscriber that falls behind.
fn follow(mut source: Conversation) -> anyhow::Result<mpsc::Receiver<anyhow::Result<Written>>> {
    let mut subscribe = || {
        let id = source.ask(&["CLIENT", "ID"])?;
        source.ask(&["CLIENT", "TRACKING", "on", "BCAST", "REDIRECT", &id])?;
        source.ask(&["SUBSCRIBE", "__redis__:invalidate"])
    };
    subscribe().context("the source does not report its writes, which needs Redis 6; --once copies without that")?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().spawn(move || {
        loop {
            let report = next_report(&mut source);
            let has_failed = report.is_err();
            if sender.send(report).is_err() || has_failed {
                return;
            }
            std::thread::sleep(POLL_PERIOD);
        }
    })?;
    Ok(receiver)
}

fn next_report(source: &mut Conversation) -> anyhow::Result<Written> {
    let mut written = Written { keys: HashSet::new(), until: Some(Instant::now()) };
    // The source sends its reports at the end of a turn of its event loop, so possibly behind the first reply.
    for _ in 0..2 {
        source.send(&["PING"])?;
        loop {
            let frame = copy::receive(source).context("the source no longer reports its writes")?;
            match Value::of(&frame).list() {
                [_, _, Value::List(keys)] => {
                    written.keys.extend(keys.iter().filter_map(Value::text).map(<[u8]>::to_vec));
                }
                [_, _, _] => bail!("a database of the source was flushed, and the cluster still has its keys"),
                _ => break,
            }
        }
    }
    Ok(written)
}

/// Returns a flag that SIGINT or SIGTERM sets. A second signal ends the process.
fn on_signal() -> anyhow::Result<Arc<AtomicBool>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let [interrupt, terminate] =
        [SignalKind::interrupt(), SignalKind::terminate()].map(|kind| runtime.block_on(async { signal(kind) }));
    let (mut interrupt, mut terminate, flag) = (interrupt?, terminate?, Arc::new(AtomicBool::new(false)));
    let is_ending = flag.clone();
    std::thread::Builder::new().spawn(move || {
        loop {
            runtime.block_on(async {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            });
            if flag.swap(true, Ordering::Relaxed) {
                say!("dynomite: {INCOMPLETE}");
                std::process::exit(1);
            }
        }
    })?;
    Ok(is_ending)
}

/// Returns the settings of a connection to the URL, and its address. No error has the URL, which may have a password.
fn parse(args: &Args, config: &Config) -> anyhow::Result<(Config, ConfiguredAddress)> {
    const FORM: &str = "the source must be redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]";
    let (scheme, rest) =
        args.url.split_once("://").filter(|(scheme, _)| matches!(*scheme, "redis" | "rediss")).context(FORM)?;
    let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (host, database) = place.split_once('/').unwrap_or((place, ""));
    let mut client =
        copy::anonymous(config, if database.is_empty() { 0 } else { database.parse().ok().context(FORM)? });
    let text = |part: &str| Some(decoded(&part.replace('+', "%2B"))).filter(|text| !text.is_empty());
    let (user, password) = match (login.split_once(':'), std::env::var("REDISCLI_AUTH").ok()) {
        (Some((user, password)), other) => (text(user), text(password).or(other)),
        (None, Some(password)) => (text(login), Some(password)),
        (None, None) => (None, text(login)),
    };
    (client.datastore_user, client.requirepass) = (user, password);
    client.datastore_tls.files.ca = (scheme == "rediss").then(|| args.ca.clone());
    let HostPort { host, port } = dynomite_base::address::advertised(host).ok().context(FORM)?;
    Ok((client, ConfiguredAddress::Tcp(HostPort { host, port: if port == 0 { 6379 } else { port } })))
}
