//! One transaction on the datastore. Owns: its encoding, and the reaction to commands that the datastore refuses.
//!
//! A refused command aborts the whole transaction. The batch is then sent again without it, and the refusal becomes its reply. A
//! datastore that is out of memory refuses every transaction, so it gets the batch in a script that may exceed the limit,
//! or in `stages`.
//!
//! A write of another replica is left out only if the datastore does not know its command. Otherwise the whole batch waits,
//! because the log may have the last copy of that write.

mod commands;
mod long_replies;
mod reads;
mod rereads;
mod script;
mod sets;
pub mod sizes;
pub mod spills;
mod stages;
#[cfg(test)]
mod tests;
pub(super) mod texts;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::head::{ValueHead, number};
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::resp::state::{EXEC, MULTI};
use dynomite_protocol::resp::{encode, transaction};
use dynomite_protocol::{Database, Databases, Flags, Refusal, Request, Scanned, memcache};

use self::commands::{Commands, REUSED_BYTES_MAX};
use self::long_replies::LongReplies;
use self::rereads::Rereads;
use self::sets::Sets;
use self::spills::{Spill, Spills};
use self::stages::{Staged, Stages};
use self::texts::{Texts, is_eval};
use crate::base::chain::Chain;
use crate::model::settings::Names;
pub use long_replies::{DROPPED_REPLY, room_for_reply, room_for_values};

/// Passes each request to `act`, up to the first invalid one. The first byte tells the protocols apart.
#[inline]
pub fn each_request(frames: &[u8], act: impl FnMut(&Request<'_>)) {
    match frames.first() {
        None => {}
        Some(b'*') => _ = transaction::each(frames, act),
        Some(_) => memcache::decode::each(frames, act),
    }
}

/// Returns an empty list with the memory of this one, unless that is large.
#[inline]
pub fn reuse<T>(list: &mut Vec<T>) -> Vec<T> {
    list.clear();
    if list.capacity() * size_of::<T>() > 4 * REUSED_BYTES_MAX { Vec::new() } else { std::mem::take(list) }
}

/// Iterates over the complete values at the start of some bytes. Commands are values, too.
pub struct Frames<'a>(pub &'a [u8]);

impl<'a> Iterator for Frames<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let Scanned::Reply { len, .. } = ReplyScanner::default().scan(self.0) else { return None };
        let (frame, rest) = self.0.split_at(len);
        self.0 = rest;
        Some(frame)
    }
}

impl<'a> Frames<'a> {
    /// Returns the next value, or nothing at the end.
    pub fn take_one(&mut self) -> &'a [u8] {
        self.next().unwrap_or_default()
    }
}

#[derive(Clone, Default)]
pub struct Batch {
    commands: Commands,
    count: usize,
    databases: Databases,
    /// The database of the next command.
    selected: Database,
    /// The changes of the database, by the command that they precede. They are sent, but are not counted and have no reply.
    selections: BTreeMap<usize, Vec<u8>>,
    /// The commands before this one apply the writes of other replicas.
    effects_end: usize,
    /// The commands of each client's request. They are executed together or not at all.
    requests: Vec<Range<usize>>,
    /// The first command of each request that is a transaction.
    transactions: Vec<usize>,
    /// The commands of clients whose replies no effect needs, although their requests write.
    droppable: Vec<usize>,
    /// The first command of the marker. Without the marker nothing is executed.
    marker: usize,
    refusals: BTreeMap<usize, Vec<u8>>,
    /// Only the first attempt joins SETs, so that a refusal concerns one command.
    sets: Sets,
    /// The number of commands that have the text of a script.
    evals: usize,
    /// The commands whose long words are sent in parts, and the bytes of those that are refused for their size.
    in_parts: Vec<usize>,
    bytes_left_out: usize,
    /// `Some`: the datastore limits its replies, so these commands run in scripts that spill long ones.
    spill: Option<Box<Spill>>,
    spilling: Vec<usize>,
    /// `Some`: the batch has run, and its spilled replies are being fetched.
    spills: Option<Box<Spills>>,
    is_scripted: bool,
    /// The command that writes the open marker of `stages`, if the batch may need one.
    opening: Option<Vec<u8>>,
    stages: Option<Box<Stages>>,
    /// `Some`: the script has run, and some of its reads are repeated.
    rereads: Option<Box<Rereads>>,
    scanner: ReplyScanner,
    /// `Some`: the batch was sent without a transaction, and its complete replies have this size so far.
    read_bytes: Option<usize>,
    long_replies: Option<Box<LongReplies>>,
    /// The replies that have come so far, counting that to MULTI.
    received: usize,
    /// The errors among them, by the position in what was sent.
    errors: Vec<(usize, Vec<u8>)>,
}

