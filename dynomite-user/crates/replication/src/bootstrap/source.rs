//! Chooses the replica from which the datastore is filled, and finds the way to its datastore.

use std::collections::BTreeSet;
use std::io;

use dynomite_base::HostPort;
use dynomite_protocol::resp::info_fields::{keys_in, value_of};
use dynomite_ring::{Node, Place};

use crate::bootstrap::snapshot::{FillSource, run_of};
use crate::bootstrap::{SourceCandidate, sources};
use crate::member_jobs::MemberJobs;

impl MemberJobs {
    pub(super) fn source(&self) -> Result<FillSource, String> {
        let topology = self.cluster.topology();
        let (mut problems, mut empty) = (Vec::new(), None);
        let mut candidates: Vec<_> =
            sources(&topology).into_iter().filter_map(|found| Some((topology.node(found.peer)?, found))).collect();
        candidates.sort_by_key(|(node, found)| (found.is_far, self.cluster.peer(node).is_c));
        for (node, found) in candidates {
            let name = format!("{}:{}", node.host, node.port);
            let peer = self.cluster.status(node);
            // A C node passes requests of another datacenter on to the owners of their keys.
            let is_good =
                peer.is_some_and(|peer| peer.is_up() && !(peer.is_c() && found.is_far) && peer.state().is_complete());
            if !is_good {
                problems
                    .push(format!("{name} is not up, not in the state NORMAL, or C Dynomite in another datacenter"));
                continue;
            }
            match self.reach(node, &name, found) {
                // Another one may have the data: a whole datacenter may be new.
                Ok(source) if source.keys == 0 => empty = empty.or(Some(source)),
                Ok(source) => return Ok(source),
                Err(why) => problems.push(why),
            }
        }
        if let Some(source) = empty {
            return Ok(source);
        }
        problems.sort();
        Err(format!("no replica can be the source: {}", problems.join("; ")))
    }

    /// Finds the address of a node's datastore. It may be at another one than the node.
    fn reach(&self, node: &Node, name: &str, found: SourceCandidate) -> Result<FillSource, String> {
        let failed = |error: io::Error| format!("{name}: {error}");
        let mut through = self.cluster.call(node, !found.is_far).map_err(failed)?;
        let keys = keys_in(&through.ask(&["INFO", "keyspace"]).map_err(failed)?);
        let server = through.ask(&["INFO", "server"]).map_err(failed)?;
        let (Some(run), Some(port)) = (run_of(&server), value_of(&server, "tcp_port")) else {
            return Err(format!("{name}: its datastore is not Redis"));
        };
        let mut hosts: BTreeSet<String> = self.cluster.addresses(&node.host).iter().map(ToString::to_string).collect();
        // Not every datastore answers this.
        if !through.is_c()
            && let Ok(bound) = through.ask(&["CONFIG", "GET", "bind"])
        {
            let addresses = bound.split_whitespace().map(|word| word.trim_start_matches('-'));
            hosts.extend(
                addresses
                    .filter(|word| word.parse::<core::net::IpAddr>().is_ok_and(|ip| !ip.is_unspecified()))
                    .map(str::to_owned),
            );
        }
        let is_there = |host: &String, port: &str| {
            let there =
                self.cluster.datastore_at(Some(HostPort { host: host.clone(), port: port.parse().unwrap_or(0) }));
            let info = there.and_then(|mut there| there.ask(&["INFO", "server"]));
            info.is_ok_and(|info| run_of(&info).as_ref() == Some(&run))
        };
        let (name, has_more) = (name.to_owned(), found.has_more);
        // A limited transfer must pass through the nodes.
        let rate = if through.is_c() { 0 } else { self.cluster.member_settings().bytes_per_second };
        if let Some(host) = hosts.iter().find(|host| rate == 0 && is_there(host, &port)) {
            return Ok(FillSource {
                place: Place::of(node),
                name,
                node: through,
                host: host.clone(),
                port,
                run,
                tunnel: None,
                has_more,
                keys,
            });
        }
        if through.is_c() {
            return Err(format!(
                "the datastore of {name}, a C node, cannot be reached at port {port}: see its `bind`, `protected-mode` and password"
            ));
        }
        // By default Redis listens for its own machine only.
        let tunnel = self.cluster.tunnel(node, rate).map_err(failed)?;
        let (host, port) = (tunnel.address().host, tunnel.address().port.to_string());
        if !is_there(&host, &port) {
            return Err(format!(
                "the datastore of {name} can be reached neither from here nor through its node: see its `bind`, `protected-mode` and password"
            ));
        }
        Ok(FillSource {
            place: Place::of(node),
            name,
            node: through,
            host,
            port,
            run,
            tunnel: Some(tunnel),
            has_more,
            keys,
        })
    }
}
