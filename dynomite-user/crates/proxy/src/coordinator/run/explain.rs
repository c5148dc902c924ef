//! Writes the error for a failed request in one line. It starts with the text of C Dynomite, because clients match on
//! it. Then follow the consistency level, the required and received replies, and the missing replicas.

use std::fmt::Write;

use dynomite_protocol::{Fault, Protocol, write_error};
use dynomite_ring::{ConsistencyLevel, Topology};

use crate::coordinator::run::gather::Gather;

/// Maximum number of missing replicas in one error, so that it fits into a log line.
const MISSING_MAX: usize = 8;

/// These words follow the text of a fault if the node knows its cause.
pub(crate) const CAUSE: &str = ", because ";

/// Returns true if the reply of a replica says more than the text of its fault.
pub(crate) fn names_cause(fault: Fault, frame: &[u8]) -> bool {
    let rest = frame.strip_prefix(b"-ERR ").and_then(|text| text.strip_prefix(fault.text().as_bytes()));
    matches!(fault, Fault::Refused(_)) || rest.is_some_and(|rest| rest.starts_with(CAUSE.as_bytes()))
}

pub(crate) fn write(
    gather: &Gather,
    datacenter: u8,
    level: ConsistencyLevel,
    topology: &Topology,
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    let vote_summary = gather.vote_summary(datacenter);
    let mut details = String::new();
    // A single node has no other replicas to list.
    if vote_summary.targets > 1 || !topology.is_alone() {
        details = format!(" ({level} needs {} of {} racks", vote_summary.needed, vote_summary.racks);
        if let Some(datacenter) = topology.datacenters().get(usize::from(datacenter)) {
            let _ = write!(details, " of {}", datacenter.name);
        }
        let _ = write!(details, ", {} answered", vote_summary.good);
        if vote_summary.waiting > 0 {
            let _ = write!(details, ", {} not yet", vote_summary.waiting);
        }
        if vote_summary.different > 1 {
            let _ = write!(details, " in {} different ways", vote_summary.different);
        }
        if vote_summary.first_error.is_some() {
            details.push_str(", others with an error");
        }
        for (n, (peer, _)) in gather.missing(datacenter).enumerate() {
            let Some(node) = topology.node(peer) else { continue };
            match n {
                0 => details.push_str("; missing: "),
                MISSING_MAX => {
                    details.push_str(" and more");
                    break;
                }
                _ => details.push_str(", "),
            }
            let _ = write!(details, "{} {}:{}", node.rack, node.host, node.port);
        }
        details.push(')');
        // The names may contain any character.
        details.retain(|letter| !letter.is_control());
    }
    if vote_summary.good < vote_summary.needed {
        // An error of the datastore is passed on. Details are added only if the client's protocol allows it: in
        // memcached nothing may follow `ERROR`.
        if let Some(error) = vote_summary.first_error {
            out.extend_from_slice(error.frame.trim_ascii_end());
            if protocol == Protocol::Resp || error.frame.starts_with(b"SERVER_ERROR ") {
                out.extend_from_slice(details.as_bytes());
            }
            out.extend_from_slice(b"\r\n");
            return;
        }
    }
    let fault =
        gather.missing(datacenter).next().map(|(_, fault)| fault).filter(|_| vote_summary.good < vote_summary.needed);
    write_error(protocol, &format!("{}{details}", fault.unwrap_or(Fault::NoQuorum).text()), out);
}
