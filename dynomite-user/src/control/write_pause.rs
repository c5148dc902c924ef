//! Pauses of writes in the whole cluster: of all writes, while a node that was filled begins to take writes itself (`cluster::fill` says
//! why that is needed), or of the writes of some keys, while these are copied to a replica that has missed writes (`healing`).
//! Owns: this node's part, between the node that asks for the pause and the workers. Knows nothing of: connections, requests.
//!
//! The other node asks again and again. The reply says how many writes are still under way here, then whether this node knows that the other
//! one takes writes, and in the end whether the pause lasted until then. It ends by itself if nothing comes of it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::moment::Moment;
use crate::ring::topology::Node;
use dynomite_common::token::Token;

/// No pause lasts longer, whatever is asked for. Clients notice it as latency.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);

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
    /// There is a pause for another node.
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
pub struct PauseScope {
    /// The tokens of the keys, sorted. `None`: all writes.
    tokens: Option<Arc<[Token]>>,
}

impl PauseScope {
    pub fn of(mut tokens: Vec<Token>) -> PauseScope {
        tokens.sort_unstable();
        tokens.dedup();
        PauseScope { tokens: Some(tokens.into()) }
    }

    pub fn is_all(&self) -> bool {
        self.tokens.is_none()
    }

    /// Returns true for a write of a key with this token. `None`: its keys are not known.
    pub fn covers(&self, token: Option<Token>) -> bool {
        match (&self.tokens, token) {
            (Some(tokens), Some(token)) => tokens.binary_search(&token).is_ok(),
            _ => true,
        }
    }

    /// The form in which nodes send the tokens: four bytes each, little-endian.
    pub fn bytes(&self) -> Vec<u8> {
        self.tokens.iter().flat_map(|tokens| tokens.iter()).flat_map(|token| token.0.to_le_bytes()).collect()
    }

    pub fn parse(bytes: &[u8]) -> Option<PauseScope> {
        let (tokens, rest) = bytes.as_chunks::<4>();
        rest.is_empty().then(|| PauseScope::of(tokens.iter().map(|token| Token(u32::from_le_bytes(*token))).collect()))
    }
}

/// The position of a node in the cluster, which is the same at every node, unlike its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    pub datacenter: String,
    pub rack: String,
    pub token: Token,
}

impl Place {
    pub fn of(node: &Node) -> Place {
        let token = node.tokens.first().copied().unwrap_or_default();
        Place { datacenter: node.datacenter.clone(), rack: node.rack.clone(), token }
    }
}

#[derive(Default)]
pub struct WritePause {
    /// The pause that is on; 0: none. Workers read this for every write.
    on: AtomicU64,
    last: Mutex<LatestPause>,
    workers: Mutex<Vec<Arc<Reported>>>,
}

/// The newest pause.
#[derive(Default)]
struct LatestPause {
    id: u64,
    /// The node that is to take writes.
    place: Place,
    scope: PauseScope,
    until: Moment,
    /// The last step that was asked for is `Learn` or a later one.
    learns: bool,
    /// This node knows that the other one takes writes, and its workers see that.
    knows: bool,
    has_ended: bool,
}

/// The number of writes that a worker reports during a pause.
#[derive(Default)]
pub struct Reported {
    /// The pause in which it begins no writes.
    id: AtomicU64,
    under_way: AtomicU64,
}

