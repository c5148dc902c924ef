//! `dynomite admin`: asks a running node, or changes it.
//! Owns: which node is asked, with which credentials, and the exit codes.

mod members;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use dynomite_base::{HostPort, address};
use dynomite_user::admin::client::{self, ADMIN_TOKEN, Operator};
use dynomite_user::admin::status::{self, MemberRow, StatusFormat};
use dynomite_user::admin::{api, check, kernel_usage, rolling, text};
use dynomite_user::config::{self, LoadedConfig};

use crate::arguments::CommandLine;

/// Follows the list of commands, in the help and in the manual.
pub const NOTES: &str = "--json prints the answer as JSON. With --wait, drain returns when the node has ended, leave when it has left, and check when the cluster is healthy.\n\
                         reload --all reloads every member. remove, leave, rebalance and decommission refuse to exceed a datastore's maxmemory, and remove and decommission refuse to risk writes; --force goes on all the same.\n\
                         Exit codes: 0 done, 1 refused by the node, not healthy or unknown --option, 2 wrong command, argument or configuration, 3 no answer.";

/// The node has refused the request, or could not execute it; or the cluster is not healthy.
const REFUSED: u8 = 1;
/// There is no such command, argument or configuration.
const MISUSED: u8 = 2;
/// There was no answer.
const UNREACHED: u8 = 3;

/// The node that a command asks.
struct AskedNode {
    stats: HostPort,
    /// The credentials for changes of the node.
    operator: Operator,
    seed_file: Option<PathBuf>,
}

fn configured_node(loaded: LoadedConfig) -> anyhow::Result<AskedNode> {
    if loaded.line("admin_token").is_some()
        && loaded.config.admin_token.is_none()
        && std::env::var(ADMIN_TOKEN).is_err()
    {
        anyhow::bail!("admin_token has no value: set the environment variable that it names, or {ADMIN_TOKEN}");
    }
    let mut config = loaded.config;
    let errors = config.read_secrets();
    if let Some((key, why)) = errors.iter().find(|(key, _)| key.starts_with("admin_token")) {
        anyhow::bail!("{key} {why}");
    }
    let operator = dynomite_user::daemon::operator_of(&config).map_err(anyhow::Error::msg)?;
    Ok(AskedNode { stats: config.stats_listen, operator, seed_file: config.seed_file })
}

/// Returns the node at this host's default port. The installed file has its address and its token, if this user may read them.
fn default_node(arguments: &CommandLine) -> AskedNode {
    let default = HostPort { host: "127.0.0.1".to_owned(), port: 22222 };
    if arguments.stats_addr.is_none()
        && arguments.stats_port.is_none()
        && let Ok(loaded) = config::load_for_operator(config::INSTALLED_FILE.as_ref())
        && let Ok(node) = configured_node(loaded)
        && node.stats.port == default.port
    {
        return node;
    }
    AskedNode { stats: default, operator: Operator::default(), seed_file: None }
}

/// Returns the node that is asked, by default the one of the configuration.
fn node_of(arguments: &CommandLine) -> anyhow::Result<AskedNode> {
    let path = arguments.conf_file();
    let AskedNode { stats: configured, mut operator, seed_file } = match arguments.conf_file.is_some() || path.exists()
    {
        true => configured_node(config::load_for_operator(&path).map_err(anyhow::Error::from)?)?,
        false => default_node(arguments),
    };
    // Not an option: other users of the machine see the command line.
    if let Ok(token) = std::env::var(ADMIN_TOKEN) {
        operator.token = Some(token);
    }
    // An IPv6 address has several colons, and may lack its brackets.
    if let Some(text) = arguments.stats_addr.as_deref().filter(|text| text.matches(':').count() == 1) {
        anyhow::ensure!(address::host_port(text).is_ok(), "-a {text} is not HOST or HOST:PORT");
    }
    let with_port = arguments.stats_addr.as_deref().and_then(|text| address::advertised(text).ok());
    let with_port = with_port.filter(|given| given.port != 0);
    let port = arguments.stats_port.or(with_port.as_ref().map(|given| given.port)).unwrap_or(configured.port);
    let host = with_port.map(|given| given.host).or_else(|| arguments.stats_addr.clone());
    let host = host.unwrap_or_else(|| configured.local_host().to_owned());
    Ok(AskedNode { stats: HostPort { host, port }, operator, seed_file })
}

