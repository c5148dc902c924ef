//! Which nodes get a request: by key, consistency level and health, and in which form they understand it.

pub mod clocks;
pub mod compat;
pub mod contention;
pub mod exact;
mod local_reads;
pub mod route;
pub mod scripts;
pub mod supported;
pub mod suspects;
