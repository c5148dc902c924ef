//! Plans a request: which nodes get it, and whose replies count.
//! Owns: the routing rules. Knows nothing of: sending, replies, time.
//! Next on the walk: `fan_out` sends to the plan's targets, `gather` counts their replies.

use std::collections::HashSet;

use dynomite_protocol::{Kind, Routing};
use dynomite_ring::{ConsistencyLevel, PeerId, Token, Topology, snitch};
use smallvec::SmallVec;

use crate::coordinator::effects::Ask;

/// The properties of a request that routing needs.
#[derive(Clone, Copy, Debug)]
pub struct RouteQuery {
    pub kind: Kind,
    pub routing: Routing,
    /// Token of the first key. A request without a key is for this node alone, unless `routing` says otherwise.
    pub token: Option<Token>,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// REQ of a peer: use our own datastore, whichever node owns the key.
    Execute,
    /// REQ_FORWARD from another datacenter: send it to all racks of ours and return one reply.
    Forward,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// `PeerId::SELF` is our own datastore.
    pub peer: PeerId,
    pub ask: Ask,
    /// Index in `Topology::datacenters`; 0 is ours. Votes are counted separately for each datacenter.
    pub datacenter: u8,
    pub role: TargetRole,
    /// This rack forwards a write in its datacenter instead of the preselected one.
    pub is_failover: bool,
    /// This standby may lack acknowledged writes, so it does not replace a replica that is only slow.
    pub is_stale: bool,
}

