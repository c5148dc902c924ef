//! Counters of the daemon about flows. The kernel programs count by `Reason`.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counts {
    ($($name:ident $count:ident $help:literal;)*) => {
        /// Counters since the start.
        #[derive(Debug, Default)]
        pub struct KernelCounts {
            $($name: AtomicU64,)*
        }

        impl KernelCounts {
            $(pub fn $count(&self) { self.$name.fetch_add(1, Ordering::Relaxed); })*

            pub fn forget(&self) {
                $(self.$name.store(0, Ordering::Relaxed);)*
            }

            /// Returns (name, value, help) in the order of the table.
            pub fn all(&self) -> Vec<(&'static str, u64, &'static str)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed), $help),)*]
            }
        }
    };
}

counts! {
    flows_adopted adopted "clients that were taken into the kernel";
    flows_released released "clients that left it again, alive or closed";
    flows_refused refused "clients that could not be taken in";
    flows_given_up given_up "flows whose datastore connection was lost or did not answer in time";
    flows_broken broken "connections reset because a segment overlapped another";
    flows_torn torn "connections reset because bytes came in the wrong moment of an adoption or release";
    flows_spoiled spoiled "connections reset because a reply stopped in the middle, or was not the one asked for";
    relays relayed "replies that the daemon wrote on because they were long or not understood";
    client_shortcuts_full client_shortcut_full "local clients that left the shortcut for a while because their socket took no more replies";
    crowds crowded "times that the daemon took over from the kernel because many clients waited at the same time";
    watchdog_trips tripped "flows that did not move for too long";
}

/// Why a client's connection must be reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// A segment started before the end of the previous one.
    Overlap,
    /// Bytes arrived at the wrong moment during an adoption or a release.
    Torn,
    /// A reply sent by the kernel was wrong or never arrived.
    Spoiled,
}

impl fmt::Display for Reset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reset::Overlap => "a segment of its requests overlapped the one before",
            Reset::Torn => "bytes arrived in the moment in which the kernel took it in or released it",
            Reset::Spoiled => "a reply stopped in the middle, or was not the one asked for",
        })
    }
}

impl KernelCounts {
    pub fn reset(&self, why: Reset) {
        match why {
            Reset::Overlap => self.broken(),
            Reset::Torn => self.torn(),
            Reset::Spoiled => self.spoiled(),
        }
    }
}
