//! The changes of a replica's phase: its start, the search for a source, a rebuild, and its end.

pub mod ending;
pub mod rebuild;
pub mod recovery;
pub mod reload;
pub mod retirement;
pub mod search;
pub mod source;
pub mod start;
