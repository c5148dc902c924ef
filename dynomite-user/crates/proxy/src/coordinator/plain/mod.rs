//! The parts of a request that only plain replication needs: its leader, hints, write pauses, and C nodes.
//! **This folder is frozen**, as the crate `replication` is: it gets fixes, and no features.

pub(crate) mod clocks;
pub(crate) mod compat;
pub(crate) mod early;
pub(crate) mod exact;
pub(crate) mod forwarders;
pub(crate) mod lagging;
pub(crate) mod leader;
pub(crate) mod locks;
pub(crate) mod missed;
pub(crate) mod paused;
pub(crate) mod peer_calls;
pub(crate) mod per_element;
pub(crate) mod repeat;
pub(crate) mod resend;
