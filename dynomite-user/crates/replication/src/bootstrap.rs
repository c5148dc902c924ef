//! How a datastore is filled from a replica of the same range: what may be the source, and when the node may take writes itself.
//! This file has these decisions. `snapshot` acts on them, and `by_keys` has the ways without a replication.
//!
//! The datastore becomes a Redis replica of the source's. Meanwhile the node is in the state JOINING, so others send it no writes: they
//! arrive through the source. At some point, the cut, this changes.
//!
//! **Why the cut needs care.** Each write goes to the source and to the new node on different ways. If the new node just left the
//! source at some position of its stream and took writes from then on, `INCR k` could be executed by the source before that position
//! and arrive at the new node after it: it would count twice. And a node that has not learned of the change yet would send the next INCR
//! to the source alone: it would be lost.
//!
//! **What is done.** All nodes pause the writes of their clients for the cut.
//!
//! 1. Every member begins no new writes, and says how many are under way. The new node asks until all say 0, and then once more: the
//!    first 0 of a node may come before a write that another datacenter has sent it for distribution. Those were all answered by the
//!    end of the first round, since their senders have nothing under way. So after the second round there is no write anywhere.
//! 2. The source's position is final now. The new datastore has reached it when it has executed everything; then it leaves the source.
//!    Its data is then equal to the source's.
//! 3. The new node is in the state WRITES_ONLY, and waits until every member knows that. Only then the pause ends: a member that went on
//!    earlier could send a write to one that does not know it yet for distribution.
//! 4. Each later write is sent to both datastores. The new node keeps these writes until it knows that the pause has ended everywhere as it
//!    should; then it executes them in their order and is in the state NORMAL.
//!
//! So a write is executed by the new datastore either through the stream or because it was sent there, and never both.
//!
//! **When something fails.** A pause ends by itself after `LIMIT`, whatever became of the new node. A member whose pause ended too early
//! may have written to the source alone. It says so, and the new node forgets the writes that it kept, and begins
//! again as a replica. No node reads from it or relies on it until all have confirmed, so nothing is lost by that.
//!
//! The cut does not begin while a member is missing that another member reaches (`gossip::reports`): it would go on
//! writing to the source alone. Only a member that no other one reaches misses the pause.
//! C nodes cannot pause: the cut is exact only for the writes that our nodes coordinate.
//!
//! **Why the source is in another rack.** A failed cut is harmless because the source gets every write before and after it, so the copy can
//! be thrown away. The previous owner in the same rack does not: a member that misses the pause would write `k` there, the others to the
//! new owner, both would acknowledge, and neither copy would be complete. A cluster with one rack therefore uses `transfer`.

mod by_keys;
mod cutover;
mod informed;
mod lag;
mod progress;
#[cfg(test)]
mod simulation;
pub(crate) mod snapshot;
mod source;

use dynomite_protocol::resp::info_fields::{keys_in, value_of};
use dynomite_ring::{PeerId, Token, Topology};

/// A node of another rack that has everything that this node is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceCandidate {
    pub peer: PeerId,
    /// It is in another datacenter, which is used if this one has no data.
    pub is_far: bool,
    /// It has more, because its rack is divided in another way. The rest must be deleted after the copy.
    pub has_more: bool,
}

/// Returns the nodes that have the range of this node in their racks: those of this datacenter first, then those with the same range, then
/// the nearest.
pub fn sources(topology: &Topology) -> Vec<SourceCandidate> {
    let own = topology.own();
    let mut own_racks = topology.own_datacenter().racks_from_nearest();
    let Some(own_rack) = own_racks.find(|rack| rack.name == own.rack) else { return Vec::new() };
    let places = topology.datacenters().iter().enumerate();
    let racks = places.flat_map(|(number, datacenter)| datacenter.racks_from_nearest().map(move |rack| (number, rack)));
    let others = racks.filter(|(number, rack)| *number != 0 || rack.name != own.rack);
    let candidates = others.filter_map(|(number, rack)| {
        // Owners change only at the tokens of the two racks.
        let tokens = || own_rack.continuum.entries().chain(rack.continuum.entries()).map(|(token, _)| token);
        let peer = rack.continuum.owner(own.tokens.first().copied()?)?;
        let is_own = |token: Token| own_rack.continuum.owner(token) == Some(PeerId::SELF);
        let is_there = |token: Token| rack.continuum.owner(token) == Some(peer);
        let has_more = tokens().any(|token| is_there(token) && !is_own(token));
        tokens().all(|token| is_there(token) || !is_own(token)).then_some(SourceCandidate {
            peer,
            is_far: number != 0,
            has_more,
        })
    });
    let mut candidates: Vec<SourceCandidate> = candidates.collect();
    candidates.sort_by_key(|candidate| (candidate.is_far, candidate.has_more));
    candidates
}

