//! The nodes of the cluster, and the replicas of one shard among them.

use std::collections::BTreeMap;

use dynomite_ring::{Node, PeerId, Shards, Token, TokenSet, Topology, fingerprint_of};

use crate::model::position::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    /// The position of its datacenter among all of them, by name.
    pub datacenter: u32,
    pub is_in_own_rack: bool,
    /// False for a node that the ring no longer gives the shard, and that still has its replica.
    pub is_owner: bool,
}

/// The cluster as one node knows it. It has no nodes while the ring is unknown.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    /// The nodes with the tokens that they own, in the same order at every node.
    nodes: Vec<(Member, TokenSet)>,
    positions: BTreeMap<NodeId, usize>,
    ids: BTreeMap<PeerId, NodeId>,
    /// The address of each node's peer port, for traces.
    names: BTreeMap<NodeId, String>,
    datacenter: u32,
    datacenters: u32,
    rack: Vec<NodeId>,
    racks: Vec<Vec<NodeId>>,
    fingerprint: u64,
    shards: Option<Shards>,
    pub(crate) own: TokenSet,
    /// A hash of this node's place, which the workers of all nodes compute alike.
    pub(crate) own_fingerprint: u64,
    /// The tokens of this node's configuration, at which its ranges end.
    pub(crate) ends: Vec<Token>,
}

impl Ring {
    /// `is_member` is false once this node has left the cluster.
    pub fn new(topology: &Topology, is_member: bool, id_of: impl Fn(&Node) -> NodeId) -> Ring {
        let (own, mut owned) = (topology.own(), topology.owned_tokens(is_member));
        let mut names: Vec<&str> = topology.datacenters().iter().map(|datacenter| &*datacenter.name).collect();
        names.sort_unstable();
        let position = |name: &str| names.iter().position(|one| *one == name).unwrap_or_default() as u32;
        let own_tokens = owned.get(&PeerId::SELF).cloned().unwrap_or_default();
        let mut nodes: Vec<(PeerId, &Node)> = topology.nodes().skip((!is_member).into()).collect();
        nodes.sort_by_key(|(_, node)| (&node.datacenter, &node.rack, &node.tokens));
        let racks =
            nodes.chunk_by(|(_, one), (_, next)| (&one.datacenter, &one.rack) == (&next.datacenter, &next.rack));
        let racks = racks.map(|rack| rack.iter().map(|(_, node)| id_of(node)).collect()).collect();
        let member = |(peer, node): (PeerId, &Node)| {
            let is_in_own_rack = (&node.datacenter, &node.rack) == (&own.datacenter, &own.rack);
            let member =
                Member { id: id_of(node), datacenter: position(&node.datacenter), is_in_own_rack, is_owner: true };
            (member, owned.remove(&peer).unwrap_or_default())
        };
        let nodes: Vec<(Member, TokenSet)> = nodes.into_iter().map(member).collect();
        let members = || nodes.iter().map(|(member, _)| member);
        Ring {
            positions: members().map(|member| member.id).zip(0..).collect(),
            ids: topology.nodes().map(|(peer, node)| (peer, id_of(node))).collect(),
            names: topology.nodes().map(|(_, node)| (id_of(node), format!("{}:{}", node.host, node.port))).collect(),
            datacenter: position(&own.datacenter),
            datacenters: members().map(|member| member.datacenter + 1).max().unwrap_or(1),
            rack: members().filter(|member| member.is_in_own_rack).map(|member| member.id).collect(),
            racks,
            fingerprint: members().fold(0, |sum: u64, member| sum.rotate_left(7).wrapping_add(member.id.0)),
            shards: Some(Shards::of(topology)),
            own: own_tokens,
            own_fingerprint: fingerprint_of(std::iter::once(own)),
            ends: own.tokens.clone(),
            nodes,
        }
    }

    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.positions.contains_key(&id)
    }

    pub(crate) fn name(&self, id: NodeId) -> &str {
        self.names.get(&id).map_or("a node outside the ring", String::as_str)
    }

    pub(crate) fn id_of(&self, peer: PeerId) -> Option<NodeId> {
        self.ids.get(&peer).copied()
    }

    /// Returns the nodes of this node's rack, which includes this one.
    pub(crate) fn rack(&self) -> &[NodeId] {
        &self.rack
    }

    /// Returns the nodes of each rack in the cluster.
    pub(crate) fn racks(&self) -> impl Iterator<Item = &[NodeId]> {
        self.racks.iter().map(Vec::as_slice)
    }

    /// Returns a number that is the same at all nodes that know the same members.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn datacenters(&self) -> u32 {
        self.datacenters.max(1)
    }

    /// Returns the largest sets of tokens that have the same owners.
    pub(crate) fn shards(&self) -> impl Iterator<Item = &TokenSet> {
        self.shards.iter().flat_map(|shards| (0..shards.count()).map(|shard| shards.tokens(shard)))
    }

    /// Returns the position of a shard among those of the ring, which is the same at all nodes that know the same members.
    pub(crate) fn position_of(&self, tokens: &TokenSet) -> u32 {
        let first = tokens.ranges().first().zip(self.shards.as_ref());
        first.map_or(0, |((first, _), shards)| shards.of_token(Token(*first)))
    }

    /// Returns the tokens of a node that owns only a part of these.
    pub(crate) fn cutting(&self, tokens: &TokenSet) -> Option<&TokenSet> {
        self.nodes.iter().map(|(_, owned)| owned).find(|owned| tokens.is_cut_by(owned))
    }

    pub(crate) fn owners(&self, tokens: &TokenSet) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, owned)| owned.overlaps(tokens)).map(|(member, _)| member.id).collect()
    }

    /// Returns the replicas of a shard. Nodes that are not in the ring are left out.
    pub(crate) fn members(&self, owners: &[NodeId], holders: impl Iterator<Item = NodeId>) -> Members {
        let mut positions: Vec<usize> =
            owners.iter().copied().chain(holders).filter_map(|id| self.positions.get(&id).copied()).collect();
        positions.sort_unstable();
        positions.dedup();
        let member = |at: usize| Member { is_owner: owners.contains(&self.nodes[at].0.id), ..self.nodes[at].0 };
        Members { datacenter: self.datacenter, all: positions.into_iter().map(member).collect() }
    }
}

