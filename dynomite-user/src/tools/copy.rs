//! Copies keys and function libraries from a datastore into the cluster, through the client port of one node.

mod large;
pub mod retry;
pub mod slots;
mod source;

use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use dynomite_base::address::is_invisible;
use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_log::Value;
use dynomite_protocol::Database;
use dynomite_protocol::resp::dump::{self, Format, Parts};
use dynomite_replication::Conversation;
use dynomite_ring::{HashKind, Partitioner};

use self::slots::Slots;
pub use self::source::Source;
use crate::config::{Config, DatastoreTlsOptions};
use crate::daemon::conversation::with_server;

pub const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of keys in a batch adapts, so that their values have about this size.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_KEYS_MAX: usize = 1000;

pub type Key = Vec<u8>;

/// Connects to the node as a client. `DYNOMITE_USER` and `DYNOMITE_PASSWORD` replace the login of `requirepass`.
pub fn with_cluster(config: &Config) -> anyhow::Result<Conversation> {
    let address = match &config.listen {
        ConfiguredAddress::Tcp(listen) => {
            ConfiguredAddress::Tcp(HostPort { host: listen.local_host().to_owned(), port: listen.port })
        }
        listen @ ConfiguredAddress::Unix(_) => listen.clone(),
    };
    with_node(config, &address)
}

fn with_node(config: &Config, address: &ConfiguredAddress) -> anyhow::Result<Conversation> {
    let password = std::env::var("DYNOMITE_PASSWORD").ok().or_else(|| config.requirepass.clone());
    let client = anonymous(config, 0).with_login(std::env::var("DYNOMITE_USER").ok(), password);
    with_server(&client, address, TIMEOUT).with_context(|| format!("the node at {address}"))
}

/// Returns the settings for a connection without a login and without TLS.
pub fn anonymous(config: &Config, database: u32) -> Config {
    let datastore_tls = DatastoreTlsOptions::default();
    Config { datastore_tls, database, ..config.with_login(None, None) }
}

/// Returns the reply unless it is an error.
pub fn receive(from: &mut Conversation) -> anyhow::Result<Vec<u8>> {
    unless_error(from.receive_frame()?)
}

fn unless_error(frame: Vec<u8>) -> anyhow::Result<Vec<u8>> {
    match frame.strip_prefix(b"-") {
        Some(error) => bail!("{}", String::from_utf8_lossy(error.trim_ascii_end()).replace(is_invisible, " ")),
        None => Ok(frame),
    }
}

pub fn shown(key: &[u8]) -> String {
    format!("key \"{}\"", key[..key.len().min(100)].escape_ascii())
}

/// Returns the code of all function libraries. Redis before 7.0 has none.
pub fn libraries(from: &mut Source) -> anyhow::Result<Vec<Vec<u8>>> {
    let reply = match from.read(&[b"FUNCTION", b"LIST", b"WITHCODE"]) {
        Err(error) if error.to_string().starts_with("ERR unknown command") => return Ok(Vec::new()),
        reply => reply.context("FUNCTION LIST")?,
    };
    let code = |library: &Value<'_>| {
        let field = library.list().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(b"library_code"))?;
        field[1].text().map(<[u8]>::to_vec)
    };
    Ok(Value::of(&reply).list().iter().filter_map(code).collect())
}

/// Returns some keys and the next cursor, which is `None` after the last keys. `options` are those of SCAN.
pub fn scan_step(from: &mut Source, cursor: &[u8], options: &[&[u8]]) -> anyhow::Result<(Vec<Key>, Option<Vec<u8>>)> {
    let reply = from.read(&[&[b"SCAN", cursor, b"COUNT", b"1000"], options].concat()).context("SCAN")?;
    let mut texts = Value::of(&reply).texts().into_iter().map(<[u8]>::to_vec);
    let next = texts.next().context("the reply to SCAN has no cursor")?;
    Ok((texts.collect(), (next != b"0").then_some(next)))
}

