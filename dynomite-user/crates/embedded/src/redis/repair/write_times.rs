//! Common parts of the read repair scripts: the write times that they record, and replies as Lua sees them.
//! Owns: the format of a recorded time. `repair` decides which script records what.

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::repair::REMEMBERED_MILLIS;

use super::NOT_OURS;
use crate::number::{parse_float, parse_integer};
use crate::redis::arguments::{Argv, null};
use crate::redis::error::{CommandError, CommandResult};
use crate::redis::store::Store;

const RUN: &[u8] = b"._run-set";

/// The arguments of every script: the store and two indexes. The name is added to the first and removed from the
/// second.
pub struct WriteTimes<'a> {
    store: &'a mut Store,
    pub first: &'a [u8],
    pub second: &'a [u8],
}

impl<'a> WriteTimes<'a> {
    /// Also returns the remaining keys.
    pub fn of<'b>(store: &'a mut Store, keys: &'b [&'a [u8]]) -> CommandResult<(WriteTimes<'a>, &'b [&'a [u8]])> {
        match keys {
            [rest @ .., first, second] => Ok((WriteTimes { store, first, second }, rest)),
            _ => Err(NOT_OURS),
        }
    }

    /// Runs a command and returns its reply, even if it is an error.
    pub fn ask(&mut self, command: Argv<'_>) -> ScriptReply {
        let mut frame = Vec::new();
        self.store.call(command, &mut frame);
        ScriptReply(frame)
    }

    /// Runs a command. Its error ends the script.
    pub fn call(&mut self, command: Argv<'_>) -> CommandResult<ScriptReply> {
        let reported = self.ask(command);
        match reported.0.strip_prefix(b"-") {
            Some(text) => Err(CommandError::text(String::from_utf8_lossy(text.trim_ascii_end()).into_owned())),
            None => Ok(reported),
        }
    }

    pub fn exists(&self, key: &[u8]) -> bool {
        self.store.contains(key)
    }

    pub fn score(&mut self, index: &[u8], name: &[u8]) -> CommandResult<Option<Vec<u8>>> {
        Ok(self.call(&[b"ZSCORE", index, name])?.text().map(<[u8]>::to_vec))
    }

    pub(crate) fn has_newer(&mut self, index: &[u8], name: &[u8], time: f64) -> CommandResult<bool> {
        Ok(self.score(index, name)?.is_some_and(|known| is_newer(&known, time)))
    }

    /// Returns the indexes with the recorded times of a key's fields.
    pub(crate) fn kept_of(&self, key: &[u8]) -> (Vec<u8>, Vec<u8>) {
        ([self.first, b"_", key].concat(), [self.second, b"_", key].concat())
    }

    pub fn forget(&mut self, key: &[u8]) -> CommandResult {
        let (one, other) = self.kept_of(key);
        self.call(&[b"DEL", &one, &other])?;
        Ok(())
    }

    pub(crate) fn forget_before(&mut self, index: &[u8], time: f64) -> CommandResult {
        self.call(&[b"ZREMRANGEBYSCORE", index, b"-inf", time.to_string().as_bytes()])?;
        Ok(())
    }

    /// Records that the key was overwritten completely.
    pub fn record_write(&mut self, key: &[u8], stamp: &[u8], was_gone: bool) -> CommandResult {
        self.call(&[b"ZADD", self.first, stamp, key])?;
        if was_gone {
            self.call(&[b"ZREM", self.second, key])?;
        }
        self.forget(key)
    }

    /// Moves a name from one index to the other, or keeps it. Its time never decreases.
    pub fn shift(&mut self, into: &[u8], from: &[u8], name: &[u8], stamp: &[u8]) -> CommandResult {
        let (there, here) = (self.score(from, name)?, self.score(into, name)?);
        let mut stamp = stamp;
        for known in [&there, &here].into_iter().flatten() {
            if is_newer(known, number_of(stamp)?) {
                stamp = known;
            }
        }
        if here.as_deref() != Some(stamp) {
            self.call(&[b"ZADD", into, stamp, name])?;
        }
        if there.is_some() {
            self.call(&[b"ZREM", from, name])?;
        }
        Ok(())
    }

    /// The same for a key that was changed by a command that depends on the old value.
    pub fn changed(&mut self, into: &[u8], from: &[u8], key: &[u8], stamp: &[u8]) -> CommandResult {
        self.shift(into, from, key, stamp)?;
        if !self.has_newer(RUN, key, number_of(stamp)?)? {
            self.call(&[b"ZADD", RUN, stamp, key])?;
        }
        Ok(())
    }

    /// Removes outdated records on every eighth write.
    pub fn tidy(&mut self, added: &[u8], removed: &[u8], time: f64) -> CommandResult {
        if time % 8.0 != 0.0 {
            return Ok(());
        }
        let known = self.call(&[b"ZCARD", added])?.number().unwrap_or_default();
        if known > 0 {
            let at = time % 1_048_576.0 * 40503.0 % known as f64;
            let (from, to) = (at.to_string(), (at + 15.0).to_string());
            for key in self.call(&[b"ZRANGE", added, from.as_bytes(), to.as_bytes()])?.elements() {
                if !self.exists(&key) {
                    self.call(&[b"ZREM", added, &key])?;
                    self.forget(&key)?;
                }
            }
        }
        let before = (time - REMEMBERED_MILLIS as f64).to_string();
        let oldest = self.call(&[b"ZRANGEBYSCORE", removed, b"-inf", before.as_bytes(), b"LIMIT", b"0", b"16"])?;
        for key in oldest.elements() {
            self.call(&[b"ZREM", removed, &key])?;
        }
        self.forget_before(RUN, time - 600_000.0)
    }

    /// Writes the reply to a read.
    pub fn held(
        &mut self,
        key: &[u8],
        status: &[u8],
        time: Option<&[u8]>,
        value: &ScriptReply,
        with_more: bool,
        out: &mut Vec<u8>,
    ) -> CommandResult {
        encode::array_head(if with_more { 5 } else { 3 }, out);
        encode::bulk(status, out);
        match time {
            Some(time) => encode::bulk(time, out),
            None => encode::integer(0, out),
        }
        value.write(out);
        if with_more {
            self.call(&[b"PTTL", key])?.write(out);
            let changed = self.score(RUN, key)?;
            encode::bulk(changed.as_deref().unwrap_or(b"0"), out);
        }
        Ok(())
    }
}

