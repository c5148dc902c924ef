//! The table of paths: the server, `/help`, `dynomite admin`, the manual pages and the tests read it.
//! Owns: paths, methods, parameters, and what is said when a request fits none of them. Next: `v1` and `actions`, for what a path
//! does.
//!
//! Paths below `/v1` are read by GET and changed by POST, and answer in JSON. All others are `legacy` rows: those of C Dynomite,
//! which change a node by GET, and a few that look like them.

use std::pin::Pin;
use std::sync::Arc;

use dynomite_base::Stat;
use dynomite_cluster::seeds::florida::SEEDS_PATH;
use dynomite_state::identity::IDENTITY_PATH;
use hyper::body::Bytes;
use hyper::header::{ALLOW, HeaderName};
use hyper::{Method, StatusCode};

use super::authority::RequestChannel;
use super::request::HttpRequest;
use super::visitor::Headers;
use super::{AccessRules, Admin, actions, api, monitoring, v1};

/// One path of the stats port.
pub struct HttpRoute {
    pub path: &'static str,
    pub effect: Effect,
    /// A read that shows names of keys or the configuration. Like a change, it needs a known name in `Host`.
    pub is_private: bool,
    /// In the order in which `dynomite admin` takes them.
    pub parameters: &'static [Parameter],
    pub help: &'static str,
    pub handler: Handler,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Read,
    Change,
}

pub struct Parameter {
    pub name: &'static str,
    /// The allowed values, as they are shown in /help. In capital letters: any text.
    pub values: &'static str,
    pub is_required: bool,
}

pub type Handled = Result<HttpReply, AccessDenial>;
pub type Awaited = Pin<Box<dyn Future<Output = Handled> + Send>>;

pub enum Handler {
    Now(fn(&Admin, &HttpRequest) -> Handled),
    /// It waits for other parts of the node.
    Later(fn(Arc<Admin>, HttpRequest) -> Awaited),
    /// An argument may stand behind the path and a slash. `argument` says which; empty: none.
    Legacy {
        argument: &'static str,
        act: fn(&Admin, &str) -> Handled,
    },
}

/// The legacy paths that are served although they change something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LegacyChanges {
    #[default]
    Any,
    /// Only if the request comes from this machine, or is authorized by a token or a certificate.
    Local,
    Off,
}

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
        help: "the keys and the memory of this node's Redis",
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
        "down: send no requests to this peer until up; reset: reconnect",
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
        "set the node's state until the next restart; this ends a join or a leave",
        v1::set_state,
    ),
    read("/v1/consistency", "the levels that new connections start with", v1::consistency),
    change(
        "/v1/consistency",
        &[optional("read", LEVELS), optional("write", LEVELS)],
        "set the levels for new connections",
        v1::set_consistency,
    ),
    read("/v1/read-repairs", "whether replicas that a read finds out of date are corrected", v1::read_repairs),
    change("/v1/read-repairs", &[required("repairs", "on|off")], "switch read repair on or off", v1::set_read_repairs),
    read("/v1/timeout-factor", "the factor by which every timeout is multiplied", v1::timeout_factor),
    change("/v1/timeout-factor", &[required("factor", "1-10")], "multiplies every timeout", v1::set_timeout_factor),
    read("/v1/log-level", "the log level", v1::log_level),
    change(
        "/v1/log-level",
        &[required("level", "0-11")],
        "0: almost nothing, 5: errors, warnings and notices, 8: every connection, 11: everything (slow)",
        v1::set_log_level,
    ),
    read("/v1/kernel", "the fast path: which parts are on, and why others are off", v1::kernel),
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
        "the progress of jobs, the newest first: join, cleanup, repair, rebuild, and fetch after a ring change",
        v1::jobs,
    ),
    change("/v1/jobs", &[required("action", "cancel"), required("job", "ID")], "cancel this job", v1::cancel_job),
    change("/v1/rebuild", &[], "replace all of this node's keys that differ from other replicas", v1::rebuild),
    change(
        "/v1/resolve",
        &[],
        "keep this node's keys, and replace those of the replicas that have diverged from it; see check",
        v1::resolve,
    ),
    change(
        "/v1/accept-loss",
        &[],
        "accept that the writes which check reports are lost; one node tells all others",
        v1::accept_loss,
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
        "/v1/remove",
        &[required("node", "ADDRESS")],
        "remove an unreachable member, or several with commas between them; their neighbours get their ranges",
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
        &[optional("mode", "safe|force")],
        "delete the keys that other NORMAL nodes of this rack own and have, unless a link is refused; force: also those that they lack",
        v1::clean_up,
    ),
    change(
        "/v1/leave",
        &[required("when", "now|force")],
        "remove this node from the cluster; stop it when it is LEFT. force: even if its rack then lacks its keys",
        v1::leave,
    ),
    legacy_read("/info", "every stat, as JSON; / is the same", actions::info),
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
    legacy_change("/join", "", "as /v1/join", actions::join),
    legacy_change("/cleanup", "", "as /v1/cleanup", actions::clean_up),
    legacy_change("/leave", "<now|force>", "as /v1/leave", actions::leave),
    legacy_change("/read_repairs", "<enable|disable>", "as /v1/read-repairs", actions::read_repairs),
    legacy_read("/kernel", "as /v1/kernel", actions::kernel),
    legacy_change("/kernel", "<on|off>", "as /v1/kernel", actions::switch_kernel),
];

