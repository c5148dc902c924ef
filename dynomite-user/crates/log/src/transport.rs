//! The messages between replicas, their links, and each node's view of the others.

pub mod feed;
pub mod message;
pub mod outbox;
pub mod patience;
pub mod peers;
pub mod portion;
pub mod pull;
pub mod view;
