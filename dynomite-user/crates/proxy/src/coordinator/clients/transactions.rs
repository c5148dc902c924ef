//! Transactions. The commands between MULTI and EXEC wait in the node, and are sent to the datastore in one piece.
//!
//! In a cluster one replica executes a transaction first, as it does with commands that choose something (`plain::leader`), and
//! the client gets its replies. The others get one with the same effects (`protocol::resp::transaction`). So each of them
//! executes all or nothing, and none does if the first one refuses.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::resp::resp3::Shape;
use dynomite_protocol::resp::state::Transaction;
use dynomite_protocol::resp::{results, transaction};
use dynomite_protocol::{Expect, Fault, Kind, Reply, Request, Routing, Stateful, split};
use dynomite_ring::{ConsistencyLevel, PeerId, Reach, Token, snitch, together};
use smallvec::SmallVec;

use crate::coordinator::clients::client_mut;
use crate::coordinator::clients::private::{Private, UNWATCH};
use crate::coordinator::effects::{Ask, ClientId, Effects, Outgoing};
use crate::coordinator::plain::leader::LeaderRequest;
use crate::coordinator::plan::route::{Origin, Plan, Target};
use crate::coordinator::run::deadlines::CLASS_DATASTORE;
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, fault_of, request_of, send};
use crate::coordinator::split::fragments::{Fragments, Join};
use crate::coordinator::{Admission, Coordinator};

impl Coordinator {
    /// Keeps a command between MULTI and EXEC. If the command cannot be executed, the transaction is aborted.
    pub(crate) fn enqueue(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        reply: &mut Vec<u8>,
        effects: &mut impl Effects,
    ) -> Admission {
        let is_too_long = self.transaction_bytes(client) + request.frame.len() > self.settings.transaction_bytes_max;
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let why = match request.command.routing {
            // The connection stays open, because a client may write its whole transaction before it reads this error.
            _ if is_too_long => {
                self.stats.bump(Stat::client_memory_errors);
                Some("Dynomite: the transaction is too long".to_owned())
            }
            Routing::Refused(why) => Some(format!("'{}' {why}", request.command.name)),
            Routing::Operator => {
                Some(format!("Dynomite: '{}' is not served between MULTI and EXEC", request.command.name))
            }
            _ => state.begun.unfit_for_transaction(request, state.session.database()),
        };
        // The datastore may know the selected database by another number. UNWATCH has the same reply, and no effect in a transaction.
        let selects_served = request.command.routing == Routing::Stateful(Stateful::Select)
            && request.argument(1).and_then(canonical) == Some(state.session.database().number().into());
        let substitute = if selects_served { request_of(UNWATCH) } else { None };
        let request = substitute.as_ref().unwrap_or(request);
        let why =
            why.or_else(|| if self.is_served_alone(client) { None } else { self.unfit_for_cluster(client, request) });
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        if let Some(why) = why {
            state.begun.abort_transaction();
            self.stats.bump(Stat::client_refused_commands);
            return self.refuse(client, request, &why, effects);
        }
        state.begun.enqueue(request, reply);
        self.count(request);
        self.record_deletion(client, request, true, effects);
        self.answer(client, reply, effects);
        Admission::Accepted
    }

    /// Returns the reason if a command cannot be part of the client's transaction in a cluster: all of it must be executed
    /// by the same nodes, with the same effect.
    fn unfit_for_cluster(&mut self, client: ClientId, request: &Request<'_>) -> Option<String> {
        if let Some(why) = transaction::unfit(request).or_else(|| self.unsupported_reason(client, request)) {
            return Some(why);
        }
        let keys: SmallVec<Token, 4> = request.keys().map(|key| self.token(key)).collect();
        let has_log = self.has_log();
        let state = client_mut(&mut self.clients, client)?;
        let watched = state.watched_token();
        let transaction = state.begun.transaction_mut()?;
        transaction.token = transaction.token.or(watched).or(keys.first().copied());
        let is_split = |tokens: &mut dyn Iterator<Item = Token>| together(&self.topology, tokens, Reach::All).1 > 1;
        if !is_split(&mut transaction.token.into_iter().chain(keys.iter().copied())) {
            return None;
        }
        let cannot_split = watched.is_some() && !has_log;
        if !self.settings.route.splits_transactions || cannot_split {
            let remedy = if cannot_split { "" } else { ", or split_transactions divides the transaction" };
            let mut named: Vec<Vec<u8>> = Vec::new();
            transaction::each(transaction.frames(), |earlier| named.extend(earlier.keys().map(<[u8]>::to_vec)));
            named.extend(state.logged.guards.iter().filter(|_| watched.is_some()).map(|guard| guard.key().to_vec()));
            let advice = self.advice_for(named.iter().map(Vec::as_slice).chain(request.keys()));
            return Some(format!("Dynomite: Keys of a transaction belong to different nodes; {advice}{remedy}"));
        }
        transaction.is_split = true;
        (is_split(&mut keys.into_iter()) && !split::is_splittable(request.command)).then(|| self.unsplittable(request))
    }

