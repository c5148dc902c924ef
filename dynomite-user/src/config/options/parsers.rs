//! Parsers and lists of names for single rows of the options table.

use std::path::{Path, PathBuf};

use dynomite_base::ValueError;
use dynomite_ring::{ConsistencyLevel, HashKind};

pub const HASHES: &[&str] = &{
    let mut names = [""; HashKind::NAMES.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = HashKind::NAMES[index].0;
        index += 1;
    }
    names
};

pub const LEVELS: &[&str] = &["dc_one", "dc_quorum", "dc_safe_quorum", "dc_each_safe_quorum"];

pub fn level(key: &str, text: &str) -> Result<ConsistencyLevel, ValueError> {
    text.parse().map_err(|_| {
        ValueError::Whole(format!(
            "directive \"{key}:\"must be one of 'DC_ONE' 'DC_QUORUM' 'DC_SAFE_QUORUM' 'DC_EACH_SAFE_QUORUM'"
        ))
    })
}

/// Keeps the list sorted, so that the nodes' files may have it in any order.
pub fn add_prefix(prefixes: &mut Vec<String>, prefix: &str) -> Result<(), ValueError> {
    if prefix.is_empty() || prefix.ends_with('*') {
        return Err(ValueError::of("takes the first characters of keys, without a wildcard"));
    }
    if prefixes.iter().any(|other| other.starts_with(prefix) || prefix.starts_with(other)) {
        return Err(ValueError::of("has a prefix that begins with another one"));
    }
    prefixes.push(prefix.to_owned());
    prefixes.sort();
    Ok(())
}

pub fn choose<T>(text: &str, parse: fn(&str) -> Option<T>, names: &[&str]) -> Result<T, ValueError> {
    parse(text).ok_or_else(|| ValueError::of(format!("must be one of '{}'", names.join("' '"))))
}

/// Linux' limit without the final zero.
const INTERFACE_BYTES_MAX: usize = 15;

/// It need not exist yet.
pub fn directory(path: &str) -> Result<PathBuf, ValueError> {
    match Path::new(path).is_file() {
        true => Err(ValueError::Of(format!("is a file, not a directory: {path}"))),
        false => Ok(path.into()),
    }
}

/// A repeated name counts once.
pub fn interface(known: &mut Vec<String>, name: &str) -> Result<(), ValueError> {
    if name.len() > INTERFACE_BYTES_MAX {
        return Err(ValueError::of(format!(
            "has '{name}': names of interfaces have at most {INTERFACE_BYTES_MAX} bytes"
        )));
    }
    if !known.iter().any(|known| known == name) {
        known.push(name.to_owned());
    }
    Ok(())
}

pub fn mbuf_size(bytes: u64) -> Result<usize, ValueError> {
    if bytes.is_multiple_of(16) {
        Ok(bytes as usize)
    } else {
        Err(ValueError::Whole("mbuf_size: mbuf size must be a multiple of 16".to_owned()))
    }
}
