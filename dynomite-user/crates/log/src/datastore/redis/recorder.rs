//! Makes the writes of clients' scripts and functions visible, so that they are replicated as effects.
//! Owns: the prefix that records them, and the texts of scripts.
//!
//! The prefix stands on the script's first line, or on the line behind its `#!`, so line numbers in errors stay right.

mod forms;
pub mod owners;
mod records;
mod texts;

use std::collections::HashSet;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::Sha;

use self::texts::Texts;
use crate::model::effect::{Value, removals};
use crate::model::settings::Settings;
pub use records::{count_flushes, write_effects};
pub use texts::{Target, is_missing};

/// A last argument of a script. The one before it has the keys that the script must not use, and the script gets neither.
pub const FORBIDS: &str = "dyn_o_mite:forbidden keys";
/// Such an argument for the position of this datacenter and the number of datacenters, as in `0/2`. It precedes `FORBIDS`.
pub const DATACENTER: &str = "dyn_o_mite:datacenter";
/// The error of a script that has tried to use a forbidden key.
const STOPPED: &str = "Dynomite: The script is stopped at a key that it has not declared, and that the leader lacks";
const BEGIN: &[u8] = b"--[[dynomite]] ";
const END: &[u8] = b" --[[end of dynomite]] ";
const SCRIPT_BEGIN: &str = "return dyno_run(KEYS, ARGV, function(...)";
const SCRIPT_END: &[u8] = b"\nend)";
/// The globals beside `redis` through which a library could reach the datastore.
const SHADOWED: [&str; 4] = ["server", "_G", "loadstring", "load"];
/// A library of Valkey may read these while it is loaded. Redis would refuse that, and Valkey has only this version of Redis.
const VALKEY_CONSTANTS: [&str; 3] = ["SERVER_NAME", "VALKEY_VERSION", "VALKEY_VERSION_NUM"];
const VALKEY_AS_REDIS: &str = "7.2.4";

#[derive(Clone)]
pub struct Recorder {
    script_prefix: Vec<u8>,
    library_prefix: String,
    /// The runner of `texts`, without a `#!` line.
    runner: Vec<u8>,
    texts: Texts,
    /// The scripts that the datastore has got on this connection.
    pub loaded: HashSet<Sha>,
}

impl Recorder {
    pub fn new(settings: &Settings) -> Recorder {
        let prefix = |tail: &str| {
            let record = include_str!("recorder/record.lua").replace("@GENERAL@", include_str!("recorder/general.lua"));
            let record = record.replace("@REMOVED@", removals::FUNCTION);
            let record = record.replace("@MEMBERS@", include_str!("../../model/effect/members.lua"));
            let record = record.replace("@RESULT@", include_str!("../../model/effect/result.lua"));
            let record = record.replace("@OWNERS_FUNCTION@", &owners::function());
            let lines = record.lines().chain(tail.lines()).map(str::trim);
            let text = lines.filter(|line| !line.starts_with("--")).collect::<Vec<_>>().join(" ");
            text.replace("@OWN_DATABASE@", &settings.own_database().to_string())
                .replace("@FIRST_DATABASE@", &settings.databases.first.to_string())
                .replace("@DATABASES@", &settings.databases.count.to_string())
                .replace("@LIST@", &settings.own_key("recording"))
                .replace("@OWNERS@", owners::OWNERS)
                .replace("@FORBIDS@", FORBIDS)
                .replace("@DATACENTER@", DATACENTER)
                .replace("@STOPPED@", STOPPED)
                .replace("@FORMS@", &forms::all())
                .replace("@OPTIONS@", &forms::syntaxes())
        };
        let script =
            |tail: &str| [prefix(&[include_str!("recorder/script.lua"), tail].concat()).as_bytes(), END].concat();
        let runner = script(include_str!("recorder/runner.lua"));
        Recorder {
            script_prefix: script(SCRIPT_BEGIN),
            library_prefix: prefix(include_str!("recorder/library.lua")),
            runner: [BEGIN, b"local dyno_forms, dyno_compile = nil, loadstring ", &runner].concat(),
            texts: Texts::default(),
            loaded: HashSet::new(),
        }
    }

