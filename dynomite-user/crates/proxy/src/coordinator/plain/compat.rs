//! Adapts requests for C Dynomite nodes: unchanged, translated, or not at all.
//! Owns: the check, before anything is sent, whether all owners support the request. `protocol::c_peer` knows what they
//! support.

use std::fmt::Write;

use dynomite_base::Stat;
use dynomite_protocol::c_peer::{self, Translation};
use dynomite_protocol::{Decoded, Decoder, Kind, Limits, Protocol, Request};
use dynomite_ring::PeerId;

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{Dialect, Effects, SendError};
use crate::coordinator::plan::route::{self, Need, Plan, TargetRole};

/// The form of a frame for C nodes. Computed when the first C node is asked, because most clusters have none.
#[derive(Debug, Default)]
pub(crate) enum FrameForC {
    #[default]
    Unknown,
    Verbatim,
    Translated(Vec<u8>),
    /// Its reply must be unwrapped.
    Enveloped(Vec<u8>),
    Unsupported,
}

impl FrameForC {
    fn of(request: &Request<'_>) -> FrameForC {
        match c_peer::translation(request) {
            Translation::Verbatim => FrameForC::Verbatim,
            Translation::ViaEval => {
                let mut frame = Vec::new();
                c_peer::wrap(request, &mut frame);
                FrameForC::Translated(frame)
            }
            Translation::Enveloped => {
                let mut frame = Vec::new();
                c_peer::envelop(request, &mut frame);
                FrameForC::Enveloped(frame)
            }
            Translation::Unsupported => FrameForC::Unsupported,
        }
    }

    /// Returns the form for a C node of a frame that was made for our nodes.
    pub fn frame<'a>(&'a mut self, frame: &'a [u8], protocol: Protocol) -> Result<&'a [u8], SendError> {
        if let FrameForC::Unknown = self {
            let limits = Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, line_bytes_max: usize::MAX };
            *self = match Decoder::new(protocol).decode(frame, &limits) {
                Decoded::Request { request, .. } => FrameForC::of(&request),
                _ => FrameForC::Unsupported,
            };
        }
        match self {
            FrameForC::Verbatim => Ok(frame),
            FrameForC::Translated(other) | FrameForC::Enveloped(other) => Ok(other),
            FrameForC::Unknown | FrameForC::Unsupported => Err(SendError::Down),
        }
    }

    /// Returns true if replies to the frame must be unwrapped.
    pub(crate) fn is_enveloped(&self) -> bool {
        matches!(self, FrameForC::Enveloped(_))
    }
}

impl Coordinator {
    pub(crate) fn is_c(&self, peer: PeerId, lane: u32, effects: &impl Effects) -> bool {
        peer != PeerId::SELF && effects.dialect(peer, lane) == Dialect::CDynomite
    }

    /// Removes targets that cannot execute the request, if one reply is enough. Returns an error text if the request
    /// cannot be sent at all.
    pub(crate) fn adapt(
        &self,
        request: &Request<'_>,
        plan: &mut Plan,
        lane: u32,
        effects: &impl Effects,
    ) -> Result<(), String> {
        let is_c = |target: &route::Target| self.is_c(target.peer, lane, effects);
        if !plan.targets.iter().any(is_c) || c_peer::translation(request) != Translation::Unsupported {
            return Ok(());
        }
        let culprit = plan.targets.iter().copied().find(is_c);
        if request.command.kind == Kind::Read && plan.need == Need::One {
            plan.targets.retain(|target| !is_c(target));
            if let Some(first) = plan.targets.first_mut() {
                first.role = TargetRole::Vote;
                return Ok(());
            }
        } else {
            // A standby for a copy is not needed, but one for a quorum may be.
            let is_failover = |target: &route::Target| target.role == TargetRole::Standby && target.datacenter != 0;
            plan.targets.retain(|target| !is_failover(target) || !is_c(target));
            if !plan.targets.iter().any(is_c) {
                return Ok(());
            }
        }
        Err(self.not_sent(request, culprit.map(|target| target.peer)))
    }

    /// Returns the error for a request that was not sent because of a C node.
    pub(crate) fn not_sent(&self, request: &Request<'_>, culprit: Option<PeerId>) -> String {
        self.stats.bump(Stat::peer_untranslatable);
        self.stats.bump(Stat::client_refused_commands);
        let mut text = format!("Dynomite: '{}' was not sent: ", request.command.name);
        if let Some(node) = culprit.and_then(|peer| self.topology.node(peer)) {
            let _ = write!(text, "{}:{} in rack {} of {}", node.host, node.port, node.rack, node.datacenter);
        }
        text.push_str(" runs C Dynomite, which has no such command, or not with these arguments");
        text.retain(|letter| !letter.is_control());
        text
    }
}

