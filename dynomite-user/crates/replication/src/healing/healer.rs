//! The tasks of a node that keep replicas equal: it looks again and again whether it or another one has missed writes.
//! Owns: the order of these tasks. `session` copies keys; `pass` compares them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dynomite_base::{Moment, Stat, lock};
use dynomite_protocol::Protocol;
use dynomite_protocol::resp::info_fields::{evicts, keys_in};
use dynomite_ring::{Node, PeerId, Place, Topology};
use dynomite_state::{Backlog, DatastoreFault, HintsCall, Missed, MissingData, UnknownCause};

use super::missed::follow_owners;
use super::pass::{Pass, RackName, URGENT_PERCENT, other_racks};
use super::rebuild::INCOMPLETE;
use super::restarts::{RECENT_SECONDS, RestartCheck, Restarts, uptime};
use super::session::HealingSession;
use super::warming::Warmer;
use super::{absence, functions, memcached, rebuild};
use crate::conversation::Conversation;
use crate::environment::Environment;
use crate::join::marker_of;
use crate::member_calls::{are_all, list_hints};
use crate::runner::Attempts;

/// How often a node looks whether a replica that has missed writes is back.
pub const PERIOD: Duration = Duration::from_secs(1);
/// With fewer copied keys the log says nothing, unless the node was away: a busy replica may miss some every second.
const MANY: usize = 100;
/// Between two comparisons of all keys.
const COMPARE_PERIOD: Duration = Duration::from_secs(600);
/// After the start. If the last process was killed, other replicas may lack the writes that were under way, and no node has hints for them.
const COMPARE_FIRST: Duration = Duration::from_secs(30);
/// If no other replica is known to be complete for so long, as after a start of all datastores, most of them decide what is right.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(30);

/// If the writes of an outage cannot be copied in this time, the datastore is read without them.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node with an empty datastore waits to learn whether the whole cluster is new, and how often it asks.
const UNSURE_TIMEOUT: Duration = Duration::from_secs(3);
const UNSURE_PAUSE: Duration = Duration::from_millis(50);
/// Datastores whose uptimes differ by less were started together.
const TOGETHER_SECONDS: u64 = 10;

/// A comparison of this node's datastore with those of other replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ComparisonJob {
    /// Every few minutes.
    Periodic,
    /// A node has lost its hints. All nodes compare at once.
    LostHints,
    /// An operator wants all keys to be compared, and those that differ to be repaired. `is_dry`: they are only counted. `from`: this rack is
    /// right wherever replicas differ.
    All { is_dry: bool, from: Option<RackName> },
    /// This node's datastore is wrong wherever it differs.
    Rebuild,
}

/// Tasks for the next round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingTasks {
    /// Other nodes may have hints for this one.
    pub heals: bool,
    /// This node was cut off from most others until now.
    pub is_back: bool,
    pub repair: Option<ComparisonJob>,
}

/// Tasks that come from other threads.
#[derive(Default)]
pub struct Tasks(Mutex<PendingTasks>);

impl Tasks {
    pub fn lock(&self) -> MutexGuard<'_, PendingTasks> {
        lock(&self.0)
    }
}

#[derive(Default)]
pub struct Healer {
    restarts: Restarts,
    warmer: Warmer,
    /// The time of the hint that the datastore got for `Content::Unknown`, until that is decided.
    unsure_since: Option<u64>,
    /// That of the last round.
    topology: Option<Arc<Topology>>,
    /// The next comparison is due.
    compare_at: Moment,
    /// Since when no other replica is known to be complete, although this one needs one.
    lacks_sources: Option<Moment>,
    /// Since when the writes of an outage that is over are being copied.
    behind_since: Option<Moment>,
    /// The datastore had no key after its last restart.
    was_emptied: bool,
    attempts: Attempts,
}

impl Healer {
    pub fn new(now: Moment) -> Healer {
        Healer { compare_at: now + COMPARE_FIRST, ..Healer::default() }
    }

