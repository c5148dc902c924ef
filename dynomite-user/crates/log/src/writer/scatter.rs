//! Divides a call among several shards, and puts their replies into the order of its requests.

use dynomite_protocol::resp::encode;
use dynomite_protocol::{Flags, Kind, Merge, Protocol, Request, Routing, Stateful, memcache, split, write_error};

use crate::datastore::batch::{Frames, each_request};
use crate::datastore::memcached::reply_for_client;
use crate::model::call::{Call, Guard, Outcome, Replies};
use crate::model::effect::forms::is_repeated_change;
use crate::model::effect::{Value, integer};

const SEVERAL_SHARDS: &str = "Dynomite: Keys of this request belong to different shards; a hash_tag keeps them together, and so does hash_prefixes";

/// How the reply to one request is made. The numbers are positions among the parts.
enum Reply {
    One(usize),
    Merged(Protocol, Merge, Vec<usize>),
    /// Every shard executes the request.
    All(Vec<usize>),
    Refused,
}

pub struct Gather(Vec<Reply>);

/// Returns true for a request that concerns all shards.
fn is_for_all(request: &Request<'_>) -> bool {
    request.command.has(Flags::WRITES_ALL_KEYS) || request.command.has(Flags::CHANGES_FUNCTIONS)
}

/// Returns true for a script that may write any key.
fn is_keyless_write(request: &Request<'_>) -> bool {
    request.key.is_none() && request.command.kind == Kind::Write && request.command.runs_script()
}

/// Returns the position of the shard that can execute all these requests, if there is one.
fn only_shard(frames: &[u8], guards: &[Guard], position: &impl Fn(&[u8]) -> usize) -> Option<usize> {
    let mut used: Vec<usize> = guards.iter().map(|guard| position(guard.key())).collect();
    let mut has_no_place = false;
    each_request(frames, |request| {
        used.extend(request.keys().map(position));
        has_no_place |= is_for_all(request) || is_keyless_write(request);
    });
    used.dedup();
    (used.len() <= 1 && !has_no_place).then(|| used.first().copied().unwrap_or_default())
}

/// Returns the calls, each with the position of its shard. `None`: the only call is the whole one.
pub fn scatter(call: Call, shards: usize, position: impl Fn(&[u8]) -> usize) -> (Vec<(usize, Call)>, Option<Gather>) {
    if shards == 1 {
        return (vec![(0, call)], None);
    }
    if call.barrier.is_none()
        && let Some(shard) = only_shard(&call.frames, &call.guards, &position)
    {
        return (vec![(shard, call)], None);
    }
    let mut is_atomic = call.wait.is_some() || !call.guards.is_empty();
    each_request(&call.frames, |request| is_atomic |= request.command.routing == Routing::Stateful(Stateful::Watch));
    if is_atomic {
        return (Vec::new(), Some(Gather(vec![Reply::Refused])));
    }
    let (mut parts, mut replies) = (Vec::<(usize, Vec<u8>)>::new(), Vec::new());
    let mut add = |shard: usize, frame: &[u8]| {
        let at = parts.iter().position(|(one, _)| *one == shard).unwrap_or_else(|| {
            parts.push((shard, Vec::new()));
            parts.len() - 1
        });
        parts[at].1.extend_from_slice(frame);
        at
    };
    let mut transaction: Option<Vec<u8>> = None;
    each_request(&call.frames, |request| {
        let routing = request.command.routing;
        if transaction.is_some() || routing == Routing::Stateful(Stateful::Multi) {
            transaction.get_or_insert_default().extend_from_slice(request.frame);
            if routing == Routing::Stateful(Stateful::Exec) {
                let frames = transaction.take().unwrap_or_default();
                let shard = only_shard(&frames, &[], &position);
                replies.push(shard.map_or(Reply::Refused, |shard| Reply::One(add(shard, &frames))));
            }
            return;
        }
        let first = request.key.map_or(0, &position);
        replies.push(if is_for_all(request) || call.barrier.is_some() {
            Reply::All((0..shards).map(|shard| add(shard, request.frame)).collect())
        } else if request.keys().all(|key| position(key) == first) && !is_keyless_write(request) {
            Reply::One(add(first, request.frame))
        } else if split::is_splittable(request.command) {
            let split = split::split(request, |key| position(key) as u32);
            Reply::Merged(
                request.protocol,
                split.merge,
                split.fragments.iter().map(|one| add(one.group as usize, &one.frame)).collect(),
            )
        } else {
            Reply::Refused
        });
    });
    let parts = parts.into_iter().map(|(shard, frames)| (shard, Call { frames: frames.into(), ..call.clone() }));
    (parts.collect(), Some(Gather(replies)))
}

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-") || Value::of(reply).text().is_some_and(memcache::reply::is_error)
}

