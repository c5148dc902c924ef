//! Common functions: paths of the repository, and running other programs with useful error messages.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};

const TARGET_DIR: &str = "CARGO_TARGET_DIR";

/// Returns the top directory of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the repository")
}

/// Returns cargo's target directory.
pub fn target() -> PathBuf {
    let given = env::var_os(TARGET_DIR).and_then(|given| std::path::absolute(given).ok());
    given.unwrap_or_else(|| root().join("target"))
}

/// Returns the directory for files that outlive a checkout. A user without a home has them in the target directory.
pub fn cache() -> PathBuf {
    let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let of_user =
        absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME").filter(|home| home.is_dir())?.join(".cache")));
    of_user.map_or_else(target, |directory| directory.join("dynomite"))
}

/// Returns the directory of the tools that `setup` provides. tests/harness/need.rs finds it by the same rule.
pub fn tools() -> PathBuf {
    cache().join("tools")
}

/// Returns the directory of the scripts that start tools in place of programs that the machine lacks.
pub fn launchers() -> PathBuf {
    tools().join("path")
}

/// Returns the PATH for other programs, which begins with the launchers.
pub fn search_path() -> OsString {
    let mut path = launchers().into_os_string();
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into()));
    path
}

/// Returns the cargo that runs this program, with the repository as working directory.
pub fn cargo() -> Command {
    let mut command = program(env::var("CARGO").as_deref().unwrap_or("cargo"));
    // The compiler allocates with jemalloc, and takes up to a tenth less time with huge pages.
    command.env("MALLOC_CONF", env::var("MALLOC_CONF").as_deref().unwrap_or("thp:always,metadata_thp:always"));
    command
}

/// The same for builds in the dev profile. They all have one wrapper, because cargo shares no crate between two.
pub fn dev_cargo() -> Command {
    let mut command = cargo();
    command.env("RUSTC_WORKSPACE_WRAPPER", root().join(".cargo/rustc-wrapper"));
    command
}

/// Returns the command that compiles a tool in the shortest time, and installs it in `bin` below `root`.
pub fn cargo_install(name: &str, version: &str, root: &Path) -> Command {
    let mut command = cargo();
    command.args(["install", name, "--locked", "--debug", "--force", "--version", version, "--root"]).arg(root);
    command.env("CARGO_PROFILE_DEV_DEBUG", "false");
    command
}

/// Returns a command that runs in the top directory of the repository, without standard input.
pub fn program(name: &str) -> Command {
    let mut command = Command::new(name);
    command.current_dir(root()).stdin(Stdio::null()).env("PATH", search_path());
    if env::var_os(TARGET_DIR).is_some() {
        // A relative path would name another directory from there.
        command.env(TARGET_DIR, target());
    }
    command
}

/// Prints the command and runs it. Returns an error if it fails.
pub fn run(command: &mut Command) -> Result<()> {
    let words = words(command);
    eprintln!("$ {words}");
    let status = command.status().with_context(|| format!("cannot start: {words}"))?;
    if !status.success() {
        bail!("failed ({status}): {words}");
    }
    Ok(())
}

/// Joins the errors into one, with a line for each.
pub fn all(results: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// Searches the user's PATH for an installed program, and also the directories for daemons, which Debian omits from the
/// PATH of ordinary users.
pub fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/usr/local/sbin".into(), "/sbin".into()])
        .map(|directory| directory.join(name))
        .find(|file| file.is_file())
}

/// Returns the paths in a directory.
pub fn entries(place: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(place)?.map(|entry| Ok(entry?.path())).collect()
}

/// Returns a text as one word of a shell.
pub fn quoted(text: impl AsRef<OsStr>) -> String {
    let text = text.as_ref().to_string_lossy();
    if !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter)) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn words(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or(command.get_program());
    std::iter::once(program).chain(command.get_args()).map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}
