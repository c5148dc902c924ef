//! This node's part in a range transfer, and its replies to `TransferCall`.

use std::collections::BTreeSet;

use dynomite_base::{HostPort, Moment};
use dynomite_ring::{Node, PeerId, RingChange, Token, Topology};

use super::ReplicationState;
use super::fence::Transfer;
use super::jobs::JobKind;
use crate::calls::{TransferCall, TransferChanges, TransferStatus, Words};

/// Keys in one reply to `changes`.
pub const CHANGES_MAX: usize = 10_000;

impl ReplicationState {
    /// Handles a call of a driver or of another member.
    pub fn on_transfer_call(
        &self,
        id: u64,
        call: &TransferCall,
        topology: &Topology,
        reaches: impl Fn(PeerId) -> bool,
        now: Moment,
    ) -> Result<Words<'static>, String> {
        match call {
            TransferCall::Begin { ring, driver, old, new } => {
                let is_own = self.fence.state().driven == Some(id);
                self.begin_transfer(Transfer::new((id, *ring), driver, (old, new), topology, is_own), topology)?;
            }
            TransferCall::Changes => {
                let mut fence = self.fence.state();
                let Transfer { changed, polls, .. } = fence.transfer(id)?;
                let changed = changed.as_mut().map_err(|why| why.clone())?;
                let keys = std::iter::from_fn(|| changed.pop_first()).take(CHANGES_MAX).collect();
                return Ok(TransferChanges { polls: *polls, keys }.encode());
            }
            TransferCall::Fence => self.fence.change(|fence| {
                let (ring, transfer) = (fence.ring, fence.transfer(id)?);
                if ring != transfer.before {
                    return Err("its ring has changed meanwhile".to_owned());
                }
                transfer.fenced_since.get_or_insert(now);
                Ok(())
            })?,
            TransferCall::Open => {
                self.fence.change(|fence| fence.transfer(id).map(|transfer| transfer.fenced_since = None))?;
            }
            TransferCall::Check => _ = self.fence.state().transfer(id)?,
            TransferCall::Abandon => self.fence.state().transfer(id)?.is_abandoned = true,
            TransferCall::End => _ = self.fence.change(|fence| fence.transfer.take_if(|transfer| transfer.id == id)),
            TransferCall::Status => {
                let reaches_all = topology.nodes().skip(1).all(|(peer, _)| reaches(peer));
                let fence = self.fence.state();
                return Ok(
                    TransferStatus { ring: fence.ring, is_driver: fence.driven == Some(id), reaches_all }.encode()
                );
            }
        }
        Ok(Vec::new())
    }

    fn begin_transfer(&self, transfer: Transfer, topology: &Topology) -> Result<(), String> {
        if self.node.is_leaving() || self.node.predecessors.clients() > 0 {
            return Err("it stops, or a process that it has replaced still has clients".to_owned());
        }
        if self.jobs.all().iter().any(|job| job.kind == JobKind::Cleanup && job.ended_at == 0) {
            return Err("it is being cleaned up".to_owned());
        }
        self.fence.change(|fence| match &fence.transfer {
            Some(Transfer { driver, .. }) => Err(format!("keys are moved for {}:{}", driver.host, driver.port)),
            None if fence.ring == 0 || fence.ring != transfer.before || !topology.has_one_copy() => {
                Err("it has another ring, or no gossip".to_owned())
            }
            None => {
                fence.transfer = Some(transfer);
                Ok(())
            }
        })
    }
}

impl Transfer {
    fn new(
        (id, before): (u64, u64),
        address: &HostPort,
        (old, new): (&[Token], &[Token]),
        topology: &Topology,
        is_own: bool,
    ) -> Transfer {
        let own = topology.own();
        let holder = old.first().and_then(|token| topology.holder(&own.datacenter, &own.rack, *token));
        let driver_id = if is_own { Some(PeerId::SELF) } else { holder };
        let HostPort { host, port } = address.clone();
        let named = Node { name: host.clone(), host, port, tokens: new.to_vec(), ..own.clone() };
        Transfer {
            id,
            driver: holder.and_then(|peer| topology.node(peer)).cloned().unwrap_or(named),
            driver_id,
            before,
            change: RingChange::new(topology, driver_id.unwrap_or(PeerId(u32::MAX)), old, new),
            fenced_since: None,
            is_abandoned: false,
            changed: Ok(BTreeSet::new()),
            polls: 0,
        }
    }
}
