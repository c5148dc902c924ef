//! `cargo xtask kernels`: boots older kernels in qemu and runs the kernel tests in each. The kernels are packages of
//! the distribution, from the mirrors configured on this machine. A kernel that cannot be downloaded counts as failed.

mod image;
mod packages;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::{children, setup, shell, test};

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only these kernels (`5.10`, `6.1`, `6.12`)
    kernels: Vec<String>,
    /// Only tests whose names contain one of these texts
    #[arg(long)]
    filter: Vec<String>,
    /// Also these tests, each on one of the kernels; DYNOMITE_SEED chooses which
    #[arg(long, value_name = "FILTER", requires = "filter")]
    rotate: Vec<String>,
    /// Time limit of one test, in seconds
    #[arg(long, default_value_t = 240)]
    seconds: u64,
    /// Time limit of all tests on one machine, in seconds
    #[arg(long, default_value_t = 1200)]
    all_seconds: u64,
}

/// A kernel and its package.
pub struct Kernel {
    pub name: &'static str,
    /// Prefix of the package name; `-cloud-amd64` follows the version. The newest version is taken.
    pub package: &'static str,
    /// The release of the distribution that contains it, if it is not the one of this machine.
    pub release: Option<&'static str>,
}

pub const KERNELS: &[Kernel] = &[
    Kernel { name: "5.10", package: "linux-image-5.10.0-", release: Some("bullseye") },
    Kernel { name: "6.1", package: "linux-image-6.1.0-", release: None },
    Kernel { name: "6.12", package: "linux-image-6.12.", release: None },
];

/// Each machine has 2 GB of memory.
const MACHINES_MAX: usize = 4;
const NEVER_ENDED: &str = "FAILED: never ended";

/// Programs needed to build the image and to run it.
const NEEDS: &[setup::Need] = &[
    setup::Need { program: "qemu-system-x86_64", package: "qemu-system-x86" },
    setup::Need { program: "busybox", package: "busybox-static" },
    setup::Need { program: "redis-server", package: "redis-server" },
    setup::Need { program: "memcached", package: "memcached" },
    setup::Need { program: "strip", package: "binutils" },
    setup::Need { program: "ip", package: "iproute2" },
    setup::Need { program: "dpkg", package: "dpkg" },
    setup::Need { program: "xz", package: "xz-utils" },
];

pub fn run(args: Args) -> Result<()> {
    if !setup::bring(NEEDS)? {
        bail!("required programs are missing (see above)");
    }
    let (daemon, tests) = programs()?;
    let all = test_names(&tests)?;
    let is_wanted = |kernel: &&Kernel| args.kernels.is_empty() || args.kernels.iter().any(|name| name == kernel.name);
    let (kernels, mut rows): (Vec<_>, _) = (KERNELS.iter().filter(is_wanted).collect(), Vec::new());
    let seed = test::given_seed()?.unwrap_or(0) as usize;
    for (number, kernel) in kernels.iter().enumerate() {
        let (start, names) = (Instant::now(), select(&all, &args, seed % kernels.len() + number, kernels.len())?);
        let result = one(kernel, &daemon, &tests, &names, &args);
        rows.push(Row { kernel: kernel.name, names, time: start.elapsed(), result });
    }
    let good = print(&rows);
    if rows.is_empty() {
        bail!("no kernel of that name");
    }
    if !good {
        bail!("some tests failed");
    }
    Ok(())
}

/// The run of one kernel.
struct Row {
    kernel: &'static str,
    names: Vec<String>,
    time: Duration,
    result: Result<Outcome>,
}

/// The result of each test, and the kernel's version.
#[derive(Default)]
struct Outcome {
    release: String,
    verdicts: BTreeMap<String, String>,
    /// Output of tests that did not pass.
    complaints: String,
}

/// One machine uses one core, so the tests are divided among several.
fn one(kernel: &Kernel, daemon: &Path, tests: &Path, names: &[String], args: &Args) -> Result<Outcome> {
    let place = shell::target().join("kernels").join(kernel.name);
    let files = packages::unpack(kernel, &place)?;
    let machines = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MACHINES_MAX).min(names.len());
    let mut boots = Vec::new();
    for number in 0..machines {
        let own: Vec<String> = names.iter().skip(number).step_by(machines).cloned().collect();
        let initrd = place.join(format!("initrd-{number}"));
        image::write(&initrd, &files, daemon, tests, &own, args.seconds)?;
        boots.push((initrd, place.join(format!("console-{number}.log"))));
    }
    thread::scope(|scope| {
        let (vmlinuz, seconds) = (&files.vmlinuz, args.all_seconds);
        let running = boots.iter().map(|(initrd, log)| scope.spawn(move || boot(vmlinuz, initrd, log, seconds)));
        let running: Vec<_> = running.collect();
        running.into_iter().try_for_each(|machine| machine.join().expect("booting does not panic"))
    })?;
    let mut outcome = Outcome::default();
    boots.iter().try_for_each(|(_, log)| read_console(kernel, log, &mut outcome))?;
    Ok(outcome)
}

/// Adds the results of one machine.
fn read_console(kernel: &Kernel, log: &Path, outcome: &mut Outcome) -> Result<()> {
    let console = String::from_utf8_lossy(&fs::read(log)?).replace('\r', "");
    if !console.contains("KERNEL ") {
        bail!("the machine did not boot: {}", log.display());
    }
    let (mut said, mut of_log) = (String::new(), NEVER_ENDED);
    for line in console.lines() {
        if let Some((_, release)) = line.split_once("KERNEL ") {
            outcome.release = release.trim().to_owned();
        } else if let Some((name, verdict)) = line.strip_prefix("RESULT ").and_then(|line| line.trim().split_once(' '))
        {
            if !verdict.starts_with("ok (") {
                outcome.complaints += &format!("\n{name} on {}: {verdict}\n{said}", kernel.name);
            }
            match name {
                image::LOG => of_log = verdict,
                _ => _ = outcome.verdicts.insert(name.to_owned(), verdict.to_owned()),
            }
            said.clear();
        } else {
            said += line;
            said.push('\n');
        }
    }
    // Every machine checks the log of its kernel, and each must pass.
    if outcome.verdicts.get(image::LOG).is_none_or(|verdict| verdict.starts_with("ok")) {
        outcome.verdicts.insert(image::LOG.to_owned(), of_log.to_owned());
    }
    Ok(())
}

