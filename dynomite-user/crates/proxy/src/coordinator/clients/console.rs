//! Redis' own commands about the node itself: INFO, SLOWLOG, LATENCY HISTOGRAM, CONFIG GET and CONFIG SET of `dynomite.*`, CLIENT PAUSE.
//! Owns: which of these requests are the node's, and which clients may change something.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::Request;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::resp::{commands, encode, glob, info};
use dynomite_state::console::{ConsoleSlot, PREFIX, selected};

use crate::coordinator::clients::client_mut;
use crate::coordinator::clients::operator_commands::is_of_this_machine;
use crate::coordinator::clients::request_info::LatencyClass;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::run::ReplyTransform;
use crate::coordinator::{Coordinator, Requester};

const SYNTAX: &str = "ERR syntax error";

fn is_own(name: &[u8]) -> bool {
    name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX.as_bytes()))
}

/// As Redis shows them: number, second, microseconds, words, client, and its name. Values are not kept.
fn slow_requests(console: &ConsoleSlot, request: &Request<'_>, reply: &mut Vec<u8>) {
    const COUNT: i64 = 10;
    let most = match request.argument(2).map(canonical) {
        None => COUNT,
        Some(Some(most)) if most >= -1 => most,
        Some(_) => return encode::error("ERR count should be greater than or equal to -1", reply),
    };
    let entries = console.slow_requests(usize::try_from(most).unwrap_or(usize::MAX));
    encode::array_head(entries.len(), reply);
    for entry in entries {
        encode::array_head(6, reply);
        [entry.at, entry.at / 1_000_000, entry.micros].iter().for_each(|number| encode::integer(*number as i64, reply));
        let words = [entry.command.as_bytes(), &entry.key];
        let words = if entry.key.is_empty() { &words[..1] } else { &words[..] };
        encode::array_head(words.len(), reply);
        words.iter().for_each(|word| encode::bulk(word, reply));
        encode::bulk(entry.client.as_bytes(), reply);
        encode::bulk(b"", reply);
    }
}

/// The node measures classes of commands: read, write, blocking. The name of a command selects its class.
fn latencies(console: &ConsoleSlot, request: &Request<'_>, version: Version, reply: &mut Vec<u8>) {
    let is_asked = |class: &str| {
        let selects = |name: &[u8]| {
            name.eq_ignore_ascii_case(class.as_bytes())
                || commands::find(name).is_some_and(|command| LatencyClass::of(command).name() == class)
        };
        request.args == 2 || request.arguments().skip(2).any(selects)
    };
    let calls = |counts: &[(u64, u64)]| counts.last().map_or(0, |(_, calls)| *calls);
    let mut classes = console.latencies();
    classes.retain(|(class, counts)| is_asked(class) && calls(counts) > 0);
    encode::map_head(classes.len(), version, reply);
    for (class, counts) in classes {
        encode::bulk(class.as_bytes(), reply);
        encode::map_head(2, version, reply);
        encode::bulk(b"calls", reply);
        encode::integer(calls(&counts) as i64, reply);
        encode::bulk(b"histogram_usec", reply);
        encode::map_head(counts.len(), version, reply);
        for (limit, count) in counts {
            encode::integer(i64::try_from(limit).unwrap_or(i64::MAX), reply);
            encode::integer(count as i64, reply);
        }
    }
}

