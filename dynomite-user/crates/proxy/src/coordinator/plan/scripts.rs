//! The texts of clients' scripts in a cluster.
//! Owns: the texts, shared by all workers.
//!
//! - A datastore that was restarted has lost its scripts. Every new connection to it begins with them: otherwise this replica
//!   would refuse an EVALSHA that the others execute.
//! - A C Dynomite node cannot parse replies with nested arrays, so it gets the text of the script inside another one
//!   (`c_peer::envelop`), never only a digest.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::resp::{encode, replay, script_text};
use dynomite_protocol::{Keys, Kind, Request, Routing, ScriptUse};
use dynomite_ring::{ConsistencyLevel, Token, snitch};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::client_mut;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plan::route::Origin;
use crate::coordinator::run::request_of;

/// Digests that a worker has seen. Beyond this number it forgets them.
const SEEN_MAX: usize = 4096;

/// The error of Redis. Clients react to it with EVAL or SCRIPT LOAD.
const UNKNOWN: &[u8] = b"-NOSCRIPT No matching script. Please use EVAL.\r\n";

/// Returns true if the request may concern scripts, so its targets must be checked.
#[inline]
pub(crate) fn concerns(request: &Request<'_>) -> bool {
    matches!(request.command.keys, Keys::Counted { count: 2 }) || request.command.routing == Routing::AllNodes
}

/// Returns the form of a script in which the datastore refuses its writes.
pub(crate) fn without_writes(request: &Request<'_>) -> Vec<u8> {
    let (name, mut frame) = (format!("{}_RO", request.command.name.to_uppercase()), Vec::new());
    encode::array_head(request.args as usize, &mut frame);
    encode::bulk(name.as_bytes(), &mut frame);
    request.arguments().skip(1).for_each(|word| encode::bulk(word, &mut frame));
    frame
}

impl Coordinator {
    /// Returns the token that selects the targets of a request. A script that declares no keys may write any: where the nodes of all racks
    /// have all keys, it goes to all of them.
    pub(crate) fn routing_token(&self, request: &Request<'_>) -> Option<Token> {
        let is_for_all = || replay::is_script(request) && self.topology.has_single_node_racks();
        request.key.map(|key| self.token(key)).or_else(|| is_for_all().then_some(Token(0)))
    }

    /// Lets this node's datastore execute a script, and refuse its writes.
    pub(crate) fn on_keyless_script(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        self.remember_script(request);
        let frame = without_writes(request);
        if let Some(request) = request_of(&frame) {
            self.ask_datastore(client, &request, now, effects);
        }
    }

    /// Returns true for a client's script that cannot write, as far as its text shows.
    pub(crate) fn only_reads(&mut self, request: &Request<'_>) -> bool {
        match (request.command.script, request.argument(1)) {
            _ if request.command.kind == Kind::Read => false,
            (ScriptUse::Text, Some(text)) => script_text::only_reads(text),
            (ScriptUse::Digest, Some(digest)) => {
                let Ok(sha) = Sha::try_from(digest) else { return false };
                if let Some(only_reads) = self.digests_read.get(&sha) {
                    return *only_reads;
                }
                let Some(text) = self.control.requests.scripts().get(digest) else { return false };
                if self.digests_read.len() >= SEEN_MAX {
                    self.digests_read.clear();
                }
                *self.digests_read.entry(sha).or_insert(script_text::only_reads(&text))
            }
            _ => false,
        }
    }

    /// Returns the request as a read if it is a script that cannot write, and one reply is enough for the client. Then only one replica
    /// executes it. C nodes do not know the command as a read.
    pub(crate) fn as_read<'a>(
        &mut self,
        client: ClientId,
        request: &Request<'a>,
        effects: &impl Effects,
    ) -> Option<Request<'a>> {
        let token = self.token(request.key.filter(|_| replay::is_script(request))?);
        let levels = &client_mut(&mut self.clients, client)?.levels;
        if !levels.reads_all_at_dc_one() || levels.write != ConsistencyLevel::DcOne || !self.only_reads(request) {
            return None;
        }
        if snitch::near(&self.topology, token).any(|peer| self.is_c(peer, client.0, effects)) {
            return None;
        }
        let name = if request.command.script == ScriptUse::Text { "eval_ro" } else { "evalsha_ro" };
        Some(Request { command: find(name.as_bytes())?, ..*request })
    }

    pub(crate) fn remember_script(&mut self, request: &Request<'_>) {
        let is_mode = |word: &[u8]| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async");
        match (request.command.script, request.argument(1), request.argument(2)) {
            _ if request.command.kind == Kind::Read && !self.has_log() => {}
            (ScriptUse::Text, ..) if !request.has_valid_key_count() => {}
            (ScriptUse::Text, Some(text), _) | (ScriptUse::Load, _, Some(text)) => {
                self.control.requests.add_script(text, request.command.script == ScriptUse::Load);
            }
            // The datastore refuses any other form.
            (ScriptUse::Flush, _, mode) if request.args <= 3 && mode.is_none_or(is_mode) => {
                self.control.requests.forget_scripts();
                if self.has_log() {
                    self.lanes.send(None, |_| dynomite_log::call::Submission::ForgetScripts);
                }
            }
            _ => {}
        }
    }

    /// Converts an EVALSHA to an EVAL for a C node.
    pub(crate) fn on_digest(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        origin: Origin,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let text = request.argument(1).and_then(|sha| self.control.requests.scripts().get(sha));
        let (Some(text), Some(command)) = (text, find(b"eval")) else {
            self.stats.bump(Stat::peer_untranslatable);
            return self.answer(client, UNKNOWN, effects);
        };
        let mut frame = self.buffers.empty();
        encode::array_head(request.args as usize, &mut frame);
        encode::bulk(b"eval", &mut frame);
        encode::bulk(&text, &mut frame);
        request.arguments().skip(2).for_each(|argument| encode::bulk(argument, &mut frame));
        let eval = Request { frame: &frame, command, ..*request };
        let eval = Request { key: eval.keys().next(), ..eval };
        self.ask_replicas(client, &eval, origin, now, effects);
        self.buffers.keep(frame);
    }
}

