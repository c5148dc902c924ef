//! Asks name servers for records that the C library does not look up (TXT, SRV) or only in part (a server of one's own).
//! Owns: which servers are asked, for which names, and for how long. One question in many seconds needs no cache, which is why
//! this is no complete resolver: `simple_dns` reads and writes the messages.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::dns::{RecordType, Records, records};

pub const PORT: u16 = 53;
/// For one answer over UDP, which may be lost. Then every server is asked once more.
const TIMEOUT: Duration = Duration::from_secs(2);
const ROUNDS: usize = 2;
/// For everything together.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
const SERVERS_MAX: usize = 3;
const SEARCH_MAX: usize = 16;

/// The part of /etc/resolv.conf that matters here.
#[derive(Debug, PartialEq, Eq)]
struct Conf {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is first looked for in the domains of `search`.
    dots_min: usize,
}

impl Conf {
    fn parse(text: &str) -> Conf {
        let mut conf = Conf { servers: Vec::new(), search: Vec::new(), dots_min: 1 };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let ip = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    conf.servers.extend(ip.map(|ip| SocketAddr::new(ip, PORT)));
                }
                Some("search" | "domain") => conf.search = words.map(|word| word.to_owned()).collect(),
                Some("options") => {
                    let dots = words.find_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    conf.dots_min = dots.unwrap_or(conf.dots_min);
                }
                _ => {}
            }
        }
        if conf.servers.is_empty() {
            conf.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        conf.servers.truncate(SERVERS_MAX);
        conf.search.truncate(SEARCH_MAX);
        conf
    }

    /// Returns the complete names that a name may stand for, in the order of the C library.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(complete) = name.strip_suffix('.') {
            return vec![complete.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let at = if name.matches('.').count() >= self.dots_min { 0 } else { names.len() };
        names.insert(at, name.to_owned());
        names.retain(|name| is_name(name));
        names
    }
}

pub fn is_name(text: &str) -> bool {
    Name::new(text).is_ok_and(|name| !name.get_labels().is_empty())
}

/// Returns the records of this kind, or why there are none. `server`: ask this one, for exactly this name.
pub async fn ask(name: &str, kind: RecordType, server: Option<SocketAddr>) -> Result<Records, String> {
    let conf = match server {
        Some(server) => Conf { servers: vec![server], search: Vec::new(), dots_min: 0 },
        None => Conf::parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
    };
    let found = timeout(TIMEOUT_MAX, search(&conf, name, kind)).await;
    found.unwrap_or_else(|_| Err("the name servers do not answer".to_owned()))
}

/// As in the C library, an error for one name (SERVFAIL, REFUSED) leads to the next name, and silence ends the search.
async fn search(conf: &Conf, name: &str, kind: RecordType) -> Result<Records, String> {
    let mut first_error = None;
    for name in conf.candidates(name) {
        match ask_servers(&conf.servers, &name, kind).await? {
            DnsAnswer::Records(found) => return Ok(found),
            DnsAnswer::NoRecords => {}
            DnsAnswer::Error(why) => _ = first_error.get_or_insert(why),
        }
    }
    Err(first_error.unwrap_or_else(|| "there are none".to_owned()))
}

/// Fails if no server answers at all.
async fn ask_servers(servers: &[SocketAddr], name: &str, kind: RecordType) -> Result<DnsAnswer, String> {
    let mut last = Err(String::new());
    for server in servers.iter().cycle().take(servers.len() * ROUNDS) {
        match ask_server(*server, name, kind).await {
            Ok(DnsAnswer::Error(why)) => last = Ok(DnsAnswer::Error(format!("name server {server}: {why}"))),
            Ok(answer) => return Ok(answer),
            Err(why) => last = last.map_err(|_| format!("name server {server}: {why}")),
        }
    }
    last
}

