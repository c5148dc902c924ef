//! `cargo xtask …`: all development commands, one file each. To add a command, write a file with `Args` and `run`, and
//! add three lines here (`mod`, a variant of `Task`, an arm of `main`).

mod apps;
mod apt;
mod arch;
mod bench;
mod build;
mod chart;
mod children;
mod ci;
mod cluster;
mod dependencies;
mod dist;
mod docs;
mod ebpf;
mod faults;
mod fuzz;
mod kernels;
mod lint;
mod pool;
mod reads;
mod run;
mod setup;
mod shell;
mod sim;
mod test;
mod tidy;
mod upgrade;

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Builds, runs, tests and measures Dynomite")]
enum Task {
    /// Start one node in front of one datastore and print how to connect to it
    Run(run::Args),
    /// Send reads to the node of `run`, and print how many of them the kernel has served
    Reads(reads::Args),
    /// Start a whole cluster on loopback addresses and print its ring
    Cluster(cluster::Args),
    /// Build the daemon, optimized
    Build(build::Args),
    /// Make the Debian packages, the tarballs, the container image and the list of components
    Dist(dist::Args),
    /// Build the kernel object from source and store it in the repository
    Ebpf(ebpf::Args),
    /// Run the kernel tests on older kernels, in qemu
    Kernels(kernels::Args),
    /// Check format and lints: rustfmt, clippy, and the source rules of `tidy`
    Lint(lint::Args),
    /// Check source rules that the compiler does not know: dependencies between modules, unsafe code, file headers,
    /// wording
    Tidy(tidy::Args),
    /// Check that every dependency is used and allowed, as far as the programs for that are installed
    Dependencies(dependencies::Args),
    /// Put the datastores, clients and programs that the tests need into the user's cache
    Setup(setup::Args),
    /// Run the tests, after `setup`
    Test(test::Args),
    /// Run real libraries against a Redis and against clusters, and compare the results
    Apps(apps::Args),
    /// Run simulated clusters, one for each seed
    Sim(sim::Args),
    /// Run real clusters under faults, and check what their clients saw
    Faults(faults::Args),
    /// Upgrade a cluster from the last release, node by node, under a checked load
    Upgrade(faults::Args),
    /// Install the Helm chart on a real control plane, and change it under a checked load
    Chart(faults::Args),
    /// Run the parsers on random input
    Fuzz(fuzz::Args),
    /// Regenerate the files that are generated from tables: conf/reference.yml and others
    Docs(docs::Args),
    /// Measure this node and compare it with the alternatives
    Bench(bench::Args),
    /// Run the checks that a change must pass, or with --full all checks
    Ci(ci::Args),
}

fn main() -> ExitCode {
    let result = match Task::parse() {
        Task::Run(args) => run::run(args),
        Task::Reads(args) => reads::run(args),
        Task::Cluster(args) => cluster::run(args),
        Task::Build(args) => build::run(args),
        Task::Dist(args) => dist::run(args),
        Task::Ebpf(args) => ebpf::run(args),
        Task::Kernels(args) => kernels::run(args),
        Task::Lint(args) => lint::run(args),
        Task::Tidy(args) => tidy::run(args),
        Task::Dependencies(args) => dependencies::run(args),
        Task::Setup(args) => setup::run(args),
        Task::Test(args) => test::run(args),
        Task::Apps(args) => apps::run(args),
        Task::Sim(args) => sim::run(args),
        Task::Faults(args) => faults::run(args),
        Task::Upgrade(args) => upgrade::run(args),
        Task::Chart(args) => chart::run(args),
        Task::Fuzz(args) => fuzz::run(args),
        Task::Docs(args) => docs::run(args),
        Task::Bench(args) => bench::run(args),
        Task::Ci(args) => ci::run(args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
