//! Finds a compiler for the kernel object, and builds the linker for that compiler's LLVM.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::TARGET;
use crate::{setup, shell};

const LINKER_VERSION: &str = "0.13.0";

/// Debian's compiler with a prebuilt `core` for the target.
const PACKAGES: &[&str] = &["rustc-web", "libstd-rust-web-dev-bpf"];

/// A compiler that has a `core` for the target, or can build one.
pub struct Toolchain {
    /// The first line of `rustc --version`.
    pub version: String,
    pub sysroot: PathBuf,
    /// The option of `cargo build` that this compiler needs.
    option: &'static str,
}

impl Toolchain {
    /// Returns the project's Rust if it has the sources of `core`, and otherwise Debian's.
    pub fn find() -> Result<Toolchain> {
        let with = |rustc: &str, needed: &str, option| {
            let sysroot = PathBuf::from(output(shell::program(rustc).args(["--print", "sysroot"])).ok()?);
            let version = output(shell::program(rustc).arg("--version")).ok()?;
            sysroot.join("lib/rustlib").join(needed).is_dir().then_some(Toolchain { version, sysroot, option })
        };
        let of_project = with("rustc", "src/rust/library/core", "-Zbuild-std=core");
        // Debian 12 has Rust 1.96, which is older than the manifests ask for. The sources of the object, those of
        // dynomite-common included, must therefore use no newer feature.
        match of_project.or_else(|| with("/usr/bin/rustc", TARGET, "--ignore-rust-version")) {
            Some(toolchain) => Ok(toolchain),
            None => bail!(
                "no compiler for {TARGET}. Either\n    rustup component add rust-src\nor, on Debian,\n    \
                 sudo apt-get install {}",
                PACKAGES.join(" ")
            ),
        }
    }

    /// The same, but installs what is missing if that is allowed.
    pub fn provide() -> Result<Toolchain> {
        Toolchain::find().or_else(|_| {
            if shell::run(shell::program("rustup").args(["component", "add", "rust-src"])).is_err() {
                setup::system::install(PACKAGES);
            }
            Toolchain::find()
        })
    }

    fn rustc(&self) -> PathBuf {
        self.sysroot.join("bin/rustc")
    }

    pub fn cargo_build(&self) -> Command {
        let mut command = shell::cargo();
        // The target, its inline assembly and the build of `core` are unstable features.
        command.args(["build", self.option]).env("RUSTC", self.rustc()).env("RUSTC_BOOTSTRAP", "1");
        command
    }

    /// Returns bpf-linker. The linker reads the compiler's bitcode, so it is built with the compiler's own LLVM.
    pub fn linker(&self) -> Result<PathBuf> {
        let libraries = output(shell::program("ldd").arg(self.rustc()))?;
        let (library, major) =
            llvm(&libraries).with_context(|| format!("{} loads no libLLVM", self.rustc().display()))?;
        let install = |prefix: &Path| {
            // The build looks for libLLVM.so, and the program for the library's full name.
            fs::create_dir(prefix.join("lib"))?;
            symlink(library, prefix.join("lib/libLLVM.so"))?;
            symlink(library, prefix.join("lib").join(library.file_name().unwrap_or_default()))?;
            // LLVM does the work, so optimizing the linker itself would only cost time.
            let mut command = shell::cargo_install("bpf-linker", LINKER_VERSION, prefix);
            command.args(["--no-default-features", &format!("--features=llvm-{major}")]);
            shell::run(command.env("LLVM_PREFIX", prefix))
        };
        let versions = format!("{LINKER_VERSION} {}", library.display());
        Ok(setup::install_once(&format!("bpf-linker-llvm-{major}"), &versions, install)?.join("bin/bpf-linker"))
    }
}

/// Returns the path and the major version of LLVM from the output of `ldd`.
fn llvm(libraries: &str) -> Option<(&Path, u32)> {
    let (name, rest) =
        libraries.lines().find_map(|line| line.trim().strip_prefix("libLLVM.so."))?.split_once(" => ")?;
    Some((Path::new(rest.rsplit_once(" (")?.0), name.split('.').next()?.parse().ok()?))
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot start {}", command.get_program().display()))?;
    if !output.status.success() {
        bail!("{} has failed ({})", command.get_program().display(), output.status);
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_of_a_compiler_is_found_among_its_libraries() {
        let libraries =
            "\tlibc.so.6 => /lib/libc.so.6 (0x1)\n\tlibLLVM.so.23.1-rust => /a b/libLLVM.so.23.1-rust (0x2)\n";
        assert_eq!(llvm(libraries), Some((Path::new("/a b/libLLVM.so.23.1-rust"), 23)));
        assert_eq!(llvm("\tlibLLVM.so.22.1 => not found\n"), None);
    }
}