/// Boots the machine and waits until it stops. Its console output goes to `log`.
fn boot(vmlinuz: &Path, initrd: &Path, log: &Path, seconds: u64) -> Result<()> {
    let mut command = Command::new("timeout");
    command.arg(seconds.to_string()).arg("qemu-system-x86_64");
    // Emulated, not virtualized: this runs everywhere, while nested virtualization is often missing or broken. Both
    // processors run in one thread: in parallel, one of them occasionally executes an instruction that the other is
    // replacing ("Oops: int3" when a static key changes).
    command.args(["-accel", "tcg,thread=single", "-cpu", "max", "-smp", "2", "-m", "2048", "-no-reboot"]);
    command.args(["-display", "none", "-monitor", "none", "-serial"]).arg(format!("file:{}", log.display()));
    command.arg("-kernel").arg(vmlinuz).arg("-initrd").arg(initrd);
    command.args(["-append", "console=ttyS0 quiet panic=-1 mitigations=off", "-nic", "none"]);
    eprintln!("$ qemu-system-x86_64 … {}, see {}", vmlinuz.display(), log.display());
    // If the machine stops too early, tests are missing in its output, and that is reported.
    children::tied(&command).stdin(Stdio::null()).status().context("qemu")?;
    Ok(())
}

/// Builds the daemon and the kernel tests for the image. One cargo command, because two would build the common crates
/// twice.
fn programs() -> Result<(PathBuf, PathBuf)> {
    let mut command = shell::dev_cargo();
    command.args(["build", "--workspace", "--bin", "dynomite", "--test", "kernel", "--message-format", "json"]);
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        bail!("the daemon or the kernel tests do not build");
    }
    let lines = String::from_utf8(output.stdout)?;
    // Only the path of the program is needed from cargo's messages.
    let built = |name: &str| -> Result<PathBuf> {
        let mut of_it = lines.lines().filter(|line| line.contains(&format!("\"name\":\"{name}\"")));
        let executable = of_it.find_map(|line| line.split_once("\"executable\":\""));
        let path = executable.and_then(|(_, rest)| rest.split('"').next());
        Ok(path.with_context(|| format!("cargo built no {name}"))?.into())
    };
    Ok((built("dynomite")?, built("kernel")?))
}

fn test_names(tests: &Path) -> Result<Vec<String>> {
    let output = Command::new(tests).args(["--list", "--format", "terse"]).output()?;
    let names = String::from_utf8(output.stdout)?;
    let mut names: Vec<_> = names.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect();
    // The test that cannot be undone runs last.
    names.sort_by_key(|name| name.contains("locked_down"));
    Ok(names)
}

/// Returns the tests for one of `turns` consecutive turns.
fn select(all: &[String], args: &Args, turn: usize, turns: usize) -> Result<Vec<String>> {
    if let Some(filter) =
        args.filter.iter().chain(&args.rotate).find(|text| !all.iter().any(|name| name.contains(*text)))
    {
        bail!("no test has {filter:?} in its name");
    }
    let matches = |filters: &[String], name: &str| filters.iter().any(|filter| name.contains(filter));
    let is_common = |name: &str| args.filter.is_empty() || matches(&args.filter, name);
    let rotated = all.iter().filter(|name| !is_common(name) && matches(&args.rotate, name));
    let own: Vec<_> = rotated.skip(turn % turns).step_by(turns).collect();
    Ok(all.iter().filter(|name| is_common(name) || own.contains(name)).cloned().collect())
}

/// Prints the table kernel × test. Returns true if everything passed.
fn print(rows: &[Row]) -> bool {
    let mut out = std::io::stdout().lock();
    let width = rows.iter().flat_map(|row| &row.names).map(String::len).max().unwrap_or(0);
    let mut good = true;
    for Row { kernel, names, time, result } in rows {
        match result {
            Err(error) => {
                good = false;
                let _ = writeln!(out, "\n{kernel}  FAILED: {error:#}");
            }
            Ok(outcome) => {
                let _ = write!(out, "{}", outcome.complaints);
                let _ = writeln!(out, "\n{kernel}  ({}, {:.0} s)", outcome.release, time.as_secs_f64());
                for name in names.iter().map(String::as_str).chain([image::LOG]) {
                    let verdict = outcome.verdicts.get(name).map_or(NEVER_ENDED, String::as_str);
                    good &= verdict.starts_with("ok");
                    let _ = writeln!(out, "  {name:width$}  {verdict}");
                }
            }
        }
    }
    good
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotated_test_runs_on_exactly_one_kernel() {
        let all = ["a", "b1", "b2", "b3", "b4", "c"].map(str::to_owned);
        let mut args = Args { filter: vec!["a".into()], rotate: vec!["b".into()], ..Args::default() };
        assert_eq!([1, 2, 3].map(|turn| select(&all, &args, turn, 3).unwrap().join(" ")), ["a b2", "a b3", "a b1 b4"]);
        assert_eq!(select(&all, &Args::default(), 1, 3).unwrap(), all);
        args.rotate.push("renamed".into());
        assert!(select(&all, &args, 0, 3).is_err());
    }
}
