//! The log in memory and in files.

pub mod ancestors;
pub mod archive;
pub mod delivery;
pub mod file_start;
pub mod log;
pub mod recall;
pub mod record;
pub mod rewind;
pub mod stale;
pub mod store;
pub mod walk;
