//! Requests while the node replicates by log. The log's writer executes every write, and every read that one datastore cannot answer alone.
//! Owns: which requests those are, and their order relative to the others of their client.
//!
//! A read at `dc_one` goes straight to a datastore, unless its client has a call in progress. Then it follows that call through the
//! writer. A request that must take the other way than its predecessors waits for their replies.

mod barriers;
pub(crate) mod deferred_messages;
mod own_writes;
pub(crate) mod probes;
pub(crate) mod scripts;
mod transactions;
mod waits;

use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_log::call::{Call, Guard, LastWrite, Level, Submission};
use dynomite_protocol::resp::element_cursor::ElementCursor;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::{
    Across, Database, Flags, Keys, Kind, Merge, Protocol, Request, Routing, ScriptUse, Stateful, split,
};
use dynomite_ring::{ConsistencyLevel, Shards, Token, TokenSet};
use dynomite_state::{DatastoreFault, KeyWait, Phase};

use crate::coordinator::Coordinator;
use crate::coordinator::classify::Route;
use crate::coordinator::clients::{ClientState, Requester, client_mut, transform_of};
use crate::coordinator::dispatch::lanes::Run;
use crate::coordinator::dispatch::shared_calls::may_share;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::scripts::without_writes;
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, request_of};
use crate::coordinator::split::fragments::Join;
use crate::coordinator::split::turns::Turns;

pub(crate) const NOT_FROM_PEERS: &str = "Dynomite: this node has the log, and the sender does not";

/// The state of a client that concerns the log.
#[derive(Default)]
pub(crate) struct LoggedClient {
    /// Its requests that the writer has not answered.
    pub outstanding: usize,
    pub messages: deferred_messages::GroupState,
    /// The `Coordinator::lanes_of` of those requests.
    lanes: u64,
    /// It waits in the writer, for an element or for replicas.
    pub wait: Option<Box<KeyWait>>,
    /// Its last write in each shard, for WAIT.
    last_writes: Vec<LastWrite>,
    /// The same for its writes at `dc_one`.
    plain_writes: Vec<LastWrite>,
    /// The other nodes were asked for the scripts of its next request.
    has_sought: bool,
    pub guards: Vec<Guard>,
    /// This node's datastore may lack one of its acknowledged writes.
    pub is_unapplied: bool,
    /// It waits for keys of several shards.
    pub(super) turns: Option<Box<Turns>>,
}

/// A call that has no ticket yet, and the id of its client.
pub(crate) struct Prepared {
    id: u64,
    run: Run,
}

fn level_of(level: ConsistencyLevel, kind: Kind) -> Level {
    match level {
        ConsistencyLevel::DcOne => Level::One,
        ConsistencyLevel::DcEachSafeQuorum if kind == Kind::Write => Level::Everywhere,
        _ => Level::Quorum,
    }
}

impl ClientState {
    pub(super) fn has_one_log_level(&self) -> bool {
        level_of(self.levels.read, Kind::Read) == level_of(self.levels.write, Kind::Write)
            && !self.levels.has_prefixes()
    }
}

/// Returns a run without requests.
fn new_run(client: ClientId, tokens: &TokenSet, level: Level, timeout: Duration, now: Moment) -> Run {
    let far = if level == Level::Everywhere { 5000 } else { 0 };
    let call = Call { level, timeout: u32::try_from(timeout.as_millis() + far).unwrap_or(u32::MAX), ..Call::default() };
    Run {
        call,
        tokens: tokens.clone(),
        frames: Vec::new(),
        tickets: Vec::new(),
        client,
        started: now,
        timed_from: now,
        follows_success: false,
        is_closed: false,
        may_push: false,
        has_messages: false,
        costly: 0,
        may_share: false,
        lane: (0, 0),
    }
}

/// Returns true for a write that a peer must not ask for, because it would pass the log by.
pub(crate) fn changes_data(request: &Request<'_>) -> bool {
    let command = request.command;
    command.kind == Kind::Write
        && (command.keys != Keys::None || command.has(Flags::WRITES_ALL_KEYS) || command.has(Flags::CHANGES_FUNCTIONS))
}

