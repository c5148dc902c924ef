//! The file of a node's members.

/// Returns true if this is a whole file of version 1. That version has no checksum, but the end of its last line shows
/// whether it is cut. An empty file may be cut, too.
pub fn is_of_version_1(text: &str) -> bool {
    !text.starts_with('#') && text.ends_with('\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_file_and_one_with_a_checksum_are_not_of_version_1() {
        let texts = ["a:1:r:d:7\n", "a:1:r:d:7", "", "# 00000000\na:1:r:d:7\n"];
        assert_eq!(texts.map(is_of_version_1), [true, false, false, false]);
    }
}