/// Times that were newer than that of a write, the latest first.
#[derive(Default)]
pub struct NewerTimes(Vec<Vec<u8>>);

impl NewerTimes {
    /// Returns true if the known time is newer, and remembers it.
    pub fn takes(&mut self, known: Option<&[u8]>, time: f64) -> bool {
        let Some(known) = known.filter(|known| is_newer(known, time)) else { return false };
        let latest = self.0.first();
        if latest.is_none_or(|latest| latest != known) {
            let leads = latest.and_then(|latest| parse_float(latest)).is_some_and(|latest| is_newer(known, latest));
            self.0.push(known.to_vec());
            if leads {
                let last = self.0.len() - 1;
                self.0.swap(0, last);
            }
        }
        true
    }

    pub fn or(self, out: &mut Vec<u8>, reply: impl FnOnce(&mut Vec<u8>)) {
        if self.0.is_empty() { reply(out) } else { too_late(&self.0, out) }
    }
}

/// The reply of a command.
pub struct ScriptReply(Vec<u8>);

impl ScriptReply {
    pub fn of_number(number: i64) -> ScriptReply {
        let mut frame = Vec::new();
        encode::integer(number, &mut frame);
        ScriptReply(frame)
    }

    pub fn is_error(&self) -> bool {
        self.0.starts_with(b"-")
    }

    pub fn is_nothing(&self) -> bool {
        self.0.starts_with(b"$-1") || self.0.starts_with(b"*-1")
    }

    pub fn number(&self) -> Option<i64> {
        parse_integer(self.0.strip_prefix(b":")?.trim_ascii_end())
    }

    pub fn text(&self) -> Option<&[u8]> {
        bulk(&self.0).map(|(text, _)| text)
    }

    /// Returns the elements of an array of strings.
    pub fn elements(&self) -> Vec<Vec<u8>> {
        let mut elements = Vec::new();
        let mut rest = memchr::memchr(b'\n', &self.0).map_or(&[][..], |end| &self.0[end + 1..]);
        while let Some((text, behind)) = bulk(rest) {
            elements.push(text.to_vec());
            rest = behind;
        }
        elements
    }

    /// Writes the reply as Lua returns it: it has only one kind of null.
    pub fn write(&self, out: &mut Vec<u8>) {
        if self.is_nothing() { null(out) } else { out.extend_from_slice(&self.0) }
    }
}

/// Splits off a bulk string. Returns it and the rest.
fn bulk(frame: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = frame.strip_prefix(b"$")?;
    let end = memchr::memchr(b'\r', rest)?;
    let len = usize::try_from(parse_integer(&rest[..end])?).ok()?;
    let rest = rest.get(end + 2..)?;
    Some((rest.get(..len)?, rest.get(len + 2..)?))
}

pub fn too_late(times: &[Vec<u8>], out: &mut Vec<u8>) {
    encode::array_head(1 + times.len(), out);
    encode::bulk(b"O", out);
    times.iter().for_each(|time| encode::bulk(time, out));
}

pub(crate) fn is_newer(known: &[u8], time: f64) -> bool {
    parse_float(known).is_some_and(|known| known > time)
}

pub(crate) fn number_of(text: &[u8]) -> CommandResult<f64> {
    parse_float(text).ok_or(NOT_OURS)
}