/// Returns true for a read that shows when consumers have polled. A poll that finds nothing leaves no entry, so only the leader knows.
fn shows_polls(request: &Request<'_>) -> bool {
    request.command.routing == Routing::OwnRack
        && (request.command.name == "xinfo consumers" || request.command.name == "xinfo stream" && request.args > 3)
}

/// Returns true for a later step of HSCAN, SSCAN or ZSCAN that needs no leader.
fn continues_scan_at_one_replica(state: &ClientState, request: &Request<'_>) -> bool {
    ElementCursor::read(request).and_then(ElementCursor::replica).is_some()
        && state.levels.of(request) == ConsistencyLevel::DcOne
        && state.watched_token().is_none()
}

/// Returns true if EXEC must wait for requests that have gone straight to a datastore, or into other lanes.
pub(crate) fn exec_waits(state: &ClientState, request: &Request<'_>, epoch: u64) -> bool {
    request.command.routing == Routing::Stateful(Stateful::Exec)
        && (state.logged.outstanding == 0 || state.logged.lanes != epoch)
        && !state.reply_queue.is_empty()
}

impl Coordinator {
    #[inline]
    pub(super) fn shards(&self) -> &Shards {
        self.shards.get_or_init(|| Shards::of(&self.topology))
    }

    #[inline]
    pub(super) fn shard_of(&self, key: &[u8]) -> u32 {
        let shards = self.shards();
        if shards.count() == 1 { 0 } else { shards.of_token(self.token(key)) }
    }

    /// Returns true for a write that goes to all shards in one call.
    #[inline]
    fn is_for_all_shards(&self, request: &Request<'_>) -> bool {
        let command = request.command;
        request.key.is_none() && command.kind == Kind::Write && !command.runs_script() && self.shards().count() > 1
    }

    /// Two requests keep their order without a wait only if this number is equal. Each ring has other lanes, and the calls for all
    /// shards have one of their own.
    #[inline]
    fn lanes_of(&self, request: &Request<'_>) -> u64 {
        if self.is_for_all_shards(request) { u64::MAX } else { self.topology.epoch() }
    }

    /// Returns true for a plain read of a key that this node does not own. Its sender has another ring, and the key may be deleted here.
    pub(crate) fn is_misdirected(&self, request: &Request<'_>) -> bool {
        let is_read = request.command.kind == Kind::Read && !request.command.runs_script() && self.has_log();
        let is_foreign = |key: &[u8]| !self.shards().is_own(self.shards().of_token(self.token(key)));
        is_read && request.key.is_some() && self.shards().count() > 1 && request.keys().any(is_foreign)
    }

    /// Returns the route of a request that the log concerns. `None`: it takes the same way as without the log.
    #[inline]
    pub(crate) fn classify_logged(&self, state: &ClientState, request: &Request<'_>) -> Option<Route> {
        let command = request.command;
        let is_logged = match command.routing {
            Routing::Node | Routing::Operator | Routing::Refused(_) => return None,
            Routing::AllNodes if state.defers_message(request) => return Some(Route::DeferredMessage),
            // The writer would execute the step at this node's replica, whichever one the cursor names.
            Routing::OwnRack if continues_scan_at_one_replica(state, request) => false,
            Routing::Normal | Routing::OwnRack => {
                command.kind == Kind::Write
                    || state.logged.outstanding > 0
                    || state.levels.of(request) != ConsistencyLevel::DcOne
                    || command.runs_script()
                    // A module's read may wait, and would hold up a shared connection. The writer's transaction forbids that.
                    || command.has(Flags::LEARNED)
                    || shows_polls(request)
                    || request.protocol == Protocol::Memcache && dynomite_log::needs_leader(request)
                    || state.watched_token().is_some()
                    || state.session.tracking().is_some()
                    || self.control.datastore.has(DatastoreFault::Log)
            }
            _ => changes_data(request) || command.across == Across::Flags || command.name == "function list",
        };
        match (is_logged && state.requester == Requester::Client, state.logged.outstanding) {
            (true, 0) if !state.reply_queue.is_empty() => Some(Route::AfterReplies),
            (true, 1..) if state.logged.lanes != self.lanes_of(request) => Some(Route::AfterReplies),
            (true, _) => Some(Route::Logged),
            // The leader must have forgotten its scripts before the client's next one.
            (false, 0) => (command.script == ScriptUse::Flush).then_some(Route::EveryNode),
            (false, _) => Some(Route::AfterReplies),
        }
    }

