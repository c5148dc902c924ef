//! The tasks of a node that keep replicas equal: it looks again and again whether it or another one has missed writes.
//! Owns: the order of these tasks. `session` copies keys; `pass` compares them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::absence;
use super::functions;
use super::hints::Missed;
use super::memcached;
use super::pass::{Pass, RackName, URGENT_PERCENT};
use super::restarts::{Restarts, Seen};
use super::session::Session;
use crate::cluster::environment::Environment;
use crate::cluster::member_calls::hints_question;
use crate::connection::conversation::Conversation;
use crate::control::write_pause::Place;
use crate::control::{Lack, NodeState};
use crate::moment::Moment;
use crate::protocol::Protocol;
use crate::ring::PeerId;
use crate::ring::topology::Node;
use crate::stats::Stat;

/// How often a node looks whether a replica that has missed writes is back.
pub const PERIOD: Duration = Duration::from_secs(1);
/// With fewer copied keys the log says nothing, unless the node was away: a busy replica may miss some every second.
const MANY: usize = 100;
/// Between two comparisons of all keys.
const COMPARE_PERIOD: Duration = Duration::from_secs(600);
/// After the start. If the last process was killed, other replicas may lack the writes that were under way, and nobody has hints for them.
const COMPARE_FIRST: Duration = Duration::from_secs(30);
/// If no other replica is known to be complete for so long, as after a start of all datastores, most of them decide what is right.
const SOURCES_PATIENCE: Duration = Duration::from_secs(30);

/// A comparison of this node's datastore with those of other replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Every few minutes.
    Periodic,
    /// An operator wants all keys to be compared, and those that differ to be repaired. `is_dry`: they are only counted. `from`: this rack is
    /// right wherever replicas differ.
    All { is_dry: bool, from: Option<RackName> },
    /// This node's datastore is wrong wherever it differs.
    Rebuild,
}

/// Tasks for the next round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Other nodes may have hints for this one.
    pub heals: bool,
    /// This node was cut off from most others until now.
    pub is_back: bool,
    pub repair: Option<Repair>,
}

/// Tasks that come from other threads.
#[derive(Default)]
pub struct Tasks(Mutex<Wanted>);

impl Tasks {
    pub fn lock(&self) -> MutexGuard<'_, Wanted> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub struct Healer {
    restarts: Restarts,
    /// The next comparison is due.
    compare_at: Moment,
    /// Since when no other replica is known to be complete, although this one needs one.
    lacks_sources: Option<Moment>,
    /// The last failure, which is logged once.
    reported: String,
}

impl Healer {
    pub fn new(now: Moment) -> Healer {
        Healer { compare_at: now + COMPARE_FIRST, ..Healer::default() }
    }

    /// Does what is to be done now. The error says what has failed: it is tried again in the next round, which should begin after `PERIOD`.
    pub fn round(&mut self, environment: &dyn Environment, tasks: &Tasks) -> Result<(), String> {
        let mut wanted = std::mem::take(&mut *tasks.lock());
        if environment.topology().is_alone() {
            environment.control().has(Lack::Writes);
            return Ok(());
        }
        let settings = environment.settings();
        let has_redis = settings.protocol == Protocol::Resp;
        let (own, control) = (Place::of(environment.topology().own()), environment.control());
        if has_redis {
            self.watch_datastore(environment, &own);
            if std::mem::take(&mut wanted.is_back)
                && let Err(why) = absence::notice(environment)
            {
                tracing::debug!("it is not known whether this node has missed writes: {why}");
            }
            absence::end(environment, || heal(environment, &Wanted::default(), &mut self.lacks_sources));
        }
        if control.hints().take_damaged() {
            let topology = environment.topology();
            let others = topology.nodes().skip(1).map(|(_, node)| (Arc::new(Place::of(node)), Missed::Everything));
            control.hints().add(others, environment.wall_millis());
        }
        let behind = control.hints().places(environment.wall_millis());
        for (place, _) in &behind {
            if let Err(why) = help(environment, place, &own) {
                tracing::debug!("{}:{} has not received its missed writes yet: {why}", place.datacenter, place.rack);
            }
        }
        if !has_redis {
            return Ok(());
        }
        wanted.heals |= behind.iter().any(|(place, _)| *place == own);
        let is_due = settings.compare_percent > 0 && self.compare_at <= environment.now();
        if wanted.repair.is_none() && is_due {
            wanted.repair = Some(Repair::Periodic);
        }
        if wanted == Wanted::default() || !control.may_heal() {
            return Ok(());
        }
        let done = heal(environment, &wanted, &mut self.lacks_sources);
        environment.stats().set(Stat::healing, 0);
        environment.stats().set(Stat::comparing, 0);
        if wanted.repair.is_some() {
            self.compare_at = environment.now() + COMPARE_PERIOD;
        }
        match done {
            Ok(()) => {
                self.reported.clear();
                if wanted.repair == Some(Repair::Rebuild) && tasks.lock().repair != Some(Repair::Rebuild) {
                    control.has(Lack::Keys);
                }
                Ok(())
            }
            Err(why) => {
                environment.stats().bump(Stat::heal_failures);
                if why != self.reported {
                    tracing::warn!(
                        "this node's datastore may lack writes that other replicas have: {why}; it is tried again"
                    );
                    self.reported.clone_from(&why);
                }
                let mut again = tasks.lock();
                again.heals = true;
                again.repair = again.repair.take().or(wanted.repair);
                Err(why)
            }
        }
    }

