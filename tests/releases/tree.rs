//! Lists and copies the directories of samples.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns all files below a directory, relative to it.
pub fn files(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root).unwrap_or_else(|error| panic!("{}: {error}", root.display())) {
        let name = PathBuf::from(entry.expect("an entry").file_name());
        if root.join(&name).is_dir() {
            found.extend(files(&root.join(&name)).into_iter().map(|file| name.join(file)));
        } else {
            found.push(name);
        }
    }
    found
}

pub fn copy(from: &Path, to: &Path) {
    copy_with_prefixes(from, to, &[""]);
}

/// Copies the files whose relative paths begin with one of the prefixes.
pub fn copy_with_prefixes(from: &Path, to: &Path, prefixes: &[&str]) {
    for file in files(from) {
        if prefixes.iter().any(|prefix| file.to_string_lossy().starts_with(prefix)) {
            write(&to.join(&file), &fs::read(from.join(&file)).expect("a file"));
        }
    }
}

/// Copies text files, and replaces these texts in their names and contents.
pub fn copy_replacing(from: &Path, to: &Path, replacements: &[(String, String)]) {
    let replace = |text: String| replacements.iter().fold(text, |text, (old, new)| text.replace(old, new));
    for file in files(from) {
        let text = replace(fs::read_to_string(from.join(&file)).expect("a text"));
        write(&to.join(replace(file.display().to_string())), text.as_bytes());
    }
}

fn write(path: &Path, bytes: &[u8]) {
    fs::create_dir_all(path.parent().expect("a file has a directory")).expect("a directory");
    fs::write(path, bytes).expect("written");
}
