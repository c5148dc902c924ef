//! Clients whose writes wait while another node begins to take writes, or gets keys that it has missed: see `state::write_pause`.
//! Owns: which clients wait. Requests of peers never do, because they are parts of writes that are under way elsewhere.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::{Kind, Request, Routing, Stateful};
use dynomite_state::hints::written::written;
use dynomite_state::{PauseScope, Written};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::{RequestState, Work};
use crate::coordinator::split::fragments::Join;

impl Coordinator {
    /// Returns true if the request must be passed again later.
    pub(crate) fn waits_for_pause(&mut self, client: ClientId, request: &Request<'_>, now: Moment) -> bool {
        let writes = match request.command.routing {
            Routing::Node | Routing::Operator | Routing::Refused(_) => false,
            Routing::Stateful(what) => matches!(what, Stateful::Exec | Stateful::Blocking),
            _ => request.command.kind == Kind::Write,
        };
        // Operators go on, so that they can end it.
        let is_operator = matches!(request.command.routing, Routing::Node | Routing::Operator | Routing::Refused(_));
        let of_clients = self.control.clients.client_pause().until(writes).filter(|until| !is_operator && now < *until);
        let is_paused = self.control.replication.write_pause.is_on() && writes && !self.topology.is_alone();
        let of_node = match is_paused && self.is_in_scope(request) {
            true => self.control.replication.write_pause.until(now),
            false => None,
        };
        let Some(until) = of_clients.max(of_node) else { return false };
        // A request of a peer is part of one that is in progress there.
        let state = client_mut(&mut self.clients, client).filter(|state| state.requester == Requester::Client);
        let Some(state) = state else { return false };
        state.pause(of_clients.is_some());
        if self.paused_until.replace(until).is_none() {
            self.pause_version = self.control.replication.write_pause.version();
        }
        self.stats.bump(Stat::writes_paused);
        true
    }

    fn is_in_scope(&mut self, request: &Request<'_>) -> bool {
        if self.pause_scope.0 != self.control.replication.write_pause.version() {
            self.pause_scope = self.control.replication.write_pause.scope();
        }
        let scope = &self.pause_scope.1;
        // EXEC, for example: its commands have keys.
        scope.has_all_keys() || request.key.is_none() || request.keys().any(|key| scope.covers(Some(self.token(key))))
    }

    /// Some clients may have to wait.
    pub(crate) fn has_pause(&self) -> bool {
        self.control.replication.write_pause.is_on() || self.control.clients.client_pause().is_on()
    }

    /// Lets clients go on after the pause.
    pub(crate) fn end_pause(&mut self, now: Moment, effects: &mut impl Effects) {
        // Also if no client waits here, so that the other parts of the node learn of the end.
        self.control.clients.expire_client_pause(now);
        let of_clients = self.control.clients.client_pause().until(true);
        if self.paused_until.is_none() && of_clients.is_none() {
            return;
        }
        self.paused_until = self.control.replication.write_pause.until(now).max(of_clients);
        // If other keys are paused now, the clients try again.
        let version = self.control.replication.write_pause.version();
        if std::mem::replace(&mut self.pause_version, version) == version && self.paused_until.is_some() {
            return;
        }
        for client in (0..self.clients.len() as u32).map(ClientId) {
            if client_mut(&mut self.clients, client).is_some_and(|state| state.phase == ClientPhase::Paused) {
                self.resume_paused(client, now, effects);
            }
        }
    }

    /// Returns how many requests in progress may change one of these keys.
    pub(crate) fn writes_under_way(&self, scope: &PauseScope) -> usize {
        self.flight.tickets.iter().filter(|entry| entry.kind == Kind::Write && self.may_write(entry, scope)).count()
    }