/// The options that only `admin` has.
#[derive(Clone, Copy)]
pub struct Flags {
    pub as_json: bool,
    pub for_all: bool,
    pub is_forced: bool,
}

/// The stats port of the asked node, and the credentials for all nodes.
type Target<'a> = (&'a str, u16, &'a Operator);

/// Asks a running node.
pub fn admin(arguments: &CommandLine, words: &[String], flags: Flags) -> anyhow::Result<ExitCode> {
    let as_json = flags.as_json;
    let mut out = io::stdout().lock();
    if words.first().is_none_or(|word| word == "help") || arguments.help {
        let asked = words.iter().find(|word| *word != "help");
        let help = asked.map_or_else(client::grouped_help, |asked| client::help_of(|name| asked == name));
        if help.is_empty() {
            return Ok(fail(MISUSED, "there is no such command; `dynomite admin` lists them"));
        }
        writeln!(
            out,
            "Usage: dynomite admin [-c FILE] [-a ADDRESS[:PORT]] [-s PORT] COMMAND [--json]\n\n{help}\n{NOTES}"
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    let name = words[0].as_str();
    if arguments.wait && name != "drain" && words != ["check"] && name != "leave" {
        return Ok(fail(MISUSED, "--wait is for 'drain', 'leave' and 'check'"));
    }
    if flags.for_all && (words != ["reload"] || as_json) {
        return Ok(fail(MISUSED, "--all is for 'reload', without --json"));
    }
    if flags.is_forced && !["remove", "leave", "rebalance", "decommission"].contains(&name) {
        return Ok(fail(MISUSED, "--force is for 'remove', 'leave', 'rebalance' and 'decommission'"));
    }
    if arguments.apply && words != ["rebalance"] {
        return Ok(fail(MISUSED, "--apply is for 'rebalance'"));
    }
    let is_of_cluster =
        name == "decommission" || words.len() == 1 && client::OF_CLUSTER.iter().any(|(known, _)| *known == name);
    let mut words = words.to_vec();
    words.extend((arguments.wait && words == ["leave"]).then(|| "now".to_owned()));
    // The word and the option mean the same.
    let has_word = name == "remove" && words.len() > 2;
    words.extend((name == "remove" && flags.is_forced && words.len() == 2).then(|| "force".to_owned()));
    let flags = Flags { is_forced: flags.is_forced || has_word, ..flags };
    if arguments.dry_run {
        if words.first().is_none_or(|word| word != "repair") {
            return Ok(fail(MISUSED, "--dry-run is for 'repair'"));
        }
        words.insert(1, "dry_run".to_owned());
    }
    let words = words.as_slice();
    let question = match client::question(words) {
        Ok(question) => Some(question),
        Err(_) if is_of_cluster => None,
        Err(why) => return Ok(fail(MISUSED, &why)),
    };
    let AskedNode { stats: HostPort { host, port }, operator, seed_file } = match node_of(arguments) {
        Ok(node) => node,
        Err(why) => return Ok(fail(MISUSED, &format!("{why:#}"))),
    };
    if let Some(file) = seed_file.filter(|_| arguments.wait && name == "check") {
        // The node expects no new member before it has read a seed file that `init` has just changed.
        std::thread::sleep(dynomite_cluster::seeds::file::time_until_noticed(&file));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let target = (host.as_str(), port, &operator);
    let Some(question) = question.filter(|_| !flags.for_all) else {
        return Ok(match name {
            "rebalance" => runtime.block_on(members::rebalance(arguments.apply, flags, target)),
            "decommission" => runtime.block_on(members::decommission(&words[1..], flags, target)),
            name => runtime.block_on(of_cluster(name, arguments.wait, as_json, target))?,
        });
    };
    if let Err(why) = runtime.block_on(members::examine_departure(words, flags, target)) {
        return Ok(fail(REFUSED, &why));
    }
    let answer = match runtime.block_on(client::send(&host, port, &question, &operator)) {
        Ok(answer) => answer,
        Err(why) => return Ok(fail(UNREACHED, &why)),
    };
    if !answer.is_good() {
        return Ok(match answer.code {
            400 => fail(MISUSED, &client::misuse(words, &answer)),
            _ => fail(REFUSED, &client::refusal(&answer)),
        });
    }
    if !client::is_understood(&question, &answer) {
        return Ok(fail(REFUSED, &format!("{host}:{port} has no such command: is it C Dynomite?")));
    }
    let text = match name {
        _ if as_json => text::as_json(answer.text()),
        "jobs" if words.len() == 1 => runtime.block_on(status::jobs(&host, port, &answer.text())),
        "kernel" => kernel_usage::readable(&answer.text()),
        _ => text::readable(&answer.text()),
    };
    out.write_all(text.as_bytes())?;
    if arguments.wait && name == "leave" {
        return Ok(runtime.block_on(members::until_left(flags, target)));
    }
    if arguments.wait {
        runtime.block_on(client::until_ended(&host, port));
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command that asks every member.
async fn of_cluster(
    name: &str,
    waits: bool,
    as_json: bool,
    (host, port, operator): Target<'_>,
) -> anyhow::Result<ExitCode> {
    let print = |text: &str| io::stdout().write_all(text.as_bytes());
    if name == "rolling-restart" || name == "reload" {
        let tell = |line: &str| _ = print(&format!("{line}\n"));
        let changed = match status::survey(host, port, false).await {
            Err(why) => return Ok(fail(UNREACHED, &why)),
            Ok(members) if name == "reload" => rolling::reload(&members, (host, port, operator), tell).await,
            Ok(_) => rolling::restart(host, port, operator, tell).await,
        };
        return Ok(changed.map_or_else(|why| fail(REFUSED, &why), |()| ExitCode::SUCCESS));
    }
    let judged = async |survey: Result<Vec<MemberRow>, String>| {
        let mut members = survey?;
        status::add_key_names(&mut members, port, operator).await;
        let check = check::judge(&members);
        Ok((if as_json { api::to_line(&check) } else { check::text(&check) }, if check.healthy { 0 } else { REFUSED }))
    };
    let result = match name {
        "status" => {
            let format = if as_json { StatusFormat::Json } else { StatusFormat::Table };
            status::status(host, port, format).await.map(|text| (text, 0))
        }
        _ if waits => judged(Ok(rolling::until_healthy(host, port).await)).await,
        _ => judged(status::survey(host, port, false).await).await,
    };
    match result {
        // The exit code counts also if nobody reads the text.
        Ok((text, code)) => {
            let _ = print(&text);
            Ok(ExitCode::from(code))
        }
        Err(why) => Ok(fail(UNREACHED, &why)),
    }
}

#[cfg(feature = "top")]
pub fn top(arguments: &CommandLine) -> anyhow::Result<ExitCode> {
    let AskedNode { stats: HostPort { host, port }, operator, .. } = node_of(arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let question = client::question(&["overview".to_owned()]).map_err(anyhow::Error::msg)?;
    dynomite_user::top::run(move || {
        let answer = runtime.block_on(client::send(&host, port, &question, &operator))?;
        if answer.is_good() { Ok(answer.text()) } else { Err(client::refusal(&answer)) }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns what the running node of this configuration would do with it. Empty: nothing, or no such node answers.
pub fn differences(loaded: &LoadedConfig) -> Vec<String> {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let listen = &loaded.config.stats_listen;
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let asked =
        async { tokio::time::timeout(TIMEOUT, client::ask(listen.local_host(), listen.port, "/v1/config")).await };
    let Ok(Ok(answer)) = runtime.block_on(asked) else { return Vec::new() };
    let running: Vec<api::Setting> = serde_json::from_str(&answer.text()).unwrap_or_default();
    let settings = loaded.settings();
    let value_of = |name: &str| running.iter().find(|old| old.option == name).map(|old| old.value.as_str());
    let is_same = |name: &str| settings.iter().any(|new| new.name == name && value_of(name) == Some(new.shown()));
    if !is_same("dyn_listen") {
        return Vec::new();
    }
    let changed = settings.iter().filter_map(|new| {
        let value = value_of(&new.name).filter(|value| *value != new.shown())?;
        let shown = |value: &str| if value.is_empty() { "unset".to_owned() } else { value.to_owned() };
        let how = if new.is_live { "changes with a reload" } else { "needs a restart" };
        Some(format!("the running node {how}: {}: {} -> {}", new.name, shown(value), shown(new.shown())))
    });
    changed.collect()
}

fn fail(code: u8, why: &str) -> ExitCode {
    let _ = writeln!(io::stderr(), "dynomite: {}", why.trim_end());
    ExitCode::from(code)
}
