//! One transaction on the datastore. Owns: its encoding, and the reaction to commands that the datastore refuses.
//!
//! A refused command aborts the whole transaction. The batch is then sent again without it, and the refusal becomes its reply. A
//! datastore that is out of memory refuses every transaction, so it gets the batch in a script that may exceed the limit.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::head::{ValueHead, number};
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::resp::state::{EXEC, MULTI};
use dynomite_protocol::resp::{encode, facts, transaction};
use dynomite_protocol::{Database, Databases, Refusal, Request, Scanned};

use crate::context::Names;
use crate::effect::removals;
use crate::recorder::APPLY;

/// Passes each request to `act`, up to the first invalid one.
pub fn each_request(frames: &[u8], act: impl FnMut(&Request<'_>)) {
    transaction::each(frames, act);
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
    commands: Vec<u8>,
    count: usize,
    databases: Databases,
    /// The database of the next command.
    selected: Database,
    /// The changes of the database, by the command that they precede. They are sent, but are not counted and have no reply.
    selections: BTreeMap<usize, Vec<u8>>,
    /// The commands of each client's request. They are executed together or not at all.
    requests: Vec<Range<usize>>,
    /// The first command of the marker. Without the marker nothing is executed.
    marker: usize,
    refusals: BTreeMap<usize, Vec<u8>>,
    is_scripted: bool,
    scanner: ReplyScanner,
    /// The replies that have come so far, counting that to MULTI.
    received: usize,
    /// The errors among them, by the position in what was sent.
    errors: Vec<(usize, Vec<u8>)>,
}

pub enum Progress<'a> {
    Incomplete,
    /// The datastore has executed nothing. `send` has another form of the batch.
    Again,
    /// The datastore has executed nothing, and would refuse any batch with this error.
    Refused(String),
    /// One reply for each command.
    Executed(Cow<'a, [u8]>),
    Broken,
}

const QUEUED: &[u8] = b"+QUEUED\r\n";

impl Batch {
    pub fn new(databases: Databases) -> Batch {
        Batch { databases, ..Batch::default() }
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
        self.commands.reserve(bytes + 32 * requests + 512);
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
        self.commands.extend_from_slice(command);
        self.count += 1;
    }

    pub fn push_words(&mut self, words: &[&[u8]]) {
        encode::command(words, &mut self.commands);
        self.count += 1;
    }

    /// Adds one command for XADDs of one stream that may come behind entries with greater ids. Its reply is in an array.
    pub fn push_insertion<'a>(&mut self, key: &[u8], xadds: impl Iterator<Item = &'a [u8]>) {
        let (mut words, mut command): (Vec<Cow<'_, [u8]>>, _) = (vec![b"INSERT".into(), key.into()], Vec::new());
        for xadd in xadds {
            words.push((Arguments::of(xadd).count() - 2).to_string().into_bytes().into());
            words.extend(Arguments::of(xadd).skip(2).map(Cow::from));
        }
        encode::command(&words, &mut command);
        write_script(&[&command], &mut self.commands);
        self.count += 1;
    }

    /// The commands from this one on are one request of a client.
    pub fn end_request(&mut self, first: usize) {
        self.requests.push(first..self.count);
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

    /// Returns what the datastore gets. A change of the database has no position.
    fn sent(&self) -> impl Iterator<Item = (Option<usize>, &[u8])> {
        Frames(&self.commands).enumerate().flat_map(|(at, command)| {
            let selection = self.selections.get(&at).map(|selection| (None, &selection[..]));
            selection.into_iter().chain((!self.refusals.contains_key(&at)).then_some((Some(at), command)))
        })
    }

    fn count_sent(&self) -> usize {
        self.count + self.selections.len() - self.refusals.len()
    }

    /// Returns true if the datastore gets exactly the commands that were pushed.
    fn is_sent_as_pushed(&self) -> bool {
        self.refusals.is_empty() && self.selections.is_empty()
    }

    pub fn send(&mut self, out: &mut Vec<u8>) {
        (self.received, self.errors) = (0, Vec::new());
        if self.is_scripted {
            return write_script(&self.sent().map(|(_, command)| command).collect::<Vec<_>>(), out);
        }
        out.reserve(MULTI.len() + self.commands.len() + EXEC.len());
        out.extend_from_slice(MULTI);
        match self.is_sent_as_pushed() {
            true => out.extend_from_slice(&self.commands),
            false => self.sent().for_each(|(_, command)| out.extend_from_slice(command)),
        }
        out.extend_from_slice(EXEC);
    }

    /// Reads replies. Returns how many bytes it has used.
    pub fn receive<'a>(&mut self, inbox: &'a [u8]) -> (usize, Progress<'a>) {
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
                (received, _) if received == before_result => return (used, self.on_result(reply)),
                // Without MULTI the commands are executed one by one.
                (0, b'-') => return (used, Progress::Broken),
                (received, b'-') => self.errors.push((received - 1, reply.to_vec())),
                _ => {}
            }
            self.received += 1;
        }
    }

    fn on_result<'a>(&mut self, result: &'a [u8]) -> Progress<'a> {
        if let (b'*', ValueHead::Number { value, next }) = (result[0], number(result, 1)) {
            if usize::try_from(value) != Ok(self.count_sent()) {
                return Progress::Broken;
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
        // A refused change of the database stops the batch, as a refused marker does.
        let sent: Vec<usize> = self.sent().map(|(at, _)| at.unwrap_or(self.marker)).collect();
        let errors: Vec<_> = self.errors.drain(..).map(|(at, error)| (sent[at], error)).collect();
        // The datastore's state may change while it queues a batch, so that it refuses only a part for a reason that concerns all.
        let is_of_state = |error: &[u8]| Refusal::of(error).is_some_and(|why| why != Refusal::NotAuthenticated);
        let of_all = errors.iter().find(|(at, error)| *at >= self.marker || is_of_state(error));
        let Some(error) = of_all.map(|(_, error)| &error[..]).or(errors.is_empty().then_some(result)) else {
            errors.iter().for_each(|(at, error)| self.refuse(*at, error));
            return Progress::Again;
        };
        let out_of_memory = error.windows(4).position(|word| word == b"OOM ").filter(|_| !self.is_scripted);
        let Some(at) = out_of_memory else {
            return Progress::Refused(String::from_utf8_lossy(error[1..].trim_ascii_end()).into_owned());
        };
        self.is_scripted = true;
        let is_of_client = |at: usize| self.requests.iter().any(|request| request.contains(&at));
        let growing = self.unrefused().filter(|(at, command)| may_grow(command) && is_of_client(*at));
        let (growing, error): (Vec<usize>, _) = (growing.map(|(at, _)| at).collect(), [b"-", &error[at..]].concat());
        growing.into_iter().for_each(|at| self.refuse(at, &error));
        Progress::Again
    }

    fn refuse(&mut self, command: usize, error: &[u8]) {
        let request = self.requests.iter().find(|request| request.contains(&command));
        for at in request.cloned().unwrap_or(command..command + 1) {
            self.refusals.entry(at).or_insert_with(|| error.to_vec());
        }
    }
}

