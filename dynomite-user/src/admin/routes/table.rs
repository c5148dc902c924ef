//! The paths of the stats port, one row each.

use dynomite_cluster::seeds::florida::SEEDS_PATH;
use dynomite_state::identity::IDENTITY_PATH;

use super::{Effect, Handled, Handler, HttpRoute, Parameter};
use crate::admin::request::HttpRequest;
use crate::admin::{Admin, actions, monitoring, v1};

const fn read(path: &'static str, help: &'static str, handler: fn(&Admin, &HttpRequest) -> Handled) -> HttpRoute {
    HttpRoute { path, effect: Effect::Read, is_private: false, parameters: &[], help, handler: Handler::Now(handler) }
}

const fn private(route: HttpRoute) -> HttpRoute {
    HttpRoute { is_private: true, ..route }
}

const fn change(
    path: &'static str,
    parameters: &'static [Parameter],
    help: &'static str,
    handler: fn(&Admin, &HttpRequest) -> Handled,
) -> HttpRoute {
    HttpRoute { path, effect: Effect::Change, is_private: false, parameters, help, handler: Handler::Now(handler) }
}

const fn required(name: &'static str, values: &'static str) -> Parameter {
    Parameter { name, values, is_required: true }
}

const fn optional(name: &'static str, values: &'static str) -> Parameter {
    Parameter { name, values, is_required: false }
}

const fn legacy_read(path: &'static str, help: &'static str, act: fn(&Admin, &str) -> Handled) -> HttpRoute {
    HttpRoute {
        path,
        effect: Effect::Read,
        is_private: false,
        parameters: &[],
        help,
        handler: Handler::Legacy { argument: "", act },
    }
}

/// Older tools switch it by GET, which is why web pages have to be kept out: see `visitor`.
const fn legacy_change(
    path: &'static str,
    argument: &'static str,
    help: &'static str,
    act: fn(&Admin, &str) -> Handled,
) -> HttpRoute {
    HttpRoute {
        path,
        effect: Effect::Change,
        is_private: false,
        parameters: &[],
        help,
        handler: Handler::Legacy { argument, act },
    }
}

const LEVELS: &str = "dc_one|dc_quorum|dc_safe_quorum|dc_each_safe_quorum";

