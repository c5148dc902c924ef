//! Joins the small calls of several memcached clients, which a worker makes in one wake-up, into one call. The writers of two
//! nodes spend much more on a call than on a further request in it.
//!
//! A call of Redis has its client's watches, waits and last writes, and is never shared. Nor is a conditional write, which may
//! wait for the copy of its item.

use std::collections::BTreeMap;

use dynomite_log::Frames;
use dynomite_log::call::{Call, Outcome, Replies, Submission};

const REQUESTS_MAX: u32 = 64;
const BYTES_MAX: usize = 16 << 10;
/// A call loses at most so much of its time limit to another one.
const TIMEOUT_MILLIS_STEP: u32 = 16;

/// For each shared call, the number of each of its parts with the count of its requests. The first part gives the call its number.
#[derive(Default)]
pub(crate) struct SharedCalls(BTreeMap<u64, Vec<(u64, u32)>>);

fn is_simple(call: &Call) -> bool {
    !call.needs_leader && !call.has_flush && call.barrier.is_none() && call.frames.len() <= BYTES_MAX
}

impl SharedCalls {
    /// Each client has at most one call for each shard here, so their order does not matter.
    pub fn join(&mut self, submissions: Vec<Submission>) -> Vec<Submission> {
        let (mut joined, mut groups) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for submission in submissions {
            match submission {
                Submission::Call(caller, call, tokens) if is_simple(&call) => {
                    let kind = (call.level, call.has_writes, call.reads_by_leader, call.timeout / TIMEOUT_MILLIS_STEP);
                    groups.entry((tokens.id(), kind)).or_default().push((caller, call, tokens));
                }
                other => joined.push(other),
            }
        }
        for mut group in groups.into_values().map(|group| group.into_iter().peekable()) {
            while let Some((caller, mut call, tokens)) = group.next() {
                let (mut parts, mut frames) = (vec![(caller.number, call.requests)], vec![call.frames.clone()]);
                while let Some((other, next, _)) =
                    group.next_if(|(_, next, _)| call.requests + next.requests <= REQUESTS_MAX)
                {
                    (call.requests, call.timeout) = (call.requests + next.requests, call.timeout.min(next.timeout));
                    parts.push((other.number, next.requests));
                    frames.push(next.frames);
                }
                if parts.len() > 1 {
                    call.frames = frames.concat().into();
                    self.0.insert(caller.number, parts);
                }
                joined.push(Submission::Call(caller, call, tokens));
            }
        }
        joined
    }

    /// Returns the number and the outcome of each part. `None`: the call is not shared.
    #[inline]
    pub fn split(&mut self, number: u64, outcome: &Outcome) -> Option<Vec<(u64, Outcome)>> {
        let (parts, mut start) = (self.0.remove(&number)?, 0);
        let mut next = |all: &Replies, requests: u32| {
            let len: usize = Frames(&all.frames[start..]).take(requests as usize).map(<[u8]>::len).sum();
            start += len;
            Replies {
                is_unapplied: all.is_unapplied,
                stages: all.stages,
                ..Replies::of(all.frames.slice(start - len..start))
            }
        };
        let part = |(number, requests)| (number, outcome.as_ref().map(|all| next(all, requests)).map_err(|why| *why));
        Some(parts.into_iter().map(part).collect())
    }
}

#[cfg(test)]
mod tests {
    use dynomite_log::call::{Caller, Failure, Level};
    use dynomite_ring::TokenSet;

    use super::*;

    #[test]
    fn calls_of_one_kind_are_shared_and_each_client_gets_its_own_replies() {
        let call =
            |frames: &'static str| Call { frames: frames.into(), requests: frames.len() as u32, ..Call::default() };
        let calls = [
            call("ab"),
            Call { needs_leader: true, ..call("c") },
            Call { level: Level::Quorum, ..call("d") },
            call("e"),
            Call { level: Level::Quorum, ..call("f") },
        ];
        let submit = |(call, number)| Submission::Call(Caller { worker: 0, number }, call, TokenSet::all());
        let mut shared = SharedCalls::default();
        let joined = shared.join(calls.into_iter().zip(0..).map(submit).collect());
        let frames = joined
            .into_iter()
            .filter_map(|one| if let Submission::Call(_, call, _) = one { Some(call.frames) } else { None });
        assert_eq!(frames.collect::<Vec<_>>(), ["c", "abe", "df"]);
        let replies = |frames: &'static str| Ok(Replies::of(frames));
        let expected = vec![(0, replies("+a\r\n+b\r\n")), (3, replies("+e\r\n"))];
        assert_eq!(shared.split(0, &replies("+a\r\n+b\r\n+e\r\n")), Some(expected));
        let failed = Err(Failure::NoLeader);
        assert_eq!(shared.split(2, &failed), Some(vec![(2, failed.clone()), (4, failed.clone())]));
        assert_eq!(shared.split(1, &failed), None);
    }
}
