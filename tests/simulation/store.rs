//! A datastore of the simulated cluster: the daemon's embedded datastore, with one queue for all connections like a
//! single-threaded server.
//! Owns: the data, and the speed of execution.

mod copying;
mod databases;
mod replication;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_embedded::redis::{Store as Data, scripts};
use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;

use self::databases::Databases;
use self::replication::Replication;
use crate::network::ConnId;
use crate::oracle::name_and_version;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mood {
    Well,
    /// Each request takes this long.
    Slow(Duration),
    /// Accepts requests and executes them when the fault has ended.
    Hung,
    Dead,
}

pub struct Store {
    pub mood: Mood,
    data: Data,
    inboxes: BTreeMap<ConnId, Vec<u8>>,
    /// Complete requests in the order of their arrival.
    queue: VecDeque<(ConnId, Vec<Vec<u8>>)>,
    busy_until: Moment,
    pub executed: u64,
    /// Identifies the process, and when it was started.
    run: u32,
    started_at: Moment,
    /// The commands of connections that have sent MULTI.
    begun: BTreeMap<ConnId, Vec<Vec<Vec<u8>>>>,
    /// For each key: every version that was written here, with its time.
    written: BTreeMap<String, Vec<(Moment, u64)>>,
    /// Only runs that change the members need it.
    replication: Option<Replication>,
    /// Only runs with the log need them.
    databases: Option<Databases>,
}

impl Store {
    pub fn new() -> Store {
        Store {
            mood: Mood::Well,
            data: Data::default().knowing(scripts()),
            inboxes: BTreeMap::new(),
            queue: VecDeque::new(),
            busy_until: Moment(0),
            executed: 0,
            run: 0,
            started_at: Moment(0),
            begun: BTreeMap::new(),
            written: BTreeMap::new(),
            replication: None,
            databases: None,
        }
    }

    /// Returns the highest version that this replica has held since that time.
    pub fn highest_since(&self, name: &str, since: Moment) -> u64 {
        let written = self.written.get(name).map_or(&[][..], Vec::as_slice);
        // The last version written before that time was still there then.
        let from = written.partition_point(|(at, _)| *at < since).saturating_sub(1);
        written[from..].iter().map(|(_, version)| *version).max().unwrap_or_default()
    }

    /// Executes a command directly, without a connection.
    pub fn ask(&mut self, words: &[&[u8]], now: Moment) -> Vec<u8> {
        let (mut reply, mut wrote, millis) = (Vec::new(), Vec::new(), now.0 / 1_000_000);
        self.record_write(words);
        if words[0].eq_ignore_ascii_case(b"INFO") {
            // The first process was started a minute before the nodes.
            let uptime = now.since(self.started_at).as_secs() + if self.run.is_multiple_of(1000) { 60 } else { 0 };
            let text = match words {
                [_, b"keyspace"] => format!("db0:keys={}\r\n", self.keys(now).len()),
                _ => format!("run_id:{}\r\nuptime_in_seconds:{uptime}\r\n", self.run) + &self.replication_info(now),
            };
            return format!("${}\r\n{text}\r\n", text.len()).into_bytes();
        }
        if let Some(reply) = copying::execute(&mut self.data, words, millis, &mut wrote) {
            self.note_versions(wrote.iter().map(Vec::as_slice), now);
            return reply;
        }
        self.data.execute(words, millis, &mut reply);
        reply
    }

