//! `cargo xtask run`: starts one node in front of one datastore, ready to use. Ctrl-C stops everything that it started.

pub mod fast_path;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::children::{Children, Woken};
use crate::pool::{ListenAddress, Pool};
use crate::{build, shell};

pub const DEFAULT_CONF: &str = "conf/dynomite.yml";

/// Time limit for a program to accept connections.
const START_LIMIT: Duration = Duration::from_secs(20);

#[derive(clap::Args)]
pub struct Args {
    /// The node's configuration
    #[arg(long, default_value = DEFAULT_CONF)]
    conf: PathBuf,
    /// Build with debug assertions
    #[arg(long)]
    debug: bool,
    /// Build in release mode: minutes of compiling, and the node to measure
    #[arg(long, conflicts_with = "debug")]
    release: bool,
    /// Build `dynomite top`, encryption and traces even if the configuration does not ask for them
    #[arg(long)]
    all_features: bool,
    /// Start the built-in datastore, even if Redis, Valkey or memcached is installed
    #[arg(long)]
    embedded_datastore: bool,
    /// Additional options for the node, after `--`
    #[arg(last = true)]
    rest: Vec<String>,
}

pub fn run(args: Args) -> Result<()> {
    let pool = Pool::read(&shell::root().join(&args.conf))?;
    let binary = match (args.debug, args.release) {
        (true, _) => build::daemon("dev")?,
        (_, true) => build::daemon("release")?,
        _ => build::demo(if args.all_features { &["default"] } else { &pool.features })?,
    };
    if pool.listen.answers() {
        bail!("{} is already in use", pool.listen);
    }
    let mut children = Children::new()?;
    let datastore = datastore(&args, &pool, &binary, &mut children)?;

    let mut node = shell::program(&binary.to_string_lossy());
    node.arg("--conf-file").arg(&args.conf).args(&args.rest);
    // The datastore of this run keeps no keys either.
    let state = StateHome(std::env::temp_dir().join(format!("dynomite-run-{}", std::process::id())));
    node.env("XDG_STATE_HOME", &state.0);
    children.start("the node", &node)?;
    until_it_answers(&pool.listen, &mut children)?;
    greet(&args.conf, &pool, &datastore);
    println!("\n{}\nCtrl-C ends it.\n", fast_path::describe(&fast_path::report(&binary, &args.conf), &args.conf));
    if !args.debug && !args.release {
        println!("This build is not optimized. To measure speed, use `cargo xtask run --release`.\n");
    }

    let woken = children.wait()?;
    drop(children);
    match woken {
        Woken::Asked => {
            eprintln!("\nstopping");
            Ok(())
        }
        Woken::Ended(name, status) => bail!("{name} stopped unexpectedly ({status})"),
    }
}

/// The parent of the node's default state directory, which ends with the run.
struct StateHome(std::path::PathBuf);

