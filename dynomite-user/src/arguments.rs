//! The command line.
//! Owns: options with their help, and error messages on which existing scripts depend. Has no side effects.

pub mod manual;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use dynomite_base::log::{LEVEL_DEFAULT, LEVEL_MAX};
use dynomite_user::admin::client;

pub const CONF_FILE: &str = "conf/dynomite.yml";

/// A Dynamo layer over Redis and Memcached: replication across racks and datacenters
#[derive(Parser, Clone, Debug)]
#[command(
    name = "dynomite",
    disable_help_flag = true,
    disable_version_flag = true,
    disable_help_subcommand = true,
    infer_long_args = true,
    args_override_self = true
)]
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Option<CliCommand>,
    /// Show this help and exit
    #[arg(short, short_alias = '?', long)]
    pub help: bool,
    /// Show the version and exit
    #[arg(short = 'V', long)]
    pub version: bool,
    /// Check the configuration, report every problem, and exit
    #[arg(short, long)]
    pub test_conf: bool,
    /// Run in the background
    #[arg(short, long)]
    pub daemonize: bool,
    /// Describe all stats and exit
    #[arg(short = 'D', long)]
    pub describe_stats: bool,
    /// Log level: 0 almost nothing, 11 everything
    #[arg(short, long, value_name = "N", value_parser = verbosity, default_value_t = LEVEL_DEFAULT)]
    pub verbosity: u8,
    /// Log to this file instead of standard error
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Configuration file [default: conf/dynomite.yml]
    #[arg(short, long, value_name = "FILE")]
    pub conf_file: Option<PathBuf>,
    /// Write the process id to this file
    #[arg(short, long, value_name = "FILE")]
    pub pid_file: Option<PathBuf>,
    /// Port for stats, overrides the one in stats_listen
    #[arg(short, long, value_name = "N", value_parser = stats_port)]
    pub stats_port: Option<u16>,
    /// Address for stats, overrides the one in stats_listen; `admin` and `top` also take host:port
    #[arg(short = 'a', long, value_name = "ADDRESS")]
    pub stats_addr: Option<String>,
    /// Number of threads that serve clients, overrides `workers` in the configuration
    #[arg(long, value_name = "N", value_parser = workers)]
    pub workers: Option<usize>,
    /// Store data in this process instead of a datastore, for trying out and for tests
    #[arg(long)]
    pub embedded_datastore: bool,
    /// 1 or more: connect to no peer; 1: also delete only keys that this node owns
    #[arg(short = 'x', long, value_name = "N", value_parser = admin_operation)]
    pub admin_operation: Option<u32>,
    /// Same as enable_gossip
    #[arg(short, long)]
    pub gossip: bool,
    /// Deprecated: mbuf_size, used if the configuration does not set it
    #[arg(short, long, value_name = "N", value_parser = mbuf_size)]
    pub mbuf_size: Option<usize>,
    /// Deprecated: max_msgs, used if the configuration does not set it
    #[arg(short = 'M', long, value_name = "N", value_parser = max_msgs)]
    pub max_msgs: Option<usize>,
    /// For `admin drain`: return when the node has ended; for `admin leave`: when it has left; for `admin check`: when the cluster is healthy
    #[arg(long)]
    pub wait: bool,
    /// For `admin rebalance`: carry out the plan
    #[arg(long)]
    pub apply: bool,
    /// For `admin repair`: only count the keys that differ
    #[arg(long)]
    pub dry_run: bool,
    /// Ignored: stats are always current
    #[arg(short = 'i', long, value_name = "N", value_parser = number::<'i'>)]
    pub stats_interval: Option<u64>,
    /// Ignored
    #[arg(short = 'y', long, value_name = "TEXT")]
    pub admin_param: Option<String>,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum CliCommand {
    /// Show where keys are stored: hash, token and owners
    #[command(disable_help_flag = true)]
    Hash {
        /// Keys; read from standard input if none is given
        keys: Vec<OsString>,
    },
    /// Show which parts of the fast path this machine's kernel supports, and why others are not available
    #[command(disable_help_flag = true)]
    KernelCheck,
    /// Serve as the datastore of -c, in memory, for trying out a node without Redis or memcached
    #[command(disable_help_flag = true)]
    Datastore,
    /// Ask a running node, or change it, at the stats port of -c, or of -a and -s; alone: list the commands
    #[command(disable_help_flag = true)]
    Admin {
        /// A command and its arguments
        words: Vec<String>,
        /// Print the answer as JSON
        #[arg(long)]
        json: bool,
        /// For `reload`: reload every member, unless the file of one is invalid
        #[arg(long)]
        all: bool,
        /// For `remove`, `leave`, `rebalance` and `decommission`: go on although writes may be lost, or a datastore would exceed maxmemory
        #[arg(long)]
        force: bool,
    },
    #[cfg(feature = "tools")]
    #[command(flatten)]
    Tool(dynomite_user::tools::Tool),
    /// Show a running node live: the one of -c, or of -a and -s
    #[cfg(feature = "top")]
    #[command(disable_help_flag = true)]
    Top,
    /// Print the completions for a shell: bash, zsh, fish
    #[command(disable_help_flag = true)]
    Completions { shell: clap_complete::Shell },
    /// Print a manual page: dynomite.1 or dynomite.yml.5
    #[command(disable_help_flag = true)]
    Manual {
        #[arg(value_parser = PossibleValuesParser::new(manual::PAGES.iter().map(|page| page.name)))]
        page: String,
    },
}

