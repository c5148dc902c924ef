//! Scripts. There is no Lua interpreter: each script is a function that is found by the script's text.
//! Owns: EVAL, EVALSHA and SCRIPT. The scripts are given to the store when it is created. As in Redis, EVALSHA finds a
//! script only after its text was seen.

use dynomite_protocol::resp::encode;

use super::arguments::{Argv, count, ok};
use super::error::{CommandError, CommandResult, NOT_INTEGER};
use super::store::Store;
use super::table::check_second;
use crate::number::parse_integer;

/// The text of a script and the function that replaces it.
#[derive(Debug)]
pub struct NativeScript {
    pub text: &'static str,
    /// SHA-1 of the text, 40 hexadecimal digits in lower case.
    pub sha1: &'static str,
    /// Receives the keys, the arguments and the output for the reply. It runs commands with `Store::call`.
    pub run: fn(&mut Store, Argv<'_>, Argv<'_>, &mut Vec<u8>) -> CommandResult,
}

impl Store {
    fn has_loaded(&self, script: &NativeScript, sha1: &[u8]) -> bool {
        sha1.eq_ignore_ascii_case(script.sha1.as_bytes()) && self.loaded.contains(script.sha1)
    }

    /// Runs one command for a script and appends its reply. The clock stands still during a script. A key whose new
    /// time to live is already over is gone for the next command.
    pub fn call(&mut self, arguments: Argv<'_>, out: &mut Vec<u8>) {
        self.run(arguments, out);
        self.pass_time(self.now_millis);
    }
}

pub fn eval(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let known = store.scripts.iter().find(|script| script.text.as_bytes() == arguments[1]);
    store.loaded.extend(known.map(|script| script.sha1));
    run(store, known, CommandError::of("ERR this datastore has no interpreter for scripts"), arguments, out)
}

pub fn evalsha(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let known = store.scripts.iter().find(|script| store.has_loaded(script, arguments[1]));
    run(store, known, CommandError::of("NOSCRIPT No matching script. Please use EVAL."), arguments, out)
}

fn run(
    store: &mut Store,
    script: Option<&'static NativeScript>,
    unknown: CommandError,
    arguments: Argv<'_>,
    out: &mut Vec<u8>,
) -> CommandResult {
    let keys = parse_integer(arguments[2]).ok_or(NOT_INTEGER)?;
    let keys = match usize::try_from(keys) {
        Err(_) => return Err(CommandError::of("ERR Number of keys can't be negative")),
        Ok(keys) if keys > arguments.len() - 3 => {
            return Err(CommandError::of("ERR Number of keys can't be greater than number of args"));
        }
        Ok(keys) => keys,
    };
    let script = script.ok_or(unknown)?;
    let (keys, rest) = arguments[3..].split_at(keys);
    (script.run)(store, keys, rest, out)
}

pub fn script(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    check_second(&[("exists", -3), ("flush", -2), ("kill", 2), ("load", 3)], arguments)?;
    match arguments[1].to_ascii_lowercase().as_slice() {
        b"load" => {
            let known = store.scripts.iter().find(|script| script.text.as_bytes() == arguments[2]);
            let script = known.ok_or(CommandError::of("ERR this datastore has no interpreter for scripts"))?;
            store.loaded.insert(script.sha1);
            encode::bulk(script.sha1.as_bytes(), out);
        }
        b"exists" => {
            encode::array_head(arguments.len() - 2, out);
            for sha1 in &arguments[2..] {
                let known = store.scripts.iter().any(|script| store.has_loaded(script, sha1));
                count(usize::from(known), out);
            }
        }
        b"flush" => {
            store.loaded.clear();
            ok(out);
        }
        _ => return Err(CommandError::of("NOTBUSY No scripts in execution right now.")),
    }
    Ok(())
}
