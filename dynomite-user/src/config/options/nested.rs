//! The options that stand inside another one, such as `kernel:`.

use std::path::PathBuf;

use dynomite_base::ValueError;

use super::OptionKind::{Bytes, Choice, Count, Flag, Millis, Path, Text, Words};
use super::Unset::{Absent, Is};
use super::parsers::{choose, interface};
use super::row::rows;
use super::{MAX, OptionRow};
use crate::config::value::{GuardMode, HotKeysMode, KernelMode, LocalClients, Xdp};

/// The options inside `hot_keys:`.
pub const HOT_KEYS: &[OptionRow] = rows! {
    "mode" Choice(HotKeysMode::NAMES), Is("off"),
        "auto: the cache is on if the datastore has CLIENT TRACKING (Redis 6, not memcached). off: the \
         datastore serves every read.",
        |config, value| config.hot_keys.mode = choose(value.text(), HotKeysMode::parse, HotKeysMode::NAMES)?;
    "memory" Bytes(65_536, 1 << 40), Is("16mb"),
        "For the keys and values of all workers together.",
        |config, value| config.hot_keys.memory = value.number();
    "value_max" Bytes(1, 1 << 20), Is("4kb"),
        "Longer values are not kept.",
        |config, value| config.hot_keys.value_max = value.number();
    "lease" Millis(10, 60_000), Is("500ms"),
        "The node reads a cached value again after this time. That limits how stale it is after a direct write to the \
         datastore. These reads also keep Redis from evicting the key as unused.",
        |config, value| config.hot_keys.lease = value.millis();
};

/// The options inside `kernel:`.
pub const KERNEL: &[OptionRow] = rows! {
    "mode" Choice(KernelMode::NAMES), Is("auto"),
        "auto: the fast path is on where the host supports it, unless the next kernel warning would cause a panic (the \
         sysctls kernel.panic_on_warn and kernel.warn_limit). off: the daemon serves everything. required: the node \
         does not start without the fast path, and only logs the risk of a panic.",
        |config, value| config.kernel.mode = choose(value.text(), KernelMode::parse, KernelMode::NAMES)?;
    "interface" Words, Absent("[eth0]"),
        "The network interfaces at which the guard (XDP) filters packets to the node's ports, whatever kernel.mode is. \
         If unset, the guard is off. It stays attached during a hot restart. While an interface is missing or has lost \
         the guard, the node itself closes connections of non-members, and retries every second.",
        |config, value| interface(&mut config.kernel.interfaces, value.text())?;
    "xdp" Choice(Xdp::NAMES), Is("auto"),
        "How the guard attaches. auto: in the driver (native) if possible, or else in generic mode, which turns GRO \
         off for the interface.",
        |config, value| config.kernel.xdp = choose(value.text(), Xdp::parse, Xdp::NAMES)?;
    "guard" Choice(GuardMode::NAMES), Is("observe"),
        "observe: count what should not come in. enforce: drop it, and do not start if that is not possible. For new nodes, see docs/membership.md.",
        |config, value| config.kernel.guard = choose(value.text(), GuardMode::parse, GuardMode::NAMES)?;
    "guard_syn_rate" Count(0, MAX), Is("0"),
        "New connections a second from one address, to listen and to stats_listen. Members may open more. 0: no limit.",
        |config, value| config.kernel.guard_syn_rate = value.number();
    "flows_max" Count(0, 65_536), Is("1024"),
        "How many clients the kernel may serve at one time. Each takes one more file descriptor and datastore \
         connection. The fast path uses at most 25 % of the node's descriptors and 50 % of the datastore's \
         connections.",
        |config, value| config.kernel.flows_max = value.number();
    "busy_clients_max" Count(0, MAX), Is("8"),
        "With more clients than this that wait for an answer at the same time, the daemon answers all, except those on the local route.",
        |config, value| config.kernel.busy_clients_max = value.number();
    "local_clients" Choice(LocalClients::NAMES), Is("off"),
        "auto: clients on this host bypass TCP, which changes their sockets: see docs/local-route.md. On Linux 5.10 \
         and 6.1 only requests bypass TCP, and on 7.3 replies do too, if the self-test passes. On 6.18.44 the route \
         stays off, because a client that polls FIONREAD (Java's available()) would hang. ignore_fionread forces the \
         route on, and works with redis-py, ioredis, Java NIO and redis-benchmark. The node tracks at most 16384 local \
         connections.",
        |config, value| config.kernel.local_clients = choose(value.text(), LocalClients::parse, LocalClients::NAMES)?;
    "cgroup" Path, Absent("/sys/fs/cgroup"),
        "A cgroup (version 2) that holds the datastore; for local_clients also the node and the clients. No socket outside it is changed. Found from the mount table when not given.",
        |config, value| config.kernel.cgroup = Some(cgroup(value.text())?);
};