/// The text for standard error, followed by the help if `help` is true. The exit code is 1.
#[derive(Debug, PartialEq, Eq)]
pub struct UsageError {
    pub message: String,
    pub help: bool,
}

/// The complete definition for clap: the parser, the help, completions and the manual page are generated from it.
pub fn command() -> clap::Command {
    // As with getopt, options may follow a command, and a value may start with a dash.
    CommandLine::command().mut_args(|option| {
        let takes_value = option.get_action().takes_values();
        option.global(true).allow_hyphen_values(takes_value)
    })
}

/// The same for completions, which also know the commands of `admin`. The parser leaves those to the table of the stats port.
pub fn completed() -> clap::Command {
    // Every option may stand behind every command, but most mean nothing there.
    const OF_NODE: &[&str] = &["conf_file", "stats_port", "stats_addr"];
    let all = CommandLine::command();
    let options = |names: &[&str]| -> Vec<clap::Arg> {
        all.get_arguments().filter(|option| names.contains(&option.get_id().as_str())).cloned().collect()
    };
    let words = |words: Vec<&'static str>| {
        // Two parameters may have the same choices.
        let unique: BTreeSet<&str> = words.into_iter().collect();
        unique.into_iter().map(|word| clap::Command::new(word).disable_help_flag(true))
    };
    let commands = client::commands().into_iter().map(|command| {
        let about = command.forms.first().map_or("", |(_, help)| help);
        let known = clap::Command::new(command.name).about(about).disable_help_flag(true);
        known.disable_help_subcommand(true).subcommands(words(command.words))
    });
    let commands: Vec<clap::Command> = commands.collect();
    all.clone().mut_subcommands(|command| command.args(options(OF_NODE))).mut_subcommand("admin", |admin| {
        let json = admin.get_arguments().filter(|option| option.get_long().is_some()).cloned().collect::<Vec<_>>();
        let about = admin.get_about().cloned().unwrap_or_default();
        let admin = clap::Command::new("admin").about(about).disable_help_flag(true).disable_help_subcommand(true);
        admin.args(json).args(options(OF_NODE)).args(options(&["wait", "apply", "dry_run"])).subcommands(commands)
    })
}

pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<CommandLine, UsageError> {
    let matches = command().try_get_matches_from(words).map_err(|error| refused(&error))?;
    CommandLine::from_arg_matches(&matches).map_err(|error| refused(&error))
}

pub fn help() -> String {
    command().render_help().to_string()
}

