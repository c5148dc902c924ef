//! Finds out what this kernel supports by trying it: starts and tests the fast path, or returns the reason why it is
//! not available.
//! Owns: the order of the checks, and the lock that prevents two nodes from using the same datastore.

mod cgroups;
mod warnings;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};

use super::guard::Guard;
use super::selftest::{self, Coverage, LocalPart, Trial};
use super::{DatastoreProtocol, FastPath, FastPathSettings, FlowProgress, LoadError, sys};
use cgroups::own_cgroup_below;
pub use warnings::panic_setting;

/// Why the fast path, or a part of it, is not available.
#[derive(Debug)]
pub enum Off {
    /// It is switched off in the configuration.
    Configured,
    /// The connection to the datastore is not of a kind that the kernel can use.
    NoTcp(&'static str),
    /// The datastore runs on another machine.
    Remote(SocketAddr),
    /// Correct order of replies is only proven for other processors.
    Processor(&'static str),
    /// Names of the capabilities that are missing.
    NotAllowed(Vec<&'static str>),
    /// No cgroup of version 2 is mounted.
    NoCgroup,
    /// The configured cgroup cannot be used.
    BadCgroup(PathBuf, String),
    /// This process is outside the configured cgroup, so the local route would not see the node's end of a connection.
    OutsideCgroup(PathBuf),
    /// This sysctl turns a warning of the kernel into a panic.
    Panics(&'static str),
    /// The process has its capabilities only in a user namespace, as in many containers.
    UserNamespace,
    /// Kernels before 5.11 count maps as locked memory. The limit is this many bytes.
    LockedMemory(u64),
    /// Kernel lockdown is active, so programs must not read kernel memory.
    LockedDown,
    Load(LoadError),
    /// The kernel neither loads nor refuses a program: its BPF part is stuck.
    Stuck,
    /// A test of the self-test failed.
    SelfTest(Trial),
    /// Another process uses the fast path for this datastore. Its process id, if known.
    Taken(SocketAddr, Option<i32>),
    /// The datastore's sockets are not visible: its process is outside the cgroup, or there is a proxy.
    Unseen(PathBuf),
    /// This part is switched off in the configuration.
    Unwanted(&'static str),
    /// Connections stopped working.
    GivenUp,
    /// Switched off by an operator.
    Switched,
    /// The self-test is still running.
    Unproven,
    /// The kernel cannot route requests with this configuration.
    Configuration(String),
}

impl fmt::Display for Off {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Off::Configured => write!(f, "kernel.mode is off"),
            Off::NoTcp(what) => write!(f, "{what}"),
            Off::Remote(address) => write!(f, "the datastore {address} is not on this host"),
            Off::Processor(name) => {
                write!(f, "not proven on {name}: programs and daemon rely on the order in which x86_64 shows memory")
            }
            Off::NotAllowed(missing) => write!(f, "missing {}", missing.join(", ")),
            Off::NoCgroup => write!(f, "no cgroup2 is mounted (version 1 alone does not do)"),
            Off::BadCgroup(path, why) => write!(f, "cgroup {}: {why}", path.display()),
            Off::OutsideCgroup(path) => write!(
                f,
                "the node runs outside cgroup {}; kernel.cgroup must contain the node, the datastore and the clients",
                path.display()
            ),
            Off::Panics(setting) => {
                write!(f, "the fast path can cause a kernel warning, and the sysctl {setting} makes that a panic")
            }
            Off::UserNamespace => {
                write!(f, "in a user namespace; its capabilities do not count for programs in the kernel")
            }
            Off::LockedMemory(bytes) => write!(
                f,
                "the kernel counts its maps as locked memory, and no more than {bytes} bytes of that are allowed"
            ),
            Off::LockedDown => write!(f, "the kernel is locked down (confidentiality)"),
            Off::Load(error) => write!(f, "{error}"),
            Off::Stuck => write!(
                f,
                "the kernel did not load a program of two instructions within {} s; only a restart of this machine helps",
                LOAD_LIMIT.as_secs()
            ),
            Off::SelfTest(trial) => {
                write!(f, "self-test \"{}\" failed: {}", trial.name, trial.fault.as_deref().unwrap_or("?"))
            }
            Off::Taken(address, Some(pid)) => write!(f, "process {pid} routes for the datastore {address} already"),
            Off::Taken(address, None) => write!(f, "another process routes for the datastore {address} already"),
            Off::Unseen(cgroup) => {
                write!(f, "the datastore's sockets are not seen in cgroup {}", cgroup.display())
            }
            Off::Unwanted(what) => write!(f, "{what}"),
            Off::GivenUp => write!(f, "given up for a while: connections on it stood still"),
            Off::Switched => write!(f, "switched off at the stats port"),
            Off::Unproven => write!(f, "the self-test is under way"),
            Off::Configuration(why) => write!(f, "{why}"),
        }
    }
}

/// The result: the running fast path. One of its parts may be unavailable.
pub struct Proven {
    pub path: Arc<FastPath>,
    pub datastore: SocketAddr,
    pub route: Result<Vec<Trial>, Off>,
    /// Requests of local clients skip TCP.
    pub local_requests: Result<Vec<Trial>, Off>,
    /// Their replies do, too.
    pub local_replies: Result<Vec<Trial>, Off>,
    // Held as long as the path is used.
    /// Why FIONREAD is wrong for local clients, if it is.
    fionread_fault: Option<Off>,
    _lock: Lock,
}

impl Proven {
    /// Gives up the local route if FIONREAD is wrong for its clients.
    pub fn require_fionread(&mut self) {
        if let Some(fault) = self.fionread_fault.take().filter(|_| self.local_requests.is_ok()) {
            self.local_requests = Err(fault);
        }
    }
}

/// So long a busy machine may take for what otherwise takes a millisecond.
const LOAD_LIMIT: Duration = Duration::from_secs(10);

/// Does the kernel still load programs? Asked once: a kernel that is stuck stays so.
pub fn can_load() -> Result<(), Off> {
    static ANSWERS: OnceLock<bool> = OnceLock::new();
    // Without a child process nothing is known, and loading itself will show it.
    match ANSWERS.get_or_init(|| sys::answers_loading(LOAD_LIMIT).unwrap_or(true)) {
        true => Ok(()),
        false => Err(Off::Stuck),
    }
}

/// Returns the tests of the route, or why it is not available.
pub fn route(proven: &Result<Proven, Off>) -> Result<&Vec<Trial>, &Off> {
    proven.as_ref().and_then(|proven| proven.route.as_ref())
}

/// The same for the two parts of the local route.
pub fn local_parts(proven: &Result<Proven, Off>) -> [(&'static str, Result<&Vec<Trial>, &Off>); 2] {
    let requests = proven.as_ref().and_then(|proven| proven.route.as_ref().and(proven.local_requests.as_ref()));
    let replies = requests.and(proven.as_ref().and_then(|proven| proven.local_replies.as_ref()));
    [("local requests", requests), ("local replies", replies)]
}

/// Starts the fast path for `datastore`, whose connections start with `greetings`.
pub fn start(
    mut settings: FastPathSettings,
    cgroup: Option<PathBuf>,
    greetings: &[&[u8]],
    coverage: Coverage,
) -> Result<Proven, Off> {
    is_proven(std::env::consts::ARCH)?;
    let missing = missing_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default());
    if !missing.is_empty() {
        return Err(Off::NotAllowed(missing));
    }
    if !is_local(settings.datastore) {
        return Err(Off::Remote(settings.datastore));
    }
    let root = cgroup2(&fs::read_to_string("/proc/self/mounts").unwrap_or_default());
    let is_confined = cgroup.is_some();
    let cgroup = cgroup.or_else(|| root.clone()).ok_or(Off::NoCgroup)?;
    if let Err(why) = is_cgroup2(&cgroup) {
        return Err(Off::BadCgroup(cgroup, why));
    }
    // The sockets of the self-test belong to this process, wherever the datastore's are. The local route stays attached
    // to the cgroup of the self-test, so it is loaded only if that is the configured one.
    let is_outside = is_confined && own_cgroup_below(&cgroup).is_none();
    settings.cgroup = root.filter(|_| is_outside).map_or_else(|| cgroup.clone(), narrowed);
    let wants_local = settings.local_clients;
    settings.local_clients &= !is_outside;
    let lock = Lock::take(settings.datastore)?;
    can_load()?;
    lift_memory_limit();
    let path = FastPath::start(&settings).map_err(because)?;
    let route = passed(selftest::run(&path, coverage));
    let local_error = super::lock(&path.loaded.local_error).take();
    let local_requests = match local_error {
        _ if !wants_local => Err(Off::Unwanted("kernel.local_clients is off")),
        _ if is_outside => Err(Off::OutsideCgroup(cgroup.clone())),
        None => passed(selftest::run_local(&path, LocalPart::Requests)),
        Some(error) => Err(because(error)),
    };
    let test_local =
        |part| if local_requests.is_ok() { passed(selftest::run_local(&path, part)) } else { Err(Off::Unproven) };
    let (fionread_fault, local_replies) = (test_local(LocalPart::Fionread).err(), test_local(LocalPart::Replies));
    path.forget();
    path.see(&cgroup).map_err(because)?;
    path.aim(settings.datastore, settings.language).map_err(|error| Off::Load(LoadError::NotMapped(error)))?;
    if sees_datastore(&path, greetings) == Some(false) {
        return Err(Off::Unseen(cgroup));
    }
    Ok(Proven {
        path,
        datastore: settings.datastore,
        route,
        local_requests,
        local_replies,
        fionread_fault,
        _lock: lock,
    })
}

/// Returns the cgroup of this process, or the whole hierarchy if it is not found there.
fn narrowed(root: PathBuf) -> PathBuf {
    own_cgroup_below(&root).unwrap_or(root)
}

/// Programs and the daemon read each other's counters, each after incrementing its own. The atomic addition that BPF
/// has on every kernel is a full barrier on x86 and none on other processors, where one reply could overtake another.
fn is_proven(processor: &'static str) -> Result<(), Off> {
    if processor == "x86_64" { Ok(()) } else { Err(Off::Processor(processor)) }
}

fn passed(mut trials: Vec<Trial>) -> Result<Vec<Trial>, Off> {
    match trials.iter().position(|trial| trial.fault.is_some()) {
        Some(failed) => Err(Off::SelfTest(trials.swap_remove(failed))),
        None => Ok(trials),
    }
}

/// Loads and tests the guard's program without attaching it. It needs neither a datastore nor a cgroup.
pub fn guard() -> Result<(Guard, Vec<Trial>), Off> {
    let missing = missing_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default());
    if !missing.is_empty() {
        return Err(Off::NotAllowed(missing));
    }
    can_load()?;
    lift_memory_limit();
    // One instance for the tests, which change its state and write log messages, and one for use.
    let mut trials = Guard::load().map_err(because)?.prove();
    if let Some(failed) = trials.iter().position(|trial| trial.fault.is_some()) {
        return Err(Off::SelfTest(trials.swap_remove(failed)));
    }
    Ok((Guard::load().map_err(because)?, trials))
}

/// Finds a more useful reason than the error itself, if possible.
fn because(error: LoadError) -> Off {
    match error {
        LoadError::Refused { .. } if is_locked_down() => Off::LockedDown,
        LoadError::Denied(_) if is_in_user_namespace(&fs::read_to_string("/proc/self/uid_map").unwrap_or_default()) => {
            Off::UserNamespace
        }
        LoadError::Denied(_) => match getrlimit(Resource::RLIMIT_MEMLOCK) {
            Ok((bytes, _)) if bytes != RLIM_INFINITY => Off::LockedMemory(bytes),
            _ => Off::Load(error),
        },
        error => Off::Load(error),
    }
}

/// Reads `/proc/self/uid_map`: the initial namespace maps every id to itself.
fn is_in_user_namespace(map: &str) -> bool {
    let words: Vec<&str> = map.split_whitespace().collect();
    !words.is_empty() && words != ["0", "0", "4294967295"]
}

/// Maps count as locked memory on kernels before 5.11. If raising the limit fails, creating the maps reports it.
fn lift_memory_limit() {
    let _ = setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY);
}

/// Checks what this machine supports, with an artificial datastore. `meant` is the real one, which is not used.
pub fn check(meant: Option<SocketAddr>, cgroup: Option<PathBuf>, local_clients: bool) -> Result<Proven, Off> {
    if let Some(remote) = meant.filter(|meant| !is_local(*meant)) {
        return Err(Off::Remote(remote));
    }
    let refused = |error| Off::Load(LoadError::NotMapped(error));
    let datastore = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(refused)?;
    let settings = FastPathSettings {
        datastore: datastore.local_addr().map_err(refused)?,
        language: DatastoreProtocol::Resp,
        flows_max: 64,
        cgroup: PathBuf::new(),
        local_clients,
    };
    if let Some(cgroup) = &cgroup {
        is_cgroup2(cgroup).map_err(|why| Off::BadCgroup(cgroup.clone(), why))?;
    }
    // The artificial datastore is in the cgroup of this process.
    let root = cgroup2(&fs::read_to_string("/proc/self/mounts").unwrap_or_default());
    start(settings, cgroup.map(|cgroup| root.map_or(cgroup, narrowed)), &[], Coverage::Full)
}

/// Checks that a real connection to the datastore is seen. `None`: unknown, because the datastore does not answer yet.
fn sees_datastore(path: &Arc<FastPath>, greetings: &[&[u8]]) -> Option<bool> {
    // A connection is seen immediately, and the node should start soon even without the fast path.
    const TIMEOUT: Duration = Duration::from_secs(1);
    path.publish(Some(&super::KernelRouting { keys: None, commands: Vec::new() }));
    let flow = path.join(Box::new(|| {})).dial(greetings);
    path.publish(None);
    let mut flow = flow.ok()?;
    let give_up_at = Instant::now() + TIMEOUT;
    loop {
        match flow.on_event() {
            FlowProgress::Ready => return Some(true),
            FlowProgress::Lost(_) => return None,
            _ if Instant::now() > give_up_at => return Some(flow.is_seen()),
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}

/// Returns the capabilities that are required and missing, from `/proc/self/status`.
fn missing_capabilities(status: &str) -> Vec<&'static str> {
    const ADMIN: u32 = 21;
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let Some(effective) = line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()) else {
        return vec!["/proc"];
    };
    let has = |number: u32| effective >> number & 1 == 1;
    let needs = [("CAP_NET_ADMIN", 12, false), ("CAP_PERFMON", 38, true), ("CAP_BPF", 39, true)];
    let is_missing = |&(_, number, admin_does): &(&str, u32, bool)| !(has(number) || admin_does && has(ADMIN));
    needs.iter().filter(|need| is_missing(need)).map(|need| need.0).collect()
}

/// Returns the root of the cgroup hierarchy (version 2), from `/proc/self/mounts`.
pub fn cgroup2(mounts: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let mut fields = line.split(' ');
        let (_, place, kind) = (fields.next()?, fields.next()?, fields.next()?);
        // Blanks are written as octal numbers. A cgroup with such a path can be set in the configuration.
        (kind == "cgroup2" && !place.contains('\\')).then(|| place.into())
    })
}

