//! The episode in which one node starts with trouble of its own. That node must be unready, and the others must keep the log.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_ring::Topology;
use dynomite_state::Phase;

use super::processes::Setup;
use crate::faults::Fault;
use crate::network::Holder;
use crate::store::Store;
use crate::world::World;
use crate::writer::{Command, Reply};

const FOREIGN_KEY: &[u8] = b"foreign";
/// A node that is no longer cut off notices its trouble within this time.
pub const NOTICE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its seed provider fails, so its ring has one rack.
    NoSeeds,
    /// The same on a new host.
    NoSeedsAndNoData,
    /// A new host has a datastore with other keys.
    ForeignKeys,
}

impl World {
    pub(super) fn trouble_one_node(&mut self) -> Result<(), String> {
        let number = self.random.below(self.members.len());
        let trouble = self.random.pick(&[Trouble::NoSeeds, Trouble::NoSeedsAndNoData, Trouble::ForeignKeys]);
        self.stop(number)?;
        self.note(format!("node {number} has {trouble:?}"));
        if trouble != Trouble::NoSeeds {
            self.replace_host(number);
        }
        if trouble == Trouble::ForeignKeys {
            self.members[number].store.ask(&[b"SET", FOREIGN_KEY, b"1"], self.now);
        }
        let host = &mut self.modes().hosts[number];
        (host.setup, host.trouble) = (Setup::Auto, Some(trouble));
        let cut = Duration::from_millis(self.random.pick(&[0, 0, 4000]));
        if !cut.is_zero() {
            let fault = Fault::Partition { nodes: vec![number], until: self.now + cut };
            self.modes().faults.push((Default::default(), fault.clone()));
            self.begin(fault);
        }
        self.start(number);
        let lasts = cut + NOTICE_MAX + self.up_to(8000);
        self.run_until(self.now + lasts)?;
        self.end_trouble(number, trouble, !cut.is_zero())?;
        self.expect_settled(Phase::Log)
    }

    fn replace_host(&mut self, number: usize) {
        let host = &mut self.modes().hosts[number];
        lock(&host.disk).delete();
        host.has_other_program = false;
        self.members[number].hints.clear();
        self.members[number].store = Store::with_databases(self.members.len() + number);
    }

    /// Returns the ring with which a node starts, if that lacks members.
    pub(in crate::world) fn troubled_ring(&self, number: usize) -> Option<Topology> {
        self.modes.as_ref()?.hosts[number].trouble.filter(|trouble| *trouble != Trouble::ForeignKeys)?;
        Topology::build(self.members[number].spec.clone(), Vec::new()).ok()
    }

    fn end_trouble(&mut self, number: usize, trouble: Trouble, was_cut_off: bool) -> Result<(), String> {
        let (now, mut others) = (self.now, self.members.iter().map(|member| member.spec.clone()).collect::<Vec<_>>());
        others.remove(number);
        let member = &mut self.members[number];
        let node = member.node.as_mut().expect("a running node");
        let shared = &node.control.replication;
        if shared.mode.phase() != Phase::Undecided && shared.datastore.fault().is_none() {
            return Err(format!("a node with trouble is ready: node {number} has {trouble:?}"));
        }
        if trouble == Trouble::ForeignKeys && !member.store.keys(now).contains(&FOREIGN_KEY.to_vec()) {
            return Err(format!("a foreign key is deleted without an order, at node {number}"));
        }
        if trouble != Trouble::ForeignKeys {
            node.set_topology(Arc::new(node.ring.topology().with_all(others).expect("a ring")), now);
            let (holder, wishes) = (Holder::Node(number, member.life), node.look(now));
            self.grant(holder, wishes);
            self.run_until(now + Duration::from_secs(2))?;
        }
        // A node that was cut off has served clients as if it were the cluster.
        if trouble == Trouble::ForeignKeys || trouble == Trouble::NoSeedsAndNoData && was_cut_off {
            self.note(format!("the operator rebuilds node {number}"));
            let writers = self.members[number].node.iter().flat_map(|node| &node.writer);
            writers.for_each(|writer| writer.send(Command::Rebuild(Reply::default())));
            self.members[number].look_ahead();
        }
        self.modes().hosts[number].trouble = None;
        Ok(())
    }
}
