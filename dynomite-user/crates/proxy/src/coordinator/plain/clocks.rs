//! The clocks and versions of the datastores of all nodes, learned from their INFO. They decide whether a request with
//! a time to live is converted to one with a time of expiry.
//! Owns: when the datastores are asked. Knows nothing of: this node's own clock, which may be wrong.
//!
//! A time of expiry means the same to all replicas only if their clocks agree. Where a clock is ahead, the key would
//! expire too early, perhaps at once. So the request is sent unchanged if a replica's clock is unknown or differs, or
//! if its datastore does not support the new request. Each replica then counts from the moment at which it executes the
//! write.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::expiry::{self, Lifetime, MinimumRedis};
use dynomite_protocol::{Protocol, Reply, Request};
use dynomite_ring::{ConsistencyLevel, PeerId};
use dynomite_state::{ClockReading, SharedClocks};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::Effects;
use crate::coordinator::plan::route::{Plan, Target};
use crate::coordinator::run::{ReplyTo, ReplyTransform};

/// Clocks that differ by less than this agree if the key lives long enough: see `SHARE`.
const DIFFERENCE_MAX: Duration = Duration::from_millis(250);
/// A key may live longer or shorter than requested by this part of its lifetime.
const SHARE: u32 = 8;
/// After a longer round trip, the time in the reply is too inaccurate.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// A datastore is asked again if its information is needed and older than this.
const FRESH: Duration = Duration::from_secs(30);
/// Older information is not used: clocks are set, nodes are replaced.
const VALID: Duration = Duration::from_secs(3600);
/// After a start, datastores that have not replied are asked again this many times, with this pause.
const FIRST_ROUNDS: u32 = 10;
const BETWEEN_ROUNDS: Duration = Duration::from_secs(1);

const INFO: &[u8] = b"*2\r\n$4\r\nINFO\r\n$6\r\nserver\r\n";

pub(crate) struct Clocks {
    shared: Arc<SharedClocks>,
    /// Indexed by the peer's number.
    datastores: Vec<DatastoreClock>,
    /// The number of remaining rounds, and when the next one is due.
    first: Option<(u32, Moment)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct DatastoreClock {
    known: Option<ClockReading>,
    asked_at: Option<Moment>,
}

impl Clocks {
    pub fn new(is_wanted: bool, shared: Arc<SharedClocks>) -> Clocks {
        Clocks { shared, datastores: Vec::new(), first: is_wanted.then_some((FIRST_ROUNDS, Moment(0))) }
    }

    pub fn wakes_at(&self) -> Option<Moment> {
        self.first.map(|(_, at)| at)
    }

    fn datastore(&mut self, peer: PeerId) -> &mut DatastoreClock {
        let index = peer.0 as usize;
        if self.datastores.len() <= index {
            self.datastores.resize(index + 1, DatastoreClock::default());
        }
        &mut self.datastores[index]
    }

    fn known(&mut self, peer: PeerId, now: Moment) -> Option<ClockReading> {
        let own = self.datastore(peer).known;
        let known = own.or_else(|| self.shared.lock().get(&peer).copied())?;
        self.datastore(peer).known = Some(known);
        (known.at + VALID > now).then_some(known)
    }

    /// Returns true if this datastore should be asked, again or for the first time.
    fn is_due(&mut self, peer: PeerId, now: Moment) -> bool {
        let DatastoreClock { known, asked_at } = self.datastore(peer);
        let is_old = known.is_none_or(|known| known.at + FRESH <= now);
        let is_due = is_old && asked_at.is_none_or(|at| at + BETWEEN_ROUNDS <= now);
        if is_due {
            *asked_at = Some(now);
        }
        is_due
    }

    /// Returns when a key with this lifetime expires, in milliseconds since 1970. Returns `None` if these replicas
    /// would disagree.
    fn expiry(&mut self, replicas: &[PeerId], lifetime: Lifetime, now: Moment) -> Option<u64> {
        let mut zeros: Option<(i64, i64)> = None;
        for replica in replicas {
            let ClockReading { version, zero, .. } = self.known(*replica, now)?;
            if version < lifetime.since {
                return None;
            }
            let (earliest, latest) = zeros.unwrap_or((zero, zero));
            zeros = Some((earliest.min(zero), latest.max(zero)));
        }
        let (earliest, latest) = zeros?;
        let difference = Duration::from_micros(latest.abs_diff(earliest));
        if difference > DIFFERENCE_MAX || difference * SHARE > Duration::from_millis(lifetime.millis) {
            return None;
        }
        let now_micros = latest.checked_add_unsigned(now.0 / 1000)?;
        Some(u64::try_from(now_micros).ok()? / 1000 + lifetime.millis)
    }

