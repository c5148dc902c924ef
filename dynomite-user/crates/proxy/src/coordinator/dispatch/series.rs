//! A series: consecutive simple requests of one pipeline, which are admitted together and have one ticket for each target.
//! Each request keeps its own place in the reply queue and its own frame, so a series only saves work.
//! Next on the walk: `clients::series_replies`.

use dynomite_base::Moment;
use dynomite_protocol::resp::decode::{with_one_key, with_one_key_like};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::{Command, Expect, Kind, Limits, Needs, Request, Routing};
use dynomite_ring::{PeerId, Token, snitch};
use smallvec::SmallVec;

use crate::coordinator::classify::Route;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::run::deadlines::{CLASS_STALLED, STALLED_AFTER, timeout_for};
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::positions::Positions;
use crate::coordinator::run::{ReplyTo, RequestState, Work, fault_of};
use crate::coordinator::{ClientId, Coordinator, Effects, Outgoing};

const REQUESTS_MAX: usize = u64::BITS as usize;
/// The limits of queues are checked once for a series, so it is short.
const BYTES_MAX: usize = 32 << 10;

/// The routes that need no state for a single request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Datastore,
    OnlyReplica,
    /// The replica of this rack serves reads at `dc_one`, and `dispatch::second_choice` asks the others if it fails.
    FirstReplica,
    Logged,
}

/// The start of a pipeline that has become a series.
pub struct Taken {
    pub bytes: usize,
    pub requests: usize,
    pub last: &'static Command,
}

/// Returns true if neither `admit` nor `classify` treats this command differently from GET or SET.
#[inline]
fn is_simple(command: &Command) -> bool {
    matches!((command.routing, command.needs), (Routing::Normal, Needs::Nothing)) && !command.has_own_types()
}

