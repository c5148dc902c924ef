//! Combines the replies of several owners into one.
//! Owns: what must be remembered of a request until its fragments are answered. Knows nothing of: owners, time.

use std::collections::BTreeSet;

use super::commands::Across;
use super::reply::write_error;
use super::request::Request;
use super::resp::encode;
use super::resp::head::{ValueHead, number};
use super::{Protocol, memcache};
use crate::resp::elements::Elements;

/// How the replies to the fragments of one request are combined.
#[derive(Debug)]
pub struct Merge {
    across: Across,
    /// For every key of the request, in order, the index of the fragment that contains it.
    places: Vec<u32>,
    /// The request, if its keys are needed again (memcached's replies omit missing keys).
    request: Vec<u8>,
    words_before_keys: usize,
    /// Chooses the reply for `Across::Any`.
    seed: usize,
}

/// The error for replies of owners that do not have the expected type.
const NO_FIT: &str = "Dynomite: Replies of several owners do not fit together";

impl Merge {
    /// For a request that is sent unchanged to every owner (`keys`, `dbsize`, `flushall`).
    pub fn whole(across: Across) -> Merge {
        Merge::places(across, Vec::new())
    }

    /// `seed` must vary between requests.
    #[must_use]
    pub fn seeded(self, seed: usize) -> Merge {
        Merge { seed, ..self }
    }

    pub(super) fn places(across: Across, places: Vec<u32>) -> Merge {
        Merge { across, places, request: Vec::new(), words_before_keys: 0, seed: 0 }
    }

    pub(super) fn values(request: &Request<'_>, places: Vec<u32>) -> Merge {
        let words_before_keys = request.args as usize - places.len().min(request.args as usize);
        Merge { across: Across::Values, places, request: request.frame.to_vec(), words_before_keys, seed: 0 }
    }

    /// Appends the combined reply. `replies` are those of the fragments, in order, each complete and in RESP2. If one
    /// is an error, the result is an error: the protocol cannot express a partial success.
    pub fn merge(&self, replies: &[&[u8]], out: &mut Vec<u8>) {
        if self.across == Across::Values {
            let keys = memcache::Words::of(&self.request).skip(self.words_before_keys);
            return memcache::merge::merge(keys, &self.places, replies, out);
        }
        if self.across == Across::Killed {
            // A script that cannot be killed matters most.
            let reply = replies.iter().min_by_key(|reply| (reply.starts_with(b"-NOTBUSY"), reply.starts_with(b"+")));
            return out.extend_from_slice(reply.copied().unwrap_or_default());
        }
        if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-") || memcache::reply::is_error(reply)) {
            return out.extend_from_slice(error);
        }
        let len = out.len();
        let merged = match self.across {
            Across::Array => self.array(replies, out),
            Across::Sum => sum(replies, out),
            Across::Concat => concat(replies, out),
            Across::Union => union(replies, out),
            Across::Counts => counts(replies, out),
            Across::Flags => flags(replies, out),
            Across::Any => any(replies, self.seed, out),
            _ => replies.first().map(|reply| out.extend_from_slice(reply)),
        };
        if merged.is_none() {
            out.truncate(len);
            write_error(Protocol::Resp, NO_FIT, out);
        }
    }

    /// Combines arrays into the order of the keys.
    fn array(&self, replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
        let mut elements: Vec<Elements<'_>> = replies.iter().map(|reply| Elements::of(reply)).collect::<Option<_>>()?;
        encode::array_head(self.places.len(), out);
        for &place in &self.places {
            out.extend_from_slice(elements.get_mut(place as usize)?.next()?);
        }
        elements.iter().all(|left| left.rest.is_empty()).then_some(())
    }
}

fn any(replies: &[&[u8]], seed: usize, out: &mut Vec<u8>) -> Option<()> {
    let mut found = replies.iter().filter(|reply| !reply.starts_with(b"$-1"));
    let chosen = seed.checked_rem(found.clone().count()).and_then(|at| found.nth(at));
    out.extend_from_slice(chosen.or(replies.first())?);
    Some(())
}

