//! The processor architectures for which the daemon is built.
//! Owns: their names, and the compiler and the emulator with which an x86-64 machine builds and runs programs for Arm.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::setup::system;
use crate::shell;

const ARM_TARGET: &str = "aarch64-unknown-linux-gnu";

/// Debian installs the libraries of its cross compiler below this directory.
const ARM_ROOT: &str = "/usr/aarch64-linux-gnu";

/// The command that runs a program for Arm. The processor is that of Graviton2 and Ampere Altra.
pub const EMULATOR: [&str; 5] = ["qemu-aarch64", "-cpu", "neoverse-n1", "-L", ARM_ROOT];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Arch {
    /// The architecture of this machine
    #[default]
    Native,
    /// 64-bit Arm, with a cross compiler
    Arm64,
}

impl Arch {
    /// Returns the name that `uname -m` prints.
    pub fn machine(self) -> &'static str {
        match self {
            Arch::Native => env::consts::ARCH,
            Arch::Arm64 => "aarch64",
        }
    }

    /// Returns `Native` for the architecture of this machine, which needs neither a cross compiler nor an emulator.
    pub fn resolved(self) -> Arch {
        if self.machine() == Arch::Native.machine() { Arch::Native } else { self }
    }

    /// Installs the cross compiler, the libraries of C and Rust, and the emulator, as far as they are missing.
    pub fn bring(self) -> Result<()> {
        if self == Arch::Native {
            return Ok(());
        }
        let has_programs = system::bring(system::ARM);
        let has_libc = || Path::new(ARM_ROOT).join("include/stdio.h").is_file();
        if !has_libc() {
            system::install(&["libc6-dev-arm64-cross"]);
        }
        ensure!(has_programs && has_libc(), "the cross compiler, the C library or the emulator for Arm is missing");
        let output = shell::program("rustc").args(["--print=target-libdir", "--target", ARM_TARGET]).output()?;
        if Path::new(String::from_utf8(output.stdout)?.trim()).is_dir() {
            return Ok(());
        }
        shell::run(shell::program("rustup").args(["target", "add", ARM_TARGET]))
            .with_context(|| format!("Rust's library for {ARM_TARGET} is missing"))
    }

    /// Adds the target to a command of cargo.
    pub fn select(self, cargo: &mut Command) {
        if self == Arch::Arm64 {
            cargo.args(["--target", ARM_TARGET]);
            cargo.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
        }
    }

    /// Returns the directory in which cargo has a directory for each profile.
    pub fn directory(self) -> PathBuf {
        match self {
            Arch::Native => shell::target(),
            Arch::Arm64 => shell::target().join(ARM_TARGET),
        }
    }

    /// Returns the `strip` that reads programs of this architecture.
    pub fn strip(self) -> Command {
        shell::program(if self == Arch::Native { "strip" } else { "aarch64-linux-gnu-strip" })
    }

    /// Returns the command that runs a program of this architecture.
    pub fn command(self, program: &Path) -> Command {
        if self == Arch::Native {
            return Command::new(program);
        }
        let mut command = Command::new(EMULATOR[0]);
        command.args(&EMULATOR[1..]).arg(program);
        command
    }
}
