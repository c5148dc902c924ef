//! The pods' network: a bridge in the sandbox, and a network namespace for each start of a pod. A pod never keeps its address, and
//! takes the one that another pod has had last, which the nodes may still remember.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;

use crate::sandbox::{mount_disk, run_tool};

pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 1);
const NAMESPACES: &str = "/run/netns";

fn ip(commands: &str) -> Result<()> {
    commands.split(';').try_for_each(|command| run_tool(Command::new("ip").args(command.split_whitespace())))
}

pub fn create() -> Result<()> {
    mount_disk(Path::new(NAMESPACES), 1 << 20)?;
    // A bridge would otherwise take the address of one of its ports, which come and go.
    ip(&format!(
        "link set lo up; link add pods address 02:00:00:00:00:01 up type bridge; address add {GATEWAY}/16 dev pods"
    ))
}

/// The addresses of the pods that have ended, with those pods' names.
static FREED: Mutex<Vec<(Ipv4Addr, String)>> = Mutex::new(Vec::new());

pub struct Network {
    name: String,
    pod: String,
    pub address: Ipv4Addr,
}

impl Network {
    pub fn new(pod: &str) -> Result<Network> {
        static COUNT: AtomicU32 = AtomicU32::new(1);
        let (number, mut freed) =
            (COUNT.fetch_add(1, Ordering::Relaxed), FREED.lock().expect("a panic ends the process"));
        let used = freed.iter().rposition(|(_, former)| former != pod).map(|at| freed.remove(at).0);
        let (name, address) = (format!("pod{number}"), used.unwrap_or(Ipv4Addr::from_bits(GATEWAY.to_bits() + number)));
        // The neighbours' tables stay right if an address keeps its hardware address.
        let [.., high, low] = address.octets();
        ip(&format!(
            "netns add {name}; link add {name} master pods up type veth peer eth0 netns {name}; -n {name} link set lo up; \
             -n {name} link set eth0 address 02:00:00:00:{high:x}:{low:x} up; -n {name} address add {address}/16 dev eth0"
        ))?;
        Ok(Network { name, pod: pod.to_owned(), address })
    }

    pub fn path(&self) -> String {
        format!("{NAMESPACES}/{}", self.name)
    }

    /// The pod's peers hear nothing more, not even of the end of its connections.
    pub fn remove(&self) -> Result<()> {
        ip(&format!("link delete {0}; netns delete {0}", self.name))?;
        FREED.lock().expect("a panic ends the process").push((self.address, self.pod.clone()));
        Ok(())
    }
}
