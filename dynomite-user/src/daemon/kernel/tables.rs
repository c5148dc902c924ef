//! Derives from the configuration and the topology what the kernel may answer: which commands, and which keys belong to
//! this node. Pure: owns nothing.

use dynomite_common::abi::{CommandRow, KernelHash, Name, TokenRange};
use dynomite_common::limits::{ARGS_MAX, RANGES_MAX};
use dynomite_fastpath::{KernelRouting, OwnedKeys};
use dynomite_protocol::{Command, Keys, Protocol, kernel_commands};
use dynomite_ring::{NodeState, PeerId, Token, Topology};
use dynomite_state::Control;
use dynomite_state::fence::{EXCLUDED, MODE_UNKNOWN, RING_UNKNOWN};
use dynomite_state::lone_writes::may_be_hidden;

use crate::config::Config;

/// Returns the requests that the kernel may answer now, or the reason why it may answer none.
pub(super) fn routing(config: &Config, control: &Control, topology: &Topology) -> Result<KernelRouting, String> {
    if control.node.state() != NodeState::Normal {
        return Err(format!("the node's state is {}", control.node.state()));
    }
    if let Some(fault) = control.datastore.fault() {
        return Err(fault.text().into());
    }
    if control.node.is_draining() {
        return Err("the node stops".into());
    }
    let keys = keys(config, topology)?;
    if !control.fence.knows_ring() {
        return Err(RING_UNKNOWN.into());
    }
    if control.replication.mode.is_changing() {
        return Err(MODE_UNKNOWN.into());
    }
    if control.fence.is_excluded() {
        return Err(EXCLUDED.into());
    }
    if control.fence.has_transfer() {
        return Err("keys are moved between nodes".into());
    }
    let writes = control.kernel_may_write(topology);
    let mut commands = commands(config.protocol, writes);
    if control.replication.lone_writes.is_recording() {
        let recorded = kernel_commands(config.protocol).filter(|(_, command)| may_be_hidden(command));
        recorded.for_each(|(number, _)| commands.retain(|(_, row)| row.number != number));
    }
    Ok(KernelRouting { keys, commands })
}

/// Returns the command table of the kernel. `writes`: see `Control::kernel_may_write`.
pub fn commands(protocol: Protocol, writes: bool) -> Vec<(Name, CommandRow)> {
    match protocol {
        Protocol::Resp => {
            kernel_commands(protocol).filter_map(|(number, command)| row(number, command, writes)).collect()
        }
        Protocol::Memcache => {
            let row = CommandRow { args_min: 2, args_max: 2, number: 0 };
            vec![(Name::new("get").expect("a short word"), row)]
        }
    }
}

/// Of one command, if the kernel may answer it.
fn row(number: u32, command: &Command, writes: bool) -> Option<(Name, CommandRow)> {
    if !(command.fast || writes) {
        return None;
    }
    let arity = u32::from(command.arity.unsigned_abs());
    let (args_min, args_max) = match command.keys {
        Keys::At(1) if command.arity < 0 => (arity, ARGS_MAX),
        Keys::At(1) => (arity, arity),
        // Of many keys the kernel takes one.
        Keys::Range { first: 1, but_last: 0, step } => (1 + u32::from(step), 1 + u32::from(step)),
        _ => return None,
    };
    (args_min <= ARGS_MAX).then_some((Name::new(command.name)?, CommandRow { args_min, args_max, number }))
}

/// Which keys are this node's; None: all. An error: the kernel cannot determine the owner.
pub(super) fn keys(config: &Config, topology: &Topology) -> Result<Option<OwnedKeys>, String> {
    let own = topology.own();
    let racks = &topology.own_datacenter().racks;
    let rack = racks.iter().find(|rack| rack.name == own.rack).ok_or("this node is in no rack")?;
    if rack.nodes.len() == 1 {
        return Ok(None);
    }
    if !config.partitioner.prefixes.is_empty() {
        return Err("hash_prefixes is not evaluated in the kernel".to_owned());
    }
    let name = config.partitioner.hash.name();
    let hash = KernelHash::named(name).ok_or_else(|| format!("the hash {name} is not computed in the kernel"))?;
    let ranges = ranges(rack.continuum.entries());
    if ranges.len() > RANGES_MAX {
        return Err(format!("more than {RANGES_MAX} token ranges"));
    }
    Ok(Some(OwnedKeys { hash, tag: config.partitioner.tag.map(|tag| (tag.open, tag.close)), ranges }))
}

