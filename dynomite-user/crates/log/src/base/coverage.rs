//! Tells the simulation which rare branches a seed has reached. Without the feature `testing` this compiles to nothing.

/// A situation in which the log once had a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Branch {
    /// The datastore has evicted a key whose image is due, and a decision needs that key.
    EvictedBeforeImage,
    /// The source of a rebuild is flushed between two steps of its scan.
    ScanAfterFlush,
    /// An update precedes a change to a deadline that is earlier than the update's stamp.
    UpdateAheadOfDeadline,
    /// A late extension arrives after a replica has replied that it lacks the key.
    ExtensionAfterReply,
    /// A batch makes a key dirty, and has no command.
    BatchWithoutCommand,
    /// A complete replica finds a gap in its log.
    GapWhileWhole,
    /// A decision is abandoned while no other replica has a copy of its keys.
    VoidWithoutCopy,
    /// A value stays that may contain a void write.
    VoidKept,
    /// A process says goodbye while a call to its predecessor has no reply.
    GoodbyeOfSuccessor,
    /// A process says goodbye while its replies may take another way than the direct link.
    ReplyBeforeGoodbye,
    /// The disk fails while a reply waits for the datastore.
    RetractedReply,
    /// A blocking command loses its link while a relay works.
    WaitBesideRelay,
    /// Only a deadline that may have ended with the last element makes a key differ.
    InheritedDeadline,
    /// A replica asks the others again while one source is silent.
    SilentSource,
    /// A candidate in a unanimous election does not know every holder.
    UnknownHolder,
    /// A whole replica asks for its stale keys although an earlier one is being rebuilt from another datacenter.
    RebuildingForerunner,
    /// A key that waits for skipped writes gets an earlier effect, which cannot be merged with them.
    LateEffectAfterSkip,
    /// A late entry is concurrent with writes of which only the files know.
    RecalledStamps,
    /// A flush of memcached is concurrent with writes of which the log knows nothing any more.
    LateFlushOfCache,
    /// The only marker is gone, and the files of a former leader have an uncommitted decision of its own.
    OwnProposalWithoutMarker,
    /// An image is concurrent with entries of which the log knows nothing.
    ImageMeetsUnknown,
    /// The reply to a request for keys has waited for a decision, which is rolled back.
    VoidInImage,
    /// The log of a candidate has a decision of a term in which no replica remembers a vote.
    TermBeyondVotes,
    /// A flush has taken only the marker of a connected datastore.
    FlushedMarker,
    /// A key's next life begins while this datastore's slower clock has not ended the previous one.
    OutlivedLife,
    /// A key that lacks skipped decisions gets a copy that lacks writes, too.
    StaleAfterCopy,
}

/// The rare events at the writers of one thread.
#[cfg(feature = "testing")]
#[derive(Default)]
pub struct Coverage {
    pub branches: std::collections::BTreeSet<Branch>,
    /// The keys that are reported as lost in a conflict. A log line names only the first ones.
    pub overruled: std::collections::BTreeSet<Vec<u8>>,
    /// A rebuild has discarded entries that only its datastore had.
    pub has_discarded_entries: bool,
    /// A shard has gone on from an empty or partly filled datastore that may evict all keys, which is not reported as a loss.
    pub has_emptied_cache: bool,
}

#[cfg(feature = "testing")]
thread_local! {
    pub static COVERAGE: std::cell::RefCell<Coverage> = std::cell::RefCell::default();
}

impl Branch {
    #[inline]
    pub(crate) fn record_if(self, is_reached: impl FnOnce() -> bool) {
        #[cfg(feature = "testing")]
        if is_reached() {
            COVERAGE.with_borrow_mut(|coverage| coverage.branches.insert(self));
        }
        #[cfg(not(feature = "testing"))]
        let _ = (self, is_reached);
    }
}
