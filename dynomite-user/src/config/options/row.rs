//! A row of the table of options, and how a text is parsed as a value of the row's type.

mod units;

use std::time::Duration;

use dynomite_base::ValueError;
use dynomite_base::address::is_invisible;
use dynomite_cluster::seeds::seed::seed_entries;

use crate::config::Config;
use OptionKind::{Bytes, Choice, Count, Flag, Millis};

pub struct OptionRow {
    pub name: &'static str,
    pub kind: OptionKind,
    pub unset: Unset,
    pub help: &'static str,
    pub put: fn(&mut Config, OptionValue<'_>) -> Result<(), ValueError>,
    /// Copies the value to the configuration of a running node. `None`: it needs a restart.
    pub live: Option<fn(&mut Config, &Config)>,
}

/// `|config, value| …` stores the value. A row without it is accepted and ignored. `live field`: a running node takes another value
/// when it reads the file again, without a restart.
macro_rules! rows {
    ($($name:literal $kind:expr, $unset:expr, $(live $($field:ident).+,)? $help:literal
       $(, |$config:ident, $value:ident| $put:expr)?;)*) => {
        &[$(OptionRow {
            name: $name,
            kind: $kind,
            unset: $unset,
            help: $help,
            put: rows!(@put $($config, $value, $put)?),
            live: rows!(@live $($($field).+)?),
        },)*]
    };
    (@live $($field:ident).+) => { Some(|to, from| to.$($field).+.clone_from(&from.$($field).+)) };
    (@live) => { None };
    (@put $config:ident, $value:ident, $put:expr) => { |$config, $value| { $put; Ok(()) } };
    (@put) => { |_, _| Ok(()) };
}

pub(super) use rows;

#[derive(Clone, Copy)]
pub enum OptionKind {
    Text,
    /// A text that is never shown.
    Secret,
    Path,
    /// `true` or `false`.
    Flag,
    /// Minimum and maximum. If 0 is below the minimum, it means the default, as in C Dynomite. An option whose name
    /// ends with `_seconds` may have a unit of time.
    Count(u64, u64),
    Millis(u64, u64),
    Bytes(u64, u64),
    Choice(&'static [&'static str]),
    HostPort,
    /// `host:port`, or the path of a unix socket.
    Address,
    /// A list: `put` is called for each element.
    Words,
    Datastores,
    Tokens,
    Seeds,
    Map(&'static [OptionRow]),
    /// Any value; it is ignored.
    Obsolete,
}

#[derive(Clone, Copy)]
pub enum Unset {
    Is(&'static str),
    /// The same, but it matters whether the file has the option. So `put` is not called for the default.
    Usually(&'static str),
    /// Optional. With an example for the reference.
    Absent(&'static str),
    /// Required. With an example for the reference.
    Required(&'static str),
}

/// A text and its parsed value.
#[derive(Clone, Copy)]
pub enum OptionValue<'a> {
    Text(&'a str),
    Number(u64),
    Flag(bool),
}

impl<'a> OptionValue<'a> {
    pub(super) fn text(self) -> &'a str {
        match self {
            OptionValue::Text(text) => text,
            _ => unreachable!("a row's kind and its `put` belong together: each row's default is tested"),
        }
    }

    pub(super) fn number<T: TryFrom<u64>>(self) -> T {
        match self {
            OptionValue::Number(number) => T::try_from(number).ok(),
            _ => None,
        }
        .expect("a row's kind and its `put` belong together: each row's default and limits are tested")
    }

    pub(super) fn millis(self) -> Duration {
        Duration::from_millis(self.number())
    }

    pub(super) fn flag(self) -> bool {
        match self {
            OptionValue::Flag(flag) => flag,
            _ => unreachable!("a row's kind and its `put` belong together: each row's default is tested"),
        }
    }
}

impl OptionKind {
    pub fn is_list(self) -> bool {
        matches!(self, OptionKind::Words | OptionKind::Datastores | OptionKind::Tokens | OptionKind::Seeds)
    }

    /// Splits a text that holds several elements of a list, as the value of an environment variable does.
    pub fn elements(self, text: &str) -> Vec<&str> {
        match self {
            OptionKind::Seeds => seed_entries(text),
            OptionKind::Words => text.split([',', ' ', '\t', '\n']).filter(|word| !word.is_empty()).collect(),
            _ if text.is_empty() => Vec::new(),
            _ => vec![text],
        }
    }

    /// Names the characters of a text that were most likely not meant as a part of it, and that no other check refuses.
    pub fn stray_marks(self, text: &str) -> Option<&'static str> {
        const STRAIGHT: &str = "\"'`";
        const CURLY: &str = "“”„‘’‚«»";
        let is_between = |marks: &[&str]| {
            let is_mark = |c: char| marks.iter().any(|marks| marks.contains(c));
            text.chars().count() > 2 && text.starts_with(is_mark) && text.ends_with(is_mark)
        };
        let is_quote = |c: char| STRAIGHT.contains(c) || CURLY.contains(c);
        let is_in = |start, end| text.starts_with(start) && text.ends_with(end);
        let joins_words = |word: &&str| word.contains([';', '；', '，', '、']);
        match self {
            OptionKind::Secret if is_between(&[CURLY]) => Some("curly quotes"),
            OptionKind::Secret if is_in("$(", ")") || is_in("{{", "}}") => {
                Some("the marks of a placeholder other than ${NAME}")
            }
            OptionKind::Text | OptionKind::Path if is_between(&[STRAIGHT, CURLY]) => Some("quotes"),
            // `init` of release 0.2.0 has written such prefixes, and their clusters keep them.
            OptionKind::Words if text.starts_with('[') => None,
            OptionKind::Words if self.elements(text).iter().any(|word| word.trim_matches(is_quote) != *word) => {
                Some("quotes")
            }
            OptionKind::Words if self.elements(text).iter().any(joins_words) => Some("separators other than commas"),
            OptionKind::Words
                if self.elements(text).concat().contains(|c: char| is_invisible(c) || c.is_whitespace()) =>
            {
                Some("invisible characters")
            }
            _ => None,
        }
    }

    /// Parses a value. `None`: the text is 0 and means the default.
    pub fn read<'a>(self, name: &str, text: &'a str) -> Result<Option<OptionValue<'a>>, ValueError> {
        let (number, from, to) = match self {
            Flag => {
                let flag = flag(text).ok_or_else(|| ValueError::of("is not \"true\" or \"false\""))?;
                return Ok(Some(OptionValue::Flag(flag)));
            }
            Choice(names) => {
                // Programs that read and write YAML 1.1 turn `off` into `false`.
                let meant = if flag(text) == Some(false) { "off" } else { text };
                let known = names.iter().copied().find(|name| name.eq_ignore_ascii_case(meant));
                return Ok(Some(OptionValue::Text(known.unwrap_or(text))));
            }
            Count(from, to) if name.ends_with("_seconds") => (units::seconds(text)?, from, to),
            Count(from, to) => (units::count(text)?, from, to),
            Millis(from, to) => (units::milliseconds(text)?, from, to),
            Bytes(from, to) => (units::bytes(text)?, from, to),
            _ => return Ok(Some(OptionValue::Text(text))),
        };
        match u64::try_from(number) {
            Ok(0) if from > 0 => Ok(None),
            Ok(number) if (from..=to).contains(&number) => Ok(Some(OptionValue::Number(number))),
            _ => Err(out_of_range(name, from, to)),
        }
    }
}

fn flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

fn out_of_range(name: &str, from: u64, to: u64) -> ValueError {
    match name {
        "mbuf_size" => ValueError::Whole(format!("mbuf_size: mbuf chunk size must be between {from} and {to} bytes")),
        "max_msgs" => ValueError::Whole(format!(
            "max_msgs: max allocated messages buffer must be between {from} and {to} messages"
        )),
        _ => ValueError::of(format!("must be from {from} to {to}")),
    }
}
