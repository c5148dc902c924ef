//! Lists the components of the daemon: a CycloneDX document for scanners, and the licences of all libraries for readers.
//! Owns: which dependencies count (those that are linked in, not those of tests and builds).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::shell;

struct Component {
    name: String,
    version: String,
    licence: String,
    /// SHA-256 of the archive in the registry.
    checksum: Option<String>,
    /// Texts of its licence files.
    texts: Vec<String>,
}

pub fn write(place: &Path) -> Result<()> {
    let components = components()?;
    fs::write(place.join("sbom.cdx.json"), format!("{:#}\n", sbom(&components)))?;
    Ok(fs::write(place.join("third-party.txt"), licences(&components))?)
}

fn components() -> Result<Vec<Component>> {
    let output = shell::cargo().args(["metadata", "--format-version", "1", "--locked"]).output()?;
    if !output.status.success() {
        bail!("cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    }
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let nodes: BTreeMap<String, Value> =
        list(&metadata["resolve"]["nodes"]).into_iter().map(|node| (text(&node["id"]), node)).collect();
    let packages = list(&metadata["packages"]);
    let daemon = packages.iter().find(|package| package["name"] == "dynomite-user").context("the daemon's package")?;
    let (mut linked, mut next) = (BTreeSet::new(), vec![text(&daemon["id"])]);
    while let Some(id) = next.pop() {
        if !linked.insert(id.clone()) {
            continue;
        }
        for dependency in nodes.get(&id).map_or_default(|node| list(&node["deps"])) {
            // Kind `null`: neither of tests nor of build scripts.
            if list(&dependency["dep_kinds"]).iter().any(|kind| kind["kind"].is_null()) {
                next.push(text(&dependency["pkg"]));
            }
        }
    }
    let checksums = checksums()?;
    let mut components = Vec::new();
    for package in packages.iter().filter(|package| linked.contains(&text(&package["id"]))) {
        let (name, version) = (text(&package["name"]), text(&package["version"]));
        // Without a source it is of this repository.
        if package["source"].is_null() {
            continue;
        }
        let manifest = text(&package["manifest_path"]);
        let directory = Path::new(&manifest).parent().context("a directory")?;
        let checksum = checksums.get(&(name.clone(), version.clone())).cloned();
        let licence = text(&package["license"]);
        components.push(Component { name, version, licence, checksum, texts: texts(directory)? });
    }
    Ok(components)
}

fn checksums() -> Result<BTreeMap<(String, String), String>> {
    let lock = fs::read_to_string(shell::root().join("Cargo.lock"))?;
    let value = |part: &str, key: &str| {
        let line = part.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""));
        line.map(|line| line.trim_end_matches('"').to_owned())
    };
    let parts = lock.split("[[package]]");
    Ok(parts
        .filter_map(|part| Some(((value(part, "name")?, value(part, "version")?), value(part, "checksum")?)))
        .collect())
}

fn texts(directory: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        if path.is_file() && ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|start| name.starts_with(start)) {
            texts.push(String::from_utf8_lossy(&fs::read(path)?).trim().to_owned());
        }
    }
    texts.sort_unstable();
    Ok(texts)
}

fn sbom(components: &[Component]) -> Value {
    let of = |Component { name, version, licence, checksum, .. }: &Component| {
        let purl = format!("pkg:cargo/{name}@{version}");
        let hashes: Vec<Value> =
            checksum.iter().map(|content| json!({ "alg": "SHA-256", "content": content })).collect();
        // Older crates separate alternatives by a slash.
        let licences = [json!({ "expression": licence.replace('/', " OR ") })];
        json!({
            "type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl,
            "licenses": if licence.is_empty() { &[][..] } else { &licences[..] }, "hashes": hashes,
        })
    };
    let version = env!("CARGO_PKG_VERSION");
    json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": {
            "type": "application", "bom-ref": "dynomite", "name": "dynomite", "version": version,
            "licenses": [{ "license": { "id": "Apache-2.0" } }],
        } },
        "components": components.iter().map(of).collect::<Vec<_>>(),
    })
}

/// Many libraries have the same licence text: each text is shown once, with those that have it.
fn licences(components: &[Component]) -> String {
    let mut texts = BTreeMap::<&str, Vec<String>>::new();
    let mut out = "The program contains these libraries:\n\n".to_owned();
    for Component { name, version, licence, texts: own, .. } in components {
        out.push_str(&format!("{name} {version}: {licence}\n"));
        own.iter().for_each(|text| texts.entry(text).or_default().push(format!("{name} {version}")));
    }
    for (text, names) in texts {
        out.push_str(&format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), names.join(", ")));
    }
    out
}
