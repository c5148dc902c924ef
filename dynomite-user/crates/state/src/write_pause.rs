//! Pauses of writes in the whole cluster: of all writes, while a range or the way of replication changes,
//! or of the writes of some keys, while these are copied to a replica that has missed writes (`healing`).
//! Owns: this node's part, between the node that asks for the pause and the workers. Knows nothing of: connections, requests.
//!
//! The other node asks again and again. The reply says how many writes are still under way here, then whether this node knows that the other
//! one takes writes, and in the end whether the pause lasted until then. It ends at its time limit, or with the connection that asked for it.
//!
//! Pauses of different keys are independent, so the nodes of a rack that was away copy at the same time. They form a group, which no pause
//! joins once one of them is over. So there are always moments without any pause: for writes whose keys are not known, and for a pause of all
//! writes to begin.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_ring::{Place, Token};

/// No pause lasts longer, whatever is asked for. Clients notice it as latency.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Pauses at the same time. Workers count their writes for each of them.
const GROUP_MAX: usize = 16;

/// The answer to the node that asks for a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseStatus {
    /// Some worker still begins new writes.
    Begins,
    /// No worker begins writes, and so many are still under way.
    Waits(u64),
    /// It goes on, and this node knows that the other one takes writes.
    Knows,
    /// It ended when it was to end.
    Ended,
    /// It ended by itself before, or was cancelled.
    Expired,
    /// A pause for another node must end first.
    Busy,
}

impl PauseStatus {
    /// The form in which nodes send it.
    pub fn text(self) -> String {
        match self {
            PauseStatus::Begins => "begins".to_owned(),
            PauseStatus::Waits(writes) => format!("waits {writes}"),
            PauseStatus::Knows => "knows".to_owned(),
            PauseStatus::Ended => "ended".to_owned(),
            PauseStatus::Expired => "expired".to_owned(),
            PauseStatus::Busy => "busy".to_owned(),
        }
    }

    pub fn parse(text: &str) -> Option<PauseStatus> {
        Some(match text {
            "begins" => PauseStatus::Begins,
            "knows" => PauseStatus::Knows,
            "ended" => PauseStatus::Ended,
            "expired" => PauseStatus::Expired,
            "busy" => PauseStatus::Busy,
            _ => PauseStatus::Waits(text.strip_prefix("waits ")?.parse().ok()?),
        })
    }
}

/// The step of a pause that the other node asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseStep {
    /// Begin no writes, and say how many are under way.
    Wait,
    /// It takes writes now: learn that.
    Learn,
    /// All members know that: go on.
    End,
    Cancel,
}

impl PauseStep {
    pub const ALL: [PauseStep; 4] = [PauseStep::Wait, PauseStep::Learn, PauseStep::End, PauseStep::Cancel];

    pub fn name(self) -> &'static str {
        match self {
            PauseStep::Wait => "wait",
            PauseStep::Learn => "learn",
            PauseStep::End => "end",
            PauseStep::Cancel => "cancel",
        }
    }

    pub fn parse(text: &str) -> Option<PauseStep> {
        PauseStep::ALL.into_iter().find(|step| step.name() == text)
    }
}

/// The writes that wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PauseScope {
    #[default]
    All,
    /// All writes of this node's own clients. Other datacenters go on, so the writes that peers send do not count as under way.
    Clients,
    /// Those of the keys with these tokens, which are sorted.
    Keys(Arc<[Token]>),
}

/// The form in which nodes send `PauseScope::Clients`. No list of tokens has this length.
const CLIENTS: &[u8] = b"clients";

impl PauseScope {
    pub fn of(mut tokens: Vec<Token>) -> PauseScope {
        tokens.sort_unstable();
        tokens.dedup();
        PauseScope::Keys(tokens.into())
    }

    pub fn has_all_keys(&self) -> bool {
        !matches!(self, PauseScope::Keys(_))
    }

    /// Returns true for a write of a key with this token. `None`: its keys are not known.
    pub fn covers(&self, token: Option<Token>) -> bool {
        match (self, token) {
            (PauseScope::Keys(tokens), Some(token)) => tokens.binary_search(&token).is_ok(),
            _ => true,
        }
    }

    pub fn overlaps(&self, other: &PauseScope) -> bool {
        match other {
            PauseScope::Keys(tokens) if !self.has_all_keys() => tokens.iter().any(|token| self.covers(Some(*token))),
            _ => true,
        }
    }

    fn union(self, other: PauseScope) -> PauseScope {
        match (self, other) {
            (PauseScope::Keys(own), PauseScope::Keys(other)) => PauseScope::of([own, other].concat()),
            _ => PauseScope::All,
        }
    }