/// Returns the help of the command that the words name, if they ask for help. `admin` has its own.
pub fn help_of_command(words: impl IntoIterator<Item = OsString>) -> Option<String> {
    let matches = command().ignore_errors(true).try_get_matches_from(words).ok()?;
    let (name, inner) = matches.subcommand().filter(|(name, _)| *name != "admin")?;
    let asks = |matches: &clap::ArgMatches| matches.try_get_one("help").is_ok_and(|given| given == Some(&true));
    let command = CommandLine::command().find_subcommand(name)?.clone().bin_name(format!("dynomite {name}"));
    (asks(&matches) || asks(inner)).then(|| command.clone().render_help().to_string())
}

/// Why the value of an option is refused.
#[derive(Debug, thiserror::Error)]
enum OptionError {
    #[error("option {0}")]
    Usage(String),
    /// The message is the one for the same value in the configuration file, and no help follows it.
    #[error("{0}")]
    Config(&'static str),
}

fn number<const OPTION: char>(text: &str) -> Result<u64, OptionError> {
    match !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        // A number with too many digits is above every limit.
        true => Ok(text.parse().unwrap_or(u64::MAX)),
        false => Err(OptionError::Usage(format!("-{OPTION} requires a number"))),
    }
}

fn verbosity(text: &str) -> Result<u8, OptionError> {
    Ok(number::<'v'>(text)?.min(u64::from(LEVEL_MAX)) as u8)
}

fn stats_port(text: &str) -> Result<u16, OptionError> {
    let port = u16::try_from(number::<'s'>(text)?).ok().filter(|port| *port > 0);
    port.ok_or_else(|| OptionError::Usage("-s value is not a valid port".to_owned()))
}

fn admin_operation(text: &str) -> Result<u32, OptionError> {
    let operation = text.parse().ok().filter(|operation| *operation > 0);
    operation.ok_or_else(|| OptionError::Usage("-x requires a non-zero positive number".to_owned()))
}

fn workers(text: &str) -> Result<usize, OptionError> {
    let count = text.parse().ok().filter(|count| (1..=1024).contains(count));
    count.ok_or_else(|| OptionError::Usage("--workers requires a number from 1 to 1024".to_owned()))
}

fn mbuf_size(text: &str) -> Result<usize, OptionError> {
    match number::<'m'>(text)? {
        bytes if !(512..=512_000).contains(&bytes) => {
            Err(OptionError::Config("mbuf_size: mbuf chunk size must be between 512 and 512000 bytes"))
        }
        bytes if bytes % 16 != 0 => Err(OptionError::Config("mbuf_size: mbuf size must be a multiple of 16")),
        bytes => Ok(bytes as usize),
    }
}

fn max_msgs(text: &str) -> Result<usize, OptionError> {
    match number::<'M'>(text)? {
        count @ 100_000..=1_000_000 => Ok(count as usize),
        _ => Err(OptionError::Config(
            "max_msgs: max allocated messages buffer must be between 100000 and 1000000 messages",
        )),
    }
}

/// Converts an error of clap to the message of getopt.
fn refused(error: &clap::Error) -> UsageError {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.as_str(),
        Some(ContextValue::Strings(texts)) => texts.first().map_or("", String::as_str),
        _ => "",
    };
    let argument = text(ContextKind::InvalidArg);
    // `--conf-file <FILE>` or `--help`: only the name.
    let name = argument.split([' ', '=']).next().unwrap_or("").trim_start_matches('-');
    let message = match error.kind() {
        ErrorKind::ValueValidation => match std::error::Error::source(error) {
            Some(why) if matches!(why.downcast_ref(), Some(OptionError::Usage(_))) => why.to_string(),
            why => return UsageError { message: why.map_or_default(ToString::to_string), help: false },
        },
        ErrorKind::UnknownArgument if !argument.starts_with('-') => format!("invalid argument '{argument}'"),
        ErrorKind::InvalidSubcommand => format!("invalid argument '{}'", text(ContextKind::InvalidSubcommand)),
        // A word that must be one of several. Options have names that begin with dashes.
        ErrorKind::InvalidValue if argument.starts_with('<') => {
            format!("invalid argument '{}'", text(ContextKind::InvalidValue))
        }
        ErrorKind::InvalidValue
            if let value @ [_, ..] = text(ContextKind::InvalidValue).as_bytes()
                && let Some(ContextValue::Strings(allowed)) = error.get(ContextKind::ValidValue) =>
        {
            let message =
                format!("dynomite: option --{name} takes {}, not '{}'", allowed.join("|"), value.escape_ascii());
            return UsageError { message, help: false };
        }
        ErrorKind::MissingRequiredArgument => format!("{argument} is missing"),
        ErrorKind::InvalidValue | ErrorKind::TooFewValues | ErrorKind::WrongNumberOfValues => without_value(name),
        ErrorKind::TooManyValues => format!("option --{name} takes no value"),
        _ => format!("invalid option -- '{name}'"),
    };
    UsageError { message: format!("dynomite: {message}"), help: true }
}

