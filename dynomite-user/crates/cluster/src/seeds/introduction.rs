//! Asks nodes that are known by their address alone for their rack, datacenter and tokens, at their stats ports.
//! Owns: how many are asked at a time. A node speaks for itself only: what it thinks of others may be old.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::http;
use dynomite_state::identity::IDENTITY_PATH;
use dynomite_state::{MismatchKind, NodePlace, Verifier};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::dns::{RecordType, Records};
use super::list::{self, SeedList};
use super::{SeedReply, dns_client};
use crate::seeds::florida::SEEDS_PATH;
use crate::seeds::seed::Seed;

const TIMEOUT: Duration = Duration::from_secs(2);
/// For the name servers of this machine, if another one was asked.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const AT_ONCE: usize = 64;
/// The whole list is read, of which the first entry is the node's own.
const BYTES_MAX: usize = list::BYTES_MAX;

/// Where a node is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    pub host: String,
    /// For peers. `None`: the node says it.
    pub port: Option<u16>,
    /// The address that the name server gave with the name.
    pub address: Option<IpAddr>,
}

impl Contact {
    pub fn at(ip: IpAddr) -> Contact {
        Contact { host: ip.to_string(), port: None, address: None }
    }

    /// Replaces a name that only `server` knows by its address. Later the node is looked up like any other host.
    async fn found(self, server: SocketAddr) -> Contact {
        let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((self.host.as_str(), 0)));
        if lookup.await.is_ok_and(|found| found.is_ok_and(|mut addresses| addresses.next().is_some())) {
            return self;
        }
        let mut address = self.address.map(|ip| ip.to_string());
        for kind in [RecordType::A, RecordType::Aaaa] {
            if address.is_none()
                && let Ok(Records::Contacts(found)) = dns_client::ask(&self.host, kind, Some(server)).await
            {
                address = found.into_iter().next().map(|contact| contact.host);
            }
        }
        Contact { host: address.unwrap_or(self.host), ..self }
    }
}

/// Asks every node. Those that do not answer yet are missing from the list. `own`: this node, as others know it. `server`: the name server
/// that knows them, if it is none of this machine's.
pub async fn ask(
    contacts: Vec<Contact>,
    stats_port: u16,
    (own, verifier): (&Seed, Option<&Arc<Verifier>>),
    server: Option<SocketAddr>,
) -> SeedReply {
    let (mut list, mut missing) = (SeedList::default(), Vec::new());
    let count = contacts.len();
    let mut contacts = contacts.into_iter();
    let mut asked = JoinSet::new();
    loop {
        while asked.len() < AT_ONCE
            && let Some(contact) = contacts.next()
        {
            let (verifier, place) = (verifier.cloned(), NodePlace::new(&own.datacenter, &own.rack, &own.tokens));
            asked.spawn(async move {
                let contact = match server {
                    Some(server) => contact.found(server).await,
                    None => contact,
                };
                let answer = match (ask_one(&contact, stats_port).await, verifier) {
                    (Ok((seed, is_here)), Some(verifier)) => {
                        Ok((mismatch(&seed, stats_port, (&place, &verifier)).await, seed, is_here))
                    }
                    (answer, _) => answer.map(|(seed, is_here)| (None, seed, is_here)),
                };
                (contact, answer)
            });
        }
        match asked.join_next().await {
            None => break,
            Some(Ok((_, Ok((Some(mismatch), ..))))) => list.refused.push(mismatch),
            Some(Ok((_, Ok((None, seed, is_here))))) => {
                list.refused.extend(rival(&seed, is_here, own));
                list.seeds.push(seed);
            }
            Some(Ok((contact, Err(why)))) => missing.push(format!("{}:{stats_port}: {why}", contact.host)),
            // Only if the runtime ends.
            Some(Err(error)) => missing.push(error.to_string()),
        }
    }
    // They answer in any order.
    list.refused.sort_unstable();
    list.seeds.sort_by(|one, other| (&one.host, one.port).cmp(&(&other.host, other.port)));
    missing.sort_unstable();
    let why = missing
        .first()
        .map(|first| format!("{} of {count} nodes do not say which rack and tokens they have: {first}", missing.len()));
    SeedReply { list, missing: why }
}

