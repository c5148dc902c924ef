//! Decides whether two nodes may use a link, from their two messages alone.
//!
//! If both have a `cluster_name`, the names decide. Otherwise the two are of one cluster in these cases:
//!
//! | case | evidence |
//! |---|---|
//! | they have met before, directly or through others | an id in common |
//! | the caller is new, or has lost its directory | it has met no node, so it trusts its seeds |
//! | two groups of a new cluster meet, or the callee joins | the caller's cluster has never had that place or address |
//! | the callee has lost its directory | it has the expected place, and knows only members of the caller's cluster |
//!
//! A node of another cluster at the address of a member fits none of them: the caller's cluster has had a member
//! there, and the callee knows other nodes.
//!
//! Without `cluster_name`, three mistakes look like a lost directory or a new cluster, and are accepted:
//!
//! - A node without an identity has a seed whose address now belongs to another cluster.
//! - A node that has never met a peer has the address, rack and tokens of a member.
//! - A seed list names a node of another cluster, at an address and a place that no member has.

use std::fmt;

use dynomite_base::log::shown;

use super::hello::{Expectation, Hello, NodeProfile, PlaceCheck, Replicates};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MismatchKind {
    Cluster,
    /// `hash`, `hash_tag`, `data_store`, `replication`, or the version of the log.
    Option,
    Place,
    /// An operator has removed one of the two nodes.
    Removed,
    /// Another node has had the place of one of the two.
    Replaced,
    Password,
}

/// The end of the text of `MismatchKind::Removed`.
const WAS_REMOVED: &str = " was removed from the cluster";
/// The end of the text of `MismatchKind::Replaced`.
const WAS_REPLACED: &str = " was replaced by another node";

/// Why a link is refused. The text is the same at both ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub kind: MismatchKind,
    text: String,
}

impl Mismatch {
    pub(super) fn disowned(member: &str) -> Mismatch {
        let text =
            format!("{member} has no member with this node's certificate, so this node is new, replaced or removed");
        Mismatch { kind: MismatchKind::Place, text }
    }

    pub(super) fn replaced(address: &str) -> Mismatch {
        Mismatch { kind: MismatchKind::Replaced, text: format!("{address}{WAS_REPLACED}") }
    }

    /// The kind gives a C node no vote against the nodes with the log.
    pub(super) fn c_node(address: &str) -> Mismatch {
        let text = format!("{address} runs C Dynomite, which cannot use the log of this cluster");
        Mismatch { kind: MismatchKind::Place, text }
    }

    pub(super) fn without_password(address: &str) -> Mismatch {
        let text =
            format!("{} has not shown this node's requirepass, and is no known member (peer_allow)", shown(address));
        Mismatch { kind: MismatchKind::Password, text }
    }

    pub(super) fn other_password(address: &str) -> Mismatch {
        let text = format!("{} admits a new node only with the cluster's requirepass", shown(address));
        Mismatch { kind: MismatchKind::Password, text }
    }

    pub(super) fn invalid(sender: &str) -> Mismatch {
        Mismatch { kind: MismatchKind::Cluster, text: format!("{sender} has sent an invalid handshake") }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Mismatch {}

pub(super) fn judge(caller: &Hello, expects: &Expectation, callee: &Hello) -> Result<(), Mismatch> {
    let (from, to) = (shown(&caller.profile.address), shown(&expects.address));
    let refuse = |kind, text| Err(Mismatch { kind, text });
    let differs = |kind, option: &str, ours: &str, theirs: &str| match ours == theirs {
        true => Ok(()),
        false => refuse(kind, format!("{option} is '{}' at {from} and '{}' at {to}", shown(ours), shown(theirs))),
    };
    let (ours, theirs) = (&caller.profile, &callee.profile);
    let is_one_cluster = match (&ours.cluster_name, &theirs.cluster_name) {
        (Some(ours), Some(theirs)) => differs(MismatchKind::Cluster, "cluster_name", ours, theirs).map(|()| true)?,
        _ => is_one_cluster(caller, expects, callee),
    };
    if !is_one_cluster && !callee.cluster_id.is_new() {
        let text = format!("{from} and {to} belong to different clusters");
        return refuse(MismatchKind::Cluster, text);
    }
    differs(MismatchKind::Option, "data_store", &ours.data_store, &theirs.data_store)?;
    differs(MismatchKind::Option, "hash", &ours.hash, &theirs.hash)?;
    differs(MismatchKind::Option, "hash_tag", &ours.hash_tag, &theirs.hash_tag)?;
    for (one, at) in [(ours, &from), (theirs, &to)] {
        if one.log_version_max < NodeProfile::LOG_VERSION_MIN {
            let text = format!("{at} cannot read version {} of the log", NodeProfile::LOG_VERSION_MIN);
            return refuse(MismatchKind::Option, format!("{text}: upgrade that node"));
        }
    }
    let replication = |one: &Hello| match (one.profile.is_log_required, &one.replicates) {
        (true, _) | (false, Replicates::Log) => Some("log"),
        (false, Replicates::Plain | Replicates::PlainForNow) => Some("plain"),
        (false, Replicates::Undecided) => None,
    };
    let is_required = ours.is_log_required || theirs.is_log_required;
    if let (true, Some(ours), Some(theirs)) = (is_required, replication(caller), replication(callee)) {
        differs(MismatchKind::Option, "replication", ours, theirs)?;
        for ((user, at), (reader, other)) in [((caller, &from), (callee, &to)), ((callee, &to), (caller, &from))] {
            if user.log_version > reader.profile.log_version_max {
                let text = format!("the log of {at} has version {}, which {other} cannot read", user.log_version);
                return refuse(MismatchKind::Option, format!("{text}: upgrade that node"));
            }
        }
    }
    let has_place = match expects.check {
        PlaceCheck::None => true,
        PlaceCheck::Rack => callee.place.is_in_rack_of(&expects.place),
        PlaceCheck::Tokens => callee.place == expects.place,
    };
    if !has_place {
        let text = format!("{to} has {}, but {from} expects {} there", callee.place, expects.place);
        return refuse(MismatchKind::Place, text);
    }
    if !is_one_cluster {
        let text = format!("{to} is new and may belong to another cluster than {from}: it has reached no seed yet");
        return refuse(MismatchKind::Cluster, text);
    }
    let mut removals = caller.removals.clone();
    removals.merge(&callee.removals, true);
    let is_removed = |one: &Hello| removals.refuses(&one.place, &one.profile.address);
    let ends = [(caller, callee, from), (callee, caller, to)];
    if let Some((.., address)) = ends.iter().find(|(one, ..)| is_removed(one)) {
        return refuse(MismatchKind::Removed, format!("{address}{WAS_REMOVED}"));
    }
    match ends.iter().find(|(one, other, _)| other.outdates(one)) {
        Some((.., address)) => Err(Mismatch::replaced(address)),
        None => Ok(()),
    }
}

fn is_one_cluster(caller: &Hello, expects: &Expectation, callee: &Hello) -> bool {
    let known = &caller.cluster_id;
    let is_first_contact = || {
        callee.place.is_in_rack_of(&expects.place)
            && !known.has_place(&expects.place)
            && !known.has_place(&callee.place)
            && !known.has_address(&expects.address)
    };
    let knows_only_members = || match callee.members.is_empty() {
        // The first node of a cluster needs no seeds, and waits until it is called.
        true => callee.cluster_id.is_new() && !callee.profile.has_seed_provider,
        false => known.has_all(&callee.members),
    };
    known.shares_id(&callee.cluster_id)
        || known.is_new()
        || is_first_contact()
        || callee.place == expects.place && knows_only_members()
}
