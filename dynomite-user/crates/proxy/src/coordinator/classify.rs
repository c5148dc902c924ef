//! Decides which way an admitted request takes. The decision changes nothing; `Coordinator::on_request` acts on it.

use dynomite_protocol::resp::element_cursor::ElementCursor;
use dynomite_protocol::resp::replay;
use dynomite_protocol::{Fault, Keys, Kind, Request, Routing, ScriptUse, split};
use dynomite_ring::{ConsistencyLevel, HashKind, PeerId, Reach, Token, common_prefix, snitch, together};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::ClientState;
use crate::coordinator::effects::{ClientId, Effects};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// This node answers without a datastore.
    Node,
    Operator,
    /// The command is never served, for this reason.
    Refused(&'static str),
    /// This node's datastore answers alone.
    Datastore,
    EveryNode,
    /// A read visits every owner of this rack.
    OwnerScan,
    /// A step of HSCAN, SSCAN or ZSCAN goes to the replica that its cursor names.
    ElementScan(ElementCursor),
    /// A write goes to every owner of every rack.
    Flush,
    /// A client of Redis Cluster gets this error, which names the owner.
    Redirect(String),
    /// A plain read goes to the only replica of the key with this token.
    OnlyReplica(Token, PeerId),
    /// Every replica in this datacenter is being bootstrapped.
    Unavailable,
    /// The keys have different owners. The list has the group of each key.
    Split(SmallVec<u32, 16>),
    /// The keys have different owners, and the command cannot be split. The client gets this error.
    Unsplittable(String),
    /// A script declares no keys although racks have several nodes, so the owners of the keys that it writes are unknown.
    KeylessScript,
    /// The replicas of the keys execute the request.
    Replicas,
    /// The log's writer executes the request.
    Logged,
    /// The message is published when the writer has answered the other requests of its client.
    DeferredMessage,
    /// The request could overtake earlier ones of its client, so it waits for their replies.
    AfterReplies,
}

impl Coordinator {
    /// `peers` is only asked for the state of other nodes.
    #[inline]
    pub(super) fn classify(
        &self,
        client: ClientId,
        state: &ClientState,
        request: &Request<'_>,
        peers: &impl Effects,
    ) -> Route {
        if self.has_log()
            && let Some(route) = self.classify_logged(state, request)
        {
            let may_move = self.settings.redirects && request.key.is_some() && route == Route::Logged;
            return may_move.then(|| self.moved(client, request, peers)).flatten().map_or(route, Route::Redirect);
        }
        match request.command.routing {
            Routing::Node => Route::Node,
            Routing::Operator => Route::Operator,
            Routing::Refused(why) => Route::Refused(why),
            Routing::Stateful(_) => unreachable!("on_stateful takes or answers every such command"),
            Routing::Local => Route::Datastore,
            _ if self.topology.is_alone() => Route::Datastore,
            Routing::EveryOwner if self.shows_own_keys(request) && !self.reads_by_leader(state) => Route::Datastore,
            Routing::EveryOwner if request.command.kind == Kind::Read => Route::OwnerScan,
            Routing::EveryOwner => Route::Flush,
            Routing::EveryNode => Route::EveryNode,
            Routing::Normal | Routing::OwnRack | Routing::AllNodes => {
                self.classify_by_keys(client, state, request, peers)
            }
        }
    }

    /// The first rule that applies decides.
    #[inline]
    fn classify_by_keys(
        &self,
        client: ClientId,
        state: &ClientState,
        request: &Request<'_>,
        peers: &impl Effects,
    ) -> Route {
        if self.settings.redirects
            && let Some(moved) = self.moved(client, request, peers)
        {
            Route::Redirect(moved)
        } else if let Some((token, owner)) = self.only_replica(request)
            && state.watched_token().is_none()
            && !self.is_c(owner, client.0, peers)
        {
            Route::OnlyReplica(token, owner)
        } else if self.awaits_fill(request, peers) {
            Route::Unavailable
        } else if request.has_many_keys()
            && let Some(groups) = self.owner_groups(request, state.levels.of(request))
        {
            if split::is_splittable(request.command) {
                Route::Split(groups)
            } else {
                Route::Unsplittable(self.unsplittable(request))
            }
        } else if request.key.is_none() && replay::is_script(request) && !self.topology.has_single_node_racks() {
            Route::KeylessScript
        } else if let Some(cursor) = ElementCursor::read(request) {
            Route::ElementScan(cursor)
        } else {
            Route::Replicas
        }
    }

