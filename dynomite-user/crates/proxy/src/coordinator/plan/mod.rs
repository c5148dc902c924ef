//! Which nodes get a request: by key, consistency level and health, and in which form they understand it.

pub(crate) mod failovers;
mod local_reads;
pub mod route;
pub(crate) mod scripts;
pub(crate) mod supported;
pub(crate) mod suspects;
