//! Starts the real programs of Kubernetes, with RBAC and the Pod Security admission. They end with the sandbox.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use serde_json::json;

use crate::kubelet::network::GATEWAY;
use crate::sandbox::run_tool;
use crate::{Args, api, until};

pub const API_PORT: u16 = 6443;
/// The machines send no heartbeats, so the controller for those is left out.
const CONTROLLERS: &str = "statefulset,job,cronjob,disruption,endpointslice,garbagecollector,namespace,serviceaccount,\
                           root-ca-cert-publisher,persistentvolume-binder,pvc-protection,pv-protection";

/// Returns the command for a program of Kubernetes, which has an administrator's rights. It sees no cluster of the user.
pub fn program(args: &Args, name: &str) -> Command {
    let mut command = Command::new(args.tools.join("kubernetes/bin").join(name));
    command.env_clear().env("HOME", args.disk()).env("KUBECONFIG", args.disk().join("kubeconfig"));
    command.current_dir(args.disk()).stdin(Stdio::null());
    command
}

/// Returns the standard output of a command that succeeds.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    ensure!(output.status.success(), "{:?}: {out}{errors}", command.get_args().collect::<Vec<_>>());
    Ok(out)
}

pub fn start(args: &Args) -> Result<()> {
    let spawn = |name: &str, options: &str| -> Result<()> {
        let log = File::create(args.logs().join(format!("{name}.log")))?;
        program(args, name).args(options.split_whitespace()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(())
    };
    let key = "ecparam -name prime256v1 -genkey -noout -out accounts.key";
    run_tool(Command::new("openssl").args(key.split(' ')).current_dir(args.disk()))?;
    fs::write(args.disk().join("tokens"), "administrator,administrator,1,system:masters\n")?;
    let cluster =
        json!({ "server": format!("https://{GATEWAY}:{API_PORT}"), "certificate-authority": "apiserver.crt" });
    let configuration = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{ "name": "test", "cluster": cluster }],
        "users": [{ "name": "test", "user": { "token": "administrator" } }],
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
    });
    fs::write(args.disk().join("kubeconfig"), configuration.to_string())?;
    spawn("etcd", "--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379")?;
    let options = format!(
        "--etcd-servers=http://127.0.0.1:2379 --cert-dir=. --advertise-address={GATEWAY} --secure-port={API_PORT} \
         --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/16 \
         --service-account-issuer=test --service-account-key-file=accounts.key \
         --service-account-signing-key-file=accounts.key --disable-admission-plugins=TaintNodesByCondition"
    );
    spawn("kube-apiserver", &options)?;
    until("the API server", || output(program(args, "kubectl").args(["get", "--raw=/readyz"])))?;
    let common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=200";
    spawn("kube-controller-manager", &format!("{common} --root-ca-file=apiserver.crt --controllers={CONTROLLERS}"))?;
    spawn("kube-scheduler", common)?;
    spawn("kubectl", &format!("proxy --port={}", api::PROXY_PORT))?;
    until("the controllers", || api::get(&api::core("default", "serviceaccounts/default"))).map(drop)
}

/// Writes a script that runs its arguments in the sandbox, and says how to use it.
pub fn offer(args: &Args) -> Result<()> {
    let (script, disk) = (args.output.join("inside"), args.disk());
    let text = format!(
        "first=$(lsns --noheadings --type net --output NS,PID | awk '$1 == {} {{ print $2 }}')\n\
         exec nsenter --target $first --net --mount --pid=/proc/$first/ns/pid_for_children --wdns=\"$PWD\" \
         env -i HOME={disk} KUBECONFIG={disk}/kubeconfig PATH={}:{disk}/exec:\"$PATH\" \"$@\"\n",
        std::os::unix::fs::MetadataExt::ino(&fs::metadata("/proc/self/ns/net")?),
        quoted(&args.tools.join("kubernetes/bin")),
        disk = quoted(&disk),
    );
    write_script(&script, &text)?;
    println!(
        "Kubernetes is up, with the zones a, b and c. `{} COMMAND` runs a command in its network, such as:\n  \
         helm install NAME {} --set image=dynomite\n  \
         NAMESPACE.POD.CONTAINER dynomite admin status    instead of `kubectl exec`\n  \
         kubectl label node a1 lost=true                  switches a machine off, and `lost-` on again\n\
         Services have no addresses, so connect to those of the pods. The containers' logs are in {}.",
        script.display(),
        args.chart.display(),
        args.logs().display()
    );
    Ok(())
}

fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

pub fn write_script(path: &Path, text: &str) -> Result<()> {
    fs::write(path, format!("#!/bin/sh\n{text}"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}