    /// Does what is to be done now. The error says what has failed: it is tried again in the next round, which should begin after `PERIOD`.
    pub fn round(&mut self, environment: &dyn Environment, tasks: &Tasks) -> Result<(), String> {
        let mut wanted = std::mem::take(&mut *tasks.lock());
        if environment.shared().mode.has_log() {
            self.compare_at = environment.now() + COMPARE_FIRST;
        }
        let is_due = environment.settings().compare_percent > 0 && self.compare_at <= environment.now();
        if wanted.repair.is_none() && is_due {
            wanted.repair = Some(ComparisonJob::Periodic);
        }
        self.work(environment, tasks, wanted)
    }

    fn work(&mut self, environment: &dyn Environment, tasks: &Tasks, mut wanted: PendingTasks) -> Result<(), String> {
        let shared = environment.shared();
        if shared.mode.has_log() {
            return self.work_beside_log(environment, tasks, &wanted);
        }
        let outages = shared.datastore.ended_outage();
        wanted.heals |= outages.is_some();
        let done = self.run_tasks(environment, tasks, wanted);
        let Some(outages) = outages else {
            self.behind_since = None;
            return done;
        };
        let backlog = shared.hints.backlog(&Place::of(environment.topology().own()));
        let is_complete = match backlog.cause {
            // If all datastores were restarted together, no source may ever come, and no other replica is better.
            Some(UnknownCause::LostData) => content(environment, !self.was_emptied) == Ok(InitialContent::Complete),
            _ => done.is_ok() && backlog.is_empty() || !absence::can_wait(environment),
        };
        let behind_for = environment.now().since(*self.behind_since.get_or_insert(environment.now()));
        // A ready node tells an operator that the next rack may be restarted, which may have the only copy.
        let is_empty = self.was_emptied && backlog.cause == Some(UnknownCause::LostData);
        if is_complete || !is_empty && behind_for >= BEHIND_TIMEOUT {
            shared.datastore.end_datastore_outages(outages);
            self.behind_since = None;
        }
        done
    }

    /// The log keeps the replicas equal. Hints then come only from the time before it, and from an operator's comparison.
    fn work_beside_log(
        &mut self,
        environment: &dyn Environment,
        tasks: &Tasks,
        wanted: &PendingTasks,
    ) -> Result<(), String> {
        let (shared, own) = (environment.shared(), Place::of(environment.topology().own()));
        shared.datastore.leave_datastore_to_log();
        // No other node offers this one its own hints, such as that of a key whose copy has failed.
        let heals = wanted.heals || shared.hints.backlog(&own).keys > 0;
        let done = match &wanted.repair {
            Some(ComparisonJob::Rebuild) => rebuild::by_log(environment).map(|()| shared.has(MissingData::Keys)),
            Some(repair) => self.compare(environment, tasks, repair),
            None if environment.settings().protocol == Protocol::Memcache => return Ok(()),
            None if heals => HealingSession::open(environment).and_then(|mut session| session.heal()).map(drop),
            None => Ok(()),
        };
        environment.stats().set(Stat::comparing, 0);
        for (place, _) in shared.hints.places(environment.wall_millis()) {
            if let Err(why) = help(environment, &place, &own) {
                tracing::debug!("{}:{} has not received its hints yet: {why}", place.datacenter, place.rack);
            }
        }
        if let (Err(why), Some(_)) = (&done, &wanted.repair) {
            tracing::warn!("the job has failed: {why}");
            shared.jobs.fail_comparison(why, environment.wall_millis());
        }
        done
    }

