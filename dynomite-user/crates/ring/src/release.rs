//! The version of a node's program and the features that it uses, as gossip carries them: `0.1.0+5`.

use std::fmt;

/// The numbers and names of the bits. Other bits are passed on. Bit 1 is reserved, because peers may set it.
pub const FEATURES: [(u8, &str); 3] = [(0, "copies_keys"), (2, "peer_tls"), (3, ADMITS_NEWCOMERS)];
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
        let bits = FEATURES.into_iter().zip(uses.into_iter().chain([true]));
        Release {
            version: version.map(|number| number.parse().unwrap_or(0)),
            features: bits.map(|((bit, _), is_used)| u16::from(is_used) << bit).sum(),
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
        FEATURES.into_iter().filter(move |(bit, _)| self.features >> bit & 1 == 1).map(|(_, name)| name)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.version(), self.features)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_feature_keeps_its_bit() {
        let bits = [[false, false], [true, false], [false, true]].map(|uses| Release::own(uses).features);
        assert_eq!(bits, [8, 9, 12]);
        let all = Release::parse("1.2.3+15").expect("valid");
        assert_eq!(Vec::from_iter(all.features()), ["copies_keys", "peer_tls", ADMITS_NEWCOMERS]);
        assert_eq!(all.to_string(), "1.2.3+15");
    }
}