impl HttpRoute {
    pub fn is_legacy(&self) -> bool {
        matches!(self.handler, Handler::Legacy { .. })
    }

    /// The argument behind a legacy path.
    fn argument(&self) -> &'static str {
        if let Handler::Legacy { argument, .. } = self.handler { argument } else { "" }
    }

    pub fn methods(&self) -> &'static [Method] {
        match (self.effect, self.is_legacy()) {
            (Effect::Read, _) => &[Method::GET, Method::HEAD],
            (Effect::Change, true) => &[Method::GET, Method::POST],
            (Effect::Change, false) => &[Method::POST],
        }
    }

    /// The path with its parameters or argument.
    pub fn usage(&self) -> String {
        let slash = if self.argument().is_empty() { "" } else { "/" };
        let parameters = self.parameters.iter().enumerate().map(|(at, parameter)| {
            let Parameter { name, values, is_required } = parameter;
            let (open, close) = if *is_required { ("", "") } else { ("[", "]") };
            format!("{open}{}{name}=<{values}>{close}", if at == 0 { "?" } else { "&" })
        });
        format!("{}{slash}{}{}", self.path, self.argument(), parameters.collect::<String>())
    }
}

impl HttpRoute {
    fn hint(&self) -> String {
        format!("use {} {}", self.methods()[0], self.usage())
    }
}

impl Parameter {
    /// The only values that are allowed; empty: any text, or numbers.
    pub fn choices(&self) -> Vec<&'static str> {
        let is_word = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let words: Vec<&str> = self.values.split('|').collect();
        if words.iter().all(is_word) { words } else { Vec::new() }
    }

    /// The limits of a number; `None`: it is no number.
    fn range(&self) -> Option<(u64, u64)> {
        let (least, most) = self.values.split_once('-')?;
        Some((least.parse().ok()?, most.parse().ok()?))
    }

    fn allows(&self, value: &str) -> bool {
        if let Some((least, most)) = self.range() {
            let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
            return is_number && value.parse().is_ok_and(|value| (least..=most).contains(&value));
        }
        let choices = self.choices();
        choices.is_empty() && !value.is_empty() || choices.iter().any(|choice| choice.eq_ignore_ascii_case(value))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct HttpReply {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub headers: Vec<(HeaderName, String)>,
    pub body: Bytes,
}

impl HttpReply {
    pub fn new(content_type: &'static str, body: impl Into<Bytes>) -> HttpReply {
        HttpReply { status: StatusCode::OK, content_type, headers: Vec::new(), body: body.into() }
    }

    pub fn json(document: &impl serde::Serialize) -> HttpReply {
        HttpReply::new(JSON, api::to_line(document))
    }

    pub fn refused(status: StatusCode, why: &str) -> HttpReply {
        HttpReply { status, ..HttpReply::new(TEXT, format!("refused: {why}\r\n")) }
    }

    #[cfg(test)]
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }
}

