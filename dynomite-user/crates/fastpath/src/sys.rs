//! System calls without a wrapper in other crates, and memory shared with the kernel: the only unsafe code of the
//! daemon.
//! Owns: only mappings. Knows nothing of: flows, the meaning of the numbers.

use std::io;
use std::mem::{MaybeUninit, size_of};
use std::ops::Deref;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::{self, NonNull};
use std::time::{Duration, Instant};

use dynomite_common::abi::{ProgramConfig, Table};

/// A memory-mapped array map. Its elements contain only atomics (or are written through `Mapping<Config>::write`), so a
/// shared reference is sufficient.
pub struct Mapping<T> {
    at: NonNull<T>,
    len: usize,
}

// SAFETY: the memory is shared with the kernel and other threads by design. All fields of `T` that others read are
// atomics.
unsafe impl<T: Sync> Send for Mapping<T> {}
unsafe impl<T: Sync> Sync for Mapping<T> {}

impl<T> Mapping<T> {
    /// Maps `len` elements of a map that was created with BPF_F_MMAPABLE and has values of type `T`.
    pub fn new(map: BorrowedFd<'_>, len: usize) -> io::Result<Mapping<T>> {
        // The elements of an array map are aligned to eight bytes.
        assert!(size_of::<T>().is_multiple_of(8) && align_of::<T>() <= 4096);
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping at an address of the kernel's choice.
        let at = unsafe {
            libc::mmap(ptr::null_mut(), size_of::<T>() * len, protection, libc::MAP_SHARED, map.as_raw_fd(), 0)
        };
        if at == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Mapping { at: NonNull::new(at.cast()).ok_or_else(io::Error::last_os_error)?, len })
    }
}

impl<T> Deref for Mapping<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        // SAFETY: mapped as long as `self` lives. Maps are initialized with zeros, and every bit pattern is a valid
        // `T`.
        unsafe { std::slice::from_raw_parts(self.at.as_ptr(), self.len) }
    }
}

impl<T> Drop for Mapping<T> {
    fn drop(&mut self) {
        // SAFETY: this was mapped by `new`, and no reference into it outlives `self`.
        unsafe { libc::munmap(self.at.as_ptr().cast(), size_of::<T>() * self.len) };
    }
}

impl Mapping<ProgramConfig> {
    /// The caller ensures that no program reads the table now (odd generation, no program running).
    pub fn write(&self, table: Table) {
        // SAFETY: inside the mapping. Only one thread of the daemon writes, and the kernel does not read now.
        unsafe { (&raw mut (*self.at.as_ptr()).table).write_volatile(table) };
    }
}

/// The sequence numbers of both directions of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequences {
    /// The number of the next byte that is expected from the peer.
    pub receive: u32,
    /// The number of the next byte to be written.
    pub write: u32,
}

/// Returns TCP's sequence numbers. Needs CAP_NET_ADMIN.
pub fn sequences(socket: BorrowedFd<'_>) -> io::Result<Sequences> {
    const REPAIR_ON: i32 = 1;
    // Without the window probe that the value 0 would send.
    const REPAIR_OFF: i32 = -1;
    const RECEIVE_QUEUE: i32 = 1;
    const SEND_QUEUE: i32 = 2;
    let fd = socket.as_raw_fd();
    let reuse: i32 = get_option(fd, libc::SOL_SOCKET, libc::SO_REUSEADDR)?;
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_REPAIR, &REPAIR_ON)?;
    let number = |queue: i32| {
        set_option(fd, libc::IPPROTO_TCP, libc::TCP_REPAIR_QUEUE, &queue)?;
        get_option::<u32>(fd, libc::IPPROTO_TCP, libc::TCP_QUEUE_SEQ)
    };
    let numbers = (number(RECEIVE_QUEUE), number(SEND_QUEUE));
    // A socket in repair mode would not be closed properly.
    set_option(fd, libc::IPPROTO_TCP, libc::TCP_REPAIR, &REPAIR_OFF)?;
    // Leaving repair mode clears this option. Without it, a restarted node could not bind its port while an old
    // connection exists.
    set_option(fd, libc::SOL_SOCKET, libc::SO_REUSEADDR, &reuse)?;
    Ok(Sequences { receive: numbers.0?, write: numbers.1? })
}

