//! The questions that a node asks its datastore before it has the log, and the notes that it keeps in the log's database.

use std::io;

use dynomite_log::memcached::POSITIONS;
use dynomite_log::{ONLY_FIRST_DATABASE, Settings, Value};
use dynomite_replication::Conversation;
use dynomite_replication::healing::required_commands::is_denial;
use dynomite_state::Rule;

use crate::environment::{ModeEnvironment, Note};
use crate::memcached;
use crate::memcached::trial::Trial;

pub const HAD_KEYS: &str = "the datastore had keys before the log";
/// The commands that the log needs, apart from those of clients.
const NEEDED: [&str; 7] =
    ["PEXPIRETIME k", "DUMP k", "RESTORE k 0 v", "SCAN 0", "EVAL s 0", "SCRIPT LOAD s", "FUNCTION DUMP"];

#[derive(PartialEq, Eq)]
pub enum Content {
    /// The datastore has the position of a log, and these notes.
    Logged(Vec<Note>),
    Empty,
    /// The datastore has keys, and no position.
    Keys,
    /// The datastore refuses a command that the log needs. It is empty, or a memcached.
    Unsuited(String),
}

pub fn content(cluster: &dyn ModeEnvironment) -> io::Result<Content> {
    if cluster.has_memcached() {
        let server = memcached::server(cluster)?;
        return Ok(match server.refusal {
            Some(why) => Content::Unsuited(why),
            None if memcached::has(cluster, POSITIONS)? => Content::Logged(memcached::notes(cluster)?),
            None if server.items > 0 => Content::Keys,
            None => Trial::default().run(cluster)?.map_or(Content::Empty, Content::Unsuited),
        });
    }
    let (mut datastore, settings) = (cluster.datastore()?, cluster.log_settings());
    let keys = ask(&mut datastore, "DBSIZE")?;
    let has_other_keys = datastore.used_databases().is_ok_and(|used| used.len() > 1);
    let is_selected = !ask(&mut datastore, &format!("SELECT {}", settings.own_database()))?.starts_with(b"-");
    let marker = ask(&mut datastore, &format!("EXISTS {}", settings.own_keys()[0]))?;
    Ok(match () {
        () if is_selected && marker == b":1\r\n" && !is_denial(&keys) => {
            Content::Logged(notes(&mut datastore, &settings)?)
        }
        () if has_other_keys || matches!(keys[..], [b':', b'1'..=b'9', ..]) => Content::Keys,
        () => refusal(cluster)?.map_or(Content::Empty, Content::Unsuited),
    })
}

/// Returns which of the commands that the log needs the datastore refuses, or that its checkpoints would have no room.
pub fn refusal(cluster: &dyn ModeEnvironment) -> io::Result<Option<String>> {
    if cluster.has_memcached() {
        return Ok(memcached::server(cluster)?.refusal);
    }
    let (mut datastore, select) = (cluster.datastore()?, format!("SELECT {}", cluster.log_settings().own_database()));
    let refusal = |name: &str| Ok(Some(format!("the datastore refuses {name}")));
    match ask(&mut datastore, "DBSIZE")? {
        keys if is_denial(&keys) => return refusal("DBSIZE"),
        keys if !keys.starts_with(b":") => return Err(io::Error::other("the datastore is loading, or busy")),
        _ => {}
    }
    for line in [&select[..], "MULTI"] {
        if ask(&mut datastore, line)? != b"+OK\r\n" {
            return refusal(line);
        }
    }
    // The datastore checks each command when it queues it. The connection ends without EXEC.
    for line in NEEDED {
        if is_denial(&ask(&mut datastore, line)?) {
            return refusal(line.split(' ').next().unwrap_or(line));
        }
    }
    Ok(cluster.shortage_of_room())
}

fn ask(datastore: &mut Conversation, line: &str) -> io::Result<Vec<u8>> {
    datastore.send(&line.split(' ').collect::<Vec<_>>()).and_then(|()| datastore.receive_frame())
}

/// Connects to the database of the log's keys, and returns their names.
pub fn own_database(cluster: &dyn ModeEnvironment) -> io::Result<(Conversation, [String; 2])> {
    let settings = cluster.log_settings();
    let mut datastore = cluster.datastore()?.serving(settings.databases);
    datastore.ask(&["SELECT", &settings.own_database().to_string()])?;
    Ok((datastore, settings.own_keys()))
}