pub static ROUTES: &[HttpRoute] = &[
    read("/v1/server", "this node: version, process, datacenter, rack, tokens and readiness", v1::server),
    HttpRoute {
        path: "/v1/datastore",
        effect: Effect::Read,
        is_private: false,
        parameters: &[],
        help: "the keys and the memory of this node's datastore",
        handler: Handler::Later(v1::datastore),
    },
    HttpRoute {
        parameters: &[optional("option", "OPTION")],
        is_private: true,
        ..read(
            "/v1/config",
            "every option, or one, with its value, where that comes from, and whether it can be changed now",
            v1::config,
        )
    },
    change(
        "/v1/config",
        &[required("option", "OPTION"), required("value", "VALUE")],
        "sets an option that can be changed now, until the next restart",
        v1::set_config,
    ),
    HttpRoute {
        path: "/v1/reload",
        effect: Effect::Change,
        is_private: false,
        parameters: &[],
        help: "reads the configuration again; an invalid one changes nothing",
        handler: Handler::Later(v1::reload),
    },
    HttpRoute {
        path: "/v1/pending",
        effect: Effect::Read,
        is_private: true,
        parameters: &[],
        help: "the options that have changed in the file and need a reload or a restart, or the errors of the file",
        handler: Handler::Later(v1::pending),
    },
    change("/v1/drain", &[], "not ready from now on; the node ends after drain_seconds", v1::drain),
    HttpRoute {
        path: "/v1/restart",
        effect: Effect::Change,
        is_private: false,
        parameters: &[],
        help: "a new process takes over the sockets; the node must be NORMAL, without a job or paused clients",
        handler: Handler::Later(v1::restart),
    },
    read(IDENTITY_PATH, "the identity that this node sends in a handshake", v1::identity),
    read("/v1/ring", "every known node with its datacenter, rack, tokens and state", v1::ring),
    HttpRoute {
        parameters: &[required("key", "KEY")],
        ..read(
            "/v1/owners",
            "a key's token and its owner in every rack; unlike `dynomite hash`, this follows ring changes",
            v1::owners,
        )
    },
    read("/v1/peers", "the links to the other nodes, and their request counters", v1::peers),
    change(
        "/v1/peers",
        &[required("action", "down|up|reset"), required("peer", "NAME|all")],
        "down: send no requests to this peer until up, except those of the log; reset: reconnect",
        v1::command_peers,
    ),
    private(read(
        "/v1/hot-keys",
        "the keys that clients request most, from recent samples; requests that the kernel serves are not sampled",
        monitoring::hot_keys,
    )),
    HttpRoute {
        parameters: &[optional("kind", "all|slow|large_request|large_reply")],
        is_private: true,
        ..read(
            "/v1/slow-log",
            "requests that took long or were large, the newest first, with key names but no values",
            monitoring::slow_log,
        )
    },
    private(read("/v1/overview", "the data shown by the page at /ui and by `dynomite top`", monitoring::overview)),
    read("/v1/state", "whether this node's datastore serves reads and writes", v1::state),
    change(
        "/v1/state",
        &[required("state", "standby|writes_only|resuming|normal")],
        "set the node's state until the next restart; this ends a leave, or a join from another rack",
        v1::set_state,
    ),
    read("/v1/consistency", "the levels that new connections start with", v1::consistency),
    change(
        "/v1/consistency",
        &[optional("read", LEVELS), optional("write", LEVELS)],
        "set the levels for new connections",
        v1::set_consistency,
    ),
    read("/v1/timeout-factor", "the factor by which every timeout is multiplied", v1::timeout_factor),
    change("/v1/timeout-factor", &[required("factor", "1-10")], "multiplies every timeout", v1::set_timeout_factor),
    read("/v1/log-level", "the log level", v1::log_level),
    change(
        "/v1/log-level",
        &[required("level", "0-11")],
        "0: almost nothing, 5: errors, warnings and notices, 7: the log's roles and phases, 8: every connection, \
         9: each key's repair, 11: everything (slow)",
        v1::set_log_level,
    ),
    read(
        "/v1/kernel",
        "the fast path: which parts are on, what the kernel has served, and why the daemon has served the rest",
        v1::kernel,
    ),
    change(
        "/v1/kernel",
        &[required("mode", "on|off")],
        "switch the fast path on or off; the guard is not affected",
        v1::set_kernel,
    ),
    read(
        "/v1/leadership",
        "whether this node takes its share of the log's leaders, and how many shards it leads",
        v1::leadership,
    ),
    HttpRoute {
        path: "/v1/leadership",
        effect: Effect::Change,
        is_private: false,
        parameters: &[required("mode", "on|off")],
        help: "off: other replicas lead this node's shards, until on or its next start; the command waits for that",
        handler: Handler::Later(v1::set_leadership),
    },
    change("/v1/reset-histograms", &[], "reset the histograms of latencies and sizes", v1::reset_histograms),
    change("/v1/join", &[], "fill this node's datastore from a replica, then read from it and write to it", v1::join),
    read("/v1/hints", "which replicas have missed writes, as far as this node knows", v1::hints),
    change(
        "/v1/repair",
        &[optional("mode", "repair|dry_run"), optional("from", "RACK")],
        "compare this node's keys with other replicas, and repair whichever is wrong; dry_run: only count differences; from: that rack is right",
        v1::repair,
    ),
    read(
        "/v1/jobs",
        "the progress of jobs, the newest first: join, cleanup, repair, rebuild, catch-up, and fetch after a ring change",
        v1::jobs,
    ),
    change("/v1/jobs", &[required("action", "cancel"), required("job", "ID")], "cancel this job", v1::cancel_job),
    change("/v1/rebuild", &[], "replace all of this node's keys that differ from other replicas", v1::rebuild),
    change(
        "/v1/resolve",
        &[],
        "keep this node's keys, and replace those of the other replicas, if check asks for that decision",
        v1::resolve,
    ),
    change(
        "/v1/accept-loss",
        &[],
        "accept that the writes which check reports are lost; one node tells all others",
        v1::accept_loss,
    ),
    change(
        "/v1/merge-shards",
        &[],
        "begin to merge one group of this node's shards that have the same owners; rebalance --apply merges all",
        v1::merge_shards,
    ),
    change(
        "/v1/move",
        &[required("tokens", "TOKENS")],
        "give this node other tokens; it and its neighbours copy the keys that they lack from other racks",
        v1::relocate,
    ),
    change(
        "/v1/replace",
        &[required("node", "ADDRESS")],
        "this node takes the tokens of a member of its rack that is down, and gets its keys from another rack",
        v1::replace,
    ),
    change(
        "/v1/introduce",
        &[required("node", "HOST:PORT:RACK:DATACENTER:TOKENS")],
        "let a new node connect and join, as an entry in the seeds would; a new node does this itself",
        v1::introduce,
    ),
    change(
        "/v1/remove",
        &[required("node", "ADDRESS"), optional("mode", "force")],
        "remove an unreachable member, or several with commas between them; their neighbours get their ranges. force: even if this node reaches no quorum of their keys",
        v1::remove,
    ),
    HttpRoute {
        path: "/v1/readmit",
        effect: Effect::Change,
        is_private: false,
        parameters: &[],
        help: "add this node again after its removal; it must have started with an empty datastore",
        handler: Handler::Later(v1::readmit),
    },
    change(
        "/v1/cleanup",
        &[optional("mode", "safe|move|force")],
        "delete the keys that other NORMAL nodes of this rack own and have, unless a link is refused; move: first give them those that they lack; force: delete those, too",
        v1::clean_up,
    ),
    change(
        "/v1/leave",
        &[required("when", "now|force")],
        "remove this node from the cluster; stop it when it is LEFT. force: even if its rack then lacks its keys",
        v1::leave,
    ),
    read("/info", "every stat, as JSON; / is the same", actions::info),
    read("/metrics", "every stat, for Prometheus", monitoring::prometheus),
    private(read("/ui", "a page that shows this node and its cluster, for browsers", monitoring::page)),
    legacy_read("/help", "this list", actions::help),
    legacy_read("/ping", "OK while the process lives", actions::ping),
    legacy_read("/healthz", "OK while the process runs, for liveness probes", actions::ping),
    legacy_read("/readyz", "OK while clients should be sent here, else 503 and the reasons", actions::ready),
    legacy_read(
        "/cluster_describe",
        "every known node with its datacenter, rack, token and state, as JSON",
        actions::cluster,
    ),
    legacy_read(
        SEEDS_PATH,
        "every known node as in dyn_seeds, this one first: what florida_provider asks for",
        actions::seeds,
    ),
    legacy_change("/setloglevel", "<0-11>", "as /v1/log-level", actions::set_log_level),
    legacy_change("/loglevelup", "", "one level more", actions::log_level_up),
    legacy_change("/logleveldown", "", "one level less", actions::log_level_down),
    legacy_change("/historeset", "", "as /v1/reset-histograms", actions::reset_histograms),
    legacy_read("/get_consistency", "as /v1/consistency", actions::consistency),
    legacy_change(
        "/set_consistency",
        "<read|write>/<dc_one|dc_quorum|dc_safe_quorum|dc_each_safe_quorum>",
        "as /v1/consistency",
        actions::set_consistency,
    ),
    legacy_read("/get_timeout_factor", "as /v1/timeout-factor", actions::timeout_factor),
    legacy_change("/set_timeout_factor", "<1-10>", "as /v1/timeout-factor", actions::set_timeout_factor),
    legacy_change("/peer", "<up|down|reset>/<name|all>", "as /v1/peers", actions::peer),
    legacy_read("/state/get_state", "as /v1/state", actions::state),
    legacy_change("/state", "<standby|writes_only|resuming|normal>", "as /v1/state", actions::set_state),
    legacy_change(
        "/read_repairs",
        "<enable|disable>",
        "disable has no effect, and enable is refused",
        actions::read_repairs,
    ),
];
