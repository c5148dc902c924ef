//! Lists the keys of several databases at once. A cursor has the datastore's cursor for each database that has further keys.

use bytes::Bytes;
use dynomite_protocol::{Database, Databases};

use crate::datastore::batch::{Batch, Frames};
use crate::model::effect::Value;

/// The cursor before the first keys, and behind the last ones.
pub const START: Bytes = Bytes::from_static(b"0");
/// The number of keys that one step asks for in each database.
pub const STEP: &[u8] = b"1000";

/// One step: the databases whose SCAN a batch has.
#[derive(Clone)]
pub struct Scan(Vec<Database>);

impl Scan {
    /// Returns the cursor before the keys of one or more databases, which leaves out all others.
    pub fn start_of(databases: impl IntoIterator<Item = Database>) -> Bytes {
        // The datastore reads this as 0, too.
        let cursors: Vec<_> = databases.into_iter().map(|database| database.name(b"00")).collect();
        cursors.join(&b' ').into()
    }

    pub fn push(cursor: &[u8], count: &[u8], databases: Databases, batch: &mut Batch) -> Scan {
        let cursors: Vec<(Database, &[u8])> = match cursor == START {
            true => databases.iter().map(|database| (database, cursor)).collect(),
            false => cursor.split(|byte| *byte == b' ').map(Database::of_name).collect(),
        };
        let push = |(database, cursor)| {
            batch.select(database);
            batch.push_words(&[b"SCAN", cursor, b"COUNT", count]);
            database
        };
        Scan(cursors.into_iter().filter(|(database, _)| databases.contains(*database)).map(push).collect())
    }

    /// Takes the replies, and returns the next cursor and the keys. `None`: the datastore has refused a SCAN.
    pub fn read(&self, replies: &mut Frames<'_>) -> Option<(Bytes, Vec<Bytes>)> {
        let replies: Vec<&[u8]> = self.0.iter().map(|_| replies.take_one()).collect();
        let (mut cursors, mut names) = (Vec::new(), Vec::new());
        for (database, reply) in self.0.iter().zip(replies) {
            let texts = Value::of(reply).texts();
            let (cursor, keys) = texts.split_first()?;
            cursors.extend((*cursor != START).then(|| database.name(cursor).into_owned()));
            names.extend(keys.iter().map(|key| Bytes::from(database.name(key).into_owned())));
        }
        Some((if cursors.is_empty() { START } else { cursors.join(&b' ').into() }, names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_goes_on_in_the_databases_that_have_further_keys() {
        let (databases, mut batch) = (Databases { first: 0, count: 3 }, Batch::default());
        let replies = b"*2\r\n$1\r\n7\r\n*1\r\n$1\r\na\r\n*2\r\n$1\r\n0\r\n*0\r\n*2\r\n$1\r\n9\r\n*1\r\n$1\r\nb\r\n";
        let (cursor, keys) = Scan::push(&START, STEP, databases, &mut batch).read(&mut Frames(replies)).unwrap();
        let third = Database::new(2).unwrap();
        assert_eq!(
            keys.iter().map(|key| Database::of_name(key)).collect::<Vec<_>>(),
            [(Database::FIRST, &b"a"[..]), (third, b"b")]
        );
        let next = Scan::push(&cursor, STEP, databases, &mut batch);
        assert_eq!(next.0, [Database::FIRST, third]);
        assert_eq!(next.read(&mut Frames(&b"*2\r\n$1\r\n0\r\n*0\r\n".repeat(2))), Some((START, Vec::new())));
        let mut refused = Frames(b"-NOPERM\r\n-NOPERM\r\n+NEXT\r\n");
        assert_eq!((next.read(&mut refused), refused.take_one()), (None, &b"+NEXT\r\n"[..]));
    }
}
