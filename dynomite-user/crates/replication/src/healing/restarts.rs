//! Notices that the datastore was restarted: it may have lost data, and must not be a source for others before it was compared.
//!
//! A restart changes the `run_id`. At its own start a node assumes a restart if its datastore is younger than
//! `RECENT_SECONDS` and a replica's is older. If no replica is known to be complete, as after a power failure, each
//! node gets every key that any replica has.

use std::io;

use dynomite_protocol::resp::info_fields::value_of;

use crate::conversation::Conversation;
use crate::environment::Environment;

/// A datastore with a shorter uptime may have been restarted by the same event as a node or another datastore.
pub const RECENT_SECONDS: u64 = 600;

/// Returns for how many seconds a datastore has been running; the largest number if it does not say.
pub fn uptime(datastore: &mut Conversation) -> io::Result<u64> {
    Ok(uptime_in(&datastore.ask(&["INFO", "server"])?))
}

/// Returns the text that a datastore chooses at each start. `None`: it has none.
pub(crate) fn run_id(datastore: &mut Conversation) -> io::Result<Option<String>> {
    Ok(value_of(&datastore.ask(&["INFO", "server"])?, "run_id"))
}

/// Returns the uptime in a reply to INFO.
pub(crate) fn uptime_in(info: &str) -> u64 {
    value_of(info, "uptime_in_seconds").and_then(|seconds| seconds.parse().ok()).unwrap_or(u64::MAX)
}

/// Connects to this node's datastore. Fails if that was restarted since the last check: the healer must notice that first, before other
/// nodes copy from it.
pub(crate) fn checked_datastore(environment: &dyn Environment) -> io::Result<Conversation> {
    let mut datastore = environment.datastore()?;
    let found = datastore.ask(&["INFO", "server"]).ok().and_then(|info| value_of(&info, "run_id"));
    if found.is_some_and(|run_id| !environment.shared().datastore.verify_datastore(&run_id)) {
        return Err(io::Error::other("it was restarted"));
    }
    Ok(datastore)
}

/// Accepts the process that the log has written until now, so that the next one counts as a restart. Otherwise the healer
/// could only guess from uptimes. A process that has just started may be unknown to the log, too.
pub fn take_over_from_log(environment: &dyn Environment) -> io::Result<()> {
    const KNOWN_SECONDS: u64 = 3;
    let health = &environment.shared().datastore;
    let (restarts, info) = (health.restarts_so_far(), environment.datastore()?.ask(&["INFO", "server"])?);
    if let Some(run_id) = value_of(&info, "run_id").filter(|_| uptime_in(&info) >= KNOWN_SECONDS) {
        health.accept_datastore(run_id, restarts);
        health.set_datastore_replicated(super::absence::has_other_racks(environment));
    }
    Ok(())
}

#[derive(Default)]
pub struct Restarts {
    conversation: Option<Conversation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartCheck {
    Same,
    /// For the first time since this node was started.
    First,
    /// Another process than the last time.
    Restarted,
}

impl Restarts {
    /// Returns the `run_id` of the datastore, and how it compares with the one that was checked last.
    pub fn look(&mut self, environment: &dyn Environment) -> io::Result<(String, RestartCheck)> {
        let ask =
            |mut conversation: Conversation| conversation.ask(&["INFO", "server"]).map(|info| (conversation, info));
        // The old connection may be to a process that has ended.
        let (conversation, info) = match self.conversation.take().map(ask) {
            Some(Ok(answered)) => answered,
            _ => ask(environment.datastore()?)?,
        };
        self.conversation = Some(conversation);
        let run_id = value_of(&info, "run_id").ok_or(io::ErrorKind::InvalidData)?;
        let seen = match environment.shared().datastore.run_id() {
            None => RestartCheck::First,
            Some(checked) if checked == run_id => RestartCheck::Same,
            Some(_) => RestartCheck::Restarted,
        };
        Ok((run_id, seen))
    }
}
