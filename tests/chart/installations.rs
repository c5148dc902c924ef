//! Other ways to install the chart: from a copy on one small machine, over kept volumes, and in the order of Argo CD.

use std::net::IpAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::api::{self, text};
use crate::control_plane::output;
use crate::kubelet::Kubelet;
use crate::load::Load;
use crate::release::{NAME, Release, log_in, refused};
use crate::until;

fn get(address: IpAddr, path: &str) -> Result<String> {
    api::http((address, 22222).into(), "GET", path, "", Duration::from_secs(5))
}

/// A cache with the trial values, on a machine without a zone.
pub fn trial(kubelet: &Arc<Kubelet>) -> Result<()> {
    let release = Release::prepare(kubelet, "trial")?;
    let room = json!({ "cpu": "2", "memory": "2Gi", "pods": "110" });
    let machine = json!({
        "metadata": { "name": "laptop", "labels": { "kubernetes.io/hostname": "laptop" } },
        "spec": { "taints": [{ "key": "laptop", "effect": "NoSchedule" }] },
        "status": { "capacity": room, "allocatable": room, "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    api::send("POST", "/api/v1/nodes", &machine)?;
    let (chart, disk) = (&kubelet.args.chart, kubelet.args.disk());
    if chart.is_dir() {
        output(Command::new("cp").arg("-r").arg(chart).arg(disk.join("copy")))?;
    } else {
        output(
            Command::new("tar")
                .args(["--one-top-level=copy", "--strip-components=1", "-xf"])
                .arg(chart)
                .current_dir(disk),
        )?;
    }
    let mounts = json!([{ "name": "own", "mountPath": "/own" }]);
    let values = json!({
        "image": "dynomite:1", "workload": "cache", "drainSeconds": 0,
        "nodeSelector": machine["metadata"]["labels"], "tolerations": [{ "key": "laptop", "operator": "Exists" }],
        "auth": { "password": "old", "nextPassword": "new", "users": { "app": "on >its ~app:* +@all" } },
        "clientTls": { "existingSecret": "dynomite-tls" },
        "extraVolumes": [{ "name": "own", "emptyDir": {} }], "extraVolumeMounts": mounts,
        "datastore": { "extraVolumeMounts": mounts },
    });
    release.write("trial.json", &values.to_string())?;
    let install = |nodes: usize| {
        release.run(&format!(
            "helm install {NAME} ./copy -f copy/values-trial.yaml -f trial.json --set nodesPerRack={nodes}"
        ))
    };
    install(2)?;
    release.until_healthy(6)?;
    Load::new(&release)?;
    check_access(&release)?;
    release.exec("rack1-0", "dynomite", "touch /own/file")?;
    release.exec("rack1-0", "datastore", "test -f /own/file")?;

    refused(release.upgrade("--set datastore.resources.limits.memory=8Gi,datastore.storage.size=16Gi"), "Forbidden")?;
    release.run(&format!("kubectl delete pod {NAME}-rack2-0"))?;
    release.until_healthy(6)?;
    let datastore: Value = release.exec("rack2-0", "dynomite", "dynomite admin datastore --json")?.parse()?;
    ensure!(datastore["memory_bytes_max"] == (256 << 20) / 5 * 3, "a refused upgrade has reached a pod: {datastore}");

    release.run(&format!("helm uninstall {NAME} --wait --cascade=foreground"))?;
    install(1)?;
    release.zones(3)?;
    until("pods that miss their neighbours", || {
        for pod in release.pods()? {
            refused(get(text(&pod["status"]["podIP"]).parse()?, "/readyz"), "upgrade with nodesPerRack=2")?;
        }
        Ok(())
    })?;
    // All datastores have restarted empty, which must not stop the hook.
    release.upgrade("--set nodesPerRack=2 --timeout 4m")?;
    release.until_healthy(6)?;
    Load::new(&release)?.read_all(&release)
}

fn check_access(release: &Release) -> Result<()> {
    let address = *release.endpoints().first().context("an endpoint")?;
    let mut client = log_in(address, "new")?;
    client.query(&["AUTH", "app", "its"])?;
    client.query(&["SET", "app:k", "v"])?;
    refused(client.query(&["GET", "k"]).map_err(Into::into), "NOPERM")?;
    let tls = "openssl s_client -connect 127.0.0.1:8104 -verify_return_error -CAfile /etc/dynomite/tls/ca.crt";
    release.exec("rack1-0", "dynomite", tls)?;
    refused(get(address, "/v1/hot-keys"), "admin_token")?;
    release.exec("rack1-0", "dynomite", "dynomite admin hot-keys").map(drop)
}

/// An installation, a bad upgrade and its reversal, with the objects of `helm template`.
pub fn sync(kubelet: &Arc<Kubelet>) -> Result<()> {
    let release = Release::prepare(kubelet, "sync")?;
    release
        .write("tls.yaml", &release.run(&format!("helm template {NAME} CHART --set image=a -s templates/tls.yaml"))?)?;
    release.run("kubectl create -f tls.yaml")?;
    begin_sync(&release, "")?;
    // A controller may create the Secret from another object of the same sync.
    release.run("kubectl create secret generic own --from-literal=redis=hush --from-literal=operator=token")?;
    until_hook_succeeds(&release)?;
    release.until_healthy(3)?;
    let client = || log_in(*release.endpoints().first().context("an endpoint")?, "hush");
    client()?.query(&["SET", "k", "v"])?;
    refused(get(*release.endpoints().first().context("an endpoint")?, "/v1/hot-keys"), "admin_token")?;
    let before = release.pod_ids()?;
    begin_sync(&release, "--set auth.users.app=nonsense")?;
    until("the advice for a pod that is down", || {
        ensure!(!release.pod_ids()?.is_subset(&before), "no pod is replaced");
        refused(release.exec("rack3-0", "dynomite", "dynomite admin check"), "kubectl describe pod")
    })?;
    begin_sync(&release, "")?;
    until_hook_succeeds(&release)?;
    release.until_healthy(3)?;
    ensure!((&before - &release.pod_ids()?).len() == 1, "the bad upgrade has not stopped at its first pod");
    ensure!(client()?.query(&["GET", "k"])?.texts() == ["v"], "a key is lost");
    Ok(())
}

/// Follows Argo CD's annotations: creates the hooks of PreSync wave by wave, and then applies the other objects with the
/// hooks of Sync.
fn begin_sync(release: &Release, options: &str) -> Result<()> {
    let rendered = release.run(&format!(
        "helm template {NAME} CHART --set image=dynomite:1,drainSeconds=0,tls.existingSecret={NAME}-tls \
         --set auth.existingSecret=own,auth.passwordKey=redis,auth.adminTokenKey=operator {options}"
    ))?;
    release.write("sync.yaml", &rendered)?;
    let objects = release.run("kubectl create -f sync.yaml --dry-run=client --validate=false -o json")?;
    let mut objects: Vec<Value> = serde_json::Deserializer::from_str(&objects).into_iter().collect::<Result<_, _>>()?;
    objects.sort_by_key(|object| annotation(object, "sync-wave").parse().unwrap_or(0));
    let send = |verb: &str, phase: &str| {
        let is_meant = |object: &&Value| annotation(object, "hook").split(',').any(|its| its == phase);
        let items: Vec<&Value> = objects.iter().filter(is_meant).collect();
        release.write("phase.json", &json!({ "apiVersion": "v1", "kind": "List", "items": items }).to_string())?;
        release.run(&format!("kubectl {verb} -f phase.json")).map(drop)
    };
    send("replace --force --cascade=foreground", "PreSync")?;
    until_hook_succeeds(release)?;
    send("apply", "")?;
    send("replace --force --cascade=foreground", "Sync")
}

fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    text(&object["metadata"]["annotations"][format!("argocd.argoproj.io/{name}")])
}

fn until_hook_succeeds(release: &Release) -> Result<()> {
    let done = release.run(&format!("kubectl wait --for=condition=Complete --timeout=4m job/{NAME}-apply"));
    done.map(drop).with_context(|| release.log_of_job(&format!("{NAME}-apply"), "apply").unwrap_or_default())
}