    /// The form in which nodes send it; `None` for `All`. A token takes four bytes, little-endian.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        match self {
            PauseScope::All => None,
            PauseScope::Clients => Some(CLIENTS.to_vec()),
            PauseScope::Keys(tokens) => Some(tokens.iter().flat_map(|token| token.0.to_le_bytes()).collect()),
        }
    }

    pub fn parse(bytes: &[u8]) -> Option<PauseScope> {
        match bytes.as_chunks::<4>() {
            (tokens, []) => {
                Some(PauseScope::of(tokens.iter().map(|token| Token(u32::from_le_bytes(*token))).collect()))
            }
            _ => (bytes == CLIENTS).then_some(PauseScope::Clients),
        }
    }
}

#[derive(Default)]
pub struct WritePause {
    /// Changes whenever a pause begins or ends; 0: none is on. Workers read this for every write.
    version: AtomicU64,
    group: Mutex<PauseGroup>,
    workers: Mutex<Vec<Arc<Reported>>>,
}

/// The newest pauses.
#[derive(Default)]
struct PauseGroup {
    pauses: Vec<PauseState>,
    /// The writes that wait in any of them.
    scope: PauseScope,
    changes: u64,
}

impl PauseGroup {
    fn on(&self) -> impl Iterator<Item = &PauseState> {
        self.pauses.iter().filter(|pause| pause.end.is_none())
    }

    fn admits(&self, scope: &PauseScope) -> bool {
        self.pauses.len() < GROUP_MAX && self.on().count() == self.pauses.len() && !self.scope.overlaps(scope)
    }
}

#[derive(Default)]
struct PauseState {
    id: u64,
    /// The node that is to take writes.
    place: Place,
    scope: PauseScope,
    until: Moment,
    /// The last step that was asked for is `Learn` or a later one.
    learns: bool,
    /// This node knows that the other one takes writes, and its workers see that.
    knows: bool,
    /// `Ended` or `Expired`, once it is over.
    end: Option<PauseStatus>,
}

/// The report of a worker: the pauses in which it begins no writes, each with the number of its writes that are under way.
#[derive(Default)]
pub struct Reported(Mutex<Vec<(u64, usize)>>);

impl WritePause {
    /// Returns the place in which another worker reports.
    pub fn add_worker(&self) -> Arc<Reported> {
        let reported = Arc::default();
        lock(&self.workers).push(Arc::clone(&reported));
        reported
    }

    pub fn is_on(&self) -> bool {
        self.version() != 0
    }

    /// Begins a pause of all writes, or returns how far this one is. The flag is true if the workers must be notified. `id` is not 0.
    #[cfg(any(test, feature = "testing"))]
    pub fn ask(&self, id: u64, place: &Place, limit: Duration, step: PauseStep, now: Moment) -> (PauseStatus, bool) {
        self.ask_for(id, place, &PauseScope::default(), limit, step, now)
    }

    /// The same for the writes of `scope`. `Step::Learn` has no meaning for some keys: the node takes writes all the time.
    pub fn ask_for(
        &self,
        id: u64,
        place: &Place,
        scope: &PauseScope,
        limit: Duration,
        step: PauseStep,
        now: Moment,
    ) -> (PauseStatus, bool) {
        let mut group = lock(&self.group);
        let has_expired = self.expire(&mut group, now);
        if let Some(pause) = group.pauses.iter_mut().find(|pause| pause.id == id) {
            pause.learns |= step == PauseStep::Learn;
            let may_end =
                step == PauseStep::Cancel || step == PauseStep::End && (pause.knows || !pause.scope.has_all_keys());
            if pause.end.is_some() || !may_end {
                return (self.status(pause), has_expired);
            }
            let status =
                *pause.end.insert(if step == PauseStep::End { PauseStatus::Ended } else { PauseStatus::Expired });
            self.publish(&mut group);
            return (status, true);
        }
        if step != PauseStep::Wait {
            return (PauseStatus::Expired, has_expired);
        }
        if !self.is_on() {
            group.pauses.clear();
        } else if !group.admits(scope) {
            return (PauseStatus::Busy, has_expired);
        }
        let until = now + limit.min(PAUSE_MAX);
        group.pauses.push(PauseState {
            id,
            place: place.clone(),
            scope: scope.clone(),
            until,
            ..PauseState::default()
        });
        self.publish(&mut group);
        (PauseStatus::Begins, true)
    }

    /// Lets workers see that a pause has begun or ended.
    fn publish(&self, group: &mut PauseGroup) {
        let scope = group.on().map(|pause| pause.scope.clone()).reduce(PauseScope::union);
        group.changes += 1;
        self.version.store(if scope.is_some() { group.changes } else { 0 }, Ordering::Release);
        group.scope = scope.unwrap_or_default();
    }

