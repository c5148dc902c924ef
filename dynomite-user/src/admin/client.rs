//! `dynomite admin`: the paths of the stats port as commands, for this node or another one.
//! Owns: how words become a request. `routes` has the paths, so the list of commands is always complete. Next: `text`, for the
//! answer.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::http::{self, FetchedDocument};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::api;
use super::codes::ErrorCode;
use super::request::encoded;
use super::routes::{Effect, HttpRoute, Parameter, ROUTES};

/// An answer may have to wait for other nodes, for files that are read, or for a new process, which has a minute to come to serve.
const TIMEOUT: Duration = Duration::from_secs(90);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 64 << 20;

const V1: &str = "/v1/";

/// A command of `dynomite admin`, for the help, completions and manual pages.
pub struct AdminCommand {
    pub name: &'static str,
    /// Every way to write it, with its help.
    pub forms: Vec<(String, &'static str)>,
    /// The allowed words behind the name.
    pub words: Vec<&'static str>,
}

/// The commands that ask every member, and so have no route.
pub const OF_CLUSTER: [(&str, &str); 5] = [
    ("status", "every member of the cluster: state, tokens, version, load, keys, memory"),
    ("check", "whether the cluster is healthy: a line for each problem, with what to do about it"),
    (
        "rebalance",
        "plan even ranges (within 3 %) and equal tokens for racks of one size; --apply moves nodes and runs cleanup",
    ),
    (
        "decommission",
        "take hosts, racks (DATACENTER/RACK) or datacenters out of the cluster, stop them, and rebalance; name them behind the command",
    ),
    (
        "rolling-restart",
        "restart one node at a time, rack by rack; stop if the cluster is not healthy again within five minutes",
    ),
];

/// Returns every command, in the order of the table.
pub fn commands() -> Vec<AdminCommand> {
    let of_cluster = |(name, help)| AdminCommand { name, forms: vec![(String::from(name), help)], words: Vec::new() };
    let mut commands = Vec::from(OF_CLUSTER.map(of_cluster));
    for route in ROUTES {
        let Some(name) = name_of(route) else { continue };
        let parameters = route.parameters.iter().map(|Parameter { values, is_required, name }| {
            if *is_required { format!(" <{values}>") } else { format!(" [{name}=<{values}>]") }
        });
        let form = (format!("{name}{}", parameters.collect::<String>()), route.help);
        let words = route.parameters.iter().flat_map(|parameter| parameter.choices());
        match commands.iter_mut().find(|command| command.name == name) {
            Some(command) => {
                command.forms.push(form);
                command.words.extend(words);
            }
            None => commands.push(AdminCommand { name, forms: vec![form], words: words.collect() }),
        }
    }
    commands
}

/// Legacy documents are commands, too, but not legacy switches: those are there under newer names.
fn name_of(route: &HttpRoute) -> Option<&'static str> {
    match route.path.strip_prefix(V1) {
        Some(name) => Some(name),
        None if matches!(route.path, "/info" | "/metrics" | "/healthz" | "/readyz") => Some(&route.path[1..]),
        None => None,
    }
}

/// The list of all commands.
pub fn help() -> String {
    help_of(|_| true)
}

/// The list of all commands, in two groups.
pub fn grouped_help() -> String {
    const EVERYDAY: [&str; 10] = [
        "status",
        "check",
        "jobs",
        "slow-log",
        "hot-keys",
        "reload",
        "rolling-restart",
        "drain",
        "rebalance",
        "decommission",
    ];
    let everyday = EVERYDAY.map(|wanted| help_of(|name| name == wanted)).concat();
    format!("Everyday commands:\n\n{everyday}\nOther commands:\n\n{}", help_of(|name| !EVERYDAY.contains(&name)))
}

pub fn help_of(is_meant: impl Fn(&str) -> bool) -> String {
    let forms = commands().into_iter().filter(|command| is_meant(command.name)).flat_map(|command| command.forms);
    forms.map(|(form, help)| format!("{form}\n    {help}\n")).collect()
}

/// A request to a stats port.
#[derive(Debug, PartialEq, Eq)]
pub struct AdminCall {
    method: &'static str,
    path: String,
}

