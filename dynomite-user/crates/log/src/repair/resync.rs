//! The findings after which any key of a datastore may be wrong.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResyncCause {
    StreamReused,
    ForeignMarker,
    LostMarker,
    ClockWasAhead,
    Ordered,
    DamagedFile,
    DataLost,
    UnloggedWrites,
    LostTail,
    UnfinishedRebuild,
    OldSnapshot,
    BrokenBatch,
    UnloggedFlush,
    RefusedFlush,
    RolledBackFlush,
    Gap,
    Overflow,
    OutsideFlush,
    NoReload,
}

impl ResyncCause {
    /// Returns true if the checkpoint and the log still make the right datastore, and the present one has nothing more to keep.
    pub fn spares_log(self) -> bool {
        use ResyncCause::{BrokenBatch, DataLost, LostMarker, LostTail, OldSnapshot, OutsideFlush};
        use ResyncCause::{RolledBackFlush, UnfinishedRebuild, UnloggedFlush};
        matches!(self, DataLost | OldSnapshot | LostMarker | OutsideFlush | UnfinishedRebuild)
            || matches!(self, LostTail | BrokenBatch | UnloggedFlush | RolledBackFlush)
    }

    /// Returns the reason for the log line about a replica.
    pub fn text(self) -> &'static str {
        match self {
            ResyncCause::StreamReused => "another process has used its stream",
            ResyncCause::ForeignMarker => "another process has written the position in its datastore",
            ResyncCause::LostMarker => "its datastore was flushed",
            ResyncCause::ClockWasAhead => "its clock was ahead, so its datastore has expired keys too early",
            ResyncCause::Ordered => "an operator has asked for that",
            ResyncCause::DamagedFile => "a file of its log is damaged",
            ResyncCause::DataLost => "its datastore has lost data",
            ResyncCause::UnloggedWrites => "its datastore has writes that the log has lost",
            ResyncCause::LostTail => "its datastore has writes that the log has lost in a power failure",
            ResyncCause::UnfinishedRebuild => "its datastore is from the middle of a rebuild",
            ResyncCause::OldSnapshot => "its datastore has lost more writes than the log holds",
            ResyncCause::BrokenBatch => "its datastore was full, and has stopped in the middle of a batch",
            ResyncCause::UnloggedFlush => "a flush of its datastore was not logged",
            ResyncCause::RefusedFlush => "its datastore refuses a flush",
            ResyncCause::RolledBackFlush => "a flush of its datastore was not confirmed",
            ResyncCause::Gap => "the other replicas no longer have the entries that it lacks",
            ResyncCause::Overflow => "its datastore has missed more than the log holds",
            ResyncCause::OutsideFlush => "another client has flushed its datastore",
            ResyncCause::NoReload => "its datastore cannot get the node's checkpoint",
        }
    }
}
