//! The life of one pod: its init containers, sidecars, restarts, status and graceful end.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::container::{Container, Surroundings};
use super::network::Network;
use super::{Kubelet, volumes};
use crate::api::{self, items, name, namespace, text, uid};

const TICK: Duration = Duration::from_millis(100);
/// A kubelet takes up to a minute to update the files of a Secret or a ConfigMap.
const REFRESH_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Run,
    End(Duration),
    MachineOff,
}

fn order(kubelet: &Kubelet, pod: &Value) -> Order {
    let view = kubelet.view();
    match view.pods.get(uid(pod)) {
        _ if view.lost_machines.contains(text(&pod["spec"]["nodeName"])) => Order::MachineOff,
        Some(None) => Order::Run,
        Some(Some(seconds)) => Order::End(Duration::from_secs(*seconds)),
        None => Order::End(Duration::ZERO),
    }
}

pub fn run(kubelet: &Kubelet, pod: &Value) -> Result<()> {
    let mut is_done = namespace(pod).starts_with("idle");
    loop {
        match order(kubelet, pod) {
            Order::End(_) => break,
            Order::Run if !is_done => match volumes::mount(&kubelet.args.disk(), pod) {
                Ok(volumes) => {
                    let around = Surroundings { args: &kubelet.args, pod, network: Network::new(name(pod))?, volumes };
                    is_done = Started::new(around).run(kubelet)?;
                }
                Err(_) => thread::sleep(10 * TICK),
            },
            _ => thread::sleep(TICK),
        }
    }
    change(pod, "DELETE", "", &json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid(pod) } }))
}

/// A pod that was deleted by force is no error.
fn change(pod: &Value, method: &str, part: &str, body: &Value) -> Result<()> {
    let path = api::core(namespace(pod), &format!("pods/{}", name(pod)));
    match api::send(method, &format!("{path}{part}"), body) {
        Err(error) if api::get(&path).is_ok_and(|present| uid(&present) == uid(pod)) => Err(error),
        _ => Ok(()),
    }
}

struct Started<'a> {
    around: Surroundings<'a>,
    first: Vec<Container<'a>>,
    main: Vec<Container<'a>>,
    reported: Value,
}

impl<'a> Started<'a> {
    fn new(around: Surroundings<'a>) -> Started<'a> {
        let containers = |kind: &str| items(&around.pod["spec"][kind]).iter().map(Container::new).collect();
        Started { first: containers("initContainers"), main: containers("containers"), around, reported: Value::Null }
    }

    /// Returns true if the pod has ended for good, and false if it starts again with its machine.
    fn run(mut self, kubelet: &Kubelet) -> Result<bool> {
        let (pod, mut refreshed_at) = (self.around.pod, Instant::now());
        let restarts = pod["spec"]["restartPolicy"] == "Always";
        let grace = loop {
            match order(kubelet, pod) {
                Order::Run => {}
                Order::End(grace) => break grace,
                Order::MachineOff => {
                    self.around.network.remove()?;
                    self.stop(Duration::ZERO);
                    return self.report(if restarts { "Running" } else { "Failed" }).map(|()| !restarts);
                }
            }
            let phase = self.advance(restarts)?;
            let has_failed = self.first.iter().any(|one| one.exit_code() > Some(0));
            if !restarts && (has_failed || self.main.iter().all(|one| one.exit_code().is_some())) {
                break Duration::ZERO;
            }
            self.report(phase)?;
            if refreshed_at.elapsed() >= REFRESH_PERIOD {
                // The files stay if their object is gone.
                let _ = volumes::refresh(pod, &self.around.volumes);
                refreshed_at = Instant::now();
            }
            thread::sleep(TICK);
        };
        self.stop(grace);
        self.around.network.remove()?;
        let is_success = self.main.iter().all(|one| one.exit_code() == Some(0));
        self.report(if is_success { "Succeeded" } else { "Failed" }).map(|()| true)
    }

    /// Returns the pod's phase.
    fn advance(&mut self, restarts: bool) -> Result<&'static str> {
        for container in &mut self.first {
            let is_sidecar = container.is_sidecar();
            container.advance(&self.around, |code| is_sidecar || restarts && code != 0)?;
            if !is_sidecar && container.exit_code() != Some(0) {
                return Ok("Pending");
            }
        }
        self.main.iter_mut().try_for_each(|container| container.advance(&self.around, |_| restarts)).map(|()| "Running")
    }

    /// The sidecars stop after the main containers.
    fn stop(&mut self, grace: Duration) {
        let began = Instant::now();
        for container in self.main.iter_mut().chain(self.first.iter_mut().rev()) {
            container.signal(if grace.is_zero() { Signal::SIGKILL } else { Signal::SIGTERM });
            while container.is_running() {
                if began.elapsed() >= grace {
                    container.signal(Signal::SIGKILL);
                }
                thread::sleep(TICK);
            }
        }
    }

    fn report(&mut self, phase: &str) -> Result<()> {
        let is_ready = self.first.iter().filter(|one| one.is_sidecar()).chain(&self.main).all(Container::is_ready);
        let (address, statuses) =
            (self.around.network.address, |all: &[Container<'_>]| all.iter().map(Container::status).collect::<Value>());
        let status = json!({
            "phase": phase, "podIP": address, "podIPs": [{ "ip": address }],
            "conditions": [{ "type": "Ready", "status": if is_ready { "True" } else { "False" } }],
            "initContainerStatuses": statuses(&self.first), "containerStatuses": statuses(&self.main),
        });
        if status != self.reported {
            let pod = self.around.pod;
            change(pod, "PATCH", "/status", &json!({ "metadata": { "uid": uid(pod) }, "status": status }))?;
            self.reported = status;
        }
        Ok(())
    }
}