/// Calls `take` with some keys at a time, until it has had all.
pub fn scan(
    from: &mut Source,
    options: &[&[u8]],
    mut take: impl FnMut(&mut Source, Vec<Key>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut cursor = Some(b"0".to_vec());
    while let Some(current) = cursor {
        let (keys, next) = scan_step(from, &current, options)?;
        take(from, keys)?;
        cursor = next;
    }
    Ok(())
}

/// Returns the replies to DUMP and to `expiry` for each key.
fn read_values(source: &mut Source, keys: &[Key], expiry: &[u8]) -> anyhow::Result<Vec<[Vec<u8>; 2]>> {
    let commands: Vec<[&[u8]; 2]> = keys.iter().flat_map(|key| [[b"DUMP", &key[..]], [expiry, key]]).collect();
    let mut replies = source.read_all(&commands).context("the source does not give its keys")?.into_iter();
    let mut read = |key: &Key| {
        let reply = replies.next().expect("each command has a reply");
        unless_error(reply).with_context(|| format!("the source does not give {}", shown(key)))
    };
    keys.iter().map(|key| Ok([read(key)?, read(key)?])).collect()
}

/// The fate of a key or a library that the cluster has already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    Replaced,
    Kept,
}

/// The cluster as the receiver of keys.
pub struct Target {
    cluster: Source,
    partitioner: Partitioner,
    format: Option<Format>,
    batch_keys: usize,
    existing: Existing,
    /// The hashes of the keys that were written. `None`: no key is ever deleted.
    written: Option<HashSet<u64>>,
}

/// The size of the values of a batch, and the number of its keys that the cluster has kept.
struct Batch {
    bytes: usize,
    kept: usize,
}

impl Target {
    pub fn connect(config: &Config, existing: Existing) -> anyhow::Result<Target> {
        anyhow::ensure!(!config.cluster_redirects, "this command needs a node without cluster_redirects");
        let mut cluster = with_cluster(config)?;
        // At `dc_one` the copy could outrun the other replicas.
        cluster.ask(&["DYNO_CONFIG:CONN_CONSISTENCY", "dc_quorum"]).context("the node refuses dc_quorum")?;
        let format = Format::of_hello(&cluster.send(&["HELLO"]).and_then(|()| cluster.receive_frame())?);
        let partitioner = config.partitioner.clone();
        Ok(Target { cluster: Source::new(cluster, None), partitioner, format, batch_keys: 8, existing, written: None })
    }

    /// Lets the next keys be those of this database.
    pub fn select(&mut self, database: Database) -> anyhow::Result<()> {
        self.cluster
            .conversation
            .select(database)
            .with_context(|| format!("the cluster refuses database {}", database.number()))
    }

    /// From now on a second copy of a key deletes it if the source no longer has it.
    pub fn follow_deletions(&mut self) {
        self.written = Some(HashSet::new());
    }

    pub fn follows_deletions(&self) -> bool {
        self.written.is_some()
    }

    /// Connects again after a failure.
    pub fn reconnect(&mut self, config: &Config, database: Database) -> anyhow::Result<()> {
        let written = self.written.take();
        let connected = Target::connect(config, self.existing).map(|new| *self = new);
        self.written = written;
        connected.and_then(|()| self.select(database))
    }