    /// A library that has a prefix already gets the current one instead.
    ///
    /// Lua allows 200 local variables, so the recorder has a function of its own, and shadows only the names that the text has.
    pub fn wrap_library(&self, text: &[u8]) -> Vec<u8> {
        let text = unwrap(text);
        let words: HashSet<&[u8]> = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').collect();
        let is_named = |name: &&str| words.contains(name.as_bytes());
        let names: Vec<&str> = ["redis"].into_iter().chain(SHADOWED.into_iter().filter(is_named)).collect();
        let value =
            |name: &&str| if *name == "_G" { "dyno_globals".to_owned() } else { format!("dyno_globals.{name}") };
        let copy = |name: &str| format!("dyno_redis.{name} = redis.{name} ");
        let of_valkey: String = VALKEY_CONSTANTS.into_iter().filter(is_named).map(copy).collect();
        let prefix = format!(
            "local {} = (function() local dyno_forms = {{{}}} {} if redis.REDIS_VERSION == '{VALKEY_AS_REDIS}' then {of_valkey}end \
             return {} end)();",
            names.join(", "),
            forms::named_in(&text),
            self.library_prefix,
            names.iter().map(value).collect::<Vec<_>>().join(", "),
        );
        surround(&text, &[BEGIN, prefix.as_bytes(), END].concat(), b"")
    }
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}

fn wrap(text: &[u8], prefix: &[u8], suffix: &[u8]) -> Vec<u8> {
    let table = format!("local dyno_forms = {{{}}} ", forms::named_in(text));
    surround(text, &[BEGIN, table.as_bytes(), prefix].concat(), suffix)
}

fn surround(text: &[u8], prefix: &[u8], suffix: &[u8]) -> Vec<u8> {
    let start = match text.starts_with(b"#!") {
        true => find(text, b"\n").map(|end| end + 1),
        false => Some(0),
    };
    // The datastore refuses a text that ends within its `#!` line.
    let Some(start) = start else { return text.to_vec() };
    [&text[..start], prefix, &text[start..], suffix].concat()
}

fn unwrap(text: &[u8]) -> Vec<u8> {
    let start = find(text, b"\n").map(|end| end + 1).filter(|start| text[*start..].starts_with(BEGIN));
    match start.zip(find(text, END)) {
        Some((start, end)) => [&text[..start], &text[end + END.len()..]].concat(),
        None => text.to_vec(),
    }
}

/// Returns the texts of the libraries in a reply to FUNCTION LIST WITHCODE.
pub fn libraries(reply: &[u8]) -> Vec<&[u8]> {
    Value::of(reply).list().iter().filter_map(|library| library.list().last()?.text()).collect()
}

/// Returns the names of their functions.
pub fn functions(reply: &[u8]) -> HashSet<Vec<u8>> {
    let reply = Value::of(reply);
    let functions = reply.list().iter().flat_map(Value::list).flat_map(Value::list);
    functions.filter_map(|function| Some(function.list().get(1)?.text()?.to_ascii_lowercase())).collect()
}

/// Returns those of them that have the recorder, without it.
pub fn bare_libraries(reply: &[u8]) -> Vec<Vec<u8>> {
    libraries(reply).into_iter().filter_map(|text| Some(unwrap(text)).filter(|bare| bare != text)).collect()
}

/// Returns true if one of them names XADD.
pub fn names_xadd(reply: &[u8]) -> bool {
    libraries(reply).into_iter().any(|text| find(&unwrap(text).to_ascii_lowercase(), b"xadd").is_some())
}

/// Appends a part of the reply to FUNCTION LIST, with the texts as the clients have loaded them.
pub fn write_libraries(value: &Value<'_>, out: &mut Vec<u8>) {
    match value {
        Value::Text(text) => encode::bulk(&unwrap(text), out),
        Value::List(parts) => {
            encode::array_head(parts.len(), out);
            parts.iter().for_each(|part| write_libraries(part, out));
        }
        Value::Integer(number) => encode::integer(*number, out),
        Value::Line(frame) => out.extend_from_slice(frame),
        Value::Null => out.extend_from_slice(b"$-1\r\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_adds_no_line_and_can_be_removed() {
        let recorder = Recorder::new(&Settings::default());
        let library = b"#!lua name=a\nredis.register_function('f', function() end)\n";
        let wrapped = recorder.wrap_library(library);
        assert_eq!(wrapped.split(|byte| *byte == b'\n').count(), 3);
        assert_eq!(unwrap(&wrapped), library);
        assert_eq!(recorder.wrap_library(&wrapped), wrapped);
    }
}
