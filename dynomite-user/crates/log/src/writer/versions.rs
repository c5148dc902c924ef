//! Lets the shards of a writer follow the version that `version::Negotiation` arrives at.

use super::Writer;
use super::shard::Shard;
use crate::transport::message::{Envelope, Message};

impl Writer {
    /// The cluster begins no newer version while an earlier process of this node serves clients.
    pub fn set_predecessor(&mut self, has_predecessor: bool) {
        self.versions.set_predecessor(has_predecessor);
    }

    pub(super) fn follow_version(&mut self) {
        let version = self.versions.in_use();
        assert!(version >= self.cx.version, "a log never returns to an older version");
        if version > self.cx.version {
            tracing::info!("the log uses version {}", version.number());
            self.collect_all();
            self.set_all(|view| view.version = version);
            self.each(|Shard { replica, cx, .. }| replica.iter_mut().for_each(|replica| replica.on_new_version(cx)));
            self.collect_all();
        }
    }

    /// Puts the announcements, and the tokens of new shards, before the other messages of the output.
    #[cold]
    pub(super) fn negotiate(&mut self) {
        let due = self.versions.advance(self.cx.id, &self.cx.ring, self.cx.now);
        self.follow_version();
        self.introduce_shards();
        // An announcement follows a message, and this one has no meaning.
        let carrier = |to| self.cx.envelope(to, Message::Shard(Vec::new()));
        if !due.is_empty() {
            let first = due.into_iter().map(|(to, one)| (to, Envelope { announcement: Some(one), ..carrier(to) }));
            self.out.messages.splice(..0, first);
        }
    }
}