impl Gather {
    /// `outcomes` are those of the calls, in order.
    pub fn join(self, outcomes: Vec<Outcome>) -> Outcome {
        if let Some(Err(failure)) = outcomes.first().filter(|first| outcomes.iter().all(|other| other == *first)) {
            return Err(*failure);
        }
        let error = |text: &str| {
            let mut frame = Vec::new();
            write_error(Protocol::Resp, text, &mut frame);
            frame
        };
        let errors: Vec<Vec<u8>> =
            outcomes.iter().map(|outcome| outcome.as_ref().err().map_or_default(|one| error(one.text()))).collect();
        let mut frames: Vec<Frames<'_>> =
            outcomes.iter().map(|outcome| Frames(outcome.as_ref().map_or(&[], |replies| &replies.frames))).collect();
        let (mut next, mut out) = (|at: usize| frames[at].next().unwrap_or(&errors[at]), Vec::new());
        for reply in self.0 {
            match reply {
                Reply::One(at) => out.extend_from_slice(next(at)),
                Reply::Merged(Protocol::Memcache, merge, parts) => {
                    let parts: Vec<_> = parts.into_iter().map(&mut next).map(reply_for_client).collect();
                    let mut merged = Vec::new();
                    merge.merge(&parts.iter().map(|part| &part[..]).collect::<Vec<_>>(), &mut merged);
                    encode::bulk(&merged, &mut out);
                }
                Reply::Merged(Protocol::Resp, merge, parts) => {
                    merge.merge(&parts.into_iter().map(&mut next).collect::<Vec<_>>(), &mut out);
                }
                Reply::All(parts) => {
                    // A real error comes first. Shards that share a datastore find a change of the functions done already.
                    // The shortest time of a barrier counts.
                    let rank = |reply: &&[u8]| (is_repeated_change(reply), !is_error(reply), integer(reply));
                    out.extend_from_slice(parts.into_iter().map(&mut next).min_by_key(rank).unwrap_or_default());
                }
                Reply::Refused => out.append(&mut error(SEVERAL_SHARDS)),
            }
        }
        for messages in frames {
            out.extend_from_slice(messages.0);
        }
        let is_unapplied = outcomes.iter().flatten().any(|replies| replies.is_unapplied);
        let last_writes = outcomes.into_iter().flatten().flat_map(|replies| replies.last_writes).collect();
        Ok(Replies { is_unapplied, last_writes, ..Replies::of(out) })
    }
}

#[cfg(test)]
mod tests {
    use dynomite_protocol::resp::arguments::Arguments;
    use dynomite_protocol::resp::encode;

    use super::*;
    use crate::model::call::Failure;

    /// A key that begins with `a` is in the first of two shards. Returns the requests of each call.
    fn divide(lines: &str) -> (String, Option<Gather>) {
        let mut frames = Vec::new();
        lines.split(';').for_each(|line| encode::command(&line.split(' ').collect::<Vec<_>>(), &mut frames));
        let (calls, gather) =
            scatter(Call { frames: frames.into(), ..Call::default() }, 2, |key| (key[0] != b'a').into());
        let line = |frame: &[u8]| Arguments::of(frame).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
        let text = |(shard, call): &(usize, Call)| {
            format!("{shard}: {}", Frames(&call.frames).map(line).collect::<Vec<_>>().join(";"))
        };
        (calls.iter().map(text).collect::<Vec<_>>().join(" | "), gather)
    }

    fn join(gather: Option<Gather>, outcomes: &[Result<&'static str, Failure>]) -> String {
        let replies = |frames: &'static str| Replies::of(frames);
        let joined = gather.unwrap().join(outcomes.iter().map(|outcome| outcome.map(replies)).collect());
        String::from_utf8(joined.unwrap().frames.to_vec()).unwrap()
    }

    #[test]
    fn replies_keep_the_order_of_the_requests() {
        let (calls, gather) = divide("incr b;del a b;rename a b;incr a;flushdb");
        assert_eq!(calls, "1: incr b;del b;flushdb | 0: del a;incr a;flushdb");
        let joined = join(gather, &[Ok(":7\r\n:1\r\n+OK\r\n"), Ok(":1\r\n:9\r\n+OK\r\n")]);
        assert_eq!(joined, format!(":7\r\n:2\r\n-ERR {SEVERAL_SHARDS}\r\n:9\r\n+OK\r\n"));
    }

    #[test]
    fn a_failed_shard_fails_only_its_requests() {
        let joined = join(divide("incr a;incr b;flushdb").1, &[Ok(":1\r\n+OK\r\n"), Err(Failure::PeerLost)]);
        assert_eq!(joined, format!(":1\r\n{}", format!("-ERR {}\r\n", Failure::PeerLost.text()).repeat(2)));
    }

    #[test]
    fn a_transaction_needs_one_shard() {
        assert_eq!(divide("multi;incr b;incr b2;exec").0, "1: multi;incr b;incr b2;exec");
        for lines in ["multi;incr a;incr b;exec", "multi;flushdb;exec", "watch a b", "eval return 0"] {
            assert_eq!(join(divide(lines).1, &[]), format!("-ERR {SEVERAL_SHARDS}\r\n"), "{lines}");
        }
    }

    #[test]
    fn each_transaction_of_a_pipeline_goes_to_its_own_shard() {
        let (calls, gather) = divide("multi;incr b;exec;incr a;multi;incr a;incr b;exec;multi;incr a;exec");
        assert_eq!(calls, "1: multi;incr b;exec | 0: incr a;multi;incr a;exec");
        let joined = join(gather, &[Ok("*1\r\n:7\r\n"), Ok(":1\r\n*1\r\n:2\r\n")]);
        assert_eq!(joined, format!("*1\r\n:7\r\n:1\r\n-ERR {SEVERAL_SHARDS}\r\n*1\r\n:2\r\n"));
    }

    #[test]
    fn a_library_is_loaded_if_one_shard_has_loaded_it() {
        let exists = "-ERR Library 'x' already exists\r\n";
        assert_eq!(join(divide("function load x").1, &[Ok(exists), Ok("$1\r\nx\r\n")]), "$1\r\nx\r\n");
        assert_eq!(join(divide("function load x").1, &[Ok(exists), Ok(exists)]), exists);
    }
}
