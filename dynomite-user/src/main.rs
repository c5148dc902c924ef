//! The main program: from command line arguments to an exit code.

mod arguments;
mod background;
mod operator;
mod pid_file;

use std::ffi::OsString;
use std::io::{self, BufRead as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};
use std::sync::Arc;

use anyhow::Context as _;
use dynomite_base::log::Log;
use dynomite_base::stats::render;
use dynomite_base::{VERSION, always};
use dynomite_cluster::seeds::environment;
use dynomite_fastpath::{guard, probe};
use dynomite_ring::{HashKind, describe};
use dynomite_user::config::{self, Invalid, LoadedConfig, Lookup, Problem, located};
use dynomite_user::daemon::handover::parent::Parent;
use dynomite_user::daemon::handover::{self, Takeover};
use dynomite_user::daemon::reload::{self, ConfigLoader};
use dynomite_user::daemon::{self, Ended, RunOptions, members};

use crate::config::advertise;
use arguments::{CONF_FILE, CliCommand, CommandLine};
use background::{Detached, StartReport};
use pid_file::PidFile;

/// Prints a line to standard error. It is not an error if the reader has closed the pipe (`| head`).
macro_rules! tell {
    ($($part:tt)*) => { let _ = writeln!(io::stderr(), $($part)*); };
}

fn main() -> ExitCode {
    if let Some(parent) = Parent::of_environment() {
        return parent.stay();
    }
    if let Some(code) = handover::detach() {
        return code;
    }
    if let Some(help) = arguments::help_of_command(std::env::args_os()) {
        return or_say(io::stdout().write_all(help.as_bytes()).map(|()| ExitCode::SUCCESS).map_err(Into::into));
    }
    let arguments = match arguments::parse(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(refused) => {
            tell!("{}", refused.message);
            if refused.help {
                tell!("\n{}", arguments::help());
            }
            return ExitCode::FAILURE;
        }
    };
    let has_own_help = matches!(arguments.command, Some(CliCommand::Admin { .. }));
    if arguments.help && !has_own_help || arguments.version || arguments.describe_stats {
        return print(&arguments);
    }
    match &arguments.command {
        _ if arguments.test_conf => test_conf(&arguments),
        Some(CliCommand::Hash { keys }) => or_say(hash(&arguments, keys)),
        Some(CliCommand::KernelCheck) => or_say(kernel_check(&arguments)),
        Some(CliCommand::Datastore) => or_say(datastore(&arguments)),
        Some(CliCommand::Admin { words, json, all, force }) => or_say(operator::admin(
            &arguments,
            words,
            operator::Flags { as_json: *json, for_all: *all, is_forced: *force },
        )),
        #[cfg(feature = "tools")]
        Some(CliCommand::Tool(tool)) => or_say(tool.run(&arguments.conf_file()).map(|()| ExitCode::SUCCESS)),
        #[cfg(feature = "top")]
        Some(CliCommand::Top) => or_say(operator::top(&arguments)),
        Some(CliCommand::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut arguments::completed(), "dynomite", &mut script);
            or_say(io::stdout().write_all(&script).map(|()| ExitCode::SUCCESS).map_err(Into::into))
        }
        Some(CliCommand::Manual { page }) => or_say(manual(page)),
        None => or_say(run(&arguments)),
    }
}

