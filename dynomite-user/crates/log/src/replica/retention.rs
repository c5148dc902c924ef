//! Decides how long the memory and the files keep an entry.

pub mod ancestors;
pub mod checkpoints;
pub mod datacenters;
pub mod files;
pub mod older_files;
pub mod reduction;
pub mod syncs;
pub mod truncation;
