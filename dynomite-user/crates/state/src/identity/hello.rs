//! The message of a handshake: one line of JSON. A reader ignores fields that it does not know.
//! Owns: its encoding and its parsing.

use std::collections::BTreeMap;
use std::fmt;

use dynomite_base::log::shown;
use dynomite_protocol::peer::{Message, encode};
use dynomite_ring::{Node, Token, Topology};
use serde_json::{Value, json};

use super::cluster_id::{ClusterId, marks_of_text, marks_text};
use super::holders::Holders;
use super::removals::Removals;

/// The description that a node gives of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub profile: NodeProfile,
    pub replicates: Replicates,
    /// `None`: the node has not announced a mode.
    pub basis: Option<Basis>,
    /// The version of the log that the node uses, or with which it would begin one.
    pub log_version: u8,
    pub place: NodePlace,
    pub cluster_id: ClusterId,
    /// Some other members of its ring: the marks of their places and addresses.
    pub members: BTreeMap<u32, u32>,
    pub removals: Removals,
    /// `None`: the node is new at its place, or has no log.
    pub holders: Option<Holders>,
    /// An operator has just ordered that its keys replace those of diverged replicas.
    pub is_resolving: bool,
    /// Its log leaves the databases behind the first one alone.
    pub has_one_database: bool,
    /// Only in the caller's message.
    pub expects: Option<Expectation>,
    /// Only in the caller's message: see `passwords`.
    pub proofs: Vec<String>,
    /// Stands for this process with its present passwords.
    pub attempt: u64,
    pub refused_attempts: Vec<u64>,
}

/// How a node replicates at the moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Replicates {
    /// Its release or its configuration rules out the log.
    #[default]
    Plain,
    /// It is plain, and changes to the log when the cluster can have it.
    PlainForNow,
    Undecided,
    Log,
}

/// How much a node knows of its cluster when it says how it replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Basis {
    /// It has not examined its datastore.
    Guess,
    /// It has chosen by its own ring and datastore.
    Own,
    /// All members have had the log together, so it never ends.
    Cluster,
}

const BASES: [(&str, Basis); 3] = [("guess", Basis::Guess), ("own", Basis::Own), ("cluster", Basis::Cluster)];

/// The part of a `Hello` that does not change while a process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProfile {
    pub cluster_name: Option<String>,
    /// The values of these options, as in a configuration.
    pub hash: String,
    pub hash_tag: String,
    pub data_store: String,
    /// A node with `replication: log` has links only to nodes that can share its log.
    pub is_log_required: bool,
    /// The newest version of the log that the node reads.
    pub log_version_max: u8,
    /// The advertised address.
    pub address: String,
    /// Since when the node has had this address, place and options, in microseconds since 1970.
    pub started: u64,
    pub gossips: bool,
    pub has_seed_provider: bool,
}

impl NodeProfile {
    /// Every log begins with this version, so a node has no link to a program that cannot read it.
    pub const LOG_VERSION_MIN: u8 = 9;
}

impl Default for NodeProfile {
    fn default() -> NodeProfile {
        NodeProfile {
            cluster_name: None,
            hash: String::new(),
            hash_tag: String::new(),
            data_store: String::new(),
            is_log_required: false,
            log_version_max: NodeProfile::LOG_VERSION_MIN,
            address: String::new(),
            started: 0,
            gossips: false,
            has_seed_provider: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodePlace {
    pub datacenter: String,
    pub rack: String,
    /// In ascending order.
    pub tokens: Vec<Token>,
}

/// The node that a caller wants to reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// As the caller spells it.
    pub address: String,
    pub place: NodePlace,
    pub check: PlaceCheck,
}

/// How much of the expected place the callee must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceCheck {
    None,
    Rack,
    Tokens,
}

const CHECKS: [(&str, PlaceCheck); 3] =
    [("none", PlaceCheck::None), ("rack", PlaceCheck::Rack), ("tokens", PlaceCheck::Tokens)];
/// The version in use follows this text.
const LOG_TEXT: &str = "messages of version ";
/// So many tokens are named in a log message.
const TOKENS_SHOWN: usize = 4;

impl Hello {
    /// Returns the whole message, with its head.
    pub fn encode(&self) -> Vec<u8> {
        let mut message = Vec::new();
        encode::write(Message::Hello, 0, true, self.payload().as_bytes(), &mut message);
        message
    }