fn manual(name: &str) -> anyhow::Result<ExitCode> {
    // The parser allows no other names.
    let page = arguments::manual::PAGES.iter().find(|page| page.name == name).context("no such page")?;
    io::stdout().write_all((page.text)().as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Help, version and stats: whatever is asked for, in one go.
fn print(arguments: &CommandLine) -> ExitCode {
    let parts = [
        Some(format!("This is dynomite-{VERSION}\n")),
        arguments.help.then(arguments::help),
        arguments.describe_stats.then(render::describe),
    ];
    let text: String = parts.into_iter().flatten().map(|part| part + "\n").collect();
    // Scripts for C Dynomite read the output of -h, -V and -D from standard error.
    let _ = match std::env::args_os().any(|word| word == "--help" || word == "--version") {
        true => io::stdout().write_all(text.as_bytes()),
        false => io::stderr().write_all(text.as_bytes()),
    };
    ExitCode::SUCCESS
}

impl CommandLine {
    fn conf_file(&self) -> PathBuf {
        self.conf_file.clone().unwrap_or_else(|| CONF_FILE.into())
    }

    /// Applies options of the command line that override the file.
    fn apply(&self, loaded: &mut LoadedConfig) {
        let has = |key| loaded.given.contains_key(key);
        let (mbuf_size, max_msgs) = (has("mbuf_size"), has("max_msgs"));
        let config = &mut loaded.config;
        let mut overridden = Vec::new();
        if let Some(port) = self.stats_port {
            config.stats_listen.port = port;
        }
        if let Some(host) = &self.stats_addr {
            config.stats_listen.host.clone_from(host);
        }
        if self.stats_port.is_some() || self.stats_addr.is_some() {
            overridden.push(("stats_listen", config.stats_listen.to_string()));
        }
        if let (Some(bytes), false) = (self.mbuf_size, mbuf_size) {
            config.mbuf_size = bytes;
            overridden.push(("mbuf_size", bytes.to_string()));
        }
        if let (Some(count), false) = (self.max_msgs, max_msgs) {
            config.max_msgs = count;
            overridden.push(("max_msgs", count.to_string()));
        }
        if let Some(workers) = self.workers {
            config.workers = workers;
            overridden.push(("workers", workers.to_string()));
        }
        if self.gossip {
            config.enable_gossip = true;
            overridden.push(("enable_gossip", "true".to_owned()));
        }
        loaded.override_with(overridden);
    }
}

fn or_say(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        let is_unheard = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
        if error.downcast_ref().is_some_and(is_unheard) {
            return ExitCode::SUCCESS;
        }
        tell!("dynomite: {error:#}");
        ExitCode::FAILURE
    })
}

/// Returns the settings of the file and the command line, and every error that would prevent a start.
fn examine(arguments: &CommandLine, path: &Path, seeds: bool) -> (LoadedConfig, Vec<Problem>) {
    let lookup = Lookup { datastore: !arguments.embedded_datastore, seeds };
    let (mut loaded, mut problems) = config::examine(path, |loaded| arguments.apply(loaded), lookup);
    if problems.is_empty() {
        problems.extend(members::topology(&loaded.config).err().unwrap_or_default());
        match advertise::seed_provider(&loaded.config, &environment) {
            Ok(Some(provider)) if seeds => loaded.warnings.extend(provider.check().into_iter().map(Problem::of_file)),
            Ok(_) => {}
            Err(problem) => problems.push(Problem::of_file(problem)),
        }
        for name in daemon::kernel::missing_interfaces(&loaded.config) {
            let text = format!(
                "directive \"interface\" has '{name}', which this host does not have; `ip link` lists the names"
            );
            loaded.warnings.push(Problem { line: loaded.line("kernel"), text });
        }
        match daemon::descriptors_advice(&loaded.config) {
            Ok(advice) => loaded.warnings.extend(advice.map(Problem::of_file)),
            Err(problem) => problems.push(Problem::of_file(problem)),
        }
    }
    (loaded, problems)
}

/// Prints all errors, then the result.
fn test_conf(arguments: &CommandLine) -> ExitCode {
    let path = &arguments.conf_file();
    let say = |problems: &[Problem], kind: &str| {
        for problem in problems {
            tell!("dynomite: {kind}{}", located(path, problem));
        }
    };
    let (loaded, problems) = examine(arguments, path, true);
    say(&loaded.warnings, "warning: ");
    say(&problems, "");
    tell_verdict(path, problems.is_empty());
    if !problems.is_empty() {
        return ExitCode::FAILURE;
    }
    operator::differences(&loaded).iter().for_each(|difference| {
        tell!("dynomite: {difference}");
    });
    ExitCode::SUCCESS
}

