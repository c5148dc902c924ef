//! Runs the command of one container as the first process of a PID namespace, with its mounts, its user and its capabilities. Its
//! image is this machine's `/usr`, with the daemon or a datastore in `/usr/local`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::network::{GATEWAY, Network};
use super::volumes::{self, Volumes};
use crate::Args;
use crate::api::{self, items, name, namespace, text};
use crate::control_plane::{API_PORT, write_script};

const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin";
/// A kubelet restarts a container at once the first time, and later after at least this pause.
const BACK_OFF: Duration = Duration::from_secs(10);
const PROBES: [&str; 3] = ["startupProbe", "livenessProbe", "readinessProbe"];

/// The things that the containers of a pod share.
pub struct Surroundings<'a> {
    pub args: &'a Args,
    pub pod: &'a Value,
    pub network: Network,
    pub volumes: Volumes,
}

#[derive(Default)]
struct Probe {
    sent_at: Option<Instant>,
    failures: u64,
    passes: bool,
}

pub struct Container<'a> {
    spec: &'a Value,
    process: Option<Child>,
    starts: u64,
    /// The code and the time of the last end.
    exit: Option<(i32, Instant)>,
    probes: [Probe; 3],
}

impl<'a> Container<'a> {
    pub fn new(spec: &'a Value) -> Container<'a> {
        Container { spec, process: None, starts: 0, exit: None, probes: Default::default() }
    }

    pub fn is_sidecar(&self) -> bool {
        self.spec["restartPolicy"] == "Always"
    }

    pub fn is_running(&mut self) -> bool {
        if let Some(status) = self.process.as_mut().and_then(|process| process.try_wait().ok()?) {
            (self.process, self.exit) = (None, Some((status.code().unwrap_or(137), Instant::now())));
        }
        self.process.is_some()
    }

    /// `None`: it runs, or has not started.
    pub fn exit_code(&self) -> Option<i32> {
        self.exit.filter(|_| self.process.is_none()).map(|(code, _)| code)
    }

    pub fn is_ready(&self) -> bool {
        self.process.is_some() && self.probes[2].passes
    }

    /// Starts, restarts or probes the container. `restarts` takes the exit code.
    pub fn advance(&mut self, around: &Surroundings<'_>, restarts: impl Fn(i32) -> bool) -> Result<()> {
        if self.is_running() {
            self.probe(around);
        } else if self.exit.is_none_or(|(code, at)| restarts(code) && (self.starts == 1 || at.elapsed() >= BACK_OFF)) {
            (self.process, self.probes) = (self.start(around)?, Default::default());
            self.starts += u64::from(self.process.is_some());
        }
        Ok(())
    }

    fn probe(&mut self, around: &Surroundings<'_>) {
        for at in if self.probes[0].passes { 1..3 } else { 0..1 } {
            let (spec, probe) = (&self.spec[PROBES[at]], &mut self.probes[at]);
            let number = |field: &str| spec[field].as_u64().unwrap_or(1);
            if probe.sent_at.is_some_and(|sent| sent.elapsed().as_secs() < number("periodSeconds")) {
                continue;
            }
            probe.sent_at = Some(Instant::now());
            let port = items(&self.spec["ports"]).iter().find(|port| port["name"] == spec["httpGet"]["port"]);
            let address =
                (around.network.address, port.and_then(|port| port["containerPort"].as_u64()).unwrap_or(0) as u16);
            let (path, timeout) = (text(&spec["httpGet"]["path"]), Duration::from_secs(number("timeoutSeconds")));
            let is_good = spec.is_null() || api::http(address.into(), "GET", path, "", timeout).is_ok();
            probe.failures = if is_good { 0 } else { probe.failures + 1 };
            let has_failed = probe.failures >= number("failureThreshold");
            probe.passes = is_good || probe.passes && !has_failed;
            if has_failed && PROBES[at] != "readinessProbe" {
                self.signal(Signal::SIGKILL);
            }
        }
    }

    pub fn signal(&self, signal: Signal) {
        let children = self.process.as_ref().and_then(|process| fs::read_to_string(children_of(process)).ok());
        if let Some(first) = children.and_then(|children| children.trim().parse().ok()) {
            let _ = kill(Pid::from_raw(first), signal);
        }
    }

    pub fn status(&self) -> Value {
        let state = match (&self.process, self.exit_code()) {
            (Some(_), _) => json!({ "running": {} }),
            (None, Some(code)) => json!({ "terminated": { "exitCode": code } }),
            (None, None) => json!({ "waiting": { "reason": "ContainerCreating" } }),
        };
        json!({
            "name": self.spec["name"], "image": self.spec["image"], "imageID": "", "state": state, "ready": self.is_ready(),
            "started": self.process.is_some(), "restartCount": self.starts.saturating_sub(1),
        })
    }

    /// `None`: the image does not exist.
    fn start(&self, around: &Surroundings<'_>) -> Result<Option<Child>> {
        let (Surroundings { args, pod, .. }, spec) = (around, self.spec);
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", around.network.path())).arg("bwrap");
        let root = "--unshare-pid --as-pid-1 --unshare-uts --cap-add ALL --proc /proc --dev /dev --ro-bind /sys /sys \
                    --ro-bind /usr /usr --tmpfs /usr/local --dir /etc --symlink usr/bin /bin --symlink usr/lib /lib \
                    --symlink usr/lib64 /lib64 --symlink /dns/hosts /etc/hosts --symlink /dns/nsswitch.conf /etc/nsswitch.conf";
        command.args(root.split_whitespace()).args(["--hostname", name(pod)]);
        let mut bind = |from: &Path, to: &str, is_writable: bool| {
            command.args(["--dir", to.rsplit_once('/').map_or("/", |(parent, _)| parent).max("/")]);
            command.arg(if is_writable { "--bind" } else { "--ro-bind" }).arg(from).arg(to);
        };
        bind(&args.disk().join("dns"), "/dns", false);
        match ["dynomite", "valkey", "redis"].into_iter().find(|program| text(&spec["image"]).contains(program)) {
            Some("dynomite") => bind(&args.disk().join("dynomite"), "/usr/local/bin/dynomite", false),
            Some(datastore) => bind(&args.tools.join(format!("{datastore}-server")), "/usr/local", false),
            None => return Ok(None),
        }
        for mount in items(&spec["volumeMounts"]) {
            bind(&around.volumes[text(&mount["name"])], text(&mount["mountPath"]), mount["readOnly"] != true);
        }
        if spec["securityContext"]["readOnlyRootFilesystem"] == true {
            command.args(["--remount-ro", "/"]);
        }
        let user = self.user(pod)?;
        command.args(["--chdir", spec["workingDir"].as_str().unwrap_or("/")]).args(user.split(' '));
        command.args(items(&spec["command"]).iter().chain(items(&spec["args"])).map(text));
        command.env_clear().env("PATH", PATH);
        command
            .env("KUBERNETES_SERVICE_HOST", GATEWAY.to_string())
            .env("KUBERNETES_SERVICE_PORT", API_PORT.to_string());
        for variable in items(&spec["env"]) {
            let value = variable["value"].as_str().map(str::to_owned);
            command
                .env(text(&variable["name"]), value.map_or_else(|| volumes::field(pod, &variable["valueFrom"]), Ok)?);
        }
        let title = format!("{}.{}.{}", namespace(pod), name(pod), text(&spec["name"]));
        let log = File::options().create(true).append(true).open(args.logs().join(format!("{title}.log")))?;
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let enter = format!("nsenter --target $(cat {}) --mount --net --pid --root --wd", children_of(&process));
        write_script(
            &args.disk().join("exec").join(title),
            &format!("exec env -i PATH={PATH} {enter} {user} \"$@\"\n"),
        )?;
        Ok(Some(process))
    }

    /// Returns the command that takes the container's user and capabilities.
    fn user(&self, pod: &Value) -> Result<String> {
        let (own, shared) = (&self.spec["securityContext"], &pod["spec"]["securityContext"]);
        let id = |field: &'static str| own[field].as_u64().or(shared[field].as_u64()).context(field);
        let (Ok(user), Ok(group), Ok(volumes)) = (id("runAsUser"), id("runAsGroup"), id("fsGroup")) else {
            bail!("these images name no user, so a pod needs runAsUser, runAsGroup and fsGroup");
        };
        let added: String =
            items(&own["capabilities"]["add"]).iter().map(|one| format!(",+{}", text(one).to_lowercase())).collect();
        Ok(format!(
            "setpriv --reuid={user} --regid={group} --groups={volumes} --no-new-privs --inh-caps=-all --bounding-set=-all{added}"
        ))
    }
}

/// Returns the file with the id of the container's first process.
fn children_of(process: &Child) -> String {
    format!("/proc/{0}/task/{0}/children", process.id())
}
