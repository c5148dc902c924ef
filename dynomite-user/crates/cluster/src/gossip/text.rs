//! The text of gossip: `datacenter$rack$token,time,state,host`, separated by `|`.
//! Owns: both spellings, and which entries are valid. Knows nothing of: members, messages.
//!
//! C nodes know one token of a node and no port. Our nodes write `host:port`, and all tokens with `+` between them. A C node must never
//! receive that, because it would take `host:port` for another host. If clients of Redis Cluster must know where they reach a node, that
//! follows: `host:port/host:port`. The version and the features follow the state: `4/0.1.0+5`. A sender that does not know the ring
//! adds why: `4/0.1.0+5/starting`.

use dynomite_ring::{NodeState, Release, Token};

use super::discovery::RingKnowledge;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipFormat {
    CDynomite,
    Native,
}

/// The entry of one node in a gossip message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipEntry {
    pub datacenter: String,
    pub rack: String,
    /// The first one is the one that C nodes know.
    pub tokens: Vec<Token>,
    /// The incarnation number, which only the node itself raises: when it said this, in seconds since 1970 by its own clock. It grows with
    /// every change of state, and over a restart without a file. 0: no gossip has come from it.
    pub stamp: u64,
    pub state: NodeState,
    pub host: String,
    /// C nodes do not send it.
    pub port: Option<u16>,
    /// The address for clients. C nodes do not send it.
    pub clients: Option<(String, u16)>,
    /// C nodes do not send it.
    pub release: Option<Release>,
    /// Only in the sender's own entry.
    pub knowledge: RingKnowledge,
}

impl GossipEntry {
    /// Returns true if the node has a range in the sender's ring.
    pub fn is_member(&self) -> bool {
        !matches!(self.state, NodeState::Left | NodeState::Init)
    }
}

/// C nodes need the whole message in one buffer of 16 KB.
pub const PAYLOAD_BYTES_MAX: usize = 16_000;
/// Maximum length of the name of a datacenter, rack or host. That of a domain name.
const NAME_BYTES_MAX: usize = 255;
/// Maximum number of tokens in one entry, so that it fits into a message.
const TOKENS_MAX: usize = 1024;
const SUFFIXES: &[(RingKnowledge, &str)] =
    &[(RingKnowledge::Starting, "/starting"), (RingKnowledge::Switching, "/switching")];

/// Returns the valid entries, and how many others there were.
pub fn parse(payload: &[u8], spelling: GossipFormat) -> (Vec<GossipEntry>, usize) {
    let texts = payload.split(|byte| *byte == b'|').map(|text| std::str::from_utf8(text).ok());
    let (mut entries, mut refused) = (Vec::new(), 0);
    for text in texts {
        match text.and_then(|text| parse_entry(text, spelling)) {
            Some(entry) => entries.push(entry),
            None => refused += 1,
        }
    }
    (entries, refused)
}

/// C nodes parse from the right, so a datacenter may contain `$`.
fn parse_entry(text: &str, spelling: GossipFormat) -> Option<GossipEntry> {
    let mut parts = text.rsplitn(4, ',');
    let (address, state, stamp, place) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    let mut parts = place.rsplitn(3, '$');
    let (tokens, rack, datacenter) = (parts.next()?, parts.next()?, parts.next()?);
    let (host, port, clients) = match spelling {
        GossipFormat::CDynomite => (address, None, None),
        GossipFormat::Native => {
            let (address, clients) = address.split_once('/').map_or((address, None), |(own, rest)| (own, Some(rest)));
            let (host, port) = host_port(address)?;
            let clients = match clients {
                Some(clients) => Some(host_port(clients).filter(|(host, _)| is_host(host))?),
                None => None,
            };
            (host, Some(port), clients.map(|(host, port)| (host.to_owned(), port)))
        }
    };
    let tokens: Option<Vec<Token>> =
        tokens.split('+').take(TOKENS_MAX + 1).map(|token| number(token)?.try_into().ok().map(Token)).collect();
    let tokens = tokens.filter(|tokens| tokens.len() <= TOKENS_MAX && (port.is_some() || tokens.len() == 1))?;
    let suffixed = SUFFIXES.iter().find_map(|(knowledge, suffix)| Some((state.strip_suffix(suffix)?, *knowledge)));
    let (state, knowledge) = suffixed.filter(|_| port.is_some()).unwrap_or((state, RingKnowledge::Known));
    let (state, release) = match state.split_once('/') {
        // Later versions may say more.
        Some((state, release)) if spelling == GossipFormat::Native => (state, Release::parse(release)),
        _ => (state, None),
    };
    let state = NodeState::from_number(number(state)?.try_into().ok()?);
    let is_known = state != NodeState::Unknown && (spelling == GossipFormat::Native || state == state.for_c());
    let is_valid = [datacenter, rack].into_iter().all(is_name) && is_host(host) && is_known;
    is_valid
        .then(|| GossipEntry {
            datacenter: datacenter.to_owned(),
            rack: rack.to_owned(),
            tokens,
            stamp: 0,
            state,
            host: host.to_owned(),
            port,
            clients,
            release,
            knowledge,
        })
        .and_then(|entry| Some(GossipEntry { stamp: number(stamp)?, ..entry }))
}