/// The arcs below this node's tokens; the lowest token's goes on above the highest.
fn ranges(entries: impl Iterator<Item = (Token, PeerId)>) -> Vec<TokenRange> {
    let entries: Vec<_> = entries.collect();
    let mut ranges = Vec::new();
    let mut after: Option<u32> = None;
    for &(Token(token), owner) in &entries {
        let first = after.map_or(0, |after| after + 1);
        after = Some(token);
        if owner == PeerId::SELF {
            ranges.push(TokenRange { first, last: token });
        }
    }
    let above = after.and_then(|last| last.checked_add(1));
    if let (Some(&(_, PeerId::SELF)), Some(first)) = (entries.first(), above) {
        ranges.push(TokenRange { first, last: u32::MAX });
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::members;

    fn check_ranges(entries: &[(u32, u32)], expected: &[(u32, u32)]) {
        let entries = entries.iter().map(|&(token, owner)| (Token(token), PeerId(owner)));
        let expected: Vec<_> = expected.iter().map(|&(first, last)| TokenRange { first, last }).collect();
        assert_eq!(ranges(entries), expected);
    }

    #[test]
    fn ranges_end_with_their_tokens_and_the_first_wraps() {
        check_ranges(&[(100, 0)], &[(0, 100), (101, u32::MAX)]);
        check_ranges(&[(100, 0), (200, 1)], &[(0, 100), (201, u32::MAX)]);
        check_ranges(&[(100, 1), (200, 0)], &[(101, 200)]);
        check_ranges(&[(0, 0), (u32::MAX, 1)], &[(0, 0)]);
        check_ranges(&[(0, 1), (u32::MAX, 0)], &[(1, u32::MAX)]);
        check_ranges(&[(10, 0), (20, 1), (30, 0)], &[(0, 10), (21, 30), (31, u32::MAX)]);
    }

    /// The kernel's ranges and the ring's search agree about every token, where tokens meet above all.
    #[test]
    fn ranges_are_what_the_ring_says() {
        let continuum = dynomite_ring::Continuum::new(vec![
            (Token(5), PeerId(1)),
            (Token(1000), PeerId::SELF),
            (Token(1 << 31), PeerId(2)),
            (Token(u32::MAX - 3), PeerId::SELF),
        ]);
        let ranges = ranges(continuum.entries());
        let near =
            continuum.entries().flat_map(|(Token(token), _)| [token.wrapping_sub(1), token, token.wrapping_add(1)]);
        for token in near.chain([0, u32::MAX, 77, 1 << 30]) {
            let ours = ranges.iter().any(|range| range.first <= token && token <= range.last);
            assert_eq!(ours, continuum.owner(Token(token)) == Some(PeerId::SELF), "{token}");
        }
    }

    fn routing_of(text: &str) -> Result<KernelRouting, String> {
        let config = crate::config::check(text).expect("valid").config;
        let topology = members::topology(&config).expect("a topology");
        let control =
            Control::new(config.read_consistency, config.write_consistency.unwrap_or_default(), NodeState::Normal);
        routing(&config, &control, &topology)
    }

    const ALONE: &str = "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 7\n  datacenter: d\n  rack: r\n  \
                         servers: 127.0.0.1:22122:1\n";

    fn knows(routing: &KernelRouting, name: &str) -> Option<(u32, u32)> {
        let row = routing.commands.iter().find(|(row, _)| Some(*row) == Name::new(name))?;
        Some((row.1.args_min, row.1.args_max))
    }

    #[test]
    fn reads_of_one_key_are_routed_and_writes_where_there_is_one_replica() {
        let alone = routing_of(ALONE).unwrap();
        assert_eq!(alone.keys, None);
        let replicated = routing_of(&format!("{ALONE}  dyn_seeds:\n  - 127.0.0.2:8101:r2:d:7\n")).unwrap();
        assert_eq!(replicated.keys, None);
        for (name, args) in
            [("get", (2, 2)), ("exists", (2, 2)), ("getrange", (4, 4)), ("ttl", (2, 2)), ("zscore", (3, 3))]
        {
            assert_eq!(knows(&alone, name), Some(args), "{name}");
            assert_eq!(knows(&replicated, name), Some(args), "{name}");
        }
        for (name, args) in [("set", (3, ARGS_MAX)), ("incr", (2, 2)), ("hset", (4, ARGS_MAX))] {
            assert_eq!(knows(&alone, name), Some(args), "{name}");
            assert_eq!(knows(&replicated, name), None, "{name}");
        }
        for name in ["mget", "keys", "hgetall", "blpop", "multi", "ping", "smembers", "lrange", "hscan"] {
            assert_eq!(knows(&alone, name), None, "{name}");
        }
    }

    #[test]
    fn the_workers_get_the_deletions_of_a_node_that_has_begun_alone() {
        let config = crate::config::check(ALONE).unwrap().config;
        let control =
            Control::new(config.read_consistency, config.write_consistency.unwrap_or_default(), NodeState::Normal);
        control.replication.lone_writes.set_recording(true);
        let routing = routing(&config, &control, &members::topology(&config).unwrap()).unwrap();
        assert_eq!(["set", "del", "hdel"].map(|name| knows(&routing, name).is_some()), [true, false, false]);
    }

    #[test]
    fn the_hash_selects_the_keys_of_this_node() {
        let two = format!("{ALONE}  hash_tag: \"{{}}\"\n  dyn_seeds:\n  - 127.0.0.2:8101:r:d:2147483648\n");
        let keys = routing_of(&two).unwrap().keys.expect("ranges");
        assert_eq!((keys.hash, keys.tag, keys.ranges.len()), (KernelHash::Murmur, Some((b'{', b'}')), 2));
        assert!(routing_of(&two.replace("hash_tag", "hash_prefixes: [a]\n  hash_tag")).is_err());
        assert!(routing_of(&two.replace("hash_tag", "hash: md5\n  hash_tag")).is_err());
    }

    #[test]
    fn memcached_routes_get() {
        let routing = routing_of(&ALONE.replace("  tokens", "  data_store: 1\n  tokens")).unwrap();
        assert_eq!(routing.commands.len(), 1);
        assert_eq!(knows(&routing, "get"), Some((2, 2)));
    }
}
