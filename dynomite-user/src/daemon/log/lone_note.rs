//! Keeps `state::lone_writes` in the datastore, so that it outlives the node's process as the keys do.
//! Owns: one hash in the log's database, and the thread that writes it. It has a field for each deletion, and `SINCE`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{epoch_millis, lock};
use dynomite_log::Value;
use dynomite_mode::ModeEnvironment as _;
use dynomite_replication::{ClusterEnvironment as _, Conversation, Environment as _};
use dynomite_state::lone_writes::{Deletion, LoneState};

use crate::daemon::cluster::Cluster;

/// No key has this name.
const SINCE: &[u8] = b"\0dyn_o_mite:since";
/// A node that has been alone for so long is a cluster of its own, and does not keep the names of deleted keys for ever.
const RECORDING_MILLIS: u64 = 24 * 3600 * 1000;
/// A flush or a restart of the datastore may delete the hash, so its size is checked so often.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Deletions within this time are saved together.
const PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const FIELDS_MAX: usize = 1000;

/// How far this process is with the hash.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Note {
    #[default]
    Unread,
    Read,
    /// The thread runs.
    Kept,
}

fn text_of(deletion: Deletion) -> Vec<u8> {
    match deletion {
        Deletion::Whole(millis) => millis.to_string().into_bytes(),
        Deletion::Possible => b"possible".to_vec(),
        Deletion::Unmerged => b"unmerged".to_vec(),
    }
}