/// Returns the key that exists between two logs if the first one has left keys in other databases than the first.
fn served_key(settings: &Settings) -> String {
    format!("{}:served", settings.own_keys()[0])
}

/// Returns the hash that has notes for a node that has lost its directory. They count only beside a marker.
pub fn notes_key(settings: &Settings) -> String {
    settings.own_key("notes")
}

/// The database of the log's keys must be selected.
fn notes(datastore: &mut Conversation, settings: &Settings) -> io::Result<Vec<Note>> {
    let reply = ask(datastore, &format!("HKEYS {}", notes_key(settings)))?;
    let is_noted = |note: &Note| Value::of(&reply).texts().contains(&note.name().as_bytes());
    Ok([Note::ClustersLog, Note::OneRack].into_iter().filter(is_noted).collect())
}

/// Writes the notes that hold, and deletes the others.
pub fn save_notes(cluster: &dyn ModeEnvironment, wanted: &[(Note, bool)]) -> io::Result<()> {
    if cluster.has_memcached() {
        return memcached::save_notes(cluster, wanted);
    }
    let ((mut datastore, _), settings) = (own_database(cluster)?, cluster.log_settings());
    let (saved, key) = (notes(&mut datastore, &settings)?, notes_key(&settings));
    wanted.iter().filter(|(note, holds)| saved.contains(note) != *holds).try_for_each(|(note, holds)| match holds {
        true => datastore.ask(&["HSET", &key, note.name(), "1"]).map(drop),
        false => datastore.ask(&["HDEL", &key, note.name()]).map(drop),
    })
}

/// Returns true if this Redis has a position in the log of a whole cluster.
pub fn has_clusters_log(datastore: &mut Conversation, settings: &Settings) -> io::Result<bool> {
    datastore.ask(&["SELECT", &settings.own_database().to_string()])?;
    Ok(notes(datastore, settings)?.contains(&Note::ClustersLog)
        && datastore.ask(&["EXISTS", &settings.own_keys()[0]])? == "1")
}

/// Deletes the notes of an earlier log.
pub fn forget_last_log(cluster: &dyn ModeEnvironment) -> io::Result<()> {
    let settings = cluster.log_settings();
    let keys = [served_key(&settings), settings.own_key("positions:left"), notes_key(&settings)];
    own_database(cluster)?.0.ask(&["DEL", &keys[0], &keys[1], &keys[2]]).map(drop)
}

/// Returns true if further databases have keys, and the configuration does not say whose they are. A datastore may deny INFO.
fn has_further_keys(datastore: &mut Conversation, settings: &Settings) -> bool {
    settings.has_default_databases && datastore.used_databases().is_ok_and(|used| used.len() > 1)
}

/// Notes that the keys of further databases are the cluster's, unless the log has left them alone. Call it before the marker is
/// deleted.
pub fn note_served_databases(cluster: &dyn ModeEnvironment) -> io::Result<()> {
    let ((mut datastore, [positions, _]), settings) = (own_database(cluster)?, cluster.log_settings());
    if has_further_keys(&mut datastore, &settings)
        && datastore.ask(&["HEXISTS", &positions, ONLY_FIRST_DATABASE])? == "0"
    {
        datastore.ask(&["SET", &served_key(&settings), "1"])?;
    }
    Ok(())
}

/// Returns true if the next log must leave the further databases alone, because neither the configuration nor an earlier log
/// gives them to the cluster. Plain replication with several racks serves only the first database.
pub fn has_foreign_databases(cluster: &dyn ModeEnvironment) -> io::Result<bool> {
    let ((mut datastore, _), settings) = (own_database(cluster)?, cluster.log_settings());
    let is_unsaid = settings.has_default_databases && Rule::ForeignDatabases.holds();
    Ok(is_unsaid && datastore.ask(&["EXISTS", &served_key(&settings)])? == "0")
}

/// Makes the writers of this datastore serve only the first database.
pub fn spare_databases(cluster: &dyn ModeEnvironment) -> io::Result<()> {
    let (mut datastore, [positions, _]) = own_database(cluster)?;
    datastore.ask(&["HSET", &positions, ONLY_FIRST_DATABASE, "1"]).map(drop)
}
