//! Parses the lists of nodes that seed providers give: entries as in dyn_seeds, separated by `|`, line ends, commas or blanks.
//! Owns: which entries are left out, and why. Knows nothing of: where a list comes from.

use std::collections::HashMap;

use dynomite_base::log::shown;
use dynomite_base::{ValueError, text_file};
use dynomite_ring::{NODES_MAX, Node, TOKENS_PER_NODE_MAX};

use crate::seeds::seed;
use crate::seeds::seed::Seed;

/// C Dynomite reads as much.
pub const BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct SeedList {
    pub seeds: Vec<Seed>,
    /// Each entry that was left out, with the reason.
    pub refused: Vec<String>,
}

/// The error says what is wrong with the whole list.
pub fn parse(bytes: &[u8]) -> Result<SeedList, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!("the list is longer than {BYTES_MAX} bytes"));
    }
    let text = text_file::decode(bytes).map_err(|why| format!("the list {why}"))?;
    let mut list = SeedList::default();
    for (number, line) in text.lines().enumerate() {
        // An entry may be copied from dyn_seeds as it stands there.
        let parts = without_comment(line).split('|').map(|part| part.trim().strip_prefix("- ").unwrap_or(part));
        for entry in parts.flat_map(seed::seed_entries) {
            match seed(entry) {
                Ok(seed) => list.seeds.push(Seed { line: number + 1, ..seed }),
                Err(reason) => list.refused.push(format!("'{}' {reason}", shown(entry))),
            }
        }
    }
    if list.seeds.len() > NODES_MAX {
        return Err(format!("the list has more than {NODES_MAX} nodes"));
    }
    leave_out_repeated(&mut list);
    Ok(list)
}

/// A comment starts with `#` at the start of a word.
fn without_comment(line: &str) -> &str {
    let starts_word = |at: &usize| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    &line[..line.match_indices('#').map(|(at, _)| at).find(starts_word).unwrap_or(line.len())]
}

fn seed(entry: &str) -> Result<Seed, String> {
    let seed = seed::seed(entry).map_err(|(ValueError::Of(text) | ValueError::Whole(text))| text)?;
    if seed.tokens.len() > TOKENS_PER_NODE_MAX {
        return Err(format!("has more than {TOKENS_PER_NODE_MAX} tokens"));
    }
    match seed.address().is_wildcard() {
        true => Err("has the address of no node".to_owned()),
        false => Ok(seed),
    }
}

/// One address is one node: the first entry counts. Two nodes with one token are for the members to judge.
fn leave_out_repeated(list: &mut SeedList) {
    let mut known: HashMap<(String, u16), Seed> = HashMap::new();
    let SeedList { seeds, refused } = list;
    seeds.retain(|seed| {
        let plain = Seed { line: 0, ..seed.clone() };
        let Some(first) = known.get(&(seed.host.clone(), seed.port)) else {
            known.insert((seed.host.clone(), seed.port), plain);
            return true;
        };
        if *first != plain {
            refused.push(format!("'{}' is there twice, with different values", seed.address()));
        }
        false
    });
}

/// Returns a node as it stands in dyn_seeds.
pub fn entry(host: &str, port: u16, node: &Node) -> String {
    format!("{host}:{port}:{}:{}:{}", node.rack, node.datacenter, tokens(node))
}

/// Returns a node's tokens as they stand in a configuration. The last one is the one that C nodes know.
pub fn tokens(node: &Node) -> String {
    text(&node.tokens)
}

/// Writes tokens as a configuration has them.
pub fn text(tokens: &[dynomite_ring::Token]) -> String {
    tokens.iter().rev().map(|token| token.0.to_string()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, seeds: &[&str], refused: &[&str]) {
        let list = parse(text.as_bytes()).expect(text);
        let shown: Vec<String> = (list.seeds.iter())
            .map(|seed| format!("{} {}/{} {}", seed.address(), seed.datacenter, seed.rack, seed.tokens[0].0))
            .collect();
        assert_eq!(
            (shown, list.refused),
            (seeds.iter().map(|s| s.to_string()).collect(), {
                refused.iter().map(|s| s.to_string()).collect::<Vec<_>>()
            }),
            "{text:?}"
        );
    }

    #[test]
    fn entries_are_separated_by_bars_or_newlines() {
        let two = ["a:1:r:d:7", "b:2:s:d:7"];
        let wanted = ["a:1 d/r 7", "b:2 d/s 7"];
        check(&two.join("|"), &wanted, &[]);
        check(&format!("{}\n", two.join("|")), &wanted, &[]);
        check(&format!("# nodes\r\n\r\n  - {}\r\n{} second:1\n# end", two[0], two[1]), &wanted, &[]);
        check(&format!("\u{feff}- \"{}\" # a|b\n'{}',", two[0], two[1]), &wanted, &[]);
        for between in [" ", ",", ", ", ";"] {
            check(&two.join(between), &wanted, &[]);
        }
        check("", &[], &[]);
        check("||\n", &[], &[]);
    }

    #[test]
    fn an_invalid_entry_is_skipped_and_the_others_count() {
        let format = "has an invalid format must match \"hostname:port:rack:dc:tokens [name]\"";
        check("v=spf1|a:1:r:d:7", &["a:1 d/r 7"], &[&format!("'v=spf1' {format}")]);
        check("a:1:r:d:7|\u{1b}[2J", &["a:1 d/r 7"], &[&format!("'\\u{{1b}}[2J' {format}")]);
        check("0.0.0.0:8101:r:d:7", &[], &["'0.0.0.0:8101:r:d:7' has the address of no node"]);
        let many =
            format!("a:1:r:d:{}", (0..=TOKENS_PER_NODE_MAX).map(|n| n.to_string()).collect::<Vec<_>>().join(","));
        assert!(parse(many.as_bytes()).expect("a list").refused[0].ends_with("has more than 1024 tokens"));
    }

    #[test]
    fn of_two_entries_with_one_address_the_first_counts() {
        check("a:1:r:d:7|a:1:r:d:7", &["a:1 d/r 7"], &[]);
        check("a:1:r:d:7|a:1:r:d:8", &["a:1 d/r 7"], &["'a:1' is there twice, with different values"]);
        check("a:1:r:d:7|b:1:r:d:7", &["a:1 d/r 7", "b:1 d/r 7"], &[]);
    }

    #[test]
    fn a_list_has_limits() {
        assert_eq!(parse(b"\xff"), Err("the list is not UTF-8 in line 1: save it as UTF-8".to_owned()));
        assert!(parse(&vec![b'\n'; BYTES_MAX]).is_ok() && parse(&vec![b'\n'; BYTES_MAX + 1]).is_err());
        let nodes = |count: usize| (0..count).map(|n| format!("h{n}:1:r:d:{n}\n")).collect::<String>();
        assert_eq!(parse(nodes(NODES_MAX).as_bytes()).expect("a list").seeds.len(), NODES_MAX);
        assert_eq!(parse(nodes(NODES_MAX + 1).as_bytes()), Err(format!("the list has more than {NODES_MAX} nodes")));
    }
}