    pub(crate) fn on_logged(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (command, shards) = (request.command, self.shards());
        let shard_of = |key: &[u8]| self.shard_of(key);
        let shard = request.key.map_or_else(|| shards.first_own(), shard_of);
        if request.key.is_some() && request.has_many_keys() && request.keys().any(|key| shard_of(key) != shard) {
            if !split::is_splittable(command) {
                self.stats.bump(Stat::client_refused_commands);
                self.refuse(client, request, &self.unsplittable(request), effects);
                return;
            }
            let split = split::split(request, shard_of);
            self.stats.bump(Stat::split_requests);
            self.stats.add(Stat::fragments, split.fragments.len() as u64);
            let parts: Vec<_> = split.fragments.iter().map(|fragment| (fragment.group, fragment.request())).collect();
            return self.log_parts(client, request, split.merge, &parts, now);
        }
        if command.across == Across::Flags {
            return self.answer_script_exists(client, request, effects);
        }
        if request.key.is_none() && shards.count() > 1 && command.kind == Kind::Write && command.runs_script() {
            // The owners of the keys that it would write are unknown.
            let frame = without_writes(request);
            self.remember_script(request);
            return request_of(&frame).into_iter().for_each(|request| self.on_logged(client, &request, now, effects));
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let reply_to = ReplyTo::Client(state.reply_queue.take(client));
        // The datastore gives these replies in RESP3 itself.
        let is_whole = command.has_own_types() && state.session.version() == Version::Resp3;
        let transform = if is_whole { ReplyTransform::AsIs } else { transform_of(request, &state.session) };
        if state.session.tracking().is_some() && self.log_with_probes(client, request, (reply_to, transform), now) {
            return;
        }
        let ticket = self.open_logged(reply_to, transform, Work::Logged, now);
        self.log_request(client, shard, request, ticket, now);
    }

    fn log_parts(
        &mut self,
        client: ClientId,
        whole: &Request<'_>,
        merge: Merge,
        parts: &[(u32, Request<'_>)],
        now: Moment,
    ) {
        let Some(parent) = self.open_fragments(client, whole, Join::Merge(merge), parts.len(), now) else { return };
        for ((shard, request), number) in parts.iter().zip(0..) {
            let ticket =
                self.open_logged(ReplyTo::Fragment { parent, number }, ReplyTransform::AsIs, Work::Logged, now);
            self.log_request(client, *shard, request, ticket, now);
        }
    }

    /// The writer answers every call in time, so the ticket has no deadline.
    fn open_logged(&mut self, reply_to: ReplyTo, transform: ReplyTransform, work: Work, now: Moment) -> Ticket {
        let entry = RequestState { reply_to, transform, kind: Kind::Read, started: now, work };
        self.flight.open(entry, NO_DEADLINE, now, &mut self.clients)
    }

    /// Without a token it returns those of one of this node's shards.
    fn tokens_of_shard(&self, token: Option<Token>) -> TokenSet {
        let shards = self.shards();
        shards.tokens(token.map_or_else(|| shards.first_own(), |token| shards.of_token(token))).clone()
    }

    #[inline]
    fn log_request(&mut self, client: ClientId, shard: u32, request: &Request<'_>, ticket: Ticket, now: Moment) {
        let (command, kind) = (request.command, request.command.kind);
        let text = command.runs_script().then(|| self.script_text(request)).flatten();
        let needs_leader = dynomite_log::needs_leader(request) && !(command.runs_script() && self.only_reads(request));
        let (lanes, is_contested) = (self.lanes_of(request), self.pops_waited_key(request));
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        (state.logged.outstanding, state.logged.lanes) = (state.logged.outstanding + 1, lanes);
        let (level, id) = (level_of(state.levels.of(request), kind), state.session.id());
        let (database, is_cached) = (state.session.database().number(), state.session.tracking().is_some());
        let reads_by_leader =
            state.levels.read != ConsistencyLevel::DcOne && !state.levels.has_prefixes() && !is_cached;
        let (is_resp3, is_watching) = (state.session.version() == Version::Resp3, state.watched_token().is_some());
        let (shards, timeout) = (self.shards.get_or_init(|| Shards::of(&self.topology)), self.datastore_timeout());
        let all = (lanes == u64::MAX).then(TokenSet::all);
        let tokens = all.as_ref().unwrap_or_else(|| shards.tokens(shard));
        // The log may have to delete the items of a shard one by one, and does that only for a call with nothing else.
        let is_alone = command.has(Flags::WRITES_ALL_KEYS) && request.protocol == Protocol::Memcache;
        let joins = |Run { call, may_push, .. }: &Run| {
            call.database == database
                && !is_alone
                && (call.level == level || kind == Kind::Read && call.level > level)
                && !(is_contested && *may_push)
        };
        let run = self.lanes.run_for((id, tokens.id()), joins, || new_run(client, tokens, level, timeout, now));
        run.may_share = (run.may_share || run.tickets.is_empty()) && may_share(request) && !is_watching && !is_cached;
        run.costly += usize::from(dynomite_log::is_costly(request));
        run.call.has_flush |= command.has(Flags::WRITES_ALL_KEYS);
        run.frames.extend_from_slice(request.frame);
        run.tickets.push(ticket);
        run.call.has_writes |= kind == Kind::Write;
        run.may_push |= kind == Kind::Write && !is_contested;
        run.call.needs_leader |= needs_leader || is_watching || shows_polls(request);
        run.call.is_cached |= is_cached;
        run.call.has_scripts |= command.runs_script();
        (run.call.is_resp3, run.call.database, run.call.reads_by_leader) = (is_resp3, database, reads_by_leader);
        run.call.scripts.extend(text);
        // A function must not run before its library has the recorder.
        run.is_closed = command.has(Flags::CHANGES_FUNCTIONS) || is_alone;
    }

    /// Adds simple requests of one level to one call.
    pub(super) fn log_series<'a>(
        &mut self,
        client: ClientId,
        shard: u32,
        mut requests: impl Iterator<Item = &'a Request<'a>> + Clone,
        ticket: Ticket,
        now: Moment,
    ) {
        requests.next().into_iter().for_each(|first| self.log_request(client, shard, first, ticket, now));
        let (Some(run), Some(state)) = (self.lanes.newest(), client_mut(&mut self.clients, client)) else { return };
        let (count, bytes) =
            requests.clone().fold((0, 0), |(count, bytes), request| (count + 1, bytes + request.frame.len()));
        state.logged.outstanding += count;
        run.tickets.extend(std::iter::repeat_n(ticket, count));
        run.frames.reserve(bytes);
        for request in requests {
            run.frames.extend_from_slice(request.frame);
            run.call.has_writes |= request.command.kind == Kind::Write;
            run.may_push |= request.command.kind == Kind::Write;
            run.may_share &= may_share(request);
            run.costly += usize::from(dynomite_log::is_costly(request));
            run.call.needs_leader |= dynomite_log::needs_leader(request);
        }
    }

    /// Returns a call of one request or transaction that the leader executes at the client's level for writes.
    fn run_alone(&mut self, client: ClientId, token: Option<Token>, frames: Vec<u8>) -> Option<Prepared> {
        let (tokens, timeout) = (self.tokens_of_shard(token), self.datastore_timeout());
        let state = client_mut(&mut self.clients, client)?;
        let level = level_of(state.levels.write, Kind::Write);
        let mut run = Run { frames, is_closed: true, ..new_run(client, &tokens, level, timeout, Moment(0)) };
        (run.call.needs_leader, run.call.database) = (true, state.session.database().number());
        run.call.is_cached = state.session.tracking().is_some();
        Some(Prepared { id: state.session.id(), run })
    }

    /// Passes a call to the writer, even if its client has disconnected since.
    pub(in crate::coordinator) fn submit(
        &mut self,
        Prepared { id, run }: Prepared,
        (reply_to, work, transform): (ReplyTo, Work, ReplyTransform),
        now: Moment,
    ) {
        if let Some(state) = client_mut(&mut self.clients, run.client).filter(|state| state.session.id() == id) {
            (state.logged.outstanding, state.logged.lanes) = (state.logged.outstanding + 1, self.topology.epoch());
        }
        let tickets = vec![self.open_logged(reply_to, transform, work, now)];
        self.lanes.append((id, run.tokens.id()), Run { tickets, started: now, timed_from: now, ..run });
    }

    /// Returns true if these keys are in several shards.
    pub(crate) fn are_in_several_shards(&self, tokens: impl IntoIterator<Item = Token>) -> bool {
        let mut shards = tokens.into_iter().map(|token| self.shards().of_token(token));
        let first = shards.next();
        shards.any(|shard| Some(shard) != first)
    }

    /// Executes a write for no client.
    pub(crate) fn log_unasked(&mut self, request: &Request<'_>, database: Database, level: Level, now: Moment) {
        let (tokens, frames) = (self.tokens_of_shard(request.key.map(|key| self.token(key))), request.frame.to_vec());
        let mut new =
            Run { frames, is_closed: true, ..new_run(ClientId(0), &tokens, level, self.datastore_timeout(), now) };
        (new.call.has_writes, new.call.needs_leader, new.call.database) = (true, true, database.number());
        new.tickets.push(self.open_logged(ReplyTo::Nobody, ReplyTransform::AsIs, Work::Logged, now));
        self.lanes.run_for((u64::MAX, tokens.id()), |_| false, || new);
    }

    pub(crate) fn reads_by_leader(&self, state: &ClientState) -> bool {
        self.has_log() && state.levels.read != ConsistencyLevel::DcOne
    }

    pub(crate) fn blocks_at_quorum(&self, client: ClientId) -> bool {
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        self.is_blocked(client) && state.is_some_and(|state| self.reads_by_leader(state))
    }

    pub(crate) fn write_level_for_log(&self, client: ClientId) -> Level {
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        state.map_or(Level::One, |state| level_of(state.levels.write, Kind::Write))
    }

    /// Returns what the writer must get at the end of this wake-up.
    #[inline]
    pub fn take_submissions(&mut self, worker: u32, now: Moment) -> Option<Vec<Submission>> {
        let logs = Some(self.control.replication.mode.logs()).filter(|logs| *logs > 0)?;
        let name_writes = |run: &Run, call: &mut Call| {
            let state = self.clients.get(run.client.0 as usize).and_then(Option::as_ref);
            if let Some(state) = state.filter(|state| state.session.id() == run.session()) {
                state.logged.name_writes(run, call);
            }
        };
        let submissions = if self.lanes.has_submissions() {
            self.lanes.take_submissions(worker, name_writes, now)
        } else {
            Vec::new()
        };
        if self.logs_left < logs && matches!(self.control.replication.mode.phase(), Phase::Ending | Phase::Plain) {
            self.leave_log(logs);
        }
        Some(submissions).filter(|submissions| !submissions.is_empty())
    }

    /// A provisional log ends, and the fence keeps new requests from it.
    #[cold]
    fn leave_log(&mut self, logs: u64) {
        // The writer's table of watched keys ends with it.
        self.break_watches();
        for state in self.clients.iter_mut().flatten() {
            (state.logged.last_writes, state.logged.plain_writes) = Default::default();
        }
        if self.lanes.is_idle() {
            self.logs_left = logs;
            self.control.replication.mode.count_idle_worker();
        }
    }

    /// Another node has sent a write past the log. Returns true if the write must be refused.
    #[cold]
    pub(crate) fn on_plain_write(&self, now: Moment) -> bool {
        let mode = &self.control.replication.mode;
        mode.object(|| "another node has sent a plain write".to_owned(), now);
        mode.keeps_log()
    }
}
