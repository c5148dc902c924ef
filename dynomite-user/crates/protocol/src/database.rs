//! The numbered databases of Redis: which ones a node serves, and names that are unique among the keys of all of them.

use std::borrow::Cow;

use crate::resp::encode;

/// The error of a node for a peer's request in a database that it does not have.
pub const NOT_SERVED: &str = "Dynomite: Another node does not serve this database";

/// A database by the number that clients use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

/// Keys that begin like this are the node's own.
const RESERVED: &[u8] = b"\0dyn_o_mite:";
/// One byte with the database follows, and then the key.
const QUALIFIED: &[u8] = b"\0dyn_o_mite:db";

impl Database {
    pub const FIRST: Database = Database(0);
    /// A datastore has 16 databases by default, and the log needs one of them.
    pub const COUNT_MAX: u8 = 15;

    pub fn new(number: impl TryInto<u8>) -> Option<Database> {
        number.try_into().ok().filter(|number| *number < Database::COUNT_MAX).map(Database)
    }

    pub fn number(self) -> u8 {
        self.0
    }

    #[inline]
    pub fn is_first(self) -> bool {
        self == Database::FIRST
    }

    /// Returns the name of a key of this database. In the first database that is nearly always the key itself.
    #[inline]
    pub fn name(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self.is_first() && !key.starts_with(RESERVED) {
            key.into()
        } else {
            [QUALIFIED, &[self.0], key].concat().into()
        }
    }

    /// Returns the database and the key that a name stands for.
    #[inline]
    pub fn of_name(name: &[u8]) -> (Database, &[u8]) {
        match name.strip_prefix(QUALIFIED) {
            Some([number @ ..Database::COUNT_MAX, key @ ..]) => (Database(*number), key),
            _ => (Database::FIRST, name),
        }
    }

    /// Divides names into runs of one database, and returns the keys of each run.
    pub fn runs<'a>(names: &[&'a [u8]]) -> impl Iterator<Item = (Database, Vec<&'a [u8]>)> {
        let runs = names.chunk_by(|one, next| Database::of_name(one).0 == Database::of_name(next).0);
        runs.map(|run| (Database::of_name(run[0]).0, run.iter().map(|name| Database::of_name(name).1).collect()))
    }

    /// Returns the form in which another node gets a request for this database.
    #[inline]
    pub fn for_peer(self, frame: &[u8]) -> Cow<'_, [u8]> {
        if self.is_first() {
            return frame.into();
        }
        let mut envelope = Vec::new();
        encode::command(&[b"DYNO_SELECT", self.0.to_string().as_bytes(), frame], &mut envelope);
        envelope.into()
    }
}

/// The consecutive databases of a datastore that a node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Databases {
    /// The datastore's number for `Database::FIRST`.
    pub first: u32,
    pub count: u8,
}

impl Default for Databases {
    fn default() -> Databases {
        Databases { first: 0, count: Database::COUNT_MAX }
    }
}

impl Databases {
    pub fn contains(self, database: Database) -> bool {
        database.0 < self.count
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = Database> + Clone {
        (0..self.count).filter_map(Database::new)
    }

    /// Returns the datastore's number for a database.
    pub fn at_datastore(self, database: Database) -> u32 {
        self.first + u32::from(database.0)
    }

    /// Returns the served database that has this number at the datastore.
    pub fn of_datastore(self, number: u32) -> Option<Database> {
        Database::new(number.checked_sub(self.first)?).filter(|database| self.contains(*database))
    }

    /// Returns the command that selects a database at the datastore.
    pub fn select(self, database: Database) -> Vec<u8> {
        let mut frame = Vec::new();
        encode::command(&["SELECT", &self.at_datastore(database).to_string()], &mut frame);
        frame
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_key_of_every_database_has_a_name_of_its_own() {
        let second = Database(1).name(b"k").into_owned();
        let keys: [&[u8]; 5] = [b"", b"k", &second, QUALIFIED, b"\0dyn_o_mite:functions"];
        let mut names = BTreeSet::new();
        for (database, key) in Databases::default().iter().flat_map(|database| keys.map(|key| (database, key))) {
            let name = database.name(key);
            assert_eq!(Database::of_name(&name), (database, key));
            assert!(names.insert(name.into_owned()));
        }
        assert!(names.contains(&b"k"[..]) && !names.contains(keys[4]));
    }

    #[test]
    fn the_served_databases_begin_at_the_first_one() {
        let served = Databases { first: 3, count: 2 };
        assert_eq!(
            [2, 3, 4, 5].map(|number| served.of_datastore(number)),
            [None, Some(Database(0)), Some(Database(1)), None]
        );
        assert_eq!(served.select(Database(1)), b"*2\r\n$6\r\nSELECT\r\n$1\r\n4\r\n");
    }
}
