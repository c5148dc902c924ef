//! Counts the requests of a link when they are written, and when they are answered.

use dynomite_base::{Moment, PeerStat, Stat, Stats};
use dynomite_protocol::{Fault, Reply};

use super::{LinkPhase, PeerLink, SentToPeer};
use crate::connection::transport::Transport;

impl<T: Transport> PeerLink<T> {
    /// Moves the requests that were written from one gauge to the other. Lengths of queues are recorded once for each write.
    pub(super) fn count_written(&mut self, now: Moment, stats: &Stats) {
        let (link_stats, sent) = (self.link_stats(), self.sent_bytes());
        let count = self.queue.partition_point(|queued| queued.end <= sent);
        if count == 0 {
            return;
        }
        stats.record(link_stats.waiting_depth, self.queue.len() as u64);
        let (front, back) = self.queue.as_slices();
        for part in [&front[..count.min(front.len())], &back[..count.saturating_sub(front.len())]] {
            for batch in part.chunk_by(|one, next| one.at == next.at) {
                stats.record_times(link_stats.queue_wait, now.micros_since(batch[0].at), batch.len() as u32);
            }
        }
        let bytes = self.queue.drain(..count).map(|queued| u64::from(queued.bytes)).sum();
        self.queue_released = self.queue_released.saturating_sub(count);
        let count = count as u64;
        self.written += count;
        self.counts.sub(PeerStat::in_queue, count);
        self.counts.add(PeerStat::out_queue, count);
        stats.sub(link_stats.waiting, count);
        stats.sub(link_stats.waiting_bytes, bytes);
        stats.add(link_stats.outstanding, count);
        stats.add(link_stats.outstanding_bytes, bytes);
        stats.record(link_stats.outstanding_depth, self.codec.outstanding().saturating_sub(self.queue.len()) as u64);
    }

    /// Counts a request that was answered, or whose reply was skipped.
    #[inline(always)]
    pub(crate) fn count_answered(&mut self, sent: SentToPeer, reply: Option<Reply<'_>>, now: Moment, stats: &Stats) {
        let link_stats = self.link_stats();
        self.counts.sub(PeerStat::out_queue, 1);
        stats.sub(link_stats.outstanding, 1);
        stats.sub(link_stats.outstanding_bytes, sent.bytes.into());
        self.heard_at = now;
        if let LinkPhase::HealthCheck(dialect) = self.phase {
            self.phase = LinkPhase::Up(dialect);
        }
        if sent.leg.is_none() {
            return;
        }
        let fault = reply.and_then(|reply| Fault::of_node(&reply));
        let is_answer = reply.is_some() && fault.is_none();
        self.counts.bump(if is_answer { PeerStat::replies } else { PeerStat::errors });
        if is_answer || fault == Some(Fault::DatastoreUnavailable) {
            self.peer_status.set_datastore_away(!is_answer);
        }
        if let Some(reply) = reply {
            if self.uncounted.0 != sent.at {
                self.count_round_trips(now, stats);
            }
            self.uncounted = (sent.at, self.uncounted.1 + 1);
            stats.bump(Stat::peer_responses);
            stats.add(Stat::peer_response_bytes, reply.frame.len() as u64);
        }
    }

    /// Call this after the replies of one read. Most of them have taken the same time.
    pub(crate) fn count_round_trips(&mut self, now: Moment, stats: &Stats) {
        if let (sent_at, replies @ 1..) = std::mem::take(&mut self.uncounted) {
            self.counts.record_latency(now.micros_since(sent_at), replies);
            stats.record_times(self.link_stats().round_trip, now.micros_since(sent_at), replies);
        }
    }
}
