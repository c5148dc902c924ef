//! Installs the packages that work only at their place in the system: compilers, emulators, and the tools of suites that
//! need root anyway. `cargo xtask test` needs none of them. A package with a service belongs in `unpacked`.

use std::process::Command;

use crate::shell;

/// A program and the package that contains it.
pub struct Need {
    program: &'static str,
    package: &'static str,
}

pub const fn need(program: &'static str, package: &'static str) -> Need {
    Need { program, package }
}

/// Programs that the benchmarks need.
pub const BENCH: &[Need] = &[need("vgdb", "valgrind")];

/// Programs that the fault suite needs. It uses the library that comes with `faketime`.
pub const FAULTS: &[Need] = &[
    need("ip", "iproute2"),
    need("unshare", "util-linux"),
    need("mount", "mount"),
    need("bindfs", "bindfs"),
    need("faketime", "faketime"),
];

/// Programs that check packages.
pub const PACKAGES: &[Need] = &[need("lintian", "lintian"), need("ip", "iproute2")];

/// Programs that build and run the container image.
pub const IMAGE: &[Need] =
    &[need("mmdebstrap", "mmdebstrap"), need("buildah", "buildah"), need("runc", "runc"), need("ip", "iproute2")];

/// Programs that build and run the daemon for Arm on another processor.
pub const ARM: &[Need] = &[need("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"), need("qemu-aarch64", "qemu-user")];

/// Installs the packages of missing programs. Returns false if a program is still missing.
pub fn bring(needs: &[Need]) -> bool {
    let missing = || needs.iter().filter(|need| shell::find(need.program).is_none());
    let packages: Vec<_> = missing().map(|need| need.package).collect();
    if !packages.is_empty() {
        install(&packages);
    }
    missing().next().is_none()
}

/// Installs packages if allowed, otherwise prints the command. The caller checks whether it helped.
pub fn install(packages: &[&str]) {
    if !nix::unistd::geteuid().is_root() || shell::find("apt-get").is_none() {
        eprintln!("missing: {}. To install everything, run\n\n    sudo apt-get install {0}\n", packages.join(" "));
        return;
    }
    // The package lists may be outdated or missing on a new machine. If this fails and matters, the next command fails
    // too.
    let _ = shell::run(apt().args(["update"]));
    if let Err(error) = shell::run(apt().args(["install", "--yes", "--no-install-recommends"]).args(packages)) {
        eprintln!("{error:#}");
    }
}

fn apt() -> Command {
    let mut command = shell::program("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive").args(["-qq", "-o", "Dpkg::Use-Pty=0"]);
    command
}
