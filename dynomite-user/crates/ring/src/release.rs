//! The version of a node's program and the features that it uses, as gossip carries them: `0.1.0+5`.

use std::fmt;

/// The names of the bits, from the lowest on. Bits of later versions are passed on.
pub const FEATURES: [&str; 4] = ["copies_keys", "read_repairs", "peer_tls", ADMITS_NEWCOMERS];
/// See `newcomers`. It does not depend on the configuration.
pub const ADMITS_NEWCOMERS: &str = "admits_newcomers";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    version: [u16; 3],
    features: u16,
}

impl Release {
    /// Returns that of this program. `uses`: for each of `FEATURES` but the last, which is always on.
    pub fn own(uses: [bool; FEATURES.len() - 1]) -> Release {
        let version =
            [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"), env!("CARGO_PKG_VERSION_PATCH")];
        Release {
            version: version.map(|number| number.parse().unwrap_or(0)),
            features: uses.iter().rev().fold(1, |bits, is_used| bits << 1 | u16::from(*is_used)),
        }
    }

    pub fn parse(text: &str) -> Option<Release> {
        let (version, features) = text.split_once('+')?;
        let mut numbers = version.splitn(3, '.').map(|number| number.parse().ok());
        Some(Release {
            version: [numbers.next()??, numbers.next()??, numbers.next()??],
            features: features.parse().ok()?,
        })
    }

    pub fn version(self) -> String {
        let [major, minor, patch] = self.version;
        format!("{major}.{minor}.{patch}")
    }

    pub fn features(self) -> impl Iterator<Item = &'static str> {
        FEATURES.into_iter().enumerate().filter(move |(bit, _)| self.features >> bit & 1 == 1).map(|(_, name)| name)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.version(), self.features)
    }
}
