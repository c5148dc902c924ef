//! A node that was away is not read, and executes nothing before the other replicas, until it has what it has missed.
//! Owns: the steps after an absence, and whether a node can wait.
//!
//! # What happens without it
//!
//! Some commands are executed by one replica first, the leader, and the others get their effects (`coordinator::plain::leader`). If a node leads as
//! soon as it answers, a queue hands out what was taken before. R is the leader of `q` whenever it answers:
//!
//! | | R | S | T |
//! |---|---|---|---|
//! | R is stopped | 1 2 3 | 1 2 3 | 1 2 3 |
//! | `LPOP q` gives 1. S was the leader | 1 2 3 | 2 3 | 2 3 |
//! | R is started. `LPOP q` gives **1** again | 2 3 | 2 3 | 2 3 |
//!
//! The same happens to an entry that R adds to a stream whose last entries it lacks, and to a client that reads an old value from R and writes what
//! follows from it.
//!
//! # What is done
//!
//! 1. A node starts in the state RESUMING: it takes writes, but is not read and leads nothing, also for its own clients. It says so in its reply to
//!    the greeting that begins each link. So no node sends it a request before it knows that.
//! 2. It asks all members for their hints, and copies these keys (`healing::catch_up`).
//! 3. The members of its datacenter pause the writes of their clients. If none of them has got a new hint, the node has everything. Each of them
//!    confirms that it knows this, and that it has a link to the node. Then the writes go on. Other datacenters have leaders of their own, and
//!    each question to them would make the pause longer.
//!
//! Step 3 needs the pause. If the members learned one after the other that R is complete, one of them would send `LPOP q` to R while another one
//! still sends it to S, and both would get the same element. And without the confirmed links a member could go on writing to S and T alone.
//! Clients that wait at the old leader (BLPOP) wait at the new one from then on.
//!
//! A node that has been cut off from more than half of the members does the same from step 2 when the links work again. It notifies the others; until
//! they know, for some tenths of a second, they may still ask it. A node that was not cut off from so many goes on meanwhile: if both sides waited for
//! each other, no replica would be read.
//!
//! # When waiting is of no use
//!
//! A node goes on with what it has, and says so in its log, if no other replica in its datacenter can be read for some of its keys: because there is
//! none, because all of them were started together and wait as well, or because they cannot be reached. It also goes on if
//! copying or the pause fails again and again. C nodes do not know that a node is not to be read, so it does not wait if there are any.

use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_ring::{PeerId, Place, Topology};
use dynomite_state::write_pause::PAUSE_MAX;
use dynomite_state::{HintsCall, MissingData, PauseCall, PauseScope, PauseStatus, PauseStep};

use super::functions;
use super::session::HealingSession;
use crate::environment::Environment;
use crate::member_calls::{CalledMember, begin_pause, call_members, list_hints, pause, round_pause, tell};
use crate::quiescence::{FillDecision, LIMIT, Quiet, all_are};

/// For each step of the pause. Writes that are under way may have to reach another continent.
const STEP_PATIENCE: Duration = Duration::from_millis(500);
/// Until the next attempt. Several nodes may have been started together.
const RETRY: Duration = Duration::from_millis(40);
/// After failures. Writes may have been paused unnecessarily.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// If copying fails for so long, the node is read all the same.
const PATIENCE: Duration = Duration::from_secs(30);
/// The same after so many pauses that have failed: clients wait in each of them.
const PAUSES_MAX: u32 = 4;

/// Returns true if another rack of this datacenter can be read for every key of this node.
pub fn others_serve(topology: &Topology, is_read: impl Fn(PeerId) -> bool) -> bool {
    let racks = &topology.own_datacenter().racks;
    let Some(own) = racks.iter().find(|rack| rack.name == topology.own().rack) else { return false };
    // Owners change only at the tokens of the racks.
    let tokens = racks.iter().flat_map(|rack| rack.continuum.entries()).map(|(token, _)| token);
    let mut tokens = tokens.filter(|token| own.continuum.owner(*token) == Some(PeerId::SELF));
    racks.len() > 1
        && tokens.all(|token| {
            let mut others = racks.iter().filter(|rack| rack.name != own.name);
            others.any(|rack| rack.continuum.owner(token).is_some_and(&is_read))
        })
}

/// Returns true if this node reaches fewer than half of the members, itself included.
pub fn is_cut_off(environment: &dyn Environment) -> bool {
    let topology = environment.topology();
    let all = topology.nodes().count();
    let reached = 1 + topology.nodes().skip(1).filter(|(_, node)| environment.peer(node).has_links).count();
    reached * 2 < all
}

