//! The state of a client's connection: an open transaction, watched keys, subscriptions, a refused database.
//! Owns: the effect of each command in each state, with the error texts of Redis 7.0. Knows nothing of: sockets, other
//! clients, where requests are executed. The coordinator carries out each `NextStep`.
//!
//! | state | effect |
//! |---|---|
//! | a transaction is open | Requests are kept until EXEC. A refused request aborts the transaction. |
//! | keys are watched | EXEC runs on the datastore connection that watches them. |
//! | subscribed, RESP2 | Only (un)subscribing, PING, QUIT and RESET are served. |
//! | subscribed, RESP3 | none |
//! | a subscription is not confirmed yet | Other commands wait, because the confirmation decides whether they are served. |
//! | a SELECT was refused | Nothing is executed: the requests are meant for other data. |

mod subscriptions;

use dynomite_common::token::Token;

use super::encode::{self, Version};
use super::errors;
use super::head::canonical;
use super::resp3::{self, Shape};
use crate::Database;
use crate::commands::{Flags, Routing, Stateful};
use crate::request::Request;
pub use subscriptions::Push;
use subscriptions::{Subscriptions, confirm_nothing, while_subscribed};

/// The state of one client's connection. It takes one word of memory for a client without any state.
#[derive(Debug, Default)]
pub struct ConnectionState(Option<Box<ActiveState>>);

#[derive(Debug, Default)]
struct ActiveState {
    transaction: Option<Transaction>,
    watch: Watch,
    subscriptions: Subscriptions,
    /// The last SELECT has named a database that is not served.
    is_elsewhere: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Watch {
    #[default]
    Nothing,
    /// The client's private datastore connection watches keys. It continues to do so after the watch has ended for the
    /// client. That has no effect: the next WATCH begins with UNWATCH.
    Keys,
    /// WATCH was refused, or its datastore connection was lost. The next transaction must not run without its guard.
    Lost,
    /// The keys are no longer watched. The next transaction fails as if one of them had changed.
    Broken,
}

/// How the coordinator continues with a request.
#[derive(Debug)]
pub enum NextStep {
    /// The state does not affect the request. It is served as for any client.
    Serve,
    /// All earlier requests must be answered first. Then the request is handed in again.
    Wait,
    /// The reply was written.
    Reply,
    /// The request belongs to the open transaction: call `enqueue` or `abort_transaction`.
    Enqueue,
    /// Execute the transaction and send its last reply. If `is_watched`, use the client's private datastore connection.
    Execute { transaction: Transaction, is_watched: bool },
    /// Execute the request on the client's private datastore connection, and call `begin`.
    Private,
    /// Call `select` with the result of the checks of this number.
    Select(u32),
}

/// The commands between MULTI and EXEC.
#[derive(Debug)]
pub struct Transaction {
    /// The frames of MULTI and the commands.
    frames: Vec<u8>,
    /// The conversion of each command's reply to RESP3.
    shapes: Vec<Shape>,
    /// A command was refused. EXEC will execute nothing.
    is_aborted: bool,
    /// In a cluster: the token of the first key.
    pub token: Option<Token>,
    /// Other keys have other owners.
    pub is_split: bool,
}

pub const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

impl Transaction {
    fn new() -> Transaction {
        Transaction { frames: MULTI.to_vec(), shapes: Vec::new(), is_aborted: false, token: None, is_split: false }
    }

    /// Returns the frames of MULTI and of the commands so far.
    pub fn frames(&self) -> &[u8] {
        &self.frames
    }

    /// Returns the frames from MULTI to EXEC, and the conversions of the replies.
    pub fn into_frames(self) -> (Vec<u8>, Vec<Shape>) {
        let mut frames = self.frames;
        frames.extend_from_slice(EXEC);
        (frames, self.shapes)
    }