fn sum(replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let integer = |reply: &[u8]| match (reply.first()?, number(reply, 1)) {
        (b':', ValueHead::Number { value, .. }) => Some(value),
        _ => None,
    };
    let sum = replies.iter().try_fold(0i64, |sum, reply| Some(sum.saturating_add(integer(reply)?)))?;
    encode::integer(sum, out);
    Some(())
}

fn concat(replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let elements: Vec<Elements<'_>> = replies.iter().map(|reply| Elements::of(reply)).collect::<Option<_>>()?;
    encode::array_head(elements.iter().map(|elements| elements.count).sum(), out);
    elements.iter().for_each(|elements| out.extend_from_slice(elements.rest));
    Some(())
}

fn union(replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let mut different = BTreeSet::new();
    for reply in replies {
        let mut elements = Elements::of(reply)?;
        for _ in 0..elements.count {
            different.insert(elements.next()?);
        }
    }
    encode::array_head(different.len(), out);
    different.into_iter().for_each(|element| out.extend_from_slice(element));
    Some(())
}

fn counts(replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let mut replies: Vec<Elements<'_>> = replies.iter().map(|reply| Elements::of(reply)).collect::<Option<_>>()?;
    let count = replies.first()?.count;
    if replies.iter().any(|reply| reply.count != count) {
        return None;
    }
    encode::array_head(count, out);
    for _ in 0..count / 2 {
        let names: Vec<&[u8]> = replies.iter_mut().map(Elements::next).collect::<Option<_>>()?;
        out.extend_from_slice(names[0]);
        let numbers: Vec<&[u8]> = replies.iter_mut().map(Elements::next).collect::<Option<_>>()?;
        sum(&numbers, out)?;
    }
    Some(())
}

