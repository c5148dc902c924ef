//! The datastore of a node whose join by REPLICAOF was interrupted. That datastore has no key that marks the join, but it
//! still follows its source.

/// The request that lets such a datastore take writes again.
pub const STOP_FOLLOWING: [&str; 3] = ["REPLICAOF", "NO", "ONE"];

/// Returns true if this reply to `INFO replication` is that of such a datastore.
pub fn is_interrupted(info: &str) -> bool {
    info.lines().any(|line| line == "role:slave")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_datastore_that_follows_another_one_was_interrupted() {
        let replies = ["# Replication\r\nrole:slave\r\n", "# Replication\r\nrole:master\r\nconnected_slaves:1\r\n", ""];
        assert_eq!(replies.map(is_interrupted), [true, false, false]);
    }
}