fn without_value(name: &str) -> String {
    let command = command();
    let option = command.get_arguments().find(|option| option.get_long() == Some(name));
    let wanted = match option.and_then(|option| option.get_value_names()?.first()).map(|name| name.as_str()) {
        Some("FILE") => "a file name",
        Some("N") => "a number",
        _ => "a string",
    };
    match option.and_then(clap::Arg::get_short) {
        Some(letter) => format!("option -{letter} requires {wanted}"),
        None => format!("option --{name} requires {wanted}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<CommandLine, UsageError> {
        parse(std::iter::once("dynomite").chain(line.split_whitespace()).map(OsString::from))
    }

    #[track_caller]
    fn valid(line: &str) -> CommandLine {
        parsed(line).unwrap_or_else(|refused| panic!("{line}: {refused:?}"))
    }

    fn refuse(line: &str, message: &str) {
        assert_eq!(parsed(line).map_err(|refused| refused.message).err().as_deref(), Some(message), "{line}");
    }

    #[test]
    fn clap_accepts_the_table_and_the_help_names_every_option() {
        command().debug_assert();
        let help = help();
        for option in command().get_arguments() {
            let long = option.get_long().expect("a long name");
            assert!(help.contains(&format!("--{long}")), "{long}");
            assert!(option.get_help().is_some_and(|text| !text.to_string().is_empty()), "{long}");
        }
    }

    #[test]
    fn shells_complete_the_commands_of_admin() {
        use clap_complete::Shell;
        for (shell, lines) in [
            (Shell::Bash, ["owners)", "normal resuming standby writes_only"]),
            (Shell::Zsh, ["(owners)", "(writes_only)"]),
            (Shell::Fish, ["-a \"owners\"", "dynomite"]),
        ] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut completed(), "dynomite", &mut script);
            let script = String::from_utf8(script).expect("text");
            lines.iter().for_each(|line| assert!(script.contains(line), "{shell}: {line}"));
        }
    }

    #[test]
    fn flags_may_be_combined_and_abbreviated() {
        let flags = |line: &str| {
            let it = valid(line);
            let all = [it.help, it.version, it.describe_stats, it.test_conf, it.daemonize, it.gossip];
            all.iter().zip("hVDtdg".chars()).filter(|(given, _)| **given).map(|(_, letter)| letter).collect::<String>()
        };
        for (line, given) in [
            ("", ""),
            ("-c x -d", "d"),
            ("-t -h", "ht"),
            ("-?", "h"),
            ("-hVD", "hVD"),
            ("-V -V", "V"),
            ("--vers", "V"),
            ("--test", "t"),
            ("hash --help", "h"),
            ("hash a -?", "h"),
            ("kernel-check -V", "V"),
        ] {
            assert_eq!(flags(line), given, "{line}");
        }
    }

    #[test]
    fn options_stand_before_and_behind_commands() {
        let hash = |keys: &[&str]| Some(CliCommand::Hash { keys: keys.iter().map(Into::into).collect() });
        for line in ["-c x hash a b", "hash -c x a b", "hash a -c x b", "hash a b -cx", "hash a b --conf-file=x"] {
            let arguments = valid(line);
            assert_eq!((arguments.command, arguments.conf_file), (hash(&["a", "b"]), Some("x".into())), "{line}");
        }
        assert_eq!(valid("hash -- -c x").command, hash(&["-c", "x"]));
        assert_eq!(valid("kernel-check").command, Some(CliCommand::KernelCheck));
        let admin = |words: &[&str], json| {
            Some(CliCommand::Admin {
                words: words.iter().map(|word| (*word).to_owned()).collect(),
                json,
                all: false,
                force: false,
            })
        };
        assert_eq!(valid("admin").command, admin(&[], false));
        assert_eq!(valid("admin status --json -s 9").command, admin(&["status"], true));
        assert_eq!(valid("admin -s 9 peer down n1").command, admin(&["peer", "down", "n1"], false));
    }

    #[test]
    fn values_stand_behind_long_and_short_names() {
        for line in ["-v 7 -c f", "-v7 -cf", "--verbosity=7 --conf-file=f", "--verb 7 --conf f", "-v 2 -v 7 -c g -c f"]
        {
            let arguments = valid(line);
            assert_eq!((arguments.verbosity, arguments.conf_file), (7, Some("f".into())), "{line}");
        }
        let arguments = valid("-s 1 -a h -i 5 -m 1024 -M 100000 -x 1 -y q -p p -o o -g --workers 3");
        assert_eq!((arguments.stats_port, arguments.stats_addr.as_deref()), (Some(1), Some("h")));
        assert_eq!(
            (arguments.mbuf_size, arguments.max_msgs, arguments.admin_operation),
            (Some(1024), Some(100_000), Some(1))
        );
        assert_eq!((arguments.pid_file, arguments.output), (Some("p".into()), Some("o".into())));
        assert_eq!((arguments.workers, arguments.gossip), (Some(3), true));
        assert_eq!((valid("-v 99").verbosity, valid("").verbosity), (LEVEL_MAX, LEVEL_DEFAULT));
    }

    #[test]
    fn refusals_have_their_known_words() {
        refuse("-z", "dynomite: invalid option -- 'z'");
        refuse("--zzz", "dynomite: invalid option -- 'zzz'");
        refuse("-tz", "dynomite: invalid option -- 'z'");
        refuse("-c", "dynomite: option -c requires a file name");
        refuse("--output", "dynomite: option -o requires a file name");
        refuse("-v", "dynomite: option -v requires a number");
        refuse("-v x", "dynomite: option -v requires a number");
        refuse("-v -1", "dynomite: option -v requires a number");
        refuse("-m 1k", "dynomite: option -m requires a number");
        refuse("-i soon", "dynomite: option -i requires a number");
        refuse("-a", "dynomite: option -a requires a string");
        refuse("-s 70000", "dynomite: option -s value is not a valid port");
        refuse("-x 0", "dynomite: option -x requires a non-zero positive number");
        refuse("-x y", "dynomite: option -x requires a non-zero positive number");
        refuse("-m 100", "mbuf_size: mbuf chunk size must be between 512 and 512000 bytes");
        refuse("-m 1000", "mbuf_size: mbuf size must be a multiple of 16");
        refuse("-M 5", "max_msgs: max allocated messages buffer must be between 100000 and 1000000 messages");
        refuse("--workers 0", "dynomite: option --workers requires a number from 1 to 1024");
        refuse("--help=yes", "dynomite: option --help takes no value");
        refuse("start", "dynomite: invalid argument 'start'");
        refuse("hash -z", "dynomite: invalid option -- 'z'");
        refuse("hash a -c", "dynomite: option -c requires a file name");
        refuse("kernel-check now", "dynomite: invalid argument 'now'");
        refuse("completions csh", "dynomite: invalid argument 'csh'");
        refuse("manual", "dynomite: <PAGE> is missing");
    }

    #[test]
    #[cfg(feature = "tools")]
    fn a_wrong_word_gets_the_list_of_the_right_ones() {
        refuse("init cluster --workload foo", "dynomite: option --workload takes store|cache, not 'foo'");
        refuse("init cluster --workload", "dynomite: option --workload requires a string");
    }
}
