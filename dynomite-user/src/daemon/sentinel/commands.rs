//! The requests and the events of one client of the sentinel port, in the forms of Redis Sentinel.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;

use dynomite_base::{HostPort, Stat, epoch_micros};
use dynomite_protocol::Request;
use dynomite_protocol::resp::acl::log::AclDenial;
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::resp::script_digest::sha;
use dynomite_protocol::resp::session::{NodeFacts, REDIS_VERSION, Session, SessionRefusal, SessionResult};
use dynomite_protocol::resp::{acl, glob};
use dynomite_state::sentinels::{DOWN_AFTER, Profile, Standing};

use super::view::{Name, View};
use crate::daemon::cluster::Cluster;

const SWITCH: &[u8] = b"+switch-master";
/// Precedes each switch, because node-redis does not listen for `SWITCH`.
const DOWN: &[u8] = b"+sdown";
/// Sentinel has about 40 channels.
const SUBSCRIPTIONS_MAX: usize = 64;

const HELP: [&str; 7] = [
    "SENTINEL <subcommand> [<name>]. Subcommands are:",
    "GET-MASTER-ADDR-BY-NAME <name>, MASTER <name>, MASTERS",
    "    Show the node that the clients of a name should use.",
    "SENTINELS <name>, REPLICAS <name>",
    "    Show the other sentinels of the datacenter. A master has no replicas.",
    "CKQUORUM <name>, MYID",
    "    Show whether a node is ready, and the id of this one.",
];

pub struct Client<'a> {
    cluster: &'a Cluster,
    address: String,
    has_tls: bool,
    session: Session,
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    pub is_closing: bool,
}

fn id_of(node: &Profile) -> String {
    String::from_utf8_lossy(&sha(node.peer.to_string().as_bytes())).into_owned()
}

