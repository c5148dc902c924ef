//! The columns of the command table that say how a command is replicated and served.

bitflags::bitflags! {
    /// Properties that few commands have.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Flags: u32 {
        /// Every replica that executes the command replies `+OK`.
        const SAYS_OK = 1;
        /// The reply is a time in seconds, so replicas may differ by one.
        const SECONDS = 1 << 2;
        /// The reply is a time in milliseconds, so replicas may differ by a second.
        const MILLISECONDS = 1 << 3;
        /// The command may trim a stream approximately, with `~`.
        const TRIMS = 1 << 4;
        const WRITES_ALL_KEYS = 1 << 5;
        const CHANGES_FUNCTIONS = 1 << 6;
        const PUBLISHES = 1 << 7;
        /// A C peer takes this write for a read, and does not replicate it.
        const READ_FOR_C = 1 << 8;
        /// Every client may send the command, whatever its permissions.
        const ALWAYS_PERMITTED = 1 << 9;
        /// The command ends or resets the session, so it is executed at once after MULTI, too.
        const ENDS_SESSION = 1 << 10;
        /// The command may change the protocol version, so all earlier requests are answered first.
        const CHANGES_VERSION = 1 << 11;
        /// The node answers the command as a datastore would, so a transaction in a cluster may contain it.
        const STATELESS = 1 << 12;
        /// A client of another node may send the command on its dedicated connection.
        const DELEGATED = 1 << 13;
        /// The ACL category is `@dangerous`. The kernel never serves the command.
        const DANGEROUS = 1 << 14;
        /// The replication depends on the options, which `resp::options` lists.
        const OPTIONS = 1 << 15;
        /// The row is made from the datastore's description.
        const LEARNED = 1 << 16;
        /// The second argument is a cursor into the elements of the key, which only one replica can continue.
        const SCANS_ELEMENTS = 1 << 17;
        /// The command replaces or deletes whole keys, so nothing of their earlier values stays.
        const OVERWRITES = 1 << 18;
        /// The write returns a stored value, and its effect does not depend on that value.
        const RETURNS_VALUE = 1 << 19;
    }
}

/// Whether one replica of the key, the leader, decides a command, because replicas get the writes of different nodes in
/// different orders: see `coordinator::plain::leader`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    Needless,
    /// Every replica executes the command with the same effect, but the reply depends on what was there before (`incr`). At quorum
    /// levels the client gets the leader's.
    Answers,
    /// The effect depends on what is there (`lpop`). The leader executes the command, and the others get one with the same effect:
    /// see `resp::replay`.
    Executes(Replay),
}

/// The form in which the other replicas get the effect of a command that the leader has executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The replicas run the same script.
    Script,
    Transaction,
    /// SET needs a leader only with NX or XX, and is replayed without them.
    Set,
    /// COPY needs a leader only without REPLACE, and is replayed with it.
    Copy,
    /// If the condition was met, the replicas get the same arguments after this name. The second text is the reply of such a replica.
    Unconditional(&'static str, &'static str),
    /// The key is deleted if it has the value that the leader returned.
    RemoveValue,
    /// The elements that the leader returned are removed.
    Pop(PopFrom),
    MoveMember,
    /// `has_ends` is true if the arguments name the ends of both lists.
    MoveElement {
        has_ends: bool,
    },
    /// XADD needs a leader only if the datastore chooses the id.
    AddEntry,
    Acknowledge,
    Claim,
    AutoClaim,
    ReadGroup,
    /// The replicas get the keys that have changed: see `resp::results`.
    Result,
    /// A write of memcached that depends on the item: see `memcache::replay`.
    Item,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopFrom {
    Set,
    SortedSet,
    Head,
    Tail,
    /// The argument after the keys names the end of the list.
    NamedEnd,
}

/// The position of a time to live among the arguments. A unit is a number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    None,
    /// The time follows EX or PX among the options, which start at this argument.
    Option {
        from: u8,
    },
    /// The time follows the key, and is all that the command writes.
    Alone {
        unit: u16,
    },
    /// The time stands between the key and its value.
    BeforeValue {
        unit: u16,
    },
    /// Milliseconds stand between the key and its dump, unless the option ABSTTL follows.
    BeforeDump,
}

/// The relation of a command to the scripts of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptUse {
    None,
    /// The command runs the script in its first argument.
    Text,
    /// The command runs the script with this digest.
    Digest,
    /// The command runs a function of a library.
    Function,
    Load,
    Flush,
}

/// The part of the node that implements a command of `Routing::Node`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    Session,
    /// The command changes the node, and is for operators.
    Console,
    /// The command belongs to Redis Cluster.
    Cluster,
    /// The command belongs to the discovery protocol of Redis Sentinel.
    Sentinel,
    Monitor,
    AclLog,
    /// The session answers a client. A peer unblocks a client that it has delegated.
    Unblock,
    /// The session refuses a client.
    Peer(PeerCall),
    /// Another node's request for the texts of scripts. The session refuses a client.
    Scripts,
    /// Another node's request for a database other than the first: see `Database::for_peer`.
    Select,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCall {
    Hints,
    Log,
    Sentinels,
    Transfer,
    WritePause,
}
