//! The error of adopting a client or opening a client shortcut.

use std::{fmt, io};

/// Why a client was not adopted.
#[derive(Debug)]
pub enum AdoptError {
    /// The maximum number of flows is reached, including slots that are not free again yet.
    Full,
    /// Few descriptors are left.
    Descriptors,
    /// The fast path is off.
    Off,
    /// The flow's datastore connection is not established yet.
    NotReady,
    /// Data of the client arrived at this moment. Nothing has changed; try again later.
    Busy,
    /// The connection to the datastore failed.
    Dial(io::Error),
    /// A system call failed. Nothing has changed.
    System(io::Error),
    /// Data arrived at the wrong moment. Reset the connection.
    Torn,
}

impl AdoptError {
    pub(super) fn map(error: aya::maps::MapError) -> AdoptError {
        AdoptError::System(io::Error::other(error))
    }
}

impl fmt::Display for AdoptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AdoptError::Full => write!(f, "no slot is free"),
            AdoptError::Descriptors => write!(f, "few descriptors are left"),
            AdoptError::Off => write!(f, "the fast path is off"),
            AdoptError::NotReady => write!(f, "no datastore connection yet"),
            AdoptError::Busy => write!(f, "bytes came at that moment"),
            AdoptError::Dial(error) => write!(f, "datastore: {error}"),
            AdoptError::System(error) => write!(f, "system: {error}"),
            AdoptError::Torn => write!(f, "bytes came between two looks"),
        }
    }
}