impl Coordinator {
    /// Answers a request that is about this node and not about its datastore. Returns false for all others.
    pub(crate) fn answers_itself(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> bool {
        let sections = || request.arguments().skip(1);
        let is_node = |section: &[u8]| section.eq_ignore_ascii_case(b"dynomite");
        match request.command.name {
            "info" if request.args > 1 && sections().all(is_node) => {
                let mut text = Vec::new();
                info::section("Dynomite", &self.control.console.info().node, &mut text);
                let mut reply = self.buffers.empty();
                if let Some(state) = client_mut(&mut self.clients, client) {
                    state.session.write_text(&text, &mut reply);
                }
                self.answer(client, &reply, effects);
                self.buffers.keep(reply);
                true
            }
            "config get" if request.arguments().skip(2).all(is_own) => {
                let patterns: Vec<Vec<u8>> = request.arguments().skip(2).map(<[u8]>::to_ascii_lowercase).collect();
                let is_selected = |name: &str| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes()));
                let settings = self.control.switches.settings();
                let found: Vec<_> = selected(&settings, is_selected).collect();
                let mut reply = self.buffers.empty();
                let version = client_mut(&mut self.clients, client).map(|state| state.session.version());
                encode::map_head(found.len(), version.unwrap_or_default(), &mut reply);
                for (name, value) in found {
                    encode::bulk(name.as_bytes(), &mut reply);
                    encode::bulk(value.as_bytes(), &mut reply);
                }
                self.answer(client, &reply, effects);
                self.buffers.keep(reply);
                true
            }
            "slowlog get" | "slowlog len" | "latency histogram" => {
                let version = client_mut(&mut self.clients, client).map(|state| state.session.version());
                let mut reply = self.buffers.empty();
                match request.command.name {
                    "slowlog get" => slow_requests(&self.control.console, request, &mut reply),
                    "slowlog len" => {
                        encode::integer(self.control.console.slow_requests(usize::MAX).len() as i64, &mut reply);
                    }
                    _ => latencies(&self.control.console, request, version.unwrap_or_default(), &mut reply),
                }
                self.answer(client, &reply, effects);
                self.buffers.keep(reply);
                true
            }
            _ => false,
        }
    }

    /// Returns how the datastore's INFO is completed for this client.
    pub(crate) fn info_transform(&mut self, client: ClientId, request: &Request<'_>) -> Option<ReplyTransform> {
        let state = client_mut(&mut self.clients, client)?;
        let is_client = state.requester == Requester::Client && request.command.name == "info";
        is_client.then(|| ReplyTransform::Info {
            is_cluster: self.settings.partitioner.hash == dynomite_ring::HashKind::RedisCluster,
            with_node: info::wants_node(request.arguments().skip(1)),
        })
    }

    /// Without users all clients have the same rights. Then it takes a login on this machine.
    pub(super) fn is_operator(&self, client: ClientId, effects: &impl Effects) -> bool {
        !self.control.accounts.users().is_open() || is_of_this_machine(client, effects)
    }

    /// Answers CONFIG SET, SLOWLOG RESET, CLIENT PAUSE and CLIENT UNPAUSE, which are for operators.
    pub(crate) fn on_console_command(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let mut reply = self.buffers.empty();
        let may = self.is_operator(client, effects);
        let done = match request.command.name {
            _ if !may => {
                Err("ERR Dynomite: this is for clients of the node's machine, or for users with a password".to_owned())
            }
            "config set" => self.set_options(request),
            "slowlog reset" => {
                self.control.console.clear_slow_requests();
                Ok(())
            }
            "client pause" => self.pause_clients(request, now),
            _ => {
                self.control.clients.unpause_clients();
                Ok(())
            }
        };
        match done {
            Ok(()) => encode::status("OK", &mut reply),
            Err(why) => encode::error(&why, &mut reply),
        }
        self.answer(client, &reply, effects);
        self.buffers.keep(reply);
    }

    fn set_options(&self, request: &Request<'_>) -> Result<(), String> {
        let (mut words, mut options) = (request.arguments().skip(2), Vec::<(String, String)>::new());
        while let Some(name) = words.next() {
            let value = words.next().ok_or(SYNTAX)?;
            if !is_own(name) {
                return Err(format!(
                    "ERR Dynomite: options of the datastore are set there; those of the node begin with {PREFIX}"
                ));
            }
            let name = String::from_utf8_lossy(&name[PREFIX.len()..]).to_ascii_lowercase();
            if options.iter().any(|(known, _)| *known == name) {
                return Err(format!("ERR Dynomite: {name} is given twice"));
            }
            options.push((name, String::from_utf8_lossy(value).into_owned()));
        }
        let set = self.control.console.set(&options);
        set.map_err(|why| format!("ERR Dynomite: {}", why.replace(['\r', '\n'], " ")))
    }

    fn pause_clients(&self, request: &Request<'_>, now: Moment) -> Result<(), String> {
        let millis = request.argument(2).and_then(canonical).and_then(|millis| u64::try_from(millis).ok());
        let millis = millis.ok_or("ERR timeout is not an integer or out of range")?;
        let is_for_all = match request.argument(3) {
            None => true,
            Some(mode) if mode.eq_ignore_ascii_case(b"all") => true,
            Some(mode) if mode.eq_ignore_ascii_case(b"write") => false,
            Some(_) => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".to_owned()),
        };
        self.control.clients.pause_clients(now + Duration::from_millis(millis), is_for_all);
        Ok(())
    }
}
