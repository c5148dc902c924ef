//! EVAL, EVALSHA and SCRIPT: the scripts that a datastore knows, their flags, and the commands that they may call.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use dynomite_protocol::resp::commands::{COMMANDS, find};
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::{Sha, sha};

use super::lua::{self, Compiled};
use super::{DISK_FULL, Datastore, OK, OUT_OF_MEMORY, Refused, has_flag, is, number};

/// A thread keeps so many compiled scripts. Each has the recorder, which takes far longer to compile than to run.
const COMPILED_MAX: usize = 1000;

thread_local! {
    static COMPILED: RefCell<HashMap<Vec<u8>, Rc<Script>>> = RefCell::default();
}

pub struct Script {
    digest: Sha,
    /// `None`: the script has no `#!` line.
    flags: Option<Flags>,
    compiled: Compiled,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    allows_oom: bool,
    is_read_only: bool,
}

impl Flags {
    fn parse(line: &str) -> Result<Flags, Refused> {
        let (mut words, mut flags) = (line.split_whitespace(), Flags::default());
        if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
            return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
        }
        for word in words {
            let names = word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
            for name in names.split_terminator(',') {
                match name {
                    "allow-oom" => flags.allows_oom = true,
                    "no-writes" => flags.is_read_only = true,
                    "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                    _ => return Err(format!("ERR Unexpected flag in script shebang: {name}").into()),
                }
            }
        }
        Ok(flags)
    }
}

impl Script {
    fn of(text: &[u8]) -> Result<Rc<Script>, Refused> {
        if let Some(known) = COMPILED.with_borrow(|compiled| compiled.get(text).cloned()) {
            return Ok(known);
        }
        let (mut flags, mut body) = (None, text);
        if text.starts_with(b"#!") {
            let end = text.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?;
            (flags, body) = (Some(Flags::parse(&String::from_utf8_lossy(&text[..end]))?), &text[end..]);
        }
        let compiled = lua::compile(body).map_err(|why| format!("ERR Error compiling script (new function): {why}"))?;
        let script = Rc::new(Script { digest: sha(text), flags, compiled });
        COMPILED.with_borrow_mut(|compiled| {
            if compiled.len() == COMPILED_MAX {
                compiled.clear();
            }
            compiled.insert(text.to_vec(), script.clone());
        });
        Ok(script)
    }
}

/// A script in progress. It owns the datastore until it ends, because the interpreter's functions can borrow nothing.
pub struct Session {
    datastore: Datastore,
    /// A SELECT ends with the script.
    selected: usize,
    is_read_only: bool,
    /// A full datastore refuses no command of this script.
    may_grow: bool,
}

impl Session {
    /// Executes a command of the script.
    pub fn call(&mut self, words: &[&[u8]], out: &mut Vec<u8>) {
        match self.admit(words) {
            Ok(()) => self.datastore.run(words, &mut self.selected, out),
            Err(text) => encode::error(text, out),
        }
    }

    fn admit(&mut self, words: &[&[u8]]) -> Result<(), &'static str> {
        let name = words.first().ok_or("ERR Please specify at least one argument for this redis lib call")?;
        let has_subcommands =
            || COMMANDS.iter().filter_map(|row| row.name.split_once(' ')).any(|(one, _)| is(name, one));
        if find(name).is_none() && !has_subcommands() {
            return Err("ERR Unknown Redis command called from script");
        }
        if has_flag(name, "noscript") || is(name, "script") {
            return Err("ERR This Redis command is not allowed from script");
        }
        let is_restricted = self.is_read_only || self.datastore.is_refusing || self.datastore.is_full;
        if !is_restricted || !has_flag(name, "write") {
            Ok(())
        } else if self.is_read_only {
            Err("ERR Write commands are not allowed from read-only scripts.")
        } else if self.datastore.is_refusing {
            Err(DISK_FULL)
        } else if !self.may_grow && has_flag(name, "denyoom") {
            Err(OUT_OF_MEMORY)
        } else {
            // Redis does not stop a script that has written.
            self.may_grow = true;
            Ok(())
        }
    }

    /// Returns a number from 0 up to, but not including, 1.
    pub fn random(&mut self) -> f64 {
        self.datastore.random.f64()
    }
}

impl Datastore {
    fn load(&mut self, text: &[u8]) -> Result<Rc<Script>, Refused> {
        Script::of(text).inspect(|script| _ = self.scripts.insert(script.digest, script.clone()))
    }

    fn loaded(&self, digest: &[u8]) -> Option<Rc<Script>> {
        self.scripts.get(&digest.to_ascii_lowercase()[..]).cloned()
    }

    /// Executes EVAL or one of its variants, whose `name` is in upper case. `words` has `count` keys, and then the arguments.
    pub(super) fn eval(
        &mut self,
        name: &[u8],
        script: &[u8],
        count: &[u8],
        words: &[&[u8]],
        selected: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Refused> {
        let count = usize::try_from(number::<i64>(count)?).map_err(|_| "ERR Number of keys can't be negative")?;
        let (keys, arguments) =
            words.split_at_checked(count).ok_or("ERR Number of keys can't be greater than number of args")?;
        let script = match name.starts_with(b"EVALSHA") {
            true => self.loaded(script).ok_or("NOSCRIPT No matching script. Please use EVAL.")?,
            false => self.load(script)?,
        };
        match script.flags.filter(|flags| !flags.is_read_only) {
            Some(flags) if self.is_full && !flags.allows_oom => return Err(OUT_OF_MEMORY.into()),
            Some(_) if self.is_refusing => return Err(DISK_FULL.into()),
            Some(_) if name.ends_with(b"_RO") => {
                return Err("ERR Can not execute a script with write flag using *_ro command.".into());
            }
            _ => {}
        }
        let session = Session {
            datastore: std::mem::replace(self, Datastore::without_databases()),
            selected,
            is_read_only: name.ends_with(b"_RO") || script.flags.is_some_and(|flags| flags.is_read_only),
            may_grow: script.flags.is_some(),
        };
        let (session, result) = lua::run(&script.compiled, session, keys, arguments, out);
        *self = session.datastore;
        result.map_err(|why| format!("{why} script: {}", script.digest.escape_ascii()).into())
    }

    pub(super) fn script(&mut self, what: &[u8], words: &[&[u8]], out: &mut Vec<u8>) -> Result<(), Refused> {
        match words {
            [text] if is(what, "load") => encode::bulk(&self.load(text)?.digest, out),
            [_, ..] if is(what, "exists") => {
                encode::array_head(words.len(), out);
                words.iter().for_each(|digest| encode::integer(self.loaded(digest).is_some().into(), out));
            }
            _ if is(what, "flush") => {
                self.scripts.clear();
                out.extend_from_slice(OK);
            }
            _ => return Err("ERR the simulation has only SCRIPT LOAD, EXISTS and FLUSH".into()),
        }
        Ok(())
    }
}
