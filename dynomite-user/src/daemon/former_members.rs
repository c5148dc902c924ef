//! The nodes that have left the ring or were replaced. A seed file may still name them, and must not bring them back at a start.

use dynomite_cluster::Seed;
use dynomite_cluster::seeds::list;
use dynomite_ring::Topology;

/// The oldest one is forgotten first.
const FORMER_MAX: usize = 256;
/// Begins a line of the members file.
const MARK: &str = "# former ";

#[derive(Clone, Default)]
pub struct FormerMembers(Vec<Seed>);

fn seeds_of(entry: &str) -> Vec<Seed> {
    list::parse(entry.as_bytes()).map_or_default(|list| list.seeds)
}

impl FormerMembers {
    pub fn new(seeds: Vec<Seed>) -> FormerMembers {
        FormerMembers(seeds)
    }

    /// Takes the text of the members file.
    pub fn parse(text: &str) -> FormerMembers {
        FormerMembers(text.lines().filter_map(|line| line.strip_prefix(MARK)).flat_map(seeds_of).collect())
    }

    /// Returns the lines for the members file.
    pub fn text(&self) -> String {
        let line = |Seed { host, port, rack, datacenter, tokens, .. }: &Seed| {
            format!("{MARK}{host}:{port}:{rack}:{datacenter}:{}\n", list::text(tokens))
        };
        self.0.iter().map(line).collect()
    }

    /// `name`: a host, or host:port.
    pub fn find(&self, name: &str) -> Option<&Seed> {
        self.0.iter().rfind(|seed| seed.host == name || format!("{}:{}", seed.host, seed.port) == name)
    }

    pub fn has(&self, seed: &Seed) -> bool {
        self.0.iter().any(|former| former.address() == seed.address())
    }

    pub fn note(&mut self, before: &Topology, after: &Topology) {
        self.0.retain(|seed| after.find(&seed.host, seed.port).is_none());
        for (_, node) in before.nodes().skip(1).filter(|(_, node)| after.find(&node.host, node.port).is_none()) {
            self.0.retain(|seed| (&seed.host, seed.port) != (&node.host, node.port));
            self.0.extend(seeds_of(&list::entry(&node.host, node.port, node)));
        }
        self.0.drain(..self.0.len().saturating_sub(FORMER_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_are_comments_for_the_list_of_members() {
        let text = FormerMembers::new(seeds_of("a:1:r:d:5,7 b:1:r:d:9")).text() + "c:1:r:d:11\n";
        assert_eq!(seeds_of(&text).len(), 1);
        let former = FormerMembers::parse(&text);
        assert_eq!(former.find("a:1").map(|seed| list::text(&seed.tokens)).as_deref(), Some("5,7"));
        assert!(former.find("b").is_some() && former.find("c").is_none());
    }
}
