//! The values of which the log consists: positions, entries with their effects, calls, markers and settings.

pub mod call;
pub mod checkpoint;
pub mod clocks;
pub mod effect;
pub mod entry;
pub mod fault;
pub mod history;
pub mod key_counts;
pub mod loss;
pub mod marker;
pub mod members;
pub mod position;
pub mod recovery;
pub mod settings;
pub mod trouble;
pub mod version;
