//! The seed provider that a configuration names, and the settings that providers need.

use std::path::PathBuf;
use std::time::Duration;

use crate::seeds::seed::Seed;

pub struct ProviderSettings {
    pub provider: SeedProvider,
    /// The list of `file_provider`.
    pub file: Option<PathBuf>,
    /// The time between two requests to a provider on the network.
    pub period: Duration,
    /// The stats port of nodes that DNS names by their address alone.
    pub stats_port: u16,
    /// This node, at the address that it advertises.
    pub own: Seed,
}

/// The source of seeds in addition to the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SeedProvider {
    #[default]
    Simple,
    Florida,
    Dns,
    File,
    /// An unknown name. Treated as `Simple`.
    Unknown,
}

impl SeedProvider {
    /// Compares only the beginning of the text.
    pub fn parse(text: &str) -> SeedProvider {
        match text {
            _ if text.starts_with("florida_provider") => SeedProvider::Florida,
            _ if text.starts_with("dns_provider") => SeedProvider::Dns,
            "file_provider" => SeedProvider::File,
            "simple_provider" => SeedProvider::Simple,
            _ => SeedProvider::Unknown,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            SeedProvider::Simple | SeedProvider::Unknown => "simple_provider",
            SeedProvider::Florida => "florida_provider",
            SeedProvider::Dns => "dns_provider",
            SeedProvider::File => "file_provider",
        }
    }
}
