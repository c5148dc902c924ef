//! Estimates whether the datastores have room for a change of the ring. It assumes that a node's data is spread evenly over its
//! ranges, and that a node deletes the keys of a range only after the step in which it has lost that range. Pure.

use super::rebalance::plan::{RING, Rack, ranges};
use super::status::{MemberRow, bytes};

/// The member at this address gets these tokens, or leaves if there are none.
pub type Step = (String, Vec<u32>);

/// Returns a sentence for the first datastore without eviction that would exceed its `maxmemory`.
pub fn shortage(members: &[MemberRow], steps: &[Step]) -> Option<String> {
    let datastore = |member: &MemberRow| member.report.as_ref()?.datastore.clone();
    let data = |member: &MemberRow| {
        datastore(member).map(|of| of.memory_bytes.saturating_sub(of.memory_bytes_at_start) as f64)
    };
    // A node that is down is assumed to be as full as the typical one.
    let mut densities: Vec<f64> = members
        .iter()
        .filter(|member| member.share > 0.0)
        .filter_map(|member| Some(data(member)? / member.share))
        .collect();
    densities.sort_by(f64::total_cmp);
    let typical = *densities.get(densities.len() / 2)?;
    for rack in members.chunk_by(MemberRow::shares_rack) {
        let mut layout: Rack = rack.iter().map(|member| member.tokens.clone()).collect();
        let mut sizes: Vec<f64> = rack.iter().map(|member| data(member).unwrap_or(typical * member.share)).collect();
        let mut shares: Vec<f64> = rack.iter().map(|member| member.share).collect();
        for (address, tokens) in steps {
            let Some(at) = rack.iter().position(|member| member.address() == *address) else { continue };
            let before = layout.clone();
            layout[at].clone_from(tokens);
            if layout.iter().all(Vec::is_empty) {
                break;
            }
            let (mut peaks, density) =
                (sizes.clone(), sizes.iter().zip(&shares).map(|(size, share)| size / share).collect::<Vec<_>>());
            for range in ranges(&before, &layout).into_iter().filter(|range| range.from != range.to) {
                let share = range.length() as f64 / RING as f64;
                let moved = share * density[range.from];
                peaks[range.to] += moved;
                (sizes[range.from], shares[range.from]) = (sizes[range.from] - moved, shares[range.from] - share);
                (sizes[range.to], shares[range.to]) = (sizes[range.to] + moved, shares[range.to] + share);
                let Some(limited) = datastore(&rack[range.to]).filter(|one| one.has_hard_limit()) else { continue };
                let needed = limited.memory_bytes_at_start + peaks[range.to] as u64;
                if needed > limited.memory_bytes_max {
                    let (needed, most) = (bytes(needed), bytes(limited.memory_bytes_max));
                    return Some(format!(
                        "the datastore of {} would need about {needed}, and its maxmemory is {most}",
                        rack[range.to].address()
                    ));
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::Datastore;
    use crate::admin::status::NodeReport;

    /// Returns a rack of two nodes with 650 bytes each.
    fn rack(memory_bytes_max: u64, evicts: bool) -> [MemberRow; 2] {
        let datastore = Some(Datastore { memory_bytes: 650, memory_bytes_max, evicts, ..Datastore::default() });
        let report = Some(NodeReport { datastore, ..NodeReport::default() });
        [("a", 0), ("b", 1 << 31)].map(|(host, token)| MemberRow {
            host: host.into(),
            port: 1,
            tokens: vec![token],
            share: 0.5,
            report: report.clone(),
            ..MemberRow::default()
        })
    }

    #[test]
    fn a_neighbour_needs_room_for_the_range_also_of_a_node_that_is_down() {
        let (leave, mut members) = ([("b:1".to_owned(), Vec::new())], rack(1000, false));
        members[1].report = None;
        let text = shortage(&members, &leave).unwrap();
        assert!(text.starts_with("the datastore of a:1 would need about 1.") && text.ends_with("is 1000 B"), "{text}");
        for roomy in [rack(1300, false), rack(1000, true), rack(0, false)] {
            assert_eq!(shortage(&roomy, &leave), None);
        }
        assert_eq!(shortage(&members, &[("b:1".to_owned(), vec![1 << 30])]), None);
        assert!(shortage(&members, &[("b:1".to_owned(), vec![1 << 29])]).is_some());
    }
}