/// Converts words to a request. The error says how the command is written.
pub fn question(words: &[String]) -> Result<AdminCall, String> {
    let (name, words) = words.split_first().ok_or("a command is missing")?;
    let routes: Vec<&HttpRoute> = ROUTES.iter().filter(|route| name_of(route) == Some(name)).collect();
    if commands().iter().all(|command| command.name != name) {
        let names: Vec<&str> = commands().iter().map(|command| command.name).collect();
        return Err(format!("there is no command '{name}'; there are {}", names.join(", ")));
    }
    let query = routes.iter().find_map(|route| Some((route, query(route.parameters, words)?)));
    let Some((route, query)) = query else {
        return Err(format!("use {}", forms_of(name, |_| true)));
    };
    let method = if route.effect == Effect::Read { "GET" } else { "POST" };
    Ok(AdminCall { method, path: format!("{}{query}", route.path) })
}

/// The words in the order of the parameters, or as `name=value`. `None`: they do not fit. The node checks the values.
fn query(parameters: &[Parameter], words: &[String]) -> Option<String> {
    let mut given: Vec<(&str, &str)> = Vec::new();
    for word in words {
        let is_free = |parameter: &&Parameter| given.iter().all(|(name, _)| *name != parameter.name);
        let by_name = word.split_once('=').and_then(|(name, value)| {
            let parameter = parameters.iter().filter(is_free).find(|parameter| parameter.name == name)?;
            Some((parameter.name, value))
        });
        let in_order = || parameters.iter().find(is_free).map(|parameter| (parameter.name, word.as_str()));
        given.push(by_name.or_else(in_order)?);
    }
    let is_given = |parameter: &Parameter| given.iter().any(|(name, _)| *name == parameter.name);
    let is_complete = parameters.iter().all(|parameter| !parameter.is_required || is_given(parameter));
    let pairs = given
        .iter()
        .enumerate()
        .map(|(at, (name, value))| format!("{}{name}={}", if at == 0 { '?' } else { '&' }, encoded(value)));
    is_complete.then(|| pairs.collect())
}

/// The environment variable with the token, if it is not in the configuration.
pub const ADMIN_TOKEN: &str = "DYNOMITE_ADMIN_TOKEN";

/// An operator's credentials for requests that change a node.
#[derive(Default)]
pub struct Operator {
    pub token: Option<String>,
    /// `None`: nodes are asked in plaintext. Otherwise only a node of this host is, if TLS fails.
    pub tls: Option<Arc<ClientConfig>>,
}

/// Sends a request. The error says why there is no answer.
pub async fn send(host: &str, port: u16, question: &AdminCall, operator: &Operator) -> Result<FetchedDocument, String> {
    ask_as(host, port, question, operator).await.map_err(|why| format!("{host}:{port}: {why}"))
}

/// Runs a command of `dynomite admin` at a node, and returns the answer. The error says why it was not executed.
pub async fn change(host: &str, port: u16, words: &[&str], operator: &Operator) -> Result<String, String> {
    change_with_code(host, port, words, operator).await.map_err(|(_, why)| why)
}

/// The same as `change`, for a caller that handles some refusals.
pub async fn change_with_code(
    host: &str,
    port: u16,
    words: &[&str],
    operator: &Operator,
) -> Result<String, (ErrorCode, String)> {
    let other = |why| (ErrorCode::Other, why);
    let question = question(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>()).map_err(other)?;
    let answer = send(host, port, &question, operator).await.map_err(other)?;
    if answer.is_good() && is_understood(&question, &answer) {
        return Ok(answer.text());
    }
    let why = refusal(&answer);
    let reply: api::ErrorReply = serde_json::from_str(&answer.text()).unwrap_or_default();
    Err((reply.code.unwrap_or_default(), why))
}

/// Returns why a node has refused a request.
pub fn refusal(answer: &FetchedDocument) -> String {
    let text = answer.text();
    serde_json::from_str(&text).ok().and_then(|reply: api::ErrorReply| reply.error).unwrap_or(text)
}

/// Returns why an argument is wrong: what the node says, with the command in place of the path.
pub fn misuse(words: &[String], answer: &FetchedDocument) -> String {
    let why = refusal(answer);
    let forms = forms_of(words.first().map_or("", String::as_str), |form| form.contains('<'));
    why.split_once(": use ").map_or(why.clone(), |(why, _)| format!("{why}: use {forms}"))
}

fn forms_of(name: &str, is_meant: impl Fn(&str) -> bool) -> String {
    let command = commands().into_iter().find(|command| command.name == name);
    let forms = command.map_or_default(|command| command.forms);
    let forms = forms.into_iter().filter(|(form, _)| is_meant(form));
    let forms: Vec<String> = forms.map(|(form, _)| format!("dynomite admin {form}")).collect();
    forms.join(" or ")
}