    /// Sends a transaction to every replica of its keys, as one request. The client gets the reply to EXEC.
    fn execute_everywhere(
        &mut self,
        client: ClientId,
        transaction: Transaction,
        is_watched: bool,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let replies = transaction.replies();
        let (frames, shapes) = transaction.into_frames();
        let frames = self.exact_transaction(frames, now, effects);
        let Some(frame) = transaction::pack(&frames, replies) else { return Admission::Accepted };
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let (at, shapes) =
            (state.watched_at, if state.session.version() == Version::Resp3 { shapes } else { Vec::new() });
        let Some(plan) = self.plan_transaction(client, &frame, effects) else { return Admission::Accepted };
        if is_watched {
            let Some(request) = request_of(&frame) else { return Admission::Accepted };
            let (frames, replies) = results::observed(&request).unwrap_or((frames, replies));
            let work = Private::Guarded { by: at, frame, shapes };
            let expect = Expect::Last { replies, version: Version::Resp2 };
            self.ask_watching(client, work, &frames, expect, now, effects);
            return Admission::Hold;
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let reply_to = ReplyTo::Client(state.reply_queue.take(client));
        self.send_transaction(client, (frame, plan), (reply_to, shapes), now, effects);
        Admission::Accepted
    }

    /// Plans what `transaction::pack` has made. `None`: the client has got an error.
    pub(crate) fn plan_transaction(
        &mut self,
        client: ClientId,
        frame: &[u8],
        effects: &mut impl Effects,
    ) -> Option<Plan> {
        let (request, level) = (request_of(frame)?, client_mut(&mut self.clients, client)?.levels.write);
        let token = request.key.map(|key| self.token(key));
        let mut plan = self.plan(&request, token, level, Origin::Client, effects);
        let is_possible = match self.awaits_fill(&request, effects) {
            true => Err(Fault::State.text().to_owned()),
            false => self.adapt(&request, &mut plan, client.0, effects),
        };
        let Err(why) = is_possible else { return Some(plan) };
        let mut error = Vec::new();
        encode::error(&format!("EXECABORT {}", why.replace(transaction::NAME, "multi")), &mut error);
        self.answer(client, &error, effects);
        None
    }

    pub(crate) fn send_transaction(
        &mut self,
        client: ClientId,
        (frame, plan): (Vec<u8>, Plan),
        (reply_to, shapes): (ReplyTo, Vec<Shape>),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (Some(request), Some(state)) = (request_of(&frame), client_mut(&mut self.clients, client)) else { return };
        let (level, work) = (state.levels.write, Work::Transaction(shapes));
        let entry = RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Write, started: now, work };
        // The requests to the replicas have deadlines.
        let ticket = self.flight.open(entry, NO_DEADLINE, now, &mut self.clients);
        if plan.targets.len() < 2 && transaction::messages(&frame).is_empty() {
            let context = self.fragment_context(Some(ticket), 0, client, level);
            return self.dispatch(&request, plan, context, now, effects);
        }
        let token = request.key.map_or(Token(0), |key| self.token(key));
        let candidates = self.begin_led(client, &request, &plan, token, effects);
        let led = self.open_led(ticket, LeaderRequest::new(frame, client, level, candidates), now);
        self.ask_leader(led, now, effects);
    }

    fn open_led(&mut self, transaction: Ticket, led: LeaderRequest, now: Moment) -> Ticket {
        let fragments = Fragments { join: Join::Led(Box::new(led)), replies: vec![Vec::new()], missing: 1 };
        let entry = RequestState {
            reply_to: ReplyTo::Fragment { parent: transaction, number: 0 },
            transform: ReplyTransform::AsIs,
            kind: Kind::Write,
            started: now,
            work: Work::Fragments(Box::new(fragments)),
        };
        self.flight.open(entry, NO_DEADLINE, now, &mut self.clients)
    }