/// The replicas of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// This node's datacenter.
    pub datacenter: u32,
    all: Vec<Member>,
}

impl Members {
    /// Returns the replicas in all datacenters, in the same order at every node.
    pub fn replicas(&self) -> impl Iterator<Item = &Member> + Clone {
        self.all.iter()
    }

    /// Returns the replicas in this datacenter.
    pub fn near(&self) -> impl Iterator<Item = &Member> + Clone {
        self.all.iter().filter(|member| member.datacenter == self.datacenter)
    }

    /// Returns the replicas that elect this node's leader.
    pub fn group(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.near().map(|member| member.id)
    }

    /// Returns how many owners in this datacenter should rather lead the shard at this position than that one. The shards
    /// prefer the racks in turn, and those of one rack differ in their second choice.
    pub fn lead_rank(&self, id: NodeId, shard: u32) -> Option<u8> {
        let mut owners = self.near().filter(|member| member.is_owner);
        let (count, own) = (owners.clone().count() as u32, owners.position(|member| member.id == id)? as u32);
        let behind = (own + count - shard % count) % count;
        u8::try_from(if (shard / count).is_multiple_of(2) { behind } else { (count - behind) % count }).ok()
    }

    pub fn is_replica(&self, id: NodeId) -> bool {
        self.all.iter().any(|member| member.id == id)
    }

    pub fn is_owner(&self, id: NodeId) -> bool {
        self.all.iter().any(|member| member.id == id && member.is_owner)
    }
}
