//! The processes that this one has replaced, directly or not.
//! Owns: the links to them. They learn what an operator switches, take part in pauses of writes, and hand over their hints
//! and their counts.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dynomite_base::{Clock, Moment, lock};
use dynomite_state::{Change, Control, PauseCall, PauseStatus, PauseStep, Predecessors};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::message::{HandoverRequest, PredecessorReport, Switches, receive, send};
use super::traffic::Traffic;

/// Interval for fetching hints, and for noticing that a process has ended.
const PERIOD: Duration = Duration::from_millis(200);
/// The same while the node waits for their end.
const PERIOD_AT_END: Duration = Duration::from_millis(10);
/// A process that does not answer within this time hangs.
const TIMEOUT: Duration = Duration::from_secs(2);

pub struct PredecessorLinks {
    links: Mutex<Vec<PredecessorLink>>,
    control: Arc<Control>,
    pub traffic: Arc<Mutex<Traffic>>,
    clock: Clock,
}

pub struct PredecessorLink {
    pub socket: UnixStream,
    /// The last message to it: the switches, and until when clients wait.
    last_sent: Option<(Switches, Moment)>,
    report: PredecessorReport,
}

impl PredecessorLink {
    fn new(socket: UnixStream) -> io::Result<PredecessorLink> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(PredecessorLink {
            socket,
            last_sent: None,
            report: PredecessorReport { serves: true, ..PredecessorReport::default() },
        })
    }

    fn ask(&self, question: &HandoverRequest) -> io::Result<Vec<u8>> {
        send(&self.socket, &question.bytes())?;
        receive(&self.socket)
    }

    fn is_open(&self) -> io::Result<()> {
        let mut end = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        match poll(&mut end, Some(&Timespec::default()))? {
            0 => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Changes that others must react to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PredecessorEvent {
    /// None of them writes the file of hints any more.
    FileIsLeft,
    /// The process that was started first has been killed, so the node is to end.
    ParentIsGone,
}

impl PredecessorLinks {
    pub fn new(control: Arc<Control>, traffic: Traffic, clock: Clock) -> Arc<PredecessorLinks> {
        Arc::new(PredecessorLinks { links: Mutex::default(), control, traffic: Arc::new(Mutex::new(traffic)), clock })
    }

    /// Takes over from the processes at these sockets.
    pub fn follow(
        self: &Arc<Self>,
        sockets: Vec<UnixStream>,
        news: impl FnMut(PredecessorEvent) + Send + 'static,
    ) -> io::Result<()> {
        *self.lock() = sockets.into_iter().map(PredecessorLink::new).collect::<io::Result<_>>()?;
        let own = std::process::id().cast_signed();
        self.each(&mut self.lock(), |link| self.take_report(link, &HandoverRequest::Serves(own)));
        self.control.node.predecessors.set(self.clone());
        let weak = Arc::downgrade(self);
        self.control.changes.listen(move |change| {
            let is_for_them = matches!(change, Change::State(_) | Change::Levels | Change::WritePause | Change::Users);
            let Some(this) = weak.upgrade().filter(|_| is_for_them) else { return };
            let Some(mut links) = this.lock_soon() else { return };
            this.each(&mut links, |link| match change {
                Change::Users if link.report.serves => link.ask(&HandoverRequest::Users).map(drop),
                _ => this.send_switches(link),
            });
        });
        let this = self.clone();
        std::thread::Builder::new().name("predecessors".to_owned()).spawn(move || this.run(news)).map(drop)
    }

    /// While the caller has the links, nothing is asked.
    pub fn lock(&self) -> MutexGuard<'_, Vec<PredecessorLink>> {
        lock(&self.links)
    }

    /// The same, unless a new process is being started, which takes long: that one will notify them.
    fn lock_soon(&self) -> Option<MutexGuard<'_, Vec<PredecessorLink>>> {
        let started = Instant::now();
        loop {
            match self.links.try_lock() {
                Ok(links) => return Some(links),
                Err(_) if started.elapsed() > PERIOD => return None,
                Err(_) => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }

    fn run(&self, mut news: impl FnMut(PredecessorEvent)) {
        let mut is_file_left = false;
        loop {
            let is_parent_gone = self.refresh();
            let links = self.lock();
            if !is_file_left && links.iter().all(|link| link.report.leaves_file) {
                is_file_left = true;
                news(PredecessorEvent::FileIsLeft);
            }
            if is_parent_gone {
                news(PredecessorEvent::ParentIsGone);
            }
            if links.is_empty() {
                return;
            }
            drop(links);
            std::thread::sleep(PERIOD);
        }
    }

    /// Asks all that still serve, and forgets those that have ended. Returns true if the parent of the node is one of these.
    fn refresh(&self) -> bool {
        let mut links = self.lock();
        let has_parent = |links: &[PredecessorLink]| links.iter().any(|link| link.report.is_parent);
        let had_parent = has_parent(&links);
        self.each(&mut links, |link| {
            if !link.report.serves {
                return link.is_open();
            }
            self.send_switches(link)?;
            let increases = link.ask(&HandoverRequest::Traffic)?;
            lock(&self.traffic).add(&increases);
            self.take_report(link, &HandoverRequest::Report)
        });
        had_parent && !has_parent(&links)
    }

    fn take_report(&self, link: &mut PredecessorLink, question: &HandoverRequest) -> io::Result<()> {
        link.report = PredecessorReport::parse(&link.ask(question)?).ok_or(io::ErrorKind::InvalidData)?;
        self.control.replication.hints.take_over(&std::mem::take(&mut link.report.hints));
        Ok(())
    }

    fn each(&self, links: &mut Vec<PredecessorLink>, mut act: impl FnMut(&mut PredecessorLink) -> io::Result<()>) {
        links.retain_mut(|link| match act(link) {
            Ok(()) => true,
            Err(error) => {
                if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::InvalidData) {
                    tracing::warn!("a replaced process does not answer, and is asked to close its connections");
                }
                false
            }
        });
    }

    /// Passes on what an operator has switched, if it has changed.
    fn send_switches(&self, link: &mut PredecessorLink) -> io::Result<()> {
        let (control, now) = (&self.control, self.clock.now());
        let until = control.clients.client_pause().until(true).unwrap_or_default();
        let switches = Switches {
            state: control.node.state(),
            timeout_factor: control.switches.timeout_factor(),
            client_pause: Duration::ZERO,
            pauses_reads: control.clients.client_pause().until(false).is_some(),
        };
        if link.last_sent == Some((switches, until)) || !link.report.serves {
            return Ok(());
        }
        link.last_sent = Some((switches, until));
        link.ask(&HandoverRequest::Switches(Switches { client_pause: until.since(now), ..switches })).map(drop)
    }

    /// The node is to end, or its ring changes: lets all clients leave, and waits until they have.
    pub fn end(&self, patience: Duration) {
        self.each(&mut self.lock(), |link| link.ask(&HandoverRequest::Leave).map(drop));
        let started = Instant::now();
        while self.lock().iter().any(|link| link.report.serves) && started.elapsed() < patience {
            std::thread::sleep(PERIOD_AT_END);
            self.refresh();
        }
    }
}

impl Predecessors for PredecessorLinks {
    fn pause_writes(&self, call: &PauseCall, step: PauseStep) -> Option<PauseStatus> {
        // Another node waits for the answer, and asks again.
        let Ok(mut links) = self.links.try_lock() else { return Some(PauseStatus::Busy) };
        let question = HandoverRequest::PauseWrites(call.clone(), step);
        let mut all: Option<PauseStatus> = None;
        self.each(&mut links, |link| {
            if link.report.serves {
                let answer = link.ask(&question)?;
                let status =
                    std::str::from_utf8(&answer).ok().and_then(PauseStatus::parse).unwrap_or(PauseStatus::Busy);
                all = Some(all.map_or(status, |all| all.and(status)));
            }
            Ok(())
        });
        all
    }

    fn clients(&self) -> usize {
        self.links.try_lock().map_or(0, |links| links.iter().map(|link| link.report.clients).sum())
    }
}
