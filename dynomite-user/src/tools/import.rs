//! `dynomite import`: copies all keys of a standalone Redis, and then each key that the source reports as written. The
//! reports are those of client-side caching, so the source needs no setting and no right to replicate.
//!
//! After a lost connection, a flush or a swap the reports are incomplete, so the import compares all keys again.

mod reports;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_log::Value;
use dynomite_protocol::Database;
use dynomite_protocol::resp::info_fields;
use dynomite_replication::Conversation;
use tokio::signal::unix::{SignalKind, signal};

use self::reports::{POLL_PERIOD, Reports, Written, follow};
use super::copy::retry::{self, Interruption};
use super::copy::{self, Key, Source, TIMEOUT, Target};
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
    /// The usual error for a further word would show it, and it may be a password.
    #[arg(hide = true)]
    surplus: Vec<String>,
}

/// A connection counts as lost if the source answers nothing for so long.
const SILENCE: Duration = Duration::from_secs(30);
/// The interval for INFO.
const LOOK_PERIOD: Duration = Duration::from_millis(250);
/// The import fails after so many attempts in a row that could not connect, or that broke off during their copy.
const CONNECTIONS_MAX: usize = 300;
const COPIES_MAX: usize = 10;
const INCOMPLETE: &str =
    "the import is incomplete, and a repeated one leaves the keys that were deleted meanwhile in the cluster";
const LINK_DOWN: Interruption =
    Interruption("the source is a replica whose link to its primary is down, so it lacks writes");

/// The state of an import that outlasts its connections.
struct Import<'a> {
    args: &'a Args,
    client: Config,
    address: ConfiguredAddress,
    target: Target,
    /// The `run_id` of the source's process, and the libraries that were copied.
    process: Option<String>,
    libraries: HashSet<String>,
    /// `None` until the first copy is complete. A signal sets the flag.
    is_ending: Option<Arc<AtomicBool>>,
    /// The attempts since the last complete copy, and those of them that have begun to copy.
    failures: (usize, usize),
    copies: usize,
}

pub fn run(args: &Args, config: &Config) -> anyhow::Result<()> {
    ensure!(args.surplus.is_empty(), "import takes one URL; a password belongs into that, or into REDISCLI_AUTH");
    let (client, address) = parse(args, config)?;
    let number = args.into.unwrap_or(client.database);
    let database = Database::new(number).with_context(|| format!("a cluster has no database {number}: use --into"))?;
    let (process, libraries, is_ending, failures, copies) = Default::default();
    let mut import = Import {
        args,
        client,
        address,
        target: Target::connect(config)?,
        process,
        libraries,
        is_ending,
        failures,
        copies,
    };
    let info = import.connect(TIMEOUT)?.ask(&["INFO"]).context("the source refuses INFO")?;
    ensure!(!info.contains("dynomite_version:"), "the source is a Dynomite node: use backup and restore");
    ensure!(!info.contains("cluster_enabled:1"), "the source is a node of Redis Cluster");
    ensure!(is_linked(&info), LINK_DOWN);
    import.target.select(database)?;
    import.target.follow_deletions();
    for (other, keys) in info_fields::keyspace(&info).filter(|(other, _)| *other != import.client.database) {
        say!("The source also has {keys} keys in database {other}, which need an import of their own.");
    }
    let (mut result, mut last_reason) = (import.attempt(), String::new());
    while let Err(error) = result {
        import.failures.0 += 1;
        if !retry::is_temporary(&error) || import.failures.0 >= CONNECTIONS_MAX || import.failures.1 >= COPIES_MAX {
            return Err(error.context(INCOMPLETE));
        }
        if std::mem::replace(&mut last_reason, format!("{error:#}")) != last_reason || import.failures.0 == 1 {
            say!("The import is interrupted, and compares all keys again: {last_reason}");
        }
        std::thread::sleep(retry::PERIOD);
        result = import.target.reconnect(config, database).and_then(|()| import.attempt());
    }
    Ok(())
}

/// Returns false if INFO is that of a replica without a working link.
fn is_linked(info: &str) -> bool {
    info_fields::value_of(info, "master_link_status").is_none_or(|status| status == "up")
}

/// Returns the source's count of SWAPDB, which changes all keys without a report.
fn swaps(source: &mut Source) -> anyhow::Result<Option<String>> {
    Ok(info_fields::value_of(&source.info("commandstats")?, "cmdstat_swapdb"))
}

