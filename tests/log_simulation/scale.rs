//! The cost of an idle cluster for each node.

use std::time::Duration;

use crate::world::World;

const SECONDS: u64 = 3;

/// The messages, bytes and time of one writer in a second.
pub struct Cost(pub u64, pub u64, pub Duration);

/// Measures three datacenters of three racks with so many nodes each.
pub fn idle_cost(nodes: u32) -> Result<Cost, String> {
    let tokens: Vec<Vec<u32>> = (0..nodes).map(|node| vec![u32::MAX / nodes * node]).collect();
    let mut world = World::with_tokens(fastrand::Rng::with_seed(0), &[3, 3, 3], |_| tokens.clone());
    world.run(4000);
    if !world.is_settled(true) {
        return Err("the replicas do not become ready".to_owned());
    }
    crate::cost::check(&world).map_err(|violation| violation.to_string())?;
    world.nodes.iter_mut().for_each(|node| (node.sent, node.busy) = ((0, 0), Some(Duration::ZERO)));
    world.run(1000 * SECONDS);
    let count = world.nodes.len() as u64 * SECONDS;
    let sum = |of: fn(&crate::world::Node) -> u64| world.nodes.iter().map(of).sum::<u64>() / count;
    let nanos = sum(|node| node.busy.unwrap_or_default().as_nanos() as u64);
    Ok(Cost(sum(|node| node.sent.0), sum(|node| node.sent.1), Duration::from_nanos(nanos)))
}

#[test]
fn reports_do_not_grow_with_the_racks() {
    let (small, large) = (idle_cost(1).unwrap(), idle_cost(4).unwrap());
    assert!(small.0 >= 80 && large.0 <= small.0 + small.0 / 20, "{} and {} messages", small.0, large.0);
}
