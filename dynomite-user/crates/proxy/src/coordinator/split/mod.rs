//! Requests whose keys have several owners: split into fragments, their replies merged.

mod element_scan;
pub(crate) mod flush;
pub(crate) mod fragments;
pub(crate) mod owner_scan;
pub(crate) mod slot_scan;
mod transactions;
pub(crate) mod turns;
