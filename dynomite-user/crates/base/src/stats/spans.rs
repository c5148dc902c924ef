//! Traces of a few requests: when each began and ended, at which node, and for which requester.
//! Owns: which requests are traced, the ids, and up to 1024 spans until they are exported. A worker writes, the control thread
//! takes them. Knows nothing of: clocks, exporters.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{StageTimes, if_free, lock};

const SPANS_MAX: usize = 1024;

/// Data about a request that a node sends to a peer with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    pub trace: u128,
    pub span: u64,
}

/// A traced request that is being served. `number` identifies it within its worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traced {
    pub number: u32,
    pub context: SpanContext,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub context: SpanContext,
    /// The span at the node that asked; `None`: a client did.
    pub parent: Option<u64>,
    pub command: &'static str,
    pub ended_at: u64,
    pub micros: u64,
    pub stages: StageTimes,
    /// The kind of error that was answered, such as `WRONGTYPE`.
    pub error: Option<Box<str>>,
}

#[derive(Debug, Default)]
pub(super) struct Spans {
    /// Requests until the next one that is traced.
    left: AtomicU64,
    random: AtomicU64,
    open: Mutex<Open>,
    finished: Mutex<Vec<Span>>,
}

#[derive(Debug, Default)]
struct Open {
    last: u32,
    requests: VecDeque<(u32, SpanContext, Option<u64>)>,
}

impl Spans {
    /// Is the next request one of `one_in`? 0: none is.
    #[inline]
    pub fn is_next(&self, one_in: u64) -> bool {
        if one_in == 0 {
            return false;
        }
        let left = self.left.load(Ordering::Relaxed);
        self.left.store(if left == 0 { one_in - 1 } else { left - 1 }, Ordering::Relaxed);
        left == 0
    }

    /// Begins a span. `seed`: anything that differs between nodes and starts.
    pub fn begin(&self, parent: Option<SpanContext>, seed: u64) -> Option<Traced> {
        let trace = || u128::from(self.random(seed)) << 64 | u128::from(self.random(seed));
        let context = SpanContext { trace: parent.map_or_else(trace, |parent| parent.trace), span: self.random(seed) };
        let mut open = if_free(&self.open)?;
        // The client of the oldest one has probably left.
        if open.requests.len() == SPANS_MAX {
            open.requests.pop_front();
        }
        // 0 means that a request is not traced.
        open.last = open.last.checked_add(1).unwrap_or(1);
        let number = open.last;
        open.requests.push_back((number, context, parent.map(|parent| parent.span)));
        Some(Traced { number, context })
    }

    pub fn end(
        &self,
        number: u32,
        command: &'static str,
        (ended_at, micros): (u64, u64),
        stages: StageTimes,
        error: Option<&str>,
    ) {
        let Some(mut open) = if_free(&self.open) else { return };
        let Some(at) = open.requests.iter().position(|(one, ..)| *one == number) else { return };
        let Some((_, context, parent)) = open.requests.remove(at) else { return };
        if let Some(mut finished) = if_free(&self.finished).filter(|finished| finished.len() < SPANS_MAX) {
            finished.push(Span { context, parent, command, ended_at, micros, stages, error: error.map(Into::into) });
        }
    }

    pub fn take(&self) -> Vec<Span> {
        std::mem::take(&mut *lock(&self.finished))
    }

    /// splitmix64. Never 0, which is no valid id.
    fn random(&self, seed: u64) -> u64 {
        let state = self.random.load(Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.store(state, Ordering::Relaxed);
        let mut bits = state ^ seed;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)).max(1)
    }
}

/// In the head of a message between nodes.
impl SpanContext {
    pub(crate) const TEXT_BYTES: usize = 49;

    pub fn to_text(self) -> [u8; SpanContext::TEXT_BYTES] {
        let mut text = [b't'; SpanContext::TEXT_BYTES];
        let digits = format!("{:032x}{:016x}", self.trace, self.span);
        text[1..].copy_from_slice(digits.as_bytes());
        text
    }

    pub fn of_text(text: &[u8]) -> Option<SpanContext> {
        let text = std::str::from_utf8(text.strip_prefix(b"t")?)
            .ok()
            .filter(|text| text.len() == 48 && text.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        let (trace, span) =
            (u128::from_str_radix(text.get(..32)?, 16).ok()?, u64::from_str_radix(text.get(32..)?, 16).ok()?);
        (trace != 0 && span != 0).then_some(SpanContext { trace, span })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_traced_at_the_sample_rate() {
        let spans = Spans::default();
        assert_eq!((0..100).filter(|_| spans.is_next(10)).count(), 10);
        assert!(!(0..100).any(|_| spans.is_next(0)));
    }

    #[test]
    fn spans_keep_their_trace_over_nodes() {
        let (here, there) = (Spans::default(), Spans::default());
        let client = here.begin(None, 1).expect("a span");
        let reported = SpanContext::of_text(&client.context.to_text()).expect("a context");
        let peer = there.begin(Some(reported), 2).expect("a span");
        there.end(peer.number, "get", (10, 5), StageTimes::default(), None);
        here.end(client.number, "get", (20, 15), StageTimes::default(), Some("ERR"));
        let (of_client, of_peer) = (here.take(), there.take());
        let ([first], [second]) = (&of_client[..], &of_peer[..]) else { panic!("one span each") };
        assert_eq!((first.context.trace, first.parent), (second.context.trace, None));
        assert_eq!((first.error.as_deref(), &second.error), (Some("ERR"), &None));
        assert_eq!(second.parent, Some(first.context.span));
        assert_ne!(second.context.span, first.context.span);
        assert_eq!(here.take(), []);
    }

    #[test]
    fn requests_that_never_end_take_no_room() {
        let spans = Spans::default();
        (0..5000).for_each(|_| _ = spans.begin(None, 0));
        assert_eq!(lock(&spans.open).requests.len(), SPANS_MAX);
        (1..=5000).for_each(|number| spans.end(number, "get", (0, 0), StageTimes::default(), None));
        assert_eq!(spans.take().len(), SPANS_MAX);
    }

    #[test]
    fn other_texts_are_no_contexts() {
        for text in [
            "",
            "d",
            "t",
            "t123",
            &format!("t{}", "0".repeat(48)),
            &format!("t{}", "g".repeat(48)),
            &format!("t+{}", "1".repeat(47)),
        ] {
            assert_eq!(SpanContext::of_text(text.as_bytes()), None, "{text}");
        }
    }
}
