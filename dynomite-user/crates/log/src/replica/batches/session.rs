//! A replica's use of the datastore's connection. One batch is in progress at a time.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::{Databases, Refusal};

use super::SILENCE;
use super::flight::Flight;
use crate::base::rules::invariant;
use crate::context::{Context, Event};
use crate::datastore::batch::Batch;
use crate::datastore::greeting::FirstReads;
use crate::model::entry::Term;
use crate::model::position::Vector;
use crate::state::phase::Stop;
use crate::transport::view::View;

/// A datastore that refuses batches is tried so often.
const REFUSAL_PERIOD: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
enum Connection {
    #[default]
    Down,
    /// The replies to the first commands are awaited.
    Greeting,
    Idle,
    Busy(Box<Flight>),
}

#[derive(Clone, Default)]
pub struct Session {
    connection: Connection,
    /// Identifies the connection. It is 0 until the datastore has answered for the first time.
    id: u64,
    /// Why the datastore cannot be used, and since when that is known.
    refusal: Option<(String, Moment)>,
    /// The error of that refusal, if the datastore serves reads all the same.
    write_error: Option<Bytes>,
    /// The last flight, which the next batch uses again.
    spare: Option<Box<Flight>>,
    /// Until this time the size of a batch explains why the datastore lacks entries.
    pub transfer_ends_at: Moment,
    pub first_reads: FirstReads,
}

impl Session {
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns true once this process has read the datastore's marker.
    pub fn has_answered(&self) -> bool {
        self.id != 0
    }

    pub fn is_down(&self) -> bool {
        matches!(self.connection, Connection::Down)
    }

    pub fn is_greeting(&self) -> bool {
        matches!(self.connection, Connection::Greeting)
    }

    pub fn is_established(&self) -> bool {
        matches!(self.connection, Connection::Idle | Connection::Busy(_))
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.connection, Connection::Idle)
    }

    pub fn may_send(&self, now: Moment) -> bool {
        self.is_idle() && self.refusal.as_ref().is_none_or(|(_, at)| now.since(*at) >= REFUSAL_PERIOD)
    }

    pub fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns the datastore's reply to writes, if it answers and refuses nothing else.
    pub fn write_error(&self, now: Moment) -> Option<&Bytes> {
        let answers = self.is_established() && self.flight().is_none_or(|flight| !flight.is_overdue(now));
        self.write_error.as_ref().filter(|_| answers)
    }

    pub fn flight(&self) -> Option<&Flight> {
        if let Connection::Busy(flight) = &self.connection { Some(flight) } else { None }
    }

    pub fn flight_mut(&mut self) -> Option<&mut Flight> {
        if let Connection::Busy(flight) = &mut self.connection { Some(flight) } else { None }
    }

    /// Returns why the datastore can execute nothing.
    pub fn obstacle(&self, now: Moment) -> Option<&str> {
        match (&self.connection, &self.refusal) {
            (_, Some((why, _))) => Some(why),
            (Connection::Down | Connection::Greeting, _) => Some("the log has no connection to the datastore"),
            (Connection::Busy(flight), _) if flight.is_overdue(now) => Some("the datastore does not answer the log"),
            _ => None,
        }
    }

    pub fn begin_greeting(&mut self) {
        invariant!(self.is_down(), "a replica greets a connection once");
        self.connection = Connection::Greeting;
        // The number of databases may change with the connection.
        self.spare = None;
    }

    pub fn on_greeted(&mut self, id: u64) {
        invariant!(self.is_greeting() && id != 0, "a connection is used only after its marker was read");
        (self.connection, self.id) = (Connection::Idle, id);
        self.first_reads = FirstReads::default();
        self.end_refusal();
    }

    /// Returns an empty flight for a datastore that has these entries.
    pub fn begin_flight(&mut self, applied: &Vector, view: &View) -> Box<Flight> {
        let new = || Box::new(Flight { batch: Batch::new(view.settings.databases), ..Flight::default() });
        let mut flight = self.spare.take().unwrap_or_else(new);
        flight.applied.clone_from(applied);
        flight.sent_at = view.now;
        flight.on_disk = view.on_disk;
        flight.overdue_at = view.now + view.extended(SILENCE);
        flight
    }

    /// Takes a flight back that has ended, or was not sent.
    pub fn recycle(&mut self, mut flight: Box<Flight>, databases: Databases) {
        flight.clear(databases);
        self.spare = Some(flight);
    }

    pub fn send(&mut self, flight: Box<Flight>) {
        invariant!(self.is_idle(), "one batch is in progress at a time");
        self.connection = Connection::Busy(flight);
    }

    /// The datastore has answered the batch.
    pub fn finish(&mut self) -> Box<Flight> {
        match std::mem::replace(&mut self.connection, Connection::Idle) {
            Connection::Busy(flight) => flight,
            _ => unreachable!("only a batch in progress has replies"),
        }
    }

    /// Returns the batch that was in progress.
    pub fn lose(&mut self) -> Option<Box<Flight>> {
        if let Connection::Busy(flight) = std::mem::take(&mut self.connection) { Some(flight) } else { None }
    }

    pub fn refuse(&mut self, why: String, now: Moment) {
        if self.refusal.as_ref().is_none_or(|(before, _)| *before != why) {
            tracing::warn!("{why}");
        }
        (self.refusal, self.write_error) = (Some((why, now)), None);
    }

    /// The datastore has refused a batch with this error, which has no `-` and no line end.
    pub fn refuse_batch(&mut self, error: &str, now: Moment) {
        self.refuse(format!("the datastore refuses the log's writes: {error}"), now);
        let frame = Bytes::from(format!("-{error}\r\n"));
        let serves_reads =
            matches!(Refusal::of(&frame), Some(Refusal::DiskFailed | Refusal::ReadOnly | Refusal::TooFewReplicas));
        self.write_error = serves_reads.then_some(frame);
    }

    pub fn end_refusal(&mut self) {
        (self.refusal, self.write_error) = (None, None);
    }

    pub fn is_busy(&self) -> bool {
        self.flight().is_some() || self.is_greeting()
    }

    pub fn is_writing_marker(&self) -> bool {
        self.flight().is_some_and(|flight| flight.marker.is_some())
    }

    /// Returns true if the replies that are awaited concern only calls and entries.
    #[inline]
    pub fn has_routine_batch(&self) -> bool {
        self.flight().is_some_and(Flight::is_routine)
    }

    /// Returns true if a batch from before this time may have written entries that `applied` does not have yet.
    pub fn may_have_written_by(&self, time: Moment, applied: &Vector) -> bool {
        let writes = |flight: &Flight| flight.has_writes || flight.applied != *applied;
        self.flight().is_some_and(|flight| flight.sent_at <= time && writes(flight))
    }

    /// A replica that no longer leads cannot propose the batch in progress, so its calls may go to the new leader.
    pub fn give_up_decisions(&mut self, led_term: Option<Term>, cx: &mut Context) {
        if let Some(flight) = self.flight_mut()
            && flight.decides()
            && flight.term != led_term
            && cx.has_other_copy()
        {
            for job in flight.jobs.iter_mut().filter(|job| job.is_awaited) {
                job.is_awaited = false;
                cx.events.push_back(Event::Voided(job.task()));
            }
        }
    }

    /// Returns true if a replica that has got so far with its stop sends no further batch.
    pub fn is_sealed(&self, stop: Stop) -> bool {
        match stop {
            _ if self.flight().is_some() => false,
            Stop::Running => false,
            Stop::Sealing => !self.is_established() || self.is_refused(),
            Stop::Sealed => true,
        }
    }
}
