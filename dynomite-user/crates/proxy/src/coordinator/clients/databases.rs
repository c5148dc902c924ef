//! SELECT, and the requests of clients and peers for other databases than the first one.
//! Owns: when these are served. The ticket of a request carries its database to the connections.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::database::NOT_SERVED;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::{Database, Decoded, Decoder, Fault, Handler, Limits, Request, Routing, Stateful};
use dynomite_ring::{NodeState, PeerId};

use crate::coordinator::clients::client_mut;
use crate::coordinator::plan::route::Origin;
use crate::coordinator::{Admission, ClientId, Coordinator, Effects};

const NOT_PERMITTED: &str = "NOPERM No permissions to access database";
const SPARED: &str = ", because `databases` is not set";
const NEEDS_LOG: &str =
    "ERR Dynomite: plain replication serves only database 0; `dynomite admin status` says why the log is not used";

impl Coordinator {
    pub(crate) fn database_of(&self, client: ClientId) -> Database {
        self.clients
            .get(client.0 as usize)
            .and_then(Option::as_ref)
            .map_or(Database::FIRST, |state| state.session.database())
    }

    /// Returns the number of served databases. `None`: the datastore may have fewer than the configuration says.
    fn known_databases(&self) -> Option<u8> {
        if self.control.replication.mode.spares_databases() {
            return Some(1);
        }
        // The log does not run on a datastore that lacks one.
        if self.has_log() { Some(self.settings.databases.count) } else { self.control.datastore.databases() }
    }

    /// Returns the database, or the error reply that says why a client may not select it.
    fn selectable(&self, client: ClientId, number: u32) -> Result<Database, String> {
        let count = self.known_databases().unwrap_or(self.settings.databases.count);
        let Some(database) = Database::new(number).filter(|database| database.number() < count) else {
            let served =
                if count == 1 { "only database 0".to_owned() } else { format!("the databases 0 to {}", count - 1) };
            let why = if self.control.replication.mode.spares_databases() { SPARED } else { "" };
            return Err(format!("ERR DB index is out of range: this node serves {served}{why}"));
        };
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        match state.is_some_and(|state| state.session.user().may_select(database)) {
            true => Ok(database),
            false => Err(NOT_PERMITTED.to_owned()),
        }
    }

    /// Returns the error reply if requests for a database cannot be executed now. A datastore that refuses SELECT would
    /// execute them in another database.
    pub(crate) fn obstacle(
        &self,
        client: ClientId,
        database: Database,
        is_joining: impl Fn(PeerId) -> bool,
    ) -> Option<String> {
        if self.known_databases().is_none() {
            return Some(format!("ERR {}", Fault::DatastoreUnavailable.text()));
        }
        let is_replicated =
            self.has_log() || self.topology.has_one_copy() || self.topology.has_one_copy_without(is_joining);
        self.selectable(client, database.number().into())
            .err()
            .or_else(|| (!is_replicated).then(|| NEEDS_LOG.to_owned()))
    }

    /// SELECT succeeds even while the cluster is plain, so that pooled connections work again when it has the log.
    pub(super) fn on_select(&mut self, client: ClientId, number: u32, reply: &mut Vec<u8>, effects: &mut impl Effects) {
        let selected = self.selectable(client, number);
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.begun.select(selected.is_ok());
        match selected {
            Ok(database) => {
                state.session.set_database(database);
                encode::status("OK", reply);
                self.register_client(client, effects);
            }
            Err(error) => encode::error(&error, reply),
        }
        self.answer(client, reply, effects);
    }

    /// Refuses a request of a client that has selected another database, unless that is served now.
    pub(crate) fn refuse_in_database(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let needs_none = match request.command.routing {
            Routing::Stateful(stateful) => !matches!(stateful, Stateful::Exec | Stateful::Watch | Stateful::Blocking),
            routing => routing == Routing::Node,
        };
        let is_joining = |peer| self.state_of(peer, effects) == NodeState::Joining;
        let mut error = self.obstacle(client, self.database_of(client), is_joining).filter(|_| !needs_none)?;
        let state = client_mut(&mut self.clients, client)?;
        match request.command.routing {
            Routing::Stateful(Stateful::Exec) => error.insert_str(0, "EXECABORT Transaction discarded because of: "),
            Routing::Stateful(Stateful::Watch) => state.begun.lose_watch(),
            _ => {}
        }
        let mut reply = Vec::new();
        encode::error(&error, &mut reply);
        state.begun.on_refused(&reply);
        self.stats.bump(Stat::client_refused_commands);
        self.answer(client, &reply, effects);
        Some(Admission::Accepted)
    }

    /// Handles the request in the envelope of `Database::for_peer`.
    pub(super) fn on_peer_select(
        &mut self,
        peer: ClientId,
        envelope: &Request<'_>,
        origin: Origin,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let (mut decoder, limits) = (
            Decoder::new(envelope.protocol),
            Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, ..Limits::default() },
        );
        let database = envelope.argument(1).and_then(canonical).and_then(Database::new);
        let (database, request) = match (database, decoder.decode(envelope.argument(2).unwrap_or_default(), &limits)) {
            (_, Decoded::Refused { error, .. }) => return self.answer(peer, &error, effects),
            (Some(database), Decoded::Request { request, .. }) if request.command.handler != Handler::Select => {
                (database, request)
            }
            _ => return self.refuse_peer(peer, "invalid arguments for 'dyno_select'", effects),
        };
        // The comparison of replicas also reads other databases while the cluster is plain.
        match self.known_databases() {
            None => return self.refuse_peer(peer, Fault::DatastoreUnavailable.text(), effects),
            Some(count) if database.number() >= count => return self.refuse_peer(peer, NOT_SERVED, effects),
            Some(_) => {}
        }
        client_mut(&mut self.clients, peer).into_iter().for_each(|state| state.session.set_database(database));
        self.on_peer_request(peer, &request, origin, now, effects);
        client_mut(&mut self.clients, peer).into_iter().for_each(|state| state.session.set_database(Database::FIRST));
    }
}
