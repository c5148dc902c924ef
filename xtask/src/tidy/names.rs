//! The rule that a type name means one thing in the daemon and its kernel programs. Fixtures of tests are local to their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Names with one meaning and several definitions, and the folders in which these may be.
const REPEATED: &[(&[&str], &[&str])] = &[
    // One for each protocol.
    (&["Decoder", "ReplyScanner", "Fragment", "Split"], &["dynomite-user/src/protocol"]),
    // The generic types, and their aliases for sockets.
    (&["Worker", "Io", "Client"], &["dynomite-user/src/connection", "dynomite-user/src/event_loop"]),
];

const PRODUCT: &[&str] = &["dynomite-common/src", "dynomite-ebpf/src", "dynomite-user/src"];
const TEST_FILES: &[&str] = &["tests", "tests.rs", "testing.rs", "simulation.rs", "model", "model.rs"];

/// The file that defines each name.
#[derive(Default)]
pub struct TypeNames(BTreeMap<String, PathBuf>);

impl TypeNames {
    pub fn check(&mut self, path: &Path, text: &str, problems: &mut Vec<String>) {
        let is_test = path.iter().any(|part| TEST_FILES.iter().any(|name| part == *name));
        if is_test || !is_in(path, PRODUCT) {
            return;
        }
        for name in text.lines().filter_map(defined_type) {
            let first = self.0.entry(name.to_owned()).or_insert_with(|| path.to_owned());
            let is_allowed = REPEATED
                .iter()
                .any(|(names, folders)| names.contains(&name) && is_in(path, folders) && is_in(first, folders));
            if first != path && !is_allowed {
                problems.push(format!(
                    "{}: `{name}` is also a type in {}: choose a more specific name",
                    path.display(),
                    first.display()
                ));
            }
        }
    }
}

fn is_in(path: &Path, folders: &[&str]) -> bool {
    folders.iter().any(|folder| path.starts_with(folder))
}

/// Returns the type that a line defines at the top level of its file.
fn defined_type(line: &str) -> Option<&str> {
    let line = match line.strip_prefix("pub(") {
        Some(rest) => rest.split_once(") ")?.1,
        None => line.strip_prefix("pub ").unwrap_or(line),
    };
    let rest = ["struct ", "enum ", "trait ", "type ", "union "].iter().find_map(|word| line.strip_prefix(word))?;
    rest.split(|letter: char| !letter.is_alphanumeric()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_type_of_the_same_name_is_reported() {
        let mut names = TypeNames::default();
        for (file, text, expected) in [
            ("protocol/a.rs", "pub struct Settings;\nenum Decoder {}", 0),
            ("protocol/b.rs", "struct Decoder<'a>;\n    type Settings = u8;", 0),
            ("ring/tests.rs", "struct Settings;", 0),
            ("ring/a.rs", "pub(in crate::ring) enum Settings {}\ntype Decoder = u8;", 2),
        ] {
            let mut problems = Vec::new();
            names.check(&Path::new("dynomite-user/src").join(file), text, &mut problems);
            assert_eq!(problems.len(), expected, "{problems:?}");
        }
    }
}