/// Decides between two datastores that were made replicas of each other, because both nodes were asked to join at the same time. Each waits for
/// the other one. That with more keys keeps them, and the other one is filled from it.
pub(crate) fn keeps_its_data(own: &str, theirs: &str) -> bool {
    let waits = |info: &str| {
        let replication = Replication::parse(info);
        replication.is_replica && !replication.follows
    };
    let rank = |info: &str| (keys_in(info), value_of(info, "run_id"));
    waits(own) && waits(theirs) && rank(own) > rank(theirs)
}

/// The part of `INFO replication` and `INFO persistence` that matters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    pub is_replica: bool,
    pub source: String,
    /// It has the data, and follows the source.
    pub follows: bool,
    /// The position up to which it has executed its source's stream, or to which it has written its own.
    pub position: u64,
    /// Bytes of the copy that were read, and all of them if that is known.
    pub read_bytes: u64,
    pub total_bytes: u64,
}

impl Replication {
    pub fn parse(info: &str) -> Replication {
        let value = |name: &str| value_of(info, name).unwrap_or_default();
        let number = |name: &str| value(name).parse().unwrap_or(0);
        let is_replica = value("role") == "slave";
        Replication {
            is_replica,
            source: if is_replica {
                format!("{}:{}", value("master_host"), value("master_port"))
            } else {
                String::new()
            },
            follows: is_replica && value("master_link_status") == "up" && value("master_sync_in_progress") != "1",
            position: number(if is_replica { "slave_repl_offset" } else { "master_repl_offset" }),
            read_bytes: number("master_sync_read_bytes"),
            total_bytes: number("master_sync_total_bytes"),
        }
    }
}

#[cfg(test)]
mod tests {

    use dynomite_ring::topology::sketch;

    use super::*;

    #[track_caller]
    fn check_sources(topology: &str, expected: &str) {
        let name = |SourceCandidate { peer, has_more, .. }| format!("{}{}", peer.0, if has_more { "+" } else { "" });
        let found: Vec<String> = sources(&sketch(topology)).into_iter().map(name).collect();
        assert_eq!(found.join(" "), expected, "{topology}");
    }

    #[test]
    fn a_source_has_at_least_the_same_range() {
        check_sources("a/r1:0", "");
        check_sources("a/r1:0 b/r1:0 a/r2:0 a/r3:0 b/r2:0", "2 3 1 4");
        // A rack with one node has everything, whatever its token.
        check_sources("a/r1:7 a/r2:99", "1");
        check_sources("a/r1:100 a/r1:200 a/r2:100 a/r2:200 a/r3:150 a/r4:100 a/r4:201", "2 4+");
        check_sources("a/r1:100,300 a/r1:200 a/r2:100,300 a/r2:200 a/r3:100 a/r3:200 a/r3:300", "2");
        // A rack that has got another node is ahead of the other one.
        check_sources("a/r1:50 a/r1:100 a/r1:200 a/r2:100 a/r2:200", "3+");
    }

    #[test]
    fn one_of_two_datastores_that_wait_for_each_other_keeps_its_data() {
        let info = |run: &str, keys: u32, link: &str| {
            format!("run_id:{run}\r\nrole:slave\r\nmaster_link_status:{link}\r\ndb0:keys={keys},expires=0\r\n")
        };
        for (one, other, keeps) in [(0, 9, false), (9, 0, true), (9, 9, false)] {
            let (one, other) = (info("a", one, "down"), info("b", other, "down"));
            assert_eq!((keeps_its_data(&one, &other), keeps_its_data(&other, &one)), (keeps, !keeps), "{one} {other}");
        }
        assert!(!keeps_its_data(&info("a", 9, "down"), &info("b", 0, "up")), "that one has a source");
        assert!(!keeps_its_data(&info("a", 9, "down"), "role:master\r\n"));
        assert_eq!(keys_in("# Keyspace\r\ndb0:keys=7,expires=0\r\ndb2:keys=5,expires=1,avg_ttl=0\r\n"), 12);
    }

    #[test]
    fn the_replication_info_of_redis_is_parsed() {
        let replica = "# Replication\r\nrole:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
                       master_sync_in_progress:1\r\nslave_read_repl_offset:90\r\nslave_repl_offset:80\r\n\
                       master_sync_total_bytes:1000\r\nmaster_sync_read_bytes:250\r\nmaster_repl_offset:0\r\n";
        let parsed = Replication::parse(replica);
        assert_eq!((parsed.is_replica, parsed.source.as_str(), parsed.follows), (true, "10.0.0.1:6379", false));
        assert_eq!((parsed.position, parsed.read_bytes, parsed.total_bytes), (80, 250, 1000));
        let ready = replica.replace("down", "up").replace("in_progress:1", "in_progress:0");
        assert!(Replication::parse(&ready).follows);
        let primary = Replication::parse("role:master\r\nmaster_repl_offset:77\r\n");
        assert_eq!((primary.is_replica, primary.follows, primary.position), (false, false, 77));
    }
}