/// C Dynomite answers every path that it does not know with OK.
pub fn is_understood(question: &AdminCall, answer: &FetchedDocument) -> bool {
    !question.path.starts_with(V1) || answer.text().starts_with(['{', '['])
}

/// Waits until no process answers there any more, or another one does.
pub async fn until_ended(host: &str, port: u16) {
    const PERIOD: Duration = Duration::from_millis(100);
    let pid = async || {
        // A node that is slow to answer has not ended.
        let question = AdminCall { method: "GET", path: "/v1/server".to_owned() };
        let answer = ask_as(host, port, &question, &Operator::default()).await.ok()?;
        serde_json::from_str::<api::Server>(&answer.text()).ok()?.pid
    };
    let first = pid().await;
    while first.is_some() && pid().await == first {
        tokio::time::sleep(PERIOD).await;
    }
}

pub async fn ask(host: &str, port: u16, path: &str) -> Result<FetchedDocument, String> {
    let question = AdminCall { method: "GET", path: path.to_owned() };
    tokio::time::timeout(CONNECT_TIMEOUT, ask_as(host, port, &question, &Operator::default()))
        .await
        .map_err(|_| "no complete answer in time".to_owned())?
}

async fn ask_as(host: &str, port: u16, question: &AdminCall, operator: &Operator) -> Result<FetchedDocument, String> {
    let mut head = http::stats_request(question.method, &question.path);
    if question.method == "POST" {
        head = head.header("Content-Length", 0);
    }
    if let Some(token) = &operator.token {
        head = head.header("Authorization", format!("Bearer {}", token.trim_end()).into_bytes());
    }
    let late = |_| "no complete answer in time".to_owned();
    let connect = async || tokio::time::timeout(CONNECT_TIMEOUT, http::connect(host, port)).await.map_err(late)?;
    let stream = connect().await?;
    let exchange = async {
        let Some(tls) = &operator.tls else {
            return http::send(stream, head, String::new(), ANSWER_BYTES_MAX).await;
        };
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|error| error.to_string())?;
        let is_local = super::http::is_local(&stream).unwrap_or(false);
        match TlsConnector::from(tls.clone()).connect(name, stream).await {
            Ok(stream) => http::send(stream, head, String::new(), ANSWER_BYTES_MAX).await,
            // An operator must be able to reload or restart a node whose certificate is missing or has expired.
            Err(_) if is_local => http::send(connect().await?, head, String::new(), ANSWER_BYTES_MAX).await,
            Err(error) => {
                Err(format!("the admin token needs TLS, which has failed ({error}); run the command on that host"))
            }
        }
    };
    tokio::time::timeout(TIMEOUT, exchange).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_written_as_words() {
        let help = help();
        for line in [
            "status",
            "state",
            "state <standby|writes_only|resuming|normal>",
            "kernel <on|off>",
            "owners <KEY>",
            "peers <down|up|reset> <NAME|all>",
        ] {
            assert!(help.lines().any(|known| known == line), "{line}: {help}");
        }
        assert!(commands().iter().all(|command| !command.name.contains(['/', '_'])));
    }

    #[track_caller]
    fn check(line: &str, wanted: Result<&str, &str>) {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let question = question(&words).map(|question| format!("{} {}", question.method, question.path));
        assert_eq!(question.as_deref().map_err(|why| why.as_str()), wanted, "{line}");
    }

    #[test]
    fn words_are_parameters_in_order_or_by_name() {
        check("state", Ok("GET /v1/state"));
        check("state standby", Ok("POST /v1/state?state=standby"));
        check("join", Ok("POST /v1/join"));
        check("info", Ok("GET /info"));
        check("owners a=b&c", Ok("GET /v1/owners?key=a%3Db%26c"));
        check("peers down 10.0.0.1:8101", Ok("POST /v1/peers?action=down&peer=10.0.0.1:8101"));
        check("consistency write=dc_quorum", Ok("POST /v1/consistency?write=dc_quorum"));
        check("consistency dc_one dc_quorum", Ok("POST /v1/consistency?read=dc_one&write=dc_quorum"));
        check("owners", Err("use dynomite admin owners <KEY>"));
        check(
            "state a b",
            Err("use dynomite admin state or dynomite admin state <standby|writes_only|resuming|normal>"),
        );
        check("join now", Err("use dynomite admin join"));
        let words = ["sleep".to_owned()];
        assert!(question(&words).expect_err("unknown").starts_with("there is no command 'sleep'; there are status, "));
    }
}
