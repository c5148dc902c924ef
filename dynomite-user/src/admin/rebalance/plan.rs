//! Chooses the moves that make the ranges of each rack even, and racks of one size equal. The moves depend on the ring
//! alone, so an interrupted rebalance goes on where it was. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub const RING: u64 = 1 << 32;
/// A node's part of the ring may differ from the mean of its rack by so many percent.
const TOLERANCE_PERCENT: u64 = 3;

/// The tokens of each node of a rack, in ascending order.
pub type Rack = Vec<Vec<u32>>;

/// One node gets other tokens.
#[derive(Debug, PartialEq, Eq)]
pub struct Move {
    pub rack: usize,
    pub node: usize,
    pub tokens: Vec<u32>,
    pub ranges: Vec<Range>,
}

/// The tokens behind `after` and up to `last`, with their owners in two layouts of a rack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    pub after: u32,
    pub last: u32,
    pub from: usize,
    pub to: usize,
}

impl Range {
    pub fn length(&self) -> u64 {
        u64::from(self.last.wrapping_sub(self.after).wrapping_sub(1)) + 1
    }
}

pub fn moves(mut racks: Vec<Rack>) -> Vec<Move> {
    let next = || {
        let (rack, (node, tokens)) =
            (0..racks.len()).find_map(|at| Some((at, next_move(&racks[at], &model(&racks, at))?)))?;
        let before = racks[rack].clone();
        racks[rack][node].clone_from(&tokens);
        let ranges = ranges(&before, &racks[rack]).into_iter().filter(|range| range.from != range.to).collect();
        Some(Move { rack, node, tokens, ranges })
    };
    std::iter::from_fn(next).collect()
}

/// Divides the ring at the tokens of both layouts.
pub fn ranges(before: &Rack, after: &Rack) -> Vec<Range> {
    let [before, after] = [before, after].map(|rack| {
        let owners = rack.iter().enumerate().flat_map(|(node, tokens)| tokens.iter().map(move |token| (*token, node)));
        owners.collect::<BTreeMap<u32, usize>>()
    });
    let owner =
        |ring: &BTreeMap<u32, usize>, token| ring.range(token..).chain(ring).next().map_or(0, |(_, node)| *node);
    let ends: BTreeSet<u32> = before.keys().chain(after.keys()).copied().collect();
    let range = |(start, last): (&u32, &u32)| Range {
        after: *start,
        last: *last,
        from: owner(&before, *last),
        to: owner(&after, *last),
    };
    ends.last().into_iter().chain(&ends).zip(&ends).map(range).collect()
}

fn shares(rack: &Rack) -> Vec<u64> {
    let mut shares = vec![0; rack.len()];
    ranges(rack, rack).iter().for_each(|range| shares[range.from] += range.length());
    shares
}

fn is_even(rack: &Rack) -> bool {
    let mean = RING / rack.len() as u64;
    shares(rack).iter().all(|share| share.abs_diff(mean) * 100 <= mean * TOLERANCE_PERCENT)
}

/// Returns the layout for all racks of this one's size: the most common even one, or else the one with equal distances
/// that is nearest to the first of them.
fn model(racks: &[Rack], at: usize) -> Rack {
    let count = racks[at].len();
    let alike: Vec<&Rack> = racks.iter().filter(|rack| rack.len() == count).collect();
    let copies = |rack: &Rack| alike.iter().filter(|other| rack.iter().all(|node| other.contains(node))).count();
    if let Some(even) = alike.iter().filter(|rack| is_even(rack)).min_by_key(|rack| Reverse(copies(rack))) {
        return Rack::clone(even);
    }
    let spaced = |first: &u32| -> Rack {
        (0..count as u64).map(|at| vec![first.wrapping_add((at * RING / count as u64) as u32)]).collect()
    };
    // Nodes that are in place count first, so no move of this layout makes another one better.
    let nearness = |layout: &Rack| {
        let in_place = alike[0].iter().filter(|node| layout.contains(node)).count();
        Reverse((in_place, assign(alike[0], layout).iter().map(|(_, kept)| kept).sum::<u64>()))
    };
    alike[0].iter().flatten().map(spaced).min_by_key(nearness).unwrap_or_default()
}

/// Returns each node's place in the model, and the part of the ring that it keeps there.
fn assign(rack: &Rack, model: &Rack) -> Vec<(usize, u64)> {
    let mut kept = vec![vec![0; model.len()]; rack.len()];
    ranges(rack, model).iter().for_each(|range| kept[range.from][range.to] += range.length());
    let mut pairs: Vec<_> = (0..rack.len()).flat_map(|node| (0..model.len()).map(move |place| (node, place))).collect();
    pairs.sort_by_key(|(node, place)| Reverse((rack[*node] == model[*place], kept[*node][*place])));
    let (mut places, mut taken) = (BTreeMap::new(), BTreeSet::new());
    for (node, place) in pairs {
        if !places.contains_key(&node) && taken.insert(place) {
            places.insert(node, (place, kept[node][place]));
        }
    }
    places.into_values().collect()
}