fn number(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

fn host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host, number(port)?.try_into().ok().filter(|port| *port != 0)?))
}

/// Returns true unless it is no name, or stands for every address of a machine.
fn is_host(text: &str) -> bool {
    is_name(text) && !matches!(text, "0.0.0.0" | "::" | "*")
}

fn is_name(text: &str) -> bool {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace() && !matches!(c, '|' | ',');
    !text.is_empty() && text.len() <= NAME_BYTES_MAX && text.chars().all(is_plain)
}

/// Returns the payloads of as many messages as needed. Each one can be understood alone. An entry that cannot be written, because a
/// name contains a separator, is left out.
pub fn write(entries: &[GossipEntry], spelling: GossipFormat) -> Vec<Vec<u8>> {
    let mut payloads: Vec<Vec<u8>> = Vec::new();
    for entry in entries {
        let text = write_entry(entry, spelling);
        if parse_entry(&text, spelling).is_none() {
            continue;
        }
        match payloads.last_mut().filter(|payload| payload.len() + 1 + text.len() <= PAYLOAD_BYTES_MAX) {
            Some(payload) => {
                payload.push(b'|');
                payload.extend_from_slice(text.as_bytes());
            }
            None => payloads.push(text.into_bytes()),
        }
    }
    payloads
}