impl Target {
    /// Executes the request, and its reply counts.
    pub(crate) fn vote(peer: PeerId, datacenter: usize) -> Target {
        Target {
            peer,
            ask: Ask::Execute,
            datacenter: datacenter as u8,
            role: TargetRole::Vote,
            is_failover: false,
            is_stale: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetRole {
    /// Gets the request at once. Its reply counts.
    Vote,
    /// Gets the request at once. Its reply is dropped.
    Copy,
    /// Gets the request only if the target before it fails, and takes over its role. For a quorum: if the replies of
    /// the others are not enough.
    Standby,
}

/// The replies that are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// One: that of the first target in the list that does not fail.
    One,
    /// More than half of the racks answer. The reply of a majority wins; if there can be none, the first that is no error.
    Quorum,
    /// More than half of the racks agree, in each datacenter that votes.
    SafeQuorum,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Nearest first. Eight fit without an allocation: more than two datacenters of three racks. Targets that vote and
    /// standbys come first and are at most 240, so that one byte is enough to number them. Further copies need no
    /// number.
    pub targets: SmallVec<Target, 8>,
    pub need: Need,
}

/// Routing settings of the pool.
#[derive(Clone, Copy, Debug, Default)]
pub struct RouteSettings {
    /// A read with a single reply is sent only to the owner in our rack.
    pub reads_stay: bool,
    /// A read that fails in our datacenter is sent to others.
    pub remote_reads: bool,
    /// Admin mode: a key is deleted only by its owner in our rack.
    pub deletes_own_keys: bool,
    /// Any client may make the datastore a replica of another one.
    pub allows_dangerous_commands: bool,
    /// A transaction may have keys of several owners.
    pub splits_transactions: bool,
}

/// Plans a request. `health` returns true for nodes that will probably answer. They are asked first if one reply is
/// enough.
pub fn plan(
    query: RouteQuery,
    topology: &Topology,
    level: ConsistencyLevel,
    origin: Origin,
    settings: RouteSettings,
    health: &dyn Fn(PeerId) -> bool,
) -> Plan {
    let mut plan = Plan { targets: SmallVec::new(), need: Need::One };
    match (origin, query.routing, query.token) {
        (Origin::Client, Routing::AllNodes, _) => plan.everybody(topology),
        (Origin::Client | Origin::Forward, Routing::Normal | Routing::OwnRack, Some(token)) => {
            let single = query.routing == Routing::OwnRack || origin == Origin::Forward;
            let level = if single { ConsistencyLevel::DcOne } else { level };
            plan.need = match level {
                ConsistencyLevel::DcOne => Need::One,
                ConsistencyLevel::DcQuorum => Need::Quorum,
                ConsistencyLevel::DcSafeQuorum | ConsistencyLevel::DcEachSafeQuorum => Need::SafeQuorum,
            };
            let one_read = query.kind == Kind::Read && plan.need == Need::One;
            let near = if one_read && settings.reads_stay { 1 } else { usize::MAX };
            plan.near(topology, token, near, one_read, health);
            if level == ConsistencyLevel::DcEachSafeQuorum {
                plan.far_votes(topology, token);
            } else if origin == Origin::Client && one_read && settings.remote_reads {
                plan.far_standbys(topology, token);
            } else if origin == Origin::Client && query.kind == Kind::Write {
                plan.far_copies(topology, token, health);
            }
        }
        _ => plan.push(PeerId::SELF, Ask::Execute, 0, TargetRole::Vote),
    }
    plan
}

/// Returns all nodes, those of our own rack first.
pub(crate) fn every_node(topology: &Topology) -> Plan {
    let mut plan = Plan { targets: SmallVec::new(), need: Need::Quorum };
    for (datacenter, racks) in topology.datacenters().iter().enumerate() {
        let nodes = racks.racks_from_nearest().flat_map(|rack| rack.nodes.iter());
        nodes.for_each(|peer| plan.push(*peer, Ask::Execute, datacenter, TargetRole::Vote));
    }
    plan
}

/// Returns a plan for each different set of owners, as for a write, with only the targets whose reply counts.
pub(crate) fn owner_sets(
    topology: &Topology,
    level: ConsistencyLevel,
    settings: RouteSettings,
    health: &dyn Fn(PeerId) -> bool,
) -> Vec<Plan> {
    // The set of owners changes only at the tokens of the racks.
    let racks = topology.datacenters().iter().flat_map(|datacenter| &datacenter.racks);
    let mut tokens: Vec<Token> = racks.flat_map(|rack| rack.continuum.entries().map(|(token, _)| token)).collect();
    tokens.sort_unstable();
    tokens.dedup();
    let mut known = HashSet::new();
    let mut sets = Vec::new();
    for token in tokens {
        let query = RouteQuery { kind: Kind::Write, routing: Routing::Normal, token: Some(token) };
        let mut plan = plan(query, topology, level, Origin::Client, settings, health);
        plan.targets.retain(|target| target.role == TargetRole::Vote);
        if known.insert(plan.targets.iter().map(|target| target.peer).collect::<SmallVec<PeerId, 8>>()) {
            sets.push(plan);
        }
    }
    sets
}

/// Moves the targets that will probably answer before the others, keeping their order.
fn healthy_first(targets: &mut [Target], health: &dyn Fn(PeerId) -> bool) {
    // The last one stays last if all others are healthy.
    if targets.iter().rev().skip(1).any(|target| !health(target.peer)) {
        targets.sort_by_key(|target| !health(target.peer));
    }
}

impl Plan {
    /// A plan with a single target.
    pub fn of(target: Target) -> Plan {
        Plan { targets: SmallVec::from([target]), need: Need::One }
    }

    /// Sends a quorum read first to as many replicas as must agree; the others become standbys. Replicas that will
    /// probably answer come first, then our own rack.
    pub(crate) fn defer_standbys(&mut self, health: &dyn Fn(PeerId) -> bool) {
        let enough = self.targets.len() / 2 + 1;
        if self.need == Need::One || self.targets.iter().any(|target| target.datacenter != 0) {
            return;
        }
        healthy_first(&mut self.targets, health);
        self.targets.iter_mut().skip(enough).for_each(|target| target.role = TargetRole::Standby);
    }

    /// Moves our own datastore behind the replicas of this datacenter that `may_answer` a read with one reply, even if slowly.
    pub(crate) fn defer_stale_datastore(&mut self, may_answer: &dyn Fn(PeerId) -> bool) {
        if self.need != Need::One || self.standby_of(0).is_none() {
            return;
        }
        let near = self.in_datacenter(0).count();
        self.targets[..near].sort_by_key(|target| match target.peer {
            PeerId::SELF => 1,
            peer if may_answer(peer) => 0,
            _ => 2,
        });
        for (at, target) in self.targets[..near].iter_mut().enumerate() {
            target.role = if at == 0 { TargetRole::Vote } else { TargetRole::Standby };
            target.is_stale = target.peer == PeerId::SELF;
        }
    }

    /// Returns the role of a target. A standby has the role of the target that it replaces.
    pub(crate) fn role_of(&self, index: usize) -> TargetRole {
        let before = self.targets[..=index].iter().rev().map(|target| target.role);
        before.into_iter().find(|role| *role != TargetRole::Standby).unwrap_or(TargetRole::Vote)
    }

    pub(crate) fn in_datacenter(&self, datacenter: u8) -> impl Iterator<Item = &Target> {
        self.targets.iter().filter(move |target| target.datacenter == datacenter)
    }

    /// Returns true if this datacenter cannot confirm a write without the targets with these numbers.
    pub(crate) fn lacks_quorum_without(&self, failed: impl Iterator<Item = u8>) -> bool {
        let failed = failed.filter_map(|number| self.targets.get(usize::from(number)));
        let (failed, replicas) =
            (failed.filter(|target| target.datacenter == 0).count(), self.in_datacenter(0).count());
        if self.need == Need::One {
            // A plan without another datacenter may be that of a forwarder, whose sender has acknowledged the write.
            return failed == replicas && self.targets.len() > replicas;
        }
        failed * 2 >= replicas
    }

    /// Returns the standby for the target at `index`.
    pub(crate) fn standby_of(&self, index: usize) -> Option<usize> {
        self.targets.get(index + 1).filter(|next| next.role == TargetRole::Standby).map(|_| index + 1)
    }

    fn push(&mut self, peer: PeerId, ask: Ask, datacenter: usize, role: TargetRole) {
        self.targets.push(Target { ask, role, ..Target::vote(peer, datacenter) });
    }

    /// Adds owners of our own datacenter. If one reply is enough, those that will probably answer come first.
    fn near(
        &mut self,
        topology: &Topology,
        token: Token,
        at_most: usize,
        one_read: bool,
        health: &dyn Fn(PeerId) -> bool,
    ) {
        for peer in snitch::near(topology, token).take(at_most) {
            self.push(peer, Ask::Execute, 0, TargetRole::Vote);
        }
        if self.need == Need::One {
            healthy_first(&mut self.targets, health);
        }
        if one_read {
            self.targets.iter_mut().skip(1).for_each(|target| target.role = TargetRole::Standby);
        }
    }

    /// Every rack of every other datacenter votes. Each gets REQ, not REQ_FORWARD, which would be executed once for
    /// every rack of its datacenter.
    fn far_votes(&mut self, topology: &Topology, token: Token) {
        for (n, owners) in snitch::far(topology, token).enumerate() {
            owners.for_each(|peer| self.push(peer, Ask::Execute, n + 1, TargetRole::Vote));
        }
    }

    /// Adds the owners in other datacenters for a read that fails in ours.
    fn far_standbys(&mut self, topology: &Topology, token: Token) {
        for (n, owners) in snitch::far(topology, token).enumerate() {
            owners.for_each(|peer| self.push(peer, Ask::Execute, n + 1, TargetRole::Standby));
        }
    }

    /// One rack of every other datacenter gets the write and forwards it there.
    fn far_copies(&mut self, topology: &Topology, token: Token, health: &dyn Fn(PeerId) -> bool) {
        for (n, owners) in snitch::far(topology, token).enumerate() {
            let start = self.targets.len();
            owners.for_each(|peer| self.push(peer, Ask::Forward, n + 1, TargetRole::Standby));
            let owners = &mut self.targets[start..];
            owners.iter_mut().skip(1).for_each(|target| target.is_failover = true);
            healthy_first(owners, health);
            if let Some(first) = owners.first_mut() {
                first.role = TargetRole::Copy;
            }
        }
    }

    /// All nodes get the request. The client gets the reply of our own datastore.
    fn everybody(&mut self, topology: &Topology) {
        self.push(PeerId::SELF, Ask::Execute, 0, TargetRole::Vote);
        for rack in topology.own_datacenter().racks_from_nearest() {
            for &peer in rack.nodes.iter().filter(|peer| **peer != PeerId::SELF) {
                self.push(peer, Ask::Execute, 0, TargetRole::Copy);
            }
        }
        self.far_nodes(topology);
    }

    fn far_nodes(&mut self, topology: &Topology) {
        for (n, datacenter) in topology.datacenters().iter().enumerate().skip(1) {
            let nodes = datacenter.racks_from_nearest().flat_map(|rack| rack.nodes.iter());
            nodes.for_each(|peer| self.push(*peer, Ask::Execute, n, TargetRole::Copy));
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::*;

    /// Targets in order: `3` votes, `+3` gets a copy, `(3)` is a standby, `>` forwards, `~` forwards instead of the
    /// preselected rack; `/` separates datacenters.
    fn render(plan: &Plan) -> String {
        let mut text = format!("{:?}:", plan.need).to_lowercase();
        let mut datacenter = 0;
        for target in &plan.targets {
            if target.datacenter != datacenter {
                text.push_str(" /");
                datacenter = target.datacenter;
            }
            let ask = if target.ask == Ask::Forward { ">" } else { "" };
            let id = target.peer.0;
            text.push_str(&match target.role {
                TargetRole::Vote => format!(" {ask}{id}"),
                TargetRole::Copy => format!(" +{ask}{id}{}", if target.is_failover { "~" } else { "" }),
                TargetRole::Standby => format!(" ({ask}{id})"),
            });
        }
        text
    }

    /// `request` is `[execute|forward] read|write [level] [routing] [reads_stay] [remote_reads] [keyless] [down=1,2] [holding_back]`.
    fn check(topology: &str, request: &str, expected: &str) {
        let topology = sketch(topology);
        let (mut kind, mut routing, mut origin) = (Kind::Read, Routing::Normal, Origin::Client);
        let (mut level, mut token) = (ConsistencyLevel::DcOne, Some(Token(50)));
        let mut settings = RouteSettings::default();
        let mut down: Vec<u32> = Vec::new();
        let mut has_deferred = false;
        for word in request.split_whitespace() {
            match word {
                "read" => kind = Kind::Read,
                "write" => kind = Kind::Write,
                "execute" => origin = Origin::Execute,
                "forward" => origin = Origin::Forward,
                "own_rack" => routing = Routing::OwnRack,
                "local" => routing = Routing::Local,
                "all_nodes" => routing = Routing::AllNodes,
                "keyless" => token = None,
                "holding_back" => has_deferred = true,
                "reads_stay" => settings.reads_stay = true,
                "remote_reads" => settings.remote_reads = true,
                word if word.starts_with("down=") => {
                    down = word[5..].split(',').map(|id| id.parse().unwrap()).collect();
                }
                word => level = word.parse().unwrap(),
            }
        }
        let health = |peer: PeerId| !down.contains(&peer.0);
        let mut plan = plan(RouteQuery { kind, routing, token }, &topology, level, origin, settings, &health);
        if has_deferred {
            plan.defer_standbys(&health);
        }
        assert_eq!(render(&plan), expected, "{request}");
        assert!(!plan.targets.spilled() || plan.targets.len() > 8);
    }

    const ONE: &str = "a/r1:9";
    const TWO_NODES: &str = "a/r1:9 a/r1:99";
    const THREE_RACKS: &str = "a/r2:99 a/r1:99 a/r3:99";
    const TWO_DATACENTERS: &str = "a/r1:99 a/r2:99 b/x:99 b/y:99";
    const THREE_DATACENTERS: &str = "a/r2:99 a/r1:99 a/r3:99 b/x:99 b/y:99 b/z:99 c/w:99";

    #[test]
    fn one_node_is_asked_alone() {
        for level in ["dc_one", "dc_quorum", "dc_safe_quorum", "dc_each_safe_quorum"] {
            let need = match level {
                "dc_one" => "one: 0",
                "dc_quorum" => "quorum: 0",
                _ => "safequorum: 0",
            };
            check(ONE, &format!("read {level}"), need);
            check(ONE, &format!("write {level}"), need);
        }
        check(TWO_NODES, "read", "one: 1");
        check(TWO_NODES, "write dc_quorum", "quorum: 1");
    }

    #[test]
    fn reads() {
        check(THREE_DATACENTERS, "read dc_one", "one: 0 (2) (1)");
        check(THREE_DATACENTERS, "read dc_quorum", "quorum: 0 2 1");
        check(THREE_DATACENTERS, "read dc_safe_quorum", "safequorum: 0 2 1");
        check(THREE_DATACENTERS, "read dc_each_safe_quorum", "safequorum: 0 2 1 / 4 5 3 / 6");
    }

    #[test]
    fn reads_that_stay() {
        check(THREE_DATACENTERS, "read dc_one reads_stay", "one: 0");
        check(THREE_DATACENTERS, "read dc_one reads_stay down=0", "one: 0");
        check(THREE_DATACENTERS, "read dc_quorum reads_stay", "quorum: 0 2 1");
        check(THREE_RACKS, "write dc_one reads_stay", "one: 0 2 1");
    }

    #[test]
    fn quorum_reads_ask_no_more_than_a_quorum() {
        check(THREE_DATACENTERS, "read dc_quorum holding_back", "quorum: 0 2 (1)");
        check(THREE_DATACENTERS, "read dc_safe_quorum holding_back", "safequorum: 0 2 (1)");
        check(THREE_DATACENTERS, "read dc_quorum down=2 holding_back", "quorum: 0 1 (2)");
        check(THREE_DATACENTERS, "read dc_quorum down=0,2 holding_back", "quorum: 1 0 (2)");
        check(THREE_DATACENTERS, "read dc_one holding_back", "one: 0 (2) (1)");
        check(THREE_DATACENTERS, "read dc_each_safe_quorum holding_back", "safequorum: 0 2 1 / 4 5 3 / 6");
        check(TWO_DATACENTERS, "read dc_quorum holding_back", "quorum: 0 1");
        check("a/r1:99 a/r2:99 a/r3:99 a/r4:99 a/r5:99", "read dc_quorum holding_back", "quorum: 0 1 2 (3) (4)");
    }

    #[test]
    fn writes() {
        check(THREE_DATACENTERS, "write dc_one", "one: 0 2 1 / +>4 (>5) (>3) / +>6");
        check(THREE_DATACENTERS, "write dc_quorum", "quorum: 0 2 1 / +>4 (>5) (>3) / +>6");
        check(THREE_DATACENTERS, "write dc_safe_quorum", "safequorum: 0 2 1 / +>4 (>5) (>3) / +>6");
        check(THREE_DATACENTERS, "write dc_each_safe_quorum", "safequorum: 0 2 1 / 4 5 3 / 6");
        check(THREE_RACKS, "write", "one: 0 2 1");
    }

    #[test]
    fn more_than_three_racks() {
        let five = "a/r1:99 a/r2:99 a/r3:99 a/r4:99 a/r5:99";
        check(five, "read dc_safe_quorum", "safequorum: 0 1 2 3 4");
        check(five, "write dc_quorum", "quorum: 0 1 2 3 4");
    }

    #[test]
    fn owners_may_differ_from_rack_to_rack() {
        check("a/r1:40 a/r1:99 a/r2:99 a/r2:60 a/r3:7", "write dc_quorum", "quorum: 1 3 4");
    }

    #[test]
    fn a_read_goes_where_it_is_likely_to_be_answered() {
        check(THREE_RACKS, "read down=0", "one: 2 (1) (0)");
        check(THREE_RACKS, "read down=0,2", "one: 1 (0) (2)");
        check(THREE_RACKS, "read down=0,1,2", "one: 0 (2) (1)");
        check(TWO_DATACENTERS, "read remote_reads", "one: 0 (1) / (2) (3)");
        check(TWO_DATACENTERS, "read remote_reads down=0,1", "one: 0 (1) / (2) (3)");
        check(TWO_DATACENTERS, "read remote_reads dc_quorum", "quorum: 0 1");
        check(THREE_RACKS, "read dc_quorum down=0", "quorum: 0 2 1");
    }

    #[test]
    fn a_write_at_dc_one_waits_for_a_responsive_replica() {
        check(THREE_RACKS, "write down=0", "one: 2 1 0");
    }

    #[test]
    fn writes_for_another_datacenter_pass_over_what_is_down() {
        check(THREE_DATACENTERS, "write down=4", "one: 0 2 1 / +>5~ (>3) (>4) / +>6");
        check(THREE_DATACENTERS, "write down=4,5", "one: 0 2 1 / +>3~ (>4) (>5) / +>6");
        check(THREE_DATACENTERS, "write down=3,4,5,6", "one: 0 2 1 / +>4 (>5) (>3) / +>6");
    }

    #[test]
    fn commands_with_a_route_of_their_own() {
        check(THREE_DATACENTERS, "read own_rack dc_quorum", "one: 0 (2) (1)");
        check(THREE_DATACENTERS, "write local dc_quorum", "one: 0");
        check(TWO_DATACENTERS, "write all_nodes dc_quorum keyless", "one: 0 +1 / +2 +3");
        check(TWO_NODES, "read keyless dc_quorum", "one: 0");
    }

    #[test]
    fn peers_requests_stay_here_or_in_our_datacenter() {
        check(TWO_NODES, "execute write dc_quorum", "one: 0");
        check(TWO_NODES, "execute write all_nodes keyless", "one: 0");
        check(TWO_DATACENTERS, "forward write dc_quorum", "one: 0 1");
        check(TWO_DATACENTERS, "forward write dc_each_safe_quorum", "one: 0 1");
        check(TWO_DATACENTERS, "forward read remote_reads", "one: 0 (1)");
        check("a/r1:9 a/r1:99 a/r2:99", "forward write", "one: 1 2");
        check(TWO_DATACENTERS, "forward write keyless", "one: 0");
        check(TWO_DATACENTERS, "forward write all_nodes keyless", "one: 0");
    }

    #[test]
    fn standbys_take_over_a_role() {
        let topology = sketch(TWO_DATACENTERS);
        let query = RouteQuery { kind: Kind::Write, routing: Routing::Normal, token: Some(Token(5)) };
        let one = ConsistencyLevel::DcOne;
        let plan = plan(query, &topology, one, Origin::Client, RouteSettings::default(), &|_| true);
        assert_eq!(render(&plan), "one: 0 1 / +>2 (>3)");
        assert_eq!([0, 1, 2, 3].map(|index| plan.standby_of(index)), [None, None, Some(3), None]);
        assert_eq!(
            [0, 1, 2, 3].map(|index| plan.role_of(index)),
            [TargetRole::Vote, TargetRole::Vote, TargetRole::Copy, TargetRole::Copy]
        );
    }

    #[test]
    fn every_node_is_asked() {
        assert_eq!(render(&every_node(&sketch("a/r1:40 a/r1:99 a/r2:60 b/x:1"))), "quorum: 0 1 2 / 3");
    }

    #[test]
    fn a_set_of_owners_for_every_way_in_which_racks_share_keys() {
        let check = |topology: &str, level: ConsistencyLevel, expected: &[&str]| {
            let sets = owner_sets(&sketch(topology), level, RouteSettings::default(), &|_| true);
            assert_eq!(sets.iter().map(render).collect::<Vec<_>>(), expected, "{topology}");
        };
        let (one, each) = (ConsistencyLevel::DcOne, ConsistencyLevel::DcEachSafeQuorum);
        check("a/r1:40 a/r1:99 a/r2:40 a/r2:99 b/x:1", one, &["one: 0 2", "one: 1 3"]);
        check("a/r1:40 a/r1:99 a/r2:60 a/r2:99", one, &["one: 0 2", "one: 1 2", "one: 1 3"]);
        check("a/r1:9,50 a/r1:30,99", one, &["one: 0", "one: 1"]);
        check("a/r1:40 b/x:10 b/x:99", each, &["safequorum: 0 / 1", "safequorum: 0 / 2"]);
    }
}