/// Returns true for a client's command that a datastore refuses when it is out of memory, or that no script can run.
fn may_grow(command: &[u8]) -> bool {
    let row = Arguments::of(command).next().and_then(find);
    // The removal works without this script, and frees memory.
    let is_optional = Arguments::of(command).nth(1) == Some(removals::SCRIPT.as_bytes());
    !is_optional && row.is_none_or(|row| facts::flags(row).any(|flag| matches!(flag, "denyoom" | "noscript")))
}

/// Appends the call of `apply.lua` that executes these commands.
fn write_script(commands: &[&[u8]], out: &mut Vec<u8>) {
    let (mut arguments, mut count) = (Vec::new(), 3);
    for command in commands {
        let mut words: Vec<&[u8]> = Arguments::of(command).collect();
        // This is an insertion: the script's name, text, keys and one length precede the INSERT.
        if words.get(1) == Some(&APPLY.as_bytes()) {
            words.drain(..4);
        }
        encode::bulk(words.len().to_string().as_bytes(), &mut arguments);
        words.iter().for_each(|word| encode::bulk(word, &mut arguments));
        count += 1 + words.len();
    }
    encode::array_head(count, out);
    [b"EVAL", APPLY.as_bytes(), b"0"].iter().for_each(|word| encode::bulk(word, out));
    out.extend_from_slice(&arguments);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what is sent after the datastore has refused the first of two effects, and has queued the marker.
    fn after_refusal(error: &str) -> Result<String, String> {
        let (mut batch, mut out) = (Batch::default(), Vec::new());
        ["first", "second"].iter().for_each(|key| batch.push_words(&[b"INCR", key.as_bytes()]));
        batch.begin_marker();
        batch.push_words(&[b"SET", b"marker", b"1"]);
        batch.send(&mut Vec::new());
        match batch.receive(format!("+OK\r\n-{error}\r\n+QUEUED\r\n+QUEUED\r\n-EXECABORT\r\n").as_bytes()).1 {
            Progress::Again => batch.send(&mut out),
            Progress::Refused(error) => return Err(error),
            _ => panic!("{error} has not ended the batch"),
        }
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_change_of_the_database_has_no_reply_and_is_never_left_out() {
        let (mut batch, mut out) = (Batch::new(Databases { first: 2, count: 2 }), Vec::new());
        batch.select(Database::new(1).unwrap());
        ["first", "second"].iter().for_each(|key| batch.push_words(&[b"INCR", key.as_bytes()]));
        batch.begin_marker();
        batch.push_words(&[b"PING"]);
        batch.send(&mut Vec::new());
        let refused = batch.receive(b"+OK\r\n-NOPERM db\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n-EXECABORT\r\n").1;
        assert!(matches!(refused, Progress::Refused(error) if error == "NOPERM db"));
        batch.send(&mut Vec::new());
        batch.receive(b"+OK\r\n+QUEUED\r\n-NOPERM key\r\n+QUEUED\r\n+QUEUED\r\n-EXECABORT\r\n");
        batch.send(&mut out);
        let line = |frame| Arguments::of(frame).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
        assert_eq!(Frames(&out).map(line).collect::<Vec<_>>(), ["MULTI", "SELECT 3", "INCR second", "PING", "EXEC"]);
        let executed = batch.receive(b"+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n+OK\r\n:1\r\n+PONG\r\n").1;
        assert!(matches!(executed, Progress::Executed(replies) if *replies == *b"-NOPERM key\r\n:1\r\n+PONG\r\n"));
    }

    #[test]
    fn no_effect_is_left_out_for_a_state_that_has_passed() {
        for error in ["MISCONF Errors writing to the AOF file", "BUSY script", "LOADING", "READONLY"] {
            assert_eq!(after_refusal(error), Err(error.to_owned()));
        }
        assert!(
            after_refusal("OOM command not allowed").is_ok_and(|sent| sent.contains("EVAL") && sent.contains("first"))
        );
        assert!(after_refusal("NOPERM key").is_ok_and(|sent| !sent.contains("first") && sent.contains("second")));
    }
}
