//! `dynomite restore`: reads the whole backup once to check it, and a second time to write its keys into the cluster.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use dynomite_protocol::Database;
use dynomite_ring::{HashKind, HashTag, Partitioner};

use super::copy::{self, Key, Source, Target, retry};
use super::loader::{self, Loader};
use super::manifest::{Backup, Manifest};
use super::modules::{self, Module};
use super::say;
use crate::admin::client;
use crate::config::Config;
use crate::progress::Progress;

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    /// A directory that `dynomite backup` has written
    #[arg(value_name = "DIRECTORY")]
    pub(super) directory: PathBuf,
    /// Do not ask before keys are overwritten
    #[arg(long)]
    pub(super) yes: bool,
    /// The program that reads the RDB files [default: redis-server or valkey-server]
    #[arg(long, value_name = "PROGRAM")]
    pub(super) server: Option<PathBuf>,
    /// A module that this program needs for the backup's types [default: those of this node's datastore]
    #[arg(long, value_name = "FILE")]
    pub(super) module: Vec<PathBuf>,
}

pub fn run(args: &Args, config: &Config) -> anyhow::Result<()> {
    let (Backup { manifest, libraries }, keys) = examine(args, config).context("nothing was restored")?;
    let (mut target, mut copied, mut progress) = (Target::connect(config)?, 0, Progress::new());
    let mut write = || {
        each_key(args, &manifest, config, |source, database, batch| {
            persist(&mut target, config, database, |target| target.copy(source, batch))?;
            copied += batch.len();
            progress.show(|| format!("{copied} of {keys} keys are restored"));
            Ok(())
        })?;
        libraries
            .iter()
            .try_for_each(|code| persist(&mut target, config, Database::FIRST, |target| target.load(code).map(drop)))
    };
    write().with_context(|| format!("the restore has stopped after {copied} keys, and can be repeated"))?;
    drop(progress);
    say!("{copied} keys and {} function libraries are restored.", manifest.libraries.len());
    if let Err(why) = accept_loss(config) {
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

/// Checks the backup, says what it overwrites, and asks. Returns it with the number of its keys.
fn examine(args: &Args, config: &Config) -> anyhow::Result<(Backup, u64)> {
    let Backup { manifest, libraries } =
        Backup::load(&args.directory).with_context(|| args.directory.display().to_string())?;
    let (mut target, mut progress, mut keys, mut existing) = (Target::connect(config)?, Progress::new(), 0, 0);
    each_key(args, &manifest, config, |_, database, batch| {
        existing += persist(&mut target, config, database, |target| target.count(batch))?;
        keys += batch.len() as u64;
        progress.show(|| format!("{keys} keys are checked"));
        Ok(())
    })?;
    drop(progress);
    let named =
        |name: &Option<String>| name.as_ref().map_or_else(String::new, |name| format!(" {}", name.escape_debug()));
    say!(
        "The backup of the cluster{} from {} has {keys} keys and {} function libraries.",
        named(&manifest.cluster_name),
        manifest.created.escape_debug(),
        manifest.libraries.len()
    );
    say!(
        "It overwrites {existing} keys of the cluster{}, and libraries with the same names. Other keys stay.",
        named(&config.cluster_name)
    );
    if !args.yes {
        let mut answer = String::new();
        write!(io::stderr(), "Restore it? [y/N] ")?;
        io::stdin().read_line(&mut answer)?;
        ensure!(["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()), "answer yes, or pass --yes");
    }
    Ok((Backup { manifest, libraries }, keys))
}

/// Loads one file after the other, and passes on the keys that its node owned.
fn each_key(
    args: &Args,
    manifest: &Manifest,
    config: &Config,
    mut take: impl FnMut(&mut Source, Database, &[Key]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let hash: HashKind = manifest.hash.parse().map_err(|_| anyhow!("the hash {:?} is unknown", manifest.hash))?;
    let tag = manifest.hash_tag.map(|[open, close]| HashTag { open, close });
    let partitioner = Partitioner { hash, tag, prefixes: manifest.hash_prefixes.clone() };
    let ranges = manifest.ranges.iter().enumerate();
    let ring: BTreeMap<u32, usize> =
        ranges.flat_map(|(at, range)| range.tokens.iter().map(move |end| (*end, at))).collect();
    let owner = |key: &[u8]| ring.range(partitioner.token(key).0..).chain(&ring).next().map(|(_, at)| *at);
    let given = |path: &PathBuf| {
        let path = path.canonicalize().with_context(|| format!("--module {}", path.display()))?;
        Ok(Module { name: String::new(), path: Some(path), arguments: Vec::new() })
    };
    let modules = match args.module.is_empty() {
        true => modules::of_datastore(config).unwrap_or_default(),
        false => args.module.iter().map(given).collect::<anyhow::Result<_>>()?,
    };
    for (at, range) in manifest.ranges.iter().enumerate() {
        let program = args.server.clone().map_or_else(|| loader::program_for(&range.datastore), Ok)?;
        let client = Config { databases: Some(manifest.databases), ..copy::anonymous(config, manifest.database) };
        let options = if args.module.is_empty() {
            modules::options(&modules::accepted_by(&program, &modules, &client))
        } else {
            modules::options(&modules)
        };
        let (_loader, conversation) =
            Loader::start(&program, &options, Some(&args.directory.join(&range.file)), &client)
                .with_context(|| format!("{} is from {}", range.file, range.datastore.escape_debug()))?;
        let mut source = Source::new(conversation, None);
        for database in source.conversation.used_databases()? {
            source.conversation.select(database)?;
            copy::scan(&mut source, &[], |source, mut keys| {
                keys.retain(|key| owner(key) == Some(at));
                take(source, database, &keys)
            })?;
        }
    }
    Ok(())
}