    fn run_tasks(
        &mut self,
        environment: &dyn Environment,
        tasks: &Tasks,
        mut wanted: PendingTasks,
    ) -> Result<(), String> {
        let (topology, shared) = (environment.topology(), environment.shared());
        if let Some(before) =
            self.topology.replace(topology.clone()).filter(|before| before.epoch() != topology.epoch())
        {
            follow_owners(
                &shared.hints,
                (&before, &topology),
                &|key| environment.token(key),
                environment.wall_millis(),
            );
        }
        if shared.lacks(MissingData::Lost) && !absence::can_wait(environment) {
            shared.has(MissingData::Lost);
        }
        shared.datastore.set_datastore_replicated(absence::has_other_racks(environment));
        if topology.is_alone() {
            shared.has(MissingData::Writes);
            return Ok(());
        }
        let (own, has_redis) = (Place::of(topology.own()), environment.settings().protocol == Protocol::Resp);
        if wanted.heals || wanted.is_back || !has_redis {
            shared.set_confirmed(!has_redis);
        }
        if has_redis {
            self.watch_datastore(environment, &own);
            if std::mem::take(&mut wanted.is_back)
                && let Err(why) = absence::notice(environment)
            {
                tracing::debug!("it is not known whether this node has missed writes: {why}");
            }
            absence::end(environment, || match self.is_unsure(environment, &own) {
                true => HealingSession::open(environment)?.heal().map(drop),
                false => heal(environment, tasks, &PendingTasks::default(), &mut self.lacks_sources),
            });
            while shared.may_heal() && self.is_unsure(environment, &own) {
                environment.sleep(UNSURE_PAUSE);
            }
        }
        if shared.hints.take_damaged() {
            // A memcached is flushed instead of compared, so one replica is left out.
            let nodes = topology.nodes().filter(|(peer, _)| has_redis || *peer != PeerId::SELF);
            let missed = nodes.map(|(_, node)| (Arc::new(Place::of(node)), Missed::Unknown(UnknownCause::LostHints)));
            shared.hints.add(missed, environment.wall_millis());
        }
        if absence::is_cut_off(environment) {
            shared.hints.reset_age(environment.wall_millis());
        }
        let behind = shared.hints.places(environment.wall_millis());
        for (place, _) in &behind {
            if let Err(why) = help(environment, place, &own) {
                tracing::debug!("{}:{} has not received its missed writes yet: {why}", place.datacenter, place.rack);
            }
        }
        if !has_redis {
            self.warmer.round(environment);
            return Ok(());
        }
        wanted.heals |= behind.iter().any(|(place, _)| *place == own);
        let has_all_links = || topology.nodes().skip(1).all(|(_, node)| environment.peer(node).has_links);
        wanted.heals |= !shared.is_confirmed() && has_all_links();
        if wanted == PendingTasks::default() {
            return Ok(());
        }
        if !shared.may_heal() {
            // The periodic comparison and the search for hints come again by themselves. Any other job is requested once.
            let Some(job) = wanted.repair.filter(|job| *job != ComparisonJob::Periodic) else { return Ok(()) };
            tasks.lock().repair.get_or_insert(job);
            let why = "the node may not copy keys in its present state";
            if self.attempts.is_news(why) {
                tracing::info!("a job waits: {why}");
            }
            return Err(why.to_owned());
        }
        let mut done = heal(environment, tasks, &wanted, &mut self.lacks_sources);
        environment.stats().set(Stat::healing, 0);
        if let Some(repair) = &wanted.repair {
            done = done.and_then(|()| self.compare(environment, tasks, repair));
            environment.stats().set(Stat::comparing, 0);
            self.compare_at = environment.now() + COMPARE_PERIOD;
        }
        match done {
            Ok(()) => {
                self.attempts = Attempts::default();
                if wanted.repair == Some(ComparisonJob::Rebuild) && tasks.lock().repair != Some(ComparisonJob::Rebuild)
                {
                    shared.has(MissingData::Keys);
                }
                Ok(())
            }
            Err(why) => {
                environment.stats().bump(Stat::heal_failures);
                if !topology.has_one_copy() && self.attempts.is_news(&why) {
                    tracing::warn!(
                        "this node's datastore may lack writes that other replicas have: {why}; it is tried again"
                    );
                }
                let mut again = tasks.lock();
                again.heals = true;
                again.repair = again.repair.take().or(wanted.repair);
                Err(why)
            }
        }
    }

    /// Compares all keys. Missed writes are healed meanwhile, and the regular comparison gives way to any other.
    fn compare(&mut self, environment: &dyn Environment, tasks: &Tasks, repair: &ComparisonJob) -> Result<(), String> {
        let urgent = Pass { percent: URGENT_PERCENT, is_urgent: true, ..Pass::default() };
        let pass = match repair {
            // A comparison reads every key, which ends the order of their use, and it would copy evicted keys back.
            ComparisonJob::Periodic if any_evicts(environment)? => return Ok(()),
            ComparisonJob::Periodic => Pass { percent: environment.settings().compare_percent, ..Pass::default() },
            ComparisonJob::LostHints => urgent,
            ComparisonJob::All { is_dry, from } => {
                Pass { is_dry: *is_dry, asks_all: true, from: from.as_ref(), ..urgent }
            }
            ComparisonJob::Rebuild => return Ok(()),
        };
        self.run_pass(environment, tasks, pass).map(drop)
    }