async fn ask_server(server: SocketAddr, name: &str, kind: RecordType) -> Result<DnsAnswer, String> {
    // Its keys are random, so nobody can guess the number, nor the port that the kernel chooses.
    let id = RandomState::new().build_hasher().finish() as u16;
    let question = question(id, name, kind)?;
    let over_udp = timeout(TIMEOUT, ask_udp(server, &question, id)).await;
    let packet = over_udp.map_err(|_| "no answer")?.map_err(|error| error.to_string())?;
    if let Some(answer) = read(&packet, id, kind)? {
        return Ok(answer);
    }
    let over_tcp = timeout(TIMEOUT, ask_tcp(server, &question)).await;
    let packet = over_tcp.map_err(|_| "no answer over TCP")?.map_err(|error| error.to_string())?;
    read(&packet, id, kind)?.ok_or_else(|| "its answer is too long".to_owned())
}

fn question(id: u16, name: &str, kind: RecordType) -> Result<Vec<u8>, String> {
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(|error| error.to_string())?;
    packet.questions.push(Question::new(name, kind.number().into(), CLASS::IN.into(), false));
    packet.build_bytes_vec().map_err(|error| error.to_string())
}

#[derive(Debug, PartialEq, Eq)]
enum DnsAnswer {
    Records(Records),
    NoRecords,
    /// The server cannot or will not answer for this name.
    Error(String),
}

/// `None`: the answer does not fit into a datagram.
fn read(bytes: &[u8], id: u16, kind: RecordType) -> Result<Option<DnsAnswer>, String> {
    // The records of a truncated message may be cut anywhere, so its head is looked at first.
    const TRUNCATED: u8 = 2;
    if is_answer(bytes, id) && bytes[2] & TRUNCATED != 0 {
        return Ok(None);
    }
    let packet = Packet::parse(bytes).map_err(|error| format!("its answer is malformed: {error}"))?;
    if !is_answer(bytes, id) {
        return Err("its answer belongs to another question".to_owned());
    }
    Ok(Some(match packet.rcode() {
        RCODE::NoError => match records(&packet, kind) {
            Records::Lists(text) if text.is_empty() => DnsAnswer::NoRecords,
            Records::Contacts(contacts) if contacts.is_empty() => DnsAnswer::NoRecords,
            found => DnsAnswer::Records(found),
        },
        RCODE::NameError => DnsAnswer::NoRecords,
        code => DnsAnswer::Error(format!("it answers {code:?}")),
    }))
}

/// A DNS message starts with the number of its question, and a bit that is set in answers.
fn is_answer(bytes: &[u8], id: u16) -> bool {
    const ANSWER: u8 = 0x80;
    bytes.len() > 2 && bytes[..2] == id.to_be_bytes() && bytes[2] & ANSWER != 0
}

