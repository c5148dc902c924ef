//! The text of INFO: the datastore's, with the sections of the node.
//! Owns: where sections begin and end, and which lines are different behind a node.

use super::head::canonical;
use crate::Databases;

/// A line of a section.
pub type InfoLine = (&'static str, String);

/// Returns true if these arguments of INFO ask for the section of the node.
pub fn wants_node<'a>(mut sections: impl Iterator<Item = &'a [u8]>) -> bool {
    let Some(first) = sections.next() else { return true };
    let is_meant = |section: &[u8]| {
        ["default", "all", "everything", "dynomite"].iter().any(|name| section.eq_ignore_ascii_case(name.as_bytes()))
    };
    is_meant(first) || sections.any(is_meant)
}

/// Returns the text of a reply: a bulk string, or text for humans in RESP3. `None`: it is another reply.
pub fn text_of(frame: &[u8]) -> Option<&[u8]> {
    let is_verbatim = frame.first() == Some(&b'=');
    let start = frame.iter().position(|byte| *byte == b'\n').filter(|_| is_verbatim || frame[0] == b'$')? + 1;
    let text = frame.get(start..frame.len().checked_sub(2)?)?;
    if is_verbatim { text.get(4..) } else { Some(text) }
}

pub fn section(title: &str, lines: &[InfoLine], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("# {title}\r\n").as_bytes());
    for (name, value) in lines {
        out.extend_from_slice(format!("{name}:{value}\r\n").as_bytes());
    }
}

/// Returns the datastore's text with what clients get from the node: Redis Cluster's commands or not, and the served databases.
pub fn as_served(info: &[u8], is_cluster: bool, databases: Databases) -> Vec<u8> {
    let mut out = Vec::with_capacity(info.len());
    for line in info.split_inclusive(|byte| *byte == b'\n') {
        match line {
            b"cluster_enabled:0\r\n" if is_cluster => out.extend_from_slice(b"cluster_enabled:1\r\n"),
            b"redis_mode:standalone\r\n" if is_cluster => out.extend_from_slice(b"redis_mode:cluster\r\n"),
            // Valkey has only this name. A client that finds SENTINEL takes the node for a sentinel unless it reads the other one.
            b"server_mode:standalone\r\n" => {
                let mode = if is_cluster { "cluster" } else { "standalone" };
                out.extend_from_slice(format!("server_mode:{mode}\r\nredis_mode:{mode}\r\n").as_bytes());
            }
            [b'd', b'b', b'0'..=b'9', ..] => {
                let (number, counts) = line[2..].split_at(memchr::memchr(b':', &line[2..]).unwrap_or_default());
                let number = canonical(number).and_then(|number| u32::try_from(number).ok());
                if let Some(database) = number.and_then(|number| databases.of_datastore(number)) {
                    out.extend(format!("db{}", database.number()).as_bytes().iter().chain(counts));
                }
            }
            _ => out.extend_from_slice(line),
        }
    }
    out
}

/// Replaces the lines that have the names of `own` ones. The `clients` are lines of the section Clients, which gets those that it
/// lacks. The section of the node is appended.
pub fn merge(info: &[u8], (clients, own): (&[InfoLine], &[InfoLine]), node: Option<&[InfoLine]>) -> Vec<u8> {
    let mut merged = Vec::with_capacity(info.len() + 1024);
    for line in info.split_inclusive(|byte| *byte == b'\n') {
        let is_named =
            |(name, _): &&InfoLine| line.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b":"));
        match own.iter().find(is_named) {
            Some((name, value)) => merged.extend_from_slice(format!("{name}:{value}\r\n").as_bytes()),
            None if line == b"# Clients\r\n" => section("Clients", clients, &mut merged),
            None if clients.iter().any(|client| is_named(&client)) => {}
            None => merged.extend_from_slice(line),
        }
    }
    if let Some(node) = node {
        if !merged.is_empty() {
            merged.extend_from_slice(b"\r\n");
        }
        section("Dynomite", node, &mut merged);
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_replaced_and_added() {
        let clients = [("connected_clients", "7".to_owned())];
        let node = [("dynomite_state", "NORMAL".to_owned())];
        let check = |info: &str, with_node: bool, wanted: &str| {
            let merged = merge(
                info.replace('|', "\r\n").as_bytes(),
                (&clients, &[("hits", "0".to_owned())]),
                with_node.then_some(&node[..]),
            );
            assert_eq!(String::from_utf8(merged).expect("text").replace("\r\n", "|"), wanted, "{info}");
        };
        check(
            "# Server|a:1||# Clients|connected_clients:1|maxclients:9||# Stats|hits:2|hits_b:2|",
            true,
            "# Server|a:1||# Clients|connected_clients:7|maxclients:9||# Stats|hits:0|hits_b:2||# Dynomite|dynomite_state:NORMAL|",
        );
        check("# Clients|connected_clients:1|", false, "# Clients|connected_clients:7|");
        check("# Memory|b:2|", false, "# Memory|b:2|");
        check("", true, "# Dynomite|dynomite_state:NORMAL|");
    }

    #[test]
    fn the_text_is_found_in_both_versions() {
        assert_eq!(text_of(b"$3\r\nabc\r\n"), Some(&b"abc"[..]));
        assert_eq!(text_of(b"=7\r\ntxt:abc\r\n"), Some(&b"abc"[..]));
        assert_eq!((text_of(b"-ERR no\r\n"), text_of(b"$-1\r\n")), (None, None));
    }

    #[test]
    fn sections_that_ask_for_the_node() {
        for (words, wanted) in
            [("", true), ("server", false), ("server dynomite", true), ("ALL", true), ("clients", false)]
        {
            assert_eq!(wants_node(words.split_whitespace().map(str::as_bytes)), wanted, "{words}");
        }
    }

    #[test]
    fn clients_see_what_is_served() {
        let info = b"redis_mode:standalone\r\ndb0:keys=1\r\ndb3:keys=2\r\n";
        assert_eq!(
            as_served(info, false, Databases { first: 0, count: 1 }),
            b"redis_mode:standalone\r\ndb0:keys=1\r\n"
        );
        assert_eq!(as_served(info, true, Databases { first: 3, count: 1 }), b"redis_mode:cluster\r\ndb0:keys=2\r\n");
    }
}