/// Most members were not reached for some time: notices whether this node has missed writes, and is not to be read now.
pub fn notice(environment: &dyn Environment) -> Result<(), String> {
    if !can_wait(environment) {
        return Ok(());
    }
    let mut session = HealingSession::open(environment)?;
    let place = session.place.clone();
    if list_hints(&mut session.members, &place, 0)?.iter().all(|(backlog, _)| backlog.is_empty()) {
        return functions::copy(environment, &mut session.members, true);
    }
    tracing::warn!("this node was cut off from most others and has missed writes: it is not read until it has them");
    environment.shared().lack(MissingData::Writes);
    tell(&mut session.members, &place, &HintsCall::CatchesUp).map(drop)
}

/// If this node may lack writes, copies them (`heal`), and then lets the node be read. If that is not possible, it is read at once.
pub fn end(environment: &dyn Environment, mut heal: impl FnMut() -> Result<(), String>) {
    let (shared, stats) = (environment.shared(), environment.stats());
    let (mut failing_since, mut healed, mut delay) = (None::<Moment>, 0, RETRY);
    let (mut missed_max, mut failed_pauses) = (0, 0);
    while shared.lacks(MissingData::Writes) && shared.may_heal() {
        // The node stays RESUMING until it has the keys of its range, so writes would be paused in vain. A later round goes on.
        if shared.lacks(MissingData::Keys) {
            return;
        }
        // Its data may take long to load. Until then it cannot be read.
        if environment.datastore().and_then(|mut own| own.ask(&["DBSIZE"])).is_err() {
            environment.sleep(RETRY * 5);
            continue;
        }
        if !can_wait(environment) {
            tracing::info!(
                "no other replica can be read for all keys of this node, so it does not wait for writes that it may have missed"
            );
            break;
        }
        let done = heal().map_err(Obstacle::Failed).and_then(|()| be_read(environment, missed_max));
        stats.set(Stat::healing, 0);
        let why = match done {
            Ok(()) => return,
            Err(Obstacle::Busy) => "writes are paused for other nodes".to_owned(),
            Err(Obstacle::Missed(keys)) => {
                // Every replica misses a write occasionally.
                (missed_max, delay) = (missed_max.saturating_mul(2) | 1, RETRY);
                format!("it has missed writes of {keys} more keys")
            }
            Err(Obstacle::Failed(why)) => {
                delay = (delay * 2).min(RETRY_MAX);
                why
            }
            Err(Obstacle::PauseFailed(why)) => {
                (failed_pauses, delay) = (failed_pauses + 1, RETRY_MAX);
                why
            }
        };
        tracing::debug!("this node is not read yet: {why}");
        let (now, now_healed) = (environment.now(), stats.get(Stat::keys_healed));
        if std::mem::replace(&mut healed, now_healed) != now_healed {
            failing_since = None;
        }
        if now.since(*failing_since.get_or_insert(now)) > PATIENCE || failed_pauses == PAUSES_MAX {
            tracing::warn!("this node is read although it may lack writes that other replicas have: {why}");
            break;
        }
        environment.sleep(delay.mul_f64(1.0 + environment.part()));
    }
    if shared.may_heal() {
        shared.has(MissingData::Writes);
    }
}

/// Returns true if other replicas can be read meanwhile.
pub(crate) fn can_wait(environment: &dyn Environment) -> bool {
    let topology = environment.topology();
    let view = |peer: PeerId| topology.node(peer).map_or_default(|node| environment.peer(node));
    !has_c(environment) && others_serve(&topology, |peer| view(peer).is_up && view(peer).is_normal)
}

/// Returns true if this node could wait while all others work.
pub(crate) fn has_other_racks(environment: &dyn Environment) -> bool {
    !has_c(environment) && others_serve(&environment.topology(), |_| true)
}

pub(crate) fn has_c(environment: &dyn Environment) -> bool {
    environment.topology().nodes().skip(1).any(|(_, node)| environment.peer(node).is_c)
}

/// The datastore was restarted. This node is not read and leads nothing until it is compared, if others can answer.
pub(crate) fn notice_restart(environment: &dyn Environment) -> Result<(), String> {
    if !can_wait(environment) {
        return Ok(());
    }
    environment.shared().lack(MissingData::Lost);
    tell(&mut call_members(environment)?, &Place::of(environment.topology().own()), &HintsCall::CatchesUp).map(drop)
}

/// Why this node is not read yet.
enum Obstacle {
    /// Writes are paused for another node.
    Busy,
    /// It has missed writes of so many keys meanwhile.
    Missed(usize),
    Failed(String),
    /// Clients have waited in vain.
    PauseFailed(String),
}

impl From<String> for Obstacle {
    fn from(why: String) -> Obstacle {
        Obstacle::Failed(why)
    }
}

