//! Finds the path of a request in `table`, which `/help`, `dynomite admin`, the manual pages and the tests read, too.
//! Owns: paths, methods, parameters, and what is said when a request fits none of them. Next: `v1` and `actions`, for what a path
//! does.
//!
//! Paths below `/v1` are read by GET and changed by POST, and answer in JSON. All others are `legacy` rows: those of C Dynomite,
//! which change a node by GET, and a few that look like them.

mod table;

use std::pin::Pin;
use std::sync::Arc;

use dynomite_base::Stat;
use dynomite_base::address::is_invisible;
use hyper::body::Bytes;
use hyper::header::{ALLOW, HeaderName};
use hyper::{Method, StatusCode};

pub use self::table::ROUTES;
use super::authority::RequestChannel;
use super::codes::ErrorCode;
use super::request::HttpRequest;
use super::visitor::Headers;
use super::{AccessRules, Admin, api};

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
    /// It cannot be done while the named member runs.
    MemberRunning(String),
    /// Clients should go to other nodes for now.
    NotReady(String),
    /// The reply would show names of keys to a visitor.
    KeyNames,
}

/// A refusal before it has a format.
struct HttpError {
    status: StatusCode,
    why: String,
    code: Option<ErrorCode>,
    headers: Vec<(HeaderName, String)>,
}

impl HttpError {
    fn new(status: StatusCode, why: impl Into<String>) -> HttpError {
        let headers = match status {
            StatusCode::UNAUTHORIZED => vec![(hyper::header::WWW_AUTHENTICATE, "Bearer".to_owned())],
            _ => Vec::new(),
        };
        HttpError { status, why: why.into(), code: None, headers }
    }
}

pub async fn answer(admin: &Arc<Admin>, request: HttpRequest, from: RequestChannel) -> HttpReply {
    let is_json = request.path.starts_with("/v1");
    match execute(admin, request, from).await {
        Ok(answer) => answer,
        Err(HttpError { status, why, code, headers }) => {
            let answer = match is_json {
                true => HttpReply { status, ..HttpReply::json(&api::ErrorReply { error: Some(why), code }) },
                false if status == StatusCode::SERVICE_UNAVAILABLE => {
                    HttpReply { status, ..HttpReply::new(TEXT, format!("not ready: {why}\r\n")) }
                }
                false => HttpReply::refused(status, &why),
            };
            HttpReply { headers, ..answer }
        }
    }
}

async fn execute(admin: &Arc<Admin>, mut request: HttpRequest, from: RequestChannel) -> Result<HttpReply, HttpError> {
    let rules = admin.access.rules();
    let permission = rules.authority.permit(request.header("authorization"), from);
    request.hides_key_names = permission.is_err();
    let found = find(&request.path, &request.method);
    let is_change = found.is_some_and(|(route, _)| route.effect == Effect::Change);
    let headers = Headers::of(&request);
    let is_guarded = is_change || found.is_some_and(|(route, _)| route.is_private);
    if is_guarded && let Some(why) = headers.refused(&rules.names, is_change) {
        return Err(HttpError::new(StatusCode::FORBIDDEN, why));
    }
    if is_change && let Err((status, why)) = permission {
        admin.stats.bump(Stat::admin_denied);
        return Err(HttpError::new(status, why));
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
        AccessDenial::MemberRunning(why) => {
            HttpError { code: Some(ErrorCode::MemberRunning), ..HttpError::new(StatusCode::CONFLICT, why) }
        }
        AccessDenial::NotReady(why) => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, why),
        AccessDenial::KeyNames => HttpError::new(
            StatusCode::UNAUTHORIZED,
            "the names of keys need the same credentials as a change: the admin_token, or a certificate for stats_tls; a \
             node that has neither shows them only to its own host and to members",
        ),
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
    format!("'{}'", text.chars().filter(|c| !is_invisible(*c)).take(SHOWN_CHARS_MAX).collect::<String>())
}

#[cfg(test)]
pub mod tests;
