//! A batch with a client's script or a read of the functions, for a datastore that is out of memory. Such a datastore
//! refuses transactions, and a script cannot call another one. So the batch takes two steps:
//!
//! 1. One script runs everything before the first such request, and writes an *open* marker.
//! 2. Those requests follow as commands of their own, which the datastore judges as it would for any client. The commands
//!    between and behind them run in scripts, of which the last one writes the real marker.
//!
//! A datastore that is found with an open marker may have any part of the second step, so it is rebuilt.

use std::ops::Range;

use dynomite_protocol::Database;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::head::{ValueHead, number};
use dynomite_protocol::resp::script_digest::{Sha, sha};

use super::{Batch, Frames, script};

/// The use of one reply of the second step.
#[derive(Clone, Copy)]
enum Part {
    /// It has the replies of so many commands.
    Script(usize),
    Command,
    /// It only selects the connection's database.
    Selection,
}

#[derive(Clone)]
pub struct Stages {
    /// The commands of the present step, and those of the second one.
    commands: Vec<u8>,
    second: Vec<u8>,
    parts: Vec<Part>,
    /// The number of the batch's commands in the first step, and the position of the one that reads the marker.
    first_count: usize,
    reading_at: usize,
    /// After the first step: its replies, and the marker that it has found.
    first: Option<(Vec<u8>, Vec<u8>)>,
}

pub enum Staged {
    Incomplete,
    /// The second step is to be sent.
    Next,
    /// The reply that one script for the whole batch would have had.
    Result(Vec<u8>),
    Broken,
}

/// Returns the elements of a script's reply if there are so many.
fn elements(reply: &[u8], count: usize) -> Option<Frames<'_>> {
    let (b'*', ValueHead::Number { value, next }) = (*reply.first()?, number(reply, 1)) else { return None };
    (usize::try_from(value) == Ok(count)).then_some(Frames(&reply[next..]))
}

/// Returns the digest and the text of a SCRIPT LOAD.
fn loaded_by(command: &[u8]) -> Option<(Sha, &[u8])> {
    let [b"SCRIPT", b"LOAD", text] = Arguments::of(command).take(3).collect::<Vec<_>>()[..] else { return None };
    Some((sha(text), text))
}

/// Appends a command that runs in no script. A full Valkey 9.2 refuses SCRIPT LOAD and runs EVAL, so the use of a script
/// that the batch loads has the text, too.
fn write_bare(command: &[u8], loads: &[(Sha, &[u8])], out: &mut Vec<u8>) {
    let mut words: Vec<&[u8]> = Arguments::of(command).collect();
    let name: &[u8] = match &words[0].to_ascii_uppercase()[..] {
        b"EVALSHA" => b"EVAL",
        b"EVALSHA_RO" => b"EVAL_RO",
        _ => return out.extend_from_slice(command),
    };
    if let Some((_, text)) = loads.iter().find(|(digest, _)| words.get(1) == Some(&&digest[..])) {
        (words[0], words[1]) = (name, text);
    }
    encode::command(&words, out);
}

impl Stages {
    /// Returns `None` if one script can run the whole batch. The commands of `bare` run in none.
    pub fn of(batch: &Batch, bare: &[Range<usize>]) -> Option<Stages> {
        let is_bare = |at: usize| bare.iter().any(|request| request.contains(&at));
        let sent: Vec<(Option<usize>, &[u8])> = batch.sent().collect();
        let first_count = sent.iter().position(|(at, _)| at.is_some_and(is_bare))?;
        let reading_at = sent.iter().position(|(at, _)| *at == Some(batch.marker + 1))?;
        let (before, behind) = sent.split_at(first_count);
        let opening = [sent[reading_at - 1].1, sent[reading_at].1].into_iter().chain(batch.opening.as_deref());
        let (mut commands, spill) = (Vec::new(), batch.spill_arguments(1));
        script::write(before.iter().map(|(_, command)| *command).chain(opening), &spill, &mut commands);

        // A script's SELECT ends with that script.
        let select_first = batch.databases.select(Database::FIRST);
        let selected = before.iter().rfind(|(at, _)| at.is_none()).map_or(&select_first[..], |(_, command)| command);
        let (mut second, mut parts) = (selected.to_vec(), vec![Part::Selection]);
        let loads: Vec<_> = behind.iter().filter_map(|(_, command)| loaded_by(command)).collect();
        let is_alone = |at: &Option<usize>| at.is_none_or(is_bare);
        for run in behind.chunk_by(|(one, _), (next, _)| !is_alone(one) && !is_alone(next)) {
            if let [(at, command)] = run
                && is_alone(at)
            {
                write_bare(command, &loads, &mut second);
                parts.push(Part::Command);
            } else {
                script::write(run.iter().map(|(_, command)| *command), &spill, &mut second);
                parts.push(Part::Script(run.len()));
            }
        }
        second.extend(select_first);
        parts.push(Part::Selection);
        Some(Stages { commands, second, parts, first_count, reading_at, first: None })
    }

    pub fn commands(&self) -> &[u8] {
        &self.commands
    }

    /// Reads the replies to `commands`. Returns how many bytes it has used.
    pub fn receive(&mut self, inbox: &[u8], has_opening: bool) -> (usize, Staged) {
        let count = if self.first.is_some() { self.parts.len() } else { 1 };
        let frames: Vec<&[u8]> = Frames(inbox).take(count).collect();
        let staged = match self.first.take() {
            first if frames.len() < count => {
                self.first = first;
                return (0, Staged::Incomplete);
            }
            None if frames[0].starts_with(b"-") => Some(Staged::Result(frames[0].to_vec())),
            None => self.on_first(frames[0], has_opening),
            Some(first) => self.join(first, &frames).map(Staged::Result),
        };
        (frames.iter().map(|frame| frame.len()).sum(), staged.unwrap_or(Staged::Broken))
    }

    fn on_first(&mut self, reply: &[u8], has_opening: bool) -> Option<Staged> {
        let mut replies = elements(reply, self.first_count + 2 + usize::from(has_opening))?;
        let own: Vec<u8> = replies.by_ref().take(self.first_count).flatten().copied().collect();
        let found = replies.nth(1)?.to_vec();
        (self.first, self.commands) = (Some((own, found)), std::mem::take(&mut self.second));
        (!replies.take_one().starts_with(b"-")).then_some(Staged::Next)
    }

    fn join(&self, (first, found): (Vec<u8>, Vec<u8>), frames: &[&[u8]]) -> Option<Vec<u8>> {
        let mut replies: Vec<&[u8]> = Frames(&first).collect();
        for (part, frame) in self.parts.iter().zip(frames) {
            match part {
                Part::Script(count) => replies.extend(elements(frame, *count)?),
                Part::Command => replies.push(frame),
                Part::Selection if *frame == b"+OK\r\n" => {}
                Part::Selection => return None,
            }
        }
        *replies.get_mut(self.reading_at)? = &found;
        let mut result = Vec::new();
        encode::array_head(replies.len(), &mut result);
        result.extend(replies.concat());
        Some(result)
    }
}
