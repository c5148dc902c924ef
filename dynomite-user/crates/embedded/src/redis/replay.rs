//! The scripts that repeat a pop on other replicas, as functions with the effects of the Lua texts in
//! `protocol::resp::replay`.

use dynomite_protocol::resp::replay::{MOVE_ELEMENT, REMOVE_ELEMENTS};
use dynomite_protocol::resp::script_digest::sha;

use super::arguments::{Argv, count};
use super::error::{CommandError, CommandResult};
use super::script::NativeScript;
use super::store::Store;

type ScriptFunction = fn(&mut Store, Argv<'_>, Argv<'_>, &mut Vec<u8>) -> CommandResult;

pub fn scripts() -> [NativeScript; 2] {
    let scripts: [(&'static str, ScriptFunction); 2] =
        [(&REMOVE_ELEMENTS, remove_elements), (&MOVE_ELEMENT, move_element)];
    scripts.map(|(text, run)| {
        let sha1 = String::from_utf8_lossy(&sha(text.as_bytes())).into_owned();
        // Called once in a process.
        NativeScript { text, sha1: sha1.leak(), run }
    })
}

/// The error for a call that `protocol::resp::replay` did not create.
const NOT_OURS: CommandError = CommandError::of("ERR wrong arguments for this script");

fn remove_elements(store: &mut Store, keys: Argv<'_>, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let ([list], [end, elements @ ..]) = (keys, arguments) else { return Err(NOT_OURS) };
    let mut removed = 0;
    for element in elements {
        let mut reply = Vec::new();
        store.call(&[b"LREM", list, end, element], &mut reply);
        if reply.starts_with(b"-") {
            out.extend_from_slice(&reply);
            return Ok(());
        }
        removed += usize::from(reply == b":1\r\n");
    }
    count(removed, out);
    Ok(())
}

fn move_element(store: &mut Store, keys: Argv<'_>, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let ([source, destination], [end, push, element]) = (keys, arguments) else { return Err(NOT_OURS) };
    let mut pushed = Vec::new();
    store.call(&[push, destination, element], &mut pushed);
    if pushed.starts_with(b"-") {
        return Ok(out.extend_from_slice(&pushed));
    }
    store.call(&[b"LREM", source, end, element], out);
    Ok(())
}