pub enum Progress<'a> {
    Incomplete,
    /// `send` has another form of the batch, of which the datastore has executed nothing, or reads that complete it.
    Again,
    /// The datastore has executed nothing, and the batch must wait until this error ends.
    Refused(String),
    /// The datastore has refused a read outside a transaction. Only the transaction shows whom that refusal concerns.
    NeedsTransaction,
    /// One reply for each command.
    Executed(Cow<'a, [u8]>),
    Broken,
}

impl Progress<'_> {
    fn into_owned(self) -> Progress<'static> {
        match self {
            Progress::Incomplete => Progress::Incomplete,
            Progress::Again => Progress::Again,
            Progress::NeedsTransaction => Progress::NeedsTransaction,
            Progress::Refused(error) => Progress::Refused(error),
            Progress::Executed(replies) => Progress::Executed(replies.into_owned().into()),
            Progress::Broken => Progress::Broken,
        }
    }

    fn refused(error: &[u8]) -> Self {
        Progress::Refused(String::from_utf8_lossy(error[1..].trim_ascii_end()).into_owned())
    }
}

const QUEUED: &[u8] = b"+QUEUED\r\n";

impl Batch {
    pub fn new(databases: Databases) -> Batch {
        Batch { databases, ..Batch::default() }
    }

    /// Frees the commands of an executed batch.
    pub fn forget_commands(&mut self) {
        self.commands.clear();
    }

    /// Returns an empty batch with the buffers of this one.
    #[inline]
    pub fn reuse(&mut self, databases: Databases) -> Batch {
        self.forget_commands();
        Batch {
            commands: std::mem::take(&mut self.commands),
            requests: reuse(&mut self.requests),
            droppable: reuse(&mut self.droppable),
            sets: self.sets.reuse(),
            ..Batch::new(databases)
        }
    }

    /// Lets the next commands work in this database.
    #[inline]
    pub fn select(&mut self, database: Database) {
        if std::mem::replace(&mut self.selected, database) != database {
            self.selections.insert(self.count, self.databases.select(database));
        }
    }

