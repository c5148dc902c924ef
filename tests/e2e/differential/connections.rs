//! Two connections: one watches the keys of a random write that the other one sends. In a cluster with the log, EXEC fails if a key has
//! changed, and succeeds if it does in one Redis. Redis also fails it after a few writes that leave their key as it was.

use std::collections::BTreeMap;

use dynomite_protocol::{Keys, Kind, Protocol, Routing, commands};
use dynomite_tests::{Client, Cluster, Datastore, Random, Shape, Value, random};

use super::arguments::{Arguments, Words};
use super::log::with_exact_limit;
use super::{ONE_NODE, Pair};

const ROUNDS: usize = 12;

/// The data after these depend on chance, so the two sides would differ.
const RANDOM: [&str; 6] = ["spop", "zremrangebylex", "zrangestore", "sort store", "xadd", "migrate"];

/// These count as a change in a cluster whatever they do, as the manual says.
const ALWAYS_CHANGE: [&str; 2] = ["setbit", "bitfield"];

fn contents(client: &mut Client, keys: &[Vec<u8>]) -> Vec<Value> {
    keys.iter().flat_map(|key| [&b"DUMP"[..], b"PEXPIRETIME"].map(|name| client.call([name, key]))).collect()
}

fn aborts(watcher: &mut Client, writer: &mut Client, keys: &[Vec<u8>], write: &Words) -> bool {
    assert_eq!(watcher.call([&b"WATCH".to_vec()].into_iter().chain(keys)), Value::ok());
    writer.call(write);
    assert_eq!(watcher.ask("MULTI"), Value::ok());
    watcher.ask("EXEC") == Value::Null
}

#[test]
fn a_write_aborts_a_watch_only_if_it_does_in_redis() {
    let shape = Shape::log(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let (Some(cluster), Some(alone)) = (Cluster::start(shape), Datastore::redis()) else { return };
    // A change of the leader aborts every watch, so the lead must not move to the preferred node.
    let leader = cluster.until_led();
    [1, 2].iter().for_each(|step| _ = cluster.members[(leader + step) % 3].node.post("/v1/leadership?mode=off"));
    let (arguments, random) = (Arguments::ask(&mut alone.client()), Random::from_seed(random::seed()));
    let mut pair = Pair { arguments, random, through: cluster.client(0), direct: alone.client(), subject: ONE_NODE };
    let (mut ours, mut theirs) = (cluster.client(1), alone.client());
    let writes = commands(Protocol::Resp).filter(|row| row.kind == Kind::Write && row.keys != Keys::None);
    let writes = writes.filter(|row| row.routing == Routing::Normal && !RANDOM.contains(&row.name));
    let mut names: Vec<&str> = writes.map(|row| row.name).filter(|name| pair.arguments.knows(name)).collect();
    names.sort_unstable();
    let (mut differences, mut kept) = (BTreeMap::new(), 0);
    for _ in 0..ROUNDS {
        pair.start_over();
        (1..names.len()).rev().for_each(|at| names.swap(at, pair.random.below(at + 1)));
        for name in &names {
            let write = pair.arguments.make(name, &mut pair.random);
            let keys = pair.direct.call([&b"COMMAND".to_vec(), &b"GETKEYS".to_vec()].into_iter().chain(&write));
            let Value::Array(keys) = keys else { continue };
            let keys: Vec<Vec<u8>> =
                keys.into_iter().filter_map(|key| if let Value::Bulk(key) = key { Some(key) } else { None }).collect();
            // The second time most writes change nothing.
            for _ in 0..if keys.is_empty() { 0 } else { 2 } {
                let before = contents(&mut theirs, &keys);
                let wanted = aborts(&mut theirs, &mut pair.direct, &keys, &with_exact_limit(&write));
                let is_free =
                    if wanted { before == contents(&mut theirs, &keys) } else { ALWAYS_CHANGE.contains(name) };
                kept += usize::from(!wanted);
                if aborts(&mut ours, &mut pair.through, &keys, &write) != wanted && !is_free {
                    let shown: Vec<_> =
                        write.iter().map(|word| word[..word.len().min(30)].escape_ascii().to_string()).collect();
                    differences.insert((*name, wanted), shown.join(" "));
                }
            }
        }
    }
    assert!(differences.is_empty(), "by command, and whether Redis aborts: {differences:#?}");
    assert!(kept > 100, "only {kept} writes have changed nothing");
}