    #[inline]
    fn only_replica(&self, request: &Request<'_>) -> Option<(Token, PeerId)> {
        let command = request.command;
        let is_plain =
            matches!((command.kind, command.routing, command.keys), (Kind::Read, Routing::Normal, Keys::At(_)));
        let token = self.token(request.key.filter(|_| is_plain && self.topology.has_one_copy())?);
        Some((token, snitch::near(&self.topology, token).next()?))
    }

    /// Returns the group of each key, unless all keys have the same owners.
    fn owner_groups(&self, request: &Request<'_>, level: ConsistencyLevel) -> Option<SmallVec<u32, 16>> {
        let stays_here = request.command.kind == Kind::Read
            && level != ConsistencyLevel::DcEachSafeQuorum
            && !self.settings.route.remote_reads;
        let reach = if stays_here { Reach::Near } else { Reach::All };
        let (groups, count) = together(&self.topology, request.keys().map(|key| self.token(key)), reach);
        (count > 1).then_some(groups)
    }

    /// Returns the error for a request whose keys have different owners.
    pub(crate) fn unsplittable(&self, request: &Request<'_>) -> String {
        let advice = self.advice_for(request.keys());
        match request.command.script {
            ScriptUse::Text | ScriptUse::Digest => format!("{}; {advice}", Fault::KeysSpanNodes.text()),
            _ => format!("Dynomite: Keys of '{}' belong to different nodes; {advice}", request.command.full_name()),
        }
    }

    /// Returns the part of an error that says what would keep these keys together.
    pub(crate) fn advice_for<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> String {
        const TAG: &str = "a hash_tag keeps them together";
        let first = keys.next().unwrap_or_default();
        match keys.map(|key| common_prefix(first, key)).min_by_key(String::len).unwrap_or_default() {
            _ if self.settings.partitioner.hash == HashKind::RedisCluster => TAG.to_owned(),
            prefix if prefix.is_empty() => {
                format!("{TAG}, and so does a common prefix in the hash_prefixes of a new cluster")
            }
            prefix => format!("{TAG}, and so does hash_prefixes: ['{prefix}'] in a new cluster"),
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_base::Moment;

    use super::*;
    use crate::coordinator::Requester;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Recorder, ask_in, coordinator};

    #[test]
    fn the_command_and_the_ring_decide_the_route() {
        let (alone, racks, shards) = ("a/r:0", "a/r1:0 a/r2:0", "a/r:0 a/r:2147483648");
        let many = "a b c d e f g h";
        for (ring, line, expected) in [
            (alone, "get k", "Datastore"),
            (alone, "flushall", "Datastore"),
            (racks, "ping", "Node"),
            (racks, "info", "Datastore"),
            (racks, "get k", "Replicas"),
            (racks, &format!("mget {many}"), "Replicas"),
            (racks, "eval x 0", "Replicas"),
            (racks, "dbsize", "OwnerScan"),
            (racks, "flushall", "Flush"),
            (racks, "pubsub numpat", "EveryNode"),
            (shards, "get k", "OnlyReplica"),
            (shards, "set k v", "Replicas"),
            (shards, &format!("mget {many}"), "Split"),
            (shards, &format!("sunion {many}"), "Unsplittable"),
            (shards, "eval x 0", "KeylessScript"),
        ] {
            let mut coordinator = coordinator(ring, RouteSettings::default());
            coordinator.connect(ClientId(0), Requester::Client, Moment(0));
            ask_in(&mut coordinator, Recorder::default(), line, |coordinator, request, recorder| {
                let route =
                    coordinator.classify(ClientId(0), coordinator.clients[0].as_ref().unwrap(), request, recorder);
                assert!(format!("{route:?}").starts_with(expected), "{line} in {ring}: {route:?}");
            });
        }
    }
}