    /// Returns the number of replies. The last one is the reply to EXEC.
    pub fn replies(&self) -> u32 {
        // A command has at least ten bytes, so the limit on bytes keeps this in range.
        self.shapes.len() as u32 + 2
    }
}

/// The state as CLIENT LIST shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateSummary {
    pub channels: u32,
    pub patterns: u32,
    pub shard_channels: u32,
    /// Commands of the open transaction, and their bytes.
    pub queued: Option<u32>,
    pub queued_bytes: usize,
    pub is_watching: bool,
}

impl StateSummary {
    pub fn is_subscribed(&self) -> bool {
        self.channels + self.patterns + self.shard_channels > 0
    }
}

const WATCH_LOST: &str = "EXECABORT Transaction discarded because of: WATCH was refused, or its connection was lost";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const ELSEWHERE: &str =
    "ERR Dynomite: nothing is executed, the database that was selected is not served; another SELECT ends this";

impl ConnectionState {
    /// Returns true if there is no state. Then only requests with `Routing::Stateful` need `step`.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Returns true if the only state is an open transaction or watched keys, which the next EXEC ends.
    pub fn ends_with_exec(&self) -> bool {
        self.0.as_ref().is_some_and(|begun| !begun.is_elsewhere && !begun.subscriptions.are_begun())
    }

    /// Decides how to continue with a request. `is_quiet`: all earlier requests are answered. Errors and other direct
    /// answers are written to `reply`.
    pub fn step(&mut self, request: &Request<'_>, version: Version, is_quiet: bool, reply: &mut Vec<u8>) -> NextStep {
        let stateful = match request.command.routing {
            Routing::Stateful(stateful) => Some(stateful),
            _ => None,
        };
        let step = self.decide(request, stateful, version, is_quiet, reply);
        self.tidy();
        step
    }

    fn decide(
        &mut self,
        request: &Request<'_>,
        stateful: Option<Stateful>,
        version: Version,
        is_quiet: bool,
        reply: &mut Vec<u8>,
    ) -> NextStep {
        let begun = self.0.get_or_insert_default();
        let is_subscribing = matches!(stateful, Some(Stateful::Subscribe(_) | Stateful::Unsubscribe(_)));
        if begun.subscriptions.has_unconfirmed() && !is_subscribing {
            return NextStep::Wait;
        }
        if version == Version::Resp2 && begun.subscriptions.is_any() && !is_subscribing {
            // Redis ends the watch when it refuses an EXEC, whatever the reason.
            if stateful == Some(Stateful::Exec) {
                begun.end_transaction();
            }
            return while_subscribed(request, reply);
        }
        if let Some(transaction) = &begun.transaction {
            return match stateful {
                Some(Stateful::Multi) => say("ERR MULTI calls can not be nested", reply),
                Some(Stateful::Watch) => say("ERR WATCH inside MULTI is not allowed", reply),
                Some(Stateful::Exec) if transaction.is_aborted => begun.abort(ABORTED, reply),
                Some(Stateful::Exec) if begun.watch == Watch::Lost => begun.abort(WATCH_LOST, reply),
                Some(Stateful::Exec) if begun.watch == Watch::Broken => {
                    begun.end_transaction();
                    reply.extend_from_slice(if version == Version::Resp3 { b"_\r\n" } else { b"*-1\r\n" });
                    NextStep::Reply
                }
                Some(Stateful::Exec) if begun.watch == Watch::Keys && !is_quiet => NextStep::Wait,
                Some(Stateful::Exec) => begun.execute(),
                Some(Stateful::Discard) => {
                    begun.end_transaction();
                    ok(reply)
                }
                _ if request.command.has(Flags::ENDS_SESSION) => NextStep::Serve,
                _ => NextStep::Enqueue,
            };
        }
        match stateful {
            Some(Stateful::Select) => match request.argument(1).and_then(canonical).map(i32::try_from) {
                Some(Ok(number @ 0..)) => NextStep::Select(number as u32),
                Some(_) => say("ERR DB index is out of range", reply),
                None => say("ERR value is not an integer or out of range", reply),
            },
            Some(Stateful::Multi) => {
                begun.transaction = Some(Transaction::new());
                ok(reply)
            }
            Some(Stateful::Exec) => say("ERR EXEC without MULTI", reply),
            Some(Stateful::Discard) => say("ERR DISCARD without MULTI", reply),
            Some(Stateful::Unwatch) => {
                begun.watch = Watch::Nothing;
                ok(reply)
            }
            Some(Stateful::Unsubscribe(_)) if !begun.subscriptions.are_begun() => {
                confirm_nothing(request, version, reply);
                NextStep::Reply
            }
            _ if begun.is_elsewhere && request.command.routing != Routing::Node && !is_subscribing => {
                say(ELSEWHERE, reply)
            }
            None => NextStep::Serve,
            // A request on the private connection must not overtake requests on the shared one.
            Some(_) if !is_quiet && !begun.subscriptions.has_unconfirmed() => NextStep::Wait,
            Some(_) => NextStep::Private,
        }
    }

