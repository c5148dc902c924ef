//! Errors of commands. A command that returns one has changed nothing.

use std::borrow::Cow;

/// The text after the `-`, including the error code.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandError(pub Cow<'static, str>);

pub type CommandResult<T = ()> = Result<T, CommandError>;

impl CommandError {
    pub const fn of(text: &'static str) -> CommandError {
        CommandError(Cow::Borrowed(text))
    }

    pub fn text(text: String) -> CommandError {
        CommandError(Cow::Owned(text))
    }

    pub fn arity(name: &str) -> CommandError {
        CommandError::text(format!("ERR wrong number of arguments for '{name}' command"))
    }

    pub(crate) fn expire_time(name: &str) -> CommandError {
        CommandError::text(format!("ERR invalid expire time in '{name}' command"))
    }
}

pub(crate) const WRONG_TYPE: CommandError =
    CommandError::of("WRONGTYPE Operation against a key holding the wrong kind of value");
pub const SYNTAX: CommandError = CommandError::of("ERR syntax error");
pub(crate) const NOT_INTEGER: CommandError = CommandError::of("ERR value is not an integer or out of range");
pub(crate) const NOT_FLOAT: CommandError = CommandError::of("ERR value is not a valid float");
pub(crate) const NOT_POSITIVE: CommandError = CommandError::of("ERR value is out of range, must be positive");
pub const OUT_OF_RANGE: CommandError = CommandError::of("ERR value is out of range");
pub const NO_KEY: CommandError = CommandError::of("ERR no such key");
pub(crate) const OVERFLOW: CommandError = CommandError::of("ERR increment or decrement would overflow");
pub(crate) const TOO_LONG: CommandError =
    CommandError::of("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
pub const NOT_A_NUMBER: CommandError = CommandError::of("ERR increment would produce NaN or Infinity");
