//! Brings replicas that have missed writes to the state of the others.
//!
//! A **hint** says that a replica has missed a write of a key. The node that coordinated the write keeps it (`hints`, and in a file:
//! `hint_log`) until the replica is there again. The replica's own node then asks all nodes for their hints, and copies these keys from
//! a replica that has them (`catch_up`). Hints are lost with a disk, and no node sees what is written to a datastore behind its node's
//! back; so replicas also compare their keys from time to time (`compare`). A key that differs becomes a hint as well.
//!
//! # Why keys are copied, and writes are not repeated
//!
//! A kept `INCR k` could be executed twice: a write that timed out may have been executed. A kept `SET k 1` could arrive after a later
//! `SET k 2`. And the hints of one key may be with several nodes, each with some of the writes. The state of the key at another replica has
//! every write once, in the right order. It does not matter how many hints name the key, or whether one names it without need.
//!
//! # Why the copy is exact
//!
//! The naive version reads `k` at the source S and writes it to the replica R while clients go on:
//!
//! | | S | R |
//! |---|---|---|
//! | the healer reads 5 from S | 5 | 3 |
//! | `INCR k` arrives at both | 6 | 4 |
//! | the healer writes 5 to R | 6 | **5** |
//!
//! So writes of the keys that are being copied wait for some milliseconds (`state::write_pause`), at every node and on behalf of every
//! client. Other keys are not affected.
//!
//! 1. R's node asks all members to pause writes of these keys, until none is under way: two rounds, for the reason that `quiescence`
//!    gives.
//! 2. It asks all members which of these keys other replicas have missed as well, and chooses a source without such a hint.
//! 3. It copies the keys.
//! 4. It asks all members once more. If all of them still pause, no write happened between 1 and now, so R is equal to S.
//! 5. The members remove their hints for these keys and this replica, and end the pause.
//!
//! If anything fails before step 5, the hints are still there, and the keys are copied again. A member that R cannot reach cannot write to
//! R either: it keeps a hint for what it writes meanwhile, so the key is copied again. That is why R's own node does this, and no other.
//!
//! A write on a connection that its sender has given up is not counted in step 1. `state::generations` keeps it from arriving after the copy.
//!
//! The hints of a member that is away are missing in step 2. A replica that has come back meanwhile looks complete although it may not be, so it
//! is the last choice until it has asked all members (`ReplicationState::is_confirmed`).
//!
//! A write that R executes meanwhile may compute one key from another that it has not copied yet. Only the comparison finds that.
//!
//! If every replica of a key has missed writes, or did not answer in time, the state that most of them have is taken. If there is none, it is that
//! of the replica whose last missed write is the oldest, since it has got all later ones. Writes that were refused for lack of a quorum count last.
//! All replicas with another state get a hint.
//!
//! If all replicas have missed more than the limits of hints, as after a long partition, none may be rebuilt from another: that would undo the writes of its
//! own side. A node first merges with every rack, key by key as above (`rebuild`); `hints` keeps the hashes of dropped keys for that.
//!
//! In reading order: `healer` has a node's tasks, `session` copies keys, with `copy` for each batch, `pass` compares them, and `rebuild`
//! copies all that differ. `warming` fills a memcached. C nodes and
//! memcached cannot copy keys themselves: the node that has the hints does it for them. A C node does not pause writes either, so one that
//! arrives through it in the same moment may be executed twice or not at all there. `among_c` checks the keys of a rebuild for that.

pub mod absence;
mod among_c;
pub(crate) mod catch_up;
pub mod compare;
pub(crate) mod copy;
mod digests;
pub(crate) mod functions;
pub mod healer;
pub mod job;
mod memcached;
pub mod missed;
pub mod pass;
pub(crate) mod rebuild;
pub mod required_commands;
pub mod restarts;
pub(crate) mod session;
#[cfg(test)]
mod simulation;
pub(crate) mod warming;
