//! The description of a backup, and the checksums of its files.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use dynomite_base::{hex, text_file};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub const FORMAT: u32 = 1;
const MANIFEST: &str = "manifest.json";
/// It has the format of `sha256sum`, and is written last.
const SUMS: &str = "SHA256SUMS";
const TEXT_BYTES_MAX: usize = 512 << 20;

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
}

/// A backup whose files are verified.
pub struct Backup {
    pub manifest: Manifest,
    /// The code of its function libraries.
    pub libraries: Vec<Vec<u8>>,
}

/// Returns the checksum and the file in a line of `sha256sum`, also with its options `--binary` and `--tag`.
fn sum_in(line: &str) -> Option<(String, &str)> {
    let (sum, file) = match line.strip_prefix("SHA256 (") {
        Some(tagged) => tagged.rsplit_once(") = ").map(|(file, sum)| (sum, file))?,
        None => line.split_once(' ').map(|(sum, file)| (sum, file.strip_prefix([' ', '*']).unwrap_or(file)))?,
    };
    Some((sum.trim().to_ascii_lowercase(), file.strip_prefix("./").unwrap_or(file)))
}

impl Backup {
    pub fn load(directory: &Path) -> anyhow::Result<Backup> {
        let sums = text_file::read(&directory.join(SUMS), TEXT_BYTES_MAX)
            .map_err(|why| anyhow!("it is not a complete backup: {SUMS} {why}"))?;
        let sum_of = |name: &str| {
            let line = sums.lines().filter_map(sum_in).find(|(_, file)| *file == name && !name.contains('/'));
            line.map(|(sum, _)| sum).with_context(|| format!("{SUMS} lacks {name}"))
        };
        let damaged = |name: &str| anyhow!("{name} is damaged: its checksum differs from that in {SUMS}");
        // A transfer or an editor may have changed the line ends or the encoding.
        let read_text = |name: &str| {
            let wanted = sum_of(name)?;
            let bytes =
                text_file::read_bytes(&directory.join(name), TEXT_BYTES_MAX).map_err(|why| anyhow!("{name} {why}"))?;
            let plain = text_file::decode(&bytes).map(String::into_bytes);
            let is_original = |form: &Vec<u8>| hex(&Sha256::digest(form)) == wanted;
            [bytes].into_iter().chain(plain).find(is_original).ok_or_else(|| damaged(name))
        };
        let text = text_file::decode(&read_text(MANIFEST)?).map_err(|why| anyhow!("{MANIFEST} {why}"))?;
        let mut document: serde_json::Value = serde_json::from_str(&text).context(MANIFEST)?;
        let format = &document["format"];
        ensure!(*format == FORMAT, "it has format {format}, and this program knows format {FORMAT}");
        dynomite_stored::manifest::migrate(&mut document);
        let manifest: Manifest = serde_json::from_value(document).context(MANIFEST)?;
        for Range { file, .. } in &manifest.ranges {
            let wanted = sum_of(file)?;
            let found = checksum(&directory.join(file)).with_context(|| format!("{file} cannot be read"))?;
            ensure!(found == wanted, damaged(file));
        }
        let libraries = manifest.libraries.iter().map(|name| read_text(name)).collect::<anyhow::Result<_>>()?;
        Ok(Backup { manifest, libraries })
    }
}
