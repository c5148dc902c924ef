//! The settings that an operator can change at run time. Workers read them relaxed, because the very next request need not
//! see a change.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use dynomite_ring::{ConsistencyLevel, Topology};

use crate::peer_switches::PeerSwitches;
use crate::settings::{Setting, SettingOrigin};
use crate::{Change, Changes, PeerVerb, Phase, ReplicationState};

pub(crate) const TIMEOUT_FACTOR_MAX: u8 = 10;
const UNSET: u8 = u8::MAX;

pub struct Switches {
    changes: Changes,
    read_consistency: AtomicU8,
    /// `UNSET` unless the configuration or an operator has chosen a level.
    write_consistency: AtomicU8,
    has_three_racks: AtomicBool,
    replication: Arc<ReplicationState>,
    timeout_factor: AtomicU8,
    leads: AtomicBool,
    peer_switches: Mutex<PeerSwitches>,
    settings: Mutex<Vec<Setting>>,
}

impl Switches {
    pub(crate) fn new(
        changes: Changes,
        replication: Arc<ReplicationState>,
        read: ConsistencyLevel,
        write: ConsistencyLevel,
    ) -> Switches {
        Switches {
            changes,
            read_consistency: AtomicU8::new(read as u8),
            write_consistency: AtomicU8::new(write as u8),
            has_three_racks: AtomicBool::new(false),
            replication,
            timeout_factor: AtomicU8::new(1),
            leads: AtomicBool::new(true),
            peer_switches: Mutex::default(),
            settings: Mutex::default(),
        }
    }

    /// The level for new connections.
    pub fn read_consistency(&self) -> ConsistencyLevel {
        level(&self.read_consistency).unwrap_or_default()
    }

    pub fn write_consistency(&self) -> ConsistencyLevel {
        self.chosen_write_consistency().unwrap_or_else(|| self.default_write_consistency())
    }

    pub fn chosen_write_consistency(&self) -> Option<ConsistencyLevel> {
        level(&self.write_consistency)
    }

    /// With the log and three racks, a quorum makes each write exact, and survives the loss of a rack. Writes wait while the
    /// mode changes, so the level is right from the first one that enters the log.
    #[inline]
    pub fn default_write_consistency(&self) -> ConsistencyLevel {
        match self.has_three_racks.load(Ordering::Relaxed) && self.replication.mode.phase() != Phase::Plain {
            true => ConsistencyLevel::DcQuorum,
            false => ConsistencyLevel::DcOne,
        }
    }

    /// Call it before the workers use this ring.
    pub fn follow_ring(&self, topology: &Topology) {
        let racks = topology.datacenters().first().map_or(0, |own| own.racks.len());
        self.has_three_racks.store(racks >= 3, Ordering::Relaxed);
    }

    pub fn set_read_consistency(&self, level: ConsistencyLevel) {
        self.read_consistency.store(level as u8, Ordering::Relaxed);
        self.changes.notify(&Change::Levels);
    }

    pub fn set_write_consistency(&self, level: ConsistencyLevel) {
        self.choose_write_consistency(Some(level));
    }

    pub fn choose_write_consistency(&self, level: Option<ConsistencyLevel>) {
        self.write_consistency.store(level.map_or(UNSET, |level| level as u8), Ordering::Relaxed);
        self.changes.notify(&Change::Levels);
    }

    /// Factor for all timeouts: 1 to 10.
    pub fn timeout_factor(&self) -> u8 {
        self.timeout_factor.load(Ordering::Relaxed)
    }

    pub fn set_timeout_factor(&self, factor: u64) {
        let factor = factor.clamp(1, u64::from(TIMEOUT_FACTOR_MAX)) as u8;
        self.timeout_factor.store(factor, Ordering::Relaxed);
        self.changes.notify(&Change::Levels);
    }

    /// Returns false if the node leads a shard of the log only while no other replica can.
    pub fn leads(&self) -> bool {
        self.leads.load(Ordering::Relaxed)
    }

    pub fn set_leads(&self, leads: bool) {
        self.leads.store(leads, Ordering::Relaxed);
    }

    pub fn command_peers(&self, verb: PeerVerb, name: Option<String>) {
        lock(&self.peer_switches).note(verb, name.as_deref());
        self.changes.notify(&Change::Peer { verb, name });
    }

    /// Returns the commands that disabled peers, as far as they are still in force. `None`: every peer.
    pub fn peer_switches(&self) -> Vec<(PeerVerb, Option<String>)> {
        lock(&self.peer_switches).in_force()
    }

    /// Returns every option with the value in use.
    pub fn settings(&self) -> Vec<Setting> {
        let mut settings = lock(&self.settings).clone();
        let switches = [
            ("read_consistency", self.read_consistency().name(), true),
            ("write_consistency", self.write_consistency().name(), self.chosen_write_consistency().is_some()),
        ];
        for (name, value, is_chosen) in switches {
            if let Some(setting) = settings.iter_mut().find(|setting| setting.name == name)
                && !setting.shown().eq_ignore_ascii_case(value)
            {
                setting.change(&value.to_ascii_lowercase());
                if !is_chosen {
                    setting.origin = SettingOrigin::Default;
                }
            }
        }
        settings
    }

    pub fn set_settings(&self, settings: Vec<Setting>) {
        *lock(&self.settings) = settings;
    }
}

fn level(cell: &AtomicU8) -> Option<ConsistencyLevel> {
    let number = cell.load(Ordering::Relaxed);
    ConsistencyLevel::ALL.into_iter().find(|level| *level as u8 == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn switches() -> Switches {
        crate::Control::new(ConsistencyLevel::DcOne, ConsistencyLevel::DcQuorum, dynomite_ring::NodeState::Normal)
            .switches
    }

    #[test]
    fn the_timeout_factor_stays_between_one_and_ten() {
        let switches = switches();
        for (asked, got) in [(0, 1), (1, 1), (7, 7), (200, 10), (u64::MAX, 10)] {
            switches.set_timeout_factor(asked);
            assert_eq!(switches.timeout_factor(), got, "{asked}");
        }
    }
}
