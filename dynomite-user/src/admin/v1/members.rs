//! The routes below `/v1` that change the members of the cluster.

use std::sync::Arc;

use dynomite_cluster::seeds::list;
use dynomite_replication::MemberJobs;
use dynomite_replication::commands::CleanupScope;
use serde_json::json;

use super::{done, required};
use crate::admin::request::HttpRequest;
use crate::admin::routes::{AccessDenial, Awaited, Handled};
use crate::admin::{Admin, api};

pub(super) fn members(admin: &Admin) -> Result<Arc<MemberJobs>, AccessDenial> {
    admin.join.clone().ok_or_else(|| AccessDenial::Impossible("this node has no cluster".to_owned()))
}

pub fn replace(admin: &Admin, request: &HttpRequest) -> Handled {
    members(admin)?.replace(required(request, "node")?).map_err(AccessDenial::Impossible)?;
    moved(admin)
}

pub fn remove(admin: &Admin, request: &HttpRequest) -> Handled {
    let names = required(request, "node")?;
    if admin.ring.as_ref().is_none_or(|ring| !ring.remove_former(names)) {
        // The link may end at any moment, so it is examined before the refusal.
        let is_running = names.split(',').any(|name| has_link(admin, name.trim()));
        let denial = if is_running { AccessDenial::MemberRunning } else { AccessDenial::Impossible };
        members(admin)?.remove(names, request.parameter("mode").is_some()).map_err(denial)?;
    }
    done(json!({ "removed": true, "next": "remove it from dyn_seeds, if a file has it there" }))
}

fn has_link(admin: &Admin, name: &str) -> bool {
    let Some(registry) = &admin.peer_registry else { return false };
    registry.called(name).iter().any(|address| {
        let peer = address.rsplit_once(':').and_then(|(host, port)| registry.find(host, port.parse().ok()?));
        peer.is_some_and(|peer| peer.has_links())
    })
}

pub fn introduce(admin: &Admin, request: &HttpRequest) -> Handled {
    let ring = admin.ring.as_ref().ok_or_else(|| AccessDenial::Impossible("this node has no ring".to_owned()))?;
    let list = list::parse(required(request, "node")?.as_bytes()).map_err(|_| AccessDenial::Argument)?;
    let ([seed], []) = (&list.seeds[..], &list.refused[..]) else { return Err(AccessDenial::Argument) };
    ring.introduce(seed).map_err(AccessDenial::Impossible)?;
    done(json!({ "introduced": true, "next": "start that node within five minutes" }))
}

pub fn readmit(admin: Arc<Admin>, _: HttpRequest) -> Awaited {
    Box::pin(async move {
        let ring = admin.ring.clone().ok_or_else(|| AccessDenial::Impossible("this node has no ring".to_owned()))?;
        let lifted = tokio::task::spawn_blocking(move || ring.readmit()).await;
        lifted.unwrap_or_else(|error| Err(error.to_string())).map_err(AccessDenial::Impossible)?;
        done(json!({ "readmitted": true, "next": "run `dynomite admin check --wait`" }))
    })
}

pub fn relocate(admin: &Admin, request: &HttpRequest) -> Handled {
    members(admin)?.relocate(required(request, "tokens")?).map_err(AccessDenial::Impossible)?;
    moved(admin)
}

fn moved(admin: &Admin) -> Handled {
    let next = match admin.control.replication.mode.has_log() {
        true => "run `dynomite admin check --wait`",
        false => "run `dynomite admin check --wait`, and then `cleanup` on each node of this rack",
    };
    done(json!({ "started": true, "next": next }))
}

pub fn clean_up(admin: &Admin, request: &HttpRequest) -> Handled {
    let scope = match request.parameter("mode") {
        Some(mode) if mode.eq_ignore_ascii_case("force") => CleanupScope::All,
        Some(mode) if mode.eq_ignore_ascii_case("move") => CleanupScope::Moved,
        _ => CleanupScope::Copies,
    };
    if scope == CleanupScope::Moved && !admin.control.replication.mode.has_log() {
        return Err(AccessDenial::Impossible("only a cluster with the log can move keys to their owners".to_owned()));
    }
    let job = members(admin)?.clean_up(scope).map_err(AccessDenial::Impossible)?;
    done(api::JobStarted { started: true, job })
}

pub fn leave(admin: &Admin, request: &HttpRequest) -> Handled {
    let is_forced = required(request, "when")?.eq_ignore_ascii_case("force");
    admin.service.iter().filter(|_| !is_forced).for_each(|service| service.await_clients());
    members(admin)?.leave(is_forced).map_err(AccessDenial::Impossible)?;
    done(
        json!({ "started": true, "state": admin.control.node.state().name(), "next": "stop this node when its state is LEFT" }),
    )
}
