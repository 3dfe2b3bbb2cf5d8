//! Planted bugs (seeded faults), which test the fault-injection harness.
//!
//! Why it exists: a harness that has never found a bug proves nothing. With the feature
//! `planted-bugs`, each bug can be switched on by its name in `TETRARCH_PLANTED_BUG`.
//! `tetrarch-jepsen self-test` does so and must find every one. Each bug is one condition at a
//! place where such a bug could be.
//!
//! Promises: without the feature no bug is ever active, the environment is not read, and the binary
//! does not contain the names. With it, the version and the first log line say so. Relies on:
//! nothing.

/// The planted bugs. `jepsen/src/selftest/cases.rs` lists the workload that finds each.
/// The name of a bug is that of its variant in kebab case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "planted-bugs", derive(serde::Deserialize), serde(rename_all = "kebab-case"))]
pub enum Bug {
    /// A node answers linearizable reads from its own replica.
    StaleRead,
    /// The leader returns a read index without a check by a quorum.
    ReadIndexWithoutQuorum,
    /// The leader returns a read index long after a quorum has confirmed its leadership, without a
    /// new check.
    LeaseReadUngated,
    /// A voter confirms any leader without comparing it with its own vote.
    ConfirmedUnlooked,
    /// A leader without a quorum continues to return read indexes.
    NoStepDown,
    /// A follower answers a read before it has applied the read index.
    FollowerReadUnapplied,
    /// The leader answers a read at its applied index, even if it has announced a higher commit
    /// index to followers.
    BarrierIgnoresTold,
    /// The log reports a batch as durable without a sync.
    AckBeforeFlush,
    /// An entry counts as stored by a follower once it is sent.
    AckBeforeCommit,
    /// Votes are never written.
    SkipVoteFsync,
    /// A start ignores the saved vote.
    ForgetVote,
    /// Recovery treats the last entries as a torn batch.
    TruncateCommitted,
    /// A checkpoint lacks some of the entries up to its applied index.
    SnapshotMissesLast,
    /// Entries are applied twice after a start.
    ApplyTwice,
    /// The last entries of a batch are reported as durable, but written with the next batch.
    LoseLastOfGroupCommit,
    /// Groups accept requests that were routed by an old catalog.
    OldEpochRoute,
    /// A new leader does not know the idempotency keys of earlier requests.
    OnceLostOnFailover,
    /// Checkpoints leave out the results of idempotency keys.
    OnceNotInSnapshots,
    /// A precondition also holds if it matches a recent previous value.
    CasOldValue,
    /// A watch skips the changes around a change of the group's leader.
    WatchDropsAtFailover,
    /// A new leader expires all leases at once.
    LeaseEarly,
    /// Fencing tokens count the positions in the lock queue.
    FencingTokenReset,
    /// All pages of a scan except the first are read at the current index.
    ScanMixesViews,
    /// Two requests of a batch get each other's reply.
    SwappedAnswers,
    /// Writes that were forwarded together get each other's reply.
    BatchAnswersSwapped,
    /// A retried addition is applied again.
    CounterDoubled,
    /// Reads ignore what the client's session has seen.
    SessionIgnored,
    /// Local reads report a lower staleness than they have.
    AgeUnderstated,
    /// A namespace that is created again has its old rows.
    DeletedNamespaceKept,
    /// A lookup returns the checkpoint's row although the row was removed since.
    RemovedRowReappears,
    /// An increment of a checkpoint lacks the removed rows.
    IncrementLosesDeletions,
    /// The rows of an incremental checkpoint are not synced before the log is purged.
    PurgedBeforeSync,
    /// A removal of an element also removes insertions that it had not seen.
    EventualRemoveUnseen,
    /// An actor's running total restarts at each addition.
    EventualTotalLost,
    /// A request that two nodes have executed under one idempotency key keeps both effects.
    DuplicateKept,
    /// Writes that no other write had seen are removed without a loss record.
    EventualLossUnsaid,
    /// A loss is reported as final based on the information of this node alone (rule R6).
    EventualFinalEarly,
    /// A state sync restores rows that were removed on this node.
    EventualSyncUnion,
    /// A state sync advances the version vector before its rows have arrived (rule R1).
    EventualVectorEarly,
    /// No other node takes over when the one that receives the writes of another site fails.
    CarrierNotReplaced,
    /// A watch of an eventual namespace misses the keys that a state sync changes.
    WatchSkipsMerges,
    /// A follower quiesces before it has applied all entries that its leader has applied.
    QuietLagging,
    /// The loss of a node unquiesces none of the followers that rely on its quiesce heartbeats.
    QuietForgotten,
    /// A joint membership change forgets one of the voters that stay.
    VoterForgotten,
    /// A replica that is still catching up becomes a voter, and the old one is removed.
    LearnerCounted,
    /// A node deletes its replica when a move is planned instead of when it is done.
    ReplicaDroppedEarly,
    /// A voter that suspects its leader takes over without asking the other voters.
    TakeoverWithoutPoll,
    /// A node to which nobody can connect counts as well while its own connections deliver.
    UnreachableLeaderStays,
    /// Leadership returns to a node that cannot connect to the others.
    LeadershipReturnsUnchecked,
    /// A reply to a heartbeat counts only until the next heartbeat is due.
    LateHeartbeatDropped,
    /// A node is fit for all groups or for none, as the majority of the cluster sees it.
    FitnessIgnoresGroups,
    /// A link is used again as soon as its node is no longer suspected.
    LinkReturnsUntested,
    /// Local reads wait in one window with reads that need the network, whose distance is not measured under load.
    ReadsShareOneWindow,
    /// Admission control takes every request for tiny.
    AdmissionIgnoresCost,
    /// Admission control charges a patch or a comparison only for its own bytes.
    AdmissionIgnoresWork,
    /// Any new process of a node is its successor, if its batch number is high enough.
    CopyReplacesOriginal,
    /// Continuous backup goes on whenever no log index has fallen.
    ArchiveIgnoresLineage,
    /// The voter with the shortest log campaigns in a takeover.
    ShorterLogCampaigns,
    /// A forwarded request goes on waiting for its node although another leader is known.
    ForwardNeverReleased,
    /// The age of a commit report counts from the last answer of a quorum to the leader, and not
    /// from the start of a check of its leadership.
    AgeTrustsLeaderLease,
    /// A participant removes an old intent without asking the primary.
    ParticipantAborts,
    /// A decision is forgotten before the participants have finished.
    ForgetTooEarly,
    /// A primary commits a transaction that it has aborted.
    CommitAfterAbort,
    /// A participant applies an intent that the decision does not name.
    FinishTakesAnyIntent,
    /// A read does not wait for the intent that has locked its key.
    ReadIgnoresLock,
    /// A read returns the row from before its wait for an intent.
    LockCheckedAfterRead,
    /// The keys of conditions are not locked.
    ComparedKeysUnlocked,
    /// The lock of a condition can be released while its transaction is prepared.
    FencedLockUnlocked,
    /// A scan with `snapshot=1` takes the first index of each group.
    SnapshotUnvalidated,
    /// A scan takes an index of each group without regard to the transactions that began after it.
    ScanTearsTransactions,
    /// A cut may lie between the decision of a transaction and its end.
    CutAcceptsIntents,
    /// A rollback takes each group back by its own times, without regard to transactions.
    RollbackSkipsCut,
    /// A full disk refuses the renewal of a lease.
    #[cfg_attr(feature = "planted-bugs", serde(alias = "renewal-needs-room"))]
    RenewalNeedsSpace,
    /// The TTL index counts each TTL from the start of the lease clock.
    TtlIndexedEarly,
    /// A fence gives a sealed parent its slots again.
    FenceUnseals,
    /// A group that does not own a lease reports it as ended.
    SealedParentEndsLeases,
    /// A sealed parent serves new scans.
    ViewOfSealedParent,
    /// A copier does not send the rows again that change behind it.
    CopyMissesChanges,
    /// Children lack the idempotency records of their parents.
    RecordsNotCopied,
    /// A node reads from a parent although the session has seen a child.
    SessionIgnoresChildren,
    /// A watch goes on with the children before it has delivered their parents.
    WatchSkipsParents,
    /// A batch keeps its division after the groups have changed.
    BatchNotRegrouped,
    /// A leader sends a flush notice for entries that it has not flushed yet.
    NoticeBeforeFlush,
    /// The read index ignores the flush notices that the leader has sent.
    NoticeNotRecorded,
    /// A follower commits an entry of an older term once it and the leader have flushed it.
    OlderTermCounted,
    /// A follower commits an entry that it has not flushed yet.
    CommitBeforeOwnFlush,
    /// A leader takes a request for a read index as a confirmation, also from a follower with which it is no quorum.
    ConfirmedByAnyFollower,
    /// A log that has lost its end is opened as after a power cut.
    ShortLogAccepted,
    /// An old copy of a data directory gives its eventual writes identities that the original has used.
    ActorReused,
    /// The writes that an old copy of a data directory takes offline make it pass for the current one.
    OfflineBatchesCount,
    /// A restarted node takes part in its homes only when a majority of the system group has accepted it.
    HomeAwaitsSystemGroup,
    /// The hybrid clock stays in the future after the wall clock was corrected.
    ClockStaysAhead,
    /// A node removes expired keys of eventual namespaces by its own clock alone.
    ExpiryTrustsClock,
    /// One replica stores a wrong row.
    WrongRow,
    /// A transaction of etcd's API ignores a comparison that fails.
    EtcdCompareIgnored,
    /// The keys of a transaction stay locked after its coordinator has died.
    AbandonedTxnStays,
    /// A batch commits a transaction whose vote has assumed another outcome of an earlier one.
    BatchTrustsVotes,
    /// A batch tries each transaction without the writes of the earlier ones.
    BatchIgnoresEarlier,
    /// An event of a watch replaces those that wait in its frame.
    WatchFrameOverwritten,
    /// A unit of a watch lacks one part of its transaction.
    UnitEndsEarly,
    /// The writes of a forwarded batch whose reply is lost are sent again.
    LostBatchResent,
    /// A relayed write whose reply is lost is sent again.
    LostRelayResent,
    /// The transactions of a batch whose decision has no reply are executed again.
    LostDecisionRetried,
    /// A scan takes the groups whose first pages are lost for empty.
    LostPagesEmpty,
    /// The first pages of a scan do not wait for transactions that may have committed.
    FirstPagesIgnoreIntents,
    /// A namespace that succeeds another one under its name gets no floor.
    SuccessorLacksFloor,
    /// A mode switch drops the quota and the settings of the old mode.
    SwitchDropsSettings,
    /// A node takes its own wall clock for the cluster time.
    OwnClockDecides,
    /// A backup has leases as they were a moment after its keys.
    BackupReadsLeasesLate,
    /// A restore point does not have the renewals since its full backup.
    RenewalsNotLogged,
    /// A copy of a key takes the time that it has left for the length of its TTL.
    CopyShortensTtl,
    /// Archives, scans and watches go on across a gap in the history.
    HistoryGapIgnored,
    /// The versions of a key have the same ids before and after a mode switch.
    VersionIdsRepeat,
    /// A repair gives a home a voter outside its zone.
    RepairLeavesHome,
    /// The group of a deleted home is dropped before it rejects requests of older catalogs.
    HomeDroppedUnfenced,
    /// The log of every home begins at index 0.
    HomeSeededAtZero,
    /// A scan of a spread namespace also needs the groups of homes.
    ScanIncludesHomes,
    /// A backup leaves out a home that it cannot reach, and does not say so.
    BackupOmitsHome,
    /// A node executes a batch after its deadline.
    BatchDeadlineIgnored,
    /// A replica that gives up its rows for a copy deletes its log too.
    LogGivenUpWithRows,
    /// A group that does not report its usage counts as empty for quotas and ceilings.
    SilentGroupUsesNothing,
    /// A home stores a fence without its catalog, which only the system group brings.
    FenceWithoutCatalog,
    /// A node is near another one only if their zones are equal.
    ZonesComparedWhole,
}

