//! Runs the world of a seed together with its clients.

use dynomite_log::Writer;

use super::{Abort, Run};
use crate::cache;
use crate::clients::Clients;
use crate::verdict::Kind;
use crate::workload::{FIRST_CLIENT, Workload};

impl Run {
    pub(super) fn stop_clients(&mut self) {
        self.cache.iter_mut().for_each(|clients| clients.is_stopped = true);
        self.clients.iter_mut().for_each(|clients| clients.is_stopped = true);
        self.workload.iter_mut().for_each(|workload| workload.is_stopped = true);
    }

    pub(super) fn unanswered(&self) -> Vec<String> {
        let pending = self.workload.iter().flat_map(Workload::pending).map(ToString::to_string);
        let pending = pending.chain(self.cache.iter().flat_map(cache::Clients::unanswered));
        self.clients.iter().flat_map(Clients::unanswered).chain(pending).collect()
    }

    fn step(&mut self) -> Result<(), String> {
        self.world.step();
        self.timeline.observe(&self.world);
        if let Some(workload) = &mut self.workload {
            let replies: Vec<_> = self.world.replies.extract_if(.., |(client, _)| *client >= FIRST_CLIENT).collect();
            replies.iter().try_for_each(|(client, bytes)| workload.on_reply(*client, bytes, &self.world))?;
            self.world.deaths.iter().for_each(|node| workload.on_death(*node));
            for client in self.world.closed.extract_if(.., |client| *client >= FIRST_CLIENT) {
                workload.on_closed(client);
            }
            workload.step(&mut self.world);
            if let Some(rack) = self.evicting_rack.filter(|_| self.random.u8(..40) == 0) {
                workload.evict(rack, &mut self.world);
            }
        }
        self.step_cache()?;
        match &mut self.clients {
            Some(clients) => clients.step(&mut self.world)?,
            None => self.world.deaths.clear(),
        }
        Ok(())
    }

    pub(super) fn run(&mut self, millis: u64) -> Result<(), Abort> {
        self.run_until(millis, |_| false).map(drop)
    }

    /// Runs the world until the condition holds. Returns false if it does not within this time.
    pub(super) fn run_until(&mut self, limit: u64, is_done: impl Fn(&Run) -> bool) -> Result<bool, Abort> {
        for _ in 0..limit {
            self.step().map_err(|why| (Kind::Other, why))?;
            if self.world.now.is_multiple_of(20) && is_done(self) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(super) fn stuck(&self, what: &str) -> Abort {
        let status = |node: &crate::world::Node| format!("\n{:?}", node.writer.as_ref().map(Writer::status));
        (Kind::Stuck, format!("{what}{}", self.world.nodes.iter().map(status).collect::<String>()))
    }
}
