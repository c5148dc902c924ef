//! The reasons why the daemon, and not the kernel, serves a client's request.

macro_rules! reasons {
    ($($variant:ident $name:literal $explanation:literal;)*) => {
        /// Each request that the daemon serves is counted under one reason.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum DaemonReason {
            $($variant,)*
        }

        impl DaemonReason {
            pub const ALL: &[DaemonReason] = &[$(DaemonReason::$variant),*];

            /// Returns the value of the metric's label.
            pub fn name(self) -> &'static str {
                match self { $(DaemonReason::$variant => $name,)* }
            }

            /// Returns the cause for users, with its remedy if it has one.
            pub fn explanation(self) -> &'static str {
                match self { $(DaemonReason::$variant => $explanation,)* }
            }
        }
    };
}

reasons! {
    Off "off" "the fast path was off; `route.why` of `dynomite admin kernel` has the cause while that lasts";
    Transport "transport" "these clients use TLS or a unix socket; the kernel serves only plain TCP";
    Transaction "transaction" "transactions always need the daemon";
    Pipeline "pipeline" "these requests came in pipelines, which the daemon serves faster";
    Write "write" "writes need the daemon if keys have replicas or a log, or `hot_keys` is on";
    Command "command" "the kernel serves only commands with one key and a simple reply, such as GET";
    Quorum "quorum" "these reads need a quorum; see `read_consistency_by_prefix`, which applies to new connections";
    Permissions "permissions" "these clients have not logged in, or their permissions exceed four patterns like `~prefix*`";
    ConnectionState "connection_state" "these connections subscribe, block, track keys or have no valid database; read on other connections";
    Long "long" "these requests have over 512 bytes; use shorter keys and arguments";
    ManyClients "many_clients" "many clients waited at once, which the daemon serves faster; see `kernel.busy_clients_max`";
    OtherNode "other_node" "other nodes own these keys; use racks of one node, or Redis Cluster clients in a cluster made with `hash: redis_cluster`";
    Prefixes "prefixes" "the kernel cannot hold all of `read_consistency_by_prefix`; use fewer prefixes, and do not nest them";
    NoFlow "no_flow" "the kernel could not take these clients; see `kernel.flows_max` and the node's log";
    NotAdopted "not_adopted" "the kernel takes a connection after 16 simple reads, or up to 64 s after it has left; keep it open";
    Order "order" "an earlier write or reply was still under way, or the datastore was slow";
}
