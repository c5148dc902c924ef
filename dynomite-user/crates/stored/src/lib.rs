//! Converts the data that earlier releases have stored to today's forms, so that no other crate needs to know a release.
//! The crate is pure: its callers read and write the files.

pub mod join;
pub mod log;
pub mod manifest;
pub mod options;
pub mod plan;
pub mod state_file;
