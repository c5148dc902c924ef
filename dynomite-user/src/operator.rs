//! `dynomite admin`: asks a running node, or changes it.
//! Owns: which node is asked, with which credentials, and the exit codes.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use dynomite_base::{HostPort, address};
use dynomite_tls::operators;
use dynomite_user::admin::client::{self, ADMIN_TOKEN, Operator};
use dynomite_user::admin::status::{self, MemberRow, StatusFormat};
use dynomite_user::admin::{api, check, rebalance, rolling, text};
use dynomite_user::config::{self, LoadedConfig};

use crate::arguments::CommandLine;

/// Follows the list of commands, in the help and in the manual.
pub const NOTES: &str = "--json prints the answer as JSON. With --wait, drain returns when the node has ended, and check when the cluster is healthy.\n\
                         Exit codes: 0 done, 1 refused by the node, not healthy or unknown --option, 2 wrong command, argument or configuration, 3 no answer.";

/// The node has refused the request, or could not execute it; or the cluster is not healthy.
const REFUSED: u8 = 1;
/// There is no such command, argument or configuration.
const MISUSED: u8 = 2;
/// There was no answer.
const UNREACHED: u8 = 3;

/// Returns where the node of this configuration is asked, and what permits to change it.
fn operator_of(loaded: LoadedConfig) -> anyhow::Result<(HostPort, Operator)> {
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
    let tls = match config.stats_tls.are_absent() {
        true => None,
        false => Some(operators::client(&config.stats_tls).map_err(|why| anyhow::anyhow!("stats_tls: {why}"))?),
    };
    Ok((config.stats_listen, Operator { token: config.admin_token, tls }))
}

/// Returns the node that is asked, by default the one of the configuration.
fn node_of(arguments: &CommandLine) -> anyhow::Result<(String, u16, Operator)> {
    let path = arguments.conf_file();
    let (configured, mut operator) = match arguments.conf_file.is_some() || path.exists() {
        true => operator_of(config::load_for_operator(&path).map_err(anyhow::Error::from)?)?,
        false => (HostPort { host: "127.0.0.1".to_owned(), port: 22222 }, Operator::default()),
    };
    // Not an option: other users of the machine see the command line.
    if let Ok(token) = std::env::var(ADMIN_TOKEN) {
        operator.token = Some(token);
    }
    let with_port = arguments.stats_addr.as_deref().and_then(|text| address::advertised(text).ok());
    let with_port = with_port.filter(|given| given.port != 0);
    let port = arguments.stats_port.or(with_port.as_ref().map(|given| given.port)).unwrap_or(configured.port);
    let host = with_port.map(|given| given.host).or_else(|| arguments.stats_addr.clone());
    Ok((host.unwrap_or_else(|| configured.local_host().to_owned()), port, operator))
}

/// Asks a running node.
pub fn admin(arguments: &CommandLine, words: &[String], as_json: bool) -> anyhow::Result<ExitCode> {
    let mut out = io::stdout().lock();
    if words.first().is_none_or(|word| word == "help") || arguments.help {
        let asked = words.iter().find(|word| *word != "help");
        let help = client::help_of(|name| asked.is_none_or(|asked| asked == name));
        if help.is_empty() {
            return Ok(fail(MISUSED, "there is no such command; `dynomite admin` lists them"));
        }
        writeln!(
            out,
            "Usage: dynomite admin [-c FILE] [-a ADDRESS[:PORT]] [-s PORT] COMMAND [--json]\n\n{help}\n{NOTES}"
        )?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.wait && words != ["drain"] && words != ["check"] {
        return Ok(fail(MISUSED, "--wait is for 'drain' and 'check'"));
    }
    if arguments.apply && words != ["rebalance"] {
        return Ok(fail(MISUSED, "--apply is for 'rebalance'"));
    }
    let is_of_cluster = matches!(words, [name] if client::OF_CLUSTER.iter().any(|(known, _)| known == name));
    let mut words = words.to_vec();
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
    let (host, port, operator) = match node_of(arguments) {
        Ok(node) => node,
        Err(why) => return Ok(fail(MISUSED, &format!("{why:#}"))),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let Some(question) = question else {
        return Ok(match words[0].as_str() {
            "rebalance" => runtime.block_on(rebalance(arguments.apply, as_json, (&host, port, &operator))),
            name => runtime.block_on(of_cluster(name, arguments.wait, as_json, (&host, port, &operator)))?,
        });
    };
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
    let text = if as_json { text::as_json(answer.text()) } else { text::readable(&answer.text()) };
    out.write_all(text.as_bytes())?;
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
    (host, port, operator): (&str, u16, &Operator),
) -> anyhow::Result<ExitCode> {
    let print = |text: &str| io::stdout().write_all(text.as_bytes());
    if name == "rolling-restart" {
        if let Err(why) = status::survey(host, port, false).await {
            return Ok(fail(UNREACHED, &why));
        }
        let restarted = rolling::restart(host, port, operator, |line| _ = print(&format!("{line}\n"))).await;
        return Ok(restarted.map_or_else(|why| fail(REFUSED, &why), |()| ExitCode::SUCCESS));
    }
    let judged = |members: Vec<MemberRow>| {
        let check = check::judge(&members);
        (if as_json { api::to_line(&check) } else { check::text(&check) }, if check.healthy { 0 } else { REFUSED })
    };
    let result = match name {
        "status" => {
            let format = if as_json { StatusFormat::Json } else { StatusFormat::Table };
            status::status(host, port, format).await.map(|text| (text, 0))
        }
        _ if waits => rolling::until(rolling::problems, (host, port), Duration::MAX).await.map(judged),
        _ => status::survey(host, port, false).await.map(judged),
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

async fn rebalance(applies: bool, as_json: bool, (host, port, operator): (&str, u16, &Operator)) -> ExitCode {
    // The work goes on if nobody reads the text.
    let print = |text: &str| _ = io::stdout().write_all(text.as_bytes());
    let show = |members: &[MemberRow]| {
        let plan = rebalance::plan(members);
        print(&if as_json { api::to_line(&plan) } else { rebalance::text(&plan) });
    };
    let say = |line: &str| print(&if as_json { String::new() } else { format!("{line}\n") });
    match status::survey(host, port, false).await {
        Err(why) => return fail(UNREACHED, &why),
        Ok(_) if applies => {}
        Ok(members) => {
            show(&members);
            say("With --apply the nodes make these moves, and delete the keys that they do not own.");
            return ExitCode::SUCCESS;
        }
    }
    let mut run = rebalance::Run::new(host, port, operator);
    let applied = async {
        let members = run.begin().await?;
        show(&members);
        run.apply(members, say).await
    };
    match applied.await {
        Ok(()) => {
            say("The cluster is balanced, and each node has only the keys that it owns.");
            ExitCode::SUCCESS
        }
        Err(why) => fail(REFUSED, &format!("the rebalance has stopped, and goes on when it is run again:\n{why}")),
    }
}

#[cfg(feature = "top")]
pub fn top(arguments: &CommandLine) -> anyhow::Result<ExitCode> {
    let (host, port, operator) = node_of(arguments)?;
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
