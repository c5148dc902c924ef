//! The places that pods choose.

use super::*;
use crate::admin::rebalance;

fn rows(nodes: &[PlannedNode]) -> Vec<MemberRow> {
    let row = |PlannedNode { datacenter, rack, host, tokens }| MemberRow {
        datacenter,
        rack,
        host,
        tokens,
        ..MemberRow::default()
    };
    let mut rows: Vec<MemberRow> = nodes.iter().cloned().map(row).collect();
    rows.sort_by_key(|row| (row.datacenter.clone(), row.rack.clone(), row.tokens[0]));
    rows
}

fn founded(nodes_per_rack: usize) -> Vec<MemberRow> {
    rows(&extended(&Layout::sample(nodes_per_rack), "c-r1-0.d", &[]).unwrap())
}

/// Starts every pod whose turn it is, until all are members. Returns the ring, and the size of each turn.
fn grown(layout: &Layout, mut ring: Vec<MemberRow>) -> (Vec<MemberRow>, Vec<usize>) {
    let mut turns = Vec::new();
    loop {
        let new = layout.hosts().filter(|host| ring.iter().all(|member| member.host != *host));
        let plans: Vec<_> = new.filter_map(|host| extended(layout, &host, &ring).ok()).collect();
        let Some(plan) = plans.first() else { return (ring, turns) };
        assert!(plans.iter().all(|other| other == plan));
        turns.push(plans.len());
        ring = rows(plan);
    }
}

#[test]
fn a_cluster_begins_only_when_all_pods_are_empty_and_have_one_layout() {
    let layout = Layout::sample(2);
    let mut answers: Answers = layout.hosts().map(|host| (host, Answer::Founder(layout.clone()))).collect();
    assert!(matches!(choose(&layout, "c-r2-1.d", &answers), Ok(Start::Founds(nodes)) if nodes.len() == 6));
    let refusal = |layout: &Layout, answers: &Answers| choose(layout, "c-r2-1.d", answers).unwrap_err().to_string();
    assert!(refusal(&Layout { seeds: vec!["far".into()], ..layout.clone() }, &answers).contains("no seed answers"));
    answers.insert("c-r3-0.d".into(), Answer::Founder(Layout::sample(3)));
    assert!(refusal(&layout, &answers).contains("c-r3-0.d has not confirmed"));
    answers.remove("c-r3-0.d");
    assert!(refusal(&layout, &answers).contains("c-r3-0.d has not confirmed"));
}

#[test]
fn a_member_without_its_volume_takes_its_present_tokens() {
    let mut ring = founded(2);
    ring[1].tokens = vec![7, 9];
    let answers = Answers::from([("c-r2-0.d".to_owned(), Answer::Ring(ring))]);
    let Ok(Start::Returns(nodes)) = choose(&Layout::sample(5), "c-r1-1.d", &answers) else { panic!() };
    assert_eq!((nodes.len(), &*nodes[1].host, &*nodes[1].tokens), (6, "c-r1-1.d", &[7, 9][..]));
}

#[test]
fn new_pods_join_one_at_a_time_and_leave_nothing_to_rebalance() {
    for sizes in [&[1, 2][..], &[1, 6], &[2, 3, 4], &[3, 5, 12]] {
        let mut ring = founded(sizes[0]);
        for step in sizes.windows(2) {
            let (next, turns) = grown(&Layout::sample(step[1]), ring);
            assert_eq!(turns, vec![1; 3 * (step[1] - step[0])]);
            assert_eq!(rebalance::plan(&next).moves.len(), 0, "{step:?} of {sizes:?}");
            ring = next;
        }
    }
}

#[test]
fn another_datacenter_joins_rack_by_rack_and_needs_its_own_name() {
    let mut layout = Layout { domain: "e".into(), ..Layout::sample(2) };
    assert!(extended(&layout, "c-r1-0.e", &founded(2)).unwrap_err().to_string().contains("a datacenter of its own"));
    layout.datacenter = "far".into();
    assert_eq!(grown(&layout, founded(2)).1, [2, 2, 2]);
}

#[test]
fn a_pod_beyond_the_layout_waits() {
    assert!(extended(&Layout::sample(1), "c-r1-1.d", &founded(1)).unwrap_err().to_string().contains("nodesPerRack"));
}