impl<'a> Client<'a> {
    pub fn new(cluster: &'a Cluster, address: SocketAddr, has_tls: bool) -> Client<'a> {
        let session = Session::new(cluster.control.clients.next_client_id(), &cluster.control.accounts.users());
        let (channels, patterns) = Default::default();
        Client { cluster, address: address.to_string(), has_tls, session, channels, patterns, is_closing: false }
    }

    pub fn is_authenticated(&self) -> bool {
        self.session.is_authenticated()
    }

    fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn address_of<'p>(&self, node: &'p Profile) -> &'p HostPort {
        if self.has_tls { &node.tls_clients } else { &node.clients }
    }

    pub fn answer(&mut self, request: &Request<'_>, view: &View, out: &mut Vec<u8>) {
        match self.session.refusal(request) {
            Some(SessionRefusal::NotAuthenticated) => Session::no_auth(out),
            Some(SessionRefusal::Denied(denied)) => {
                self.cluster.stats.bump(Stat::client_denied);
                acl::answer::denied(&denied, out);
            }
            Some(SessionRefusal::Revoked) => self.is_closing = true,
            None => self.execute(request, view, out),
        }
    }

    fn execute(&mut self, request: &Request<'_>, view: &View, out: &mut Vec<u8>) {
        match request.command.name {
            "ping" if self.subscriptions() > 0 && self.session.version() == Version::Resp2 => {
                encode::command(&[b"pong", request.argument(1).unwrap_or_default()], out);
            }
            "ping" | "hello" | "auth" | "quit" | "client id" | "client getname" | "client setname"
            | "client setinfo" => {
                self.on_session_command(request, out);
            }
            // Libraries send the same settings as to a master. This port has no keys to which they would apply.
            "client tracking" | "client no-evict" | "client no-touch" => encode::status("OK", out),
            "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe" => self.change_subscriptions(request, out),
            "info" => self.session.write_text(self.info(view).as_bytes(), out),
            "role" => {
                encode::array_head(2, out);
                encode::bulk(b"sentinel", out);
                encode::command(&view.names.iter().map(|name| &name.text).collect::<Vec<_>>(), out);
            }
            name => match name.strip_prefix("sentinel ") {
                Some(subcommand) => self.on_sentinel_command(subcommand, request.argument(2), view, out),
                None => {
                    let clients = self.address_of(&view.own);
                    encode::error(
                        &format!(
                            "ERR unknown command '{name}'. Dynomite: this is the sentinel port; send it to {clients}"
                        ),
                        out,
                    );
                }
            },
        }
    }

    fn on_session_command(&mut self, request: &Request<'_>, out: &mut Vec<u8>) {
        let (accounts, stats, now) = (&self.cluster.control.accounts, &self.cluster.stats, self.cluster.clock.now());
        let has_password = Session::has_password(request);
        if has_password && !accounts.failed_logins().may_try(&self.address, now) {
            stats.bump(Stat::client_logins_refused);
            return encode::error(
                "ERR Dynomite: too many wrong passwords from this address, try again in a minute",
                out,
            );
        }
        let facts = NodeFacts {
            has_client: &|_| false,
            users: &accounts.users(),
            epoch_micros: epoch_micros(),
            mode: "sentinel",
        };
        match self.session.answer(request, &facts, out) {
            SessionResult::WrongPassword => {
                stats.bump(Stat::client_wrong_passwords);
                accounts.failed_logins().failed(&self.address, now);
                let client = format!("id={} addr={}", self.session.id(), self.address);
                accounts.refusals().note(AclDenial::of_login(request), client.into_bytes(), facts.epoch_micros);
            }
            SessionResult::Close => self.is_closing = true,
            _ if has_password && self.is_authenticated() => accounts.failed_logins().succeeded(&self.address),
            _ => {}
        }
    }

    fn on_sentinel_command(&self, subcommand: &str, name: Option<&[u8]>, view: &View, out: &mut Vec<u8>) {
        match (subcommand, name.and_then(|name| view.name(name))) {
            ("help", _) => {
                encode::array_head(HELP.len(), out);
                for line in HELP {
                    encode::status(line, out);
                }
            }
            ("myid", _) => encode::bulk(id_of(&view.own).as_bytes(), out),
            ("masters", _) => {
                encode::array_head(view.names.len(), out);
                for name in &view.names {
                    self.describe_master(name, view, out);
                }
            }
            ("get-master-addr-by-name", None) if self.session.version() == Version::Resp2 => out.extend(b"*-1\r\n"),
            ("get-master-addr-by-name", None) => encode::null(Version::Resp3, out),
            (_, None) => encode::error("ERR No such master with that name", out),
            ("get-master-addr-by-name", Some(name)) => {
                let HostPort { host, port } = self.address_of(view.master(name));
                encode::command(&[host, &port.to_string()], out);
            }
            ("master", Some(name)) => self.describe_master(name, view, out),
            ("ckquorum", _) => match view.nodes.first() {
                Some((Standing::Ready, _)) => encode::status("OK A node is ready", out),
                _ => encode::error("NOQUORUM No node is ready", out),
            },
            ("sentinels", _) => {
                encode::array_head(view.others().count(), out);
                for (standing, node) in view.others() {
                    let is_up = matches!(standing, Standing::Ready | Standing::NotReady);
                    let flags = if is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
                    self.describe(&id_of(node), &node.sentinel, node, &[("flags", flags)], out);
                }
            }
            // The ROLE of every node is master, and some clients reject a listed replica with that role again and again.
            _ => encode::array_head(0, out),
        }
    }

    fn describe_master(&self, name: &Name, view: &View, out: &mut Vec<u8>) {
        let node = view.master(name);
        let fields = [
            ("flags", "master"),
            ("down-after-milliseconds", &DOWN_AFTER.as_millis().to_string()),
            ("role-reported", "master"),
            ("config-epoch", "0"),
            ("num-slaves", "0"),
            ("num-other-sentinels", &view.others().count().to_string()),
            ("quorum", "1"),
        ];
        self.describe(&name.text, self.address_of(node), node, &fields, out);
    }

    /// Some clients read the first five fields by their positions.
    fn describe(&self, name: &str, address: &HostPort, node: &Profile, rest: &[(&str, &str)], out: &mut Vec<u8>) {
        let first =
            [("name", name), ("ip", &address.host), ("port", &address.port.to_string()), ("runid", &id_of(node))];
        encode::map_head(first.len() + rest.len(), self.session.version(), out);
        for (field, value) in first.iter().chain(rest) {
            encode::bulk(field.as_bytes(), out);
            encode::bulk(value.as_bytes(), out);
        }
    }

    fn info(&self, view: &View) -> String {
        let mut text = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:{}\r\n",
            id_of(&view.own),
            view.own.sentinel.port,
            view.names.len(),
        );
        for (at, name) in view.names.iter().enumerate() {
            let (address, count) = (self.address_of(view.master(name)), view.nodes.len());
            let _ = write!(
                text,
                "master{at}:name={},status=ok,address={address},slaves=0,sentinels={count}\r\n",
                name.text
            );
        }
        text
    }

    fn change_subscriptions(&mut self, request: &Request<'_>, out: &mut Vec<u8>) {
        let (command, version) = (request.command.name, self.session.version());
        let is_added = !command.ends_with("unsubscribe");
        let (own, others) = match command.starts_with('p') {
            true => (&mut self.patterns, self.channels.len()),
            false => (&mut self.channels, self.patterns.len()),
        };
        let mut names: Vec<Vec<u8>> = request.arguments().skip(1).map(<[u8]>::to_vec).collect();
        if is_added && others + own.len() + names.iter().filter(|name| !own.contains(*name)).count() > SUBSCRIPTIONS_MAX
        {
            self.cluster.stats.bump(Stat::client_refused_commands);
            return encode::error(
                &format!("ERR Dynomite: the sentinel port allows {SUBSCRIPTIONS_MAX} subscriptions"),
                out,
            );
        }
        if names.is_empty() {
            names.extend(own.iter().cloned());
        }
        let mut confirm = |name: Option<&[u8]>, count: usize| {
            encode::push_head(3, version, out);
            encode::bulk(command.as_bytes(), out);
            match name {
                Some(name) => encode::bulk(name, out),
                None => encode::null(version, out),
            }
            encode::integer(count as i64, out);
        };
        if names.is_empty() {
            confirm(None, others);
        }
        for name in names {
            if is_added {
                own.insert(name.clone());
            } else {
                own.remove(&name);
            }
            confirm(Some(&name), others + own.len());
        }
    }

    /// Writes the events for a change of the view.
    pub fn announce(&mut self, before: &View, view: &View, out: &mut Vec<u8>) {
        self.is_closing |= self.session.user().is_revoked();
        if self.is_closing || self.subscriptions() == 0 {
            return;
        }
        let mut push = |words: &[&[u8]]| {
            encode::push_head(words.len(), self.session.version(), out);
            for word in words {
                encode::bulk(word, out);
            }
        };
        for (name, old, new) in view.switches(before) {
            let (old, new) = (self.address_of(old), self.address_of(new));
            let down = format!("master {} {} {}", name.text, old.host, old.port);
            let switch = format!("{} {} {} {} {}", name.text, old.host, old.port, new.host, new.port);
            for (channel, text) in [(DOWN, down), (SWITCH, switch)] {
                if self.channels.contains(channel) {
                    push(&[b"message", channel, text.as_bytes()]);
                }
                for pattern in self.patterns.iter().filter(|pattern| glob::matches(pattern, channel)) {
                    push(&[b"pmessage", pattern, channel, text.as_bytes()]);
                }
            }
        }
    }
}
