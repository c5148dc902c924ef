//! Everything that copies data between nodes. The code blocks, and gets its connections and its time from an `Environment`, so
//! the simulation runs the same code as the daemon.

pub mod bootstrap;
pub mod conversation;
pub mod environment;
pub mod healing;
pub mod member_calls;
pub mod range_transfer;
