//! Provides programs of the distribution without installing them. If the machine lacks one, its package is unpacked
//! among the tools with the missing dependencies, and a launcher in `shell::launchers` starts it from there.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::{install_once, launch, quoted, write_launcher};
use crate::apt::Apt;
use crate::shell;

pub struct Tool {
    /// The first package gives the directory its name.
    packages: &'static [&'static str],
    programs: &'static [&'static str],
    /// The file and options that replace a start script with absolute paths.
    command: Option<&'static str>,
    /// Environment variables with a path in the unpacked tree. Each is set if its path exists.
    variables: &'static [(&'static str, &'static str)],
}

const fn tool(packages: &'static [&'static str], programs: &'static [&'static str]) -> Tool {
    Tool { packages, programs, command: None, variables: &[] }
}

pub const REDIS: Tool = tool(&["redis-server", "redis-tools"], &["redis-server", "redis-cli", "redis-benchmark"]);
pub const MEMCACHED: Tool = tool(&["memcached"], &["memcached"]);
const TWEMPROXY: Tool = tool(&["nutcracker"], &["nutcracker"]);

/// The small programs with which `cargo xtask test` starts datastores and networks, and follows the manual.
pub const BASIC: &[Tool] = &[
    REDIS,
    MEMCACHED,
    tool(&["iproute2"], &["ip"]),
    tool(&["util-linux"], &["unshare", "nsenter", "setpriv", "prlimit"]),
    tool(&["curl"], &["curl"]),
];

/// The programs that `cargo xtask test --all` adds.
pub const FURTHER: &[Tool] = &[
    TWEMPROXY,
    tool(&["libmemcached-tools"], &["memccapable"]),
    tool(&["e2fsprogs"], &["mkfs.ext4"]),
    tool(&["prometheus"], &["prometheus", "promtool"]),
    tool(&["faketime", "libfaketime"], &["faketime"]),
    Tool { variables: &[("OPENSSL_CONF", "etc/ssl/openssl.cnf")], ..tool(&["openssl"], &["openssl"]) },
    Tool {
        command: Some("usr/bin/valgrind.bin"),
        variables: &[("VALGRIND_LIB", "usr/libexec/valgrind")],
        ..tool(&["valgrind"], &["valgrind"])
    },
    Tool {
        command: Some("usr/lib/chromium/chromium --disable-background-networking --disable-component-update"),
        variables: &[("FONTCONFIG_PATH", "etc/fonts"), ("XDG_DATA_HOME", "usr/share")],
        ..tool(&["chromium", "chromium-common"], &["chromium"])
    },
];

/// The proxies with which the benchmarks compare a node.
pub const BASELINES: &[Tool] = &[TWEMPROXY, tool(&["stunnel4"], &["stunnel"])];

/// Unpacks the tools that the machine lacks.
pub fn provide(tools: &[Tool]) -> Result<()> {
    shell::all(tools.iter().filter(|tool| !tool.is_usable()).map(|tool| {
        tool.unpack().with_context(|| format!("install {}, which cannot be unpacked", tool.packages.join(" and ")))
    }))
}

impl Tool {
    /// Returns the tree in which the tool is unpacked.
    pub fn root(&self) -> PathBuf {
        shell::tools().join(self.directory())
    }

    fn directory(&self) -> String {
        format!("unpacked/{}", self.packages[0])
    }

    fn is_usable(&self) -> bool {
        self.programs.iter().all(|program| {
            let launcher = shell::launchers().join(program);
            if launcher.exists() { try_to_start(&launcher).is_ok() } else { shell::find(program).is_some() }
        })
    }

    fn unpack(&self) -> Result<()> {
        let apt = Apt::new(None)?;
        // The list changes when the machine loses a library, and the tool is then unpacked again.
        let packages = apt.with_missing_dependencies(self.packages)?;
        let root = install_once(&self.directory(), &packages.join(" "), |root| apt.unpack(&packages, root))?;
        let mut head = format!("export LD_LIBRARY_PATH={}\n", quoted(&library_path(&root)?));
        for (name, path) in self.variables {
            if root.join(path).exists() {
                head += &format!("export {name}={}\n", quoted(root.join(path)));
            }
        }
        for program in self.programs {
            let command = match (self.command, program_in(&root, program)) {
                (Some(command), _) => format!("{}/{command}", quoted(&root)),
                (None, Some(file)) => quoted(&file),
                // The program belongs to a dependency that is installed.
                (None, None) => quoted(&shell::find(program).with_context(|| format!("it has no {program}"))?),
            };
            let launcher = shell::launchers().join(program);
            write_launcher(&launcher, &format!("{head}exec {command}"))?;
            if let Err(error) = try_to_start(&launcher) {
                // The launcher would hide the program that the user is told to install.
                std::fs::remove_file(launcher)?;
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Returns the file of a program in an unpacked tree.
pub fn program_in(root: &Path, name: &str) -> Option<PathBuf> {
    ["usr/bin", "usr/sbin", "bin"].iter().map(|directory| root.join(directory).join(name)).find(|file| file.is_file())
}

/// Returns the value of LD_LIBRARY_PATH for an unpacked tree.
pub fn library_path(root: &Path) -> Result<PathBuf> {
    let libraries = format!("lib/{}-linux-gnu", env::consts::ARCH);
    let below_usr = root.join("usr").join(&libraries);
    Ok(env::join_paths([root.join(libraries), below_usr.join("pulseaudio"), below_usr])?.into())
}

/// Fails if the shell or the dynamic loader misses a file. The program itself may reject the option.
fn try_to_start(launcher: &Path) -> Result<()> {
    let output = launch(launcher).arg("--version").output()?;
    let has_started = !matches!(output.status.code(), None | Some(126 | 127));
    ensure!(has_started, "{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status);
    Ok(())
}
