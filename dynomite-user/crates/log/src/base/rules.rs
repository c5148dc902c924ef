//! The rules of the design that the simulation can leave out, one at a time. Its checks must notice each absence.
//! Owns: the assertion of invariants, which hold only while no rule is left out.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A replay starts at the position that the datastore holds.
    Marker,
    /// An entry waits for everything that its origin had applied.
    Causal,
    /// A stamp is greater than all stamps that its origin has seen.
    Clock,
    /// A replica whose clock disagrees with the majority takes their time for its stamps, and leaves the calls to them.
    WrongClock,
    /// Stamps that are far ahead return to the time.
    Era,
    /// A late effect is skipped if a later one overwrites it.
    Skip,
    /// After a late overwrite the later effects are executed again.
    Redo,
    /// A late effect that does not commute makes its key dirty.
    Doubt,
    /// A deletion is logged although its replica has evicted the key.
    Deletion,
    /// A replica compares what it finds under a key with what the origin found.
    Probe,
    /// The effects that an image does not contain are merged into it.
    ImageReplay,
    /// Such an effect inserts its entry of a stream, even if no other effect is concurrent with it.
    ImageInsertion,
    /// The updates of an element that its image does not contain are repeated behind it.
    ElementReplay,
    /// Of two images the later one counts.
    ImageOrder,
    /// A key that is computed from sources which may differ from the origin's gets the origin's value.
    Sources,
    /// A late flush spares a key that a later effect has computed.
    Spare,
    /// A derived effect waits for a copy of its key, if an earlier one has overtaken a copy.
    Overtaken,
    /// A rebuild copies the keys of the open decisions that its datastore has executed.
    RebuiltDecision,
    /// The keys of a batch whose reply was lost need a copy.
    LostReply,
    /// An entry stays until all replicas have it.
    Stability,
    /// A replica that may have lost the tail of its log becomes a new origin.
    Incarnation,
    /// A decision counts when a majority has confirmed it.
    Majority,
    /// A vote leaves, and a replica counts toward a commit, only for what its disk has.
    Sync,
    /// A follower commits by itself only what the leader's disk has, too.
    LeaderSync,
    /// An entry stays until the disks of all replicas have it.
    SyncedFloor,
    /// After a power failure, a datastore that is ahead of the log waits until the log has caught up.
    LostTail,
    /// A datastore that has lost data gets the checkpoint.
    Reload,
    /// A reload keeps the expired keys alive whose deadlines the log replaces.
    Revival,
    /// A key that is copied while a checkpoint is taken gets an image in the log.
    CheckpointImage,
    /// A store keeps the files that another datacenter needs, beyond their limit.
    Datacenters,
    /// A rack of a store keeps the files with the writes that it has taken while it was cut off.
    MinorityFiles,
    /// A former owner keeps its keys until the new owners have checkpoints.
    SavedSuccessor,
    /// The entries behind a damaged record are reported if no replica has them.
    Unread,
    /// A replica that has returned serves its clients until another one has their writes.
    Apart,
    /// A read waits until a majority has confirmed its leader.
    ReadRound,
    /// A follower stands for the confirmations of its own read only as the incarnation that votes.
    Reader,
    /// That follower takes the reply only if it has voted in no later term since.
    LateReply,
    /// A read waits for the open decisions that write its keys.
    OpenKeys,
    /// A replica confirms nothing of a term before the one in which it has voted.
    Fence,
    /// A vote goes only to a replica whose decisions are at least as recent.
    Position,
    /// A replica that has executed a void decision copies its keys.
    Void,
    /// The next leader logs images of the keys of a decision that a datastore has not answered.
    Suspects,
    /// Only the votes of admitted incarnations count.
    Admission,
    /// A transaction fails if a watched key was written.
    Watch,
    /// A replica deletes its keys only when the owners have them.
    Successors,
    /// A part of a shard applies only the effects on its own keys.
    Inherited,
    /// A new replica begins an empty shard only when the other nodes of its rack have none of its keys.
    Witnesses,
    /// A replica's keys are replaced only from a source whose history includes its own.
    History,
    /// A process continues the stream of an earlier one only if no replica has a later entry of it.
    FreshStream,
    /// A leader has the entries of other datacenters for which a client has waited, as far as its voters have them.
    Awaited,
    /// A call waits for the earlier writes of its client's node, however long that takes.
    After,
    /// An update never creates a key again whose deadline has passed.
    Life,
    /// A flush by another client of the datastore makes a decision void, and the datastore is made again.
    OutsideFlush,
    /// A flush that has taken only the marker of a connected datastore causes no rebuild.
    FlushedMarker,
    /// A leader whose datastore has evicted everything decides nothing about keys that other replicas have.
    Evicted,
    /// The files keep the entries since the datastore's last save.
    Archive,
    /// A key that is written again after a restart of its datastore lives until its extension.
    Replay,
    /// A link has a backlog while one message or piece takes long to arrive.
    SlowPiece,
    /// Heartbeats overtake the decisions on a slow link.
    Heartbeat,
    /// The time in which a writer has not run is not the silence of its datastore or its followers.
    Stall,
    /// A datastore that sends bytes is not silent, and a large batch or value extends the time limits.
    Progress,
    /// An effect is merged with the reduced writes of its key.
    Reduction,
    /// The files give back the reduced updates that a late effect would undo.
    Recall,
    /// The files give back the stamps of the keys that the log has forgotten.
    RecallStamps,
    /// A replica that never had the entries of an outage leaves their conflicts to one that has their stamps.
    Newcomer,
    /// A decision does not wait for the writes of another datacenter.
    Remote,
    /// A complete replica copies the reduced keys, instead of being rebuilt.
    Bridge,
    /// A write that reduced writes overrule is reported as a loss.
    Overruled,
    /// A datastore that lacks dropped entries ranks below one that the logs can bring up to date.
    GapRank,
    /// A flushed datastore is no source for an incomplete replica that still has the keys.
    FlushedSource,
    /// A value that ends with an earlier write does not replace one with a later reduced write.
    LaterReduced,
    /// A datastore that is flushed during its rebuild does not serve without its keys.
    FlushedRebuild,
    /// A datastore that becomes the source keeps the stamps of its reduced writes.
    SourceStamps,
    /// A key that has expired too early is not reported as lost if another replica has kept it.
    Survivor,
    /// A cache deletes the items of which no replica has a certain value.
    CacheDoubt,
}

#[cfg(feature = "testing")]
thread_local! {
    /// The rule that the writers of this thread leave out.
    pub static WITHOUT: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
    /// The writers of this thread run each skipped review on a copy of its shard, and compare the results.
    pub static COMPARES_REVIEWS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Rule {
    #[inline(always)]
    pub(crate) fn holds(self) -> bool {
        #[cfg(feature = "testing")]
        return WITHOUT.get() != Some(self);
        #[cfg(not(feature = "testing"))]
        true
    }
}

#[inline(always)]
pub(crate) fn all_hold() -> bool {
    // Without `FlushedMarker`, a flushed marker counts like any other lost one, which breaks no invariant.
    #[cfg(feature = "testing")]
    return matches!(WITHOUT.get(), None | Some(Rule::FlushedMarker));
    #[cfg(not(feature = "testing"))]
    true
}

/// Asserts an invariant of `docs/internals/log.md`, also in a release build. No message and no file may be able to break it.
macro_rules! invariant {
    ($condition:expr, $text:literal) => {
        assert!($condition || !$crate::base::rules::all_hold(), concat!("broken invariant of the log: ", $text))
    };
}
pub(crate) use invariant;
