//! Samples how long the daemon's clients wait: from the arrival of a request in its socket until the reply is written. The kernel's
//! programs measure the same for every request that they answer.
//! Owns: which event is sampled next. The time of arrival is the kernel's receive timestamp, so it includes waking the worker.

use std::io::{self, IoSliceMut};
use std::net::UdpSocket;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dynomite_base::Moment;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::TimeSpec;

/// Maximum number of samples between two reports, which are a tenth of a second apart. Each takes two system calls.
const SAMPLES: u64 = 20;

#[derive(Debug, Default)]
pub struct LatencySampler {
    /// Events since the last report, and one in how many is sampled.
    events: u64,
    interval: u64,
    /// The client whose reply is awaited, and when its request arrived.
    pending: Option<(usize, Moment)>,
    waited: Duration,
    samples: u32,
}

impl LatencySampler {
    /// Counts an event of a client. Returns true if it is to be sampled.
    pub fn is_due(&mut self) -> bool {
        self.events += 1;
        self.events <= self.interval * SAMPLES && self.events.is_multiple_of(self.interval) && self.pending.is_none()
    }

    pub fn begin(&mut self, client: usize, arrived_at: Moment) {
        self.pending = Some((client, arrived_at));
    }

    /// The client is blocked, or its request is incomplete.
    pub fn cancel(&mut self, client: usize) {
        self.pending.take_if(|(pending, _)| *pending == client);
    }

    /// The client has its replies.
    pub fn end(&mut self, client: usize, now: impl FnOnce() -> Moment) {
        if let Some((_, arrived_at)) = self.pending.take_if(|(pending, _)| *pending == client) {
            self.waited += now().since(arrived_at);
            self.samples += 1;
        }
    }

    /// Returns the mean of the samples since the last call. One that is pending is dropped: its client may be gone.
    pub(crate) fn take_mean(&mut self) -> Option<Duration> {
        // Odd, so that it is not always the same one of 2, 8 or 16 clients.
        let next = LatencySampler { interval: (self.events / SAMPLES) | 1, ..LatencySampler::default() };
        let LatencySampler { waited, samples, .. } = std::mem::replace(self, next);
        waited.checked_div(samples)
    }
}

/// Returns a socket that keeps the kernel's receive timestamps on. Otherwise they would be switched, for the whole machine, whenever a
/// sampled client comes or goes, and that interrupts all processors.
pub fn keep_timestamps_on() -> io::Result<UdpSocket> {
    let socket = UdpSocket::from(socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None)?);
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
    Ok(socket)
}

/// Returns for how long the next byte has been in a non-blocking socket. `None`: there is none, or it has no timestamp.
pub fn age_of_input(socket: BorrowedFd<'_>) -> Option<Duration> {
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true).ok()?;
    let (mut byte, mut control) = ([0], nix::cmsg_space!(TimeSpec));
    let mut buffers = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_PEEK).ok()?;
    let ControlMessageOwned::ScmTimestampns(arrived) = message.cmsgs().ok()?.next()? else { return None };
    SystemTime::now().duration_since(UNIX_EPOCH + Duration::from(arrived)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_samples_does_not_depend_on_the_load() {
        for events in [40, 1000, 100_000] {
            let mut sampler = LatencySampler::default();
            let mut samples = 0;
            for _ in 0..2 {
                sampler.take_mean();
                samples = (0..events).filter(|_| sampler.is_due()).count();
            }
            assert!((13..=20).contains(&samples), "{events}: {samples}");
        }
    }

    #[test]
    fn a_load_after_a_pause_is_not_sampled_more() {
        let mut sampler = LatencySampler::default();
        sampler.take_mean();
        assert_eq!((0..100_000).filter(|_| sampler.is_due()).count(), 20);
    }

    #[test]
    fn only_the_sampled_client_counts() {
        let mut sampler = LatencySampler::default();
        for (client, arrived_at, now) in [(1, 100, 110), (2, 200, 230)] {
            sampler.begin(client, Moment(arrived_at));
            sampler.end(7, || Moment(1000));
            sampler.end(client, || Moment(now));
        }
        sampler.begin(3, Moment(300));
        assert_eq!([sampler.take_mean(), sampler.take_mean()], [Some(Duration::from_nanos(20)), None]);
    }
}
