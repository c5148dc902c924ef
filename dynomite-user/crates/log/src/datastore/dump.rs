//! Reads the value of a key together with its deadline.

use bytes::Bytes;
use dynomite_protocol::Database;

use crate::datastore::batch::{Batch, Frames, room_for_values};
use crate::datastore::memcached::IF_ROOM;
use crate::model::effect::{FUNCTIONS, Value, integer};
use crate::transport::view::View;

/// Adds the two commands that read the deadline and the value of a key.
pub fn push_dump(key: &[u8], batch: &mut Batch) {
    batch.push_words(&[b"PEXPIRETIME", key]);
    batch.push_words(&[b"DUMP", key]);
}

/// Adds the two commands that read the deadline and the value of a key, or of the functions.
pub fn push_image(key: &[u8], batch: &mut Batch, view: &View) {
    if key == FUNCTIONS {
        batch.push_words(&[b"PEXPIRETIME", key]);
        batch.push_words(&[b"FUNCTION", b"DUMP"]);
    } else {
        // The datastore may lack a database that this node does not serve.
        push_dump(if view.holds(key) { batch.select_for(key) } else { key }, batch);
    }
}

/// The value of a key, and its deadline.
pub type Dump<'a> = (Option<&'a [u8]>, Option<u64>);

/// Reads the replies to `push_image`. `None`: the datastore has refused one.
pub fn read_dump<'a>(key: &[u8], replies: &mut Frames<'a>) -> Option<Dump<'a>> {
    dump_of(key, replies.take_one(), &Value::of(replies.take_one()))
}

fn dump_of<'a>(key: &[u8], deadline: &[u8], dump: &Value<'a>) -> Option<Dump<'a>> {
    let deadline = u64::try_from(integer(deadline)?).ok().filter(|_| key != FUNCTIONS);
    matches!(dump, Value::Text(_) | Value::Null).then(|| (dump.text(), deadline))
}

/// Keys whose values one batch reads, as far as they fit into `room_for_values`. No earlier batch shows their sizes.
#[derive(Clone, Default)]
pub struct Dumps {
    /// One script reads each run of several keys.
    runs: Vec<Vec<Bytes>>,
}

impl Dumps {
    pub fn push(keys: &[Bytes], batch: &mut Batch, view: &View) -> Dumps {
        let has_memcached = view.settings.has_memcached();
        let database_of = |key: &Bytes| (key != FUNCTIONS && view.holds(key)).then(|| Database::of_name(key).0);
        let is_run = |one: &Bytes, next: &Bytes| {
            !has_memcached && database_of(one).is_some_and(|database| Some(database) == database_of(next))
        };
        let runs: Vec<Vec<Bytes>> = keys.chunk_by(is_run).map(<[Bytes]>::to_vec).collect();
        let scripts = runs.iter().filter(|run| run.len() > 1).count();
        for run in &runs {
            match &run[..] {
                [key] if has_memcached && key != FUNCTIONS => {
                    batch.push_words(&[b"PEXPIRETIME", key]);
                    batch.push_words(&[b"DUMP", key, IF_ROOM]);
                }
                [key] => push_image(key, batch, view),
                names => {
                    let keys: Vec<&[u8]> = names.iter().map(|name| batch.select_for(name)).collect();
                    // A script would round a deadline that is hundreds of millennia away.
                    keys.iter().for_each(|key| batch.push_words(&[b"PEXPIRETIME", key]));
                    batch.push_dumps(room_for_values(view.settings.limits.replies).div_ceil(scripts), &keys);
                }
            }
        }
        Dumps { runs }
    }

    pub fn len(&self) -> usize {
        self.runs.iter().map(Vec::len).sum()
    }

    /// Takes the replies, and returns each key that has had room. Its value is `None` if the datastore has refused a read.
    pub fn read<'a>(&self, replies: &mut Frames<'a>) -> Vec<(&Bytes, Option<Dump<'a>>)> {
        let mut found = Vec::new();
        for run in &self.runs {
            let deadlines: Vec<&[u8]> = run.iter().map(|_| replies.take_one()).collect();
            let reply = Value::of(replies.take_one());
            for (at, (key, deadline)) in run.iter().zip(deadlines).enumerate() {
                // An error of the script counts for each key.
                let dump = reply.list().get(at).unwrap_or(&reply);
                found.extend(dump.integer().is_none().then(|| (key, dump_of(key, deadline, dump))));
            }
        }
        found
    }
}