/// The options inside `client_tls:`.
pub const CLIENT_TLS: &[OptionRow] = rows! {
    "certificate" Path, Absent("/etc/dynomite/clients.crt"),
        "PEM: the certificate that clients see, then any between it and their CA.",
        |config, value| config.client_tls.certificate = Some(value.text().into());
    "key" Path, Absent("/etc/dynomite/clients.key"),
        "PEM: the key of that certificate, without a password.",
        |config, value| config.client_tls.key = Some(value.text().into());
    "ca" Path, Absent("/etc/dynomite/clients-ca.crt"),
        "PEM: only clients with a certificate of this CA are served. Unset: clients need none. A self-signed \
         certificate works if this file contains it.",
        |config, value| config.client_tls.ca = Some(value.text().into());
};

/// The options inside `stats_tls:`.
pub const STATS_TLS: &[OptionRow] = rows! {
    "certificate" Path, Absent("/etc/dynomite/node.crt"),
        "PEM: this node's certificate, then any between it and the CA.",
        |config, value| config.stats_tls.certificate = Some(value.text().into());
    "key" Path, Absent("/etc/dynomite/node.key"),
        "PEM: the key of that certificate, without a password.",
        |config, value| config.stats_tls.key = Some(value.text().into());
    "ca" Path, Absent("/etc/dynomite/operators-ca.crt"),
        "PEM: a client with a certificate of this CA may change the node. dynomite admin trusts nodes with one. A \
         self-signed certificate works if this file contains it.",
        |config, value| config.stats_tls.ca = Some(value.text().into());
};

/// The options inside `datastore_tls:`.
pub const DATASTORE_TLS: &[OptionRow] = rows! {
    "ca" Path, Absent("/etc/ssl/certs/ca-certificates.crt"),
        "PEM: the CA of the datastore's certificate. A self-signed certificate works if this file contains it.",
        |config, value| config.datastore_tls.files.ca = Some(value.text().into());
    "server_name" Text, Absent("redis.example.com"),
        "The name that the datastore's certificate must have, also sent to it (SNI). Unset: the host in servers.",
        |config, value| config.datastore_tls.server_name = Some(value.text().to_owned());
    "certificate" Path, Absent("/etc/dynomite/datastore.crt"),
        "PEM: this node's certificate, if the datastore asks for one.",
        |config, value| config.datastore_tls.files.certificate = Some(value.text().into());
    "key" Path, Absent("/etc/dynomite/datastore.key"),
        "PEM: the key of that certificate, without a password.",
        |config, value| config.datastore_tls.files.key = Some(value.text().into());
};

/// The options inside `peer_tls:`.
pub const PEER_TLS: &[OptionRow] = rows! {
    "certificate" Path, Absent("/etc/dynomite/node.crt"),
        "PEM: this node's certificate, then any intermediates. Its subject alternative name is this node's host as in \
         dyn_seeds, or the URI dynomite://datacenter/rack/token. Extended key usages, if present, must include \
         serverAuth and clientAuth.",
        |config, value| config.peer_tls.files.certificate = Some(value.text().into());
    "key" Path, Absent("/etc/dynomite/node.key"),
        "PEM: the key of that certificate, without a password.",
        |config, value| config.peer_tls.files.key = Some(value.text().into());
    "ca" Path, Absent("/etc/dynomite/ca.crt"),
        "PEM: the CA that signs the certificates of nodes, and of nothing else. While it is replaced: the old one and the new one.",
        |config, value| config.peer_tls.files.ca = Some(value.text().into());
    "verify_name" Flag, Is("true"),
        "false: every certificate of the CA is that of a node, whatever names it has.",
        |config, value| config.peer_tls.verify_name = value.flag();
};

fn cgroup(text: &str) -> Result<PathBuf, ValueError> {
    match text.starts_with('/') {
        true => Ok(text.into()),
        false => Err(ValueError::of("must be an absolute path: nodes are started from anywhere")),
    }
}
