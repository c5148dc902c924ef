//! Finds the commands that this node uses and that its datastore denies (ACL) or does not know (`rename-command`).
//! Owns: the list of those commands.
//!
//! Each command is queued in a transaction that is then discarded. Redis checks names and permissions when it queues a command, so
//! nothing is executed.

use std::io;

use dynomite_state::{MissingCommands, ReplicationState};

use crate::conversation::Conversation;

/// Commands that the node needs to notice a restart, and to compare and copy keys.
const REQUIRED: &[&str] = &[
    "PING",
    "INFO",
    "DBSIZE",
    "SCAN 0",
    "EXISTS k",
    "DUMP k",
    "RESTORE k 0 v",
    "PTTL k",
    "DEL k",
    "UNLINK k",
    "EVAL s 0",
    "TYPE k",
];

/// Commands of single features, with their names in an ACL.
const OPTIONAL: &[(&str, &str)] = &[
    ("CONFIG|GET", "CONFIG GET k"),
    ("FUNCTION|DUMP", "FUNCTION DUMP"),
    ("FUNCTION|RESTORE", "FUNCTION RESTORE v"),
    ("CLIENT|ID", "CLIENT ID"),
    ("CLIENT|TRACKING", "CLIENT TRACKING OFF"),
    ("TIME", "TIME"),
];

/// Tries all commands, stores the missing ones in `shared`, and logs them if they have changed.
pub fn check(datastore: &mut Conversation, shared: &ReplicationState, has_replicas: bool) -> io::Result<()> {
    let mut missing = find_missing(datastore)?;
    if !has_replicas {
        // Only a change of the ring copies keys then.
        missing.optional.splice(..0, missing.required.drain(..));
    }
    if missing == shared.datastore.missing_commands() {
        return Ok(());
    }
    if !missing.required.is_empty() {
        tracing::error!(
            "the datastore denies {}: this node cannot keep its replica complete, and is not ready until datastore_user may run them",
            missing.required.join(", ")
        );
    }
    if !missing.optional.is_empty() {
        tracing::warn!("the datastore denies {}: features that use them do not work", missing.optional.join(", "));
    }
    if missing == MissingCommands::default() {
        tracing::info!("the datastore allows every command that this node uses");
    }
    shared.datastore.set_missing_commands(missing);
    Ok(())
}

fn find_missing(datastore: &mut Conversation) -> io::Result<MissingCommands> {
    let name = |line: &'static str| line.split(' ').next().unwrap_or(line);
    let mut is_missing = |line: &str| -> io::Result<bool> {
        datastore.send(&line.split(' ').collect::<Vec<_>>())?;
        let reply = datastore.receive_frame()?;
        let is_missing = is_denial(&reply);
        match line == "MULTI" && !is_missing && reply != b"+OK\r\n" {
            true => Err(io::Error::other(String::from_utf8_lossy(&reply).into_owned())),
            false => Ok(is_missing),
        }
    };
    let mut missing = MissingCommands::default();
    if is_missing("MULTI")? {
        // Outside a transaction the commands would be executed, so only those without a key or an effect are tried.
        for line in ["PING", "INFO", "DBSIZE"] {
            missing.required.extend(is_missing(line)?.then_some(line));
        }
        missing.optional.push("MULTI");
        return Ok(missing);
    }
    for line in REQUIRED {
        missing.required.extend(is_missing(line)?.then(|| name(line)));
    }
    for (name, line) in OPTIONAL {
        missing.optional.extend(is_missing(line)?.then_some(*name));
    }
    missing.optional.extend(is_missing("DISCARD")?.then_some("DISCARD"));
    Ok(missing)
}

/// Returns true if the error concerns the command itself, and not its key or the state of the datastore.
pub fn is_denial(reply: &[u8]) -> bool {
    reply.starts_with(b"-") && names_denial(&String::from_utf8_lossy(reply))
}

/// The same for a text that quotes the error.
pub fn names_denial(text: &str) -> bool {
    text.contains("NOPERM") && text.contains("to run the")
        || ["ERR unknown command", "ERR unknown subcommand"].iter().any(|words| text.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_command_are_denials() {
        for (reply, expected) in [
            ("-NOPERM this user has no permissions to run the 'info' command", true),
            ("-NOPERM User dynomite has no permissions to run the 'config|get' command", true),
            ("-ERR unknown command 'INFO', with args beginning with: ", true),
            ("-NOPERM No permissions to access a key", false),
            ("-OOM command not allowed when used memory > 'maxmemory'.", false),
            ("-LOADING Redis is loading the dataset in memory", false),
            ("+QUEUED", false),
        ] {
            assert_eq!(is_denial(reply.as_bytes()), expected, "{reply}");
        }
    }
}