/// Lets the members of this datacenter know at one moment that this node has all writes, except for `missed_max` keys.
fn be_read(environment: &dyn Environment, missed_max: usize) -> Result<(), Obstacle> {
    let (mut members, topology) = (call_members(environment)?, environment.topology());
    let (place, id) = (Place::of(topology.own()), environment.random().max(1));
    let paused = PauseCall { id, place, scope: PauseScope::Clients, limit: LIMIT };
    // Writes are not to wait for a link.
    for (reaches, member) in tell(&mut members, &paused.place, &HintsCall::Reaches)?.iter().zip(&members) {
        if reaches != "1" {
            return Err(format!("{} has no link to this node yet", member.name).into());
        }
    }
    check_hints(&mut members, &paused.place, missed_max)?;
    members.retain(|member| topology.is_near(member.peer));
    let started = environment.now();
    while begin_pause(environment, &paused, &mut members)? == PauseStatus::Busy {
        match environment.now().since(started) {
            taken if taken < PAUSE_MAX => environment.sleep(round_pause(taken)),
            _ => return Err(Obstacle::Busy),
        }
    }
    be_read_under_pause(environment, &paused, &mut members, missed_max).map_err(|obstacle| {
        let _ = pause(environment, &paused, PauseStep::Cancel, &mut members);
        if let Obstacle::Failed(why) = obstacle { Obstacle::PauseFailed(why) } else { obstacle }
    })
}

fn check_hints(members: &mut [CalledMember], place: &Place, missed_max: usize) -> Result<(), Obstacle> {
    list_hints(members, place, 0)?.into_iter().try_for_each(|(backlog, _)| match backlog.needs_rebuild() {
        false if backlog.keys > missed_max => Err(Obstacle::Missed(backlog.keys)),
        false => Ok(()),
        true => Err("it has missed writes of unknown keys".to_owned().into()),
    })
}

fn be_read_under_pause(
    environment: &dyn Environment,
    paused: &PauseCall,
    members: &mut [CalledMember],
    missed_max: usize,
) -> Result<(), Obstacle> {
    let mut quiet = Quiet::default();
    ask_until_done(environment, (paused, PauseStep::Wait), members, |answers| quiet.on_round(answers))?;
    check_hints(members, &paused.place, missed_max)?;
    if let Err(why) = functions::copy(environment, members, true) {
        tracing::warn!("this node may lack functions (FUNCTION LOAD) that others have: {why}");
    }
    // With gossip the members learn it from the state.
    environment.shared().has(MissingData::Writes);
    let learned = ask_until_done(environment, (paused, PauseStep::Learn), members, |answers| {
        environment.shared().write_pause.learned(&paused.place);
        all_are(PauseStatus::Knows, answers)
    });
    if learned.is_err() {
        environment.shared().lack(MissingData::Writes);
        tell(members, &paused.place, &HintsCall::CatchesUp)?;
        return learned;
    }
    pause(environment, paused, PauseStep::End, members)?;
    tracing::info!("this node has all writes, and is read");
    Ok(())
}

/// Asks all members for a step of the pause until `decide` is content with their answers.
fn ask_until_done(
    environment: &dyn Environment,
    (paused, step): (&PauseCall, PauseStep),
    members: &mut [CalledMember],
    mut decide: impl FnMut(&[PauseStatus]) -> FillDecision,
) -> Result<(), Obstacle> {
    let started = environment.now();
    loop {
        let answers = pause(environment, paused, step, members)?;
        let taken = environment.now().since(started);
        match decide(&answers) {
            FillDecision::Done => return Ok(()),
            FillDecision::Failed(number) if answers[number] == PauseStatus::Busy => return Err(Obstacle::Busy),
            FillDecision::Wait if taken < STEP_PATIENCE => environment.sleep(round_pause(taken)),
            _ if step == PauseStep::Wait => return Err("writes are under way for too long".to_owned().into()),
            _ => return Err("a member does not learn that this node has all writes".to_owned().into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;

    #[test]
    fn a_node_waits_only_if_others_can_be_read_for_all_of_its_keys() {
        let check = |topology: &str, unread: &[u32], expected: bool| {
            let found = others_serve(&sketch(topology), |peer| !unread.contains(&peer.0));
            assert_eq!(found, expected, "{topology} {unread:?}");
        };
        check("a/r1:0 a/r2:0 a/r3:0", &[], true);
        check("a/r1:0 a/r2:0 a/r3:0", &[1], true);
        check("a/r1:0 a/r2:0 a/r3:0", &[1, 2], false);
        check("a/r1:0", &[], false);
        check("a/r1:0 b/r1:0", &[], false);
        // The node 1 has other keys, and so has 3.
        check("a/r1:40 a/r1:99 a/r2:40 a/r2:99", &[1, 3], true);
        check("a/r1:40 a/r1:99 a/r2:40 a/r2:99", &[2], false);
        // Two nodes share the range of this one.
        check("a/r1:40 a/r1:99 a/r2:20 a/r2:99", &[2], false);
        check("a/r1:40 a/r1:99 a/r2:20 a/r2:99", &[3], false);
    }
}
