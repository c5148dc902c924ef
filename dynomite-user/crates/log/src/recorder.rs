//! Makes the writes of clients' scripts and functions visible, so that they are replicated as effects.
//! Owns: the prefix that records them, the texts of scripts, and the format of the records.
//!
//! The prefix stands on the script's first line, or on the line behind its `#!`, so line numbers in errors stay right.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use dynomite_protocol::resp::commands::COMMANDS;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::resp::repair::{Sha, sha};
use dynomite_protocol::resp::{encode, options};
use dynomite_protocol::{Command, Flags, Keys, Kind};

use crate::batch::{Frames, each_request};
use crate::context::Settings;
use crate::effect::Value;
use crate::effect::forms::{Execution, FORMS, Form};

pub const APPLY: &str = include_str!("recorder/apply.lua");
const BEGIN: &[u8] = b"--[[dynomite]] ";
const END: &[u8] = b" --[[end of dynomite]] ";
/// If clients use more than this, they must load their scripts again.
const TEXTS_BYTES_MAX: usize = 64 << 20;

pub struct Recorder {
    script_prefix: Vec<u8>,
    library_prefix: Vec<u8>,
    /// The text of each script, and the digest of its wrapped form.
    texts: HashMap<Sha, (Arc<[u8]>, Sha)>,
    bytes: usize,
    /// The scripts that the datastore has got on this connection.
    pub loaded: HashSet<Sha>,
}

impl Recorder {
    pub fn new(settings: &Settings) -> Recorder {
        let prefix = |tail: &str| {
            let lines = include_str!("recorder/record.lua").lines().chain(tail.lines()).map(str::trim);
            let text = lines.filter(|line| !line.starts_with("--")).collect::<Vec<_>>().join(" ");
            let text = text
                .replace("@OWN_DATABASE@", &settings.own_database().to_string())
                .replace("@DATABASE@", &settings.database.to_string())
                .replace("@LIST@", &settings.own_key("recording"))
                .replace("@FORMS@", &forms())
                .replace(
                    "@STARTS@",
                    &options::TABLE
                        .iter()
                        .map(|syntax| format!("{} = {}, ", syntax.name, syntax.from + 1))
                        .collect::<String>(),
                )
                .replace("@OPTIONS@", &syntaxes());
            [BEGIN, text.as_bytes(), END].concat()
        };
        Recorder {
            script_prefix: prefix(include_str!("recorder/script.lua")),
            library_prefix: prefix(include_str!("recorder/library.lua")),
            texts: HashMap::new(),
            bytes: 0,
            loaded: HashSet::new(),
        }
    }

    pub fn wrap_script(&self, text: &[u8]) -> Vec<u8> {
        wrap(text, &self.script_prefix)
    }

    /// A library that has a prefix already gets the current one instead.
    pub fn wrap_library(&self, text: &[u8]) -> Vec<u8> {
        wrap(&unwrap(text), &self.library_prefix)
    }

    /// Keeps a text for EVALSHA. Returns its digest.
    pub fn remember(&mut self, text: &[u8]) -> Sha {
        let digest = sha(text);
        if !self.texts.contains_key(&digest) {
            if self.bytes + text.len() > TEXTS_BYTES_MAX {
                self.forget();
            }
            self.bytes += text.len();
            self.texts.insert(digest, (text.into(), sha(&self.wrap_script(text))));
        }
        digest
    }

    pub fn forget(&mut self) {
        (self.texts, self.loaded, self.bytes) = Default::default();
    }

    /// Returns the text of a script and the digest of its wrapped form.
    pub fn find(&self, digest: &Sha) -> Option<&(Arc<[u8]>, Sha)> {
        self.texts.get(digest)
    }

    /// Appends the reply of a script. An error names the digest that the client knows.
    pub fn write_reply(&self, digest: &Sha, reply: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(reply);
        if let (Some((_, wrapped)), [b'-', ..]) = (self.find(digest), reply)
            && let Some(at) = find(reply, wrapped)
        {
            out[start + at..][..digest.len()].copy_from_slice(digest);
        }
    }
}

fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}

