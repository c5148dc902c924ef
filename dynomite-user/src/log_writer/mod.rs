//! The thread of the log's writer: it gives `dynomite_log::Writer` its sockets, its files and its time.
//! Owns: the order of the output. Records are written before anything that depends on them is sent.

mod alarms;
mod datastore;
mod ending;
mod files;
mod handle;
mod links;
mod listing;
mod manifest;
mod original;
mod paths;
mod pipe;
mod station;
mod syncer;
mod watchdog;

use std::collections::VecDeque;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::record::Recovered;
use dynomite_log::{EndTimer, Limits, NodeId, OpenBatches, Output, Ring, Writer};
use dynomite_ring::Topology;
use mio::{Events, Poll, Registry, Token};
use tokio::sync::oneshot;

use alarms::AlarmTimers;
use files::Files;
pub use handle::{Checkpointer, Command, Inbox, Options, Prepared, Surroundings, prepare};
use links::{FIRST_TOKEN, Links};
pub use manifest::{has_manifest, rdb_path};
use pipe::Pipe;
use station::Station;

type Key = Box<[u8]>;

const WAKER: Token = Token(0);
const DATASTORE: Token = Token(1);
const LISTING: Token = Token(2);
const ALARM: Token = Token(3);
/// The interval for dialling, and for looking at the members and at the node's state.
const MAINTENANCE: Duration = Duration::from_millis(25);
/// A log that cannot be written is opened again so often.
const REOPEN: Duration = Duration::from_secs(1);
/// A disk with less room counts as having so much. Its failure then names the cause better than a full log would.
const ROOM_BYTES_MIN: u64 = 16 << 20;
/// A replica waits so long for its calls and for the other nodes before it ends.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    /// The replica ends when it may, or at this time.
    Closing(Moment),
    /// Calls go to other processes.
    Closed,
}

/// The result of one round of the loop.
#[derive(Clone, Copy)]
enum Step {
    /// `has_more`: the next round has work without an event.
    Next {
        has_more: bool,
    },
    LogEnds,
    NodeStops,
}

type Opened = io::Result<(Files, Vec<Recovered>)>;

struct Thread {
    /// `None`: the thread waits for events, until `wakes_at`.
    poll: Option<Poll>,
    registry: Registry,
    wakes_at: Moment,
    station: Arc<Station>,
    /// The writer's last word on its datastore that the node has got.
    is_readable: bool,
    /// The same for the writes that may be rolled back.
    open_batches: OpenBatches,
    commands: Receiver<Command>,
    /// The thread that syncs the files answers through it.
    inbox: Inbox,
    options: Options,
    writer: Writer,
    surroundings: Box<dyn Surroundings>,
    links: Links,
    datastore: Option<Pipe>,
    listing: Option<Pipe>,
    dials_datastore_at: Moment,
    /// The numbers of the batches that `Options::writes` counts.
    tracked: VecDeque<u64>,
    /// A socket with the node's name. The kernel frees it when the process dies.
    claim: Option<UnixDatagram>,
    files: Option<Files>,
    /// It exists while the node has the files, unless the datastore is memcached.
    checkpointer: Option<Checkpointer>,
    /// After a failure another thread opens the files, because the disk may hang.
    opening: Option<Receiver<Opened>>,
    opens_at: Moment,
    maintains_at: Moment,
    last_error: String,
    stage: Stage,
    /// The node has other tokens, and so another id. It takes that when its links may be closed, or at this time.
    moves: Option<(NodeId, Ring, Moment)>,
    /// The threads that wait until the writer follows their ring.
    ring_waiters: Vec<oneshot::Sender<()>>,
    /// The keys of the last `Command::Copy`, and who waits for them.
    copying: Option<(Vec<Key>, Sender<()>)>,
    end_timer: EndTimer,
    alarms: AlarmTimers,
    is_stopping: bool,
    /// Another process has served for this node at the last maintenance.
    is_replaced: bool,
    now: Moment,
}