/// Returns the kernel's identifier of a socket, which is unique until the next boot.
pub(crate) fn cookie(socket: BorrowedFd<'_>) -> io::Result<u64> {
    get_option(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_COOKIE)
}

/// Lets a socket accept data regardless of the amount of unsent data: a limit on that (`net.ipv4.tcp_notsent_lowat`)
/// would truncate replies that the kernel moves. `false` restores the system's setting.
pub(crate) fn take_unsent(socket: BorrowedFd<'_>, always: bool) -> io::Result<()> {
    let limit: u32 = if always { u32::MAX } else { 0 };
    set_option(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, &limit)
}

/// Returns the number of bytes written to the socket, from an arbitrary start: only differences are meaningful.
pub fn written(socket: BorrowedFd<'_>) -> io::Result<u64> {
    loop {
        let acked = traffic(socket)?.acked;
        let mut queued: libc::c_int = 0;
        // SAFETY: TIOCOUTQ writes one int, the number of bytes that are not acknowledged.
        check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) })?;
        // Acknowledgements only increase. If the value is the same before and after, it did not change in between.
        if traffic(socket)?.acked == acked {
            return Ok(acked + queued as u64);
        }
    }
}

/// Returns the number of bytes in the socket that were not sent yet.
pub fn unsent(socket: BorrowedFd<'_>) -> io::Result<u64> {
    const SIOCOUTQNSD: libc::Ioctl = 0x894b;
    let mut bytes: libc::c_int = 0;
    // SAFETY: it writes one int.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), SIOCOUTQNSD, &raw mut bytes) })?;
    Ok(bytes as u64)
}

/// Returns true if TCP counts more bytes as read than it has received.
pub fn has_read_too_far(socket: BorrowedFd<'_>) -> bool {
    let mut unread: libc::c_int = 0;
    // SAFETY: it writes one int.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::FIONREAD, &raw mut unread) }).is_ok() && unread < 0
}

/// TCP's counters for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes received in order, read or not.
    pub received: u64,
    /// Our bytes that the peer has acknowledged.
    pub acked: u64,
    /// A `TCP_…` state; 1 means established.
    pub state: u8,
}

pub fn traffic(socket: BorrowedFd<'_>) -> io::Result<Traffic> {
    // The start of `struct tcp_info`, which is part of the stable interface: eight bytes, 24 words, then 64-bit
    // counters.
    let info: [u64; 17] = get_option(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO)?;
    Ok(Traffic { state: info[0] as u8, acked: info[15], received: info[16] })
}

/// Sets the send buffer, even above the system's limit. Needs CAP_NET_ADMIN. `bytes` is the value after the kernel's
/// adjustment.
pub(crate) fn force_send_buffer(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    // The kernel doubles the given value.
    set_option(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, &((bytes / 2) as i32))
}

/// Does the kernel load a program of two instructions within this time, or refuse to? One whose BPF part is stuck does
/// neither, and the calling process sleeps until the machine is restarted, whatever signals come. So a child process asks.
pub(crate) fn answers_loading(limit: Duration) -> io::Result<bool> {
    const PROG_LOAD: libc::c_int = 5;
    const SOCKET_FILTER: u32 = 1;
    /// The start of the command's part of `union bpf_attr`. The kernel treats missing fields as zeros.
    #[repr(C)]
    struct LoadAttributes {
        kind: u32,
        instructions_len: u32,
        instructions: u64,
        license: u64,
    }
    /// r0 = 0; exit
    static PROGRAM: [u64; 2] = [0xb7, 0x95];
    static LICENSE: [u8; 4] = *b"GPL\0";
    let load = LoadAttributes {
        kind: SOCKET_FILTER,
        instructions_len: PROGRAM.len() as u32,
        instructions: (&raw const PROGRAM) as u64,
        license: (&raw const LICENSE) as u64,
    };
    // SAFETY: the child makes three system calls and touches nothing that another thread may have locked. It keeps no
    // descriptor, since one that sleeps for ever would keep ports, files and pipes of this process open.
    let child = unsafe {
        let child = libc::fork();
        if child == 0 {
            libc::syscall(libc::SYS_close_range, 0, u32::MAX, 0);
            libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const load, size_of::<LoadAttributes>());
            libc::_exit(0);
        }
        child
    };
    check(child)?;
    let give_up_at = Instant::now() + limit;
    let mut pause = Duration::from_micros(100);
    loop {
        // SAFETY: no status is asked for.
        match unsafe { libc::waitpid(child, ptr::null_mut(), libc::WNOHANG) } {
            0 if Instant::now() > give_up_at => {
                // SAFETY: our own child, which has not been reaped.
                unsafe { libc::kill(child, libc::SIGKILL) };
                return Ok(false);
            }
            0 => std::thread::sleep(pause),
            // Ended, or already reaped.
            _ => return Ok(true),
        }
        pause = (pause * 2).min(Duration::from_millis(10));
    }
}