impl Coordinator {
    /// Starts the requests at the start of `bytes` that form a series. `None`: the first one goes to `on_request`.
    pub fn on_pipeline(
        &mut self,
        client: ClientId,
        bytes: &[u8],
        limits: &Limits,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<Taken> {
        let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
        let first = with_one_key(bytes, limits).filter(|first| is_simple(first.command))?;
        let state = self.clients.get(client.0 as usize)?.as_ref()?;
        if !self.admits_series(client, state, REQUESTS_MAX) {
            return None;
        }
        let way = match self.classify(client, state, &first, effects) {
            Route::Datastore if !self.has_log() => Way::Datastore,
            Route::OnlyReplica(..) if !self.has_log() => Way::OnlyReplica,
            Route::Replicas if self.has_log() && first.command.kind == Kind::Read => Way::FirstReplica,
            Route::Logged => Way::Logged,
            _ => return None,
        };
        let (transform, version) = (transform_of(&first, &state.session), state.session.version());
        if state.may_overtake_own_write(&first) {
            return None;
        }
        let level = state.levels.has_prefixes().then(|| state.levels.of(&first));
        let has_both_kinds = way == Way::Datastore || way == Way::Logged && state.has_one_log_level();
        let mut requests = SmallVec::<(Request<'_>, Option<Token>), REQUESTS_MAX>::new();
        let (mut groups, mut rest) = (SmallVec::<(u32, Positions), 8>::new(), bytes);
        let (has_window, mut window) = (self.has_windows(), state.reply_queue.window);
        if state.reply_queue.is_empty() {
            window.begin_round(self.settings.timeout, now);
        }
        while requests.len() < REQUESTS_MAX
            && let Some(request) = with_one_key_like(&first, rest, limits)
            && is_simple(request.command)
            && (has_both_kinds || request.command.kind == first.command.kind)
            && level.is_none_or(|level| state.levels.of(&request) == level)
            && (way != Way::FirstReplica || request.command.fast)
            && (way != Way::Logged || requests.is_empty() || !self.pops_waited_key(&request))
            && state.session.refusal(&request).is_none()
            && (version == Version::Resp2 || transform_of(&request, &state.session) == transform)
            && let Some((target, token)) = self.target_in_series(way, request.key.unwrap_or_default())
            && (!has_window
                || window.try_add(&request, state.reply_queue.len() + requests.len(), self.settings.window_max))
        {
            let at = requests.len() as u8;
            match groups.iter_mut().find(|(known, _)| *known == target) {
                Some((_, positions)) => positions.insert(at),
                None if way == Way::OnlyReplica && self.is_c(PeerId(target), client.0, effects) => break,
                None if way == Way::FirstReplica && !self.is_first_choice(PeerId(target), effects) => break,
                None => groups.push((target, Positions::of(at))),
            }
            rest = &rest[request.frame.len()..];
            requests.push((request, token));
        }
        let (requests, mut kind) = (&requests[..], Kind::Read);
        let last = requests.last()?.0.command;
        for (request, _) in requests {
            self.count(request);
            self.record_deletion(client, request, false, effects);
            self.sample(request, now, effects);
            if way == Way::Datastore && request.command.kind == Kind::Write {
                kind = Kind::Write;
            }
        }
        let state = client_mut(&mut self.clients, client)?;
        state.reply_queue.window = window;
        state.activity.on_request(last.verb, now);
        let reply_to = ReplyTo::Client(state.reply_queue.take_all(client, requests));
        let expect = if way == Way::Datastore && version == Version::Resp3 { Expect::Resp3 } else { Expect::Resp };
        for (target, positions) in groups {
            let peer = if matches!(way, Way::OnlyReplica | Way::FirstReplica) { PeerId(target) } else { PeerId::SELF };
            let (class, timeout) = timeout_for(&self.settings, &self.control, kind, false, peer != PeerId::SELF);
            let (class, timeout, frames) = match way {
                Way::Logged => (NO_DEADLINE, timeout, None),
                Way::FirstReplica if self.asks_others_after().is_some() => {
                    (CLASS_STALLED, STALLED_AFTER.min(timeout / 2), Some(bytes[..bytes.len() - rest.len()].into()))
                }
                _ => (class, timeout, None),
            };
            let work = Work::Series { peer, lane: client.0, unanswered: positions, frames };
            let entry = RequestState { reply_to, transform, kind, started: now, work };
            let ticket = self.open_series(entry, positions, class, now + timeout)?;
            if way == Way::Logged {
                self.log_series(client, target, positions.map(|at| &requests[usize::from(at)].0), ticket, now);
                continue;
            }
            let mut frames = positions.map(|at| {
                let Request { frame, command, .. } = requests[usize::from(at)].0;
                Outgoing {
                    leg: ticket.leg(at),
                    frame,
                    expect,
                    is_write: command.kind == Kind::Write,
                    has_copies: false,
                }
            });
            while let Err((leg, error)) = effects.send_all(peer, client.0, &mut frames) {
                self.on_lost(leg, fault_of(error, peer), now, effects);
            }
        }
        Some(Taken { bytes: bytes.len() - rest.len(), requests: requests.len(), last })
    }

    /// Returns the number of the key's owner or shard, and its token if the way needs that.
    #[inline]
    fn target_in_series(&self, way: Way, key: &[u8]) -> Option<(u32, Option<Token>)> {
        match way {
            Way::Datastore => Some((0, None)),
            Way::Logged => Some((self.shard_of(key), None)),
            Way::OnlyReplica | Way::FirstReplica => {
                let token = self.token(key);
                Some((snitch::near(&self.topology, token).next()?.0, Some(token)))
            }
        }
    }

    fn open_series(
        &mut self,
        entry: RequestState,
        positions: Positions,
        class: u8,
        deadline: Moment,
    ) -> Option<Ticket> {
        let ReplyTo::Client(first) = entry.reply_to else { return None };
        let state = client_mut(&mut self.clients, first.client)?;
        let ticket = self.flight.tickets.open_in(state.session.database(), entry, class, deadline);
        state.reply_queue.set_tickets(first, positions, ticket);
        self.flight.without_tickets += positions.len() - 1;
        Some(ticket)
    }
}
