//! Chooses tokens. A new node takes an equal part of each other node of its rack, so the ranges are even at once, and no
//! other node moves. Pure.

const RING: u64 = 1 << 32;

/// The tokens of each node of a rack, in ascending order.
pub type Rack = Vec<Vec<u32>>;

/// Returns the tokens of `count` further nodes. They are those of another rack if that one has grown in the same way,
/// because equal racks have the fewest shards.
pub fn further(rack: &[Vec<u32>], count: usize, others: &[Rack]) -> Rack {
    let is_model = |other: &&Rack| other.len() == rack.len() + count && rack.iter().all(|node| other.contains(node));
    match others.iter().find(is_model) {
        Some(model) => model.iter().filter(|node| !rack.contains(node)).cloned().collect(),
        None if rack.is_empty() => (0..count as u64).map(|at| vec![(at * RING / count as u64) as u32]).collect(),
        None => carve(rack, count),
    }
}

/// Returns the length and the end of each range of each node. A range begins after the previous token.
fn ranges(rack: &[Vec<u32>]) -> Vec<Vec<(u64, u32)>> {
    let length = |end: u32| {
        let distances = rack.iter().flatten().filter(|token| **token != end).map(|token| end.wrapping_sub(*token));
        distances.min().map_or(RING, u64::from)
    };
    rack.iter().map(|node| node.iter().map(|end| (length(*end), *end)).collect()).collect()
}

fn carve(rack: &[Vec<u32>], count: usize) -> Rack {
    let share = RING / (rack.len() + count) as u64;
    // The remainders of divisions are not worth a token.
    let least = share / 1000;
    let mut donors = ranges(rack);
    donors.sort_by_key(|ranges| ranges.first().map(|(_, end)| *end));
    let mut nodes = vec![Vec::new(); count];
    for tokens in &mut nodes {
        let mut wanted = share;
        for ranges in &mut donors {
            let mut surplus = ranges.iter().map(|(length, _)| length).sum::<u64>().saturating_sub(share);
            while let Some((length, end)) = ranges.iter_mut().max()
                && let taken = surplus.min(wanted).min(*length - 1)
                && taken > least
            {
                (*length, surplus, wanted) = (*length - taken, surplus - taken, wanted - taken);
                tokens.push(end.wrapping_sub(*length as u32));
            }
        }
        tokens.sort_unstable();
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grown(steps: &[usize]) -> Rack {
        steps.iter().fold(Vec::new(), |rack, count| [rack.clone(), further(&rack, *count, &[])].concat())
    }

    #[test]
    fn every_growth_leaves_even_ranges() {
        assert_eq!(grown(&[2]), [[0], [1 << 31]]);
        for steps in [&[1, 1][..], &[2, 1], &[3, 3], &[1, 7], &[5, 2, 9], &[1; 20]] {
            let rack = grown(steps);
            for node in ranges(&rack) {
                let part = node.iter().map(|(length, _)| length).sum::<u64>() as f64 * rack.len() as f64 / RING as f64;
                assert!((0.98..1.02).contains(&part) && node.len() <= 40, "{steps:?}: {part} in {} ranges", node.len());
            }
        }
    }

    #[test]
    fn a_rack_gets_the_tokens_of_one_that_has_grown_in_other_steps() {
        let (model, small) = (grown(&[2, 1, 1]), grown(&[2]));
        assert_ne!(grown(&[2, 2]), model);
        assert_eq!(further(&small, 2, std::slice::from_ref(&model)), model[2..]);
        assert_eq!(further(&[], 4, std::slice::from_ref(&model)), model);
    }
}
