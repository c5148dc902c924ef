//! The steps of `cargo xtask ci`, in their order.

use Action::{Dependencies, KernelObject, NewSeeds, Simulations, WithRelease, WithoutFeatures, Xtask};
use Tier::{Full, Short};

pub struct Step {
    pub name: &'static str,
    pub tier: Tier,
    pub action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// Every change must pass the step.
    Short,
    /// Only `--full` or its name runs the step.
    Full,
}

/// Each text is a command line of xtask.
#[derive(Clone, Copy)]
pub enum Action {
    Xtask(&'static [&'static str]),
    Dependencies,
    /// Builds the kernel object from source. If it differs from the stored one, the following steps use the new one.
    KernelObject,
    /// The commands run on virtual time, so they use the CPU time that the following steps leave.
    Simulations(&'static [&'static str]),
    /// The same, with seeds that no earlier run has played.
    NewSeeds(&'static [&'static str]),
    /// Lints and builds the daemon without any cargo feature, as `cargo xtask run` does, and tests it.
    WithoutFeatures(&'static str),
    /// Builds the daemon as `cargo install` does, and tests it.
    WithRelease(&'static str),
}

const fn step(name: &'static str, tier: Tier, action: Action) -> Step {
    Step { name, tier, action }
}

pub const STEPS: &[Step] = &[
    step("setup", Short, Xtask(&["setup"])),
    step("lint", Short, Xtask(&["lint"])),
    step("dependencies", Short, Dependencies),
    step("ebpf", Short, KernelObject),
    step("test", Short, Xtask(&["test --all --strict"])),
    step("plain", Full, Xtask(&[PLAIN_TESTS])),
    step("no-features", Full, WithoutFeatures(DEMO_TESTS)),
    step("release", Full, WithRelease(RELEASE_TESTS)),
    // The other steps build the load generator with the whole workspace, which hides a feature that it lacks.
    step("bench", Full, WithRelease("bench gossip --quick")),
    step("sim", Short, Simulations(PLAIN_SEEDS)),
    step("sim-log", Short, Simulations(LOG_SEEDS)),
    step("planted", Full, Simulations(PLANTED)),
    step("new-seeds", Full, NewSeeds(LOG_SEEDS)),
    // The remaining steps leave the processors idle for much of their time.
    step("faults", Short, Xtask(&["faults --sample", "faults --option replication=plain racing-writes no-fault"])),
    step("upgrade", Short, Xtask(&["upgrade"])),
    // The sample leaves out RQ, which takes long, and the variants of Celery and Django.
    step("apps", Full, Xtask(&["apps bullmq celery-db1 django-redis semaphore socket.io cache sentinel"])),
    step("fuzz", Full, Xtask(&["fuzz --quick"])),
    step("chart", Full, Xtask(&["chart values short"])),
    step("packages", Full, Xtask(&["dist --profile=dev --check --strict"])),
    step("kernels", Full, Xtask(&[KERNELS])),
];

const PLAIN_SEEDS: &[&str] =
    &["sim --seeds 15 --commit-seeds 15", "sim --changes --seeds 40 --commit-seeds 10", "sim --modes --seeds 30"];

const LOG_SEEDS: &[&str] = &[
    "sim log --narrow --seeds 300",
    "sim log --narrow --changes --seeds 100",
    "sim log --narrow --databases --changes --seeds 40",
    "sim log --seeds 200",
    "sim log --outside --seeds 200",
    "sim log --features blackouts --seeds 100",
    "sim log --without-syncs --seeds 100",
    "sim log --databases --changes --seeds 30",
    "sim log --memcached --seeds 40",
    "sim log --memcached --changes --seeds 5",
];

const PLANTED: &[&str] = &[
    "sim --modes --planted --seeds 200",
    "sim log --planted --seeds 2000",
    "sim log --memcached --planted --seeds 200",
];

/// The tests whose clusters have the log by default.
const PLAIN_TESTS: &str =
    "test --strict --plain --test=e2e -- --skip=log --skip=manual:: --skip=tools:: --skip=from_init";

/// The daemon serves, has the fast path, and checks passwords.
const DEMO_TESTS: &str = "test --strict --test=e2e --test=kernel installed:: access::users_ access::changes_";

/// The manual, every command, the log, both protocols, encryption, hot restarts and the fast path.
const RELEASE_TESTS: &str = "test --strict --test=e2e --test=kernel manual:: differential:: cluster::log:: memcached:: \
    encryption:: bad_input:: operation:: tools::walk:: installed::";

/// All kernel tests would take half an hour on each kernel in emulation. So every kernel runs those that load the
/// programs, and a few of the others in turn. The limits are for one test and for all tests on one kernel: beyond them
/// something hangs.
pub const KERNELS: &str = "kernels --seconds=240 --all-seconds=900 --filter=client_shortcut::a_client_changes \
    --filter=guard::packets --filter=local::only_nonblocking --filter=proof::the_self_test_holds_on --rotate=6";

impl Action {
    pub fn lines(&self) -> &[&'static str] {
        match self {
            Xtask(lines) | Simulations(lines) | NewSeeds(lines) => lines,
            WithoutFeatures(line) | WithRelease(line) => std::slice::from_ref(line),
            Dependencies => &["dependencies"],
            KernelObject => &["ebpf --fresh"],
        }
    }

    pub fn is_simulation(self) -> bool {
        matches!(self, Simulations(_) | NewSeeds(_))
    }
}
