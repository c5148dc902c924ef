//! The nodes of this datacenter that have `sentinel_listen`, and the order in which they are named to clients.
//!
//! Nodes pull each other's whole tables, so all come to the same order without an election, even if some links are broken.
//! A node takes a new *incarnation*, higher than all that it knows, whenever it becomes ready. The lowest incarnation comes
//! first. Any node may mark an incarnation as failed, and that mark is final. So a node that returns displaces no other.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::{HostPort, Moment};
use dynomite_ring::Token;

/// A node has failed if no node has heard from it for so long.
pub const DOWN_AFTER: Duration = Duration::from_secs(3);
/// A node that hears no majority may be the one that is cut off. Within this time the log tells it whether it can still serve.
const ISOLATION_GRACE: Duration = Duration::from_secs(8);

/// The place and the addresses of a node, as it announces them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The address of its peer port, which identifies it.
    pub peer: HostPort,
    pub rack: String,
    pub token: Token,
    pub sentinel: HostPort,
    pub clients: HostPort,
    pub tls_clients: HostPort,
}

/// A row of the table, as nodes exchange it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub profile: Profile,
    pub incarnation: u64,
    pub has_failed: bool,
    /// The time since the node has last updated its own record.
    pub age: Duration,
}

/// The better states come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    Ready,
    /// The node was ready when this one lost the majority.
    Unreachable,
    NotReady,
    Down,
}

struct Row {
    record: Record,
    /// The moment at which the record had its `age`.
    taken_at: Moment,
}

impl Row {
    fn age(&self, now: Moment) -> Duration {
        self.record.age + now.since(self.taken_at)
    }
}

#[derive(Default)]
pub struct Sentinels {
    own: HostPort,
    rows: BTreeMap<HostPort, Row>,
    isolated_since: Option<Moment>,
}

impl Sentinels {
    /// Renews this node's record. The time of day orders the nodes that have not heard from each other yet.
    pub fn update_own(&mut self, profile: Profile, is_ready: bool, epoch_millis: u64, now: Moment) {
        let next = self.rows.values().map(|row| row.record.incarnation.saturating_add(1)).fold(epoch_millis, u64::max);
        let is_first = self.own != profile.peer;
        let incarnation = match self.rows.get(&profile.peer) {
            Some(Row { record, .. }) if !(is_first || is_ready && record.has_failed) => record.incarnation,
            _ => next,
        };
        self.own = profile.peer.clone();
        let record = Record { profile, incarnation, has_failed: !is_ready, age: Duration::ZERO };
        self.rows.insert(self.own.clone(), Row { record, taken_at: now });
    }

    /// Returns all records, beginning with this node's. Returns none while this node has none.
    pub fn records(&self, now: Moment) -> Vec<Record> {
        let Some(own) = self.rows.get(&self.own) else { return Vec::new() };
        let others = self.rows.values().filter(|row| row.record.profile.peer != self.own);
        [own].into_iter().chain(others).map(|row| Record { age: row.age(now), ..row.record.clone() }).collect()
    }

    /// Takes another node's records. Their ages count from the request, so a record never gets younger on its way.
    pub fn merge(&mut self, records: Vec<Record>, asked_at: Moment, now: Moment) {
        for record in records {
            let mut new = Row { record, taken_at: asked_at };
            let Some(row) = self.rows.get_mut(&new.record.profile.peer) else {
                // An older record may be that of a former member.
                if new.age(now) < DOWN_AFTER {
                    self.rows.insert(new.record.profile.peer.clone(), new);
                }
                continue;
            };
            if new.record.incarnation > row.record.incarnation {
                *row = new;
            } else if new.record.incarnation == row.record.incarnation {
                row.record.has_failed |= new.record.has_failed;
                new.record.has_failed = row.record.has_failed;
                if new.age(now) < row.age(now) {
                    *row = new;
                }
            }
        }
    }

    /// The process that has sent this record of its own has ended.
    pub fn on_ended(&mut self, last: &Record) {
        if let Some(row) = self.rows.get_mut(&last.profile.peer) {
            row.record.has_failed |= row.record.incarnation == last.incarnation;
        }
    }

    /// Marks silent nodes as failed, and forgets those whose place in the ring is gone or has another holder.
    pub fn review(&mut self, has_place: impl Fn(&Profile) -> bool, now: Moment) {
        let is_silent = |row: &Row| row.age(now) >= DOWN_AFTER;
        let is_replaced = |old: &Profile| {
            let mut heard = self.rows.values().filter(|row| !is_silent(row)).map(|row| &row.record.profile);
            heard.any(|new| new.token == old.token && new.rack == old.rack)
        };
        let silent = self.rows.values().filter(|row| is_silent(row)).map(|row| &row.record.profile);
        let former: Vec<_> =
            silent.filter(|old| !has_place(old) || is_replaced(old)).map(|old| old.peer.clone()).collect();
        self.rows.retain(|peer, _| !former.contains(peer));

        // The shorter limit lets a node notice its own isolation before the first of the others seems to have failed.
        let heard = self.rows.values().filter(|row| row.age(now) < DOWN_AFTER * 2 / 3).count();
        if 2 * heard <= self.rows.len() {
            self.isolated_since.get_or_insert(now);
            return;
        }
        self.isolated_since = None;
        for row in self.rows.values_mut() {
            row.record.has_failed |= is_silent(row);
        }
    }

    /// Returns true if this node hears no majority of the nodes.
    pub fn is_isolated(&self) -> bool {
        self.isolated_since.is_some()
    }

    /// Returns the nodes, the best one first.
    pub fn ranking(&self, now: Moment) -> Vec<(Standing, Profile)> {
        let is_in_doubt = self.isolated_since.is_some_and(|since| now.since(since) < ISOLATION_GRACE);
        let standing = |row: &Row| match (row.record.has_failed, row.age(now) >= DOWN_AFTER) {
            (false, true) if !is_in_doubt => Standing::Unreachable,
            (false, _) => Standing::Ready,
            (true, false) => Standing::NotReady,
            (true, true) => Standing::Down,
        };
        let mut rows: Vec<&Row> = self.rows.values().collect();
        rows.sort_by_key(|row| (standing(row), row.record.incarnation));
        rows.into_iter().map(|row| (standing(row), row.record.profile.clone())).collect()
    }

    /// Returns the best other node that is not known to have failed.
    pub fn best_other(&self) -> Option<&Profile> {
        let records = self.rows.values().map(|row| &row.record);
        let others = records.filter(|record| !record.has_failed && record.profile.peer != self.own);
        others.min_by_key(|record| record.incarnation).map(|record| &record.profile)
    }
}
