//! The text files in `state_directory`.
//!
//! A file of version 1 lacks the last line `# version 2`, and that of the members also lacks the first line with the
//! checksum. The conversion happens in memory, and the node's next save replaces the file. So the conversion needs no
//! writable disk, and cannot overwrite what the old process saves during a restart.

const LAST_LINE: &str = "# version 2\n";

/// Converts a whole file of version 1 to version 2. Any other file stays as it is, so a damaged one remains damaged.
pub fn migrate(file_name: &str, all: String) -> String {
    let text = match all.split_once('\n') {
        _ if all.ends_with(LAST_LINE) => return all,
        Some((first, text)) if first == checksum(text) => text,
        // Without a checksum, only the end of the last line shows that the file is whole. An empty file may be cut, too.
        _ if file_name.starts_with("members-") && !all.starts_with('#') && all.ends_with('\n') => &all,
        _ => return all,
    };
    let text = format!("{text}{LAST_LINE}");
    format!("{}\n{text}", checksum(&text))
}

fn checksum(text: &str) -> String {
    format!("# {:08x}", crc32fast::hash(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a:1:r:d:7\n";

    fn checked(text: &str) -> String {
        format!("{}\n{text}", checksum(text))
    }

    #[test]
    fn a_whole_file_gets_version_2_once() {
        let current = checked("a:1:r:d:7\n# version 2\n");
        for (name, all) in [("members-d-r-7", TEXT), ("ring-d-r-7", &checked(TEXT)), ("ring-d-r-7", &current)] {
            assert_eq!(migrate(name, all.to_owned()), current, "{name} {all}");
        }
    }

    #[test]
    fn a_damaged_file_gets_no_new_checksum() {
        for (name, all) in [
            ("members-d-r-7", "a:1:r:d:7"),
            ("members-d-r-7", ""),
            ("members-d-r-7", "# 00000000\na:1:r:d:7\n"),
            ("members-d-r-7", "a:1:r:d:7\n# version 2\n"),
            ("ring-d-r-7", TEXT),
        ] {
            assert_eq!(migrate(name, all.to_owned()), all, "{name}");
        }
    }
}