    /// Watches keys in a cluster. The replica that executes transactions first does it, on a connection of the client's own. So of
    /// several clients of this datacenter that watch a key, one can change it.
    pub(crate) fn watch_in_cluster(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let tokens: SmallVec<Token, 4> = request.keys().map(|key| self.token(key)).collect();
        let before = client_mut(&mut self.clients, client).and_then(|state| state.watched_token());
        let (_, owners) = together(&self.topology, before.into_iter().chain(tokens.iter().copied()), Reach::All);
        let replicas = snitch::near(&self.topology, tokens[0]).filter(|peer| !self.is_c(*peer, client.0, effects));
        let replicas = replicas.map(|peer| Target::vote(peer, 0)).collect();
        let leader = self.candidates(replicas, tokens[0], effects).first().map(|target| target.peer);
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let is_first = state.begun.is_first_watch();
        let why = match leader {
            None => Some(Some(Fault::PeerNotConnected.text())),
            // Another replica leads now. The earlier keys are not watched there.
            Some(_) if owners > 1 || !is_first && leader != Some(state.watched_at) => Some(None),
            Some(leader) => {
                (state.watched_at, state.watched) = (leader, tokens[0]);
                None
            }
        };
        if let Some(why) = why {
            state.begun.lose_watch();
            self.stats.bump(Stat::client_refused_commands);
            let why = why.map_or_else(|| self.unsplittable(request), str::to_owned);
            return self.refuse(client, request, &why, effects);
        }
        state.begun.begin(request);
        // The connection may still watch the keys of an earlier transaction.
        let (frame, expect) = match is_first {
            true => ([UNWATCH, request.frame].concat(), Expect::Last { replies: 2, version: Version::Resp2 }),
            false => (request.frame.to_vec(), Expect::Resp),
        };
        self.ask_watching(client, Private::Watch, &frame, expect, now, effects);
        Admission::Hold
    }

    /// Returns the replica that watches keys for the client, if this is a read of such keys or of others that it has. EXEC succeeds if nothing has
    /// changed there, so that is what the client must see before.
    pub(crate) fn watching_replica(
        &self,
        client: ClientId,
        request: &Request<'_>,
        effects: &impl Effects,
    ) -> Option<PeerId> {
        let state = self.clients.get(client.0 as usize)?.as_ref()?;
        let watched = state.watched_token().filter(|_| request.command.kind == Kind::Read)?;
        if self.is_served_alone(client) || request.key.is_none() || !effects.is_up(state.watched_at) {
            return None;
        }
        let tokens = request.keys().map(|key| self.token(key));
        let (_, owners) = together(&self.topology, [watched].into_iter().chain(tokens), Reach::All);
        (owners == 1).then_some(state.watched_at)
    }