    pub fn payload(&self) -> String {
        let Hello {
            profile,
            replicates,
            basis,
            log_version,
            place,
            cluster_id,
            members,
            removals,
            holders,
            is_resolving,
            has_one_database,
            expects,
            proofs,
            attempt,
            refused_attempts,
        } = self;
        let log = format!("{LOG_TEXT}{log_version}");
        let expects = expects.as_ref().map(|Expectation { address, place, check }| {
            json!({ "address": address, "place": place.json(), "check": CHECKS[*check as usize].0 })
        });
        let replicates = match replicates {
            Replicates::Plain => Value::Null,
            Replicates::PlainForNow => true.into(),
            Replicates::Undecided => "".into(),
            Replicates::Log => log.as_str().into(),
        };
        let value = json!({
            "cluster_name": profile.cluster_name,
            "hash": profile.hash,
            "hash_tag": profile.hash_tag,
            "data_store": profile.data_store,
            "required_log": profile.is_log_required.then_some(log),
            "log_version_max": profile.log_version_max,
            "replicates": replicates,
            "basis": basis.map(|basis| BASES[basis as usize].0),
            "address": profile.address,
            "started": profile.started,
            "gossips": profile.gossips,
            // Release 0.4.0 requires this field.
            "has_directory": true,
            "has_seed_provider": profile.has_seed_provider,
            "place": place.json(),
            "cluster_id": cluster_id.to_string(),
            "members": marks_text(members),
            "removals": removals.to_string(),
            "holders": holders.as_ref().map(Holders::to_string),
            "is_resolving": is_resolving,
            "has_one_database": has_one_database,
            "expects": expects,
            "proofs": proofs,
            "attempt": attempt,
            "refused_attempts": refused_attempts,
        });
        format!("{value}\n")
    }

    pub fn parse(payload: &[u8]) -> Option<Hello> {
        let value: Value = serde_json::from_slice(payload).ok()?;
        let expectation = |expects: &Value| {
            Some(Expectation {
                address: text(&expects["address"])?,
                place: NodePlace::parse(&expects["place"])?,
                check: CHECKS.iter().find(|(name, _)| expects["check"] == *name)?.1,
            })
        };
        let log = ["required_log", "replicates"].iter().find_map(|name| value[name].as_str()?.strip_prefix(LOG_TEXT));
        let log_version = log.map_or(Some(0), |number| number.parse().ok())?;
        Some(Hello {
            log_version,
            profile: NodeProfile {
                cluster_name: text(&value["cluster_name"]),
                hash: text(&value["hash"])?,
                hash_tag: text(&value["hash_tag"])?,
                data_store: text(&value["data_store"])?,
                is_log_required: value["required_log"].is_string(),
                log_version_max: value["log_version_max"].as_u64()?.try_into().ok()?,
                address: text(&value["address"])?,
                started: value["started"].as_u64()?,
                gossips: value["gossips"].as_bool()?,
                has_seed_provider: value["has_seed_provider"].as_bool()?,
            },
            replicates: match value["replicates"].as_str() {
                None if value["replicates"] == true => Replicates::PlainForNow,
                None => Replicates::Plain,
                Some("") => Replicates::Undecided,
                Some(_) => Replicates::Log,
            },
            basis: BASES.iter().find(|(name, _)| value["basis"] == *name).map(|(_, basis)| *basis),
            place: NodePlace::parse(&value["place"])?,
            cluster_id: ClusterId::parse(value["cluster_id"].as_str()?)?,
            members: marks_of_text(value["members"].as_str()?)?,
            removals: value["removals"].as_str().and_then(Removals::parse).unwrap_or_default(),
            holders: value["holders"].as_str().and_then(Holders::parse),
            is_resolving: value["is_resolving"] == true,
            has_one_database: value["has_one_database"] == true,
            proofs: value["proofs"].as_array().into_iter().flatten().filter_map(text).collect(),
            attempt: value["attempt"].as_u64().unwrap_or(0),
            refused_attempts: value["refused_attempts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_u64)
                .collect(),
            expects: if value["expects"].is_null() { None } else { Some(expectation(&value["expects"])?) },
        })
    }
}

impl NodePlace {
    pub fn of(node: &Node) -> NodePlace {
        NodePlace::new(&node.datacenter, &node.rack, &node.tokens)
    }

    pub fn new(datacenter: &str, rack: &str, tokens: &[Token]) -> NodePlace {
        let mut tokens = tokens.to_vec();
        tokens.sort_unstable();
        NodePlace { datacenter: datacenter.to_owned(), rack: rack.to_owned(), tokens }
    }

    pub fn is_in_rack_of(&self, other: &NodePlace) -> bool {
        (&self.datacenter, &self.rack) == (&other.datacenter, &other.rack)
    }

    pub fn member_in<'t>(&self, topology: &'t Topology) -> Option<&'t Node> {
        topology.node(topology.holder(&self.datacenter, &self.rack, *self.tokens.first()?)?)
    }

    fn json(&self) -> Value {
        let tokens: Vec<u32> = self.tokens.iter().map(|token| token.0).collect();
        json!({ "datacenter": self.datacenter, "rack": self.rack, "tokens": tokens })
    }

    fn parse(value: &Value) -> Option<NodePlace> {
        let token = |token: &Value| token.as_u64()?.try_into().ok().map(Token);
        Some(NodePlace {
            datacenter: text(&value["datacenter"])?,
            rack: text(&value["rack"])?,
            tokens: value["tokens"].as_array()?.iter().map(token).collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for NodePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tokens: Vec<String> = self.tokens.iter().take(TOKENS_SHOWN).map(|token| token.0.to_string()).collect();
        write!(f, "datacenter {}, rack {}, tokens {}", shown(&self.datacenter), shown(&self.rack), tokens.join(","))?;
        match self.tokens.len().saturating_sub(TOKENS_SHOWN) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}
