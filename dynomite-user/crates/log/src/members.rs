//! The nodes of the cluster, as far as the log needs them.

use crate::position::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    /// Nodes with the same tokens have the same shard.
    pub shard: u32,
    /// The position of its datacenter among all of them, by name.
    pub datacenter: u32,
    pub is_in_own_rack: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub shard: u32,
    pub datacenter: u32,
    /// All nodes including this one, in the same order at every node. It is empty while the ring is unknown.
    pub all: Vec<Member>,
}

impl Members {
    /// Returns the replicas of this node's shard in all datacenters.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Member> + Clone {
        self.all.iter().filter(|member| member.shard == self.shard)
    }

    /// Returns the replicas of a shard in this datacenter.
    pub(crate) fn near(&self, shard: u32) -> impl Iterator<Item = &Member> + Clone {
        self.all.iter().filter(move |member| member.shard == shard && member.datacenter == self.datacenter)
    }

    /// Returns the replicas that elect this node's leader.
    pub(crate) fn group(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.near(self.shard).map(|member| member.id)
    }

    pub(crate) fn is_replica(&self, id: NodeId) -> bool {
        self.replicas().any(|member| member.id == id)
    }

    pub(crate) fn datacenters(&self) -> u32 {
        self.all.iter().map(|member| member.datacenter + 1).max().unwrap_or(1)
    }
}
