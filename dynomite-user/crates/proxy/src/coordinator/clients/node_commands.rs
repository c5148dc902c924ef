//! Commands that the node answers itself: greetings, information about connections, QUIT.
//! Owns: the effect of these commands on the coordinator's state of a client. `protocol::resp::session` writes the
//! replies.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::codec::is_of_a_limit;
use dynomite_protocol::resp::acl::log::AclDenial;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::resp::selection::Selection;
use dynomite_protocol::resp::session::{Mute, NodeFacts, Session, SessionRefusal, SessionResult};
use dynomite_protocol::resp::{acl, encode};
use dynomite_protocol::{Expect, Flags, Handler, Kind, Protocol, Request};
use dynomite_ring::{ConsistencyLevel, HashKind, PeerId};
use dynomite_state::ClientInfo;

use crate::coordinator::clients::levels::Levels;
use crate::coordinator::clients::{ClientState, client_mut};
use crate::coordinator::effects::{Ask, ClientId, Effects, Outgoing};
use crate::coordinator::run::deadlines::timeout_for;
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, fault_of, send};
use crate::coordinator::{Admission, Coordinator, Requester};

impl ClientState {
    fn info(&self, address: String, local_address: String) -> ClientInfo {
        ClientInfo {
            session: self.session.clone(),
            address,
            local_address,
            since: self.since,
            begun: self.begun.summary(),
            activity: self.activity.clone(),
            datastore_id: self.datastore_id,
            replica_id: self.replica_id,
        }
    }
}