    /// Selects the database of a name, and returns its key.
    #[inline]
    pub fn select_for<'a>(&mut self, name: &'a [u8]) -> &'a [u8] {
        let (database, key) = Database::of_name(name);
        self.select(database);
        key
    }

    /// Adds the commands of `push` for the database of the writer's own keys, and a SELECT before and behind them.
    pub fn in_own_database(&mut self, names: &Names, push: impl FnOnce(&mut Batch)) {
        self.push(&names.select_own);
        push(self);
        match self.selected.is_first() {
            true => self.push(&names.select_first),
            false => self.push(&self.databases.select(self.selected)),
        }
    }

    /// Makes room for requests, for their keys in the marker, and for the rest of the marker.
    pub fn reserve(&mut self, bytes: usize, requests: usize) {
        self.commands.to_mut().reserve(bytes + 32 * requests + 512);
        self.requests.reserve(requests);
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn bytes(&self) -> usize {
        self.commands.len()
    }

    #[inline]
    pub fn push(&mut self, command: &[u8]) {
        self.sets.record(self.count, self.commands.len(), command);
        self.evals += usize::from(is_eval(command));
        self.commands.to_mut().extend_from_slice(command);
        self.count += 1;
    }

    pub fn push_words(&mut self, words: &[&[u8]]) {
        self.evals += usize::from(words[0] == b"EVAL");
        encode::command(words, self.commands.to_mut());
        self.count += 1;
    }

    /// The commands so far apply the writes of other replicas.
    pub fn end_effects(&mut self) {
        self.effects_end = self.count;
    }

    /// The commands from this one on are one request of a client.
    pub fn end_request(&mut self, first: usize) {
        self.requests.push(first..self.count);
    }

    /// The request that begins with this command is a transaction.
    pub fn note_transaction(&mut self, first: usize) {
        self.transactions.push(first);
    }

    /// An error may replace a long reply to the last command.
    pub fn allow_dropping(&mut self) {
        self.droppable.push(self.count - 1);
    }

    pub fn set_opening(&mut self, words: &[&[u8]]) {
        encode::command(words, self.opening.insert(Vec::new()));
    }

    /// Returns true if the batch is sent in stages, between which the datastore has an open marker.
    pub fn opens_marker(&self) -> bool {
        self.stages.is_some() && self.opening.is_some()
    }

    /// The marker's last command leaves the connection in the first database.
    pub fn begin_marker(&mut self) {
        (self.marker, self.selected) = (self.count, Database::FIRST);
    }

    pub fn marker(&self) -> usize {
        self.marker
    }

    pub fn refusal(&self, command: usize) -> Option<&[u8]> {
        self.refusals.get(&command).map(Vec::as_slice)
    }

    fn unrefused(&self) -> impl Iterator<Item = (usize, &[u8])> {
        Frames(&self.commands).enumerate().filter(|(at, _)| !self.refusals.contains_key(at))
    }

    /// Returns the commands for the writes of other replicas. A published message is no write.
    fn effects(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let is_message =
            |command: &[u8]| Arguments::of(command).next().and_then(find).is_some_and(|row| row.has(Flags::PUBLISHES));
        self.unrefused().take_while(|(at, _)| *at < self.effects_end).filter(move |(_, command)| !is_message(command))
    }

    /// Returns what the datastore gets. A change of the database has no position.
    fn sent(&self) -> impl Iterator<Item = (Option<usize>, &[u8])> {
        Frames(&self.commands).enumerate().flat_map(|(at, command)| {
            let selection = self.selections.get(&at).map(|selection| (None, &selection[..]));
            selection.into_iter().chain((!self.refusals.contains_key(&at)).then_some((Some(at), command)))
        })
    }

    fn count_sent(&self) -> usize {
        self.count + self.selections.len() - self.refusals.len() - self.sets.joined()
    }

    /// Returns true if the datastore gets all commands that were pushed, and no others.
    pub fn is_sent_as_pushed(&self) -> bool {
        self.refusals.is_empty() && self.selections.is_empty()
    }

    /// Returns the commands for memcached's driver, which needs no transaction and answers all of them at once.
    pub fn take_commands(&mut self) -> Vec<u8> {
        std::mem::take(self.commands.to_mut())
    }

    pub fn send(&mut self, chain: &mut Chain) {
        let out = chain.tail();
        if let Some(rereads) = &self.rereads {
            return out.extend_from_slice(rereads.commands());
        }
        if let Some(spills) = &self.spills {
            return out.extend_from_slice(spills.commands());
        }
        if let Some(stages) = &self.stages {
            return out.extend_from_slice(stages.commands());
        }
        (self.received, self.errors) = (0, Vec::new());
        let is_verbatim =
            self.is_sent_as_pushed() && self.evals < 2 && self.in_parts.is_empty() && self.spilling.is_empty();
        if !is_verbatim {
            self.sets = Sets::default();
        }
        if self.is_scripted {
            return script::write(self.sent().map(|(_, command)| command), &self.spill_arguments(1), out);
        }
        if is_verbatim && self.sets.joined() == 0 && self.commands.len() > REUSED_BYTES_MAX {
            out.extend_from_slice(MULTI);
            chain.share(self.commands.share());
            return chain.tail().extend_from_slice(EXEC);
        }
        out.reserve(MULTI.len() + self.commands.len() + EXEC.len());
        out.extend_from_slice(MULTI);
        if is_verbatim {
            self.sets.write(&self.commands, out);
        } else {
            let spill = self.spill_arguments(self.spilling.len());
            let form = |(at, command)| match at {
                Some(at) if self.spilling.binary_search(&at).is_ok() => script::of_one(command, &spill).into(),
                Some(at) if self.in_parts.contains(&at) => script::of_one(command, "").into(),
                _ => Cow::Borrowed(command),
            };
            let mut texts = Texts::default();
            self.sent().map(form).for_each(|command| texts.write(&command, out));
        }
        out.extend_from_slice(EXEC);
    }

    /// Reads replies. Returns how many bytes it has used.
    pub fn receive<'a>(&mut self, inbox: &'a [u8]) -> (usize, Progress<'a>) {
        if let Some(end) = self.read_bytes {
            return self.receive_reads(end, inbox);
        }
        if let Some(rereads) = &mut self.rereads {
            return rereads.receive(inbox);
        }
        if let Some(mut spills) = self.spills.take() {
            let (used, progress) = spills.receive(self, inbox);
            self.spills = (!matches!(progress, Progress::Executed(_))).then_some(spills);
            return (used, self.reread_if_rounded(progress));
        }
        if let Some(stages) = &mut self.stages {
            let (used, staged) = stages.receive(inbox, self.opening.is_some());
            let progress = match staged {
                Staged::Incomplete => Progress::Incomplete,
                Staged::Next => Progress::Again,
                Staged::Broken => Progress::Broken,
                Staged::Result(result) => self.on_last_reply(&result).into_owned(),
            };
            return (used, progress);
        }
        let before_result = if self.is_scripted { 0 } else { self.count_sent() + 1 };
        let mut used = 0;
        loop {
            while self.received < before_result && inbox[used..].starts_with(QUEUED) {
                (used, self.received, self.scanner) = (used + QUEUED.len(), self.received + 1, ReplyScanner::default());
            }
            let reply = match self.scanner.scan(&inbox[used..]) {
                Scanned::Reply { len, .. } => &inbox[used..used + len],
                Scanned::Incomplete { .. } => return (used, Progress::Incomplete),
                Scanned::Broken => return (used, Progress::Broken),
            };
            used += reply.len();
            match (self.received, reply[0]) {
                (received, _) if received == before_result => return (used, self.on_last_reply(reply)),
                // Without MULTI the commands are executed one by one.
                (0, b'-') => return (used, Progress::Broken),
                (received, b'-') => self.errors.push((received - 1, reply.to_vec())),
                _ => {}
            }
            self.received += 1;
        }
    }

    fn on_last_reply<'a>(&mut self, reply: &'a [u8]) -> Progress<'a> {
        let progress = self.on_result(reply);
        if let (Progress::Executed(replies), Some(_)) = (&progress, &self.spill) {
            self.spills = Spills::of(self, replies).map(Box::new);
        }
        if self.spills.is_some() { Progress::Again } else { self.reread_if_rounded(progress) }
    }

    fn reread_if_rounded<'a>(&mut self, progress: Progress<'a>) -> Progress<'a> {
        if let (Progress::Executed(replies), true) = (&progress, self.is_scripted) {
            self.rereads = Rereads::of(self, replies).map(Box::new);
        }
        if self.rereads.is_some() { Progress::Again } else { progress }
    }

    fn on_result<'a>(&mut self, result: &'a [u8]) -> Progress<'a> {
        if let (b'*', ValueHead::Number { value, next }) = (result[0], number(result, 1)) {
            if usize::try_from(value) != Ok(self.count_sent()) {
                return Progress::Broken;
            }
            if self.sets.joined() > 0 {
                return Progress::Executed(self.sets.expand(&result[next..]).into());
            }
            if self.is_sent_as_pushed() {
                return Progress::Executed(result[next..].into());
            }
            let (mut executed, mut replies) = (Frames(&result[next..]), Vec::with_capacity(result.len()));
            for at in 0..self.count {
                if self.selections.contains_key(&at) && executed.take_one() != b"+OK\r\n" {
                    return Progress::Broken;
                }
                replies.extend_from_slice(self.refusal(at).unwrap_or_else(|| executed.take_one()));
            }
            return Progress::Executed(replies.into());
        }
        if std::mem::take(&mut self.sets).joined() > 0 {
            return Progress::Again;
        }
        // A refused change of the database stops the batch, as a refused marker does.
        let sent: Vec<usize> = self.sent().map(|(at, _)| at.unwrap_or(self.marker)).collect();
        let errors: Vec<_> = self.errors.drain(..).map(|(at, error)| (sent[at], error)).collect();
        let is_denial = |error: &[u8]| Refusal::of(error) == Some(Refusal::NotAuthenticated);
        let denials: BTreeMap<_, _> = errors.iter().filter(|(_, error)| is_denial(error)).cloned().collect();
        if let Some(error) = self.effects().find_map(|(at, _)| denials.get(&at)) {
            return Progress::refused(error);
        }
        // The datastore's state may change while it queues a batch, so that it refuses only a part for a reason that concerns all.
        let is_of_state = |error: &[u8]| Refusal::of(error).is_some() && !is_denial(error);
        let of_all = errors.iter().find(|(at, error)| *at >= self.marker || is_of_state(error));
        let Some(error) = of_all.map(|(_, error)| &error[..]).or(errors.is_empty().then_some(result)) else {
            errors.iter().for_each(|(at, error)| self.refuse(*at, error));
            return Progress::Again;
        };
        let suits_script = || !self.is_scripted && !self.effects().any(|(_, command)| script::is_too_long(command));
        let Some(at) = error.windows(4).position(|word| word == b"OOM ").filter(|_| suits_script()) else {
            return Progress::refused(error);
        };
        self.begin_script(&[b"-", &error[at..]].concat());
        Progress::Again
    }

    /// The datastore takes no transaction. The requests that it would refuse when it is out of memory get this error.
    fn begin_script(&mut self, error: &[u8]) {
        let (commands, mut bare, mut refused): (Vec<&[u8]>, _, _) =
            (Frames(&self.commands).collect(), Vec::new(), Vec::new());
        for request in &self.requests {
            let has = |kind: fn(&[u8]) -> bool| commands[request.clone()].iter().any(|command| kind(command));
            let needs_connection = has(script::needs_connection);
            if has(script::may_grow) || needs_connection && self.transactions.contains(&request.start) {
                refused.push(request.start);
            } else if needs_connection {
                bare.push(request.clone());
            }
        }
        let own =
            (self.effects_end..self.marker).filter(|at| !self.requests.iter().any(|request| request.contains(at)));
        bare.extend(own.filter(|at| script::handles_code(commands[*at])).map(|at| at..at + 1));
        refused.into_iter().for_each(|at| self.refuse(at, error));
        (self.is_scripted, self.stages) = (true, Stages::of(self, &bare).map(Box::new));
    }

    /// The request of this command is not sent, and has this reply.
    pub fn refuse(&mut self, command: usize, error: &[u8]) {
        let request = self.requests.iter().find(|request| request.contains(&command));
        for at in request.cloned().unwrap_or(command..command + 1) {
            self.refusals.entry(at).or_insert_with(|| error.to_vec());
        }
    }
}
