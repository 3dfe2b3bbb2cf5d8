//! The fast paths of the server and their rare cases, each with the counter that shows it.

/// A fast path, or a rare case of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FastPath {
    /// A follower answers a write without waiting for the leader's commit.
    FollowerReply,
    /// A read index covers entries that only a follower may have committed.
    FollowerCommitRead,
    /// Writes that were forwarded together lose their reply.
    ForwardBatchLost,
    /// One of them meets the lock of a transaction.
    ForwardBatchLocked,
    /// A write that a near voter relays loses its reply.
    RelayLost,
    /// Transactions commit in a batch.
    TxnBatch,
    /// The decision of such a batch loses its reply.
    TxnBatchLost,
    /// Such a batch meets the lock of another transaction.
    TxnBatchLocked,
    /// The request of a scan for the first pages of several groups loses its reply.
    FirstPagesLost,
    /// Such a page waits for a transaction.
    FirstPagesLocked,
    /// A write that goes around a broken link loses its reply.
    DetourLost,
    /// A follower serves a read of etcd's API for a node of its zone.
    NearRead,
}

macro_rules! event {
    ($path:literal, $event:literal) => {
        concat!("tetrarch_fast_path_events_total{path=\"", $path, "\",event=\"", $event, "\"}")
    };
}

impl FastPath {
    /// All of them.
    pub const ALL: [Self; 12] = [
        Self::FollowerReply,
        Self::FollowerCommitRead,
        Self::ForwardBatchLost,
        Self::ForwardBatchLocked,
        Self::RelayLost,
        Self::TxnBatch,
        Self::TxnBatchLost,
        Self::TxnBatchLocked,
        Self::FirstPagesLost,
        Self::FirstPagesLocked,
        Self::DetourLost,
        Self::NearRead,
    ];

    /// Those that transactions with a hot key use.
    pub(super) const OF_HOT_KEY: &[Self] =
        &[Self::TxnBatch, Self::TxnBatchLost, Self::TxnBatchLocked];

    /// Returns its series in `/metrics`.
    pub const fn series(self) -> &'static str {
        match self {
            Self::FollowerReply => "tetrarch_follower_replies_total",
            Self::FollowerCommitRead => "tetrarch_follower_commit_reads_total",
            Self::ForwardBatchLost => event!("forward_batch", "lost_reply"),
            Self::ForwardBatchLocked => event!("forward_batch", "open_transaction"),
            Self::RelayLost => event!("relay", "lost_reply"),
            Self::TxnBatch => "tetrarch_txn_batched_total",
            Self::TxnBatchLost => event!("txn_batch", "lost_reply"),
            Self::TxnBatchLocked => event!("txn_batch", "open_transaction"),
            Self::FirstPagesLost => event!("first_pages", "lost_reply"),
            Self::FirstPagesLocked => event!("first_pages", "open_transaction"),
            Self::DetourLost => event!("detour", "lost_reply"),
            Self::NearRead => "tetrarch_etcd_near_reads_total",
        }
    }
}