async fn ask_udp(server: SocketAddr, question: &[u8], id: u16) -> std::io::Result<Vec<u8>> {
    let any: SocketAddr = if server.is_ipv4() { ([0; 4], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    // Only datagrams of this server arrive.
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut packet = vec![0; 64 << 10];
    loop {
        let count = socket.recv(&mut packet).await?;
        // Anything else is a forgery, or the answer to an earlier question.
        if is_answer(&packet[..count], id) {
            packet.truncate(count);
            return Ok(packet);
        }
    }
}

async fn ask_tcp(server: SocketAddr, question: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let mut message = (question.len() as u16).to_be_bytes().to_vec();
    message.extend_from_slice(question);
    stream.write_all(&message).await?;
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    Ok(packet)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{RData, TXT};

    use super::*;

    #[test]
    fn names_are_completed_as_the_c_library_does_it() {
        let pod = Conf::parse(
            "search ns.svc.cluster.local svc.cluster.local\nnameserver 10.96.0.10\nnameserver x\noptions ndots:5 edns0\n",
        );
        assert_eq!(pod.servers, ["10.96.0.10:53".parse().expect("an address")]);
        let short = ["dynomite.ns.svc.cluster.local", "dynomite.svc.cluster.local", "dynomite"];
        assert_eq!(pod.candidates("dynomite"), short);
        assert_eq!(pod.candidates("a.b."), ["a.b"]);
        let plain = Conf::parse("domain example.com\n");
        assert_eq!(plain.servers, ["127.0.0.1:53".parse().expect("an address")]);
        assert_eq!(plain.candidates("a.b"), ["a.b", "a.b.example.com"]);
        assert_eq!(plain.candidates("a"), ["a.example.com", "a"]);
    }

    fn reply(id: u16, change: impl Fn(&mut Packet<'_>)) -> Vec<u8> {
        let mut packet = Packet::new_reply(id);
        let text = RData::TXT(TXT::new().with_string("a:1:r:d:7").expect("short"));
        packet.answers.push(ResourceRecord::new(Name::new_unchecked("n"), CLASS::IN, 1, text));
        change(&mut packet);
        packet.build_bytes_vec().expect("a packet")
    }

    #[test]
    fn an_answer_has_records_or_a_reason() {
        let check = |packet: &[u8], wanted: Result<Option<DnsAnswer>, &str>| {
            assert_eq!(
                read(packet, 7, RecordType::Txt).as_ref().map_err(String::as_str),
                wanted.as_ref().map_err(|why| *why)
            );
        };
        let found = Records::Lists("a:1:r:d:7".to_owned());
        check(&reply(7, |_| {}), Ok(Some(DnsAnswer::Records(found))));
        check(&reply(8, |_| {}), Err("its answer belongs to another question"));
        check(&reply(7, |packet| packet.answers.clear()), Ok(Some(DnsAnswer::NoRecords)));
        check(&reply(7, |packet| *packet.rcode_mut() = RCODE::NameError), Ok(Some(DnsAnswer::NoRecords)));
        let failure = DnsAnswer::Error("it answers ServerFailure".to_owned());
        check(&reply(7, |packet| *packet.rcode_mut() = RCODE::ServerFailure), Ok(Some(failure)));
        let long = reply(7, |packet| packet.set_flags(PacketFlag::TRUNCATION));
        (3..long.len()).for_each(|end| check(&long[..end], Ok(None)));
        check(&question(7, "n", RecordType::Txt).expect("a question"), Err("its answer belongs to another question"));
    }

    /// Has records for `n.good`, fails for names in `broken`, and knows no other name.
    async fn serve(socket: UdpSocket) {
        let mut bytes = [0; 512];
        while let Ok((count, client)) = socket.recv_from(&mut bytes).await {
            let question = Packet::parse(&bytes[..count]).expect("a question");
            let code = match question.questions[0].qname.to_string().as_str() {
                "n.good" => RCODE::NoError,
                name if name.ends_with(".broken") => RCODE::ServerFailure,
                _ => RCODE::NameError,
            };
            socket.send_to(&reply(question.id(), |packet| *packet.rcode_mut() = code), client).await.expect("sent");
        }
    }

    #[tokio::test]
    async fn a_failure_in_one_domain_does_not_end_the_search() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let server = socket.local_addr().expect("bound");
        tokio::spawn(serve(socket));
        let conf = Conf { servers: vec![server], ..Conf::parse("search broken other good") };
        assert_eq!(search(&conf, "n", RecordType::Txt).await, Ok(Records::Lists("a:1:r:d:7".to_owned())));
        let failure = format!("name server {server}: it answers ServerFailure");
        assert_eq!(search(&conf, "m", RecordType::Txt).await, Err(failure), "the name may be in the broken domain");
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..300), place: usize, byte: u8) {
            for kind in [RecordType::Txt, RecordType::Srv, RecordType::A, RecordType::Aaaa] {
                let _ = read(&bytes, 7, kind);
            }
            // A good answer with one wrong byte.
            bytes = reply(7, |_| {});
            let place = place % bytes.len();
            bytes[place] = byte;
            let _ = read(&bytes, 7, RecordType::Txt);
        }
    }
}
