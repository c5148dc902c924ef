//! Asks a datastore for the digests of keys, which `compare` compares.

use std::io;

use dynomite_protocol::Database;
use dynomite_state::Phase;

use super::catch_up::Digest;
use super::compare::command;
use crate::conversation::Conversation;
use crate::environment::Environment;

/// Asks for a digest of the first keys, as far as they are in the first database. `node`: their datastore, directly or through its node.
pub(crate) fn request_digests(
    node: &mut Conversation,
    names: &[&[u8]],
    environment: &dyn Environment,
) -> io::Result<()> {
    match Database::runs(names).next() {
        Some((Database::FIRST, keys)) => send_digest_script(node, &keys, environment),
        _ => Ok(()),
    }
}

fn send_digest_script(node: &mut Conversation, keys: &[&[u8]], environment: &dyn Environment) -> io::Result<()> {
    let (count, has_log) = (keys.len().to_string(), environment.shared().mode.phase() != Phase::Plain);
    node.send(&command(keys, &count, has_log))
}

/// Returns the digests of all keys after `request_digests`. The rest is requested in parts, if the keys are large or in other databases.
pub(crate) fn receive_digests(
    node: &mut Conversation,
    names: &[&[u8]],
    environment: &dyn Environment,
) -> io::Result<Vec<Digest>> {
    let mut all = Vec::new();
    for (at, (database, keys)) in Database::runs(names).enumerate() {
        node.within(database, |node| {
            let (mut rest, mut is_sent, mut count) = (&keys[..], at == 0 && database.is_first(), keys.len());
            while !rest.is_empty() {
                if !std::mem::take(&mut is_sent) {
                    send_digest_script(node, &rest[..rest.len().min(count)], environment)?;
                }
                let digests = node.receive_list()?;
                let left = rest.get(digests.len()..).filter(|_| !digests.is_empty());
                rest = left.ok_or_else(|| io::Error::other("the script that compares keys does not run"))?;
                count = 2 * digests.len();
                all.extend(digests);
            }
            Ok(())
        })?;
    }
    Ok(all)
}