/// While this lives, segments with bytes in them are dropped before the socket sees them, and the peer sends them again.
/// The few microseconds of an adoption or a release need that nothing comes in between.
///
/// The filter is a program that is loaded already. One of the classic kind would be compiled for each socket and freed behind
/// it; thousands of these can stop a kernel from ever loading a program again.
pub struct PausedReceive<'a>(BorrowedFd<'a>);

impl<'a> PausedReceive<'a> {
    pub fn new(socket: BorrowedFd<'a>, program: BorrowedFd<'_>) -> io::Result<PausedReceive<'a>> {
        set_option(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_BPF, &program.as_raw_fd())?;
        Ok(PausedReceive(socket))
    }
}

impl Drop for PausedReceive<'_> {
    fn drop(&mut self) {
        // This fails only if another process has removed the filter.
        let _ = set_option(self.0.as_raw_fd(), libc::SOL_SOCKET, libc::SO_DETACH_BPF, &0i32);
    }
}

/// Attaches an XDP program to an interface as long as the link exists, in the driver or in the network stack. aya's
/// function may fall back to a method that replaces any existing program and stays attached after our process ends.
pub(crate) fn attach_xdp(program: BorrowedFd<'_>, interface: u32, native: bool) -> io::Result<OwnedFd> {
    const LINK_CREATE: libc::c_int = 28;
    /// The start of the command's part of `union bpf_attr`. The kernel treats missing fields as zeros.
    #[repr(C)]
    struct LinkCreate {
        program: u32,
        interface: u32,
        attach_type: u32,
        flags: u32,
    }
    const XDP: u32 = 37;
    let (in_stack, in_driver) = (1 << 1, 1 << 2);
    let link = LinkCreate {
        program: program.as_raw_fd() as u32,
        interface,
        attach_type: XDP,
        flags: if native { in_driver } else { in_stack },
    };
    // SAFETY: the kernel reads only as many bytes as given.
    unsafe {
        let fd = libc::syscall(libc::SYS_bpf, LINK_CREATE, &raw const link, size_of::<LinkCreate>()) as libc::c_int;
        check(fd)?;
        Ok(OwnedFd::from_raw_fd(fd))
    }
}

/// Replaces the program of a link. Every packet is seen by the old program or by the new one.
pub(crate) fn update_link(link: BorrowedFd<'_>, program: BorrowedFd<'_>) -> io::Result<()> {
    const LINK_UPDATE: libc::c_int = 29;
    /// The start of the command's part of `union bpf_attr`. The kernel treats missing fields as zeros.
    #[repr(C)]
    struct LinkUpdate {
        link: u32,
        program: u32,
    }
    let update = LinkUpdate { link: link.as_raw_fd() as u32, program: program.as_raw_fd() as u32 };
    // SAFETY: the kernel reads only as many bytes as given.
    check(unsafe {
        libc::syscall(libc::SYS_bpf, LINK_UPDATE, &raw const update, size_of::<LinkUpdate>()) as libc::c_int
    })
}