/// Shows where keys are stored. Without a configuration: the tokens with default settings.
fn hash(arguments: &CommandLine, keys: &[OsString]) -> anyhow::Result<ExitCode> {
    let path = arguments.conf_file();
    let given = arguments.conf_file.is_some() || path.exists();
    let topology = match given {
        true => {
            let mut config = config::load(&path).map_err(anyhow::Error::from)?.config;
            let provider = advertise::seed_provider(&config, &environment).map_err(anyhow::Error::msg)?;
            match provider.map(|mut provider| provider.start()) {
                Some(Ok(seeds)) => members::add_seeds(&mut config, seeds),
                Some(Err(why)) => {
                    tell!("dynomite: warning: {why}; the owners are those of dyn_seeds");
                }
                None => {}
            }
            let topology = members::topology(&config).map_err(|problems| Invalid { path, problems })?;
            Some((topology, config.partitioner))
        }
        false => None,
    };
    let show = |key: &[u8]| match &topology {
        Some((topology, partitioner)) => describe(topology, partitioner, [key]),
        None => {
            format!("{}  {} = {}\n", key.escape_ascii(), HashKind::default().name(), HashKind::default().token(key).0)
        }
    };
    let mut out = io::stdout().lock();
    for key in keys {
        out.write_all(show(key.as_bytes()).as_bytes())?;
    }
    if keys.is_empty() {
        for key in io::stdin().lock().split(b'\n') {
            out.write_all(show(&key?).as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Shows what this kernel supports, tested with artificial connections and packets, with timings or reasons.
fn kernel_check(arguments: &CommandLine) -> anyhow::Result<ExitCode> {
    let path = arguments.conf_file();
    raise_descriptor_limit();
    let config = match arguments.conf_file.is_some() || path.exists() {
        true => Some(config::load(&path).map_err(anyhow::Error::from)?.config),
        false => None,
    };
    let mut out = io::stdout().lock();
    let kernel = nix::sys::utsname::uname()?;
    writeln!(out, "kernel {}", kernel.release().to_string_lossy())?;
    let proven = match &config {
        Some(config) => daemon::kernel::check(config),
        None => daemon::kernel::check_machine(),
    };
    if let Ok(proven) = &proven {
        for (program, steps) in proven.path.walked() {
            writeln!(out, "program {program}: {steps} steps of the verifier")?;
        }
    }
    let guard = probe::guard();
    if let Ok((guard, _)) = &guard {
        writeln!(out, "program guard: {} steps of the verifier", guard.walked)?;
    }
    let guard = guard.as_ref().map(|(_, trials)| trials);
    let mut all_can = true;
    let wants_local = config.as_ref().is_some_and(|config| config.kernel.wants_local_clients());
    let local = probe::local_parts(&proven).into_iter().filter(|_| wants_local);
    for (part, result) in [("route", probe::route(&proven))].into_iter().chain(local).chain([("guard", guard)]) {
        match result {
            Ok(trials) => {
                writeln!(out, "{part}: yes")?;
                for trial in trials {
                    writeln!(out, "  {:>9.1} ms  {}", trial.took.as_secs_f64() * 1e3, trial.name)?;
                }
            }
            Err(off) => {
                writeln!(out, "{part}: no, {off}")?;
                all_can = false;
            }
        }
    }
    // The guard is not attached, because that may reset a network card.
    for name in config.iter().flat_map(|config| &config.kernel.interfaces) {
        match guard::interface(name) {
            Ok(_) => writeln!(out, "interface {name}: there")?,
            Err(error) => {
                writeln!(out, "interface {name}: no, {error}")?;
                all_can = false;
            }
        }
    }
    Ok(if all_can { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn install_log(arguments: &CommandLine) -> anyhow::Result<Log> {
    Log::install(arguments.verbosity, arguments.output.as_deref()).with_context(|| {
        let file = arguments.output.as_deref().unwrap_or(Path::new("stderr"));
        format!("opening log file '{}' failed", file.display())
    })
}

fn datastore(arguments: &CommandLine) -> anyhow::Result<ExitCode> {
    let _log = install_log(arguments)?;
    let path = arguments.conf_file();
    let (loaded, problems) = examine(arguments, &path, false);
    if !problems.is_empty() {
        return Ok(cannot_start(arguments, &Invalid { path, problems }));
    }
    raise_descriptor_limit();
    match daemon::embedded_server::serve(&loaded.config)? {}
}

fn run(arguments: &CommandLine) -> anyhow::Result<ExitCode> {
    let log = install_log(arguments)?;
    let path = arguments.conf_file();
    // Names of seeds are looked up while the node runs.
    let (loaded, problems) = examine(arguments, &path, false);
    if !problems.is_empty() {
        return Ok(cannot_start(arguments, &Invalid { path, problems }));
    }
    log.set_format(reload::log_format(&loaded.config));
    let takeover = Takeover::receive().context("the sockets of the process before this one")?;
    // The replaced process has no terminal any more.
    let report = match arguments.daemonize && takeover.is_none() {
        false => StartReport::default(),
        true => match background::detach().context("cannot become a daemon")? {
            Detached::Command(started) => return started.map(|()| ExitCode::SUCCESS).map_err(anyhow::Error::msg),
            Detached::Daemon(report) => report,
        },
    };
    // It is removed when this function ends.
    let pid_file = arguments.pid_file.as_deref().map(PidFile::prepare).transpose();
    let pid_file = pid_file.inspect_err(|error| report.failed(error))?.map(Arc::new);
    let when_serving = {
        let (pid_file, report) = (pid_file.as_ref().map(Arc::downgrade), report.clone());
        Box::new(move || {
            if let Some(Err(error)) = pid_file.and_then(|file| file.upgrade()).map(|file| file.write()) {
                tracing::error!("{error:#}");
            }
            report.serves();
        })
    };
    always!("dynomite-{VERSION} started on pid {}", process::id());
    for warning in &loaded.warnings {
        tracing::warn!("{}", located(&path, warning));
    }
    raise_descriptor_limit();
    let options = RunOptions {
        log,
        embedded_datastore: arguments.embedded_datastore,
        admin_operation: arguments.admin_operation.unwrap_or(0),
        examine: Some(reexamine(arguments, &path)?),
        takeover,
        is_watched: is_watched(arguments),
        when_serving,
    };
    match daemon::run(loaded, options) {
        Ok(Ended::Exit(code)) => Ok(code),
        Ok(Ended::Parent(parent)) => Ok(parent.begin()),
        Err(error) => {
            // Standard error may be that log, or the null device.
            tracing::error!("{error:#}");
            report.failed(&error);
            Ok(ExitCode::FAILURE)
        }
    }
}

/// Returns true if the end of this process may be taken for the end of the node. systemd is told which process to watch, unless it is
/// that of a host and this is process 1 of a container.
fn is_watched(arguments: &CommandLine) -> bool {
    process::id() == 1 || !arguments.daemonize && std::env::var_os("NOTIFY_SOCKET").is_none()
}

/// Returns how a running node reads its configuration again.
fn reexamine(arguments: &CommandLine, path: &Path) -> io::Result<ConfigLoader> {
    let (arguments, path) = (arguments.clone(), std::path::absolute(path)?);
    Ok(Arc::new(move || {
        let (loaded, problems) = examine(&arguments, &path, false);
        let texts = [&problems, &loaded.warnings].map(|all| all.iter().map(|one| located(&path, one)).collect());
        (loaded, texts)
    }))
}

fn cannot_start(arguments: &CommandLine, invalid: &Invalid) -> ExitCode {
    for problem in &invalid.problems {
        let text = located(&invalid.path, problem);
        tracing::error!("conf: {text}");
        if arguments.output.is_some() {
            tell!("dynomite: {text}");
        }
    }
    tell_verdict(&invalid.path, false);
    ExitCode::FAILURE
}

fn tell_verdict(path: &Path, is_valid: bool) {
    let verdict = match is_valid {
        true => "syntax is valid",
        false if path.exists() => "syntax is invalid",
        false => "does not exist",
    };
    tell!("dynomite: configuration file '{}' {verdict}", path.display());
}

/// Every client needs a descriptor, and the usual limit of a shell is a thousand.
fn raise_descriptor_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map(|()| hard));
    match raised {
        Ok(limit) => tracing::debug!("{limit} descriptors"),
        Err(error) => tracing::warn!("the limit on open files cannot be raised: {error}"),
    }
}
