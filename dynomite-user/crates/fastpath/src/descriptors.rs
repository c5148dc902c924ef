//! Limits the file descriptors that flows may use. Clients, peers and the stats port need descriptors more, and a
//! client without a flow is still served.
//! Owns: the limits. Knows nothing of: the use of each descriptor.

use std::os::fd::{AsFd, AsRawFd};

use nix::sys::resource::{Resource, getrlimit};

/// The limit on open files at the start. The kernel assigns the lowest free number, so a high descriptor number means
/// that most are in use. A low number means nothing.
#[derive(Clone, Copy, Debug)]
pub struct DescriptorLimit {
    max: u64,
}

impl DescriptorLimit {
    pub fn of_this_process() -> DescriptorLimit {
        let limit = getrlimit(Resource::RLIMIT_NOFILE);
        DescriptorLimit::of(limit.map_or(u64::MAX, |(soft, _)| soft))
    }

    pub fn of(max: u64) -> DescriptorLimit {
        DescriptorLimit { max }
    }

    pub fn max(&self) -> u64 {
        self.max
    }

    pub fn flows_max(&self) -> u32 {
        u32::try_from(self.max / 4).unwrap_or(u32::MAX)
    }

    /// Returns true if no new flow should be started with `taken` descriptors in use. This limit is well below that of
    /// `run_out`, so that flows released there do not start again at once. Neither limit is exact.
    pub fn are_few(&self, taken: u64) -> bool {
        taken >= self.max - self.max / 8 * 3
    }

    /// Returns true if flows should release their descriptors with `taken` in use.
    pub fn run_out(&self, taken: u64) -> bool {
        taken >= self.max - self.max / 8
    }

    /// Returns the minimum number of descriptors in use, given one of them.
    pub fn taken(one: &impl AsFd) -> u64 {
        u64::try_from(one.as_fd().as_raw_fd()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_have_most_of_them() {
        let descriptors = DescriptorLimit::of(1024);
        assert_eq!(descriptors.flows_max(), 256);
        let says = |taken| (descriptors.are_few(taken), descriptors.run_out(taken));
        assert_eq!(says(639), (false, false));
        assert_eq!(says(640), (true, false));
        assert_eq!(says(895), (true, false));
        assert_eq!(says(896), (true, true));
        let unlimited = DescriptorLimit::of(u64::MAX);
        assert_eq!((unlimited.flows_max(), unlimited.are_few(1 << 40)), (u32::MAX, false));
    }
}
