//! Errors about the state of a datastore, not about the request: it loads its data, is busy with a script, is read-only, is full.
//! Owns: the words by which they are known. Such a datastore has not executed the request; another replica may.

/// Why a datastore did not execute a request that it could have executed at another time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    Loading,
    /// A script runs and blocks everything else.
    Busy,
    /// A replica of a primary that is away, which must not answer with old data.
    PrimaryDown,
    ReadOnly,
    OutOfMemory,
    /// It cannot write its data to its disk, and takes no writes until it can.
    DiskFailed,
    /// Too few of its own replicas are connected.
    TooFewReplicas,
    /// It wants a password that this node was not given, or this node's user may not send the command.
    NotAuthenticated,
    ClusterDown,
}

/// The first word of a RESP error.
const CODES: [(&[u8], Refusal); 10] = [
    (b"LOADING", Refusal::Loading),
    (b"BUSY", Refusal::Busy),
    (b"MASTERDOWN", Refusal::PrimaryDown),
    (b"READONLY", Refusal::ReadOnly),
    (b"OOM", Refusal::OutOfMemory),
    (b"MISCONF", Refusal::DiskFailed),
    (b"NOREPLICAS", Refusal::TooFewReplicas),
    (b"NOAUTH", Refusal::NotAuthenticated),
    (b"NOPERM", Refusal::NotAuthenticated),
    (b"CLUSTERDOWN", Refusal::ClusterDown),
];

impl Refusal {
    /// Returns the reason in an error frame of either protocol. `None`: the error is an answer to the request.
    pub fn of(error: &[u8]) -> Option<Refusal> {
        if let Some(text) = error.strip_prefix(b"-") {
            // The whole word: BUSYGROUP and BUSYKEY are answers.
            let end = text.iter().position(|byte| !byte.is_ascii_uppercase()).unwrap_or(text.len());
            return CODES.iter().find(|(code, _)| *code == &text[..end]).map(|(_, refusal)| *refusal);
        }
        error.starts_with(b"SERVER_ERROR out of memory").then_some(Refusal::OutOfMemory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_a_datastore_are_distinguished_from_answers() {
        let check =
            |error: &str, refusal: Option<Refusal>| assert_eq!(Refusal::of(error.as_bytes()), refusal, "{error}");
        check("-LOADING Redis is loading the dataset in memory\r\n", Some(Refusal::Loading));
        check("-BUSY Redis is busy running a script. You can only call SCRIPT KILL.\r\n", Some(Refusal::Busy));
        check("-MASTERDOWN Link with MASTER is down\r\n", Some(Refusal::PrimaryDown));
        check("-READONLY You can't write against a read only replica.\r\n", Some(Refusal::ReadOnly));
        check("-OOM command not allowed when used memory > 'maxmemory'.\r\n", Some(Refusal::OutOfMemory));
        check("-NOPERM User default has no permissions to run the 'set' command\r\n", Some(Refusal::NotAuthenticated));
        check("-OOM\r\n", Some(Refusal::OutOfMemory));
        check("SERVER_ERROR out of memory storing object\r\n", Some(Refusal::OutOfMemory));
        for answer in [
            "-BUSYGROUP Consumer Group name already exists\r\n",
            "-BUSYKEY Target key name already exists.\r\n",
            "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
            "-ERR LOADING\r\n",
            "SERVER_ERROR object too large for cache\r\n",
            "ERROR\r\n",
            "-",
            "",
        ] {
            check(answer, None);
        }
    }
}
