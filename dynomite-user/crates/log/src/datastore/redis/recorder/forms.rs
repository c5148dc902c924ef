//! Tells `record.lua` what it must observe for each command.
//!
//! A form has three characters. The first says which keys are probed before the command, or is `r` for a read, `s` for
//! SELECT, `x` for a command that is refused, and `d` for one that may be logged as a derived effect.
//! The second says what is examined after it. The third is the position of its first option.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use dynomite_protocol::resp::commands::COMMANDS;
use dynomite_protocol::resp::{learned, options};
use dynomite_protocol::{Command, Flags, Keys, Kind};

use crate::model::effect::derived;
use crate::model::effect::forms::{FORMS, Form};

/// A script builds its table at each call, so the table stays small. The recorder searches `all` for other names.
const NAMED_MAX: usize = 64;

/// A library keeps its recorder, so this must not depend on what the node has learned.
static TABLE: LazyLock<BTreeMap<&[u8], String>> = LazyLock::new(|| {
    let mut forms = BTreeMap::new();
    for command in &COMMANDS {
        let known = forms.entry(command.name.split(' ').next().unwrap_or_default()).or_insert(*b"r-");
        if command.kind == Kind::Write && Form::of_command(command) != Form::Nothing {
            *known = letters(command);
        }
    }
    for (form, names) in FORMS {
        let letters = match form {
            Form::Fields => *b"1f",
            Form::AddWithin => *b"1t",
            _ => *b"1-",
        };
        names.split_whitespace().for_each(|name| _ = forms.entry(name).or_insert(letters));
    }
    // These write past the database that is replicated.
    forms.extend(["move", "swapdb", "migrate", "flushall"].map(|name| (name, *b"x-")));
    forms.extend(learned::UNREPLICATED.split(' ').map(|name| (name, *b"x-")));
    forms.insert("select", *b"s-");
    let with_options = |(name, [before, after]): (&'static str, [u8; 2])| {
        let syntax = options::TABLE.iter().find(|syntax| syntax.name == name);
        let first = syntax.map_or("-".to_owned(), |syntax| syntax.from.to_string());
        (name.as_bytes(), format!("{}{}{first}", before as char, after as char))
    };
    forms.into_iter().map(with_options).collect()
});

/// Returns every name with its form, as one text.
pub fn all() -> String {
    TABLE.iter().map(|(name, form)| format!(" {}={form}", name.escape_ascii())).collect()
}

/// Returns the fields of a Lua table with the forms of the names that stand in quotes in a script, spelled as they are there.
pub fn named_in(text: &[u8]) -> String {
    let is_name = |word: &&[u8]| word.len() < 32 && TABLE.contains_key(&word.to_ascii_lowercase()[..]);
    let names: BTreeSet<&[u8]> = text.split(|byte| matches!(byte, b'"' | b'\'')).filter(is_name).collect();
    let field = |name: &[u8]| format!("['{}']='{}',", name.escape_ascii(), TABLE[&name.to_ascii_lowercase()[..]]);
    names.into_iter().take(NAMED_MAX).map(field).collect()
}

/// Returns `options::TABLE` for `record.lua`: each option with the number of its values.
pub fn syntaxes() -> String {
    let of = |syntax: &options::Syntax| {
        let options = syntax.options.iter().map(|(option, values)| format!(" {}:{option}={values}", syntax.name));
        options.collect::<String>()
    };
    options::TABLE.iter().map(of).collect()
}

fn letters(command: &Command) -> [u8; 2] {
    let form = Form::of_command(command);
    let before = match command.keys {
        _ if derived::COMMANDS.contains(&command.name) => b'd',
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
        Form::RemoveRange => b'r',
        Form::FieldAdd(_) => b'a',
        Form::AddMembers | Form::MoveMember => b'm',
        _ if form.names_consumer() => b'c',
        _ => b'-',
    };
    [before, after]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_tells_reads_from_writes() {
        let forms = all();
        for part in "get=r-- set=0t3 lpop=1-- sort=0s- xgroup=2-- xadd=1~2 rename=d2- move=x-- select=s--".split(' ') {
            assert!(forms.contains(&format!(" {part}")), "{part}");
        }
    }

    #[test]
    fn a_script_gets_the_forms_of_its_own_commands() {
        let text = br#"redis.call("Get", 'no such', "it's") redis.call('LPOP', 'LPOP') local set"#;
        assert_eq!(named_in(text), "['Get']='r--',['LPOP']='1--',");
    }
}
