//! The connection to the datastore, which all replicas of a node share. Each has at most one batch in it, and the replies come in
//! order. Before a replica uses the connection, the writer reads the markers of all shards.

use std::collections::VecDeque;
use std::sync::Arc;

use dynomite_protocol::resp::encode;
use dynomite_ring::TokenSet;

use super::shard::Shard;
use super::{Output, Writer};
use crate::base::chain::Chain;
use crate::base::rules::Rule;
use crate::datastore::batch::Frames;
use crate::datastore::greeting::FirstReads;
use crate::datastore::memcached::Driver;
use crate::datastore::redis::recorder::Recorder;
use crate::model::effect::Value;
use crate::model::marker::{ONLY_FIRST_DATABASE, tokens_of_field};
use crate::storage::record::Recovered;

/// The commands of `read_positions` behind those of the login.
const QUESTIONS: usize = 3;

/// The sender of commands, which gets their replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    Shard(u64),
    /// The questions for the markers, behind so many commands of the login.
    Positions(usize),
    /// An attempt to merge shards.
    Merge(u64),
    /// A flush for all shards.
    Flush,
}

#[derive(Default)]
pub struct Datastore {
    is_connected: bool,
    /// A connection logs in only once, because its password may have been replaced since.
    has_sent_login: bool,
    awaited: VecDeque<Sender>,
    answered: u64,
    /// The bytes of an incomplete reply, which the caller passes again.
    unused_bytes: usize,
    /// The bytes before those, as far as they answer the same batch.
    used_bytes: usize,
    first_reads: FirstReads,
    is_refused: bool,
}

impl Datastore {
    pub fn is_connected(&self) -> bool {
        self.is_connected
    }

    /// Returns true while the writer waits for the markers of all shards.
    pub fn reads_markers(&self) -> bool {
        self.awaited.iter().any(|sender| !matches!(sender, Sender::Shard(_) | Sender::Flush))
    }

    #[inline]
    pub fn send(&mut self, from: Sender, commands: &mut Chain, memcached: Option<&mut Driver>, out: &mut Output) {
        if !commands.is_empty() {
            self.awaited.push_back(from);
            match memcached {
                Some(driver) => driver.push(std::mem::take(commands).into_vec()),
                None => out.to_datastore.append(commands),
            }
        }
    }
}

impl Writer {
    pub fn on_datastore_connected(&mut self) {
        self.datastore.is_connected = true;
    }

    /// Handles bytes from the datastore. Returns how many it has used; the caller passes the others again.
    pub fn on_datastore(&mut self, inbox: &[u8]) -> usize {
        if inbox.len() > self.datastore.unused_bytes && Rule::Progress.holds() {
            for replica in self.shards.values_mut().filter_map(|shard| shard.replica.as_mut()) {
                replica.on_datastore_heard(&self.cx);
            }
        }
        self.on_value(self.datastore.used_bytes + inbox.len());
        let answered = self.datastore.answered;
        let used = self.receive_replies(inbox);
        self.datastore.used_bytes =
            if self.datastore.answered == answered { self.datastore.used_bytes + used } else { 0 };
        self.datastore.unused_bytes = inbox.len() - used;
        used
    }

    pub fn on_datastore_lost(&mut self) {
        self.each(|Shard { replica, cx, .. }| {
            (cx.out.to_datastore, cx.out.closes_datastore) = Default::default();
            replica.iter_mut().for_each(|replica| replica.on_datastore_lost(cx));
        });
        (self.out.to_datastore, self.out.closes_datastore) = Default::default();
        let Datastore { awaited, mut first_reads, is_refused, .. } = std::mem::take(&mut self.datastore);
        if matches!(awaited.front(), Some(Sender::Positions(_))) && !is_refused && self.memcached.is_none() {
            first_reads.on_lost();
        }
        self.datastore.first_reads = first_reads;
        if let Some(merge) = &mut self.merge {
            merge.fail("the connection to the datastore is lost");
        }
        self.memcached.iter_mut().for_each(|driver| driver.on_lost());
        self.on_connection_of_reload_lost();
    }

    /// Takes the files that `Output::older_files` has asked for.
    pub fn on_older_files(&mut self, shard: u64, files: &Recovered) {
        self.with_replica(shard, |replica, cx| replica.on_older_files(files, cx));
    }