    /// Removes the differences that plain replication would leave to the log: before the change those in which most replicas agree,
    /// and after it all others. Returns false if that must be done again.
    pub fn make_equal(&mut self, environment: &dyn Environment, tasks: &Tasks) -> Result<bool, String> {
        let topology = environment.topology();
        // The pass leaves out a replica that is unreachable, and so the keys that only it has.
        let view = |peer| topology.node(peer).map(|node| environment.peer(node));
        let is_read = |peer| view(peer).is_some_and(|view| view.has_links && view.is_normal);
        let are_read = || {
            other_racks(&topology).into_iter().flatten().all(is_read) && environment.shared().datastore.is_readable()
        };
        let decides_all = environment.shared().mode.has_log();
        // The log copies no absence, so keys are deleted before it begins.
        let deletes = !decides_all;
        let pass =
            Pass { percent: URGENT_PERCENT, is_urgent: true, asks_all: true, decides_all, deletes, ..Pass::default() };
        let done = if are_read() { self.run_pass(environment, tasks, pass) } else { Ok(false) };
        environment.stats().set(Stat::comparing, 0);
        Ok(done? && are_read())
    }

    /// Returns true if the pass has reached its end with the answers of all replicas.
    fn run_pass(&mut self, environment: &dyn Environment, tasks: &Tasks, pass: Pass<'_>) -> Result<bool, String> {
        let mut session = HealingSession::open(environment)?;
        if session.members.is_empty() {
            return Ok(false);
        }
        environment.stats().set(Stat::comparing, 1);
        let started = environment.now();
        let mut worked = started;
        let found = session.compare_all(pass, &mut || {
            let now = environment.now();
            if now.since(worked) >= PERIOD || environment.shared().datastore.has(DatastoreFault::Restarted) {
                let heals = std::mem::take(&mut tasks.lock().heals);
                // A failure is logged and tried again.
                let _ = self.work(environment, tasks, PendingTasks { heals, ..PendingTasks::default() });
                worked = environment.now();
            }
            pass.is_urgent || tasks.lock().repair.is_none()
        })?;
        let is_complete = found.as_ref().is_some_and(|found| found.unasked == 0);
        if let Some(found) = found.filter(|found| pass.is_urgent || !found.differing.is_empty()) {
            tracing::info!(
                "{} keys were compared with another replica in {:?}: {} differ, for {} of them no replica is known to be right",
                found.compared,
                environment.now().since(started),
                found.differing.len(),
                found.undecided
            );
            if found.unasked > 0 && pass.asks_all {
                let count = found.unasked;
                let why = format!("{count} keys were not repaired because a replica did not answer: repeat the repair");
                tracing::warn!("{why}");
                environment.shared().jobs.fail_comparison(&why, environment.wall_millis());
            }
        }
        session.heal().map(|_| is_complete)
    }

    /// Asks again whether other datastores have keys. Returns true if it is worth waiting for the answer.
    fn is_unsure(&mut self, environment: &dyn Environment, own: &Place) -> bool {
        if self.unsure_since.is_some() || environment.shared().datastore.has(DatastoreFault::Restarted) {
            self.watch_datastore(environment, own);
        }
        self.unsure_since
            .is_some_and(|since| Duration::from_millis(environment.wall_millis().abs_diff(since)) < UNSURE_TIMEOUT)
    }

    /// A datastore that was restarted may lack its last writes, or everything.
    fn watch_datastore(&mut self, environment: &dyn Environment, own: &Place) {
        let shared = environment.shared();
        let restarts = shared.datastore.restarts_so_far();
        let Ok((run_id, seen)) = self.restarts.look(environment) else { return };
        // After a failure the next look is the first one again.
        if self.on_datastore(environment, own, seen).is_ok() {
            shared.datastore.accept_datastore(run_id, restarts);
            shared.datastore.set_datastore_replicated(absence::has_other_racks(environment));
        }
    }

