//! The rules for choosing and entering the log that the simulation can leave out, one at a time. Its checks must notice each absence.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The log begins only when no plain write is in progress.
    Quiet,
    /// The replicas are compared after the change to the log.
    Comparison,
    /// The writes that a provisional log has not delivered at its end become hints.
    Remainder,
    /// A log that all members have had never ends.
    ClustersLog,
    /// The first log leaves further databases alone if they have keys.
    ForeignDatabases,
}

#[cfg(feature = "testing")]
thread_local! {
    /// The rule that the nodes of this thread leave out.
    pub static WITHOUT: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

impl Rule {
    pub fn holds(self) -> bool {
        #[cfg(feature = "testing")]
        return WITHOUT.get() != Some(self);
        #[cfg(not(feature = "testing"))]
        true
    }
}
