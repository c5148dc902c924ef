//! The embedded datastore: Redis and memcached in memory, for trying out, for tests and for simulations.
//!
//! Pure and deterministic: time is an argument, randomness has a seed, and visible orders depend on the contents alone.
//! `redis::Sessions` is a Redis with its connections, `redis::Store` one without them; `memcache::MemcacheStore` is a
//! memcached.

mod dict;
pub mod memcache;
mod number;
pub mod redis;
