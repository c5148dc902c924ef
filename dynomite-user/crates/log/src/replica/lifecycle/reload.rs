//! Makes a datastore again from the node's checkpoint. The replica stays whole meanwhile, as if its datastore were down.
//!
//! The replica asks for the reload, and `writer::checkpoints` orders it for all shards. On the next connection `recovery` finds the
//! checkpoint's marker, `search` names the keys to revive, and the entries from the files follow.

use crate::context::Context;
use crate::model::checkpoint::Reloads;
use crate::model::trouble::Trouble;
use crate::repair::key::Cause;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::transport::view::View;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reload {
    #[default]
    No,
    /// The replica uses no connection until the writer has tried a reload.
    Wanted,
    /// The present connection has found the checkpoint in the datastore.
    Done,
}

impl Replica {
    pub fn reload_for(&mut self, why: ResyncCause, cx: &mut Context) {
        // The files keep the finding for the next process. A batch in progress may write a marker that is one copy ahead.
        self.state.identity.invalidate_markers();
        self.state.identity.invalidate_markers();
        self.ask_for_reload(why.text(), cx);
    }

    pub fn ask_for_reload(&mut self, why: &str, cx: &mut Context) {
        if std::mem::replace(&mut self.reload, Reload::Wanted) != Reload::Wanted {
            tracing::warn!("this node's replica needs its checkpoint: {why}");
            cx.out.closes_datastore = true;
            cx.watches.touch_all();
        }
    }

    pub fn wants_reload(&self) -> bool {
        self.reload == Reload::Wanted
    }

    pub fn needs_connection(&self) -> bool {
        self.session.is_down() && !self.wants_reload()
    }

    /// The writer has tried a reload, so the next connection decides anew.
    pub fn on_reload_tried(&mut self) {
        self.reload = Reload::No;
    }

    /// A replica that cannot get its checkpoint is rebuilt. Without a source it waits, because only the checkpoint has its keys.
    pub fn review_reload(&mut self, cx: &mut Context) {
        let has_source = || self.current_sources(cx).any(|(member, _)| cx.peers.follows_log(member.id, cx.now));
        if self.wants_reload() && (!self.checkpoints.has_one() || cx.reloads == Reloads::Blocked && has_source()) {
            self.require_full_resync(ResyncCause::NoReload, cx);
        }
    }

    /// The datastore has the checkpoint's keys now, and none of the flushes or copies since then.
    pub fn on_reloaded(&mut self, cx: &mut Context) {
        self.flushes = Default::default();
        self.streams.add_known(self.state.log.logged());
        // Such a key may have got a copy whose image is not logged yet.
        let differing = self.repair.queue.iter().filter(|(_, repair)| repair.trouble() == Trouble::Differs);
        for key in differing.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.repair.queue.suspect(&key, Cause::LostReply, cx);
        }
    }

    /// Returns why a reload keeps the datastore from serving.
    pub fn reload_obstacle(&self, view: &View) -> Option<&'static str> {
        match view.reloads {
            Reloads::Blocked if self.wants_reload() => {
                Some("the datastore has lost data, and cannot get the node's checkpoint: see `dynomite admin check`")
            }
            _ if self.wants_reload() || view.reloads == Reloads::InProgress => {
                Some("the datastore is being reloaded from the node's checkpoint")
            }
            _ => None,
        }
    }
}
