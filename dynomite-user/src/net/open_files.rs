//! The limit on open files of this process.

use nix::sys::resource::{Resource, getrlimit};

/// Returns the number of descriptors that this process may open.
pub fn limit() -> usize {
    limits().0
}

/// Returns the number of descriptors that it may open after raising its limit.
pub fn limit_max() -> usize {
    limits().1
}

fn limits() -> (usize, usize) {
    let number = |limit| usize::try_from(limit).unwrap_or(usize::MAX);
    getrlimit(Resource::RLIMIT_NOFILE).map_or((usize::MAX, usize::MAX), |(soft, hard)| (number(soft), number(hard)))
}