impl Thread {
    fn new(prepared: Prepared, options: Options, writer: Writer, surroundings: Box<dyn Surroundings>) -> Thread {
        let alarms = AlarmTimers::new(&prepared.registry, ALARM)
            .inspect_err(|error| tracing::warn!("a short jump of the clock cannot be noticed: {error}"));
        Thread {
            poll: Some(prepared.poll),
            registry: prepared.registry,
            wakes_at: Moment(0),
            station: prepared.station,
            is_readable: false,
            open_batches: OpenBatches::default(),
            commands: prepared.commands,
            inbox: prepared.inbox,
            options,
            writer,
            surroundings,
            links: Links::default(),
            datastore: None,
            listing: None,
            dials_datastore_at: Moment(0),
            tracked: VecDeque::new(),
            claim: None,
            files: None,
            checkpointer: None,
            opening: None,
            opens_at: Moment(0),
            maintains_at: Moment(0),
            last_error: String::new(),
            stage: Stage::Serving,
            moves: None,
            ring_waiters: Vec::new(),
            copying: None,
            end_timer: EndTimer::default(),
            alarms: alarms.unwrap_or_default(),
            is_stopping: false,
            is_replaced: false,
            now: Moment(0),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the writer gets the wall clock from here")]
    fn look_at_clock(&mut self) {
        self.now = self.options.clock.now();
        self.writer.set_time(self.now, dynomite_base::epoch_micros());
    }

    fn run(self) -> Option<Prepared> {
        if self.surroundings.is_ending(None).is_some() { self.end_at_start() } else { watchdog::run(self) }
    }

    /// Returns for how long the thread may wait for events.
    fn begin_to_wait(&mut self, has_more: bool) -> Duration {
        self.wakes_at = if has_more { Moment(0) } else { self.writer.wakes_at().min(self.maintains_at) };
        // epoll counts milliseconds. Rounded up, so that the task is due when the thread wakes.
        if has_more {
            Duration::ZERO
        } else {
            self.wakes_at.since(self.options.clock.now()) + Duration::from_micros(999)
        }
    }

    /// Passes the events to the writer.
    fn advance(&mut self, events: &Events, has_more: bool) -> Output {
        self.look_at_clock();
        let has_alarm = events.iter().any(|event| event.token() == ALARM);
        if (has_alarm || self.maintains_at <= self.now)
            && let Some(lead) = self.alarms.renew(has_alarm)
        {
            self.writer.on_clock_returned(lead);
        }
        for event in events {
            let is_closed = event.is_read_closed() || event.is_error();
            match event.token() {
                WAKER | ALARM => {}
                DATASTORE => self.read_datastore(is_closed),
                LISTING => self.read_listing(),
                Token(token) => self.links.on_event(token - FIRST_TOKEN, is_closed, &mut self.writer, self.now),
            }
        }
        if has_more {
            self.read_datastore(true);
            self.read_listing();
            for index in self.links.readable().collect::<Vec<_>>() {
                self.links.on_event(index, true, &mut self.writer, self.now);
            }
        }
        if self.station.has_queued() {
            self.take_commands();
        }
        let is_due = self.maintains_at <= self.now;
        if is_due {
            self.maintains_at = self.now + MAINTENANCE;
            self.maintain();
            // The node's own state counts, too, and may have changed.
            self.surroundings.set_readable(self.is_readable);
        }
        if is_due || self.end_timer.has_begun() {
            self.end_timer.follow(&mut self.writer, |peer| self.surroundings.is_ending(peer));
        }
        self.writer.advance()
    }

    /// `written` is the result of the output's changes of the files.
    fn finish_step(&mut self, written: io::Result<()>, output: Output) -> Step {
        let has_news = self.send(written, output) || self.move_if_due() || self.close_if_due();
        if self.moves.is_none() && !self.ring_waiters.is_empty() {
            self.maintain();
            self.ring_waiters.clear();
        }
        if let Some((_, done)) = self.copying.take_if(|(keys, _)| !self.writer.wants_any(keys)) {
            let _ = done.send(());
        }
        let has_replies =
            self.datastore.iter().chain(&self.listing).any(|pipe| pipe.is_readable && pipe.is_established);
        match () {
            () if self.end_timer.is_due(&self.writer) => Step::LogEnds,
            () if self.is_stopping && self.stage == Stage::Closed => Step::NodeStops,
            () => Step::Next { has_more: has_news || has_replies || self.links.readable().next().is_some() },
        }
    }

    fn take_commands(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            self.station.on_taken();
            match command {
                Command::Submit(submissions) => submissions.into_iter().for_each(|one| self.writer.submit(one)),
                Command::Synced { shard, ticket } => self.writer.on_synced(shard, ticket),
                // The caller dials again, and then reaches the process that has the replica.
                Command::Link(_) if self.claim.is_none() => {}
                Command::Link(stream) => self.links.accept(stream, &self.writer, &self.registry, self.now),
                Command::Copy(source, keys, done) => {
                    self.writer.copy(source, &keys);
                    self.copying = Some((keys, done));
                }
                Command::Rebuild(answer) => {
                    let has_begun = self.writer.rebuild();
                    self.show_readable();
                    let _ = answer.send(has_begun);
                }
                Command::Resolve(answer) => _ = answer.send(self.writer.resolve()),
                Command::MergeShards(answer) => _ = answer.send(self.writer.merge_shards()),
                Command::AcceptLoss(answer) => {
                    self.writer.accept_losses();
                    self.surroundings.show(self.writer.status());
                    let _ = answer.send(true);
                }
                Command::Ring(next, waiter) => {
                    self.follow_ring(Some(next));
                    self.ring_waiters.push(waiter);
                }
                Command::Stop => self.is_stopping = true,
            }
        }
    }

    fn follow_ring(&mut self, next: Option<Arc<Topology>>) {
        let Some((id, ring)) = self.surroundings.changed_ring(next) else { return };
        if self.stage == Stage::Closed || id == self.writer.id() && self.moves.is_none() {
            return self.writer.set_ring(ring);
        }
        if self.stage == Stage::Serving {
            self.writer.begin_to_close(false);
        }
        self.moves = Some((id, ring, self.now + CLOSE_TIMEOUT));
    }

    /// Other nodes know this one by its tokens, so it needs new links after a move. Returns true if it has moved now.
    fn move_if_due(&mut self) -> bool {
        let is_due = |(.., until): &mut (NodeId, Ring, Moment)| self.writer.may_close() || *until <= self.now;
        let Some((id, ring, _)) = self.moves.take_if(is_due) else { return false };
        if self.stage == Stage::Serving {
            self.writer.say_goodbye();
            let output = self.writer.advance();
            self.perform(output);
            self.links.close_all(&mut self.writer);
            self.writer.take_place(Some(id));
        }
        self.writer.set_ring(ring);
        self.show_readable();
        true
    }

    #[cold]
    fn maintain(&mut self) {
        self.follow_ring(None);
        // A replica that waits for a sync may write nothing, and only a write would show the failure.
        if let Some(Err(error)) = self.files.as_ref().map(Files::check) {
            self.fail(&error, Output::default());
        }
        if self.stage == Stage::Serving && !self.writer.is_open() && self.opens_at <= self.now {
            self.open();
        }
        let (limits, room) = (self.surroundings.limits(), self.files.as_ref().map_or(u64::MAX, Files::room));
        // The files have all entries of the memory, so a small disk limits both.
        let memory = limits.memory.min(room.max(ROOM_BYTES_MIN) as usize);
        self.writer.set_limits(Limits {
            disk: limits.disk.min(room),
            room: room.max(ROOM_BYTES_MIN),
            memory,
            ..limits
        });
        self.follow_checkpoints();
        self.writer.set_willing(self.surroundings.is_willing());
        self.writer.set_facts(self.surroundings.facts());
        self.writer.set_predecessor(self.surroundings.has_predecessor());
        // Until it has the claim, another process speaks for this node.
        if self.claim.is_some() || self.stage == Stage::Closed {
            self.links.maintain(&mut self.writer, &*self.surroundings, &self.registry, self.now);
        }
        self.is_replaced = self.surroundings.is_replaced();
        self.maintain_datastore();
        dynomite_base::heap::let_shrink();
        self.links.count(&self.options.stats);
        self.surroundings.show(self.writer.status());
    }

    fn follow_checkpoints(&mut self) {
        while let Some(answer) = self.checkpointer.as_ref().and_then(|one| one.answers.try_recv().ok()) {
            self.writer.on_checkpoint_answer(answer);
        }
    }

    fn open(&mut self) {
        if self.claim.is_none() {
            let name = SocketAddr::from_abstract_name(&self.options.name);
            self.claim = name.and_then(|name| UnixDatagram::bind_addr(&name)).ok();
        }
        let (directory, boot, inbox) =
            (self.options.directory.clone(), self.options.settings.boot.clone(), self.inbox.clone());
        let on_synced = Box::new(move |shard, ticket| inbox.send(Command::Synced { shard, ticket }));
        let open = move || Files::open(&directory, &boot, on_synced);
        let opened = match self.last_error.is_empty() {
            _ if self.claim.is_none() => return,
            true => Some(open()),
            false => self.opening.get_or_insert_with(|| open_aside(open)).try_recv().ok(),
        };
        let Some(opened) = opened else { return };
        self.opening = None;
        self.look_at_clock();
        match opened {
            Ok((files, recovered)) => {
                self.writer.set_checkpoint(files.manifest().cloned());
                self.checkpointer = self.surroundings.start_checkpointer();
                self.files = Some(files);
                self.writer.open(recovered);
                if !std::mem::take(&mut self.last_error).is_empty() {
                    tracing::info!("the log is written again");
                }
            }
            Err(error) => self.fail(&error, Output::default()),
        }
    }

    #[cold]
    fn fail(&mut self, error: &io::Error, discarded: Output) {
        let text = error.to_string();
        if text != self.last_error {
            tracing::error!(
                "the log in {} cannot be used: {text}; other replicas serve this node's clients",
                self.options.directory.display()
            );
        }
        (self.files, self.last_error, self.opens_at) = (None, text, self.now + REOPEN);
        self.checkpointer = None;
        self.abandon_open_batches();
        self.writer.on_disk_failed(discarded);
        self.lose_datastore();
        // The other nodes must not wait for the messages that were discarded.
        self.links.close_all(&mut self.writer);
    }

    /// Returns true if the writer has got news meanwhile.
    fn perform(&mut self, mut output: Output) -> bool {
        let written = self.files.as_mut().map_or(Ok(()), |files| files.apply(&mut output.files));
        self.send(written, output)
    }

    /// The same for the rest of an output whose changes of the files had this result.
    fn send(&mut self, written: io::Result<()>, mut output: Output) -> bool {
        if let Err(error) = written {
            self.fail(&error, output);
            return true;
        }
        if output.uses_files() {
            self.read_files(&mut output);
        }
        if self.is_readable != self.writer.is_readable() {
            self.show_readable();
        }
        self.transmit(output)
    }

    fn show_readable(&mut self) {
        self.is_readable = self.writer.is_readable();
        self.surroundings.set_readable(self.is_readable);
    }

    /// Takes the rest of an output's work with the files.
    #[cold]
    fn read_files(&mut self, output: &mut Output) {
        output.files.clear();
        for order in output.checkpoint.drain(..) {
            if let Some(checkpointer) = &self.checkpointer {
                let _ = checkpointer.orders.send(order);
            }
        }
        let (older_files, pieces) = (output.older_files.drain(..), output.pieces.drain(..));
        let Some(files) = &self.files else { return };
        for (shard, count) in older_files {
            self.writer.on_older_files(shard, &files.read_last(shard, count));
        }
        for (shard, piece) in pieces {
            self.writer.on_file_piece(shard, piece, &files.read_piece(shard, piece).unwrap_or_default());
        }
    }

    /// Sends the part of an output that needs neither the files nor a change of the node. Returns true if a connection is lost.
    fn transmit(&mut self, mut output: Output) -> bool {
        for observation in output.observations.drain(..) {
            self.surroundings.observe(observation);
        }
        self.show_open_batches();
        // Replies leave first, unless the other replicas have yet to get their entries.
        if !output.answers.is_empty() && output.messages.iter().all(|(_, envelope)| envelope.is_acknowledgement()) {
            self.surroundings.answer(&mut output.answers);
        }
        let has_lost_datastore = self.write_datastore(&mut output);
        let has_lost_link = self.links.send(&output.messages, &mut self.writer, self.now);
        output.messages.clear();
        if !output.answers.is_empty() {
            self.surroundings.answer(&mut output.answers);
        }
        if !output.invalidated.is_empty() {
            self.surroundings.invalidate(output.invalidated.drain(..).map(|key| Key::from(&key[..])).collect());
        }
        self.writer.put_back(output);
        has_lost_datastore || has_lost_link
    }
}

fn open_aside(open: impl FnOnce() -> Opened + Send + 'static) -> Receiver<Opened> {
    let (sender, opened) = channel();
    let failed = sender.clone();
    let open = move || _ = sender.send(open());
    if let Err(error) = std::thread::Builder::new().name("log-open".to_owned()).spawn(open) {
        let _ = failed.send(Err(error));
    }
    opened
}
