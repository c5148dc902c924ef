//! Requests whose keys have several owners: split into fragments, their replies merged.

pub mod flush;
pub mod fragments;
pub mod owner_scan;
pub mod slot_scan;
