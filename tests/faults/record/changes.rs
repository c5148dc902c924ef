//! The steps that change the members of a cluster. They follow the procedures of docs/scaling.md.

use anyhow::{Context, Result, ensure};

use super::{Recorder, await_start, has_datastore};
use crate::history::Event;
use crate::host::Host;
use crate::process::{CONDITION_TIMEOUT, wait_for};
use crate::ring::{Position, peer_address};
use crate::scenario::Target;
use crate::workload::Load;

impl Recorder<'_> {
    /// Starts a host with an empty datastore at its place.
    pub(super) fn join(&mut self, index: usize) -> Result<()> {
        self.ring.members.insert(index);
        let host = &mut self.hosts[index];
        host.set_option("tokens", &self.ring.places[index].token().to_string())?;
        host.set_option("dyn_seeds", &self.ring.seeds(index))?;
        host.set_option("fill_empty_datastore", "true")?;
        host.datastore.start()?;
        await_start(&mut self.hosts, [index], has_datastore)?;
        self.hosts[index].node.start()
    }

    pub(super) fn move_to(&mut self, host: usize, position: Position) {
        self.ring.places[host].position = position;
        let token = self.ring.places[host].token();
        self.command(host, &format!("/v1/move?tokens={token}"));
        // A node that is killed before it has its new token may forget the command.
        let entry = (peer_address(host), vec![token]);
        if !wait_for(|| self.hosts[host].ring().is_some_and(|ring| ring.contains(&entry))) {
            self.record(Event::Unavailable(format!("node {host} does not take its new token")));
        }
    }

    pub(super) fn leave(&mut self, host: usize) {
        self.command(host, "/v1/leave?when=now");
        self.leaving = Some((host, self.hosts[host].node.starts));
    }

    /// Ends both processes of a host, and empties its disks.
    pub(super) fn destroy(&mut self, host: usize, load: &Load) -> Result<()> {
        let _pause = self.await_replication(load);
        self.hosts[host].destroy()
    }

    pub(super) fn remove(&mut self, host: usize) -> Result<()> {
        ensure!(!self.hosts[host].node.is_up(), "host {host} is not dead");
        self.ring.members.remove(&host);
        let asked = self.ring.members.iter().copied().find(|member| self.hosts[*member].node.is_up());
        let asked = asked.context("no node runs")?;
        self.command(asked, &format!("/v1/remove?node={}&mode=force", peer_address(host)));
        self.write_seeds()
    }

    /// Waits until the last change is complete at every member, and stops a host that has left.
    pub(super) fn complete_change(&mut self) -> Result<()> {
        let leaving = self.leaving.take();
        if let Some((host, starts)) = leaving {
            // A restart ends the state LEAVING, and makes a node that has left a member again.
            if self.hosts[host].node.starts != starts {
                self.await_nodes("does not become ready", CONDITION_TIMEOUT, |it| it.is_ready() || it.has_left());
                self.command(host, "/v1/leave?when=now");
            }
            if !wait_for(|| self.hosts[host].has_left()) {
                self.record(Event::Unavailable(format!("node {host} does not leave")));
            }
            self.ring.members.remove(&host);
        }
        let entries = self.ring.entries();
        self.await_nodes("has another ring", CONDITION_TIMEOUT, |host| host.ring().as_ref() == Some(&entries));
        if let Some((host, _)) = leaving {
            self.stop(Target::Node(host));
            self.hosts[host].destroy()?;
            self.write_seeds()?;
        }
        let holds_nothing = |host: &Host| host.metric("dynomite_log_shards_held") == Some(0);
        self.await_nodes("keeps shards that it does not own, or has no log", CONDITION_TIMEOUT, holds_nothing);
        self.await_nodes("does not become ready", CONDITION_TIMEOUT, Host::is_ready);
        self.await_nodes("has no log", CONDITION_TIMEOUT, |host| host.has_log() == Some(true));
        Ok(())
    }

    /// Sends a command until the node accepts it. A node refuses a move in its first seconds, for example, and the
    /// removal of a member that it still takes to be up.
    fn command(&mut self, host: usize, path: &str) {
        let mut reply = Ok(String::new());
        let has_status = |reply: &std::io::Result<String>, status: &str| {
            reply.as_ref().is_ok_and(|text| text.starts_with(&format!("HTTP/1.1 {status}")))
        };
        wait_for(|| {
            reply = self.hosts[host].request("POST", path);
            !has_status(&reply, "409")
        });
        if has_status(&reply, "2") {
            self.record(Event::Step(format!("node {host} accepts {path}")));
        } else {
            self.record(Event::Unavailable(format!("node {host} answers {path} with {reply:?}")));
        }
    }

    fn write_seeds(&self) -> Result<()> {
        let write = |host: &usize| self.hosts[*host].set_option("dyn_seeds", &self.ring.seeds(*host));
        Ok(self.ring.members.iter().try_for_each(write)?)
    }
}
