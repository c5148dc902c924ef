//! Checks of the chart's objects that start no pod: the values, the admission and the placement.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::api::{self, items, text};
use crate::kubelet::Kubelet;
use crate::release::{NAME, Release, refused};

/// Wrong values, each with a part of its error.
const WRONG: [(&str, &str); 16] = [
    ("image=", "the value `image` is missing"),
    ("nodesPerRak=2", "nodesPerRak"),
    ("nodesPerRack=0", "nodesPerRack"),
    ("racks=2", "racks"),
    ("storage.size=16GB", "size"),
    ("datastore.resources.limits.memory=2GB", "is no quantity"),
    ("datastore.resources.limits.memory=512m", "below 16Mi"),
    ("datastore.resources.limits.memory=64Gi", "three times"),
    ("options.replication=plain", "the chart chooses it"),
    ("placement.zones={a,b}", "one zone for each rack"),
    ("drainSeconds=200", "must exceed drainSeconds"),
    ("seeds={far}", "joins by seeds"),
    ("auth.users.default=off", "cannot have the user default"),
    ("auth.users.app=on,auth.existingUsersSecret=own", "excludes auth.users"),
    ("auth.passwordKey=../a", "passwordKey"),
    ("tls.caSecret=missing", "has no Secret missing"),
];

const OPTIONAL: &str = "backup.enabled=true,networkPolicy.enabled=true,monitoring.serviceMonitor=true,monitoring.alerts=true,\
                        monitoring.dashboard=true,tls.certManager.enabled=true";

pub fn values(kubelet: &Arc<Kubelet>) -> Result<()> {
    let release = Release::prepare(kubelet, "idle-values")?;
    release.run("helm lint CHART --strict --set image=dynomite --kube-version 1.31.0")?;
    WRONG.iter().try_for_each(|(value, reason)| refused(release.install(&format!("--set {value}")), reason))?;
    for (memory, maxmemory) in
        [("1.5Gi", 966_367_641), ("1G", 600_000_000), ("1e9", 600_000_000), ("100000000", 60_000_000)]
    {
        let rendered =
            release.run(&format!("helm template CHART --set image=a,datastore.resources.limits.memory={memory}"))?;
        ensure!(rendered.contains(&format!("maxmemory {maxmemory}\n")), "{memory} does not give {maxmemory}");
    }
    let render = "helm template CHART --set image=own.example/a,global.imageRegistry=all.example,global.storageClass=all,storage.className=own";
    let global = release.run(render)?;
    for text in
        [r#"image: "own.example/a""#, r#"image: "all.example/valkey/"#, r#"ClassName: "all""#, r#"ClassName: "own""#]
    {
        ensure!(global.contains(text), "the global values do not give {text}");
    }
    check_affinity(kubelet)?;
    for (group, kinds) in [
        ("cert-manager.io", ["Certificate", "Issuer"]),
        ("monitoring.coreos.com", ["ServiceMonitor", "PrometheusRule"]),
    ] {
        kinds.iter().try_for_each(|kind| define(group, kind))?;
    }
    release.run("kubectl wait --for=condition=Established crd --all")?;
    release.install(&format!("--set {OPTIONAL}"))?;
    release.zones(3)?;
    for job in ["backup", "restore"] {
        release.run(&format!("kubectl create job {job} --from=cronjob/{NAME}-{job} --warnings-as-errors"))?;
    }
    let object = |name: &str| -> Result<Value> { Ok(release.run(&format!("kubectl get -o json {name}"))?.parse()?) };
    ensure!(
        object("prometheusrule/dynomite")?["spec"]["groups"].to_string().contains("DynomiteWritesLost"),
        "alerts are missing"
    );
    let dashboard: Value = text(&object("configmap/dynomite-dashboard")?["data"]["dynomite.json"]).parse()?;
    ensure!(!items(&dashboard["panels"]).is_empty(), "the dashboard has no panel");
    let policy = object("networkpolicy/dynomite")?;
    ensure!(
        items(&policy["spec"]["ingress"]).iter().all(|rule| !items(&rule["from"]).is_empty()),
        "a rule admits everybody"
    );
    // The same admission refuses the fast path, so it is in force.
    let privileged = Release::prepare(kubelet, "idle-privileged")?;
    privileged.write("objects.yaml", &privileged.run("helm template CHART --set image=a,fastPath=true")?)?;
    refused(
        privileged.run("kubectl create -f objects.yaml --dry-run=server --warnings-as-errors"),
        "violate PodSecurity",
    )
}

/// The value `affinity` narrows the chart's own placement.
fn check_affinity(kubelet: &Arc<Kubelet>) -> Result<()> {
    let release = Release::prepare(kubelet, "idle-affinity")?;
    let terms = ["a2", "b3", "c1"].map(|machine| {
        json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": [machine] }] })
    });
    let affinity = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });
    release.install(&format!("--set placement.zones={{c,a,b}} --set-json affinity.nodeAffinity={affinity}"))?;
    release.zones(3)?;
    let machines: Vec<Value> = release.pods()?.iter().map(|pod| pod["spec"]["nodeName"].clone()).collect();
    ensure!(machines == ["c1", "a2", "b3"], "the pods are on {machines:?}");
    Ok(())
}

/// Lets the API server store a kind of another project, without that project's schema.
fn define(group: &str, kind: &str) -> Result<()> {
    let plural = kind.to_lowercase() + "s";
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let spec = json!({
        "group": group, "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
        "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
    });
    let definition = json!({ "metadata": { "name": format!("{plural}.{group}") }, "spec": spec });
    api::send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).map(drop)
}

pub fn check_zones(release: &Release, pods: usize) -> Result<()> {
    let zones = release.zones(pods)?;
    let is_apart = zones.values().flatten().collect::<BTreeSet<_>>().len() == zones.len();
    ensure!(is_apart && zones.values().all(|of_rack| of_rack.len() == 1), "the racks have the zones {zones:?}");
    Ok(())
}

pub fn placement(kubelet: &Arc<Kubelet>) -> Result<()> {
    for number in 0..12 {
        let (release, nodes) = (Release::prepare(kubelet, &format!("idle-{number}"))?, 1 + number % 4);
        release.install(&format!("--set nodesPerRack={nodes}"))?;
        check_zones(&release, 3 * nodes)?;
    }
    let release = Release::prepare(kubelet, "idle-named")?;
    release.install("--set nodesPerRack=2,placement.zones={c,a,b}")?;
    let zones = release.zones(6)?;
    ensure!(zones.values().flatten().eq(["c", "a", "b"]), "the racks have the zones {zones:?}");
    let trial = Release::prepare(kubelet, "idle-trial")?;
    trial.install(r"--set placement.enforce=false,nodeSelector.kubernetes\.io/hostname=a1")?;
    trial.zones(3).map(drop)
}