fn write_entry(entry: &GossipEntry, spelling: GossipFormat) -> String {
    let GossipEntry { datacenter, rack, tokens, stamp, state, host, port, clients, release, knowledge } = entry;
    let known = if spelling == GossipFormat::CDynomite { 1 } else { tokens.len() };
    let tokens: Vec<String> = tokens.iter().take(known).map(|token| token.0.to_string()).collect();
    let address = match (spelling, port) {
        (GossipFormat::Native, Some(port)) => match clients {
            Some((clients, client_port)) => format!("{host}:{port}/{clients}:{client_port}"),
            None => format!("{host}:{port}"),
        },
        _ => host.clone(),
    };
    let release =
        release.filter(|_| spelling == GossipFormat::Native).map_or_else(String::new, |release| format!("/{release}"));
    let state = if spelling == GossipFormat::CDynomite { state.for_c() } else { *state };
    let suffix = SUFFIXES.iter().find(|(known, _)| known == knowledge && spelling == GossipFormat::Native);
    let suffix = suffix.map_or("", |(_, suffix)| suffix);
    format!("{datacenter}${rack}${},{stamp},{}{release}{suffix},{address}", tokens.join("+"), state as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses and writes again what is valid.
    fn check(text: &str, spelling: GossipFormat, expected: &str, expected_refused: usize) {
        let (entries, refused) = parse(text.as_bytes(), spelling);
        let written = write(&entries, spelling);
        let written: Vec<_> = written.iter().map(|payload| String::from_utf8_lossy(payload)).collect();
        assert_eq!((written.join("\n").as_str(), refused), (expected, expected_refused), "{text}");
    }

    #[test]
    fn messages_of_c_nodes_are_parsed() {
        for text in [
            "dc1$rackA$100,1795332342,7,ec2-1-2-3-4.example.com",
            "dc1$rackA$100,1795332344,4,ec2-1-2-3-4.example.com|dc1$rackA$4294967295,1795332343,8,127.77.0.2",
            "d$c$rackA$0,0,1,h",
        ] {
            check(text, GossipFormat::CDynomite, text, 0);
        }
        // A C node may send the bytes of a client instead.
        check("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", GossipFormat::CDynomite, "", 1);
    }

    #[test]
    fn invalid_entries_are_left_out() {
        for text in [
            "",
            "d$r$1,1,4",
            "d$1,1,4,h",
            "$r$1,1,4,h",
            "d$r$,1,4,h",
            "d$r$4294967296,1,4,h",
            "d$r$-1,1,4,h",
            "d$r$1,x,4,h",
            "d$r$1,99999999999999999999,4,h",
            "d$r$1,1,5,h",
            "d$r$1,1,260,h",
            "d$r$1,1,4,",
            "d$r$1,1,4,0.0.0.0",
            "d$r$1,1,4,a b",
            "d$r$1+2,1,4,h",
        ] {
            check(&format!("{text}|d$r$1,1,4,h"), GossipFormat::CDynomite, "d$r$1,1,4,h", 1);
        }
        assert_eq!(parse(b"d$r$1,1,4,\xff", GossipFormat::CDynomite), (Vec::new(), 1));
        let long = "h".repeat(NAME_BYTES_MAX + 1);
        check(&format!("d$r$1,1,4,{long}"), GossipFormat::CDynomite, "", 1);
    }

    #[test]
    fn native_entries_have_ports_and_all_tokens() {
        let clients = "d$r$1,7,4,10.0.0.1:8101/redis1:6379|d$r$3,7,1,fd00::2:8101/fd00::3:6379";
        check(clients, GossipFormat::Native, clients, 0);
        check("d$r$1,7,4,h:1/x|d$r$1,7,4,h:1/0.0.0.0:1|d$r$1,7,4,h:1/:1", GossipFormat::Native, "", 3);
        let text = "d$r$1+2,7,4/0.1.0+5,10.0.0.1:8101|d$r$3,7,1,fd00::2:8101";
        check(text, GossipFormat::Native, text, 0);
        check("d$r$1,7,4,h|d$r$1,7,4,h:0|d$r$1,7,4,h:65536|d$r$1,7,4,:5", GossipFormat::Native, "", 4);
        let (entries, _) = parse(text.as_bytes(), GossipFormat::Native);
        assert_eq!(entries[1].host, "fd00::2");
        assert_eq!(write(&entries, GossipFormat::CDynomite), [b"d$r$1,7,4,10.0.0.1|d$r$3,7,1,fd00::2"]);
    }

    #[test]
    fn c_nodes_get_only_states_that_they_know() {
        let (entries, _) = parse(b"d$r$1,7,6,h:1|d$r$2,7,7,i:1|d$r$3,7,9,j:1", GossipFormat::Native);
        assert_eq!(write(&entries, GossipFormat::CDynomite), [b"d$r$1,7,4,h|d$r$2,7,7,i|d$r$3,7,8,j"]);
        check("d$r$1,7,6,h|d$r$3,7,9,j", GossipFormat::CDynomite, "", 2);
    }

    #[test]
    fn a_long_table_is_split_into_messages_that_a_c_node_can_hold() {
        let entry = |token| GossipEntry {
            datacenter: "datacenter".into(),
            rack: "rack".into(),
            tokens: vec![Token(token)],
            stamp: 1_795_332_342,
            state: NodeState::Normal,
            host: format!("10.0.{}.{}", token / 256, token % 256),
            port: None,
            clients: None,
            release: None,
            knowledge: RingKnowledge::Known,
        };
        let entries: Vec<GossipEntry> = (0..1000).map(entry).collect();
        let payloads = write(&entries, GossipFormat::CDynomite);
        assert!(payloads.len() > 1 && payloads.iter().all(|payload| payload.len() <= PAYLOAD_BYTES_MAX));
        let parsed: Vec<GossipEntry> =
            payloads.iter().flat_map(|payload| parse(payload, GossipFormat::CDynomite).0).collect();
        assert_eq!(parsed, entries);
    }
}
