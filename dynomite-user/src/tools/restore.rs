//! `dynomite restore`: reads the whole backup once to check it, and a second time to write its keys into the cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use dynomite_protocol::Database;
use dynomite_protocol::resp::info_fields;
use dynomite_ring::{HashKind, HashTag, Partitioner};

use super::copy::{self, Existing, Key, Source, Target, retry};
use super::loader::{self, Loader};
use super::manifest::{Backup, Manifest};
use super::modules::{self, Module};
use super::say;
use crate::admin::client;
use crate::config::Config;
use crate::progress::Progress;

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// A directory that `dynomite backup` has written, or one RDB file
    #[arg(value_name = "DIRECTORY")]
    pub(super) directory: PathBuf,
    /// Do not ask before keys are overwritten
    #[arg(long)]
    pub(super) yes: bool,
    /// Verify the backup, say what a restore would do, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Restore only the keys and libraries that the cluster lacks
    #[arg(long)]
    pub(super) missing: bool,
    /// The program that reads the RDB files [default: redis-server or valkey-server]
    #[arg(long, value_name = "PROGRAM")]
    pub(super) server: Option<PathBuf>,
    /// A module that this program needs for the backup's types [default: those of this node's datastore]
    #[arg(long, value_name = "FILE")]
    pub(super) module: Vec<PathBuf>,
}

impl Args {
    fn existing(&self) -> Existing {
        if self.missing { Existing::Kept } else { Existing::Replaced }
    }
}

/// A backup that was read once.
struct Examined {
    /// `None`: it is a single RDB file.
    manifest: Option<Manifest>,
    libraries: Vec<Vec<u8>>,
    keys: u64,
}

pub fn run(args: &Args, config: &Config) -> anyhow::Result<()> {
    let Examined { manifest, libraries, keys } = examine(args, config).context("nothing was restored")?;
    if args.dry_run {
        say!("The backup is readable. This was a dry run, which has changed nothing.");
        return Ok(());
    }
    let (mut target, mut progress) = (Target::connect(config, args.existing())?, Progress::new());
    let (mut seen, mut copied, mut loaded) = (0, 0, 0);
    let mut write = || {
        each_key(args, manifest.as_ref(), config, |source, database, batch| {
            copied += persist(&mut target, config, database, |target| target.copy(source, batch))?;
            seen += batch.len();
            progress.show(|| format!("{seen} of {keys} keys are restored"));
            Ok(())
        })?;
        for code in &libraries {
            loaded += usize::from(persist(&mut target, config, Database::FIRST, |target| target.load(code))?.is_some());
        }
        anyhow::Ok(())
    };
    write().with_context(|| format!("the restore has stopped after {copied} keys, and can be repeated"))?;
    drop(progress);
    say!("{copied} keys and {loaded} function libraries are restored.");
    // A single file may have only a part of the lost keys.
    if manifest.is_some()
        && let Err(why) = accept_loss(config)
    {
        writeln!(
            io::stderr(),
            "If `dynomite admin check` reports lost writes, run `dynomite admin accept-loss` ({why})."
        )?;
    }
    Ok(())
}

/// Executes a step in a database, and repeats it on a new connection after a temporary failure.
fn persist<T>(
    target: &mut Target,
    config: &Config,
    database: Database,
    mut step: impl FnMut(&mut Target) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut is_reported = false;
    retry::repeat(retry::is_temporary, |failure| {
        if let Some(error) = failure {
            if !std::mem::replace(&mut is_reported, true) {
                say!("The restore is interrupted, and tries again: {error:#}");
            }
            target.reconnect(config, database)?;
        }
        target.select(database)?;
        step(target)
    })
}

/// The backup is the operator's answer to a loss of writes, so the cluster stops reporting that.
fn accept_loss(config: &Config) -> Result<(), String> {
    let operator = crate::daemon::operator_of(config)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|why| why.to_string())?;
    let stats = &config.stats_listen;
    runtime.block_on(client::change(stats.local_host(), stats.port, &["accept-loss"], &operator)).map(drop)
}