    /// A datastore that was restarted may lack its last writes, or everything.
    fn watch_datastore(&mut self, environment: &dyn Environment, own: &Place) {
        let is_suspect = match self.restarts.look(environment) {
            Ok(Seen::Restarted) => true,
            Ok(Seen::First) => is_emptier_than_others(environment).unwrap_or(false),
            Ok(Seen::Same) | Err(_) => false,
        };
        if is_suspect {
            tracing::warn!("the datastore was restarted, or has no data: it is compared with other replicas");
            let missed = (Arc::new(own.clone()), Missed::Everything);
            environment.control().hints().add([missed], environment.wall_millis());
        }
    }
}

/// Returns true if the datastore is empty and that of another node is not.
fn is_emptier_than_others(environment: &dyn Environment) -> Result<bool, String> {
    let mut session = Session::open(environment)?;
    let is_empty = |node: &mut Conversation| node.ask(&["DBSIZE"]).is_ok_and(|size| size == "0");
    Ok(is_empty(&mut session.own) && session.members.iter_mut().any(|member| !is_empty(&mut member.node)))
}

fn heal(environment: &dyn Environment, wanted: &Wanted, lacks_sources: &mut Option<Moment>) -> Result<(), String> {
    let mut session = Session::open(environment)?;
    if session.members.is_empty() {
        return Ok(());
    }
    let stats = environment.stats();
    stats.set(Stat::healing, 1);
    let keys = session.heal()?;
    if keys >= MANY || keys > 0 && environment.control().lacks_anything() {
        tracing::info!("{keys} keys were copied from other replicas, because this node had missed writes");
    }
    compare_if_unknown(&mut session, wanted.repair == Some(Repair::Rebuild), lacks_sources)?;
    stats.set(Stat::healing, 0);
    let (urgent, regular) = (URGENT_PERCENT, environment.settings().compare_percent);
    let pass = match &wanted.repair {
        Some(Repair::Periodic) => Some(Pass { percent: regular, is_urgent: false, is_dry: false, from: None }),
        Some(Repair::All { is_dry, from }) => {
            Some(Pass { percent: urgent, is_urgent: true, is_dry: *is_dry, from: from.as_ref() })
        }
        Some(Repair::Rebuild) | None => None,
    };
    if let Some(pass) = pass {
        stats.set(Stat::comparing, 1);
        let started = environment.now();
        let found = session.compare_all(pass)?;
        stats.set(Stat::compared_at, environment.wall_millis());
        stats.set(Stat::keys_undecided, found.undecided as u64);
        if pass.is_urgent || !found.differing.is_empty() {
            tracing::info!(
                "{} keys were compared with another replica in {:?}: {} differ, for {} of them no replica is known to be right",
                found.compared,
                environment.now().since(started),
                found.differing.len(),
                found.undecided
            );
        }
        session.heal()?;
    }
    match session.postponed.len() {
        0 => Ok(()),
        count => Err(format!("{count} keys are complete only at replicas that cannot be read now")),
    }
}