fn wrap(text: &[u8], prefix: &[u8]) -> Vec<u8> {
    let start = match text.starts_with(b"#!") {
        true => find(text, b"\n").map(|end| end + 1),
        false => Some(0),
    };
    // The datastore refuses a text that ends within its `#!` line.
    start.map_or_else(|| text.to_vec(), |start| [&text[..start], prefix, &text[start..]].concat())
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

/// Returns those of them that have the recorder, without it.
pub fn bare_libraries(reply: &[u8]) -> Vec<Vec<u8>> {
    libraries(reply).into_iter().filter_map(|text| Some(unwrap(text)).filter(|bare| bare != text)).collect()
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

/// Returns the table for `record.lua`: each name with two letters, which say what is examined before and after the command.
fn forms() -> String {
    let mut forms = BTreeMap::new();
    for command in &COMMANDS {
        let known = forms.entry(command.name.split(' ').next().unwrap_or_default()).or_insert(*b"r-");
        if command.kind == Kind::Write && Form::of_command(command) != Form::Nothing {
            *known = letters(command);
        }
    }
    // A library keeps its recorder, so the table must not depend on what this node has learned.
    for (form, names) in FORMS {
        let letters = match form {
            Form::Fields => *b"1f",
            Form::AddWithin => *b"1t",
            _ => *b"1-",
        };
        names.split_whitespace().for_each(|name| _ = forms.entry(name).or_insert(letters));
    }
    // These write past the database that is replicated.
    forms.extend(["select", "move", "swapdb", "migrate", "flushall"].map(|name| (name, *b"x-")));
    let of_length = |length: usize| {
        let names = forms.iter().filter(|(name, _)| name.len() == length);
        let names = names.map(|(name, [before, after])| format!(" {name}={}{}", *before as char, *after as char));
        format!("'{}', ", names.collect::<String>())
    };
    (1..=forms.keys().map(|name| name.len()).max().unwrap_or_default()).map(of_length).collect()
}

/// Returns `options::TABLE` for `record.lua`: each option with the number of its values.
fn syntaxes() -> String {
    let of = |syntax: &options::Syntax| {
        let options = syntax.options.iter().map(|(option, values)| format!(" {}:{option}={values}", syntax.name));
        options.collect::<String>()
    };
    options::TABLE.iter().map(of).collect()
}

fn letters(command: &Command) -> [u8; 2] {
    let form = Form::of_command(command);
    let before = match command.keys {
        _ if !form.probes() => b'0',
        Keys::At(1) => b'1',
        Keys::At(_) | Keys::Pair { .. } => b'2',
        _ => b'*',
    };
    let after = match form {
        _ if command.has(Flags::TRIMS) => b'~',
        Form::Set | Form::SetValue(3) | Form::Deadline => b't',
        Form::Result(1) => b'1',
        Form::Result(_) | Form::Rename => b'2',
        Form::Stored => b's',
        Form::FieldAdd(_) => b'a',
        _ if form.names_consumer() => b'c',
        _ => b'-',
    };
    [before, after]
}

/// Appends the effects of recorded writes. Returns the keys whose effects are unknown.
pub fn write_effects<'a>(mut records: &[Value<'a>], out: &mut Vec<u8>) -> Vec<&'a [u8]> {
    let (mut unknown, mut frame) = (Vec::new(), Vec::new());
    while let [Value::Text(header), rest @ ..] = records {
        let mut parts = Frames(header);
        let (header, reply) = (Value::of(parts.take_one()), parts.0);
        let [Value::Integer(count), Value::List(probes), deadline, dump, before, after] = header.list() else {
            break;
        };
        let Some((words, rest)) = rest.split_at_checked(*count as usize) else { break };
        let words: Vec<&[u8]> = words.iter().filter_map(Value::text).collect();
        records = rest;
        frame.clear();
        encode::command(&words, &mut frame);
        let mut is_in_table = false;
        each_request(&frame, |request| {
            let probes = words[1..].iter().copied().zip(probes.iter().filter_map(Value::integer)).collect();
            let (form, deadline, dump) = (Form::of(request), deadline.integer(), dump.text());
            let numbers = [before, after].map(Value::integers);
            is_in_table = true;
            if !(Execution { request, form, reply, probes, deadline, dump, numbers }).write_effects(out) {
                unknown.extend(words.iter().filter(|word| request.keys().any(|key| key == **word)));
            }
        });
        if !is_in_table {
            // The node has not learned the command, so its keys stand behind its name, or behind their number.
            let count = words.get(1).and_then(|word| canonical(word)).and_then(|count| usize::try_from(count).ok());
            unknown.extend(words.iter().skip(1).take(count.map_or(1, |count| count.saturating_mul(2).max(2))));
        }
    }
    unknown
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
        assert_eq!(recorder.wrap_script(b"#!lua"), b"#!lua");
        assert!(recorder.wrap_script(b"return 1").ends_with(b"]] return 1"));
    }

    #[test]
    fn the_table_tells_reads_from_writes() {
        let forms = forms();
        for part in [" get=r-", " set=0t", " lpop=1-", " sort=0s", " xgroup=2-", " xadd=1~", " rename=02", " select=x-"]
        {
            assert!(forms.contains(part), "{part}");
        }
    }
}
