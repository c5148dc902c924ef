//! Direct access to a datastore, past its connections, for checks and faults. A *name* is a key with its database.

use std::hash::{DefaultHasher, Hasher as _};
use std::rc::Rc;

use dynomite_log::Value;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::{Database, Databases};

use super::{Datastore, OWN_DATABASE, Policy, frames};

/// A description has a longer word only in short.
const SHOWN_BYTES_MAX: usize = 200;

/// Returns the strings and numbers of some replies. An error keeps its `-`.
pub fn texts(replies: &[u8]) -> Vec<String> {
    fn add(value: &Value<'_>, texts: &mut Vec<String>) {
        match value {
            Value::Null => {}
            Value::Integer(number) => texts.push(number.to_string()),
            Value::Text(text) => texts.push(String::from_utf8_lossy(text).into_owned()),
            Value::Line(line) => {
                texts.push(String::from_utf8_lossy(line).trim_end().trim_start_matches('+').to_owned());
            }
            Value::List(parts) => parts.iter().for_each(|part| add(part, texts)),
        }
    }
    let mut texts = Vec::new();
    frames(replies).for_each(|reply| add(&Value::of(reply), &mut texts));
    texts
}

/// Returns a short text as it is, and any other word as its start, its length and its hash.
pub fn shorten(word: &[u8]) -> String {
    if let Some(Ok(text)) = (word.len() <= SHOWN_BYTES_MAX).then(|| str::from_utf8(word)) {
        return text.to_owned();
    }
    let mut hasher = DefaultHasher::new();
    hasher.write(word);
    format!("{}..{}#{:x}", word[..word.len().min(16)].escape_ascii(), word.len(), hasher.finish())
}

impl Datastore {
    /// Executes a command whose second word is a name, and returns its reply.
    pub fn reply(&mut self, words: &[&[u8]], millis: u64) -> Vec<u8> {
        let ((database, key), mut reply) = (Database::of_name(words[1]), Vec::new());
        self.set_clock(millis);
        self.run(&[&[words[0], key], &words[2..]].concat(), &mut database.number().into(), &mut reply);
        reply
    }

    /// The same, but returns the `texts` of the reply.
    pub fn ask(&mut self, words: &[&[u8]], millis: u64) -> Vec<String> {
        texts(&self.reply(words, millis))
    }

    /// Returns the names of the clients' keys.
    pub fn keys(&mut self, millis: u64) -> Vec<String> {
        self.set_clock(millis);
        let of = |database: Database| {
            let keys = self.keyspace(database.number().into()).keys(millis).into_iter();
            keys.map(move |key| String::from_utf8_lossy(&database.name(&key)).into_owned())
        };
        Databases::default().iter().flat_map(of).collect()
    }

    /// Returns the command that makes a key, without the key. Equal keys have equal dumps.
    pub fn dump(&mut self, name: &[u8], millis: u64) -> Option<Vec<u8>> {
        let (database, key) = Database::of_name(name);
        self.set_clock(millis);
        self.keyspace(database.number().into()).dump(key, millis)
    }

    /// Copies the clients' keys of another datastore.
    pub fn absorb(&mut self, other: &mut Datastore, millis: u64) {
        self.set_clock(millis);
        other.set_clock(millis);
        for database in Databases::default().iter().map(|database| database.number().into()) {
            other.keyspace(database).copy_to(millis, self.keyspace(database), millis);
        }
    }

    /// Returns each key with its value and its deadline.
    pub fn content(&mut self, millis: u64) -> Vec<(String, String)> {
        let mut keys = self.keys(millis);
        keys.sort_unstable();
        let describe = |key: String| {
            let dump = self.dump(key.as_bytes(), millis).unwrap_or_default();
            let value = Arguments::of(&dump).map(shorten).collect::<Vec<_>>().join(" ");
            let deadline = self.ask(&[b"PEXPIRETIME", key.as_bytes()], millis).concat();
            (key, format!("{value} until {deadline}"))
        };
        keys.into_iter().map(describe).collect()
    }

    /// Empties one database, or all.
    pub fn flush(&mut self, database: Option<u8>) {
        match database {
            Some(_) => self.flushdb_calls += 1,
            None => self.flushall_calls += 1,
        }
        self.delete_all(database);
    }

    /// The same, but no statistic shows it.
    pub fn delete_all(&mut self, database: Option<u8>) {
        let meant = (0..).zip(&mut self.databases).filter(|(number, _)| database.is_none_or(|one| one == *number));
        meant.for_each(|(_, keyspace)| Rc::make_mut(keyspace).flush(self.millis));
    }

    /// Returns the keys that the policy allows to evict, each with its database.
    pub fn evictable(&mut self, millis: u64) -> Vec<(u8, Vec<u8>)> {
        self.set_clock(millis);
        let (policy, mut found) = (self.policy, Vec::new());
        for database in (0..=OWN_DATABASE).filter(|_| policy != Policy::NoEviction) {
            let keyspace = self.keyspace(database.into());
            let keys = keyspace.keys(millis).into_iter();
            let allowed = keys.filter(|key| policy == Policy::AllKeys || keyspace.deadline(key, millis) != Some(None));
            found.extend(allowed.map(|key| (database, key)));
        }
        found
    }

    /// Evicts a key.
    pub fn delete(&mut self, database: u8, key: &[u8]) {
        let millis = self.millis;
        self.evicted += 1;
        self.keyspace(database.into()).delete(key, millis);
    }
}
