//! Builds the container image as an OCI archive, and runs it.
//! Owns: the conditions for building it, and the restrictions under which it must serve. The image's content is defined
//! in packaging/container/Containerfile.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::arch::Arch;
use crate::{setup, shell};

/// The options of `unshare` with which a script leaves no mount and no process behind.
const NAMESPACES: [&str; 5] = ["--mount", "--pid", "--mount-proc", "--fork", "--kill-child"];

/// A machine that can build the image.
pub struct Builder {
    /// The base is the machine's own release of Debian, because the daemon may need its glibc.
    release: String,
}

impl Builder {
    /// Installs the programs. The error says why this machine cannot build the image.
    pub fn bring() -> Result<Builder> {
        ensure!(nix::unistd::geteuid().is_root(), "only root can build it");
        let system = fs::read_to_string("/etc/os-release").unwrap_or_default();
        let release = debian_release(&system).context("it is built only on Debian")?.to_owned();
        let trial = shell::program("unshare").args(NAMESPACES).arg("true").output().context("unshare")?;
        ensure!(trial.status.success(), "{}", String::from_utf8_lossy(&trial.stderr).trim());
        ensure!(setup::system::bring(setup::system::IMAGE), "a program that builds or runs it is missing");
        Ok(Builder { release })
    }

    /// Writes the archive into `place`, and returns its path.
    pub fn write(&self, daemon: &Path, place: &Path, version: &str) -> Result<PathBuf> {
        let archive = place.join(format!("dynomite-{version}-{}-oci.tar", Arch::Native.machine()));
        script("build_image.sh", &[], &archive, &[version.as_ref(), daemon.as_ref(), self.release.as_ref()])?;
        Ok(archive)
    }
}

fn debian_release(os_release: &str) -> Option<&str> {
    let value = |key| os_release.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_matches('"')));
    value("VERSION_CODENAME=").filter(|_| value("ID=") == Some("debian"))
}

/// Runs the image of an archive in front of a Redis.
pub fn check(archive: &Path) -> Result<()> {
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().context("the archive lacks a digest")?;
        document(archive, &format!("blobs/{}", digest.replace(':', "/")))
    };
    let manifest = blob(&document(archive, "index.json")?["manifests"][0])?;
    let container = container(&blob(&manifest["config"])?["config"])?.to_string();
    script("run_image.sh", &["--net"], archive, &[container.as_ref()])
}

fn document(archive: &Path, name: &str) -> Result<Value> {
    let output = shell::program("tar").arg("-xOf").arg(archive).arg(name).output().context("tar")?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{name} of {}", archive.display()))
}

/// Returns the runtime's configuration: the image's own command, user and volumes, with a read-only root and without
/// capabilities. Relative paths name files that run_image.sh creates.
fn container(image: &Value) -> Result<Value> {
    let (user, group) = image["User"].as_str().and_then(|ids| ids.split_once(':')).context("the image has no user")?;
    let id = |text: &str| text.parse::<u32>().context("Kubernetes can check only a numeric user");
    let words: Vec<_> = ["Entrypoint", "Cmd"].iter().filter_map(|key| image[key].as_array()).flatten().collect();
    let bind = |from: &str, to: &str| json!({ "destination": to, "type": "bind", "source": from, "options": ["bind"] });
    let mut mounts = vec![
        json!({ "destination": "/proc", "type": "proc", "source": "proc" }),
        json!({ "destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"] }),
        bind("hosts", "/etc/hosts"),
    ];
    let volumes = image["Volumes"].as_object().context("the image has no volume")?;
    mounts.extend(volumes.keys().map(|path| bind(&format!("root{path}"), path)));
    Ok(json!({
        "ociVersion": "1.0.2",
        "root": { "path": "root", "readonly": true },
        "process": {
            "args": words, "env": image["Env"], "cwd": image["WorkingDir"],
            "user": { "uid": id(user)?, "gid": id(group)? }, "capabilities": {}, "noNewPrivileges": true,
        },
        "mounts": mounts,
        "linux": { "namespaces": [{ "type": "mount" }, { "type": "pid" }, { "type": "ipc" }, { "type": "uts" }] },
    }))
}

/// Runs a script of this directory. Its first arguments are an empty directory and the archive.
fn script(name: &str, namespaces: &[&str], archive: &Path, arguments: &[&OsStr]) -> Result<()> {
    let place = archive.with_file_name("image");
    fs::create_dir_all(&place)?;
    let mut command = shell::program("unshare");
    command.args(NAMESPACES).args(namespaces).arg("sh").arg(Path::new("xtask/src/dist").join(name));
    shell::run(command.arg(&place).arg(archive).args(arguments))?;
    Ok(fs::remove_dir(place)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_debian_has_a_base() {
        assert_eq!(debian_release("VERSION_ID=\"12\"\nVERSION_CODENAME=bookworm\nID=debian\n"), Some("bookworm"));
        assert_eq!(debian_release("VERSION_CODENAME=noble\nID=ubuntu\nID_LIKE=debian\n"), None);
        assert_eq!(debian_release(""), None);
    }
}