    fn note_versions<'a>(&mut self, words: impl Iterator<Item = &'a [u8]>, now: Moment) {
        for (name, version) in words.filter_map(name_and_version) {
            self.written.entry(name.to_owned()).or_default().push((now, version));
        }
    }

    /// Returns what it holds under a key, in a form that is equal for equal contents.
    pub fn content(&mut self, key: &[u8], now: Moment) -> Option<Vec<u8>> {
        copying::dump(&mut self.data, key, now.0 / 1_000_000)
    }

    pub fn keys(&mut self, now: Moment) -> Vec<Vec<u8>> {
        let keys = Value::parse(&self.ask(&[b"KEYS", b"*"], now)).map(|(keys, _)| keys);
        let keys = keys.iter().flat_map(Value::elements);
        keys.map(|key| if let Value::Bulk(key) = key { key.clone() } else { Vec::new() }).collect()
    }

    /// Executes a command of a connection: those between MULTI and EXEC all at once.
    fn execute(&mut self, conn: ConnId, words: &[&[u8]], now: Moment) -> Vec<u8> {
        if let Some(reply) = self.replication.as_mut().and_then(|replication| replication.execute(conn, words)) {
            return reply;
        }
        match (words[0].to_ascii_uppercase().as_slice(), self.begun.get_mut(&conn)) {
            // It never reports a change. All writes pass its node, whose versions alone must keep hot keys right.
            (b"HELLO" | b"CLIENT", _) => b"+OK\r\n".to_vec(),
            (b"MULTI", _) => {
                self.begun.insert(conn, Vec::new());
                b"+OK\r\n".to_vec()
            }
            (b"DISCARD", Some(_)) => {
                self.begun.remove(&conn);
                b"+OK\r\n".to_vec()
            }
            (b"EXEC", Some(_)) => {
                let commands = self.begun.remove(&conn).unwrap_or_default();
                let mut reply = format!("*{}\r\n", commands.len()).into_bytes();
                for command in commands {
                    reply.extend(self.ask_selected(conn, &command.iter().map(Vec::as_slice).collect::<Vec<_>>(), now));
                }
                reply
            }
            (_, Some(commands)) => {
                commands.push(words.iter().map(|word| word.to_vec()).collect());
                b"+QUEUED\r\n".to_vec()
            }
            (_, None) => self.ask_selected(conn, words, now),
        }
    }

    pub fn connected(&mut self, conn: ConnId) {
        self.inboxes.insert(conn, Vec::new());
    }

    /// Closes a connection. Requests received before are still executed.
    pub fn closed(&mut self, conn: ConnId) {
        self.inboxes.remove(&conn);
    }

    /// The process dies: connections, waiting requests and scripts are lost. The data are restored from disk, if there is one.
    pub fn die(&mut self, has_disk: bool, now: Moment) {
        self.run += 1;
        if !has_disk {
            self.data = Data::default().knowing(scripts());
        }
        self.mood = Mood::Dead;
        self.inboxes.clear();
        self.queue.clear();
        self.begun.clear();
        self.ask(&[b"SCRIPT", b"FLUSH"], now);
    }

    pub fn bytes(&mut self, conn: ConnId, bytes: &[u8], now: Moment) {
        let Some(inbox) = self.inboxes.get_mut(&conn) else { return };
        inbox.extend_from_slice(bytes);
        if self.queue.is_empty() {
            self.busy_until = self.busy_until.max(now);
        }
        while let Some((value, len)) = Value::parse(inbox) {
            let Value::Array(words) = value else { panic!("the datastore is sent {value:?}") };
            let words = words.into_iter().map(|word| match word {
                Value::Bulk(word) => word,
                other => panic!("the datastore is sent {other:?}"),
            });
            self.queue.push_back((conn, words.collect()));
            inbox.drain(..len);
        }
    }

    /// Any fault has ended.
    pub fn recover(&mut self, now: Moment) {
        if std::mem::replace(&mut self.mood, Mood::Well) == Mood::Dead {
            self.started_at = now;
        }
    }

    pub fn next_at(&self) -> Option<Moment> {
        match self.mood {
            Mood::Well | Mood::Slow(_) if !self.queue.is_empty() => Some(self.busy_until),
            _ => None,
        }
    }

    /// Executes the next request if it is due.
    pub fn step(&mut self, now: Moment, random: &mut Random) -> Option<(ConnId, Vec<u8>)> {
        if self.next_at().is_none_or(|at| at > now) {
            return None;
        }
        let (conn, words) = self.queue.pop_front()?;
        let takes = match self.mood {
            Mood::Slow(takes) => takes,
            _ => Duration::from_micros(5 + random.below(20) as u64),
        };
        self.busy_until = now + takes;
        self.executed += 1;
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if words[0] != b"RESTORE" {
            self.note_versions(words.iter().copied(), now);
        }
        let reply = self.execute(conn, &words, now);
        self.inboxes.contains_key(&conn).then_some((conn, reply))
    }
}
