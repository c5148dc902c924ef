//! The hosts' network. Each host is a network namespace with a TUN device, and this program carries the packets between
//! the devices. So it can drop, delay or throttle them for each direction of each link, without netem or firewall rules.

use std::fs::File;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::process::Command;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns, unshare};
use tun_tap::{Iface, Mode};

use crate::sandbox;

const DEVICE: &str = "tun0";
/// Large packets, because each one costs two system calls here.
const MTU: usize = 16_000;
/// A queue holds the packets of this time, and at least enough of them for TCP to recover from a loss without a timeout.
const QUEUE_TIME: Duration = Duration::from_millis(50);
const QUEUE_BYTES_MIN: usize = 4 * MTU;
/// Where an IPv4 header has the destination's address.
const DESTINATION: std::ops::Range<usize> = 16..20;

/// One direction between two hosts.
#[derive(Clone, Copy, Default)]
pub struct Link {
    pub is_cut: bool,
    pub delay: Duration,
    /// The megabits that the source can send in a second, to all hosts together.
    pub bandwidth: Option<NonZeroU64>,
}

/// The queue of a host's interface while its bandwidth is limited.
#[derive(Default)]
struct SendQueue {
    /// The time at which the last packet in the queue has left.
    empty_at: Option<Instant>,
}

impl SendQueue {
    /// Returns the time at which the packet has left. `None`: the queue is full, and drops the packet.
    fn push(&mut self, bytes: usize, megabits: NonZeroU64, now: Instant) -> Option<Instant> {
        let time_of = |bytes: usize| Duration::from_nanos(bytes as u64 * 8000 / megabits);
        let start = self.empty_at.map_or(now, |at| at.max(now));
        if start - now > QUEUE_TIME.max(time_of(QUEUE_BYTES_MIN)) {
            return None;
        }
        self.empty_at = Some(start + time_of(bytes));
        self.empty_at
    }
}

#[derive(Clone)]
pub struct Namespace(Arc<File>);

impl Namespace {
    /// Moves the calling thread into the namespace. Its new sockets and child processes belong to that host.
    pub fn enter(&self) {
        setns(&*self.0, CloneFlags::CLONE_NEWNET).expect("this process may enter a namespace that it has made");
    }

    /// Runs a function on the host.
    pub fn run<T: Send>(&self, function: impl FnOnce() -> T + Send) -> T {
        on_new_thread(|| {
            self.enter();
            function()
        })
    }
}

pub struct Network {
    pub namespaces: Vec<Namespace>,
    /// The links by source and destination.
    links: Arc<Mutex<Vec<Vec<Link>>>>,
}

/// Returns the address of a host. It exists only in the hosts' namespaces, which have no other route.
pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host as u8 + 1)
}

impl Network {
    pub fn new(hosts: usize) -> Result<Network> {
        let made = (0..hosts).map(|host| on_new_thread(|| make_host(host)));
        let (namespaces, devices): (Vec<_>, Vec<_>) = made.collect::<Result<_>>()?;
        let links = Arc::new(Mutex::new(vec![vec![Link::default(); hosts]; hosts]));
        for source in 0..hosts {
            let (devices, links) = (devices.clone(), links.clone());
            thread::spawn(move || forward(source, &devices, &links));
        }
        Ok(Network { namespaces, links })
    }

    /// Changes the links for whose source and destination `is_chosen` holds.
    pub fn change(&self, is_chosen: impl Fn(usize, usize) -> bool, change: impl Fn(&mut Link)) {
        for (source, links) in self.links.lock().expect("no thread has panicked").iter_mut().enumerate() {
            let chosen = links.iter_mut().enumerate().filter(|(destination, _)| is_chosen(source, *destination));
            chosen.for_each(|(_, link)| change(link));
        }
    }
}

/// Moves the calling thread into a new namespace, and gives that a device and an address.
fn make_host(host: usize) -> Result<(Namespace, Arc<Iface>)> {
    unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
    let namespace = Namespace(Arc::new(File::open("/proc/thread-self/ns/net")?));
    let device = Iface::without_packet_info(DEVICE, Mode::Tun).context("cannot make a device with /dev/net/tun")?;
    let address = format!("address add {}/24 dev {DEVICE}", address(host));
    for arguments in ["link set lo up", &address, &format!("link set {DEVICE} mtu {MTU} up")] {
        sandbox::run_tool(Command::new("ip").args(arguments.split(' ')))?;
    }
    Ok((namespace, Arc::new(device)))
}

/// Carries the packets that one host sends, for as long as the process lives.
fn forward(source: usize, devices: &[Arc<Iface>], links: &Mutex<Vec<Vec<Link>>>) {
    let delay_lines: Vec<_> = devices.iter().cloned().map(delay_line).collect();
    let (mut buffer, mut queue) = (vec![0; MTU], SendQueue::default());
    loop {
        let length = devices[source].recv(&mut buffer).expect("the device stays open");
        let packet = &buffer[..length];
        let is_for = |host: &usize| packet.get(DESTINATION) == Some(&address(*host).octets()) && packet[0] >> 4 == 4;
        let Some(destination) = (0..devices.len()).find(is_for) else { continue };
        let link = links.lock().expect("no thread has panicked")[source][destination];
        if link.is_cut {
            continue;
        }
        let now = Instant::now();
        let Some(sent_at) = link.bandwidth.map_or(Some(now), |limit| queue.push(length, limit, now)) else { continue };
        if sent_at + link.delay == now {
            devices[destination].send(packet).expect("the device is up");
        } else {
            delay_lines[destination].send((sent_at + link.delay, packet.to_vec())).expect("the thread runs");
        }
    }
}

/// Starts a thread that delivers each packet at its time.
fn delay_line(device: Arc<Iface>) -> mpsc::Sender<(Instant, Vec<u8>)> {
    let (sender, packets) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (due, packet) in packets {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            device.send(&packet).expect("the device is up");
        }
    });
    sender
}

fn on_new_thread<T: Send>(function: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(function).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_leave_at_the_bandwidth_and_a_full_queue_drops_them() {
        let (mut queue, start, megabits) = (SendQueue::default(), Instant::now(), NonZeroU64::new(80).unwrap());
        let mut push =
            |ms| Some((queue.push(200_000, megabits, start + Duration::from_millis(ms))? - start).as_millis());
        assert_eq!([0, 0, 0, 0, 10, 500].map(&mut push), [Some(20), Some(40), Some(60), None, Some(80), Some(520)]);
    }
}
