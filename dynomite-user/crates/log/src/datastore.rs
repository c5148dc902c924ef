//! The commands for a datastore. A batch is written in RESP, and `memcached` translates it.

pub mod batch;
pub mod dump;
pub mod eviction;
pub mod greeting;
pub mod memcached;
pub mod redis;
pub mod request;
pub mod scan;