    /// Records that a request for which `step` returned `Private` is sent.
    pub fn begin(&mut self, request: &Request<'_>) {
        let begun = self.0.get_or_insert_default();
        let names = (request.args > 1).then_some(request.args - 1);
        match request.command.routing {
            // After one refused WATCH the transaction lacks a guard, whatever the others do.
            Routing::Stateful(Stateful::Watch) if begun.watch == Watch::Nothing => begun.watch = Watch::Keys,
            Routing::Stateful(Stateful::Subscribe(topic) | Stateful::Unsubscribe(topic)) => {
                begun.subscriptions.begin(topic, names);
            }
            _ => {}
        }
        self.tidy();
    }

    /// Records whether SELECT has succeeded. A client that pipelines its requests means the next ones for that database.
    pub fn select(&mut self, is_served: bool) {
        self.0.get_or_insert_default().is_elsewhere = !is_served;
        self.tidy();
    }

    /// Returns true if the next WATCH begins a new set of watched keys.
    pub fn is_first_watch(&self) -> bool {
        self.0.as_ref().is_none_or(|begun| begun.watch != Watch::Keys)
    }

    /// Lets the next transaction fail without an error, if keys are watched.
    pub fn break_watch(&mut self) {
        if let Some(begun) = self.0.as_mut().filter(|begun| begun.watch == Watch::Keys) {
            begun.watch = Watch::Broken;
        }
    }

    /// Records that WATCH was refused.
    pub fn lose_watch(&mut self) {
        self.0.get_or_insert_default().watch = Watch::Lost;
    }

    /// Keeps a request for EXEC and writes `+QUEUED`. The caller limits the size of the transaction.
    pub fn enqueue(&mut self, request: &Request<'_>, reply: &mut Vec<u8>) {
        if let Some(transaction) = self.transaction_mut().filter(|transaction| !transaction.is_aborted) {
            transaction.frames.extend_from_slice(request.frame);
            transaction.shapes.push(resp3::shape_of(request));
        }
        encode::status("QUEUED", reply);
    }

    pub fn transaction_mut(&mut self) -> Option<&mut Transaction> {
        self.0.as_mut()?.transaction.as_mut()
    }

    /// Aborts the open transaction, if there is one, because a request was refused.
    pub fn abort_transaction(&mut self) {
        if let Some(transaction) = self.0.as_mut().and_then(|begun| begun.transaction.as_mut()) {
            *transaction = Transaction { frames: Vec::new(), is_aborted: true, ..Transaction::new() };
        }
    }