impl Coordinator {
    /// Handles a command of `Routing::Node`.
    pub(crate) fn on_node_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        if request.protocol == Protocol::Memcache {
            return self.on_memcache_node_command(client, request, effects);
        }
        let name = request.command.name;
        if name == "client tracking"
            && let Some(admission) = self.await_reports(client, request, effects)
        {
            return admission;
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        if request.command.has(Flags::CHANGES_VERSION) && !state.reply_queue.is_empty() {
            state.phase.await_replies();
            return Admission::RetryLater;
        }
        match request.command.handler {
            Handler::Console => {
                self.on_console_command(client, request, now, effects);
                return Admission::Accepted;
            }
            Handler::Cluster => return self.on_cluster_command(client, request, now, effects),
            Handler::Sentinel => {
                let text = "unknown command 'sentinel'. Dynomite: send it to the port of sentinel_listen";
                return self.refuse(client, request, text, effects);
            }
            Handler::Monitor => return self.on_monitor(client, request, effects),
            Handler::AclLog => {
                let (version, mut reply) = (state.session.version(), self.buffers.empty());
                self.control.accounts.refusals().answer(request, version, effects.epoch_micros(), &mut reply);
                self.answer(client, &reply, effects);
                self.buffers.keep(reply);
                return Admission::Accepted;
            }
            Handler::Session | Handler::Unblock | Handler::Peer(_) | Handler::Scripts | Handler::Select => {}
        }
        let has_password = Session::has_password(request);
        if has_password && !self.control.accounts.failed_logins().may_try(&effects.addresses(client).0, now) {
            self.stats.bump(Stat::client_logins_refused);
            let text = "Dynomite: too many wrong passwords from this address, try again in a minute";
            return self.refuse(client, request, text, effects);
        }
        let is_cluster = self.settings.partitioner.hash == HashKind::RedisCluster;
        let has_client = &|id| self.control.clients.roster().contains_key(&id);
        let facts = NodeFacts {
            has_client,
            users: &self.control.accounts.users(),
            epoch_micros: effects.epoch_micros(),
            mode: if is_cluster { "cluster" } else { "standalone" },
        };
        let mut reply = self.buffers.empty();
        let version = state.session.version();
        let answer = state.session.answer(request, &facts, &mut reply);
        let is_other_version = state.session.version() != version;
        let mut taken = Admission::Accepted;
        match answer {
            SessionResult::WrongPassword => {
                self.stats.bump(Stat::client_wrong_passwords);
                self.control.accounts.failed_logins().failed(&effects.addresses(client).0, now);
                self.log_refusal(client, AclDenial::of_login(request), now, effects);
                self.answer(client, &reply, effects);
            }
            SessionResult::LoadUsers => {
                match self.control.accounts.reload_users() {
                    Ok(()) => encode::status("OK", &mut reply),
                    Err(why) => encode::error(&format!("ERR Dynomite: {why}"), &mut reply),
                }
                self.answer(client, &reply, effects);
            }
            SessionResult::Said => {
                if has_password && state.session.is_authenticated() {
                    self.control.accounts.failed_logins().succeeded(&effects.addresses(client).0);
                }
                if matches!(name, "hello" | "auth" | "client setname" | "client setinfo" | "client tracking") {
                    self.register_client(client, effects);
                }
                match is_other_version {
                    true => taken = self.change_version(client, &reply, now, effects),
                    false => self.answer(client, &reply, effects),
                }
            }
            SessionResult::Close => {
                self.answer(client, &reply, effects);
                self.close_when_answered(client, effects);
            }
            SessionResult::Reset => {
                state.reply_queue.mute = Mute::Nothing;
                state.levels = Levels::of_node(&self.control.switches, &self.settings);
                if state.begun.has_subscriptions() {
                    taken = self.reset_subscriber(client, &reply, now, effects);
                } else {
                    self.end_connection_state(client, effects);
                    self.answer(client, &reply, effects);
                }
                self.end_monitor(client);
            }
            SessionResult::Level(text) => {
                match std::str::from_utf8(text).ok().and_then(|text| text.parse::<ConsistencyLevel>().ok()) {
                    Some(level) => {
                        state.levels = Levels::chosen(level);
                        encode::status("OK", &mut reply);
                    }
                    None => {
                        let names = ConsistencyLevel::ALL.map(ConsistencyLevel::name).join(", ");
                        encode::error(
                            &format!("ERR Dynomite: the consistency level must be one of {names}"),
                            &mut reply,
                        );
                    }
                }
                self.answer(client, &reply, effects);
            }
            SessionResult::Mute(mute) => {
                if mute == Mute::Nothing {
                    state.reply_queue.mute = mute;
                    encode::status("OK", &mut reply);
                }
                self.answer(client, &reply, effects);
                if let Some(state) = client_mut(&mut self.clients, client)
                    && !(mute == Mute::Next && state.reply_queue.mute == Mute::Everything)
                {
                    state.reply_queue.mute = mute;
                }
            }
            SessionResult::Clients(selection) => {
                self.list(client, &selection, now, effects, &mut reply);
                self.answer(client, &reply, effects);
            }
            SessionResult::Kill(selection) => {
                self.refresh_cards(client, effects);
                let selected = |(id, info): (&u64, &ClientInfo)| selection.wants(&info.candidate(*id)).then_some(*id);
                let ids: Vec<u64> = self.control.clients.roster().iter().filter_map(selected).collect();
                match (selection.is_one_address, ids.is_empty()) {
                    (false, _) => encode::integer(ids.len() as i64, &mut reply),
                    (true, false) => encode::status("OK", &mut reply),
                    (true, true) => encode::error("ERR No such client", &mut reply),
                }
                self.answer(client, &reply, effects);
                self.control.clients.close_clients(ids);
            }
            SessionResult::Unblock { id, with_error } => self.unblock(client, id, with_error, now, effects),
        }
        self.buffers.keep(reply);
        taken
    }

    /// Publishes a client's subscriptions and open transaction to the other workers.
    pub(crate) fn note_begun(&self, client: ClientId) {
        if let Some(Some(state)) = self.clients.get(client.0 as usize)
            && let Some(info) = self.control.clients.roster().get_mut(&state.session.id())
        {
            info.begun = state.begun.summary();
        }
    }

