//! Read repair. Requests are sent as scripts that also record when a key was written; answers carry that time; replicas
//! with an older answer are sent the newest one.
//! Owns: requests that the node sends on its own account. Knows nothing of: the scripts' text, sockets.
//! Requests enter it through the two functions of `hooks`.
//!
//! - A read returns the newest answer among those that its level needs. Later answers are compared, too. Before a
//!   replica is repaired, the newest replica is asked once more, for the key's remaining time to live.
//! - A value that was made from an earlier one (INCR) is copied only after a delay: the same command may still be on
//!   its way to the other replica, which would execute it on top of the copy. The same holds for different values with
//!   the same time. These keys are read again when every request under way has arrived or was given up.
//! - A replica may skip a write because a later write of this node arrived first. That counts as done: the later one
//!   would have overwritten it.
//! - A write that most replicas skipped, because another node's clock is ahead, is repeated with a later time. Later
//!   writes of the same key that are under way are repeated behind it, to keep their order. If one of them must not be
//!   executed twice, or was acknowledged already, the earlier write fails instead.
//! - The record of a removal is deleted once all replicas have confirmed the removal and no older write can be under way.

mod background;
mod compare;
mod hooks;
mod times;

use std::collections::{BTreeSet, VecDeque};

use dynomite_base::Moment;
use dynomite_protocol::Reply;
use dynomite_protocol::resp::repair::{self as wire, Call, Rewrite, Script};
use dynomite_ring::PeerId;
use smallvec::SmallVec;

use crate::coordinator::effects::{Ask, Dialect};
use crate::coordinator::plan::route;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::gather::{Gather, Outcome};
pub(crate) use compare::newest;
use compare::{Lagging, newest_of_all};
pub(crate) use hooks::RepairEvent;
use times::{PendingWrites, Times};

/// State of a request that is sent as a script; its `FanOut` has the rest.
pub(crate) struct Repair {
    pub rewrite: Rewrite,
    script_call: ScriptCall,
    tokens: Tokens,
    /// The time of a write at the first attempt.
    first: u64,
    tries: u8,
    /// The node reads the key again on its own account.
    is_recheck: bool,
    /// Replicas, by their numbers, that were sent the value of this time.
    repaired: SmallVec<(u8, u64), 4>,
}

/// The tokens of the request's keys. A write of several keys has one time.
type Tokens = SmallVec<u32, 2>;

/// A script call, by its digest and with its text.
struct ScriptCall {
    call: Call,
    text: Vec<u8>,
    /// Replicas, by their numbers, that do not have the script.
    unknown_to: SmallVec<u8, 4>,
}

/// Attempts for a write that replicas skip because another node's write has a later time.
const TRIES_MAX: u8 = 4;

/// A request that the node sends on its own account. No client waits for it.
pub(crate) struct BackgroundTask {
    script_call: ScriptCall,
    purpose: TaskPurpose,
    targets: SmallVec<(PeerId, Ask), 4>,
    lane: u32,
    missing: usize,
}

impl BackgroundTask {
    pub fn request(&self) -> &[u8] {
        self.script_call.call.frame()
    }
}

enum TaskPurpose {
    /// Records the time of a write, or deletes the record of a removal. A replica that misses it is found by later reads.
    RecordTimes,
    /// Writes the newest value to its targets.
    Repair,
    /// Reads the newest replica, for the replicas that are behind. If it is too early to copy the value, `recheck` runs
    /// later.
    Fetch { behind: Vec<Lagging>, recheck: Box<FanOut> },
}

/// Repairs under way at one time. Further ones are skipped; the next read finds them again.
const BACKGROUND_TASKS_MAX: usize = 4096;
/// Delayed work: records of removals to delete (beyond this limit the datastores delete them after a day), and keys to
/// read again.
const LATER_MAX: usize = 8192;

#[derive(Default)]
pub(crate) struct RepairState {
    pub known: LoadedScripts,
    times: Times,
    writing: PendingWrites,
    /// In the order in which they are due.
    later: VecDeque<(Moment, DeferredWork)>,
    /// Tokens of the keys that will be read again.
    rechecks: BTreeSet<u32>,
    background_tasks: usize,
}

/// Scripts that each datastore has. A script that has not run there yet is sent as text: a request that is refused for an
/// unknown digest would be overtaken by the requests behind it.
#[derive(Default)]
pub(crate) struct LoadedScripts {
    /// By peer number: one bit for each script.
    scripts: Vec<u16>,
}

impl LoadedScripts {
    fn has(&self, peer: PeerId, script: Script) -> bool {
        self.scripts.get(peer.0 as usize).is_some_and(|scripts| scripts & (1 << script as u8) != 0)
    }