    /// Returns the reason if a command cannot be part of a transaction.
    pub fn unfit_for_transaction(&self, request: &Request<'_>, selected: Database) -> Option<String> {
        let command = request.command;
        let is_about_client = match command.routing {
            // The datastore gives the same answers to these.
            Routing::Node => {
                !command.has(Flags::STATELESS) && command.name != "acl whoami" && !command.name.starts_with("command")
            }
            Routing::Stateful(stateful) => matches!(stateful, Stateful::Subscribe(_) | Stateful::Unsubscribe(_)),
            _ => false,
        };
        if is_about_client {
            return Some(format!("Dynomite: '{}' is not served between MULTI and EXEC", command.full_name()));
        }
        let is_select = command.routing == Routing::Stateful(Stateful::Select);
        let is_other = |number: i64| (0..=i32::MAX.into()).contains(&number) && number != i64::from(selected.number());
        if is_select && request.argument(1).and_then(canonical).is_some_and(is_other) {
            return Some("Dynomite: a transaction has one database; send SELECT before MULTI".to_owned());
        }
        let is_elsewhere = self.0.as_ref().is_some_and(|begun| begun.is_elsewhere);
        is_elsewhere.then(|| ELSEWHERE.trim_start_matches("ERR ").to_owned())
    }

    /// Records that the decoder refused a request with this error.
    pub fn on_refused(&mut self, error: &[u8]) {
        match &mut self.0 {
            Some(begun) if error.starts_with(errors::EXEC_REFUSED) => {
                begun.end_transaction();
                self.tidy();
            }
            _ => self.abort_transaction(),
        }
    }

    /// Returns true if the private datastore connection holds state of the client.
    pub fn needs_private_connection(&self) -> bool {
        self.0.as_ref().is_some_and(|begun| begun.watch == Watch::Keys) || self.has_subscriptions()
    }

    /// Returns true if the client has a subscription, confirmed or not.
    pub fn has_subscriptions(&self) -> bool {
        self.0.as_ref().is_some_and(|begun| begun.subscriptions.are_begun())
    }

    /// Handles a frame that arrived on the private datastore connection and is not a reply.
    pub fn on_push(&mut self, frame: &[u8]) -> Push {
        let Some(begun) = &mut self.0 else { return Push::More };
        let push = begun.subscriptions.on_push(frame);
        self.tidy();
        push
    }

    /// Handles the loss of the private datastore connection. Returns true if confirmed subscriptions are lost.
    pub fn on_private_lost(&mut self) -> bool {
        let Some(begun) = &mut self.0 else { return false };
        let subscriptions = std::mem::take(&mut begun.subscriptions);
        if begun.watch == Watch::Keys {
            begun.watch = Watch::Lost;
        }
        self.tidy();
        subscriptions.is_any()
    }

    pub fn summary(&self) -> StateSummary {
        let Some(begun) = &self.0 else { return StateSummary::default() };
        let [channels, patterns, shard_channels] = begun.subscriptions.counts();
        let queued = begun.transaction.as_ref().map(|transaction| transaction.shapes.len() as u32);
        let queued_bytes = begun.transaction.as_ref().map_or(0, |open| open.frames.len().saturating_sub(MULTI.len()));
        let is_watching = begun.watch != Watch::Nothing;
        StateSummary { channels, patterns, shard_channels, queued, queued_bytes, is_watching }
    }

    /// Frees the state if nothing is left of it.
    fn tidy(&mut self) {
        if let Some(begun) = &self.0
            && begun.transaction.is_none()
            && begun.watch == Watch::Nothing
            && !begun.subscriptions.are_begun()
            && !begun.is_elsewhere
        {
            self.0 = None;
        }
    }
}

impl ActiveState {
    fn end_transaction(&mut self) -> Option<Transaction> {
        self.watch = Watch::Nothing;
        self.transaction.take()
    }

    fn abort(&mut self, error: &str, reply: &mut Vec<u8>) -> NextStep {
        self.end_transaction();
        say(error, reply)
    }

    fn execute(&mut self) -> NextStep {
        let is_watched = self.watch == Watch::Keys;
        match self.end_transaction() {
            Some(transaction) => NextStep::Execute { transaction, is_watched },
            None => NextStep::Serve,
        }
    }
}

fn ok(reply: &mut Vec<u8>) -> NextStep {
    encode::status("OK", reply);
    NextStep::Reply
}

fn say(error: &str, reply: &mut Vec<u8>) -> NextStep {
    encode::error(error, reply);
    NextStep::Reply
}

#[cfg(test)]
mod tests;
