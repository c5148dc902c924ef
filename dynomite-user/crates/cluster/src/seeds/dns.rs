//! `dns_provider`: DNS knows the members. TXT records are lists, as with C Dynomite; SRV and address records lead to the nodes,
//! which say themselves what they are: see `introduction`.
//! Owns: the variables of the environment, and what the records of an answer mean. Next: `dns_client`, for the exchange.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dynomite_base::log::shown;
use dynomite_state::Verifier;
use simple_dns::rdata::RData;
use simple_dns::{Packet, TYPE};

use super::introduction::{self, Contact};
use super::{SeedReply, Variable, dns_client, list};
use crate::seeds::seed::Seed;

const NAME: &str = "_dynomite.ec2-internal";
/// Every node asks every address in each round.
const CONTACTS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordType {
    Txt,
    Srv,
    A,
    Aaaa,
}

impl RecordType {
    pub fn number(self) -> TYPE {
        match self {
            RecordType::Txt => TYPE::TXT,
            RecordType::Srv => TYPE::SRV,
            RecordType::A => TYPE::A,
            RecordType::Aaaa => TYPE::AAAA,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Dns {
    name: String,
    kind: RecordType,
    /// Instead of the servers of this machine.
    server: Option<SocketAddr>,
    /// Of other nodes: the same as ours.
    stats_port: u16,
    /// This node, as others know it.
    own: Seed,
}

impl Dns {
    pub fn of(variable: Variable<'_>, own: Seed, stats_port: u16) -> Result<Dns, String> {
        let kind = match variable("DYNOMITE_DNS_TYPE").map(|text| text.to_ascii_uppercase()).as_deref() {
            None | Some("TXT") => RecordType::Txt,
            Some("SRV") => RecordType::Srv,
            Some("A") => RecordType::A,
            Some("AAAA") => RecordType::Aaaa,
            Some(_) => return Err("DYNOMITE_DNS_TYPE must be one of TXT SRV A AAAA".to_owned()),
        };
        let server = variable("DYNOMITE_DNS_SERVER").map(|text| {
            let with_port = text.parse().ok();
            with_port.or_else(|| Some(SocketAddr::new(text.parse().ok()?, dns_client::PORT)))
        });
        if server == Some(None) {
            return Err("DYNOMITE_DNS_SERVER is not an address, or an address and a port".to_owned());
        }
        let name = variable("DYNOMITE_DNS_NAME").unwrap_or_else(|| NAME.to_owned());
        if !dns_client::is_name(&name) {
            return Err("DYNOMITE_DNS_NAME is not a name that DNS can have".to_owned());
        }
        Ok(Dns { name, kind, server: server.flatten(), stats_port, own })
    }

    pub async fn ask(&self, verifier: Option<&Arc<Verifier>>) -> Result<SeedReply, String> {
        let said = |why| format!("{:?} records of {}: {why}", self.kind.number(), self.name);
        let records = dns_client::ask(&self.name, self.kind, self.server).await.map_err(said)?;
        match records {
            Records::Lists(text) => list::parse(text.as_bytes()).map(SeedReply::complete).map_err(said),
            Records::Contacts(contacts) if contacts.len() > CONTACTS_MAX => {
                Err(said(format!("there are more than {CONTACTS_MAX}")))
            }
            Records::Contacts(contacts) => {
                Ok(introduction::ask(contacts, self.stats_port, (&self.own, verifier), self.server).await)
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Records {
    /// The texts of all records: each has a part of the list.
    Lists(String),
    Contacts(Vec<Contact>),
}

/// Returns what the records of one kind say, in an order that does not depend on the server's.
pub fn records(packet: &Packet<'_>, kind: RecordType) -> Records {
    let answers = packet.answers.iter().map(|record| &record.rdata);
    if kind == RecordType::Txt {
        let mut lists: Vec<String> = answers
            .filter_map(|data| match data {
                // A record is one text that was cut into strings of at most 255 bytes.
                RData::TXT(text) => String::try_from(text.clone()).ok(),
                _ => None,
            })
            .collect();
        lists.sort_unstable();
        return Records::Lists(lists.join("|"));
    }
    let mut contacts: Vec<Contact> = answers
        .filter_map(|data| match (kind, data) {
            (RecordType::A, RData::A(_)) | (RecordType::Aaaa, RData::AAAA(_)) => ip_of(data).map(Contact::at),
            // Without a target the service is not available.
            (RecordType::Srv, RData::SRV(record)) if record.port != 0 && !record.target.get_labels().is_empty() => {
                let host = record.target.to_string();
                let address = address_of(packet, &host);
                Some(Contact { host, port: Some(record.port), address })
            }
            _ => None,
        })
        .filter(|contact| shown(&contact.host) == contact.host)
        .collect();
    contacts.sort_unstable();
    contacts.dedup();
    Records::Contacts(contacts)
}

/// Many servers add the addresses of the names in their answer.
fn address_of(packet: &Packet<'_>, host: &str) -> Option<IpAddr> {
    let mut records =
        packet.additional_records.iter().filter(|record| record.name.to_string().eq_ignore_ascii_case(host));
    records.find_map(|record| ip_of(&record.rdata))
}

fn ip_of(data: &RData<'_>) -> Option<IpAddr> {
    match data {
        RData::A(record) => Some(IpAddr::V4(Ipv4Addr::from(record.address))),
        RData::AAAA(record) => Some(IpAddr::V6(Ipv6Addr::from(record.address))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use simple_dns::rdata::{A, SRV, TXT};
    use simple_dns::{CLASS, Name, ResourceRecord};

    use super::*;

    fn dns(variables: &[(&str, &str)]) -> Result<Dns, String> {
        let variable =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, text)| text.to_string());
        Dns::of(&variable, crate::seeds::seed::seed("127.0.0.1:8101:localrack:localdc:7").expect("a seed"), 22222)
    }

    #[test]
    fn environment_variables_select_the_query() {
        let plain = dns(&[]).expect("defaults");
        assert_eq!((plain.name.as_str(), plain.kind, plain.server), ("_dynomite.ec2-internal", RecordType::Txt, None));
        let of_kind = |kind: &str| dns(&[("DYNOMITE_DNS_TYPE", kind)]).map(|dns| dns.kind);
        assert_eq!(
            ["TXT", "a", "AAAA", "Srv"].map(of_kind),
            [RecordType::Txt, RecordType::A, RecordType::Aaaa, RecordType::Srv].map(Ok)
        );
        assert_eq!(of_kind("MX"), Err("DYNOMITE_DNS_TYPE must be one of TXT SRV A AAAA".to_owned()));
        let at = |server: &str| dns(&[("DYNOMITE_DNS_SERVER", server)]).map(|dns| dns.server.map(|at| at.to_string()));
        assert_eq!(at("127.0.0.1:8600"), Ok(Some("127.0.0.1:8600".to_owned())));
        assert_eq!(at("::1"), Ok(Some("[::1]:53".to_owned())));
        assert!(at("consul").is_err() && dns(&[("DYNOMITE_DNS_NAME", "")]).is_err());
        assert!(dns(&[("DYNOMITE_DNS_NAME", &"x".repeat(64))]).is_err());
    }

    fn check(kind: RecordType, data: Vec<RData<'_>>, wanted: Records) {
        let mut packet = Packet::new_reply(1);
        for data in data {
            packet.answers.push(ResourceRecord::new(Name::new_unchecked("n"), CLASS::IN, 1, data));
        }
        let bytes = packet.build_bytes_vec().expect("a packet");
        assert_eq!(records(&Packet::parse(&bytes).expect("valid"), kind), wanted);
    }

    #[test]
    fn records_have_a_meaning_and_an_order() {
        let txt = |strings: &[&'static str]| {
            RData::TXT(strings.iter().fold(TXT::new(), |txt, string| txt.with_string(string).expect("short")))
        };
        let lists = vec![txt(&["b:1:r:d:8"]), txt(&["a:1:r", ":d:7"])];
        check(RecordType::Txt, lists, Records::Lists("a:1:r:d:7|b:1:r:d:8".to_owned()));
        let a = |last: u8| RData::A(A { address: u32::from(Ipv4Addr::new(10, 0, 0, last)) });
        let contacts = |hosts: &[(&str, Option<u16>)]| {
            Records::Contacts(
                hosts
                    .iter()
                    .map(|(host, port)| Contact { host: host.to_string(), port: *port, address: None })
                    .collect(),
            )
        };
        check(RecordType::A, vec![a(2), txt(&["x"]), a(1), a(2)], contacts(&[("10.0.0.1", None), ("10.0.0.2", None)]));
        let srv = |target: &'static str, port| {
            RData::SRV(SRV { priority: 0, weight: 0, port, target: Name::new_unchecked(target) })
        };
        let records = vec![srv("n1.d", 8101), srv("n0.d", 8101), srv("n2.d", 0), srv(".", 8101), srv("n\n3", 1)];
        check(RecordType::Srv, records, contacts(&[("n0.d", Some(8101)), ("n1.d", Some(8101))]));
        check(RecordType::A, vec![], contacts(&[]));
    }
}