async fn get(stream: TcpStream, path: &str) -> Result<Vec<u8>, String> {
    let head = http::stats_request("GET", path).header("User-Agent", format!("dynomite/{}", dynomite_base::VERSION));
    http::send(stream, head, String::new(), BYTES_MAX).await?.good()
}

/// Returns the node, and whether it is on this machine.
async fn ask_one(contact: &Contact, stats_port: u16) -> Result<(Seed, bool), String> {
    let exchange = async {
        let stream = http::connect(&contact.host, stats_port).await?;
        // A machine speaks with itself from the address that it asks.
        let is_here = stream.peer_addr().ok().map(|to| to.ip()) == stream.local_addr().ok().map(|from| from.ip());
        let body = get(stream, SEEDS_PATH).await?;
        Ok((own_entry(&body, contact)?, is_here))
    };
    let late = |_| Err(format!("no answer within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(late)
}

/// Returns why the node must not be in the list. One that does not say, as C Dynomite, is left to its links.
async fn mismatch(seed: &Seed, stats_port: u16, (own, verifier): (&NodePlace, &Verifier)) -> Option<String> {
    let exchange = async { get(http::connect(&seed.host, stats_port).await?, IDENTITY_PATH).await };
    let hello = tokio::time::timeout(TIMEOUT, exchange).await.ok()?.ok().filter(|body| body.starts_with(b"{"))?;
    let address = format!("{}:{}", seed.host, seed.port);
    let mismatch = verifier.check_introduced(own, address.clone(), &hello).err()?;
    // A member with another hash keeps its range, although its links are refused.
    (mismatch.kind == MismatchKind::Cluster).then(|| format!("'{address}' is refused: {mismatch}"))
}

/// Nodes that were started with the same file take each other for themselves, so that each of them would be alone.
fn rival(seed: &Seed, is_here: bool, own: &Seed) -> Option<String> {
    let has_own_place = (&seed.datacenter, &seed.rack) == (&own.datacenter, &own.rack)
        && seed.tokens.iter().any(|token| own.tokens.contains(token));
    (has_own_place && !is_here && seed.host != own.host).then(|| {
        format!("'{}' has the rack and the token of this node: give one of them another rack or token", seed.address())
    })
}

/// The first entry is the node's own. Where it is, DNS knows better: a node may not know how others reach it.
fn own_entry(body: &[u8], contact: &Contact) -> Result<Seed, String> {
    let first = body.split(|byte| *byte == b'|').next().unwrap_or_default();
    let SeedList { seeds, refused } = list::parse(first)?;
    let seed =
        seeds.into_iter().next().ok_or_else(|| refused.into_iter().next().unwrap_or("its answer is empty".into()))?;
    let (host, port) = (contact.host.clone(), contact.port.unwrap_or(seed.port));
    Ok(Seed { name: host.clone(), host, port, ..seed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_node_at_our_place_is_reported() {
        let seed = |entry: &str| crate::seeds::seed::seed(entry).expect("a seed");
        let own = seed("n1:8101:r:d:7");
        let check = |entry: &str, is_here, is_rival| {
            assert_eq!(rival(&seed(entry), is_here, &own).is_some(), is_rival, "{entry}");
        };
        check("n2:8101:r:d:7", false, true);
        check("n2:8101:r:d:7", true, false);
        check("n1:8101:r:d:7", false, false);
        check("n2:8101:r:d:8", false, false);
        check("n2:8101:r:e:7", false, false);
    }

    #[test]
    fn a_nodes_own_announcement_takes_precedence() {
        let check = |body: &str, port, wanted: Result<&str, &str>| {
            let seed = own_entry(body.as_bytes(), &Contact { host: "n1".to_owned(), port, address: None });
            let shown =
                seed.map(|seed| format!("{} {}/{} {}", seed.address(), seed.datacenter, seed.rack, seed.tokens[0].0));
            assert_eq!(shown.as_deref().map_err(String::as_str), wanted, "{body}");
        };
        check("10.0.0.1:8101:r:d:7|10.0.0.2:8101:r:d:8", None, Ok("n1:8101 d/r 7"));
        check("10.0.0.1:8101:r:d:7", Some(9), Ok("n1:9 d/r 7"));
        check("", None, Err("its answer is empty"));
        check("OK", None, Err("'OK' has an invalid format must match \"hostname:port:rack:dc:tokens [name]\""));
    }
}
