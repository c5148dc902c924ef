//! Gossip: how nodes exchange the list of members, with their places and states.
//! In reading order: `text` has the messages, `rounds` decides which nodes to ask; `membership` decides what to believe. Pure.
//!
//! An exchange takes one connection to the peer port of another node:
//!
//! 1. GOSSIP_SYN: the table as C Dynomite sends it. A C node takes it and never replies.
//! 2. GOSSIP_SYN_REPLY: one of our nodes replies with its own table, which has ports and all tokens.
//! 3. GOSSIP_ACK: the sender introduces itself with its own entry.
//!
//! **What is believed.** A node believes a table only if it came over a connection that this node made itself, to the address of a
//! member or seed. A message that arrives over other connections is at most a reason to ask: an introduction names an address, the node
//! there is asked, and is taken as a member only if it says the same of itself. So a forged message costs one connection and
//! changes nothing. C nodes do not reply; their tables are believed if they come from the address of a member, and a C node that is
//! not a member may speak for its own address alone.
//!
//! **What is not believed.** That another node is DOWN. Each node has links to all others and sees by itself which of them work, and
//! requests can only use what this node reaches. So there is no vote about a failure, no member is lost by a partition, and a node
//! that lies about others can not take them out of service. Therefore a detector of failures of its own (SWIM) would add
//! messages and no knowledge. Nor is another state or place of a member that works: that member is asked itself.
//! A node that only others name is asked as well before it gets a range: see `membership::claims`.
//! A node that joins at a new place gets its range only when it reaches all members: see `newcomers`.
//! ARCHITECTURE.md compares this with the libraries.

pub(crate) mod discovery;
pub(crate) mod gaining;
pub mod newcomers;
pub mod reports;
pub(crate) mod rounds;
pub mod text;