    fn on_datastore(&mut self, environment: &dyn Environment, own: &Place, seen: RestartCheck) -> Result<(), String> {
        let (hints, now) = (&environment.shared().hints, environment.wall_millis());
        let content = match (seen, self.unsure_since) {
            // The only replica has nothing to be compared with. Whatever it holds is what a new rack must copy.
            _ if environment.topology().has_one_copy() && self.unsure_since.is_none() => return Ok(()),
            (RestartCheck::Restarted, _) => {
                self.was_emptied = environment.datastore().is_ok_and(|mut own| own.key_count() == Some(0));
                InitialContent::Incomplete
            }
            (RestartCheck::First, _) => content(environment, true)?,
            (RestartCheck::Same, Some(since)) => {
                match content(environment, false) {
                    Ok(InitialContent::Complete) => hints.remove_unknown(own, since),
                    Ok(InitialContent::Unknown) | Err(_) if hints.backlog(own).unknown_at == since => return Ok(()),
                    _ => {}
                }
                self.unsure_since = None;
                return Ok(());
            }
            (RestartCheck::Same, None) => return Ok(()),
        };
        self.unsure_since = (content == InitialContent::Unknown && hints.backlog(own).is_empty()).then_some(now);
        if content == InitialContent::Incomplete && environment.shared().may_heal() {
            tracing::warn!("the datastore was restarted, or has no data: it is compared with other replicas");
        }
        if content != InitialContent::Complete {
            hints.add([(Arc::new(own.clone()), Missed::Unknown(UnknownCause::LostData))], now);
        }
        if seen == RestartCheck::Restarted
            && let Err(why) = absence::notice_restart(environment)
        {
            tracing::debug!("not all nodes know that this one is not to be read: {why}");
        }
        Ok(())
    }
}

/// The content of the datastore at the start of its node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InitialContent {
    Complete,
    /// It was empty or restarted and that of another node was not, or a copy to it was interrupted.
    Incomplete,
    /// It was empty, and other replicas are not reached or not read yet, as in a new cluster.
    Unknown,
}

/// `is_first`: it is not known yet whether it was empty. Later it has the first writes of clients, as the others have.
fn content(environment: &dyn Environment, is_first: bool) -> Result<InitialContent, String> {
    let mut own = environment.datastore().map_err(|error| error.to_string())?;
    if own.ask(&["EXISTS", INCOMPLETE]).is_ok_and(|count| count == "1") {
        return Ok(InitialContent::Incomplete);
    }
    let (has_keys, own_uptime) = (own.key_count() != Some(0), uptime(&mut own).map_err(|error| error.to_string())?);
    let is_recent = own_uptime <= RECENT_SECONDS;
    if has_keys && is_first && !is_recent {
        return Ok(InitialContent::Complete);
    }
    let replicas: Vec<_> = other_racks(&environment.topology()).into_iter().flatten().collect();
    let mut session = HealingSession::open(environment)?;
    // After a reboot of this host it may have an old snapshot, or only the writes since this node's start.
    let was_running_before = |peer: &PeerId| {
        session.node(*peer).ok().and_then(|node| uptime(node).ok()) > Some(own_uptime + TOGETHER_SECONDS)
    };
    if has_keys && is_recent && replicas.iter().any(was_running_before) {
        return Ok(InitialContent::Incomplete);
    }
    if has_keys && is_first {
        return Ok(InitialContent::Complete);
    }
    // Keys of other ranges are no sign of a loss.
    let has_replica = session.members.iter().any(|member| replicas.contains(&member.peer));
    let others = session.members.iter_mut().filter(|member| replicas.contains(&member.peer));
    let most = if is_first { 0 } else { 2 * own.key_count().unwrap_or(0) };
    // A node that is not read answers INFO. It may be waiting for this one.
    let count = |node: &mut Conversation| {
        node.key_count()
            .or_else(|| Some(keys_in(&node.ask(&["INFO", "keyspace"]).ok()?)).filter(|count| *count <= most))
    };
    let others: Vec<_> = others.map(|member| (member.peer, count(&mut member.node))).collect();
    for (peer, _) in others.iter().filter(|(_, count)| *count > Some(most)) {
        if session.may_lack_keys_of(*peer).unwrap_or(true) {
            return Ok(InitialContent::Incomplete);
        }
    }
    let is_unknown = others.iter().any(|(_, count)| count.is_none())
        || !has_replica && !replicas.is_empty() && !absence::has_c(environment);
    Ok(if is_unknown { InitialContent::Unknown } else { InitialContent::Complete })
}

