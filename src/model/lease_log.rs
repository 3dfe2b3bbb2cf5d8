//! The lease log: the grants, renewals and ends of a group's leases, and the readings of its lease clock.
//!
//! The *lease clock* is the replicated time by which a group measures the ages of its leases. A *granted* lease is one
//! that a client has asked for, and a *single-key* lease holds the TTL of one key. A *control record* is an item of the
//! change history that changes no key.
//!
//! The row of a key only names its lease. A reader that looks the lease up later gets the state of another moment, or
//! none if the lease has ended meanwhile. So each log entry that changes a lease records that in the group's change
//! history, beside the changes of keys. A reader that replays the history up to an index gets the keys, the leases and
//! the lease clock as they were at that index:
//!
//! ```text
//! entry 40   put k with a TTL of 60 s   records k, and the new lease
//! entry 43   the clock reads 100 s      records the reading, and that the lease counts from 100 s
//! entry 70   the lease is renewed       records the lease
//! ```
//!
//! Leases belong to no namespace, so the records have the keys of the namespace [`LEASE_LOG`], which has no rows. The
//! end of a granted lease is also recorded under a key of its own, so that a scan can find it without a replay.
//!
//! Invariant: once the row [`LeaseLogStart`] exists, every entry records its changes. Only the copies that fill a
//! restored namespace or a new group of a split or merge do not: after these, a backup reads all rows again. The end of
//! a single-key lease is not recorded, since the same entry changes its key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::control_record::control_key;
use crate::id::NamespaceId;
use crate::lease::{LeaseId, LeaseRow};
use crate::lease_clock::ClockReading;
use crate::rows::{LEASE_CLOCK_KEY, data_key, lease_checkpoint_key, lease_key};
use tetrarch_runtime::{Effect, Recorded};

/// The namespace under which the history has the lease log. No namespace of clients gets this id.
pub const LEASE_LOG: NamespaceId = NamespaceId(0);

/// Kind of a change in the change history: a control record with [`LeaseChanges`].
pub const CHANGE_LEASE_CONTROL: u8 = 0x83;

/// Kind of a change in the change history: a [`LeaseEnd`], which takes the place of the previous value.
pub const CHANGE_LEASE_END: u8 = 3;

/// The row that says from where on the lease log is complete. It is absent until the log begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseLogStart {
    /// The index after which all changes are recorded; 0 if the group had no lease when the log began.
    pub after: Option<u64>,
}

impl LeaseLogStart {
    /// Decodes the row, which may be absent.
    pub fn of_row(row: Option<&Bytes>) -> Result<Self, CodecError> {
        crate::transaction::decode_table(row)
    }
}

/// What one log entry has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseChanges {
    /// The new row of each lease that the group owns, in order; `None` if it has ended.
    pub leases: Vec<(LeaseId, Option<LeaseRow>)>,
    /// A new lease checkpoint: a log index, and its time on the lease clock.
    pub checkpoint: Option<(u64, u64)>,
    /// A new reading of the lease clock.
    pub reading: Option<ClockReading>,
}

impl LeaseChanges {
    /// Decodes the payload of the control record.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("record of the lease log", bytes)
    }

    /// Returns the changed rows with their new values.
    pub fn rows(&self) -> Vec<(Bytes, Option<Bytes>)> {
        let mut rows = Vec::with_capacity(self.leases.len() + 2);
        for (id, lease) in &self.leases {
            rows.push((lease_key(*id), lease.map(|lease| lease.encode())));
        }
        if let Some((index, time_ms)) = self.checkpoint {
            rows.push((lease_checkpoint_key(index), Some(codec::encode(&time_ms, &[]))));
        }
        if let Some(reading) = self.reading {
            rows.push((Bytes::from_static(LEASE_CLOCK_KEY), Some(codec::encode(&reading, &[]))));
        }
        rows
    }

    /// Returns the control record; `None` if nothing has changed.
    pub(crate) fn effect(&self) -> Option<Effect> {
        if *self == Self::default() {
            return None;
        }
        let before = Some(codec::encode(self, &[]));
        let history = Some(Recorded { before, change_kind: CHANGE_LEASE_CONTROL });
        Some(Effect { key: control_key(LEASE_LOG), value: None, history })
    }
}

/// How a granted lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseEnd {
    /// Its time was over.
    Expired,
    /// A client has revoked it.
    Revoked {
        /// When it would have expired, in milliseconds since 1970.
        deadline_ms: u64,
        /// Its full time to live, in milliseconds.
        ttl_ms: u64,
    },
    /// A client has revoked it at a node that did not know the cluster time.
    RevokedAtUnknownTime,
}

impl LeaseEnd {
    /// Returns the key under which the history has the end of a lease.
    pub fn key(id: LeaseId) -> Bytes {
        data_key(LEASE_LOG, &id.0.to_be_bytes())
    }

    /// Decodes the payload of the change.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole("end of a lease", bytes)
    }

    /// Returns the change. It is no control record, since the history finds only other changes by their key.
    pub(crate) fn effect(self, id: LeaseId) -> Effect {
        let before = Some(codec::encode(&self, &[]));
        let history = Some(Recorded { before, change_kind: CHANGE_LEASE_END });
        Effect { key: Self::key(id), value: None, history }
    }
}
