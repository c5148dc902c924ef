//! Matches replies to requests, at both ends of a connection between nodes.
//! Owns: the outstanding ids of one connection. Knows nothing of: the content of requests, sockets, time.

use std::collections::VecDeque;

/// The requesting end. Replies arrive in the order of the requests. Peers may lose, repeat or invent replies.
/// `T` is a value that the caller stores with a request and gets back with its reply.
#[derive(Debug)]
pub struct Matcher<T> {
    outstanding: VecDeque<(u64, T)>,
    last_id: u64,
    /// Number of replies without a request, and of requests whose reply was skipped: `peer_mismatch_requests`.
    pub mismatches: u64,
}

impl<T> Default for Matcher<T> {
    fn default() -> Self {
        Matcher { outstanding: VecDeque::new(), last_id: 0, mismatches: 0 }
    }
}

impl<T> Matcher<T> {
    /// Registers a request and returns the id for its head. Ids increase within a connection.
    pub fn sent(&mut self, value: T) -> u64 {
        self.last_id += 1;
        self.outstanding.push_back((self.last_id, value));
        self.last_id
    }

    /// Returns the request with this `id`. Earlier requests have lost their reply and are passed to `lost`, oldest
    /// first. `None`: no request is waiting for this reply; drop it.
    pub fn replied(&mut self, id: u64, mut lost: impl FnMut(T)) -> Option<T> {
        if self.outstanding.front().is_some_and(|(first, _)| *first == id) {
            return self.outstanding.pop_front().map(|(_, value)| value);
        }
        self.mismatches += 1;
        let at = self.outstanding.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        for (_, value) in self.outstanding.drain(..at) {
            self.mismatches += 1;
            lost(value);
        }
        // The reply itself did match.
        self.mismatches -= 1;
        self.outstanding.pop_front().map(|(_, value)| value)
    }

    /// Returns the same as `replied` without removing it. Needed because the end of a memcached reply depends on its
    /// request.
    pub fn peek(&self, id: u64) -> Option<&T> {
        let (first, value) = self.outstanding.front()?;
        if *first == id {
            return Some(value);
        }
        self.outstanding.binary_search_by_key(&id, |(id, _)| *id).ok().map(|at| &self.outstanding[at].1)
    }

    /// Returns the unanswered requests after the connection was lost, oldest first.
    pub fn abandon(&mut self) -> impl Iterator<Item = T> + '_ {
        self.outstanding.drain(..).map(|(_, value)| value)
    }

    /// Returns the values of the unanswered requests, oldest first.
    pub fn outstanding(&self) -> impl Iterator<Item = &T> {
        self.outstanding.iter().map(|(_, value)| value)
    }

    pub fn len(&self) -> usize {
        self.outstanding.len()
    }

    pub fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }
}

/// The answering end. Each request gets exactly one reply, in the order of arrival. A C node crashes on an unexpected
/// reply, and a missing one blocks its client.
#[derive(Debug, Default)]
pub struct Responder {
    unanswered: VecDeque<RequestId>,
}

/// The fields that a reply's head repeats from its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    pub id: u64,
    pub same_datacenter: bool,
}

impl Responder {
    /// Registers a request. Exactly one `answer` must follow.
    pub fn received(&mut self, request_id: RequestId) {
        self.unanswered.push_back(request_id);
    }

    /// Answers the oldest request. An empty reply writes nothing (memcached's `noreply`).
    pub fn answer(&mut self, reply: &[u8], out: &mut Vec<u8>) {
        if self.answer_head(reply.len(), out) {
            out.extend_from_slice(reply);
        }
    }

    /// The same, but appends only the head; the caller writes the reply. `false`: nothing must be sent, because there
    /// are more replies than requests, which is a bug.
    pub fn answer_head(&mut self, reply_len: usize, out: &mut Vec<u8>) -> bool {
        let Some(RequestId { id, same_datacenter }) = self.unanswered.pop_front() else {
            debug_assert!(false, "a reply to nothing");
            return false;
        };
        if reply_len > 0 {
            super::encode::write_head(super::Message::Reply, id, same_datacenter, reply_len, out);
        }
        true
    }

    pub fn len(&self) -> usize {
        self.unanswered.len()
    }

    pub fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Sends requests 1 to `sent`, then handles the replies. Prints the result of each: `1` matched, `-1` lost, `?`
    /// unexpected.
    fn check(sent: u64, replies: &[u64], expected: &str, mismatches: u64) {
        let mut matcher = Matcher::default();
        (1..=sent).for_each(|n| assert_eq!(matcher.sent(n), n));
        let mut said = Vec::new();
        for &id in replies {
            let peeked = matcher.peek(id).copied();
            let matched = matcher.replied(id, |lost| said.push(format!("-{lost}")));
            assert_eq!(matched, peeked);
            said.push(matched.map_or("?".to_owned(), |value| value.to_string()));
        }
        said.extend(matcher.abandon().map(|left| format!("!{left}")));
        assert_eq!(said.join(" "), expected);
        assert_eq!(matcher.mismatches, mismatches);
    }

    #[test]
    fn replies_in_order() {
        check(3, &[1, 2, 3], "1 2 3", 0);
        check(3, &[1], "1 !2 !3", 0);
    }

    #[test]
    fn a_missing_reply_fails_its_request_alone() {
        check(4, &[1, 3, 4], "1 -2 3 4", 1);
        check(4, &[4], "-1 -2 -3 4", 3);
    }

    #[test]
    fn unexpected_replies() {
        check(2, &[1, 1, 2], "1 ? 2", 1);
        check(2, &[0, 1, 2], "? 1 2", 1);
        check(1, &[1, 1], "1 ?", 1);
        check(0, &[1], "?", 1);
    }

    #[test]
    fn an_id_that_was_never_sent_affects_no_request() {
        check(2, &[u64::MAX, 9, 1, 2], "? ? 1 2", 2);
    }

    #[test]
    fn the_responder_answers_in_order_and_repeats_the_digit() {
        let mut responder = Responder::default();
        for (id, same_datacenter) in [(7, true), (9, false), (12, true)] {
            responder.received(RequestId { id, same_datacenter });
        }
        let mut out = Vec::new();
        responder.answer(b"+OK\r\n", &mut out);
        responder.answer(b"", &mut out);
        responder.answer(b":1\r\n", &mut out);
        assert_eq!(out, b"   $2014$ 7 5 0 2 1 *1 d *5\r\n+OK\r\n   $2014$ 12 5 0 2 1 *1 d *4\r\n:1\r\n");
        assert!(responder.is_empty());
    }

    proptest! {
        /// Each request ends exactly once, even if a peer replies with garbage.
        #[test]
        fn each_request_ends_once(sent in 0_u64..50, replies in prop::collection::vec(0_u64..60, 0..80)) {
            let mut matcher = Matcher::default();
            (1..=sent).for_each(|n| { matcher.sent(n); });
            let mut ended = Vec::new();
            for id in replies {
                let matched = matcher.replied(id, |lost| ended.push(lost));
                prop_assert!(matched.is_none_or(|value| value == id));
                ended.extend(matched);
            }
            ended.extend(matcher.abandon());
            prop_assert_eq!(ended, (1..=sent).collect::<Vec<_>>());
        }
    }
}
