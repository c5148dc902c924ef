//! The fault model of `docs/log.md`. A seed inside it must lose no quorum write, report no loss, and need no operator.
//!
//! Such a seed has a store with the default durability. Any number of its hosts lose their power or their datastores together.
//!
//! Other seeds keep the checks that their losses allow. If one has needed an operator, or has flushed a datastore without a
//! checkpoint, its replicas only have to agree in the end.

use std::collections::BTreeSet;

use super::{Injected, Run};
use crate::faults::Fault;
use crate::features::{Feature, Features};
use crate::host::Restored;

/// The features whose faults or settings the model excludes.
const OUTSIDE: &[Feature] = &[
    Feature::Eviction,
    Feature::NoVolume,
    Feature::Flushes,
    Feature::ClockJumps,
    Feature::Relaxed,
    Feature::NoCheckpoints,
];

impl Features {
    pub fn inside_model(self) -> Features {
        self.without(OUTSIDE)
    }
}

impl Fault {
    fn takes_disk(self) -> bool {
        matches!(
            self,
            Fault::DiskLost | Fault::Amnesia | Fault::StopWithoutFiles | Fault::Remove | Fault::RemoveRunning
        )
    }
}

impl Run {
    /// Returns the fault that a host gets for this one. Only a minority of a datacenter's racks lose disks in one episode.
    pub(super) fn fault_inside_model(&mut self, fault: Fault, at: usize) -> Fault {
        let place = &self.world.nodes[at].place;
        let mut racks: BTreeSet<(u32, usize)> = self.racks_without_disk.clone();
        racks.insert((place.datacenter, place.rack));
        let near = racks.iter().filter(|(datacenter, _)| *datacenter == place.datacenter).count();
        match fault {
            Fault::Restore(_) => Fault::Restore(Restored::Datastore),
            _ if !fault.takes_disk() => fault,
            _ if 2 * near >= self.losses.racks_of(place.datacenter) => Fault::PowerFailure,
            _ => {
                self.racks_without_disk = racks;
                fault
            }
        }
    }

    /// Returns true if the cluster promises no more than equal replicas.
    pub fn promises_only_agreement(&self) -> bool {
        let is_flush = |one: &Injected| matches!(one.fault, Fault::FlushKeys | Fault::FlushMarker);
        let is_unsaved = |one: &Injected| is_flush(one) && !self.world.nodes[one.node].takes_checkpoints;
        self.cache.is_none() && (self.has_resolved || self.injected.iter().any(is_unsaved))
    }

    /// Returns true if the next episode may take further disks, because each replacement has its checkpoint.
    pub(super) fn has_replaced_disks(&self) -> bool {
        self.racks_without_disk.is_empty()
            || self.world.members().into_iter().all(|at| self.world.nodes[at].has_checkpoint())
    }
}