    /// Stores the version and the time that a datastore has reported.
    fn learn(&mut self, peer: PeerId, info: &[u8], asked_at: Moment, now: Moment) {
        let round_trip = now.since(asked_at);
        if round_trip > ROUND_TRIP_MAX {
            return;
        }
        let Some((version, micros)) = version_and_time(info) else { return };
        // Assumes that the reply was sent halfway through the round trip.
        let at = (asked_at + round_trip / 2).0 / 1000;
        let Some(zero) = i64::try_from(micros).ok().and_then(|micros| micros.checked_sub_unsigned(at)) else { return };
        let known = ClockReading { version, zero, at: now };
        self.shared.lock().insert(peer, known);
        self.datastore(peer).known = Some(known);
    }
}

/// Parses the text of INFO.
fn version_and_time(info: &[u8]) -> Option<(MinimumRedis, u64)> {
    let info = std::str::from_utf8(info).ok()?;
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let mut version = field("redis_version")?.split('.').map(str::parse);
    let version = MinimumRedis(version.next()?.ok()?, version.next()?.ok()?);
    Some((version, field("server_time_usec")?.trim().parse().ok()?))
}

impl Coordinator {
    /// Converts a request with a time to live to one with a time of expiry, if the clocks of all replicas agree. Returns false if
    /// nothing was written.
    pub(crate) fn write_with_expiry(
        &mut self,
        request: &Request<'_>,
        out: &mut Vec<u8>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if !self.settings.compares_clocks {
            return false;
        }
        let (Some(lifetime), Some(key)) = (expiry::lifetime(request), request.key) else { return false };
        let token = self.settings.token(key);
        let replicas: SmallVec<PeerId, 8> = self.topology.owners(token).map(|(_, _, owner)| owner).collect();
        if replicas.len() < 2 {
            return false;
        }
        for replica in &replicas {
            if self.clocks.is_due(*replica, now) {
                self.ask_clock(*replica, now, effects);
            }
        }
        let Some(expires_at) = self.clocks.expiry(&replicas, lifetime, now) else {
            self.stats.bump(Stat::relative_expiries);
            return false;
        };
        expiry::write(request, lifetime, expires_at, out);
        true
    }

    /// After a start: asks every datastore that has not replied.
    pub(crate) fn ask_clocks(&mut self, now: Moment, effects: &mut impl Effects) {
        let Some((rounds, at)) = self.clocks.first.filter(|(_, at)| *at <= now) else { return };
        let topology = self.topology.clone();
        let mut is_missing = false;
        for (peer, _) in topology.nodes().filter(|_| !topology.is_alone()) {
            if self.clocks.known(peer, now).is_none() {
                is_missing = true;
                // The worker that keeps a link to the peer asks for all.
                if effects.has_link(peer) {
                    self.ask_clock(peer, now, effects);
                }
            }
        }
        self.clocks.first = (is_missing && rounds > 1).then_some((rounds - 1, at.max(now) + BETWEEN_ROUNDS));
    }

    fn ask_clock(&mut self, peer: PeerId, now: Moment, effects: &mut impl Effects) {
        let Some(command) = find(b"info").filter(|_| effects.is_up(peer)) else { return };
        let request = Request {
            frame: INFO,
            verbatim: true,
            command,
            args: 2,
            key: None,
            quiet: false,
            protocol: Protocol::Resp,
        };
        let datacenter = usize::from(!self.topology.is_near(peer));
        let context = RequestContext {
            reply_to: ReplyTo::Clock(peer),
            transform: ReplyTransform::AsIs,
            lane: 0,
            level: ConsistencyLevel::DcOne,
            executed: None,
        };
        self.dispatch(&request, Plan::of(Target::vote(peer, datacenter)), context, now, effects);
    }