pub const TEXT: &str = "text/plain; charset=utf-8";
pub const JSON: &str = "application/json; charset=utf-8";

/// Why a request for a known path was denied.
#[derive(Debug, PartialEq, Eq)]
pub enum AccessDenial {
    /// The argument behind the path, or a parameter, is not one that the table allows.
    Argument,
    /// There is no peer of this name.
    Unknown(String),
    /// It cannot be done now.
    Impossible(String),
    /// Clients should go to other nodes for now.
    NotReady(String),
}

/// A refusal before it has a format.
struct HttpError {
    status: StatusCode,
    why: String,
    headers: Vec<(HeaderName, String)>,
}

impl HttpError {
    fn new(status: StatusCode, why: impl Into<String>) -> HttpError {
        HttpError { status, why: why.into(), headers: Vec::new() }
    }
}

pub async fn answer(admin: &Arc<Admin>, request: HttpRequest, from: RequestChannel) -> HttpReply {
    let is_json = request.path.starts_with("/v1");
    match execute(admin, request, from).await {
        Ok(answer) => answer,
        Err(HttpError { status, why, headers }) => {
            let answer = match is_json {
                true => HttpReply { status, ..HttpReply::json(&api::ErrorReply { error: Some(why) }) },
                false if status == StatusCode::SERVICE_UNAVAILABLE => {
                    HttpReply { status, ..HttpReply::new(TEXT, format!("not ready: {why}\r\n")) }
                }
                false => HttpReply::refused(status, &why),
            };
            HttpReply { headers, ..answer }
        }
    }
}

async fn execute(admin: &Arc<Admin>, request: HttpRequest, from: RequestChannel) -> Result<HttpReply, HttpError> {
    let found = find(&request.path, &request.method);
    let is_change = found.is_some_and(|(route, _)| route.effect == Effect::Change);
    let (headers, rules) = (Headers::of(&request), admin.access.rules());
    let is_guarded = is_change || found.is_some_and(|(route, _)| route.is_private);
    if is_guarded && let Some(why) = headers.refused(&rules.names, is_change) {
        return Err(HttpError::new(StatusCode::FORBIDDEN, why));
    }
    if is_change && let Err((status, why)) = rules.authority.permit(request.header("authorization"), from) {
        admin.stats.bump(Stat::admin_denied);
        let headers = match status {
            StatusCode::UNAUTHORIZED => vec![(hyper::header::WWW_AUTHENTICATE, "Bearer".to_owned())],
            _ => Vec::new(),
        };
        return Err(HttpError { headers, ..HttpError::new(status, why) });
    }
    let Some((route, argument)) = found else {
        let why = format!("there is no {}; there are\n{}", shown(&request.path), help());
        return Err(HttpError::new(StatusCode::NOT_FOUND, why));
    };
    if !route.methods().contains(&request.method) {
        let allowed = methods_of(route.path).join(", ");
        let why = format!("{} is not for {}: use {allowed}", shown(request.method.as_str()), route.path);
        return Err(HttpError {
            headers: vec![(ALLOW, allowed)],
            ..HttpError::new(StatusCode::METHOD_NOT_ALLOWED, why)
        });
    }
    if is_change && route.is_legacy() {
        check_legacy(&rules, &request, from).map_err(|why| HttpError::new(StatusCode::FORBIDDEN, why))?;
    }
    check_parameters(route, &request).map_err(|why| HttpError::new(StatusCode::BAD_REQUEST, why))?;
    let path = request.path.clone();
    let answer = match &route.handler {
        Handler::Now(act) => act(admin, &request),
        Handler::Later(act) => act(admin.clone(), request).await,
        Handler::Legacy { act, .. } => act(admin, argument),
    };
    answer.map_err(|refused| match refused {
        AccessDenial::Argument if route.is_legacy() => {
            HttpError::new(StatusCode::BAD_REQUEST, format!("{} is not {}", shown(&path), route.usage()))
        }
        AccessDenial::Argument => HttpError::new(StatusCode::BAD_REQUEST, route.hint()),
        AccessDenial::Unknown(why) => HttpError::new(StatusCode::NOT_FOUND, why),
        AccessDenial::Impossible(why) => HttpError::new(StatusCode::CONFLICT, why),
        AccessDenial::NotReady(why) => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why),
    })
}