    /// Returns how many batches were sent on this connection, and how many of them are answered.
    pub fn batches(&self) -> (u64, u64) {
        (self.datastore.answered + self.datastore.awaited.len() as u64, self.datastore.answered)
    }

    /// Returns true if the caller may replace the connection by another one to the same process. It then calls `greet_datastore`.
    pub fn is_datastore_idle(&self) -> bool {
        self.datastore.is_connected
            && self.datastore.awaited.is_empty()
            && self.replicas().all(|(one, _)| !one.session().is_busy())
    }

    #[inline]
    pub(super) fn ask_for_positions(&mut self) {
        let is_needed = self.datastore.is_connected
            && self.replicas().any(|(replica, cx)| replica.needs_connection() && !replica.awaits_lost_tail(cx))
            && !self.checkpoints.is_loading();
        if is_needed && !self.datastore.reads_markers() {
            self.read_positions();
        }
    }

    /// Begins a connection that has replaced an idle one.
    pub fn greet_datastore(&mut self) {
        self.datastore.has_sent_login = false;
        self.read_positions();
    }

    /// Logs in if necessary, reads the markers, and selects the first database.
    #[cold]
    fn read_positions(&mut self) {
        let settings = &self.cx.settings;
        let login = if self.datastore.has_sent_login { &[][..] } else { &settings.greeting };
        let (sender, mut bytes) = (Sender::Positions(login.len()), login.concat());
        self.datastore.has_sent_login = true;
        let [own, served] = [settings.own_database(), settings.databases.first].map(|number| number.to_string());
        encode::command(&["SELECT", &own], &mut bytes);
        self.datastore.first_reads.write(&[b"HGETALL", settings.own_key("positions").as_bytes()], &mut bytes);
        encode::command(&["SELECT", &served], &mut bytes);
        self.datastore.send(sender, &mut bytes.into(), self.memcached.as_deref_mut(), &mut self.out);
    }

    /// Passes replies to the shards that wait for them. Returns how many bytes they have used.
    pub(super) fn on_batch_replies(&mut self, inbox: &[u8]) -> usize {
        let mut used = 0;
        while used < inbox.len() && !self.out.closes_datastore {
            let awaited = self.datastore.awaited.front().copied();
            let (len, is_answered) = match awaited {
                Some(Sender::Shard(id)) => self.on_replies(id, &inbox[used..]),
                Some(Sender::Merge(attempt)) => {
                    self.on_merge_replies(attempt, &inbox[used..]).map_or((0, false), |len| (len, true))
                }
                Some(Sender::Flush) => self.on_flush_reply(&inbox[used..]).map_or((0, false), |len| (len, true)),
                Some(Sender::Positions(logins)) => {
                    self.on_positions(logins, &inbox[used..]).map_or((0, false), |len| (len, true))
                }
                None => {
                    self.out.closes_datastore = true;
                    break;
                }
            };
            used += len;
            if !is_answered {
                break;
            }
            self.datastore.awaited.pop_front();
            self.datastore.answered += 1;
        }
        self.repartition();
        if self.out.closes_datastore { inbox.len() } else { used }
    }

    /// Returns how many bytes the shard has used, and whether it has all its replies.
    fn on_replies(&mut self, id: u64, inbox: &[u8]) -> (usize, bool) {
        if let Some(shard) = self.shards.get_mut(&id)
            && let Some(used) = shard.on_datastore(inbox)
        {
            let is_busy = shard.replica.as_ref().is_some_and(|replica| replica.session().is_busy());
            self.out.closes_datastore |= shard.cx.out.closes_datastore;
            return (used, !is_busy || !shard.cx.out.to_datastore.is_empty());
        }
        self.out.closes_datastore = true;
        (0, false)
    }