/// Other nodes know that this one has missed writes, but not of which keys.
fn compare_if_unknown(
    session: &mut Session<'_>,
    is_asked: bool,
    lacks_sources: &mut Option<Moment>,
) -> Result<(), String> {
    let (environment, place) = (session.environment, session.place.clone());
    let (control, hints) = (environment.control(), environment.control().hints());
    let own = hints.backlog(&place).unknown_at;
    let others: Vec<u64> = session.ask_for_hints(&place, 0)?.iter().map(|(backlog, _)| backlog.unknown_at).collect();
    if !is_asked && own == 0 && others.iter().all(|at| *at == 0) {
        return Ok(());
    }
    let is_told = others.iter().any(|at| *at != 0);
    functions::copy(environment, &mut session.members, is_told)?;
    if is_asked && !session.has_enough_sources()? {
        return Err("other replicas have far fewer keys than this one: nothing is replaced".to_owned());
    }
    // Others answer reads meanwhile. A datastore that lost its last writes still has what was deleted since, and a comparison with
    // fewer data must not delete more.
    let is_restarted = own != 0 && control.state() == NodeState::Normal && session.has_complete_rack()?;
    if is_restarted {
        control.lack(Lack::Keys);
    }
    let started = environment.now();
    // A node that is not read until it has the keys should have them soon.
    let percent = if control.lacks_anything() { 100 } else { URGENT_PERCENT };
    let compared = session
        .compare_with_complete(Pass { percent, is_urgent: true, is_dry: false, from: None }, is_asked || is_told);
    if is_restarted {
        control.has(Lack::Keys);
    }
    let compared = compared?;
    let lacks_for = environment.now().since(*lacks_sources.get_or_insert(started));
    match compared {
        Some(keys) => {
            let took = environment.now().since(started);
            tracing::info!("{keys} keys differed and were copied from another rack, in {took:?}");
        }
        None if is_asked || lacks_for < SOURCES_PATIENCE => {
            return Err("no other replica is known to have all writes".to_owned());
        }
        None if session.has_all() => {
            tracing::warn!("no replica is known to have all writes: this node compares its keys with all of them");
            let found = session.compare_all(Pass { percent, is_urgent: true, is_dry: false, from: None })?;
            environment.stats().set(Stat::keys_undecided, found.undecided as u64);
            session.heal()?;
        }
        // As after a power failure, when not all datastores are back.
        None if !is_told => {
            tracing::warn!("no replica is known to have all writes: this node goes on with what its datastore has");
        }
        None => return Err("no replica is known to have all writes, and some are unreachable".to_owned()),
    }
    *lacks_sources = None;
    hints.remove_unknown(&place, own);
    let token = place.token.0.to_string();
    for (member, at) in session.members.iter_mut().zip(others).filter(|(_, at)| *at != 0) {
        let at = at.to_string();
        let mut words = hints_question(&place, &token, "compared");
        words.push(at.as_bytes());
        member.node.ask_bytes(&words).map_err(|error| format!("{}: {error}", member.name))?;
    }
    Ok(())
}

/// Lets a replica that is there again have what it has missed.
fn help(environment: &dyn Environment, place: &Place, own: &Place) -> Result<(), String> {
    let topology = environment.topology();
    let holder = topology.holder(&place.datacenter, &place.rack, place.token);
    let Some((id, node)) = holder.and_then(|id| Some((id, topology.node(id)?))) else { return Ok(()) };
    let has_redis = environment.settings().protocol == Protocol::Resp;
    if place == own {
        return if has_redis { Ok(()) } else { memcached::heal(environment, place) };
    }
    let peer = environment.peer(node);
    if !peer.is_up || !peer.is_normal {
        return Ok(());
    }
    if !has_redis {
        return memcached::heal(environment, place);
    }
    if peer.is_c {
        return heal_c_node(environment, id, node, place);
    }
    let token = place.token.0.to_string();
    let offered =
        environment.node(id, node).and_then(|mut node| node.ask_bytes(&hints_question(place, &token, "offer")));
    offered.map(drop).map_err(|error| error.to_string())
}

fn heal_c_node(environment: &dyn Environment, peer: PeerId, node: &Node, place: &Place) -> Result<(), String> {
    // Without its keys it would have to be compared, which only an operator can decide: it has no pauses.
    if environment.control().hints().backlog(place).keys == 0 {
        return Ok(());
    }
    let target = environment.node(peer, node).map_err(|error| error.to_string())?;
    let keys = Session::open(environment)?.with_target(peer, place.clone(), target).heal()?;
    tracing::info!("{keys} keys were copied to {}:{}, which had missed writes", node.host, node.port);
    Ok(())
}