fn flags(replies: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let mut replies: Vec<Elements<'_>> = replies.iter().map(|reply| Elements::of(reply)).collect::<Option<_>>()?;
    let count = replies.first()?.count;
    encode::array_head(count, out);
    for _ in 0..count {
        out.extend_from_slice(replies.iter_mut().map(Elements::next).min()??);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::arguments::Arguments;
    use crate::resp::decode::Decoder;
    use crate::split::{Split, is_splittable, split};

    /// Splits a request by the first letters of its keys and combines the replies; `|` stands for CR LF.
    #[track_caller]
    fn check(request: &str, fragments: &[&str], replies: &[&str], merged: &str) {
        let line = format!("{request}\r\n");
        let mut decoder = Decoder::default();
        let Decoded::Request { request: decoded, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
            panic!("{request}")
        };
        assert!(is_splittable(decoded.command));
        let Split { fragments: made, merge } = split(&decoded, |key| key[0].into());
        let frames: Vec<String> =
            made.iter().map(|made| String::from_utf8_lossy(&made.frame).replace("\r\n", "|")).collect();
        assert_eq!(frames, fragments);
        let replies: Vec<String> = replies.iter().map(|reply| reply.replace('|', "\r\n")).collect();
        let replies: Vec<&[u8]> = replies.iter().map(String::as_bytes).collect();
        let mut out = Vec::new();
        merge.merge(&replies, &mut out);
        assert_eq!(String::from_utf8_lossy(&out).replace("\r\n", "|"), merged, "{request}");
    }

    #[test]
    fn arrays_come_in_the_order_of_the_keys() {
        check(
            "MGET a1 b1 a2 b1",
            &["*3|$4|mget|$2|a1|$2|a2|", "*3|$4|mget|$2|b1|$2|b1|"],
            &["*2|$1|x|$-1|", "*2|$4|y|z|$4|y|z|"],
            "*4|$1|x|$4|y|z|$-1|$4|y|z|",
        );
    }

    #[test]
    fn values_stay_with_their_keys() {
        check(
            "Mset a1 1 b1 2 a2 ''",
            &["*5|$4|mset|$2|a1|$1|1|$2|a2|$0||", "*3|$4|mset|$2|b1|$1|2|"],
            &["+OK|", "+OK|"],
            "+OK|",
        );
    }

    #[test]
    fn integers_are_added() {
        for name in ["del", "exists", "touch", "unlink"] {
            let len = name.len();
            let fragments = [format!("*3|${len}|{name}|$1|a|$1|a|"), format!("*2|${len}|{name}|$1|b|")];
            let fragments: Vec<&str> = fragments.iter().map(String::as_str).collect();
            check(&format!("{name} a b a"), &fragments, &[":2|", ":1|"], ":3|");
        }
    }

    #[test]
    fn an_error_is_the_answer() {
        let fragments = ["*2|$3|del|$1|a|", "*2|$3|del|$1|b|"];
        check("del a b", &fragments, &[":1|", "-LOADING not yet|"], "-LOADING not yet|");
        check(
            "del a b",
            &fragments,
            &["-ERR Peer: Peer Node is not connected|", "-ERR x|"],
            "-ERR Peer: Peer Node is not connected|",
        );
    }

    #[test]
    fn a_mismatch_is_an_error_too() {
        let error = "-ERR Dynomite: Replies of several owners do not fit together|";
        check("del a b", &["*2|$3|del|$1|a|", "*2|$3|del|$1|b|"], &[":1|", "+OK|"], error);
        let fragments = ["*2|$4|mget|$1|a|", "*2|$4|mget|$1|b|"];
        for replies in [["*1|:1|", "*2|:1|:2|"], ["*1|:1|", "*0|"], ["*1|:1|", "*-1|"], ["*1|:1|", ":1|"]] {
            check("mget a b", &fragments, &replies, error);
        }
    }

    #[test]
    fn memcached_values_come_in_the_order_of_the_keys() {
        let mut decoder = memcache::Decoder::default();
        for (line, head) in [("get a1 b1  a2\r\n", "get"), ("gats  10 a1 b1 a2\r\n", "gats 10")] {
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!()
            };
            let Split { fragments, merge } = split(&request, |key| key[0].into());
            let frames: Vec<&[u8]> = fragments.iter().map(|fragment| &fragment.frame[..]).collect();
            let expected = [format!("{head} a1 a2\r\n"), format!("{head} b1\r\n")];
            assert_eq!(frames, expected.iter().map(String::as_bytes).collect::<Vec<_>>());
            assert_eq!(fragments[0].request().keys().collect::<Vec<_>>(), [b"a1", b"a2"]);
            assert_eq!(fragments[1].request().key, Some(&b"b1"[..]));
            let mut out = Vec::new();
            merge.merge(&[b"VALUE a2 0 1\r\ny\r\nEND\r\n", b"VALUE b1 0 1\r\nx\r\nEND\r\n"], &mut out);
            assert_eq!(out, b"VALUE b1 0 1\r\nx\r\nVALUE a2 0 1\r\ny\r\nEND\r\n");
        }
    }

    #[test]
    fn whole_requests() {
        let check = |across: Across, replies: &[&[u8]], merged: &[u8]| {
            let mut out = Vec::new();
            Merge::whole(across).merge(replies, &mut out);
            assert_eq!(out, merged);
        };
        check(
            Across::Union,
            &[b"*2\r\n$1\r\na\r\n$1\r\nb\r\n", b"*0\r\n", b"*1\r\n$1\r\nb\r\n"],
            b"*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        );
        check(
            Across::Counts,
            &[b"*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:0\r\n", b"*4\r\n$1\r\na\r\n:2\r\n$1\r\nb\r\n:0\r\n"],
            b"*4\r\n$1\r\na\r\n:3\r\n$1\r\nb\r\n:0\r\n",
        );
        check(
            Across::Concat,
            &[b"*1\r\n$1\r\na\r\n", b"*0\r\n", b"*1\r\n$1\r\nb\r\n"],
            b"*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        );
        check(Across::Concat, &[b"*0\r\n"], b"*0\r\n");
        check(Across::Any, &[b"$-1\r\n", b"$1\r\na\r\n"], b"$1\r\na\r\n");
        check(Across::Any, &[b"$-1\r\n", b"$-1\r\n"], b"$-1\r\n");
        check(Across::Sum, &[b":3\r\n", b":4\r\n"], b":7\r\n");
        check(Across::Ok, &[b"+OK\r\n", b"+OK\r\n"], b"+OK\r\n");
        check(Across::Ok, &[b"+OK\r\n", b"-READONLY no\r\n"], b"-READONLY no\r\n");
        check(Across::Ok, &[b"OK\r\n", b"OK\r\n"], b"OK\r\n");
        check(Across::Ok, &[b"OK\r\n", b"SERVER_ERROR no\r\n"], b"SERVER_ERROR no\r\n");
    }

    /// A model datastore with the commands that can be split.
    #[derive(Clone, Default)]
    struct Model(BTreeMap<Vec<u8>, Vec<u8>>);

    impl Model {
        fn serve(&mut self, frame: &[u8]) -> Vec<u8> {
            let arguments: Vec<&[u8]> = Arguments::of(frame).collect();
            let mut out = Vec::new();
            match arguments[0].to_ascii_lowercase().as_slice() {
                b"mget" => {
                    encode::array_head(arguments.len() - 1, &mut out);
                    for key in &arguments[1..] {
                        match self.0.get(*key) {
                            Some(value) => encode::bulk(value, &mut out),
                            None => encode::null(encode::Version::Resp2, &mut out),
                        }
                    }
                }
                b"mset" => {
                    for pair in arguments[1..].chunks(2) {
                        self.0.insert(pair[0].to_vec(), pair[1].to_vec());
                    }
                    encode::status("OK", &mut out);
                }
                b"del" | b"unlink" => {
                    let gone = arguments[1..].iter().filter(|key| self.0.remove(**key).is_some()).count();
                    encode::integer(gone as i64, &mut out);
                }
                _ => {
                    let here = arguments[1..].iter().filter(|key| self.0.contains_key(**key)).count();
                    encode::integer(here as i64, &mut out);
                }
            }
            out
        }
    }

    proptest! {
        /// Four datastores behind split and merge give the same replies as a single one.
        #[test]
        fn split_and_merge_equal_the_unsplit_request(
            requests in prop::collection::vec(
                (prop::sample::select(&["mget", "MSET", "del", "exists", "Touch", "unlink"][..]),
                 prop::collection::vec((0u8..12, "\\PC{0,6}"), 1..8)),
                1..20,
            ),
        ) {
            let mut whole = Model::default();
            let mut parts = vec![Model::default(); 4];
            for (name, pairs) in requests {
                let mut words = vec![name.as_bytes().to_vec()];
                for (key, value) in pairs {
                    words.push(vec![b'k', key]);
                    if name == "MSET" {
                        words.push(value.into_bytes());
                    }
                }
                let mut frame = Vec::new();
                encode::array_head(words.len(), &mut frame);
                words.iter().for_each(|word| encode::bulk(word, &mut frame));
                let mut decoder = Decoder::default();
                let Decoded::Request { request, .. } = decoder.decode(&frame, &Limits::default()) else { panic!() };
                let Split { fragments, merge } = split(&request, |key| u32::from(key[1]) % 4);
                let replies: Vec<Vec<u8>> = fragments
                    .iter()
                    .map(|fragment| {
                        let mut decoder = Decoder::default();
                        let Decoded::Request { request, .. } = decoder.decode(&fragment.frame, &Limits::default()) else { panic!() };
                        let ours = fragment.request();
                        assert_eq!((ours.args, ours.key, ours.command.verb), (request.args, request.key, request.command.verb));
                        assert!(ours.keys().all(|key| u32::from(key[1]) % 4 == fragment.group));
                        parts[fragment.group as usize].serve(&fragment.frame)
                    })
                    .collect();
                let replies: Vec<&[u8]> = replies.iter().map(Vec::as_slice).collect();
                let mut merged = Vec::new();
                merge.merge(&replies, &mut merged);
                prop_assert_eq!(merged, whole.serve(&frame));
            }
        }
    }
}
