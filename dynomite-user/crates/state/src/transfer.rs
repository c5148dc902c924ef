//! This node's part in a transfer (`cluster::transfer`), and its answers to `dyno_transfer <id> <what> …`:
//!
//! - `begin <ring> <host> <port> <old tokens> <new tokens>`: the driver at this address copies keys. `-`: no tokens
//! - `changes`: how often the datastore's reports were read, and some keys that have changed
//! - `fence`, `open`: requests for the moving keys wait, and go on
//! - `check`: fails if this node does not take part any more
//! - `abandon`: the driver will not come back
//! - `end`: the transfer is over, or was given up before the switch
//! - `status`: the ring in use, whether this node drives the transfer, and whether it reaches all members

use std::collections::BTreeSet;

use dynomite_base::moment::Moment;
use dynomite_common::token::Token;
use dynomite_ring::change::RingChange;
use dynomite_ring::token::tokens_of;
use dynomite_ring::topology::Node;
use dynomite_ring::{PeerId, Topology};

use super::ReplicationState;
use super::fence::FenceState;
use super::jobs::JobKind;

/// Keys in one reply to `changes`.
pub const CHANGES_MAX: usize = 10_000;
const INVALID: &str = "invalid arguments for 'dyno_transfer'";

pub struct Transfer {
    pub id: u64,
    pub driver: Node,
    /// Its id in the ring before the transfer.
    pub driver_id: Option<PeerId>,
    /// The fingerprint of that ring.
    pub before: u64,
    pub change: RingChange,
    pub fenced_since: Option<Moment>,
    pub is_abandoned: bool,
    /// Moving keys that have changed in this node's datastore, or why they are not known.
    pub changed: Result<BTreeSet<Vec<u8>>, String>,
    /// How often the reports of the datastore were read.
    pub polls: u64,
}

impl FenceState {
    pub fn transfer(&mut self, id: u64) -> Result<&mut Transfer, String> {
        let transfer = self.transfer.as_mut().filter(|transfer| transfer.id == id);
        transfer.ok_or_else(|| "it does not take part in the transfer any more".to_owned())
    }
}

impl ReplicationState {
    /// Handles a request of a driver or of another member. `words` begin with the id.
    pub fn on_transfer_request(
        &self,
        words: &[&str],
        topology: &Topology,
        reaches: impl Fn(PeerId) -> bool,
        now: Moment,
    ) -> Result<Vec<Vec<u8>>, String> {
        let id: u64 = words.first().and_then(|id| id.parse().ok()).ok_or(INVALID)?;
        let text = |number: u64| number.to_string().into_bytes();
        match &words[1..] {
            ["begin", rest @ ..] => {
                let is_own = self.fence.state().driven == Some(id);
                self.begin_transfer(parse_begin(id, rest, topology, is_own).ok_or(INVALID)?, topology)?;
            }
            ["changes"] => {
                let mut fence = self.fence.state();
                let Transfer { changed, polls, .. } = fence.transfer(id)?;
                let changed = changed.as_mut().map_err(|why| why.clone())?;
                let keys = std::iter::from_fn(|| changed.pop_first()).take(CHANGES_MAX);
                return Ok([text(*polls)].into_iter().chain(keys).collect());
            }
            ["fence"] => self.fence.change(|fence| {
                let (ring, transfer) = (fence.ring, fence.transfer(id)?);
                if ring != transfer.before {
                    return Err("its ring has changed meanwhile".to_owned());
                }
                transfer.fenced_since.get_or_insert(now);
                Ok(())
            })?,
            ["open"] => self.fence.change(|fence| fence.transfer(id).map(|transfer| transfer.fenced_since = None))?,
            ["check"] => _ = self.fence.state().transfer(id)?,
            ["abandon"] => self.fence.state().transfer(id)?.is_abandoned = true,
            ["end"] => _ = self.fence.change(|fence| fence.transfer.take_if(|transfer| transfer.id == id)),
            ["status"] => {
                let reaches_all = topology.nodes().skip(1).all(|(peer, _)| reaches(peer));
                let fence = self.fence.state();
                return Ok([fence.ring, (fence.driven == Some(id)).into(), reaches_all.into()].map(text).to_vec());
            }
            _ => return Err(INVALID.to_owned()),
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

fn parse_begin(id: u64, words: &[&str], topology: &Topology, is_own: bool) -> Option<Transfer> {
    let [before, host, port, old, new] = *words else { return None };
    let tokens = |text| if text == "-" { Some(Vec::new()) } else { tokens_of(text).ok() };
    let (old, new, own): (Vec<Token>, _, _) = (tokens(old)?, tokens(new)?, topology.own());
    let holder = old.first().and_then(|token| topology.holder(&own.datacenter, &own.rack, *token));
    let driver_id = if is_own { Some(PeerId::SELF) } else { holder };
    let change = RingChange::new(topology, driver_id.unwrap_or(PeerId(u32::MAX)), &old, &new);
    let named =
        Node { name: host.to_owned(), host: host.to_owned(), port: port.parse().ok()?, tokens: new, ..own.clone() };
    Some(Transfer {
        id,
        driver: holder.and_then(|peer| topology.node(peer)).cloned().unwrap_or(named),
        driver_id,
        before: before.parse().ok()?,
        change,
        fenced_since: None,
        is_abandoned: false,
        changed: Ok(BTreeSet::new()),
        polls: 0,
    })
}
