//! The members of a cluster as its operator knows them: which hosts belong to it, and where each one is in the ring.

use std::collections::BTreeSet;

use crate::history::Replica;
use crate::network;

const PEER_PORT: u16 = 8101;

/// A token in hundredths of the ring.
pub type Position = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub datacenter: usize,
    /// Racks are numbered across datacenters from 0.
    pub rack: usize,
    pub position: Position,
}

impl Place {
    pub fn token(self) -> u32 {
        self.position * (u32::MAX / 100)
    }
}

pub struct Ring {
    /// The place of each host. A spare has the place that it will take.
    pub places: Vec<Place>,
    pub members: BTreeSet<usize>,
}

impl Ring {
    /// Returns the members of each rack.
    pub fn racks(&self) -> Vec<Vec<usize>> {
        let racks: BTreeSet<_> = self.members.iter().map(|host| self.places[*host].rack).collect();
        let members = |rack| self.members.iter().copied().filter(|host| self.places[*host].rack == rack).collect();
        racks.into_iter().map(members).collect()
    }

    /// Returns the value of `dyn_seeds` for a host: all other members.
    pub fn seeds(&self, host: usize) -> String {
        let seed = |peer: &usize| {
            let place = self.places[*peer];
            format!("'{}:rack{}:dc{}:{}'", peer_address(*peer), place.rack, place.datacenter, place.token())
        };
        format!("[{}]", self.members.iter().filter(|peer| **peer != host).map(seed).collect::<Vec<_>>().join(", "))
    }

    /// Returns the address and the token of each member.
    pub fn entries(&self) -> BTreeSet<(String, Vec<u32>)> {
        self.members.iter().map(|host| (peer_address(*host), vec![self.places[*host].token()])).collect()
    }
}

pub fn peer_address(host: usize) -> String {
    format!("{}:{PEER_PORT}", network::address(host))
}

/// Joins the keys of one rack's hosts. Also returns a description of each key that a second host has.
pub fn join(parts: &[(usize, Replica)]) -> (Replica, Vec<String>) {
    let (mut replica, mut strays) = (Replica::new(), Vec::new());
    for (key, content) in parts.iter().flat_map(|(_, part)| part) {
        if replica.insert(key.clone(), content.clone()).is_some() {
            let hosts: Vec<_> = parts.iter().filter(|(_, part)| part.contains_key(key)).map(|(host, _)| host).collect();
            strays.push(format!("{key}: the hosts {hosts:?} of one rack have it"));
        }
    }
    (replica, strays)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use crate::scenarios::BASE;

    #[test]
    fn a_key_at_two_hosts_of_a_rack_is_a_stray() {
        let part = |keys: &[&str]| keys.iter().map(|key| (key.to_string(), Default::default())).collect::<Replica>();
        assert_eq!(join(&[(1, part(&["a"])), (2, part(&["b"]))]), (part(&["a", "b"]), vec![]));
        let (replica, strays) = join(&[(1, part(&["a", "b"])), (2, part(&["c"])), (4, part(&["b"]))]);
        assert_eq!(replica, part(&["a", "b", "c"]));
        assert_eq!(strays, ["b: the hosts [1, 4] of one rack have it"]);
    }

    #[test]
    fn hosts_are_numbered_rack_by_rack_and_spares_come_last() {
        let scenario = Scenario { racks: &[1, 1], positions: &[&[0, 50], &[10]], spares: &[(0, 25)], ..BASE };
        assert_eq!(scenario.datacenters(), [0, 0, 1, 0]);
        assert_eq!(scenario.ring().racks(), [vec![0, 1], vec![2]]);
        assert_eq!(scenario.ring().seeds(2), "['10.77.0.1:8101:rack0:dc0:0', '10.77.0.2:8101:rack0:dc0:2147483600']");
        assert_eq!(BASE.ring().racks(), [[0], [1], [2]]);
    }
}