/// Returns the move after which the largest node is smallest, because its datastore must hold all its keys.
fn next_move(rack: &Rack, model: &Rack) -> Option<(usize, Vec<u32>)> {
    let wanted = assign(rack, model).into_iter().map(|(place, _)| &model[place]).enumerate();
    let pending: Vec<(usize, &Vec<u32>)> = wanted.filter(|(node, tokens)| rack[*node] != **tokens).collect();
    let holder = |token: &u32| rack.iter().position(|tokens| tokens.contains(token));
    let is_free = |(node, tokens): &&(usize, &Vec<u32>)| tokens.iter().filter_map(holder).all(|holder| holder == *node);
    let largest = |(node, tokens): &&(usize, &Vec<u32>)| {
        let mut after = rack.clone();
        after[*node].clone_from(tokens);
        shares(&after).into_iter().max()
    };
    if let Some((node, tokens)) = pending.iter().filter(is_free).min_by_key(largest) {
        return Some((*node, (*tokens).clone()));
    }
    // Each node needs a token of another one, so one of them steps aside.
    let (node, tokens) = pending.first()?;
    let blocker = tokens.iter().filter_map(holder).find(|holder| holder != node)?;
    let mut used: BTreeSet<u32> = rack.iter().chain(model).flatten().copied().collect();
    let aside = |token: &u32| (1..=u32::MAX).map(|step| token.wrapping_add(step)).find(|token| used.insert(*token));
    let tokens: BTreeSet<u32> = rack[blocker].iter().filter_map(aside).collect();
    Some((blocker, Vec::from_iter(tokens)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THIRDS: [u32; 3] = [0, 1_431_655_765, 2_863_311_530];

    fn rack(tokens: &[u32]) -> Rack {
        tokens.iter().map(|token| vec![*token]).collect()
    }

    #[test]
    fn a_third_node_anywhere_leads_to_thirds() {
        let moves = moves(vec![rack(&[0, 1 << 31, 3 << 30]); 2]);
        let steps: Vec<_> = moves.iter().map(|one| (one.rack, one.node, one.tokens[0])).collect();
        let [first, second] = [(1, 1_789_569_706), (0, 357_913_941)];
        assert_eq!(
            steps,
            [(0, first.0, first.1), (0, second.0, second.1), (1, first.0, first.1), (1, second.0, second.1)]
        );
        assert_eq!(moves[0].ranges, [Range { after: 1_789_569_706, last: 1 << 31, from: 1, to: 2 }]);
    }

    #[test]
    fn even_racks_stay_and_an_odd_one_follows_them() {
        let carved = vec![vec![0], vec![1 << 31], vec![715_827_883, 2_863_311_531]];
        assert_eq!(moves(vec![carved.clone(), carved.clone(), rack(&[7]), rack(&[5, 5 + (1 << 31)])]), []);
        let moves = moves(vec![rack(&THIRDS), carved.clone(), carved]);
        assert!(!moves.is_empty() && moves.iter().all(|one| one.rack == 0), "{moves:?}");
    }

    #[test]
    fn every_ring_ends_even_and_equal_also_if_it_is_planned_again_after_each_move() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            // With few possible tokens, nodes need those of others.
            let (shift, size) = ([0, 28][random.usize(..2)], random.usize(1..5));
            let mut random_rack = |count: usize| -> Rack {
                let mut used = BTreeSet::new();
                let mut node = || {
                    let tokens = random.usize(1..4);
                    let free =
                        std::iter::repeat_with(|| random.u32(..) >> shift << shift).filter(|token| used.insert(*token));
                    Vec::from_iter(free.take(tokens).collect::<BTreeSet<u32>>())
                };
                (0..count).map(|_| node()).collect()
            };
            let mut racks: Vec<Rack> = [size, size, size + 1, size].map(&mut random_rack).into();
            let mut planned = moves(racks.clone());
            assert!(planned.len() <= 2 * racks.iter().map(Vec::len).sum::<usize>(), "seed {seed}");
            while !planned.is_empty() {
                let Move { rack, node, tokens, .. } = planned.remove(0);
                racks[rack][node] = tokens;
                let tokens = || racks[rack].iter().flatten();
                assert_eq!(tokens().collect::<BTreeSet<_>>().len(), tokens().count(), "seed {seed}");
                assert_eq!(moves(racks.clone()), planned, "seed {seed}");
            }
            let layouts: BTreeSet<_> = racks.iter().map(BTreeSet::from_iter).collect();
            assert!(layouts.len() == 2 && racks.iter().all(is_even), "seed {seed}: {racks:?}");
        }
    }

    #[test]
    fn nodes_that_need_each_others_tokens_take_turns() {
        let quarter = |at: u32| at << 30;
        let model = vec![vec![quarter(0), quarter(1)], vec![quarter(2), quarter(3)]];
        let crossed = vec![vec![quarter(0), quarter(2)], vec![quarter(1), quarter(3)]];
        let moves = moves(vec![model.clone(), model.clone(), crossed]);
        assert_eq!(moves.len(), 3);
        assert!(moves[1..].iter().all(|one| model.contains(&one.tokens)), "{moves:?}");
    }
}
