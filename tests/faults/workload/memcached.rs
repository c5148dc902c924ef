//! The workloads as commands of memcached.
//!
//! | workload | commands |
//! |---|---|
//! | `Registers`, `Deletes` | `set`, `delete` and `get` |
//! | `Counters`, `Lists` | `incr` or `append`, and `add` if the item is missing |
//! | `Watch` | `gets` at another node, and then `cas` or `add` at the client's own |
//! | `Locks` | `add`; the holder releases it by `gets`, and `md` with that token |

use std::io;

use super::{key_prefix, number};
use crate::history::{Action, Content, Outcome, Replica, Workload};
use crate::host::{NODE, REPLY_TIMEOUT};
use crate::memcache::{Connection, Item};
use crate::network::Namespace;

const KEYS_PER_REQUEST: usize = 100;

pub fn send(
    node: &mut Connection,
    neighbour: &Namespace,
    workload: Workload,
    key: &str,
    action: Action,
) -> io::Result<Outcome> {
    Ok(match action {
        Action::Read => Outcome::Done(node.retrieve("get", key)?.iter().flat_map(values).collect()),
        Action::Write(value) => node.set(&[(key.into(), value.to_string())]).map(|()| Outcome::Done(Vec::new()))?,
        Action::Delete => node.change(&format!("delete {key}")).map(|_| Outcome::Done(Vec::new()))?,
        Action::Add(element) => {
            let text = format!("{element} ");
            done_if(node.store("append", key, &text)? || node.store("add", key, &text)?, &[])
        }
        Action::Increment if workload == Workload::Watch => increment_by_cas(node, neighbour, key)?,
        Action::Increment => match node.call(&format!("incr {key} 1"))?.as_str() {
            "NOT_FOUND" => done_if(node.store("add", key, "1")?, &[1]),
            count => Outcome::Done(vec![number(count)]),
        },
        Action::Lock(holder) => done_if(node.store("add", key, &holder.to_string())?, &[]),
        Action::Unlock(holder) => match number_and_token(node, key) {
            Ok(Some((found, token))) if found == holder => done_if(node.change(&format!("md {key} C{token}"))?, &[]),
            Ok(_) => Outcome::Refused,
            Err(error) => Outcome::Failed(error.to_string()),
        },
        Action::Pop => unreachable!("memcached has no queues"),
    })
}

fn increment_by_cas(node: &mut Connection, neighbour: &Namespace, key: &str) -> io::Result<Outcome> {
    Ok(match neighbour.run(|| number_and_token(&mut Connection::open(NODE, REPLY_TIMEOUT)?, key)) {
        Ok(Some((count, token))) => {
            let next = count.saturating_add(1);
            done_if(node.change(&format!("cas {key} 0 0 {} {token}\r\n{next}", next.to_string().len()))?, &[next])
        }
        Ok(None) => done_if(node.store("add", key, "1")?, &[1]),
        Err(error) => Outcome::Failed(error.to_string()),
    })
}

fn number_and_token(node: &mut Connection, key: &str) -> io::Result<Option<(u64, u64)>> {
    Ok(node.retrieve("gets", key)?.first().map(|item| (number(&item.value), item.token.unwrap_or(0))))
}

fn done_if(has_succeeded: bool, values: &[u64]) -> Outcome {
    if has_succeeded { Outcome::Done(values.into()) } else { Outcome::Refused }
}

/// An empty item gets a value that no client has written, so that it does not pass for a missing one.
fn values(item: &Item) -> Vec<u64> {
    item.value.trim_end().split(' ').map(number).collect()
}

/// Returns all items of these workloads that a datastore has.
pub fn read_all(datastore: &mut Connection, workloads: &[Workload]) -> io::Result<Replica> {
    let prefixes: Vec<String> = workloads.iter().copied().map(key_prefix).collect();
    let (mut keys, mut replica) = (datastore.keys()?, Replica::new());
    keys.retain(|key| prefixes.iter().any(|prefix| key.starts_with(prefix)));
    for keys in keys.chunks(KEYS_PER_REQUEST) {
        for item in datastore.retrieve("gets", &keys.join(" "))? {
            let content = Content { values: values(&item), cas_token: item.token, ..Content::default() };
            replica.insert(item.key, content);
        }
    }
    Ok(replica)
}
