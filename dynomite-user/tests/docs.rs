//! Checks what documents quote: error replies, lines of the log, and the version.

use std::fs;
use std::path::{Path, PathBuf};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Appends every source file below `directory`, with continued string literals joined.
fn sources(directory: &Path, all: &mut String) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, all);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source");
            let lines: Vec<&str> = text.split("\\\n").collect();
            all.push_str(lines[0]);
            lines[1..].iter().for_each(|line| all.push_str(line.trim_start()));
        }
    }
}

/// Returns the texts in backticks in the first column of the table below `title`.
fn quoted(document: &str, title: &str) -> Vec<String> {
    let section = document.split(title).nth(2).or(document.split(title).nth(1)).expect(title);
    let section = section.split("\n## ").next().unwrap_or_default();
    let cells = section.lines().filter_map(|line| line.strip_prefix("| `")?.split(" |").next());
    cells.flat_map(|cell| cell.split('`').step_by(2).map(str::to_owned).collect::<Vec<_>>()).collect()
}

#[test]
fn errors_and_log_lines_are_as_the_documents_quote_them() {
    let mut code = String::new();
    for directory in ["dynomite-user/src", "dynomite-user/crates"] {
        sources(&repository().join(directory), &mut code);
    }
    let document = fs::read_to_string(repository().join("docs/troubleshooting.md")).expect("the page");
    let lines = ["\n## Error replies\n", "\n## Log lines\n"].map(|title| quoted(&document, title));
    assert!(lines.iter().all(|lines| lines.len() >= 10), "{lines:?}");
    for line in lines.concat() {
        for part in line.split(['…', ':']).map(|part| part.trim_matches([' ', '"'])).filter(|part| part.len() > 2) {
            assert!(code.contains(part), "no source says '{part}', of the line '{line}'");
        }
    }
}

#[test]
fn packages_and_images_have_this_version() {
    let version = env!("CARGO_PKG_VERSION");
    for (file, start) in [
        ("docs/install.md", "dynomite_"),
        ("docs/install.md", "tar xf dynomite-"),
        ("docs/install.md", "cd dynomite-"),
        ("docs/install.md", "dynomite:"),
        ("conf/kubernetes.yaml", "image: dynomite:"),
        ("docs/kubernetes.md", "/dynomite:"),
        ("packaging/helm/dynomite/Chart.yaml", "\nversion: "),
        ("packaging/helm/dynomite/Chart.yaml", "appVersion: "),
        ("packaging/container/compose.yaml", "image: dynomite:"),
        ("packaging/container/Containerfile", "-t dynomite:"),
    ] {
        let text = fs::read_to_string(repository().join(file)).expect(file);
        // Not the names of files.
        let all = text.split(start).skip(1).filter(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit()));
        let (right, wrong): (Vec<&str>, Vec<&str>) = all.partition(|rest| rest.starts_with(version));
        assert!(!right.is_empty() && wrong.is_empty(), "{file}: {start}{version} is expected everywhere: {wrong:?}");
    }
}