#[cfg(test)]
mod tests {

    use dynomite_protocol::{Decoded, Limits, Reply};

    use super::*;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{ask, coordinator};
    use crate::coordinator::{Requester, testing};

    const CLIENT: ClientId = ClientId(0);

    /// Sends a line of a new client and returns the result.
    fn asked(coordinator: &mut Coordinator, c_nodes: &[u32], line: &str) -> String {
        // The previous client would keep its turn, because nothing answers its script.
        coordinator.disconnect(CLIENT);
        coordinator.connect(CLIENT, Requester::Client, Moment(0));
        ask(coordinator, c_nodes, line, |coordinator, request, recorder| {
            coordinator.on_request(CLIENT, request, Moment(0), recorder);
        })
    }

    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

    fn enveloped(keys: &str) -> String {
        let mut frame = Vec::new();
        let line = format!("eval 'return 1' 1 {keys}\r\n");
        let mut decoder = dynomite_protocol::resp::decode::Decoder::default();
        let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else { panic!() };
        dynomite_protocol::c_peer::envelop(&request, &mut frame);
        crate::coordinator::testing::text(&frame)
    }

    #[test]
    fn a_script_goes_to_c_nodes_in_an_envelope() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0 a/r3:0 b/x:0", RouteSettings::default());
        let said = asked(&mut coordinator, &[1, 3], "eval 'return 1' 1 k");
        let c = enveloped("k");
        assert_eq!(said, format!("eval return 1 1 k | 1:{c} | 2:eval return 1 1 k | 3>{c}"));
    }

    #[test]
    fn a_digest_is_sent_as_its_script_text() {
        let by_digest = format!("evalsha {} 1 k", SHA.to_uppercase());
        let none = "=-NOSCRIPT No matching script. Please use EVAL.";
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        assert_eq!(asked(&mut coordinator, &[1], &by_digest), none);
        assert_eq!(asked(&mut coordinator, &[], &by_digest), by_digest, "the others follow");
        let as_text = format!("eval return 1 1 k | 1:{}", enveloped("k"));
        for loads in ["script load 'return 1'", "eval 'return 1' 1 x"] {
            asked(&mut coordinator, &[1], "script flush");
            assert_eq!(asked(&mut coordinator, &[1], &by_digest), none);
            asked(&mut coordinator, &[1], loads);
            assert_eq!(asked(&mut coordinator, &[1], &by_digest), as_text);
        }
    }

    #[test]
    fn a_script_that_a_peer_loads_here_is_known_too() {
        let mut coordinator = coordinator("a/r1:0 a/r2:0", RouteSettings::default());
        let peer = ClientId(3);
        coordinator.connect(peer, Requester::Peer, Moment(0));
        ask(&mut coordinator, &[1], "script load 'return 1'", |coordinator, request, recorder| {
            coordinator.on_peer_request(peer, request, Origin::Execute, Moment(0), recorder);
        });
        let said = asked(&mut coordinator, &[1], &format!("evalsha {SHA} 1 k"));
        assert_eq!(said, format!("eval return 1 1 k | 1:{}", enveloped("k")));
    }

    #[test]
    fn an_enveloped_reply_is_unwrapped() {
        // `bar` is stored on node 1 only.
        let mut coordinator = coordinator("a/r1:4294967295 a/r1:2147483648", RouteSettings::default());
        let mut client_output = |reply: &str| {
            let recorder = testing::Recorder { c_nodes: vec![1], ..testing::Recorder::default() };
            let line = "eval 'return 1' 1 bar";
            let recorder = testing::ask_in(&mut coordinator, recorder, line, |coordinator, request, recorder| {
                coordinator.connect(CLIENT, Requester::Client, Moment(0));
                coordinator.on_request(CLIENT, request, Moment(0), recorder);
                recorder.said.clear();
                let reply = Reply { frame: reply.as_bytes(), is_error: reply.starts_with('-') };
                coordinator.on_reply(recorder.legs[0], reply, Moment(0), recorder);
            });
            recorder.said.join(" | ")
        };
        assert_eq!(client_output("*1\r\n$4\r\n*0\r\n\r\n"), "=");
        assert_eq!(client_output(":1\r\n"), "=:1");
        assert_eq!(client_output("-ERR x\r\n"), "=-ERR x");
        assert_eq!(client_output("$4\r\n*0\r\n\r\n"), "=$4\r\n*0");
    }
}
