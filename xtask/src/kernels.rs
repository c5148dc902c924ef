//! `cargo xtask kernels`: boots older kernels in qemu and runs the kernel tests in each. The kernels are packages of
//! the distribution, from the mirrors configured on this machine. A kernel that cannot be downloaded counts as failed.

mod image;
mod packages;
mod selection;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::setup::system::{self, Need, need};
use crate::setup::unpacked;
use crate::{children, shell, test};

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only these kernels (`5.10`, `6.1`, `6.12`, `6.1.196`, `6.1.197`, `6.12.124`)
    kernels: Vec<String>,
    /// Only tests whose names contain one of these texts
    #[arg(long)]
    filter: Vec<String>,
    /// Also at most this many of the other tests on each kernel; DYNOMITE_SEED chooses which
    #[arg(long, value_name = "COUNT", requires = "filter")]
    rotate: Option<NonZeroUsize>,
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
    /// Prefix of the package name; `-cloud-amd64` follows the version. The newest version is taken, unless it is in `DEFECTIVE`.
    pub package: &'static str,
    /// The release of the distribution that contains it, if it is not the one of this machine.
    pub release: Option<&'static str>,
    /// A part of the reason that tests give when they are skipped for a feature that this kernel lacks. Every other skip
    /// is a failure.
    pub lacks: &'static str,
}

pub const KERNELS: &[Kernel] = &[
    Kernel { name: "5.10", package: "linux-image-5.10.0-", release: Some("bullseye"), lacks: "that needs Linux 5.15" },
    Kernel { name: "6.1", package: "linux-image-6.1.0-", release: None, lacks: "FIONREAD does not count replies" },
    Kernel { name: "6.12", package: "linux-image-6.12.", release: None, lacks: "no cgroup of version 1" },
];

/// Kernels on which the fast path cannot work, each with the whole name of its package. They run only `REFUSAL_TEST`.
const DEFECTIVE: &[Kernel] = &[
    // `tcp_bpf_sendmsg` adds up the results of `sk_msg_memcopy_from_iter`, which here returns only the size of its last piece.
    Kernel { name: "6.1.196", package: "linux-image-6.1.0-60-cloud-amd64", release: None, lacks: "bytes as written" },
    Kernel { name: "6.1.197", package: "linux-image-6.1.0-61-cloud-amd64", release: None, lacks: "bytes as written" },
    Kernel {
        name: "6.12.124",
        package: "linux-image-6.12.124+deb12-cloud-amd64",
        release: None,
        lacks: "bytes as written",
    },
];
const REFUSAL_TEST: &str = "without::large_values_are_intact_whatever_the_self_test_finds";

impl Kernel {
    /// Returns true if a test with this verdict has passed, or needs a feature that this kernel lacks.
    fn accepts(&self, verdict: &str) -> bool {
        verdict.starts_with("ok (") || verdict.starts_with("SKIPPED ") && verdict.contains(self.lacks)
    }
}

/// Each machine has 2 GB of memory.
const MACHINES_MAX: usize = 4;
const NEVER_ENDED: &str = "FAILED: never ended";

/// Programs needed to build the image and to run it.
const NEEDS: &[Need] = &[
    need("qemu-system-x86_64", "qemu-system-x86"),
    need("busybox", "busybox-static"),
    need("python3", "python3"),
    need("strip", "binutils"),
    need("ip", "iproute2"),
    need("dpkg", "dpkg"),
    need("xz", "xz-utils"),
];

pub fn run(args: Args) -> Result<()> {
    unpacked::provide(&[unpacked::REDIS, unpacked::MEMCACHED])?;
    if !system::bring(NEEDS) {
        bail!("required programs are missing (see above)");
    }
    let (daemon, tests) = programs()?;
    let all = test_names(&tests)?;
    let is_wanted = |kernel: &Kernel| args.kernels.is_empty() || args.kernels.iter().any(|name| name == kernel.name);
    let (seed, mut rows) = (test::given_seed()?.unwrap_or(0), Vec::new());
    for (number, kernel) in KERNELS.iter().chain(DEFECTIVE).enumerate().filter(|(_, kernel)| is_wanted(kernel)) {
        let names = match number < KERNELS.len() {
            true => selection::select(&all, &args, seed, number)?,
            false => selection::select(&all, &Args { filter: vec![REFUSAL_TEST.into()], ..Args::default() }, seed, 0)?,
        };
        let start = Instant::now();
        let result = one(kernel, &daemon, &tests, &names, &args);
        rows.push(Row { kernel, names, time: start.elapsed(), result });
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
    kernel: &'static Kernel,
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
    fs::create_dir_all(&place)?;
    let files = packages::unpack(kernel, &shell::tools().join("kernels").join(kernel.name))?;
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
            if !kernel.accepts(verdict) {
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
    command.args(["-accel", "tcg,thread=single", "-smp", "2", "-m", "2048", "-no-reboot"]);
    // With ERMS, Linux and glibc copy memory with `rep movsb`, which qemu executes byte by byte.
    command.args(["-cpu", "max,-erms"]);
    command.args(["-display", "none", "-monitor", "none", "-serial"]).arg(format!("file:{}", log.display()));
    command.arg("-kernel").arg(vmlinuz).arg("-initrd").arg(initrd);
    // On a busy host the timer misses its ticks during the check at boot, and the kernel takes it for broken.
    command.args(["-append", "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check", "-nic", "none"]);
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

/// Prints the table kernel × test. Returns true if everything passed.
fn print(rows: &[Row]) -> bool {
    let mut out = std::io::stdout().lock();
    let width = rows.iter().flat_map(|row| &row.names).map(String::len).max().unwrap_or(0);
    let mut good = true;
    for Row { kernel, names, time, result } in rows {
        match result {
            Err(error) => {
                good = false;
                let _ = writeln!(out, "\n{}  FAILED: {error:#}", kernel.name);
            }
            Ok(outcome) => {
                let _ = write!(out, "{}", outcome.complaints);
                let _ = writeln!(out, "\n{}  ({}, {:.0} s)", kernel.name, outcome.release, time.as_secs_f64());
                for name in names.iter().map(String::as_str).chain([image::LOG]) {
                    let verdict = outcome.verdicts.get(name).map_or(NEVER_ENDED, String::as_str);
                    good &= kernel.accepts(verdict);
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
    fn a_skip_passes_only_on_the_kernel_that_lacks_the_feature() {
        for (verdict, kernels) in [
            ("ok (4 s)", vec!["5.10", "6.1", "6.12"]),
            ("SKIPPED memory::a: no cgroup of version 1 limits memory here", vec!["6.12"]),
            ("SKIPPED local::a: python3 is not on PATH", vec![]),
            ("FAILED (101, 4 s)", vec![]),
            (NEVER_ENDED, vec![]),
        ] {
            let accepting = KERNELS.iter().filter(|kernel| kernel.accepts(verdict));
            assert_eq!(accepting.map(|kernel| kernel.name).collect::<Vec<_>>(), kernels, "{verdict}");
        }
    }
}