fn heal(
    environment: &dyn Environment,
    tasks: &Tasks,
    wanted: &PendingTasks,
    lacks_sources: &mut Option<Moment>,
) -> Result<(), String> {
    let is_rebuild = wanted.repair == Some(ComparisonJob::Rebuild);
    if is_rebuild && environment.awaits_c_nodes() {
        tracing::info!(
            "the copy waits for the C nodes to connect, for up to server_retry_timeout or two gossip rounds"
        );
    }
    while is_rebuild && environment.awaits_c_nodes() && environment.shared().may_heal() {
        environment.sleep(UNSURE_PAUSE);
    }
    let mut session = HealingSession::open(environment)?;
    if is_rebuild {
        session.call_c_sources();
    } else if session.members.is_empty() {
        environment.shared().set_confirmed(are_all(environment, &[]));
        return Ok(());
    }
    let stats = environment.stats();
    stats.set(Stat::healing, 1);
    let keys = session.heal()?;
    if keys >= MANY || keys > 0 && environment.shared().lacks_anything() {
        tracing::info!("{keys} keys were copied from other replicas, because this node had missed writes");
    }
    compare_if_unknown(&mut session, tasks, is_rebuild, lacks_sources)?;
    session.check_complete()?;
    if are_all(environment, &session.members) {
        environment.shared().set_confirmed(true);
    }
    Ok(())
}

/// Other nodes know that this one has missed writes, but not of which keys.
fn compare_if_unknown(
    session: &mut HealingSession<'_>,
    tasks: &Tasks,
    is_asked: bool,
    lacks_sources: &mut Option<Moment>,
) -> Result<(), String> {
    let (environment, place) = (session.environment, session.place.clone());
    let shared = environment.shared();
    let (own, others) = (shared.hints.backlog(&place), list_hints(&mut session.members, &place, 0)?);
    let others = session.members.iter().zip(others).map(|(member, (backlog, _))| (member.peer, backlog));
    let backlogs: BTreeMap<PeerId, Backlog> = others.chain([(PeerId::SELF, own)]).collect();
    let cause = backlogs.values().filter_map(|backlog| backlog.cause).max();
    let needs_rebuild = is_asked || backlogs.values().any(Backlog::needs_rebuild);
    shared
        .set_exact_hints(!is_asked && backlogs.values().all(|backlog| backlog.cause != Some(UnknownCause::LostHints)));
    // Hints that were lost while this node was away were most likely for it.
    let is_suspect = cause.is_some() && shared.lacks(MissingData::Writes);
    // A node that has lost its hints has also forgotten what its own datastore has missed, so it must not replace what a quorum has acknowledged.
    let has_lost_hints = |(peer, backlog): (&PeerId, &Backlog)| backlog.cause.filter(|_| !needs_rebuild).map(|_| *peer);
    let doubtful = backlogs.iter().filter_map(has_lost_hints).collect();
    let racks = if needs_rebuild || is_suspect { session.source_racks(&doubtful)? } else { Vec::new() };
    if !needs_rebuild && racks.is_empty() {
        if cause.is_some() {
            tracing::warn!("a node has lost its hints: this node compares its keys with other replicas");
            tasks.lock().repair.get_or_insert(ComparisonJob::LostHints);
        }
        *lacks_sources = None;
        return remove_unknown(session, &backlogs);
    }
    let has_missed = cause == Some(UnknownCause::MissedWrites);
    functions::copy(environment, &mut session.members, has_missed)?;
    // A join replaces the previous data, however much they are.
    let marker = marker_of(&place);
    let joins = session.own.ask(&["EXISTS", &marker]).is_ok_and(|count| count == "1");
    if is_asked && !joins && !session.has_enough_sources()? {
        return Err("other replicas have far fewer keys than this one: nothing is replaced".to_owned());
    }
    // Others answer reads meanwhile.
    match own.needs_rebuild() && !racks.is_empty() && absence::can_wait(environment) {
        true => shared.lack(MissingData::Lost),
        false => shared.has(MissingData::Lost),
    }
    let started = environment.now();
    // A node that is not read until it has the keys should have them soon.
    let percent = if shared.lacks_anything() { 100 } else { URGENT_PERCENT };
    let pass = Pass { percent, is_urgent: true, ..Pass::default() };
    let deletes = is_asked || has_missed || session.proves_deletions(&racks, own.needs_rebuild())?;
    let compared = match racks.into_iter().next() {
        Some(rack) if is_asked && own.cause.is_none() && !shared.lacks_anything() => {
            session.rebuild_on_demand(rack, pass)?
        }
        Some(rack) => session.rebuild(rack, pass, deletes)?,
        None if has_missed && !is_asked => session.merge(pass)?,
        None => None,
    };
    let lacks_for = environment.now().since(*lacks_sources.get_or_insert(started));
    match compared {
        Some(keys) => {
            let took = environment.now().since(started);
            tracing::info!("{keys} keys differed and were copied from another rack, in {took:?}");
            if is_asked && !session.skipped.is_empty() {
                let why = format!("the rebuild has not copied {} keys", session.skipped.len());
                tracing::warn!("{why}");
                shared.jobs.fail_comparison(&why, environment.wall_millis());
            } else if is_asked {
                environment.stats().set(Stat::keys_divergent, 0);
                environment.stats().set(Stat::keys_undecided, 0);
            }
        }
        None if is_asked || has_missed || lacks_for < SOURCES_TIMEOUT => {
            return Err("no other replica is known to have all writes".to_owned());
        }
        None if session.has_all() => {
            tracing::warn!("no replica is known to have all writes: this node compares its keys with all of them");
            session.compare_all(Pass { restores: true, asks_all: true, ..pass }, &mut || true)?;
            session.heal()?;
        }
        // As after a power failure, when not all datastores are back.
        None => {
            tracing::warn!("no replica is known to have all writes: this node goes on with what its datastore has");
        }
    }
    *lacks_sources = None;
    let _ = session.own.ask(&["DEL", INCOMPLETE, &marker][..if is_asked { 3 } else { 2 }]);
    remove_unknown(session, &backlogs)
}

