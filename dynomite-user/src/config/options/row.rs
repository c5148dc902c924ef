//! A row of the table of options, and how a text is parsed as a value of the row's type.

use std::time::Duration;

use crate::config::Config;
use crate::config::value::ValueError;
use OptionKind::{Bytes, Count, Flag, Millis};

pub struct OptionRow {
    pub name: &'static str,
    pub kind: OptionKind,
    pub unset: Unset,
    pub help: &'static str,
    pub put: fn(&mut Config, OptionValue<'_>) -> Result<(), ValueError>,
    /// Copies the value to the configuration of a running node. `None`: it needs a restart.
    pub live: Option<fn(&mut Config, &Config)>,
}

#[derive(Clone, Copy)]
pub enum OptionKind {
    Text,
    /// A text that is never shown.
    Secret,
    Path,
    /// `true` or `false`.
    Flag,
    /// Minimum and maximum. If 0 is below the minimum, it means the default, as in C Dynomite.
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

    /// Returns a number without its unit, and what the unit stands for.
    fn split_unit(self, text: &str) -> (&str, u64) {
        let units: &[(&str, u64)] = match self {
            Bytes(..) => &[("kb", 1 << 10), ("mb", 1 << 20), ("gb", 1 << 30)],
            Millis(..) => &[("ms", 1), ("s", 1000)],
            _ => &[],
        };
        let found = units.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)));
        found.unwrap_or((text, 1))
    }

    /// Parses a value. `None`: the text is 0 and means the default.
    pub fn read<'a>(self, name: &str, text: &'a str) -> Result<Option<OptionValue<'a>>, ValueError> {
        match self {
            Flag => match text {
                "true" | "on" => Ok(Some(OptionValue::Flag(true))),
                "false" | "off" => Ok(Some(OptionValue::Flag(false))),
                _ => Err(ValueError::of("is not \"true\" or \"false\"")),
            },
            Count(from, to) | Millis(from, to) | Bytes(from, to) => {
                let (digits, unit) = self.split_unit(text);
                if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                    return Err(ValueError::of("is not a number"));
                }
                match digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit)) {
                    Some(0) if from > 0 => Ok(None),
                    Some(number) if (from..=to).contains(&number) => Ok(Some(OptionValue::Number(number))),
                    _ => Err(out_of_range(name, from, to)),
                }
            }
            _ => Ok(Some(OptionValue::Text(text))),
        }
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