    /// Returns true if a write in progress may change one of these keys.
    fn may_write(&self, entry: &RequestState, scope: &PauseScope) -> bool {
        if *scope == PauseScope::Clients {
            let lane = match &entry.work {
                Work::Single { lane, .. } => *lane,
                Work::FanOut(fan) => fan.lane,
                _ => return true,
            };
            return !matches!(self.clients.get(lane as usize), Some(Some(state)) if state.requester != Requester::Client);
        }
        if scope.has_all_keys() {
            return true;
        }
        let keys = |frame: &[u8]| match written(frame, self.settings.protocol) {
            Written::Keys(keys) => PauseScope::of(keys.iter().map(|key| self.token(key)).collect()),
            Written::Everything => PauseScope::All,
            Written::Nothing => PauseScope::of(Vec::new()),
        };
        let writes = |frame: &[u8]| scope.overlaps(&keys(frame));
        match &entry.work {
            Work::Single { tokens, .. } => tokens.is_empty() || tokens.iter().any(|token| scope.covers(Some(*token))),
            Work::FanOut(fan) => scope.overlaps(fan.keys.get_or_init(|| keys(fan.written().1))),
            Work::Fragments(fragments) => match &fragments.join {
                Join::Led(led) => writes(led.frame()),
                Join::Flush(_) => true,
                // Its fragments are requests as well.
                _ => false,
            },
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Recorder, ask_as_peer, ask_in, coordinator};
    use crate::coordinator::{Admission, Requester};

    const CLIENT: ClientId = ClientId(0);
    const PEER: ClientId = ClientId(1);
    const OTHER_PEER: ClientId = ClientId(2);

    #[test]
    fn writes_of_clients_wait_and_those_of_peers_do_not() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0 a/r3:0", RouteSettings::default());
        coordinator.connect(CLIENT, Requester::Client, Moment(0));
        coordinator.connect(PEER, Requester::Peer, Moment(0));
        coordinator.connect(OTHER_PEER, Requester::Peer, Moment(0));
        let control = coordinator.control.clone();
        let reported = control.replication.write_pause.add_worker();
        let ask = |coordinator: &mut Coordinator, line: &str, now: u64| {
            let mut taken = None;
            let said = ask_in(coordinator, Recorder::default(), line, |coordinator, request, recorder| {
                taken = Some(coordinator.on_request(CLIENT, request, Moment(now), recorder));
            });
            (taken.unwrap(), said.said.join(" | "))
        };
        assert_eq!(ask(&mut coordinator, "set k 1", 0).0, Admission::Accepted);
        let pause = "dyno_write_pause 7 a r3 0 100 wait";
        assert_eq!(ask_as_peer(&mut coordinator, PEER, pause), "=+begins");
        control.replication.write_pause.report(&reported, |_, scope| coordinator.writes_under_way(scope) + 2);
        // One request, and two frames in the datastore's queue.
        assert_eq!(ask_as_peer(&mut coordinator, PEER, pause), "=+waits 3");
        assert_eq!(ask(&mut coordinator, "set k 2", 0), (Admission::RetryLater, String::new()));
        assert_eq!(ask(&mut coordinator, "blpop k 0", 0).0, Admission::RetryLater);
        assert_eq!(ask(&mut coordinator, "get k", 0).0, Admission::Accepted);
        assert_eq!(ask_as_peer(&mut coordinator, OTHER_PEER, "del k l"), "del k l");
        let scopes = [PauseScope::All, PauseScope::Clients, PauseScope::of(Vec::new())];
        assert_eq!(scopes.map(|scope| coordinator.writes_under_way(&scope)), [2, 1, 0]);
        assert!(ask_as_peer(&mut coordinator, PEER, "dyno_write_pause 0 a r3 0 1 wait").contains("invalid arguments"));

        let mut recorder = Recorder::default();
        coordinator.on_wake(Moment(0), &mut recorder);
        assert_eq!(recorder.resumed, [] as [u32; 0]);
        assert_eq!(coordinator.wakes_at().map(|at| at <= Moment(0) + Duration::from_millis(100)), Some(true));
        coordinator.on_wake(Moment(0) + Duration::from_millis(100), &mut recorder);
        assert_eq!(recorder.resumed, [CLIENT.0]);
        assert_eq!(ask_as_peer(&mut coordinator, PEER, pause), "=+expired");
        assert_eq!(ask(&mut coordinator, "set k 2", 200_000_000).0, Admission::Accepted);
    }
}