/// Removes the hints for unknown keys that these nodes had for this one.
fn remove_unknown(session: &mut HealingSession<'_>, backlogs: &BTreeMap<PeerId, Backlog>) -> Result<(), String> {
    let (shared, place) = (session.environment.shared(), &session.place);
    let unknown_at = |peer| backlogs.get(&peer).map(|backlog| backlog.unknown_at).filter(|at| *at != 0);
    if let Some(at) = unknown_at(PeerId::SELF) {
        shared.hints.remove_unknown(place, at);
    }
    shared.has(MissingData::Lost);
    for member in &mut session.members {
        let Some(at) = unknown_at(member.peer) else { continue };
        let words = HintsCall::Compared(at).encode(place);
        member.node.ask(&words).map_err(|error| format!("{}: {error}", member.name))?;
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
        return if has_redis { Ok(()) } else { memcached::heal(environment, place, true) };
    }
    let peer = environment.peer(node);
    if peer.is_up && !has_redis && (peer.is_normal || environment.is_resuming(node)) {
        return memcached::heal(environment, place, peer.is_normal);
    }
    if !peer.is_up || !peer.is_normal {
        return Ok(());
    }
    if peer.is_c {
        return heal_c_node(environment, id, node, place);
    }
    let offered = environment.node(id, node).and_then(|mut node| node.ask(&HintsCall::Offer.encode(place)));
    offered.map(drop).map_err(|error| error.to_string())
}

fn heal_c_node(environment: &dyn Environment, peer: PeerId, node: &Node, place: &Place) -> Result<(), String> {
    // Without its keys it would have to be compared, which only an operator can decide: it has no pauses.
    if environment.shared().hints.backlog(place).keys == 0 {
        return Ok(());
    }
    let target = environment.node(peer, node).map_err(|error| error.to_string())?;
    let keys = HealingSession::open(environment)?.with_target(peer, place.clone(), target).heal()?;
    tracing::info!("{keys} keys were copied to {}:{}, which had missed writes", node.host, node.port);
    Ok(())
}

/// Returns true if the datastore of this node or of a member evicts keys.
fn any_evicts(environment: &dyn Environment) -> Result<bool, String> {
    let HealingSession { mut own, mut members, .. } = HealingSession::open(environment)?;
    let mut all = members.iter_mut().map(|member| &mut member.node).chain([&mut own]);
    Ok(all.any(|node| node.ask(&["INFO", "memory"]).is_ok_and(|info| evicts(&info))))
}