    /// Returns the length of the replies. `None`: they are incomplete, or the datastore has refused a command.
    /// `first` is the number of replies before those to the questions.
    #[cold]
    fn on_positions(&mut self, first: usize, inbox: &[u8]) -> Option<usize> {
        let replies: Vec<&[u8]> = Frames(inbox).take(first + QUESTIONS).collect();
        if let Some(at) = replies.iter().position(|reply| reply.starts_with(b"-")) {
            let own = self.cx.settings.own_database();
            let need = format!(" (the log keeps its position in database {own}, so `databases` must be above {own})");
            let need = if at == first { &need } else { "" };
            self.each(|Shard { replica, cx, .. }| {
                replica.iter_mut().for_each(|replica| replica.refuse_connection(need, replies[at], cx));
            });
            (self.out.closes_datastore, self.datastore.is_refused) = (true, true);
            self.datastore.first_reads = FirstReads::default();
            return None;
        }
        let [_, fields, _] = replies[replies.len().min(first)..] else { return None };
        let texts = Value::of(fields).texts();
        if self.cx.settings.has_default_databases && texts.contains(&ONLY_FIRST_DATABASE.as_bytes()) {
            let mut settings = self.cx.settings.clone();
            Arc::make_mut(&mut settings).databases.count = 1;
            if std::mem::replace(&mut self.cx.view.settings, settings.clone()).databases != settings.databases {
                self.cx.recorder = Recorder::new(&settings);
                self.each(|shard| {
                    (shard.cx.view.settings, shard.cx.recorder) = (settings.clone(), Recorder::new(&settings));
                });
            }
        }
        let pairs = texts.as_chunks::<2>().0.iter();
        let mut markers: Vec<(TokenSet, &[u8])> =
            pairs.filter_map(|[field, marker]| Some((tokens_of_field(field)?, *marker))).collect();
        markers.sort_by_key(|(tokens, _)| (tokens.size(), tokens.id()));
        if self.cx.is_open && !self.checkpoints.is_loading() {
            self.connect_replicas(&markers);
        }
        Some(replies.iter().map(|reply| reply.len()).sum())
    }

    /// `markers` has the tokens of each marker, the smallest first. It is empty if their keys were deleted. A marker counts for those
    /// of its tokens that have no smaller one: a part of a shard writes its own marker with its first batch.
    fn connect_replicas(&mut self, markers: &[(TokenSet, &[u8])]) {
        for (at, (tokens, marker)) in markers.iter().enumerate() {
            let counting = markers[..at].iter().fold(tokens.clone(), |rest, (smaller, _)| rest.without(smaller));
            if marker.is_empty() {
                // A former owner must not divide a shard that the present owners have merged since.
                let has_idle_replica =
                    |shard: &Shard| shard.replica.as_ref().is_some_and(|one| !one.session().is_busy());
                for id in self.ids(|shard| has_idle_replica(shard) && shard.tokens().is_cut_by(&counting)) {
                    self.divide(id, &counting);
                }
            } else {
                self.cover(&counting);
                self.divide_by(&counting);
            }
        }
        let marker_of = |shard: &Shard| markers.iter().find(|(tokens, _)| tokens.overlaps(shard.tokens()));
        let cut_by_ancestor = |shard: &Shard| {
            let replica = shard.replica.as_ref().filter(|replica| replica.needs_connection())?;
            let marker = marker_of(shard).map(|(_, marker)| *marker);
            Some((shard.tokens().id(), replica.state().ancestor_to_divide_by(marker, !markers.is_empty(), &shard.cx)?))
        };
        let next_cut = |writer: &Writer| writer.shards.values().find_map(cut_by_ancestor);
        while let Some((id, by)) = next_cut(self) {
            self.divide(id, &by);
        }
        // A node that has lost its files may have keys that it no longer owns.
        self.each(|shard| {
            if shard.replica.is_none() && marker_of(shard).is_some_and(|(_, marker)| !marker.is_empty()) {
                shard.open(Recovered::default());
            }
        });
        self.share();
        for (id, shard) in self.shards.iter_mut() {
            let marker = marker_of(shard).map(|(_, marker)| *marker);
            let waiting = shard.replica.as_mut().filter(|replica| replica.needs_connection());
            let count = waiting.and_then(|replica| replica.asks_for_older_files(marker, &shard.cx));
            self.out.older_files.extend(count.map(|count| (*id, count)));
        }
        // The markers are asked for again, and the files come before that answer.
        if !self.out.older_files.is_empty() {
            return;
        }
        // A batch in progress writes its keys and its marker before a new replica counts the datastore's keys.
        let has_markers =
            !markers.is_empty() || self.replicas().any(|(replica, _)| replica.session().is_writing_marker());
        self.each(|shard| {
            let tokens = marker_of(shard).map_or(shard.tokens(), |(tokens, _)| tokens).clone();
            let waiting = shard.replica.as_mut().filter(|replica| replica.needs_connection());
            waiting.into_iter().for_each(|replica| replica.connect(&tokens, has_markers, &mut shard.cx));
        });
    }
}
