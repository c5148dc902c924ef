//! Everything that copies data between nodes without the log. **This crate is frozen**: it gets fixes, and no features.
//! The code blocks, and gets its connections and its time from an `Environment`, so
//! the simulation runs the same code as the daemon.
//!
//! | data is copied | by | module |
//! |---|---|---|
//! | between the nodes of the only rack | `DUMP` and `RESTORE` behind a fence | `range_transfer` |
//! | to a replica that joins, has missed writes or differs | `DUMP` and `RESTORE` under a write pause, or memcached's items | `healing`, `join` |
//!
//! `commands` starts and refuses an operator's changes of the members. `runner` has the status, cancelling and retries of all jobs.
//! `log_switch` ends plain replication.
//!
//! A rolling upgrade runs on this crate until its last node, and loses acknowledged writes without the write pause
//! around a copy or without `healing::absence`. The scenarios `upgrade-busy-keys` and `upgrade-by-restart` show that.

pub mod commands;
pub mod conversation;
mod environment;
mod full_pause;
pub mod healing;
mod join;
mod log_switch;
mod member_calls;
mod member_jobs;
mod quiescence;
mod range_transfer;
pub mod ranges;
pub mod runner;

pub use conversation::{Conversation, Duplex};
pub use environment::{ClusterEnvironment, Environment, HealingSettings, MemberSettings, OwnMembership};
pub use member_jobs::MemberJobs;
