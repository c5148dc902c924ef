//! The files of the replication log.
//!
//! The log's other stored data need no conversion, because their earlier forms are still written today:
//!
//! | data | the earlier form ends before | today that is the form of |
//! |---|---|---|
//! | a marker | the author (0.2.0) | the first marker of a log |
//! | a marker | the last stamp (0.3.0) | the marker of a replica that runs |
//! | a reduced key | the time of its creation | a key that another replica has listed |

/// The format of version 9 of the log.
const FORMAT: u8 = 5;

/// Returns the format by whose rules a file is read, from the number in its first line.
///
/// Each format has only appended kinds of records, and a missing record stands for an empty value. So a file of the
/// formats 2 to 4 is a valid file of format 5.
pub fn format_to_read(number: u8) -> u8 {
    number.max(FORMAT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_format_changes() {
        assert_eq!([2, 3, 4, 5, 6].map(format_to_read), [5, 5, 5, 5, 6]);
    }
}
