//! The short names in which the table's rows are written.

use crate::commands::{Command, Handler, Keys, Routing, Stateful};

pub const NONE: Keys = Keys::None;
pub const ALL: Keys = Keys::Range { first: 1, but_last: 0, step: 1 };
pub const PAIRED: Keys = Keys::Range { first: 1, but_last: 0, step: 2 };
pub const BUT_LAST: Keys = Keys::Range { first: 1, but_last: 1, step: 1 };
pub const TWO: Keys = Keys::Pair { first: 1 };
pub const SECOND: Keys = Keys::At(2);
pub const ANY: u32 = u32::MAX;
pub const OK: &str = "+OK\r\n";
pub const ZERO: &str = ":0\r\n";

const NODE: Routing = Routing::Node;
const LOCAL: Routing = Routing::Local;
/// Routes a read to one replica at every level. That is for replies which are random, or depend on the history of a replica, such
/// as idle times and sizes in memory.
pub const OWN_RACK: Routing = Routing::OwnRack;
pub const ALL_NODES: Routing = Routing::AllNodes;
pub const EVERY_OWNER: Routing = Routing::EveryOwner;
pub const EVERY_NODE: Routing = Routing::EveryNode;
pub const BLOCKING: Routing = Routing::Stateful(Stateful::Blocking);

/// Commands that operate a Redis Cluster.
pub const NO_CLUSTER: Routing =
    Routing::Refused("Not served by Dynomite, whose members are shown and changed by dynomite admin");
pub const OPERATOR: Routing = Routing::Refused("Not served by Dynomite, ask the datastore itself");
pub const REPLICATION: Routing = Routing::Refused("Not served by Dynomite, which replicates on its own");
pub const ONE_DATABASE: Routing = Routing::Refused("Not served by Dynomite, where a command works in one database");
pub const NO_DEBUG: Routing = Routing::Refused("Not served by Dynomite, other clients need this datastore whole");
pub const USERS: Routing = Routing::Refused("Not served by Dynomite, whose users are in acl_file");

pub const fn read(name: &'static str, arity: i16, keys: Keys) -> Command {
    Command::read(name, arity, keys)
}

pub const fn write(name: &'static str, arity: i16, keys: Keys) -> Command {
    Command::write(name, arity, keys)
}

/// Answered by this node, whatever its arguments.
pub const fn node(name: &'static str, arity: i16) -> Command {
    Command::read(name, arity, NONE).routing(NODE)
}

/// A command of Redis Cluster that this node answers.
pub const fn cluster(name: &'static str, arity: i16) -> Command {
    node(name, arity).handler(Handler::Cluster)
}

/// A command of Redis Sentinel that this node answers at `sentinel_listen`, and refuses at its other ports.
pub const fn sentinel(name: &'static str, arity: i16) -> Command {
    node(name, arity).handler(Handler::Sentinel)
}

/// Answered by this node's datastore.
pub const fn local(name: &'static str, arity: i16) -> Command {
    Command::read(name, arity, NONE).routing(LOCAL)
}

/// A command that depends on the state of the client's connection: see `state`.
pub const fn stateful(name: &'static str, arity: i16, keys: Keys, what: Stateful) -> Command {
    Command::read(name, arity, keys).routing(Routing::Stateful(what))
}

pub const fn refused(name: &'static str, arity: i16, routing: Routing) -> Command {
    Command::read(name, arity, NONE).routing(routing)
}