    fn status(&self, pause: &PauseState) -> PauseStatus {
        let under_way = |worker: &Arc<Reported>| Some(lock(&worker.0).iter().find(|(id, _)| *id == pause.id)?.1 as u64);
        match pause.end {
            Some(end) => end,
            None if pause.knows => PauseStatus::Knows,
            None => lock(&self.workers)
                .iter()
                .map(under_way)
                .sum::<Option<u64>>()
                .map_or(PauseStatus::Begins, PauseStatus::Waits),
        }
    }

    /// Returns true if a pause has ended now.
    fn expire(&self, group: &mut PauseGroup, now: Moment) -> bool {
        let mut has_expired = false;
        for pause in group.pauses.iter_mut().filter(|pause| pause.end.is_none() && pause.until <= now) {
            (pause.end, has_expired) = (Some(PauseStatus::Expired), true);
        }
        if has_expired {
            self.publish(group);
        }
        has_expired
    }

    /// For a worker: returns when it must look again. `None`: there is no pause.
    pub fn until(&self, now: Moment) -> Option<Moment> {
        let mut group = self.is_on().then(|| lock(&self.group))?;
        self.expire(&mut group, now);
        group.on().map(|pause| pause.until).min()
    }

    /// Returns true if this pause is on.
    pub fn has(&self, id: u64) -> bool {
        lock(&self.group).on().any(|pause| pause.id == id)
    }

    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the version, and the writes that wait in it.
    pub fn scope(&self) -> (u64, PauseScope) {
        let group = lock(&self.group);
        (self.version(), group.scope.clone())
    }

    /// For a worker: it begins no writes that are paused. `under_way` counts its writes for a pause, given the node that has asked for it.
    pub fn report(&self, reported: &Reported, mut under_way: impl FnMut(&Place, &PauseScope) -> usize) {
        if self.is_on() {
            let on: Vec<_> =
                lock(&self.group).on().map(|pause| (pause.id, pause.place.clone(), pause.scope.clone())).collect();
            let counts = on.iter().map(|(id, place, scope)| (*id, under_way(place, scope))).collect();
            *lock(&reported.0) = counts;
        }
    }

    /// Returns the place of the node that takes writes now, while this node pauses for it.
    pub fn awaited(&self) -> Option<Place> {
        let group = self.is_on().then(|| lock(&self.group))?;
        group.on().find(|pause| pause.learns && !pause.knows).map(|pause| pause.place.clone())
    }

