//! The text of a seed, `host:port:rack:datacenter:tokens [name]`, and of several seeds in one line.

use dynomite_base::address::{host_text, is_invisible, is_ipv6, port};
use dynomite_base::{HostPort, ValueError};
use dynomite_ring::{Token, tokens_of};

/// Characters that may stand between two seeds, beside white space.
const SEPARATORS: [char; 3] = [',', ';', '|'];
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// Another node, as described in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    pub host: String,
    pub port: u16,
    pub rack: String,
    pub datacenter: String,
    /// The last one in the text comes first: it is the only one that gossip and C nodes know.
    pub tokens: Vec<Token>,
    /// Its name in `/peer/…` on the stats port: the configured name up to the last colon, or the host.
    pub name: String,
    pub line: usize,
}

impl Seed {
    pub fn address(&self) -> HostPort {
        HostPort { host: self.host.clone(), port: self.port }
    }
}

/// Splits a text into entries for `seed`, and removes quotes around them. A separator ends an entry only if another seed
/// follows, because commas also separate tokens and a blank precedes the name.
pub fn seed_entries(text: &str) -> Vec<&str> {
    let is_separator = |c: char| c.is_whitespace() || SEPARATORS.contains(&c);
    let is_padding = |c: char| is_separator(c) || QUOTES.contains(&c);
    let (mut entries, mut start, mut at) = (Vec::new(), 0, 0);
    for word in text.split_inclusive(is_separator) {
        if seed(word.trim_matches(is_padding)).is_ok() {
            entries.push(text[start..at].trim_matches(is_padding));
            start = at;
        }
        at += word.len();
    }
    entries.push(text[start..].trim_matches(is_padding));
    entries.retain(|entry| !entry.is_empty());
    entries
}

/// Parses `host:port:rack:dc:tokens [name]`, from right to left.
pub fn seed(text: &str) -> Result<Seed, ValueError> {
    let format = || ValueError::of("has an invalid format must match \"hostname:port:rack:dc:tokens [name]\"");
    let (place, name) = match text.rsplit_once(char::is_whitespace) {
        Some((place, name)) => (place.trim_end(), Some(name)),
        None => (text, None),
    };
    let mut parts = place.rsplitn(5, ':');
    let mut part = || parts.next().filter(|part| !part.is_empty()).ok_or_else(format);
    let (tokens, datacenter, rack, port_text, host) = (part()?, part()?, part()?, part()?, part()?);
    let port = port(port_text)
        .ok_or_else(|| ValueError::of("has an invalid port in \"hostname:port:weight [name]\" format string"))?;
    if [host, rack, datacenter].into_iter().chain(name).any(|part| part.contains(is_invisible)) {
        return Err(ValueError::of("has a control character or an invisible one"));
    }
    if name.is_some_and(is_seed_like) {
        return Err(format());
    }
    let host = host_text(host).ok_or_else(format)?;
    let name = name.map_or(host.as_str(), |name| name.rsplit_once(':').map_or(name, |(name, _)| name)).to_owned();
    Ok(Seed {
        port,
        rack: rack.to_owned(),
        datacenter: datacenter.to_owned(),
        tokens: tokens_of(tokens)?,
        name,
        host,
        line: 0,
    })
}

/// Returns true if a name is probably a second seed with an error in it, which must not be dropped silently.
fn is_seed_like(name: &str) -> bool {
    let parts: Vec<&str> = name.split(':').collect();
    let is_address = is_ipv6(name) || name.rsplit_once(':').is_some_and(|(host, _)| host_text(host).is_some());
    parts.len() > 3 && port(parts[1]).is_some() && !is_address
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_seed(text: &str, wanted: &str) {
        let shown = seed(text).map(|seed| {
            let tokens: Vec<u32> = seed.tokens.iter().map(|token| token.0).collect();
            format!("{} {} {} {} {tokens:?} {}", seed.host, seed.port, seed.rack, seed.datacenter, seed.name)
        });
        assert_eq!(shown.as_deref().unwrap_or("refused"), wanted, "{text}");
    }

    #[test]
    fn seeds() {
        check_seed("127.0.0.2:8101:rack1:dc1:100", "127.0.0.2 8101 rack1 dc1 [100] 127.0.0.2");
        check_seed("::1:8101:rack1:dc1:100", "::1 8101 rack1 dc1 [100] ::1");
        check_seed("[fe80::1%eth0]:8101:r:d:100", "fe80::1%eth0 8101 r d [100] fe80::1%eth0");
        check_seed("h:8101:r:d:100 other:8101", "h 8101 r d [100] other");
        check_seed("h:8101:r:d:100\tother", "h 8101 r d [100] other");
        check_seed("h:8101:r:d:100 2001:1::2:8101", "h 8101 r d [100] 2001:1::2");
        check_seed("h:8101:r:d:1,2", "h 8101 r d [2, 1] h");
        for text in ["h:8101:r:d", "h:0:r:d:1", "h:8101::d:1", "h:8101:r:d:", "h:8101:r:d:x", ":8101:r:d:1", ""] {
            check_seed(text, "refused");
        }
    }

    #[test]
    fn no_part_of_a_line_ends_up_in_a_host_or_a_name() {
        for text in [
            "a:1:r:d:7 b:2:r:d",
            "a:1:r:d:7 b:2:r:d:x",
            "a:1:r:d,b:2:r:d:7",
            "\"a:1:r:d:7",
            "[a:1:r:d:7",
            "$HOST:1:r:d:7",
            "http://a:1:r:d:7",
            "a:1:r\u{1b}[2J:d:7",
            "\u{200b}a:1:r:d:7",
        ] {
            check_seed(text, "refused");
        }
    }

    #[test]
    fn a_line_may_have_several_seeds() {
        let (one, two) = ("a:1:r:d:7,8", "[::1]:2:r:d:9 second");
        for between in [" ", "\t", ",", ", ", ";", " | ", "\n", "\", \"", "” “"] {
            assert_eq!(seed_entries(&format!("'{one}{between}{two}',")), [one, two], "{between:?}");
        }
        // C Dynomite accepts such names.
        for whole in ["a:1:r;s:d'e:7", "a:1:rack 2:d:7 name"] {
            assert_eq!(seed_entries(whole), [whole]);
            assert!(seed(whole).is_ok(), "{whole}");
        }
    }
}
