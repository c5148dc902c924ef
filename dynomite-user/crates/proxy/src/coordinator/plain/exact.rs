//! Requests that replicas would execute differently although they hold the same data: a time to live counts from another moment at
//! each of them, and `MAXLEN ~` leaves more entries where a stream happens to be stored in other pieces. They are converted to
//! requests that say exactly what to do.

use dynomite_base::Moment;
use dynomite_protocol::resp::{options, transaction, trimming};
use dynomite_protocol::{Protocol, Request};

use crate::coordinator::Coordinator;
use crate::coordinator::effects::Effects;

impl Coordinator {
    /// Appends the converted request. Returns false if there is none.
    pub(crate) fn write_exact(
        &mut self,
        request: &Request<'_>,
        out: &mut Vec<u8>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        let has_replicas = self.topology.datacenters().len() > 1 || self.topology.own_datacenter().racks.len() > 1;
        request.protocol == Protocol::Resp
            && has_replicas
            && !options::has_unknown(request)
            && (trimming::write_exact(request, out) || self.write_with_expiry(request, out, now, effects))
    }

    /// The same for each command in the frames of a transaction.
    pub(crate) fn exact_transaction(&mut self, frames: Vec<u8>, now: Moment, effects: &mut impl Effects) -> Vec<u8> {
        let mut exact = Vec::with_capacity(frames.len());
        let is_valid = transaction::each(&frames, |request| {
            if !self.write_exact(request, &mut exact, now, effects) {
                exact.extend_from_slice(request.frame);
            }
        });
        if is_valid.is_some() { exact } else { frames }
    }
}