    /// Calls `take` with some of the copied keys at a time, until it has had all that the cluster still has.
    pub fn scan_written(
        &mut self,
        config: &Config,
        database: Database,
        mut take: impl FnMut(Vec<Key>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Some(written) = self.written.as_ref().filter(|written| !written.is_empty()) else { return Ok(()) };
        let mut take_written = |_: &mut Source, mut keys: Vec<Key>| {
            keys.retain(|key| written.contains(&written.hasher().hash_one(key)));
            take(keys)
        };
        if self.partitioner.hash != HashKind::RedisCluster {
            return scan(&mut self.cluster, &[], take_written);
        }
        // With this hash a node lists only its own keys.
        for primary in Slots::ask(&mut self.cluster, config.dyn_listen.local_host())?.primaries {
            let mut node = with_node(config, &ConfiguredAddress::Tcp(primary.address))?;
            node.select(database)?;
            scan(&mut Source::new(node, None), &[], &mut take_written)?;
        }
        Ok(())
    }

    /// Returns how many of the keys the cluster has.
    pub fn count(&mut self, keys: &[Key]) -> anyhow::Result<u64> {
        if keys.is_empty() {
            return Ok(0);
        }
        let words: Vec<&[u8]> = [&b"EXISTS"[..]].into_iter().chain(keys.iter().map(Vec::as_slice)).collect();
        Ok(self.cluster.conversation.ask(&words).context("the cluster cannot be read")?.parse()?)
    }

    /// Loads a library, and returns its name. `None`: the cluster keeps its own one.
    pub fn load(&mut self, code: &[u8]) -> anyhow::Result<Option<String>> {
        let flags: &[&[u8]] = if self.existing == Existing::Replaced { &[b"REPLACE"] } else { &[] };
        match self.cluster.conversation.ask(&[&[&b"FUNCTION"[..], b"LOAD"], flags, &[code]].concat()) {
            Err(error) if self.existing == Existing::Kept && error.to_string().contains("already exists") => Ok(None),
            name => name.map(Some).context("the cluster refuses a library"),
        }
    }

    pub fn unload(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.conversation.ask(&["FUNCTION", "DELETE", name]).map(drop).context("the cluster keeps a library")
    }

    /// Gives each key the value and the deadline that it has at the source. Returns the number of keys, without those that
    /// the cluster has kept.
    pub fn copy(&mut self, source: &mut Source, mut keys: &[Key]) -> anyhow::Result<usize> {
        let mut copied = keys.len();
        while let Some(batch) = keys.split_off(..self.batch_keys.min(keys.len())).filter(|batch| !batch.is_empty()) {
            let Batch { bytes, kept } = self.copy_batch(source, batch)?;
            copied -= kept;
            self.batch_keys =
                (BATCH_BYTES * batch.len() / bytes.max(1)).min(2 * self.batch_keys).clamp(1, BATCH_KEYS_MAX);
        }
        Ok(copied)
    }

    fn copy_batch(&mut self, source: &mut Source, keys: &[Key]) -> anyhow::Result<Batch> {
        let has_deadlines = source.has_deadlines(&keys[0])?;
        let (expiry, options): (&[u8], &[&[u8]]) =
            if has_deadlines { (b"PEXPIRETIME", &[b"ABSTTL"]) } else { (b"PTTL", &[]) };
        let (mut bytes, mut sent, mut deleted, mut large) = (0, Vec::new(), Vec::new(), Vec::new());
        for (key, [dump, time]) in keys.iter().zip(read_values(source, keys, expiry)?) {
            bytes += dump.len();
            match (Value::of(&dump).text(), Value::of(&time).integer()) {
                (Some(dump), Some(time @ (-1 | 1..))) => {
                    self.written.iter_mut().for_each(|written| _ = written.insert(written.hasher().hash_one(key)));
                    if Parts::of(dump).is_some() {
                        large.push((key, dump.to_vec(), time));
                        continue;
                    }
                    let time = time.max(0).to_string();
                    let expiry = [&[time.as_bytes()], options].concat();
                    let queue = |words: &[&[u8]]| self.cluster.conversation.queue(words);
                    match self.existing {
                        Existing::Replaced => dump::replace(key, dump, &expiry, self.format, queue),
                        Existing::Kept => dump::create(key, dump, &expiry, self.format, queue),
                    }
                }
                _ if self.written.as_ref().is_some_and(|written| written.contains(&written.hasher().hash_one(key))) => {
                    self.cluster.conversation.queue(&[b"DEL", key]);
                    deleted.push(key);
                }
                // The source reports the keys of all its databases, and the cluster may have one of that name.
                _ => continue,
            }
            sent.push(key);
        }
        self.cluster.conversation.send_queued()?;
        let mut kept = 0;
        for key in sent {
            if let Err(error) = receive(&mut self.cluster.conversation) {
                if error.to_string().starts_with("BUSYKEY") {
                    kept += 1;
                    continue;
                }
                let is_of_format = error.to_string().contains("payload version");
                let advice = if is_of_format {
                    " until its datastores have the source's version, or you use a node with the oldest one"
                } else {
                    ""
                };
                return Err(error.context(format!("the cluster does not take {}{advice}", shown(key))));
            }
        }
        if let Some(written) = &mut self.written {
            deleted.into_iter().for_each(|key| _ = written.remove(&written.hasher().hash_one(key)));
        }
        for (key, dump, time) in large {
            let expiry = (time > 0).then_some((if has_deadlines { "PEXPIREAT" } else { "PEXPIRE" }, time));
            let is_written =
                large::write(&mut self.cluster.conversation, &self.partitioner, (key, &dump), expiry, self.existing)
                    .with_context(|| format!("the cluster does not take {}", shown(key)))?;
            kept += usize::from(!is_written);
        }
        Ok(Batch { bytes, kept })
    }
}