    /// This node knows that the awaited one takes writes, and its workers see that.
    pub fn learned(&self, place: &Place) {
        for pause in &mut lock(&self.group).pauses {
            pause.knows |= pause.learns && pause.place == *place;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    fn place(rack: &str) -> Place {
        Place { datacenter: "d".to_owned(), rack: rack.to_owned(), token: Token(7) }
    }

    #[test]
    fn a_pause_is_complete_when_every_worker_has_finished_its_writes() {
        let pause = WritePause::default();
        let workers = [pause.add_worker(), pause.add_worker()];
        let step = |id, rack: &str, step| pause.ask(id, &place(rack), LIMIT, step, Moment(0));
        let ask = |id, rack: &str| step(id, rack, PauseStep::Wait);
        assert_eq!(pause.until(Moment(0)), None);
        assert_eq!(ask(7, "a"), (PauseStatus::Begins, true));
        assert_eq!(ask(8, "b"), (PauseStatus::Busy, false));
        pause.report(&workers[0], |_, _| 0);
        assert_eq!(ask(7, "a"), (PauseStatus::Begins, false));
        pause.report(&workers[1], |_, _| 3);
        assert_eq!(ask(7, "a"), (PauseStatus::Waits(3), false));
        pause.report(&workers[1], |_, _| 0);
        assert_eq!(ask(7, "a"), (PauseStatus::Waits(0), false));
        // The last report of the other node is older than the pause.
        pause.learned(&place("a"));
        assert_eq!((step(7, "a", PauseStep::End), pause.awaited()), ((PauseStatus::Waits(0), false), None));
        assert_eq!(step(7, "a", PauseStep::Learn), (PauseStatus::Waits(0), false));
        assert_eq!(pause.awaited(), Some(place("a")));
        pause.learned(&place("b"));
        assert_eq!(ask(7, "a"), (PauseStatus::Waits(0), false));
        pause.learned(&place("a"));
        assert_eq!((ask(7, "a"), pause.awaited()), ((PauseStatus::Knows, false), None));
        assert_eq!(step(7, "a", PauseStep::End), (PauseStatus::Ended, true));
        assert_eq!((step(7, "a", PauseStep::End), pause.is_on()), ((PauseStatus::Ended, false), false));
        // A report from the last pause does not count in the next one.
        assert_eq!(ask(8, "b"), (PauseStatus::Begins, true));
        assert_eq!(ask(8, "b"), (PauseStatus::Begins, false));
        assert_eq!(step(8, "b", PauseStep::Cancel), (PauseStatus::Expired, true));
        assert_eq!(ask(8, "b"), (PauseStatus::Expired, false));
        assert_eq!(step(9, "b", PauseStep::End), (PauseStatus::Expired, false));
    }

    #[test]
    fn writes_of_some_keys_are_paused() {
        let pause = WritePause::default();
        let scope = PauseScope::of([9, 2, 9].map(Token).to_vec());
        for scope in [scope.clone(), PauseScope::Clients] {
            assert_eq!(PauseScope::parse(&scope.bytes().unwrap()), Some(scope));
        }
        assert_eq!((scope.bytes().unwrap().len(), PauseScope::parse(b"12345")), (8, None));
        assert!(scope.covers(Some(Token(2))) && scope.covers(None) && !scope.covers(Some(Token(3))));
        assert!(
            PauseScope::default().covers(Some(Token(3)))
                && PauseScope::parse(b"").is_some_and(|scope| !scope.has_all_keys())
        );
        let ask = |step| pause.ask_for(7, &place("a"), &scope, LIMIT, step, Moment(0));
        assert_eq!((ask(PauseStep::Wait), pause.scope()), ((PauseStatus::Begins, true), (1, scope.clone())));
        assert_eq!(ask(PauseStep::Wait), (PauseStatus::Waits(0), false));
        assert_eq!(ask(PauseStep::End), (PauseStatus::Ended, true));
        assert_eq!((ask(PauseStep::Wait), pause.version()), ((PauseStatus::Ended, false), 0));
    }

    #[test]
    fn pauses_of_different_keys_are_on_together_until_the_first_one_ends() {
        let pause = WritePause::default();
        let worker = pause.add_worker();
        let of = |tokens: &[u32]| PauseScope::of(tokens.iter().copied().map(Token).collect());
        let ask = |id, tokens: &[u32], step| pause.ask_for(id, &place("a"), &of(tokens), LIMIT, step, Moment(0)).0;
        assert_eq!([ask(1, &[1], PauseStep::Wait), ask(2, &[2], PauseStep::Wait)], [PauseStatus::Begins; 2]);
        assert_eq!((pause.scope().1, ask(3, &[2, 3], PauseStep::Wait)), (of(&[1, 2]), PauseStatus::Busy));
        assert_eq!(pause.ask(3, &place("b"), LIMIT, PauseStep::Wait, Moment(0)).0, PauseStatus::Busy);
        pause.report(&worker, |_, scope| usize::from(scope.covers(Some(Token(2)))));
        assert_eq!(
            [ask(1, &[1], PauseStep::Wait), ask(2, &[2], PauseStep::Wait)],
            [PauseStatus::Waits(0), PauseStatus::Waits(1)]
        );
        assert_eq!(ask(1, &[1], PauseStep::End), PauseStatus::Ended);
        assert_eq!((pause.scope().1, pause.has(1), pause.has(2)), (of(&[2]), false, true));
        assert_eq!(ask(3, &[3], PauseStep::Wait), PauseStatus::Busy);
        assert_eq!(
            [ask(2, &[2], PauseStep::End), ask(3, &[3], PauseStep::Wait)],
            [PauseStatus::Ended, PauseStatus::Begins]
        );
    }

    #[test]
    fn a_pause_ends_by_itself() {
        let pause = WritePause::default();
        let ask = |now| pause.ask(7, &place("a"), LIMIT, PauseStep::Wait, now);
        assert_eq!(ask(Moment(0)), (PauseStatus::Begins, true));
        assert_eq!(pause.until(Moment(0)), Some(Moment(0) + LIMIT));
        assert_eq!(ask(Moment(0) + LIMIT), (PauseStatus::Expired, true));
        assert_eq!((pause.until(Moment(0)), pause.awaited()), (None, None));
        assert_eq!(pause.ask(8, &place("a"), PAUSE_MAX * 9, PauseStep::Wait, Moment(0)), (PauseStatus::Begins, true));
        assert_eq!(pause.until(Moment(0)), Some(Moment(0) + PAUSE_MAX));
        assert_eq!(pause.until(Moment(0) + PAUSE_MAX), None);
    }

    #[test]
    fn a_status_is_sent_as_text() {
        for status in [
            PauseStatus::Begins,
            PauseStatus::Waits(12),
            PauseStatus::Knows,
            PauseStatus::Ended,
            PauseStatus::Expired,
            PauseStatus::Busy,
        ] {
            assert_eq!(PauseStatus::parse(&status.text()), Some(status));
        }
        assert!(PauseStep::ALL.into_iter().all(|step| PauseStep::parse(step.name()) == Some(step)));
        assert_eq!(
            (PauseStatus::parse("waits"), PauseStatus::parse("waits x"), PauseStatus::parse("OK")),
            (None, None, None)
        );
    }
}