/// Returns the interface of an XDP link, or 0 if it was removed or the link was detached.
pub(crate) fn interface_of_link(link: BorrowedFd<'_>) -> io::Result<u32> {
    const OBJ_GET_INFO_BY_FD: libc::c_int = 15;
    /// The start of `struct bpf_link_info` with the fields for XDP. The kernel fills in what fits.
    #[repr(C)]
    #[derive(Default)]
    struct LinkInfo {
        kind: u32,
        id: u32,
        program: u32,
        zero: u32,
        interface: u32,
        more: u32,
    }
    #[repr(C)]
    struct InfoAttributes {
        fd: u32,
        len: u32,
        to: u64,
    }
    let mut info = LinkInfo::default();
    let len = size_of::<LinkInfo>() as u32;
    let ask = InfoAttributes { fd: link.as_raw_fd() as u32, len, to: (&raw mut info) as u64 };
    // SAFETY: the kernel reads only as many bytes as given, and writes at most the length in `ask`.
    check(unsafe {
        libc::syscall(libc::SYS_bpf, OBJ_GET_INFO_BY_FD, &raw const ask, size_of::<InfoAttributes>()) as libc::c_int
    })?;
    Ok(info.interface)
}

fn set_option<T>(fd: RawFd, level: i32, name: i32, value: &T) -> io::Result<()> {
    // SAFETY: the kernel reads `size_of::<T>()` bytes.
    check(unsafe { libc::setsockopt(fd, level, name, ptr::from_ref(value).cast(), size_of::<T>() as u32) })
}

/// `T` consists of integers. A shorter option leaves the rest zero.
fn get_option<T>(fd: RawFd, level: i32, name: i32) -> io::Result<T> {
    let mut value = MaybeUninit::<T>::zeroed();
    let mut len = size_of::<T>() as u32;
    // SAFETY: the kernel writes at most `len` bytes; zeros and whatever it writes are integers.
    unsafe {
        check(libc::getsockopt(fd, level, name, value.as_mut_ptr().cast(), &raw mut len))?;
        Ok(value.assume_init())
    }
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// The controls of glibc's allocator.
#[cfg(target_env = "gnu")]
pub mod allocator {
    /// A block of this size gets a mapping of its own, which ends when the block is freed.
    pub fn set_mmap_threshold(bytes: usize) {
        set(libc::M_MMAP_THRESHOLD, bytes);
    }

    /// A heap keeps so many free bytes at its end.
    pub fn set_trim_threshold(bytes: usize) {
        set(libc::M_TRIM_THRESHOLD, bytes);
    }

    fn set(parameter: libc::c_int, bytes: usize) {
        // SAFETY: the call takes no pointer. Another thread reads the old threshold or the new one, and both are valid.
        unsafe { libc::mallopt(parameter, bytes.try_into().unwrap_or(libc::c_int::MAX)) };
    }

    /// Gives the free pages within all heaps back to the system.
    pub fn trim() {
        // SAFETY: the call takes no pointer, and locks each heap.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Other C libraries have no such controls.
#[cfg(not(target_env = "gnu"))]
pub mod allocator {
    pub fn set_mmap_threshold(_bytes: usize) {}
    pub fn set_trim_threshold(_bytes: usize) {}
    pub fn trim() {}
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd;

    use super::*;

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    #[test]
    fn tcp_counts_what_came() {
        let (mut client, mut node) = pair();
        client.write_all(b"0123456789").unwrap();
        node.read_exact(&mut [0; 4]).unwrap();
        while traffic(node.as_fd()).unwrap().received < 10 {}
        assert_eq!(traffic(node.as_fd()).unwrap().state, 1);
        assert_eq!(traffic(client.as_fd()).unwrap().acked, 11, "TCP counts the SYN too");
    }

    #[test]
    fn sockets_have_names_of_their_own() {
        let (client, node) = pair();
        assert_eq!(cookie(node.as_fd()).unwrap(), cookie(node.try_clone().unwrap().as_fd()).unwrap());
        assert_ne!(cookie(node.as_fd()).unwrap(), cookie(client.as_fd()).unwrap());
    }

    #[test]
    fn written_bytes_are_counted_before_they_are_acknowledged() {
        let (mut client, mut node) = pair();
        let before = written(client.as_fd()).unwrap();
        for round in 1..50 {
            client.write_all(b"0123456789").unwrap();
            assert_eq!(written(client.as_fd()).unwrap() - before, 10 * round);
        }
        node.read_exact(&mut [0; 490]).unwrap();
        assert_eq!(written(client.as_fd()).unwrap() - before, 490);
    }
}