    fn learn(&mut self, peer: PeerId, script: Script) {
        let index = peer.0 as usize;
        if self.scripts.len() <= index {
            self.scripts.resize(index + 1, 0);
        }
        self.scripts[index] |= 1 << script as u8;
    }

    /// A datastore that lacks one script has lost them all.
    fn forget(&mut self, peer: PeerId) {
        if let Some(scripts) = self.scripts.get_mut(peer.0 as usize) {
            *scripts = 0;
        }
    }
}

enum DeferredWork {
    Cleanup(BackgroundTask),
    Recheck(Box<FanOut>),
}

impl RepairState {
    pub fn wakes_at(&self) -> Option<Moment> {
        self.later.front().map(|(at, _)| *at)
    }

    fn recheck_later(&mut self, at: Moment, recheck: Box<FanOut>) {
        let Some(token) = recheck.repair.as_ref().and_then(|repair| repair.tokens.first().copied()) else { return };
        if self.later.len() < LATER_MAX && self.rechecks.insert(token) {
            self.later.push_back((at, DeferredWork::Recheck(recheck)));
        }
    }
}

impl ScriptCall {
    fn new(call: Call) -> ScriptCall {
        ScriptCall { call, text: Vec::new(), unknown_to: SmallVec::new() }
    }

    /// Returns what target `number` is sent. A peer that forwards the request gets the text: it answers for one
    /// datastore, and another one may lack the script.
    fn frame(&mut self, number: u8, peer: PeerId, dialect: Dialect, ask: Ask, known: &LoadedScripts) -> &[u8] {
        let is_known = known.has(peer, self.call.script) && !self.unknown_to.contains(&number);
        if is_known && dialect == Dialect::Native && ask == Ask::Execute {
            return self.call.frame();
        }
        if self.text.is_empty() {
            self.call.write_text(&mut self.text);
        }
        &self.text
    }

    /// Returns true if the datastore lacks the script and must be sent its text.
    fn needs_script_text(&mut self, number: u8, peer: PeerId, reply: Reply<'_>, known: &mut LoadedScripts) -> bool {
        if !reply.is_error {
            known.learn(peer, self.call.script);
            return false;
        }
        let is_new = wire::is_unknown_script(reply.frame) && !self.unknown_to.contains(&number);
        if is_new {
            known.forget(peer);
            self.unknown_to.push(number);
        }
        is_new
    }
}

impl Repair {
    pub fn frame(&mut self, number: u8, target: route::Target, dialect: Dialect, known: &LoadedScripts) -> &[u8] {
        self.script_call.frame(number, target.peer, dialect, target.ask, known)
    }

    /// Returns the script call without its text. Its keys are those of the request.
    pub fn request(&self) -> &[u8] {
        self.script_call.call.frame()
    }

    fn needs_script_text(
        &mut self,
        number: u8,
        target: route::Target,
        reply: Reply<'_>,
        known: &mut LoadedScripts,
    ) -> bool {
        // A peer that forwards the request does not answer for the datastores behind it.
        target.ask == Ask::Execute && self.script_call.needs_script_text(number, target.peer, reply, known)
    }

    /// Handles a target's reply. Returns the reply as it is counted.
    fn on_reply<'a>(
        fan: &mut FanOut,
        number: u8,
        reply: Reply<'a>,
        repair_state: &RepairState,
    ) -> (Outcome, Reply<'a>) {
        let overtaken = fan.repair.as_ref().filter(|repair| repair_state.writing.is_overtaken_at(repair, reply));
        match overtaken {
            None => (fan.gather.on_reply(number, reply), reply),
            Some(repair) if repair.rewrite.says_ok => {
                let done = Reply { frame: b"+OK\r\n", is_error: false };
                (fan.gather.on_reply(number, done), done)
            }
            Some(_) => (fan.gather.on_overtaken(number, reply), reply),
        }
    }

    /// Returns true if the write was executed.
    fn is_confirmed_by(&self, reply: &Reply<'_>) -> bool {
        !reply.is_error && self.rewrite.too_late(reply.frame).is_none()
    }

    /// Returns the newest answer to a read, among those of all datacenters; otherwise the winner.
    fn newest<'a>(&self, gather: &'a Gather, winner: Reply<'a>) -> &'a [u8] {
        match self.rewrite.is_read() && !winner.is_error {
            true => newest_of_all(gather, winner),
            false => winner.frame,
        }
    }

    /// Returns the reply as the client's own request would have got it.
    fn plain<'a>(&self, reply: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
        wire::plain(self.rewrite, reply, scratch)
    }
}

#[cfg(test)]
mod tests;
