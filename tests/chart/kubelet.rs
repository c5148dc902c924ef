//! Plays the machines of the cluster: their kubelets, a provisioner of zonal volumes, and DNS. A machine with the label `lost` is
//! switched off. The pods of a namespace whose name begins with `idle` are scheduled, but not started.

mod container;
pub mod network;
mod pod;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, thread};

use anyhow::Result;
use serde_json::{Value, json};

use crate::Args;
use crate::api::{self, items, name, namespace, text, uid};

pub const ZONE: &str = "topology.kubernetes.io/zone";
const POLL_PERIOD: Duration = Duration::from_millis(400);

pub struct Kubelet {
    pub args: Args,
    view: Mutex<View>,
}

#[derive(Default)]
struct View {
    /// The pods by their ids, with the seconds of grace of those that are to end.
    pods: BTreeMap<String, Option<u64>>,
    lost_machines: BTreeSet<String>,
    /// The ready endpoints of each `SERVICE.NAMESPACE`.
    endpoints: BTreeMap<String, Vec<IpAddr>>,
}

/// A machine's name is that of its zone with a digit.
pub fn zone_of(machine: &str) -> &str {
    machine.trim_end_matches(|letter: char| letter.is_ascii_digit())
}

pub fn add_machine(machine: &str) -> Result<()> {
    let room = json!({ "cpu": "64", "memory": "256Gi", "pods": "110" });
    let node = json!({
        "metadata": { "name": machine, "labels": { ZONE: zone_of(machine), "kubernetes.io/hostname": machine } },
        "status": { "capacity": room, "allocatable": room, "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    api::send("POST", "/api/v1/nodes", &node).map(drop)
}

impl Kubelet {
    pub fn start(args: Args) -> Result<Arc<Kubelet>> {
        ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"].into_iter().try_for_each(add_machine)?;
        volumes::create_class()?;
        ["dns", "exec"].iter().try_for_each(|directory| fs::create_dir(args.disk().join(directory)))?;
        fs::write(args.disk().join("dns/nsswitch.conf"), "hosts: files\n")?;
        // A build may replace the program while pods run.
        fs::copy(&args.daemon, args.disk().join("dynomite"))?;
        let kubelet = Arc::new(Kubelet { args, view: Mutex::default() });
        let own = kubelet.clone();
        thread::spawn(move || {
            loop {
                own.follow_pods().and_then(|()| own.follow_endpoints()).expect("the API server answers");
                thread::sleep(POLL_PERIOD);
            }
        });
        Ok(kubelet)
    }

    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().expect("a panic ends the process")
    }

    /// Returns the pods to which kube-proxy would send the clients of `SERVICE.NAMESPACE`.
    pub fn endpoints(&self, service: &str) -> Vec<IpAddr> {
        self.view().endpoints.get(service).cloned().unwrap_or_default()
    }

    fn follow_pods(self: &Arc<Self>) -> Result<()> {
        let lost = api::list("/api/v1/nodes?labelSelector=lost&resourceVersion=0")?;
        self.view().lost_machines = lost.iter().map(|machine| name(machine).to_owned()).collect();
        let (bound, pending): (Vec<Value>, Vec<Value>) = api::list("/api/v1/pods?resourceVersion=0")?
            .into_iter()
            .partition(|pod| pod["spec"]["nodeName"].is_string());
        if !pending.is_empty() {
            volumes::provision()?;
        }
        let now = bound.iter().map(|pod| (uid(pod).to_owned(), pod["metadata"]["deletionGracePeriodSeconds"].as_u64()));
        let before = std::mem::replace(&mut self.view().pods, now.collect());
        for pod in bound.into_iter().filter(|pod| !before.contains_key(uid(pod))) {
            let kubelet = self.clone();
            thread::spawn(move || pod::run(&kubelet, &pod).expect("a pod can be run"));
        }
        Ok(())
    }

    fn follow_endpoints(&self) -> Result<()> {
        let (mut hosts, mut endpoints) = ("127.0.0.1 localhost\n".to_owned(), BTreeMap::<_, Vec<_>>::new());
        for slice in api::list("/apis/discovery.k8s.io/v1/endpointslices?resourceVersion=0")? {
            let service =
                format!("{}.{}", text(&slice["metadata"]["labels"]["kubernetes.io/service-name"]), namespace(&slice));
            for endpoint in items(&slice["endpoints"]).iter().filter(|one| one["conditions"]["ready"] == true) {
                let address: IpAddr = text(&endpoint["addresses"][0]).parse()?;
                endpoints.entry(service.clone()).or_default().push(address);
                if let Some(pod) = endpoint["hostname"].as_str() {
                    hosts += &format!("{address} {pod}.{service}.svc.cluster.local {service}.svc.cluster.local\n");
                }
            }
        }
        self.view().endpoints = endpoints;
        volumes::replace(&self.args.disk().join("dns/hosts"), &hosts, 0o644)
    }
}