impl WritePause {
    /// Returns the place in which another worker reports.
    pub fn add_worker(&self) -> Arc<Reported> {
        let reported = Arc::default();
        lock(&self.workers).push(Arc::clone(&reported));
        reported
    }

    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire) != 0
    }

    /// Begins a pause of all writes, or returns how far this one is. The flag is true if the workers must be notified. `id` is not 0.
    #[cfg(test)]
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
        let mut last = lock(&self.last);
        let has_expired = self.expire(&last, now);
        if last.id == id {
            last.learns |= step == PauseStep::Learn;
            let ends = self.is_on()
                && (step == PauseStep::Cancel || step == PauseStep::End && (last.knows || !last.scope.is_all()));
            if ends {
                last.has_ended = step == PauseStep::End;
                self.on.store(0, Ordering::Release);
            }
            return (self.status(&last), ends || has_expired);
        }
        if step != PauseStep::Wait {
            return (PauseStatus::Expired, has_expired);
        }
        if self.is_on() {
            return (PauseStatus::Busy, false);
        }
        let until = now + limit.min(PAUSE_MAX);
        *last = LatestPause { id, place: place.clone(), scope: scope.clone(), until, ..LatestPause::default() };
        self.on.store(id, Ordering::Release);
        (PauseStatus::Begins, true)
    }

    fn status(&self, last: &LatestPause) -> PauseStatus {
        if !self.is_on() {
            return if last.has_ended { PauseStatus::Ended } else { PauseStatus::Expired };
        }
        if last.knows {
            return PauseStatus::Knows;
        }
        let workers = lock(&self.workers);
        if workers.iter().any(|worker| worker.id.load(Ordering::Acquire) != last.id) {
            return PauseStatus::Begins;
        }
        PauseStatus::Waits(workers.iter().map(|worker| worker.under_way.load(Ordering::Acquire)).sum())
    }

    /// Returns true if the pause has ended now.
    fn expire(&self, last: &LatestPause, now: Moment) -> bool {
        let is_over = self.is_on() && last.until <= now;
        if is_over {
            self.on.store(0, Ordering::Release);
        }
        is_over
    }

    /// For a worker: returns when it must look again. `None`: there is no pause.
    pub fn until(&self, now: Moment) -> Option<Moment> {
        if !self.is_on() {
            return None;
        }
        let last = lock(&self.last);
        self.expire(&last, now);
        self.is_on().then_some(last.until)
    }

    /// The number of the pause that is on; 0: none.
    pub fn id(&self) -> u64 {
        self.on.load(Ordering::Acquire)
    }

    /// Returns the writes that wait in the newest pause, and its number.
    pub fn scope(&self) -> (u64, PauseScope) {
        let last = lock(&self.last);
        (last.id, last.scope.clone())
    }

    /// For a worker: it begins no writes, and has so many under way.
    pub fn report(&self, reported: &Reported, under_way: u64) {
        reported.under_way.store(under_way, Ordering::Release);
        reported.id.store(self.on.load(Ordering::Acquire), Ordering::Release);
    }

    /// Returns the place of the node for which writes are paused.
    pub fn place(&self) -> Option<Place> {
        self.is_on().then(|| lock(&self.last).place.clone())
    }

    /// Returns the place of the node that takes writes now, while this node pauses for it.
    pub fn awaited(&self) -> Option<Place> {
        self.is_on().then(|| lock(&self.last)).filter(|last| last.learns && !last.knows).map(|last| last.place.clone())
    }

    /// This node knows that the awaited one takes writes, and its workers see that.
    pub fn learned(&self, place: &Place) {
        let mut last = lock(&self.last);
        last.knows |= self.is_on() && last.learns && last.place == *place;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
        pause.report(&workers[0], 0);
        assert_eq!(ask(7, "a"), (PauseStatus::Begins, false));
        pause.report(&workers[1], 3);
        assert_eq!(ask(7, "a"), (PauseStatus::Waits(3), false));
        pause.report(&workers[1], 0);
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
        assert_eq!(PauseScope::parse(&scope.bytes()), Some(scope.clone()));
        assert_eq!((scope.bytes().len(), PauseScope::parse(b"12345")), (8, None));
        assert!(scope.covers(Some(Token(2))) && scope.covers(None) && !scope.covers(Some(Token(3))));
        assert!(
            PauseScope::default().covers(Some(Token(3))) && PauseScope::parse(b"").is_some_and(|scope| !scope.is_all())
        );
        let ask = |step| pause.ask_for(7, &place("a"), &scope, LIMIT, step, Moment(0));
        assert_eq!((ask(PauseStep::Wait), pause.scope()), ((PauseStatus::Begins, true), (7, scope.clone())));
        assert_eq!(ask(PauseStep::Wait), (PauseStatus::Waits(0), false));
        assert_eq!(ask(PauseStep::End), (PauseStatus::Ended, true));
        assert_eq!((ask(PauseStep::Wait), pause.id()), ((PauseStatus::Ended, false), 0));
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