/// Checks the backup, says what it changes, and asks.
fn examine(args: &Args, config: &Config) -> anyhow::Result<Examined> {
    let path = &args.directory;
    let backup =
        if path.is_file() { None } else { Some(Backup::load(path).with_context(|| path.display().to_string())?) };
    let (manifest, mut libraries) = backup.map(|backup| (backup.manifest, backup.libraries)).unzip();
    let (mut target, mut progress, mut keys, mut existing) =
        (Target::connect(config, args.existing())?, Progress::new(), 0, 0);
    each_key(args, manifest.as_ref(), config, |source, database, batch| {
        if libraries.is_none() {
            libraries = Some(copy::libraries(source)?);
            name_unserved_databases(source, config)?;
        }
        existing += persist(&mut target, config, database, |target| target.count(batch))?;
        keys += batch.len() as u64;
        progress.show(|| format!("{keys} keys are checked"));
        Ok(())
    })?;
    drop(progress);
    let named =
        |name: &Option<String>| name.as_ref().map_or_else(String::new, |name| format!(" {}", name.escape_debug()));
    let subject = match &manifest {
        Some(one) => {
            format!("The backup of the cluster{} from {}", named(&one.cluster_name), one.created.escape_debug())
        }
        None => "The file".to_owned(),
    };
    let (libraries, cluster) = (libraries.unwrap_or_default(), named(&config.cluster_name));
    say!("{subject} has {keys} keys and {} function libraries.", libraries.len());
    if args.missing {
        say!(
            "It adds {} keys to the cluster{cluster}, which keeps its values of the other {existing}.",
            keys - existing
        );
    } else {
        say!(
            "It overwrites {existing} keys of the cluster{cluster}, and libraries with the same names. Other keys stay."
        );
    }
    if !args.yes && !args.dry_run {
        let mut answer = String::new();
        write!(io::stderr(), "Restore it? [y/N] ")?;
        io::stdin().read_line(&mut answer)?;
        ensure!(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()), "answer yes, or pass --yes");
    }
    Ok(Examined { manifest, libraries, keys })
}

fn name_unserved_databases(file: &mut Source, config: &Config) -> anyhow::Result<()> {
    let served = config.served_databases();
    for (number, keys) in info_fields::keyspace(&file.info("keyspace")?) {
        if served.of_datastore(number).is_none() {
            say!("The cluster does not serve database {number}, so the file's {keys} keys there are left out.");
        }
    }
    Ok(())
}

/// Loads one file after the other, and passes on the keys that its node owned. Without a manifest, all keys count.
fn each_key(
    args: &Args,
    manifest: Option<&Manifest>,
    config: &Config,
    mut take: impl FnMut(&mut Source, Database, &[Key]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Some(manifest) = manifest else {
        let mut magic = [0; 6];
        let mut file = File::open(&args.directory)?;
        file.read_exact(&mut magic).ok().context("the file is no RDB file: its first bytes are missing")?;
        let datastore = if magic == *b"VALKEY" { "valkey" } else { "redis" };
        let client = copy::anonymous(config, config.database);
        let (_loader, source) = load(args, config, (&args.directory, datastore), &client)?;
        return scan_databases(source, |source, database, keys| take(source, database, &keys));
    };
    let hash: HashKind = manifest.hash.parse().map_err(|_| anyhow!("the hash {:?} is unknown", manifest.hash))?;
    let tag = manifest.hash_tag.map(|[open, close]| HashTag { open, close });
    let partitioner = Partitioner { hash, tag, prefixes: manifest.hash_prefixes.clone() };
    let ranges = manifest.ranges.iter().enumerate();
    let ring: BTreeMap<u32, usize> =
        ranges.flat_map(|(at, range)| range.tokens.iter().map(move |end| (*end, at))).collect();
    let owner = |key: &[u8]| ring.range(partitioner.token(key).0..).chain(&ring).next().map(|(_, at)| *at);
    let client = Config { databases: Some(manifest.databases), ..copy::anonymous(config, manifest.database) };
    for (at, range) in manifest.ranges.iter().enumerate() {
        let (_loader, source) = load(args, config, (&args.directory.join(&range.file), &range.datastore), &client)
            .with_context(|| format!("{} is from {}", range.file, range.datastore.escape_debug()))?;
        scan_databases(source, |source, database, mut keys| {
            keys.retain(|key| owner(key) == Some(at));
            take(source, database, &keys)
        })?;
    }
    Ok(())
}

/// Starts a temporary datastore with a file that `datastore` has written.
fn load(
    args: &Args,
    config: &Config,
    (file, datastore): (&Path, &str),
    client: &Config,
) -> anyhow::Result<(Loader, Source)> {
    let program = args.server.clone().map_or_else(|| loader::program_for(datastore), Ok)?;
    let given = |path: &PathBuf| {
        let path = path.canonicalize().with_context(|| format!("--module {}", path.display()))?;
        Ok(Module { name: String::new(), path: Some(path), arguments: Vec::new() })
    };
    let modules = match args.module.is_empty() {
        true => modules::accepted_by(&program, &modules::of_datastore(config).unwrap_or_default(), client),
        false => args.module.iter().map(given).collect::<anyhow::Result<_>>()?,
    };
    let (loader, conversation) = Loader::start(&program, &modules::options(&modules), Some(file), client)?;
    Ok((loader, Source::new(conversation, None)))
}

fn scan_databases(
    mut source: Source,
    mut take: impl FnMut(&mut Source, Database, Vec<Key>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for database in source.conversation.used_databases()? {
        source.conversation.select(database)?;
        copy::scan(&mut source, &[], |source, keys| take(source, database, keys))?;
    }
    Ok(())
}