    /// Sends a frame to the replica that watches keys for the client. The client is not read until the reply.
    fn ask_watching(
        &mut self,
        client: ClientId,
        work: Private,
        frame: &[u8],
        expect: Expect,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let deadline = now + self.datastore_timeout();
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let position = state.reply_queue.take(client);
        let (reply_to, work) = (ReplyTo::Client(position), Work::Private(work));
        let entry = RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Write, started: now, work };
        state.phase.await_replies();
        let replica = state.watched_at;
        let ticket = self.flight.open(entry, CLASS_DATASTORE, deadline, &mut self.clients);
        let outgoing = Outgoing { leg: ticket.leg(0), frame, expect, is_write: true, has_copies: false };
        if let Err(error) = effects.to_replica(client, replica, outgoing) {
            self.on_replica_lost(client);
            self.fail(ticket, fault_of(error, replica), now, effects);
        }
    }

    /// Sends a transaction to the datastore as one frame.
    pub(crate) fn execute(
        &mut self,
        client: ClientId,
        transaction: Transaction,
        is_watched: bool,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        if transaction.is_split && !self.is_served_alone(client) {
            let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
            let guards = if is_watched { std::mem::take(&mut state.logged.guards) } else { Vec::new() };
            if is_watched {
                // Later requests would overtake the later parts.
                state.phase.await_replies();
            }
            self.execute_in_parts(client, transaction, guards, now, effects);
            return if is_watched { Admission::Hold } else { Admission::Accepted };
        }
        if self.has_log() && !self.is_served_alone(client) {
            self.log_transaction(client, transaction, is_watched, now);
            return Admission::Accepted;
        }
        if !self.is_served_alone(client) {
            return self.execute_everywhere(client, transaction, is_watched, now, effects);
        }
        let deadline = now + self.datastore_timeout();
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let version = state.session.version();
        let replies = transaction.replies();
        let expect = Expect::Last { replies, version };
        let (frames, shapes) = transaction.into_frames();
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let shapes = if version == Version::Resp3 { shapes } else { Vec::new() };
        let work = if is_watched { Work::Private(Private::Transaction(shapes)) } else { Work::Transaction(shapes) };
        let position = state.reply_queue.take(client);
        let reply_to = ReplyTo::Client(position);
        let entry = RequestState { reply_to, transform: ReplyTransform::AsIs, kind: Kind::Write, started: now, work };
        let ticket = self.flight.open(entry, CLASS_DATASTORE, deadline, &mut self.clients);
        let outgoing = Outgoing { leg: ticket.leg(0), frame: &frames, expect, is_write: true, has_copies: false };
        let sent = match is_watched {
            true => {
                client_mut(&mut self.clients, client).into_iter().for_each(|state| state.phase.await_replies());
                effects.to_private(client, version, outgoing)
            }
            false => send(&mut self.flight.local_datastore, (PeerId::SELF, Ask::Execute), client.0, outgoing, effects),
        };
        if let Err(error) = sent {
            self.fail(ticket, fault_of(error, PeerId::SELF), now, effects);
        }
        if is_watched { Admission::Hold } else { Admission::Accepted }
    }

    /// The replica that watched the keys has executed a transaction: the others are next.
    pub(crate) fn continue_elsewhere(
        &mut self,
        ticket: Ticket,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(RequestState { work, reply_to, .. }) = self.flight.tickets.get_mut(ticket) else { return };
        let Work::Private(Private::Guarded { by, frame, shapes }) = work else { return };
        let (by, frame, shapes) = (*by, std::mem::take(frame), std::mem::take(shapes));
        *work = Work::Transaction(shapes);
        // Without the client the other replicas still need it.
        let client = if let ReplyTo::Client(position) = reply_to { Some(position.client) } else { None };
        let state = client.and_then(|client| client_mut(&mut self.clients, client));
        let level = state.map_or(ConsistencyLevel::DcOne, |state| state.levels.write);
        self.flight.tickets.postpone(ticket, NO_DEADLINE, now);
        let by = SmallVec::from([Target::vote(by, 0)]);
        let led = self.open_led(
            ticket,
            LeaderRequest::new(frame, client.unwrap_or(ClientId(0)), level, by).already_sent(),
            now,
        );
        self.on_led_part(led, 0, reply, now, effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::testing::Dialogue;

    /// At every level, the replica that compares the keys must have shown them.
    #[test]
    fn reads_after_watch_are_answered_where_the_keys_are_watched() {
        for level in [ConsistencyLevel::DcOne, ConsistencyLevel::DcSafeQuorum] {
            let mut client = Dialogue::new("a/r1:2 a/r2:2 a/r3:2", level);
            assert_eq!(client.ask("watch foo"), "at 2: UNWATCH watch foo");
            assert_eq!(client.answer_last("+OK"), "=+OK");
            assert_eq!(client.ask("get foo"), "2:get foo");
            assert_eq!(client.answer_last("+1"), "=+1");
            assert_eq!(client.ask("unwatch"), "=+OK");
            assert!(client.ask("get foo").starts_with("get foo"));
        }
    }

    #[test]
    fn nothing_of_a_refused_transaction_is_executed() {
        let aborted = "=-EXECABORT Transaction discarded because of previous errors.";
        for (refused, why) in [
            ("flushall", "'flushall' is not served between MULTI and EXEC in a cluster"),
            (
                "set foo 1",
                "Keys of a transaction belong to different nodes; a hash_tag keeps them together, and so does a common \
                 prefix in the hash_prefixes of a new cluster, or split_transactions \
                 divides the transaction",
            ),
        ] {
            let why = format!("=-ERR Dynomite: {why}");
            let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295 a/r2:0", ConsistencyLevel::DcOne);
            let lines = ["MULTI", "INCR bar", refused, "INCR bar", "EXEC", "EXEC"].map(|line| client.ask(line));
            assert_eq!(lines, ["=+OK", "=+QUEUED", &why, "=+QUEUED", aborted, "=-ERR EXEC without MULTI"]);
        }
    }

    /// The client gets the replies of the first replica, when enough others have executed the same.
    #[test]
    fn a_transaction_is_executed_by_all_replicas() {
        let mut client = Dialogue::new("a/r1:0 a/r2:0 b/x:0", ConsistencyLevel::DcQuorum);
        let lines = ["MULTI", "INCR a", "GET c", "LPOP b"].map(|line| client.ask(line));
        assert_eq!(lines, ["=+OK", "=+QUEUED", "=+QUEUED", "=+QUEUED"]);
        assert_eq!(client.ask("EXEC"), "MULTI INCR a GET c LPOP b EXEC");
        let asked = client.answer(0, "*3\r\n:1\r\n$-1\r\n$1\r\nx");
        let [near, far] = asked.split(" | ").collect::<Vec<_>>()[..] else { panic!("{asked}") };
        assert!(
            near.starts_with("1:dyno_transaction 4 *1") && near.contains("LREM") && near.ends_with(" a b"),
            "{near}"
        );
        assert!(far.starts_with("2>dyno_transaction 4 *1") && !far.contains("GET"), "{far}");
        client.answer(1, "*2\r\n:7\r\n:0");
        assert!(client.recorder.client_output.ends_with(b"*3\r\n:1\r\n$-1\r\n$1\r\nx\r\n"));
        client.answer(2, "*2\r\n:1\r\n:1");
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn a_request_that_the_leader_refuses_is_executed_nowhere() {
        let mut client = Dialogue::new("a/r1:0 a/r2:0", ConsistencyLevel::DcOne);
        assert_eq!(["MULTI", "INCR a", "EXEC"].map(|line| client.ask(line))[2], "MULTI INCR a EXEC");
        let aborted = "-EXECABORT Transaction discarded because of previous errors.";
        // The next one may have more memory.
        assert!(client.answer(0, aborted).starts_with("1:dyno_transaction"));
        assert_eq!(client.answer(1, aborted), format!("={aborted}"));
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    /// The node that watches the keys executes first. The others follow only if it has.
    #[test]
    fn a_guarded_transaction_is_executed_here_first() {
        let aborted = "-EXECABORT Transaction discarded because of previous errors.";
        for (reply, is_executed) in [("*-1", false), ("*1\r\n+OK", true), (aborted, false)] {
            let mut client = Dialogue::new("a/r1:0 a/r2:0", ConsistencyLevel::DcQuorum);
            assert_eq!(client.ask("WATCH a"), "at 0: UNWATCH WATCH a");
            assert_eq!(client.answer(0, "+OK"), "=+OK");
            client.ask("MULTI");
            client.ask("SET a 1");
            assert_eq!(client.ask("EXEC"), "at 0: MULTI SET a 1 EXEC");
            assert_eq!(client.answer(1, reply).starts_with("1:dyno_transaction"), is_executed, "{reply}");
            if is_executed {
                client.answer(2, reply);
            }
            assert!(client.recorder.client_output.ends_with(format!("{reply}\r\n").as_bytes()), "{reply}");
            assert_eq!(client.coordinator.in_flight(), 0);
        }
    }

    #[test]
    fn keys_are_watched_by_their_owner() {
        let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295 a/r2:0", ConsistencyLevel::DcOne);
        assert_eq!(client.ask("WATCH foo"), "at 2: UNWATCH WATCH foo");
        client.answer(0, "+OK");
        assert_eq!(client.ask("WATCH foo"), "at 2: WATCH foo");
        client.answer(1, "+OK");
        let why = "=-ERR Dynomite: Keys of 'watch' belong to different nodes; a hash_tag keeps them together, \
                   and so does a common prefix in the hash_prefixes of a new cluster";
        assert_eq!(client.ask("WATCH bar"), why);
        let lost = "=-EXECABORT Transaction discarded because of: WATCH was refused, or its connection was lost";
        assert_eq!(["MULTI", "EXEC"].map(|line| client.ask(line)), ["=+OK", lost]);
        assert_eq!(client.ask("WATCH bar"), "at 0: UNWATCH WATCH bar");
        client.answer(2, "+OK");
        client.coordinator.on_replica_lost(Dialogue::CLIENT);
        assert_eq!(["MULTI", "EXEC"].map(|line| client.ask(line)), ["=+OK", "="]);
    }

    #[test]
    fn a_transaction_that_a_c_node_would_miss_is_executed_nowhere() {
        for is_watched in [false, true] {
            let mut client = Dialogue::new("a/r1:0 a/r2:0", ConsistencyLevel::DcOne);
            client.recorder.c_nodes = vec![1];
            if is_watched {
                client.ask("WATCH a");
                client.answer(0, "+OK");
            }
            let [.., reply] = ["MULTI", "INCR a", "EXEC"].map(|line| client.ask(line));
            assert!(reply.starts_with("=-EXECABORT Dynomite: 'multi' was not sent"), "{reply}");
        }
    }

    #[test]
    fn select_does_not_reach_the_datastore() {
        for topology in ["a/r1:0", "a/r1:0 a/r2:0"] {
            let mut client = Dialogue::new(topology, ConsistencyLevel::DcOne);
            let [.., asked] = ["MULTI", "SELECT 0", "INCR a", "EXEC"].map(|line| client.ask(line));
            assert_eq!(asked, "MULTI UNWATCH INCR a EXEC");
        }
    }
}
