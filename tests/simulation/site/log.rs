//! The environment of `dynomite_mode` in a simulated node.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::Settings;
use dynomite_mode::{ModeEnvironment, NodeOfLog, Note, WriterThread};
use dynomite_replication::Environment as _;
use dynomite_state::Phase;

use super::Site;
use crate::threads::Call;
use crate::writer::{Command, Disk, Inbox, Reply};

/// The way from the threads of a node to its writer and its files.
pub struct LogAccess {
    pub inbox: Inbox,
    pub disk: Arc<Mutex<Disk>>,
}

impl Site {
    fn disk(&self) -> &Mutex<Disk> {
        &self.log.as_ref().expect("a node that may have the log").disk
    }

    fn tell_writer(&self, command: impl FnOnce(Reply) -> Command) -> Reply {
        let reply = Reply::default();
        self.log.iter().zip([command(reply.clone())]).for_each(|(log, command)| lock(&log.inbox).push(command));
        reply
    }

    fn await_reply(&self, reply: Reply, time: Duration) -> bool {
        let awaited = reply.clone();
        self.exchange.call(Call::Await(Box::new(move || awaited.get().is_some()), time));
        reply.get() == Some(&true)
    }

    /// Returns false if the writer refuses the command, or does not finish it in time.
    pub(super) fn ask_writer(&self, command: impl FnOnce(Reply) -> Command, time: Duration) -> bool {
        self.log.is_some() && self.await_reply(self.tell_writer(command), time)
    }
}

impl ModeEnvironment for Site {
    fn log_settings(&self) -> Settings {
        Settings { adopts_keys: false, has_default_databases: true, ..Settings::default() }
    }

    fn workers(&self) -> usize {
        1
    }

    fn has_tried_links(&self) -> bool {
        !self.topology().nodes().skip(1).filter_map(|(_, node)| self.status(node)).any(|peer| peer.awaits_first_try())
    }

    fn await_entering(&self, time: Duration) {
        let shared = self.control.replication.clone();
        self.exchange.call(Call::Await(Box::new(move || shared.mode.phase() != Phase::Plain), time));
    }

    fn has_log_files(&self) -> bool {
        lock(self.disk()).has_files()
    }

    fn try_log_files(&self) -> io::Result<()> {
        Ok(())
    }

    fn delete_log_files(&self) -> io::Result<()> {
        lock(self.disk()).delete();
        Ok(())
    }

    fn has_note(&self, note: Note) -> bool {
        lock(self.disk()).notes.contains(&note)
    }

    fn save_note(&self, note: Note, holds: bool) -> io::Result<()> {
        let mut disk = lock(self.disk());
        if !holds {
            disk.notes.remove(&note);
        } else if disk.has_files() {
            disk.notes.insert(note);
        }
        Ok(())
    }
}

pub struct Writers {
    pub site: Arc<Site>,
    pub ended: Reply,
}

impl WriterThread for Writers {
    fn start(&mut self, settings: Settings, begin: impl FnOnce() -> NodeOfLog) -> Option<()> {
        let site = Some(&self.site).filter(|site| !site.control.node.is_draining())?;
        self.ended = site.tell_writer(|ended| Command::Start(Box::new((settings, begin(), site.random())), ended));
        Some(())
    }

    fn await_end(&mut self) -> Option<()> {
        self.site.await_reply(self.ended.clone(), Duration::MAX).then_some(())
    }

    fn refuse_calls(&mut self) {
        self.site.tell_writer(|_| Command::Refuse);
    }
}