#[cfg(test)]
mod tests {
    use dynomite_base::Moment;

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::effects::ClientId;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{ask, coordinator};

    fn check(c_nodes: &[u32], level: &str, line: &str, expected: &str) {
        let mut coordinator = coordinator("a/r1:0 a/r2:0 a/r3:0 b/x:0 b/y:0", RouteSettings::default());
        let level = level.parse().unwrap();
        coordinator.control.switches.set_read_consistency(level);
        coordinator.control.switches.set_write_consistency(level);
        let client = ClientId(0);
        coordinator.connect(client, Requester::Client, Moment(0));
        let said = ask(&mut coordinator, c_nodes, line, |coordinator, request, recorder| {
            coordinator.on_request(client, request, Moment(0), recorder);
        });
        assert_eq!(said, expected, "{line}");
        let refused = expected.starts_with('=');
        assert_eq!(coordinator.stats.get(Stat::peer_untranslatable), u64::from(refused), "{line}");
    }

    #[test]
    fn commands_that_c_nodes_know_are_sent_unchanged() {
        check(&[1, 3], "dc_one", "set k v", "set k v | 1:set k v | 2:set k v | 3>set k v");
        check(&[1, 2], "dc_quorum", "hget h f", "hget h f | 1:hget h f");
    }

    #[test]
    fn commands_that_c_nodes_lack_are_translated() {
        let script = "eval return redis.pcall(unpack(ARGV)) 1 h hset h a 1 b 2";
        check(
            &[1, 3],
            "dc_one",
            "hset h a 1 b 2",
            &format!("hset h a 1 b 2 | 1:{script} | 2:hset h a 1 b 2 | 3>{script}"),
        );
    }

    #[test]
    fn untranslatable_commands_are_sent_to_no_replica() {
        let why = "was not sent: 127.0.0.2:8101 in rack r2 of a runs C Dynomite, which has no such command, or not with these arguments";
        check(&[1], "dc_one", "lpop l 2", &format!("=-ERR Dynomite: 'lpop' {why}"));
        check(&[1, 3], "dc_quorum", "zpopmin z", &format!("=-ERR Dynomite: 'zpopmin' {why}"));
        check(&[1], "dc_quorum", "lpos l x", &format!("=-ERR Dynomite: 'lpos' {why}"));
        check(
            &[2],
            "dc_quorum",
            "lpos l x",
            "=-ERR Dynomite: 'lpos' was not sent: 127.0.0.3:8101 in rack r3 of a runs C Dynomite, which has no such command, or not with these arguments",
        );
        // The only C node is a standby.
        check(&[4], "dc_one", "xdel l 1", "xdel l 1 | 1:xdel l 1 | 2:xdel l 1 | 3>xdel l 1");
    }

    #[test]
    fn a_single_reply_is_requested_from_an_available_replica() {
        check(&[1, 2], "dc_one", "lpos l x", "lpos l x");
        let mut coordinator = coordinator("a/r1:4294967295 a/r1:2147483648 a/r2:0 a/r3:0", RouteSettings::default());
        coordinator.connect(ClientId(0), Requester::Client, Moment(0));
        // `bar` belongs to node 1 in our rack.
        let mut check = |c_nodes: &[u32], expected: &str| {
            let said = ask(&mut coordinator, c_nodes, "lpos bar x", |coordinator, request, recorder| {
                coordinator.on_request(ClientId(0), request, Moment(0), recorder);
            });
            assert_eq!(said, expected);
        };
        check(&[], "1:lpos bar x");
        check(&[1], "2:lpos bar x");
        check(&[1, 2], "3:lpos bar x");
    }

    #[test]
    fn a_split_request_is_refused_before_any_part_is_sent() {
        let mut coordinator = coordinator("a/r1:4294967295 a/r1:2147483648", RouteSettings::default());
        coordinator.connect(ClientId(0), Requester::Client, Moment(0));
        let many = "k ".repeat(7000);
        let said = ask(&mut coordinator, &[1], &format!("unlink foo bar {many}"), |coordinator, request, recorder| {
            coordinator.on_request(ClientId(0), request, Moment(0), recorder);
        });
        assert!(said.starts_with("=-ERR Dynomite: 'unlink' was not sent: 127.0.0.2:8101"), "{said}");
        let said = ask(&mut coordinator, &[1], "unlink foo bar", |coordinator, request, recorder| {
            coordinator.on_request(ClientId(0), request, Moment(0), recorder);
        });
        assert_eq!(said, "unlink foo | 1:eval return redis.pcall(unpack(ARGV)) 1 bar unlink bar");
    }
}
