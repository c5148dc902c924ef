//! Ends the service of a plain node when it meets the log of its cluster.

use std::time::Duration;

use dynomite_ring::Place;
use dynomite_state::{Basis, PauseCall, PauseScope, PauseStatus, PauseStep, Replicates, Rule};

use crate::datastore::{self, Content};
use crate::environment::ModeEnvironment;
use crate::members::{Members, ask_again};
use crate::plain::ToPlain;

const POLL: Duration = Duration::from_millis(2);
/// The plain writes in progress get so long to end.
const QUIET_TIMEOUT: Duration = Duration::from_secs(1);

/// Follows the members of a plain node. Returns true if the node must choose again. `was_empty`: its datastore had no keys when it
/// chose plain replication.
pub fn must_choose_again(cluster: &dyn ModeEnvironment, was_empty: bool) -> bool {
    ask_again(cluster, |_, replicates, _| replicates == Replicates::Log);
    let has_met_log = cluster.verifier().take_met_log() && Rule::ClustersLog.holds();
    // A rack with other keys may be the rest of a cluster, whose removed nodes call it.
    let lacks_racks = has_met_log
        && cluster.topology().has_one_copy()
        && (was_empty || datastore::content(cluster).is_ok_and(|found| found != Content::Keys));
    lacks_racks || Members::of(cluster).require_log(&Replicates::PlainForNow)
}

/// Returns true if a node whose configuration rules out the log must stop, because its cluster has the log.
pub fn must_have_log(cluster: &dyn ModeEnvironment) -> bool {
    Members::of(cluster).require_log(&Replicates::Plain)
}

/// Returns true if the node has other members, and they rule out the log or are all plain.
pub fn has_plain_cluster(cluster: &dyn ModeEnvironment) -> bool {
    !cluster.topology().is_alone() && Members::of(cluster).are_plain_cluster()
}

/// Ends plain replication at this node alone. Its keys stay, and count as foreign until they are merged or given up.
pub fn end_plain(to_plain: &ToPlain) {
    let (cluster, shared) = (&*to_plain.cluster, to_plain.cluster.shared());
    let (id, place, started) = (cluster.random().max(1), Place::of(cluster.topology().own()), cluster.now());
    if !shared.mode.choose_again(id, started) {
        return;
    }
    tracing::warn!("the cluster has the log, so this node ends its plain replication");
    cluster.verifier().announce(Replicates::Undecided, Basis::Guess);
    let pause = PauseCall { id, place, scope: PauseScope::All, limit: QUIET_TIMEOUT };
    while shared.pause_writes(&pause, PauseStep::Wait, cluster.now()) != PauseStatus::Waits(0)
        && cluster.elapsed(started) < QUIET_TIMEOUT
    {
        cluster.sleep(POLL);
    }
    shared.cancel_pause(id, cluster.now());
    // These hints would copy its keys over those of the log.
    shared.hints.places(cluster.wall_millis()).iter().for_each(|(place, _)| shared.hints.remove_all(place));
    // A marker does not describe the plain writes behind it.
    to_plain.remove_traces_for_good();
}
