//! Keeps the texts of clients' scripts in the datastore while the node has the log, so that they outlive the node's process as
//! they do in a Redis.
//! Owns: one hash in the log's database, and the thread that writes it. A field is a digest. Its value is `L` for a script of
//! SCRIPT LOAD or else `E`, and then the text.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use dynomite_base::lock;
use dynomite_log::Value;
use dynomite_mode::ModeEnvironment as _;
use dynomite_replication::{ClusterEnvironment as _, Conversation};
use dynomite_state::{Phase, Script, ScriptChanges};

use crate::daemon::cluster::Cluster;

/// The start waits so long for the saved scripts.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
/// The thread looks at the node's mode so often, and repeats what has failed.
const PERIOD: Duration = Duration::from_secs(1);
/// A restart or a rebuild of the datastore may delete the hash, so its size is checked so often.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// Scripts within this time are saved together.
const PAUSE: Duration = Duration::from_millis(20);
const FIELDS_MAX: usize = 100;

struct Keeper {
    cluster: Arc<Cluster>,
    has_read: bool,
    /// The hash may exist.
    has_saved: bool,
    checked_at: Instant,
}

pub struct SavedScripts(Arc<Mutex<Keeper>>);

impl SavedScripts {
    pub fn start(cluster: Arc<Cluster>) -> io::Result<SavedScripts> {
        let (control, (tried, first)) = (cluster.control.clone(), mpsc::channel::<()>());
        let keeper = Keeper { cluster, has_read: false, has_saved: false, checked_at: Instant::now() };
        let saved = SavedScripts(Arc::new(Mutex::new(keeper)));
        let (own, mut tried) = (SavedScripts(saved.0.clone()), Some(tried));
        let run = move || {
            loop {
                let is_saving = own.save();
                drop(tried.take());
                if is_saving {
                    std::thread::sleep(PAUSE);
                    control.requests.await_scripts(PERIOD);
                } else {
                    std::thread::sleep(PERIOD);
                }
            }
        };
        std::thread::Builder::new().name("scripts".to_owned()).spawn(run)?;
        let _ = first.recv_timeout(FIRST_TIMEOUT);
        Ok(saved)
    }

    /// Returns true if the node has the log, and its scripts are saved.
    pub fn save(&self) -> bool {
        lock(&self.0)
            .step()
            .inspect_err(|error| tracing::debug!("the scripts are not saved yet: {error}"))
            .unwrap_or(false)
    }
}

/// A connection to the log's database.
struct Hash {
    datastore: Conversation,
    name: String,
}

impl Hash {
    fn open(cluster: &Cluster) -> io::Result<Hash> {
        let settings = cluster.log_settings();
        let mut hash = Hash { datastore: cluster.untracked_datastore()?, name: settings.own_key("scripts") };
        hash.datastore.ask(&[b"SELECT", settings.own_database().to_string().as_bytes()])?;
        Ok(hash)
    }

    fn ask(&mut self, command: &str, words: &[&[u8]]) -> io::Result<Vec<u8>> {
        self.datastore.send(&[&[command.as_bytes(), self.name.as_bytes()], words].concat())?;
        let reply = self.datastore.receive_frame()?;
        if reply.starts_with(b"-") { Err(io::Error::other(reply.escape_ascii().to_string())) } else { Ok(reply) }
    }

    fn write(&mut self, changes: &ScriptChanges) -> io::Result<()> {
        if changes.is_replaced {
            self.ask("DEL", &[])?;
        }
        for some in changes.added.chunks(FIELDS_MAX) {
            let value = |script: &Script| [if script.is_loaded { b"L" } else { b"E" }, &script.text[..]].concat();
            let words: Vec<Vec<u8>> =
                some.iter().flat_map(|(digest, script)| [digest.to_vec(), value(script)]).collect();
            self.ask("HSET", &words.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

impl Keeper {
    /// Returns true while the node has the log.
    fn step(&mut self) -> io::Result<bool> {
        let control = self.cluster.control.clone();
        let (mode, scripts) = (&control.replication.mode, || control.requests.scripts());
        if mode.phase() == Phase::Plain {
            if self.has_saved {
                Hash::open(&self.cluster)?.ask("DEL", &[])?;
                scripts().mark_unsaved();
                self.has_saved = false;
            }
            return Ok(false);
        }
        if !self.has_read {
            let reply = Hash::open(&self.cluster)?.ask("HGETALL", &[])?;
            for [_, value] in Value::of(&reply).texts().as_chunks::<2>().0 {
                let Some((kind, text)) = value.split_first() else { continue };
                scripts().restore(Script { text: text.into(), is_loaded: *kind == b'L' });
                self.has_saved = true;
            }
            self.has_read = true;
        }
        if !mode.has_log() {
            return Ok(false);
        }
        let changes = scripts().take_changes();
        let count = scripts().count();
        if changes != ScriptChanges::default() {
            self.has_saved = true;
            let written = Hash::open(&self.cluster).and_then(|mut hash| hash.write(&changes));
            written.inspect_err(|_| scripts().give_back(&changes))?;
        } else if count > 0 && self.checked_at.elapsed() >= CHECK_PERIOD {
            self.checked_at = Instant::now();
            let saved = Value::of(&Hash::open(&self.cluster)?.ask("HLEN", &[])?).integer();
            if saved.is_some_and(|saved| saved < count as i64) {
                scripts().mark_unsaved();
            }
        }
        Ok(true)
    }
}