fn millis_of(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Returns a connection to the log's database, and the name of the hash. `None`: the datastore refuses that database.
fn connect(cluster: &Cluster) -> io::Result<Option<(Conversation, String)>> {
    let (mut datastore, settings) = (cluster.untracked_datastore()?, cluster.log_settings());
    datastore.send(&["SELECT", &settings.own_database().to_string()])?;
    Ok((datastore.receive_frame()? == b"+OK\r\n").then(|| (datastore, settings.own_key("alone"))))
}

/// Returns true if the node has begun alone. The first call reads the hash. `None`: the datastore is away.
pub fn has_begun_alone(cluster: &Arc<Cluster>) -> Option<bool> {
    let mut note = lock(&cluster.news.lone_note);
    if *note == Note::Unread {
        let has_fields = read(cluster).ok()?;
        *note = Note::Read;
        if has_fields {
            keep(cluster, &mut note);
        }
    }
    Some(cluster.shared().lone_writes.state().since.is_some())
}

/// Returns true if the hash exists.
fn read(cluster: &Cluster) -> io::Result<bool> {
    let Some((mut datastore, hash)) = connect(cluster)? else { return Ok(false) };
    datastore.send(&["HGETALL", &hash])?;
    let reply = datastore.receive_frame()?;
    if reply.starts_with(b"-LOADING") || reply.starts_with(b"-BUSY") {
        return Err(io::ErrorKind::ResourceBusy.into());
    }
    let (texts, mut state) = (Value::of(&reply).texts(), cluster.shared().lone_writes.state());
    for [name, text] in texts.as_chunks::<2>().0 {
        match (*name, *text) {
            (SINCE, _) => state.since = millis_of(text),
            (_, b"unmerged") => state.insert(name, Deletion::Unmerged),
            _ => state.insert(name, millis_of(text).map_or(Deletion::Possible, Deletion::Whole)),
        }
    }
    Ok(!texts.is_empty())
}

/// Notes that the node begins alone, before its first client can write.
pub fn begin(cluster: &Arc<Cluster>) {
    let mut note = lock(&cluster.news.lone_note);
    let since = *cluster.shared().lone_writes.state().since.get_or_insert_with(epoch_millis);
    let write = |(mut datastore, hash): (Conversation, String)| {
        datastore.ask(&[b"HSET", hash.as_bytes(), SINCE, since.to_string().as_bytes()]).map(drop)
    };
    if let Err(error) = connect(cluster).and_then(|connection| connection.map_or(Ok(()), write)) {
        tracing::debug!("the datastore does not note yet that this node begins alone: {error}");
    }
    keep(cluster, &mut note);
}

/// Forgets the writes, apart from the deletions that an operator must still learn of.
pub fn end(cluster: &Cluster) {
    let lone_writes = &cluster.shared().lone_writes;
    lone_writes.set_recording(false);
    lone_writes.change(LoneState::end);
}

/// Begins to record, and starts the thread unless it runs.
fn keep(cluster: &Arc<Cluster>, note: &mut Note) {
    let lone_writes = &cluster.shared().lone_writes;
    let records = {
        let state = lone_writes.state();
        state.since.is_some() && !state.is_incomplete()
    };
    lone_writes.set_recording(records);
    if std::mem::replace(note, Note::Kept) == Note::Kept {
        return;
    }
    let own = cluster.clone();
    if let Err(error) = std::thread::Builder::new().name("lone-note".to_owned()).spawn(move || run(&own)) {
        tracing::warn!("the deletions that this node serves alone do not outlive a restart: {error}");
        *note = Note::Read;
    }
}

fn run(cluster: &Cluster) {
    let (lone_writes, mut connection) = (&cluster.shared().lone_writes, None);
    loop {
        let since = lone_writes.state().since;
        if since.is_some_and(|since| epoch_millis().saturating_sub(since) >= RECORDING_MILLIS)
            && !cluster.shared().mode.has_log()
        {
            lone_writes.set_recording(false);
            lone_writes.change(LoneState::give_up);
        }
        let was_connected = connection.is_some();
        if let Err(error) = save(cluster, &mut connection) {
            tracing::debug!("the deletions that this node has served alone are not saved yet: {error}");
            lone_writes.change(|state| state.is_rewritten = true);
            // A datastore that has restarted takes writes at once, and they count as this node's own only with the note.
            connection = None;
            if !was_connected {
                std::thread::sleep(RETRY_PAUSE);
            }
            continue;
        }
        {
            let (mut note, state) = (lock(&cluster.news.lone_note), lone_writes.state());
            if state.since.is_none() && state.deletions.is_empty() && !state.is_rewritten {
                *note = Note::Read;
                return;
            }
        }
        std::thread::sleep(PAUSE);
        let is_recording = lone_writes.is_recording();
        connection.take_if(|_| !is_recording);
        lone_writes.await_change(if is_recording { CHECK_PERIOD } else { Duration::from_millis(RECORDING_MILLIS) });
    }
}

fn save(cluster: &Cluster, connection: &mut Option<(Conversation, String)>) -> io::Result<()> {
    let lone_writes = &cluster.shared().lone_writes;
    let (fields, is_rewritten, count) = {
        let mut state = lone_writes.state();
        let (unsaved, is_rewritten) = (std::mem::take(&mut state.unsaved), std::mem::take(&mut state.is_rewritten));
        let names = if is_rewritten { state.deletions.keys().cloned().collect() } else { unsaved };
        let field = |name: Vec<u8>| state.deletions.get(&name).map(|deletion| [name.clone(), text_of(*deletion)]);
        let since = state.since.filter(|_| is_rewritten).map(|since| [SINCE.to_vec(), since.to_string().into_bytes()]);
        let fields: Vec<[Vec<u8>; 2]> = names.into_iter().filter_map(field).chain(since).collect();
        (fields, is_rewritten, state.deletions.len() + usize::from(state.since.is_some()))
    };
    if connection.is_none() {
        *connection = connect(cluster)?;
    }
    let Some((datastore, hash)) = connection else { return Ok(()) };
    let mut send = |name: &str, words: Vec<&[u8]>| {
        datastore.send(&[&[name.as_bytes(), hash.as_bytes()], &words[..]].concat())?;
        let reply = datastore.receive_frame()?;
        if reply.starts_with(b"-") { Err(io::Error::other(reply.escape_ascii().to_string())) } else { Ok(reply) }
    };
    for some in fields.chunks(FIELDS_MAX) {
        send("HSET", some.as_flattened().iter().map(Vec::as_slice).collect())?;
    }
    if is_rewritten {
        let (saved, names) = (send("HKEYS", Vec::new())?, fields.iter().map(|[name, _]| &name[..]));
        let (mut further, names) = (Value::of(&saved).texts(), names.collect::<std::collections::HashSet<_>>());
        further.retain(|name| !names.contains(name));
        further.chunks(FIELDS_MAX).try_for_each(|some| send("HDEL", some.to_vec()).map(drop))?;
    } else if send("HLEN", Vec::new())? != format!(":{count}\r\n").as_bytes() {
        lone_writes.change(|state| state.is_rewritten = true);
    }
    Ok(())
}