#[cfg(not(feature = "planted-bugs"))]
mod switches {
    use super::Bug;

    /// Returns whether a bug is switched on; always false without the feature.
    #[inline(always)]
    pub const fn active(_: Bug) -> bool {
        false
    }

    /// Returns whether the value has changed since the last call; always false without the feature.
    #[inline(always)]
    pub const fn changed(_: u64, _: u64) -> bool {
        false
    }

    /// Returns where the value last changed; always 0 without the feature.
    #[inline(always)]
    pub const fn since(_: u64, _: u64, _: u64) -> u64 {
        0
    }

    /// Returns whether this is one of the first calls; always false without the feature.
    #[inline(always)]
    pub const fn few(_: u64, _: u64) -> bool {
        false
    }

    /// Returns the version for `--version`.
    pub const fn version() -> &'static str {
        env!("CARGO_PKG_VERSION")
    }

    /// Returns the warning to log at a start; always `None` without the feature.
    ///
    /// # Errors
    ///
    /// Never.
    pub const fn warning() -> Result<Option<String>, String> {
        Ok(None)
    }
}

#[cfg(feature = "planted-bugs")]
mod switches {
    use std::collections::BTreeMap;
    use std::sync::OnceLock;

    use parking_lot::Mutex;
    use serde::Deserialize;
    use serde::de::value::{Error, StrDeserializer};