impl Drop for StateHome {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The datastore behind the node.
enum Datastore {
    WasThere,
    NotThere,
    Started(&'static str),
}

fn datastore(args: &Args, pool: &Pool, daemon: &Path, children: &mut Children) -> Result<Datastore> {
    if !args.embedded_datastore && pool.datastore.answers() {
        return Ok(Datastore::WasThere);
    }
    if !args.embedded_datastore && !pool.datastore.is_local() {
        return Ok(Datastore::NotThere);
    }
    ensure!(!pool.datastore.answers(), "{} is already in use", pool.datastore);
    let candidates: &[&str] = if pool.memcache { &["memcached"] } else { &["redis-server", "valkey-server"] };
    let installed = candidates.iter().find_map(|name| Some((*name, shell::find(name)?)));
    let (name, command) = match installed.filter(|_| !args.embedded_datastore) {
        Some((name, program)) if pool.memcache => (name, memcached(&program, &pool.datastore)),
        Some((name, program)) => {
            let mut command = redis(&program, &pool.datastore)?;
            command.args(pool.password.iter().flat_map(|password| ["--requirepass", password]));
            (name, command)
        }
        None => {
            let mut command = shell::program(&daemon.to_string_lossy());
            command.args(["datastore", "--conf-file"]).arg(&args.conf);
            ("the built-in datastore", command)
        }
    };
    children.start_quietly(name, &command)?;
    until_it_answers(&pool.datastore, children)?;
    Ok(Datastore::Started(name))
}

pub fn redis(program: &Path, place: &ListenAddress) -> Result<Command> {
    let directory = shell::target().join("run");
    fs::create_dir_all(&directory)?;
    let mut command = shell::program(&program.to_string_lossy());
    // No persistence: this datastore is for trying out and must not overwrite an existing dump file.
    command.args(["--save", "", "--appendonly", "no", "--dir"]).arg(directory);
    match place {
        ListenAddress::Tcp(host, port) => command.args(["--bind", host, "--port", &port.to_string()]),
        ListenAddress::Unix(path) => command.args(["--port", "0", "--unixsocket", path]),
    };
    Ok(command)
}

fn memcached(program: &Path, place: &ListenAddress) -> Command {
    let mut command = shell::program(&program.to_string_lossy());
    // memcached refuses to run as root without `-u`. With another user it would no longer end with this program,
    // because PR_SET_PDEATHSIG is reset.
    command.args(["-u", "root", "-U", "0"]);
    match place {
        ListenAddress::Tcp(host, port) => command.args(["-l", host, "-p", &port.to_string()]),
        ListenAddress::Unix(path) => command.args(["-s", path]),
    };
    command
}

pub fn until_it_answers(place: &ListenAddress, children: &mut Children) -> Result<()> {
    let deadline = Instant::now() + START_LIMIT;
    while !place.answers() {
        if let Some(Woken::Ended(name, status)) = children.ended()? {
            bail!("{name} stopped at once ({status})");
        }
        if Instant::now() > deadline {
            bail!("{place} does not accept connections after {START_LIMIT:?}");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn greet(conf: &Path, pool: &Pool, datastore: &Datastore) {
    let behind = match datastore {
        Datastore::WasThere => format!("the datastore at {}", pool.datastore),
        Datastore::NotThere => {
            format!("no datastore yet: {} does not answer, and the node keeps trying", pool.datastore)
        }
        Datastore::Started(name) => {
            format!("{name}, started at {} for this run; its data is not saved", pool.datastore)
        }
    };
    let (host, port) = pool.listen.to_reach();
    let (stats_host, stats_port) = pool.stats.to_reach();
    let password = pool.password.as_ref().map_or_default(|password| format!(" -a {}", shell::quoted(password)));
    println!("\nDynomite listens at {} ({}), in front of {behind}.\n", pool.listen, conf.display());
    match (&pool.listen, pool.memcache) {
        (ListenAddress::Unix(path), false) => println!("  redis-cli -s {path}{password} set greeting hello"),
        (ListenAddress::Unix(path), true) => println!("  printf 'version\\r\\n' | nc -U {path}"),
        (_, false) if shell::find("redis-cli").is_some() => {
            println!("  redis-cli -h {host} -p {port}{password} set greeting hello");
            println!("  redis-cli -h {host} -p {port}{password} get greeting");
        }
        // Uses only bash, because netcat is not installed everywhere.
        (_, false) => talk(&host, port, "PING\\r\\nSET greeting hello\\r\\nGET greeting\\r\\nQUIT"),
        (_, true) => talk(&host, port, "set greeting 0 0 5\\r\\nhello\\r\\nget greeting\\r\\nquit"),
    }
    println!("  curl http://{stats_host}:{stats_port}/info");
}

fn talk(host: &str, port: u16, say: &str) {
    println!("  bash -c 'exec 3<>/dev/tcp/{host}/{port}; printf \"{say}\\r\\n\" >&3; cat <&3'");
}