fn is_cgroup2(path: &Path) -> Result<(), String> {
    match statfs(path) {
        Ok(found) if found.filesystem_type() == CGROUP2_SUPER_MAGIC => Ok(()),
        Ok(_) => Err("not a cgroup of version 2".into()),
        Err(error) => Err(error.desc().into()),
    }
}

/// Only addresses of this machine can be bound.
fn is_local(datastore: SocketAddr) -> bool {
    UdpSocket::bind(SocketAddr::new(datastore.ip(), 0)).is_ok()
}

fn is_locked_down() -> bool {
    fs::read_to_string("/sys/kernel/security/lockdown").is_ok_and(|modes| modes.contains("[confidentiality]"))
}

/// Two nodes would compete for the same sockets. The lock is released when its holder ends in any way.
struct Lock(#[expect(dead_code, reason = "held, not used")] UnixListener);

impl Lock {
    fn take(datastore: SocketAddr) -> Result<Lock, Off> {
        let taken = |_| Off::Taken(datastore, None);
        let name = unix::SocketAddr::from_abstract_name(format!("dynomite-fast-path/{datastore}")).map_err(taken)?;
        match UnixListener::bind_addr(&name) {
            Ok(listener) => Ok(Lock(listener)),
            Err(_) => {
                let holder = UnixStream::connect_addr(&name).ok();
                let holder = holder.and_then(|stream| getsockopt(&stream, PeerCredentials).ok());
                Err(Off::Taken(datastore, holder.map(|credentials| credentials.pid())))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_named() {
        let check = |hex: &str, missing: &[&str]| {
            assert_eq!(missing_capabilities(&format!("Name:\tx\nCapEff:\t{hex}\n")), missing, "{hex}");
        };
        check("000001ffffffffff", &[]);
        check("0000000000000000", &["CAP_NET_ADMIN", "CAP_PERFMON", "CAP_BPF"]);
        check("000000c000001000", &[]);
        check("0000008000001000", &["CAP_PERFMON"]);
        check("0000000000201000", &[]);
        check("000000c000000000", &["CAP_NET_ADMIN"]);
        assert_eq!(missing_capabilities(""), ["/proc"]);
    }

    #[test]
    fn answers_come_from_the_kernel_on_proven_processors_alone() {
        assert!(is_proven("x86_64").is_ok());
        assert!(matches!(is_proven("aarch64"), Err(Off::Processor("aarch64"))));
    }

    #[test]
    fn namespaces_map_numbers() {
        assert!(!is_in_user_namespace("         0          0 4294967295\n"));
        assert!(is_in_user_namespace("         0       1000          1\n"));
        assert!(!is_in_user_namespace(""), "kernels without them");
    }

    #[test]
    fn cgroups_of_version_two_are_found() {
        let one = "cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n";
        assert_eq!(cgroup2(one), None);
        assert_eq!(
            cgroup2(&format!("{one}cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n")),
            Some("/sys/fs/cgroup/unified".into())
        );
        assert_eq!(cgroup2("cgroup2 /a\\040b cgroup2 rw 0 0\n"), None);
        assert_eq!(cgroup2("\n \n"), None);
    }

    #[test]
    fn a_datastore_has_one_router() {
        let datastore = ([127, 9, 9, 9], 4242).into();
        let lock = Lock::take(datastore).ok().unwrap();
        let Err(Off::Taken(_, Some(pid))) = Lock::take(datastore) else { panic!("taken twice") };
        assert_eq!(pid as u32, std::process::id());
        drop(lock);
        assert!(Lock::take(datastore).is_ok());
    }
}
