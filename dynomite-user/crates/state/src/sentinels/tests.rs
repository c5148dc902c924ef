//! Three tables that exchange their records on virtual time, with frozen nodes and broken links.

use super::*;
use crate::calls::SentinelsCall;

/// Three nodes whose clocks show no time of day. At first all name node 0.
struct Nodes {
    tables: [Sentinels; 3],
    is_ready: [bool; 3],
    frozen: Option<usize>,
    broken_links: Vec<(usize, usize)>,
    now: Moment,
}

fn profile(node: usize) -> Profile {
    let at = |port| HostPort { host: format!("fd00::{node}"), port };
    Profile {
        peer: at(1),
        rack: node.to_string(),
        token: Token(0),
        sentinel: at(2),
        clients: at(3),
        tls_clients: at(4),
    }
}

impl Nodes {
    fn new() -> Nodes {
        let mut nodes = Nodes {
            tables: Default::default(),
            is_ready: [true; 3],
            frozen: None,
            broken_links: Vec::new(),
            now: Moment(0),
        };
        assert_eq!(nodes.run(1).last().unwrap(), "000");
        nodes
    }

    /// Returns each change of the nodes' first choices. A frozen node has a dash.
    fn run(&mut self, seconds: u32) -> Vec<String> {
        let running: Vec<usize> = (0..3).filter(|node| self.frozen != Some(*node)).collect();
        let mut choices = Vec::new();
        for _ in 0..4 * seconds {
            self.now = self.now + Duration::from_millis(250);
            let mut named = ["-"; 3].map(String::from);
            for &node in &running {
                self.tables[node].update_own(profile(node), self.is_ready[node], 0, self.now);
                self.tables[node].review(|_| true, self.now);
                named[node] = self.tables[node].ranking(self.now).remove(0).1.rack;
            }
            choices.push(named.concat());
            for (to, from) in running.iter().flat_map(|to| running.iter().map(move |from| (*to, *from))) {
                if !self.broken_links.contains(&(to.min(from), to.max(from))) {
                    let reply = SentinelsCall::encode_reply(&self.tables[from].records(self.now));
                    let records = SentinelsCall::parse_reply(reply.iter().map(|word| &word[..])).unwrap();
                    self.tables[to].merge(records, self.now, self.now);
                }
            }
        }
        choices.dedup();
        choices
    }
}

#[test]
fn a_frozen_node_is_replaced_for_good() {
    let mut nodes = Nodes::new();
    nodes.frozen = Some(0);
    assert_eq!(nodes.run(20), ["-00", "-11"]);
    nodes.frozen = None;
    assert_eq!(nodes.run(20), ["011", "111"]);
}

#[test]
fn the_faults_of_others_do_not_move_the_clients() {
    let mut nodes = Nodes::new();
    nodes.frozen = Some(1);
    assert_eq!(nodes.run(20), ["0-0"]);
    nodes.frozen = None;
    for links in [vec![], vec![(0, 1)], vec![(0, 2), (1, 2)], vec![]] {
        nodes.broken_links = links;
        assert_eq!(nodes.run(6), ["000"]);
        nodes.is_ready[2] = nodes.broken_links.len() < 2;
        assert_eq!(nodes.run(20), ["000"]);
    }
}

#[test]
fn a_node_that_is_cut_off_names_the_choice_of_the_majority() {
    let mut nodes = Nodes::new();
    nodes.broken_links = vec![(0, 1), (0, 2)];
    assert_eq!(nodes.run(5), ["000", "011"]);
    nodes.is_ready[0] = false;
    assert_eq!(nodes.run(20), ["111"]);
    nodes.broken_links.clear();
    nodes.is_ready[0] = true;
    assert_eq!(nodes.run(20).last().unwrap(), "111");
}

#[test]
fn a_lone_node_that_still_serves_names_itself() {
    let mut nodes = Nodes::new();
    nodes.broken_links = vec![(0, 2), (1, 2)];
    assert_eq!(nodes.run(20), ["000", "002"]);
}

#[test]
fn a_former_member_is_forgotten() {
    let mut nodes = Nodes::new();
    nodes.frozen = Some(2);
    nodes.run(5);
    nodes.tables[0].review(|profile| profile.rack != "2", nodes.now);
    nodes.run(1);
    assert_eq!(nodes.tables[0].records(nodes.now).len(), 2);
}
