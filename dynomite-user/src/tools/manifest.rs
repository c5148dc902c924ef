//! The description of a backup, and the checksums of its files.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, ensure};
use dynomite_base::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest.json";
/// It has the format of `sha256sum`, and is written last.
const SUMS: &str = "SHA256SUMS";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub created: String,
    pub cluster_name: Option<String>,
    pub datacenter: String,
    pub rack: String,
    /// The first database of the RDB files that the cluster has served.
    pub database: u32,
    /// The number of served databases.
    #[serde(default = "one")]
    pub databases: u8,
    pub hash: String,
    pub hash_tag: Option<[u8; 2]>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hash_prefixes: Vec<String>,
    pub ranges: Vec<Range>,
    /// The files with the code of the function libraries.
    pub libraries: Vec<String>,
}

/// The RDB file of one node. It may also have keys that the node no longer owned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub file: String,
    pub node: String,
    pub tokens: Vec<u32>,
    /// `redis` or `valkey`, and its version.
    pub datastore: String,
}

fn one() -> u8 {
    1
}

fn checksum(path: &Path) -> io::Result<String> {
    let (mut file, mut sum, mut buffer) = (File::open(path)?, Sha256::new(), vec![0; 1 << 20]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex(&sum.finalize())),
            count => sum.update(&buffer[..count]),
        }
    }
}

impl Manifest {
    fn files(&self) -> impl Iterator<Item = &str> {
        self.ranges.iter().map(|range| range.file.as_str()).chain(self.libraries.iter().map(String::as_str))
    }

    /// Completes a backup whose other files are written.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        fs::write(directory.join(MANIFEST), serde_json::to_string_pretty(self)? + "\n")?;
        let mut sums = String::new();
        for name in self.files().chain([MANIFEST]) {
            File::open(directory.join(name))?.sync_all()?;
            let _ = writeln!(sums, "{}  {name}", checksum(&directory.join(name))?);
        }
        fs::write(directory.join(SUMS), sums)?;
        File::open(directory.join(SUMS))?.sync_all()?;
        File::open(directory)?.sync_all()
    }

    /// Reads a manifest, and verifies every file that it names.
    pub fn load(directory: &Path) -> anyhow::Result<Manifest> {
        let sums = dynomite_base::text_file::read(&directory.join(SUMS), 16 << 20)
            .map_err(|why| anyhow::anyhow!("it is not a complete backup: {SUMS} {why}"))?;
        let verify = |name: &str| {
            let wanted = sums.lines().filter_map(|line| line.split_once("  ")).find(|(_, file)| *file == name);
            let (wanted, _) = wanted.filter(|_| !name.contains('/')).with_context(|| format!("{SUMS} lacks {name}"))?;
            let found = checksum(&directory.join(name)).with_context(|| format!("{name} cannot be read"))?;
            ensure!(found == wanted, "{name} is damaged: its checksum differs from that in {SUMS}");
            Ok(())
        };
        verify(MANIFEST)?;
        let document: serde_json::Value = serde_json::from_slice(&fs::read(directory.join(MANIFEST))?)?;
        let format = &document["format"];
        ensure!(*format == FORMAT, "it has format {format}, and this program knows format {FORMAT}");
        let manifest: Manifest = serde_json::from_value(document).context(MANIFEST)?;
        manifest.files().try_for_each(verify)?;
        Ok(manifest)
    }
}