    use super::Bug;

    const SETTING: &str = "TETRARCH_PLANTED_BUG";

    type Chosen = Result<Vec<(String, Bug)>, String>;

    fn chosen() -> &'static Chosen {
        static CHOSEN: OnceLock<Chosen> = OnceLock::new();
        CHOSEN.get_or_init(|| parse(&std::env::var(SETTING).unwrap_or_default()))
    }

    fn parse(text: &str) -> Chosen {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        let find = |name: &str| match Bug::deserialize(StrDeserializer::<Error>::new(name)) {
            Ok(bug) => Ok((name.to_owned(), bug)),
            Err(error) => Err(format!("{SETTING}: {error}")),
        };
        names.map(find).collect()
    }

    /// Returns whether a bug is switched on.
    pub fn active(bug: Bug) -> bool {
        chosen().as_ref().is_ok_and(|chosen| chosen.iter().any(|(_, on)| *on == bug))
    }

    /// Returns whether `value` differs from that of the last call with this `number`.
    pub fn changed(number: u64, value: u64) -> bool {
        static LAST: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());
        LAST.lock().insert(number, value).is_some_and(|last| last != value)
    }

    /// Returns the `place` at which the value of this `number` last changed to `value`.
    pub fn since(number: u64, value: u64, place: u64) -> u64 {
        static LAST: Mutex<BTreeMap<u64, (u64, u64)>> = Mutex::new(BTreeMap::new());
        let mut last = LAST.lock();
        let known = last.entry(number).or_insert((value, place));
        if known.0 != value {
            *known = (value, place);
        }
        known.1
    }

    /// Returns whether this is one of the first `max` calls with this `number`.
    pub fn few(number: u64, max: u64) -> bool {
        static CALLS: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());
        let mut calls = CALLS.lock();
        let count = calls.entry(number).or_default();
        *count += 1;
        *count <= max
    }

    /// Returns the version for `--version`.
    pub const fn version() -> &'static str {
        concat!(
            env!("CARGO_PKG_VERSION"),
            " WITH PLANTED BUGS (feature planted-bugs): for the harness's self-test, never for data"
        )
    }

    /// Returns the warning to log at a start.
    ///
    /// # Errors
    ///
    /// When the setting names an unknown bug.
    pub fn warning() -> Result<Option<String>, String> {
        let names: Vec<String> = chosen().clone()?.into_iter().map(|(name, _)| name).collect();
        let on = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Ok(Some(format!("THIS BINARY HAS PLANTED BUGS and must not hold data; switched on: {on}")))
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn bug_names_parse_and_unknown_ones_are_refused() {
            let two = parse("stale-read, lease-early").unwrap();
            assert_eq!(
                two.iter().map(|(_, bug)| *bug).collect::<Vec<_>>(),
                [Bug::StaleRead, Bug::LeaseEarly]
            );
            assert_eq!(parse("").unwrap(), []);
            assert_eq!(parse("renewal-needs-room").unwrap()[0].1, Bug::RenewalNeedsSpace);
            assert!(parse("nonsense").unwrap_err().contains("swapped-answers"));
        }

        #[test]
        fn only_a_different_value_is_a_change() {
            let number = 777;
            assert!(!changed(number, 1));
            assert!(!changed(number, 1));
            assert!(changed(number, 2));
            assert_eq!(
                [since(number, 5, 10), since(number, 5, 11), since(number, 6, 12)],
                [10, 10, 12]
            );
            assert_eq!([few(number, 1), few(number, 1)], [true, false]);
        }
    }
}

pub use switches::{active, changed, few, since, version, warning};