/// A crawler or a mistyped address may send a GET, so that a change by GET needs more than a way to the port.
fn check_legacy(rules: &AccessRules, request: &HttpRequest, from: RequestChannel) -> Result<(), String> {
    match rules.legacy_changes {
        LegacyChanges::Off => Err("stats_legacy is off: use the paths below /v1".to_owned()),
        LegacyChanges::Local
            if request.method == Method::GET && !from.is_local && !rules.authority.is_configured() =>
        {
            Err("changes by GET are accepted from this machine only, or with an admin_token: use POST, or stats_legacy: any"
                .to_owned())
        }
        _ => Ok(()),
    }
}

fn check_parameters(route: &HttpRoute, request: &HttpRequest) -> Result<(), String> {
    // Older tools, scrapers and browsers append whatever they like.
    if !route.path.starts_with("/v1") {
        return Ok(());
    }
    for (name, value) in &request.parameters {
        match route.parameters.iter().find(|parameter| parameter.name == name) {
            None => return Err(format!("there is no parameter {}: {}", shown(name), route.hint())),
            Some(parameter) if !parameter.allows(value) => {
                return Err(format!("{} is not valid for '{name}': {}", shown(value), route.hint()));
            }
            Some(_) => {}
        }
    }
    let missing = route.parameters.iter().find(|one| one.is_required && request.parameter(one.name).is_none());
    missing.map_or(Ok(()), |parameter| Err(format!("'{}' is missing: {}", parameter.name, route.hint())))
}

/// The route, and what stands behind its path. A path that is a route of its own comes before an argument. If a path has two
/// routes, the method decides.
fn find<'p>(path: &'p str, method: &Method) -> Option<(&'static HttpRoute, &'p str)> {
    let path = if path == "/" { "/info" } else { path };
    let mut whole = ROUTES.iter().filter(|route| route.argument().is_empty() && route.path == path);
    let first = whole.clone().next();
    if let Some(route) = whole.find(|route| route.methods().contains(method)).or(first) {
        return Some((route, ""));
    }
    ROUTES.iter().filter(|route| !route.argument().is_empty()).find_map(|route| {
        let rest = path.strip_prefix(route.path)?;
        if rest.is_empty() { Some((route, rest)) } else { Some((route, rest.strip_prefix('/')?)) }
    })
}

fn methods_of(path: &str) -> Vec<&'static str> {
    ROUTES.iter().filter(|route| route.path == path).flat_map(HttpRoute::methods).map(Method::as_str).collect()
}

/// The legacy paths stand alone in their lines, as C Dynomite has them.
pub fn help() -> String {
    let lines = ROUTES.iter().map(|route| {
        let method = if route.is_legacy() || route.effect == Effect::Read { "" } else { "POST " };
        format!("{method}{}\n    {}\n", route.usage(), route.help)
    });
    lines.chain(["\n".to_owned()]).collect()
}

const SHOWN_CHARS_MAX: usize = 64;

/// Returns text of a client in a form that can be shown.
pub fn shown(text: &str) -> String {
    format!("'{}'", text.chars().filter(|c| !c.is_control()).take(SHOWN_CHARS_MAX).collect::<String>())
}

#[cfg(test)]
pub mod tests;
