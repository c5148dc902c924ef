//! Sends gossip to a host that may be a starting C node, as soon as it connects.
//!
//! A C node connects to its seeds at its start. If it has received no gossip by its first round, it announces itself from a buffer that it
//! has released: the message is often garbled, and with several seeds the process loops for ever. A C node that has received any gossip by
//! then skips the announcement, and sends its table, which names it as well.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_cluster::gossip::text::write;
use dynomite_cluster::{GossipFormat, Membership};
use dynomite_protocol::peer::{Message, encode};
use dynomite_ring::Node;

use super::{Gossip, REPLY_TIMEOUT};
use crate::daemon::members;

/// Each host is greeted once in this time, and only so many hosts.
const PERIOD: Duration = Duration::from_secs(1);
const HOSTS_MAX: usize = 16;

/// When hosts were greeted.
pub(super) type Greeted = BTreeMap<IpAddr, Moment>;

impl Gossip {
    pub(super) fn greet(&mut self, ip: IpAddr, membership: &Membership) {
        let now = self.clock.now();
        self.greeted.retain(|_, at| now.since(*at) < PERIOD);
        if self.greeted.len() >= HOSTS_MAX || self.greeted.contains_key(&ip) {
            return;
        }
        self.greeted.insert(ip, now);
        let mut message = Vec::new();
        for payload in write(&[self.own_entry(membership)], GossipFormat::CDynomite) {
            encode::write(Message::Gossip, 0, true, &payload, &mut message);
        }
        let unknown = || Node { host: ip.to_string(), ..members::own(&self.cluster.config) };
        let callee = self.cluster.callee(self.member_at(ip, membership).unwrap_or_else(unknown));
        // Most hosts are no C nodes, so a failure means nothing.
        tokio::task::spawn_blocking(move || {
            let _ = callee.call(REPLY_TIMEOUT, |stream| stream.write_all(&message).and_then(|()| stream.flush()));
        });
    }
}