    /// Publishes the client and its current name for the other workers.
    pub fn register_client(&self, client: ClientId, effects: &impl Effects) {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return };
        if state.requester == Requester::Client && self.settings.protocol == Protocol::Resp {
            let (address, local_address) = effects.addresses(client);
            self.control.clients.roster().insert(state.session.id(), state.info(address, local_address));
        }
    }

    /// Writes a line for every selected client, in the format of the asking client's protocol version.
    fn list(
        &mut self,
        client: ClientId,
        selection: &Selection<'_>,
        now: Moment,
        effects: &impl Effects,
        reply: &mut Vec<u8>,
    ) {
        self.refresh_cards(client, effects);
        let mut text = Vec::new();
        for (id, info) in self.control.clients.roster().iter() {
            if selection.wants(&info.candidate(*id)) {
                info.describe(now, &mut text);
            }
        }
        if let Some(Some(asking)) = self.clients.get(client.0 as usize) {
            asking.session.write_text(&text, reply);
        }
    }

    /// Updates the information about this worker's clients that all workers share.
    fn refresh_cards(&self, client: ClientId, effects: &impl Effects) {
        self.register_client(client, effects);
        let mut roster = self.control.clients.roster();
        for (index, state) in self.clients.iter().enumerate() {
            if let Some(state) = state
                && let Some(info) = roster.get_mut(&state.session.id())
            {
                let (address, local_address) = effects.addresses(ClientId(index as u32));
                *info = state.info(address, local_address);
            }
        }
    }

    /// Closes the clients with these numbers that belong to this worker (CLIENT KILL).
    pub fn close_clients(&mut self, ids: &[u64], effects: &mut impl Effects) -> Vec<ClientId> {
        let is_meant = |state: &ClientState| state.requester == Requester::Client && ids.contains(&state.session.id());
        let meant = self.clients.iter().enumerate().filter(|(_, state)| state.as_ref().is_some_and(is_meant));
        let meant: Vec<ClientId> = meant.map(|(index, _)| ClientId(index as u32)).collect();
        meant.iter().for_each(|client| effects.close(*client));
        meant
    }

    /// Records the number that a datastore gave to a client's own connection. `replica`: it leads there, otherwise to this node's datastore.
    pub(crate) fn on_connection_id(&mut self, client: ClientId, replica: Option<PeerId>, id: i64) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        match replica {
            Some(replica) => state.replica_id = Some((replica, id)),
            None => state.datastore_id = Some(id),
        }
        if state.requester == Requester::Delegated {
            self.control.clients.delegated().insert(state.session.id(), id);
        }
        if let Some(info) = self.control.clients.roster().get_mut(&state.session.id()) {
            (info.datastore_id, info.replica_id) = (state.datastore_id, state.replica_id);
        }
    }

    /// Unblocks a client through the datastore at which it waits, which does it without losing an element.
    fn unblock(&mut self, client: ClientId, id: u64, with_error: bool, now: Moment, effects: &mut impl Effects) {
        // With the log only XREAD waits at a datastore.
        let is_reading = |info: &ClientInfo| {
            info.activity.command().is_some_and(|command| command.kind == Kind::Read && command.name != "wait")
        };
        if self.has_log() && !self.control.clients.roster().get(&id).is_some_and(is_reading) {
            return self.ask_writer_to_unblock(client, id, with_error, now);
        }
        let found = self.control.clients.roster().get(&id).and_then(|info| {
            let here = info.datastore_id.map(|id| (PeerId::SELF, id));
            if self.topology.is_alone() { here } else { info.replica_id }
        });
        match found {
            Some(blocked_at) => self.unblock_at(blocked_at, client, with_error, now, effects),
            None => self.answer(client, b":0\r\n", effects),
        }
    }

    /// Handles the same request of another node, for a client that waits at this node's datastore.
    pub(crate) fn unblock_delegated(
        &mut self,
        peer: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let number = request.argument(2).and_then(canonical).and_then(|number| u64::try_from(number).ok());
        let id = number.and_then(|number| self.control.clients.delegated().get(&number).copied());
        let with_error = request.argument(3).is_some_and(|how| how.eq_ignore_ascii_case(b"error"));
        match id {
            Some(id) => self.unblock_at((PeerId::SELF, id), peer, with_error, now, effects),
            None => self.answer(peer, b":0\r\n", effects),
        }
    }

    fn unblock_at(
        &mut self,
        blocked_at: (PeerId, i64),
        client: ClientId,
        with_error: bool,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let reply_to = ReplyTo::Client(state.reply_queue.take(client));
        let how = if with_error { b"ERROR" } else { &b"TIMEOUT"[..] };
        self.ask_to_unblock(blocked_at, how, reply_to, client.0, now, effects);
    }

    /// Lets the datastore unblock a client that sends nothing more. Returns false if it must learn of the end from its
    /// connection. Then an element that it has just given to the client may be lost.
    pub(crate) fn unblock_ended(&mut self, client: ClientId, now: Moment, effects: &mut impl Effects) -> bool {
        let is_served_alone = self.is_served_alone(client) || self.was_blocked_alone(client);
        let blocked_at = client_mut(&mut self.clients, client).and_then(|state| match is_served_alone {
            true => state.datastore_id.map(|id| (PeerId::SELF, id)),
            false => state.replica_id,
        });
        if let Some(blocked_at) = blocked_at {
            self.ask_to_unblock(blocked_at, b"TIMEOUT", ReplyTo::Nobody, client.0, now, effects);
        }
        blocked_at.is_some()
    }

    /// Sends CLIENT UNBLOCK to a datastore, to this node's on the connection for urgent requests.
    fn ask_to_unblock(
        &mut self,
        (at, id): (PeerId, i64),
        how: &[u8],
        reply_to: ReplyTo,
        lane: u32,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (id, mut frame) = (id.to_string(), self.buffers.empty());
        let words: [&[u8]; 4] = [b"CLIENT", b"UNBLOCK", id.as_bytes(), how];
        encode::array_head(words.len(), &mut frame);
        words.iter().for_each(|word| encode::bulk(word, &mut frame));
        let (class, timeout) = timeout_for(&self.settings, &self.control, Kind::Read, false, at != PeerId::SELF);
        let entry = RequestState {
            reply_to,
            transform: ReplyTransform::AsIs,
            kind: Kind::Read,
            started: now,
            work: Work::Single { peer: at, lane, tokens: Default::default() },
        };
        let ticket = self.flight.open(entry, class, now + timeout, &mut self.clients);
        let expect = if at == PeerId::SELF { Expect::Urgent } else { Expect::Resp };
        let outgoing = Outgoing { leg: ticket.leg(0), frame: &frame, expect, is_write: false, has_copies: false };
        if let Err(error) = send(&mut self.flight.local_datastore, (at, Ask::Execute), lane, outgoing, effects) {
            self.fail(ticket, fault_of(error, at), now, effects);
        }
        self.buffers.keep(frame);
    }

    fn on_memcache_node_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> Admission {
        match request.command.name {
            "quit" => self.close_when_answered(client, effects),
            "mn" => self.answer(client, b"MN\r\n", effects),
            name => {
                debug_assert!(false, "no answer for {name}");
                self.answer(client, b"ERROR\r\n", effects);
            }
        }
        Admission::Accepted
    }

    /// Answers a request that its client may not send.
    pub(crate) fn on_not_permitted(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        why: &SessionRefusal<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let denied = match why {
            SessionRefusal::NotAuthenticated => return self.on_refused(client, b"", effects),
            SessionRefusal::Revoked => return effects.close(client),
            SessionRefusal::Denied(denied) => denied,
        };
        self.stats.bump(Stat::client_denied);
        if let Some(state) = client_mut(&mut self.clients, client) {
            let is_in_transaction = state.begun.summary().queued.is_some();
            let name = request.command.full_name();
            let refusal = AclDenial::of_request(denied, &name, is_in_transaction, state.session.user().name());
            self.log_refusal(client, refusal, now, effects);
        }
        let mut reply = self.buffers.empty();
        acl::answer::denied(denied, &mut reply);
        self.on_refused(client, &reply, effects);
        self.buffers.keep(reply);
    }

    fn log_refusal(&self, client: ClientId, refusal: AclDenial, now: Moment, effects: &impl Effects) {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return };
        let mut text = Vec::new();
        if let Some(info) = self.control.clients.roster().get(&state.session.id()) {
            info.describe(now, &mut text);
        }
        self.control.accounts.refusals().note(refusal, text.trim_ascii_end().to_vec(), effects.epoch_micros());
    }

    /// Sends the decoder's error for an invalid request, in order.
    pub fn on_refused(&mut self, client: ClientId, error: &[u8], effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        if state.reply_queue.is_closing() {
            self.stats.bump(Stat::client_dropped_requests);
            return;
        }
        self.stats.add(Stat::request_too_large, is_of_a_limit(error).into());
        if !state.session.is_authenticated() {
            let mut reply = self.buffers.empty();
            Session::no_auth(&mut reply);
            self.answer(client, &reply, effects);
            return self.buffers.keep(reply);
        }
        state.begun.on_refused(error);
        self.answer(client, error, effects);
    }
}
