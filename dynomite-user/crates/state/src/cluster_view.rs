//! The members of the cluster by datacenter and rack, as the stats port shows them.

/// The known nodes in the order of the output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    pub datacenters: Vec<DatacenterView>,
    /// The same nodes as entries of dyn_seeds, this node first.
    pub entries: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatacenterView {
    pub name: String,
    pub racks: Vec<RackView>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RackView {
    pub name: String,
    pub nodes: Vec<NodeView>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub name: String,
    pub host: String,
    pub port: u16,
    /// The first token.
    pub token: u32,
}

impl ClusterView {
    /// Adds a node, and its datacenter and rack if they are new. Datacenters are in the order of their first node,
    /// racks are sorted by name.
    pub fn add(&mut self, datacenter: &str, rack: &str, node: NodeView) {
        let at = self.datacenters.iter().position(|known| known.name == datacenter).unwrap_or_else(|| {
            self.datacenters.push(DatacenterView { name: datacenter.to_owned(), racks: Vec::new() });
            self.datacenters.len() - 1
        });
        let racks = &mut self.datacenters[at].racks;
        let at = racks.binary_search_by(|known| known.name.as_str().cmp(rack)).unwrap_or_else(|at| {
            racks.insert(at, RackView { name: rack.to_owned(), nodes: Vec::new() });
            at
        });
        racks[at].nodes.push(node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_view_sorts_racks_and_keeps_datacenters_in_order() {
        let node = |name: &str| NodeView { name: name.to_owned(), host: name.to_owned(), port: 8101, token: 1 };
        let mut view = ClusterView::default();
        for (datacenter, rack, name) in [("b", "r2", "1"), ("a", "r1", "2"), ("b", "r1", "3"), ("b", "r2", "4")] {
            view.add(datacenter, rack, node(name));
        }
        let shape: Vec<_> = (view.datacenters.iter())
            .flat_map(|dc| dc.racks.iter().map(move |rack| (dc.name.as_str(), rack.name.as_str(), rack.nodes.len())))
            .collect();
        assert_eq!(shape, [("b", "r1", 1), ("b", "r2", 2), ("a", "r1", 1)]);
    }
}