impl Import<'_> {
    fn connect(&self, timeout: Duration) -> anyhow::Result<Conversation> {
        with_server(&self.client, &self.address, timeout).with_context(|| format!("the source at {}", self.address))
    }

    fn open_source(&self) -> anyhow::Result<Source> {
        let process_of = |source: &mut Conversation| {
            source.ask(&["INFO", "server"]).map(|info| info_fields::value_of(&info, "run_id"))
        };
        let (mut first, client, address) = (self.connect(TIMEOUT)?, self.client.clone(), self.address.clone());
        let process = process_of(&mut first)?;
        let reopen = move || {
            let mut source = with_server(&client, &address, TIMEOUT)?;
            // A cursor of SCAN means nothing to another process.
            ensure!(process_of(&mut source)? == process, Interruption("the source has restarted"));
            Ok(source)
        };
        Ok(Source::new(first, Some(Box::new(reopen))))
    }

    /// Makes the cluster equal to the source, and keeps it so until the operator ends the import.
    fn attempt(&mut self) -> anyhow::Result<()> {
        let mut source = self.open_source()?;
        let reports = (!self.args.once).then(|| follow(self.connect(SILENCE)?)).transpose()?;
        let (swaps_before, mut written) = (swaps(&mut source)?, Written::default());
        let copied = self.copy_all(&mut source, reports.as_ref(), &mut written)?;
        let Some(reports) = reports else {
            ensure!(is_linked(&source.info("replication")?), LINK_DOWN);
            say!("{copied} keys are imported.");
            return Ok(());
        };
        self.failures = (0, 0);
        let is_ending = self.is_ending.take().map_or_else(on_signal, Ok)?;
        self.is_ending = Some(is_ending.clone());
        say!("{copied} keys are copied. To switch over, stop the source's writers, then press Ctrl-C.");
        let check_swaps = |source: &mut Source| {
            ensure!(
                swaps(source)? == swaps_before,
                Interruption("the source has executed SWAPDB, or reset its statistics")
            );
            Ok(())
        };
        self.keep_up(&mut source, (&reports, written), &is_ending, check_swaps)?;
        // The source does not report the changes of consumer groups and of libraries.
        copy::scan(&mut source, &[b"TYPE", b"stream"], |source, keys| self.target.copy(source, &keys))?;
        self.copy_libraries(&mut source)?;
        check_swaps(&mut source)?;
        say!(
            "The import is complete; {} copies have followed writes. Move the clients to the cluster now.",
            self.copies
        );
        Ok(())
    }

    /// Returns the number of keys.
    fn copy_all(
        &mut self,
        source: &mut Source,
        reports: Option<&Reports>,
        written: &mut Written,
    ) -> anyhow::Result<usize> {
        let total = Value::of(&source.read(&[b"DBSIZE"])?).integer().context("DBSIZE returns no number")? as usize;
        let info = source.info("default")?;
        ensure!(is_linked(&info), LINK_DOWN);
        let process = info_fields::value_of(&info, "run_id");
        // The cluster may have the only copy now.
        let had = self.target.written();
        ensure!(
            self.process.is_none() || process == self.process || 2 * total >= had,
            "the source has restarted with {total} of its {had} keys, and the cluster keeps all of them"
        );
        (self.process, self.failures.1) = (process, self.failures.1 + 1);
        self.target.drop_deleted(source)?;
        self.copy_libraries(source)?;
        let (mut copied, mut progress) = (0, Progress::new());
        copy::scan(source, &[], |source, keys| {
            self.target.copy(source, &keys)?;
            copied += keys.len();
            progress.show(|| format!("{copied} of {total} keys are copied"));
            written.add(reports.into_iter().flat_map(Reports::try_iter))
        })?;
        Ok(copied)
    }

    /// Copies written keys until the operator ends the import.
    fn keep_up(
        &mut self,
        source: &mut Source,
        (reports, mut written): (&Reports, Written),
        is_ending: &AtomicBool,
        check: impl Fn(&mut Source) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (mut progress, mut looked_at, mut signalled_at, mut ends_at) =
            (Progress::new(), Instant::now(), None, None);
        while ends_at.is_none() || written.until <= ends_at {
            if looked_at.elapsed() >= LOOK_PERIOD {
                looked_at = Instant::now();
                check(source)?;
                signalled_at = signalled_at.or(is_ending.load(Ordering::Relaxed).then_some(looked_at));
                if let (Some(since), None) = (signalled_at, ends_at) {
                    ends_at = has_last_writes(source, since)?.then(Instant::now);
                }
            }
            written.add(reports.recv_timeout(2 * POLL_PERIOD).into_iter().chain(reports.try_iter()))?;
            let keys: Vec<Key> = written.keys.drain().collect();
            self.target.copy(source, &keys)?;
            self.copies += keys.len();
            let lag = written.until.map_or(0, |until| until.elapsed().as_millis());
            let copies = self.copies;
            progress
                .show(|| format!("the cluster is {lag} ms behind the source; {copies} copies have followed writes"));
        }
        Ok(())
    }

    fn copy_libraries(&mut self, source: &mut Source) -> anyhow::Result<()> {
        let mut present = HashSet::new();
        for code in copy::libraries(source)? {
            let name = self.target.load(&code)?;
            self.libraries.insert(name.clone());
            present.insert(name);
        }
        for name in &self.libraries - &present {
            self.target.unload(&name)?;
            self.libraries.remove(&name);
        }
        Ok(())
    }
}

/// Returns true if the source has the writes until `since`. A replica must have heard its primary after that, because a link can
/// be dead for a minute before it counts as down.
fn has_last_writes(source: &mut Source, since: Instant) -> anyhow::Result<bool> {
    let info = source.info("replication")?;
    ensure!(is_linked(&info), LINK_DOWN);
    let silence =
        info_fields::value_of(&info, "master_last_io_seconds_ago").and_then(|seconds| seconds.parse::<u64>().ok());
    Ok(silence.is_none_or(|seconds| seconds < since.elapsed().as_secs()))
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