    pub(crate) fn on_clock(&mut self, peer: PeerId, reply: Reply<'_>, asked_at: Moment, now: Moment) {
        if !reply.is_error {
            self.clocks.learn(peer, reply.frame, asked_at, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    const SECOND: Duration = Duration::from_secs(1);

    fn with_clocks(topology: &str) -> Dialogue {
        let mut client = Dialogue::new(topology, ConsistencyLevel::DcOne);
        client.coordinator.settings.compares_clocks = true;
        client.coordinator.clocks = Clocks::new(true, client.coordinator.control.requests.clocks.clone());
        client
    }

    /// After a start every datastore is asked, and replies with `version millis`; `-` is an error. Returns the questions.
    fn learn(client: &mut Dialogue, answers: &[&str]) -> String {
        client.recorder.legs.clear();
        let asked = client.at(client.now.0 / 1_000_000);
        for (leg, answer) in answers.iter().enumerate() {
            let reply = match answer.split_once(' ') {
                Some((version, millis)) => {
                    format!("$9\r\n# Server\r\nredis_version:{version}\r\nserver_time_usec:{millis}000")
                }
                None => "-ERR no".to_owned(),
            };
            assert_eq!(client.answer(leg, &reply), "");
        }
        asked
    }

    #[test]
    fn replicas_that_agree_on_the_time_get_the_time_of_expiry() {
        let mut client = with_clocks("a/r1:0 b/x:0");
        assert_eq!(learn(&mut client, &["7.0.15 500000", "6.2.1 500100"]), "INFO server | 1:INFO server");
        assert_eq!(client.ask("set k v ex 10"), "set k v PXAT 510100 | 1>set k v PXAT 510100");
        client.now = client.now + SECOND;
        assert_eq!(client.ask("expire k 10"), "PEXPIREAT k 511100 | 1>PEXPIREAT k 511100");
        assert_eq!(client.ask("set k v"), "set k v | 1>set k v");
        // A tenth of a second is too much for a key that lives for half a second.
        assert_eq!(client.ask("psetex k 500 v"), "psetex k 500 v | 1>psetex k 500 v");
        assert_eq!(client.coordinator.stats.get(Stat::relative_expiries), 1);
    }

    #[test]
    fn otherwise_each_replica_counts_by_itself() {
        for (answer, expire, set) in [
            ("7.0.15 530000", "expire k 10", "setex k 10 v"),
            ("7.0.15 499000", "expire k 10", "setex k 10 v"),
            ("-", "expire k 10", "setex k 10 v"),
            // An old version supports one of them, but not the other.
            ("6.0.9 500000", "PEXPIREAT k 510000", "setex k 10 v"),
            ("7.0.15 500000", "PEXPIREAT k 510000", "SET k v PXAT 510000"),
        ] {
            let mut client = with_clocks("a/r1:0 a/r2:0");
            learn(&mut client, &["7.0.15 500000", answer]);
            assert_eq!(client.ask("expire k 10").split(" | ").last(), Some(format!("1:{expire}").as_str()), "{answer}");
            assert_eq!(client.ask("setex k 10 v").split(" | ").last(), Some(format!("1:{set}").as_str()), "{answer}");
        }
    }

    #[test]
    fn datastores_are_asked_again_while_they_are_needed() {
        let mut client = with_clocks("a/r1:0 a/r2:0");
        assert_eq!(learn(&mut client, &["7.0.15 500000", "-"]), "INFO server | 1:INFO server");
        assert_eq!(client.coordinator.wakes_at(), Some(Moment(0) + SECOND));
        client.now = client.now + SECOND;
        assert_eq!(learn(&mut client, &["7.0.15 501000"]), "1:INFO server");
        client.now = client.now + SECOND;
        assert_eq!(learn(&mut client, &[]), "");
        assert_eq!(client.coordinator.wakes_at(), None, "all are known");
        client.now = client.now + FRESH;
        assert!(client.ask("expire k 10").starts_with("INFO server | 1:INFO server | PEXPIREAT k 5"));
        assert!(client.ask("expire k 10").starts_with("PEXPIREAT k 5"), "not twice");
        client.now = client.now + VALID;
        assert!(client.ask("expire k 10").ends_with("| expire k 10 | 1:expire k 10"));
    }
}
