//! The numbered databases and the further commands that the log needs of a datastore.

use std::collections::BTreeMap;

use dynomite_base::Moment;
use dynomite_embedded::redis::Store as Data;

use super::Store;
use crate::network::ConnId;

#[derive(Default)]
pub struct Databases {
    /// All but database 0.
    others: BTreeMap<u32, Data>,
    selected: BTreeMap<ConnId, u32>,
}

impl Store {
    /// Returns the datastore of the member with this number, for a run with the log.
    pub fn with_databases(member: usize) -> Store {
        Store { databases: Some(Databases::default()), run: 1000 * (1 + member as u32), ..Store::new() }
    }

    /// Lets `act` work in a database.
    pub fn within<T>(&mut self, number: u32, act: impl FnOnce(&mut Store) -> T) -> T {
        let swap = |store: &mut Store| {
            if let Some(databases) = store.databases.as_mut().filter(|_| number > 0) {
                std::mem::swap(&mut store.data, databases.others.entry(number).or_default());
            }
        };
        swap(self);
        let result = act(self);
        swap(self);
        result
    }

    /// Executes a command in the database that a connection has selected.
    pub(super) fn ask_selected(&mut self, conn: ConnId, words: &[&[u8]], now: Moment) -> Vec<u8> {
        let Some(databases) = &mut self.databases else { return self.ask(words, now) };
        let selected = databases.selected.entry(conn).or_default();
        let text = match words {
            [b"SELECT", number] => {
                *selected = String::from_utf8_lossy(number).parse().expect("a number");
                return b"+OK\r\n".to_vec();
            }
            // No client loads a function.
            [b"FUNCTION", b"LIST", ..] => return b"*0\r\n".to_vec(),
            [b"FUNCTION", b"DUMP"] => "none".to_owned(),
            [b"FUNCTION", ..] => return b"+OK\r\n".to_vec(),
            [b"INFO", b"keyspace"] => {
                let numbers: Vec<u32> = [0].into_iter().chain(databases.others.keys().copied()).collect();
                let counts = numbers.into_iter().map(|number| (number, self.within(number, |own| own.keys(now).len())));
                let used = counts.filter(|(_, keys)| *keys > 0);
                used.map(|(number, keys)| format!("db{number}:keys={keys},expires=0\r\n")).collect()
            }
            _ => {
                let selected = *selected;
                return self.within(selected, |own| own.ask(words, now));
            }
        };
        format!("${}\r\n{text}\r\n", text.len()).into_bytes()
    }
}
