//! The first format of the catalog in which each command may be proposed.
//!
//! A replica stops at an entry that it cannot decode. The matches here have no wildcard, so that a new variant
//! does not compile before it has a format.

use bytes::Bytes;

use super::command::{Action, Command};
use super::etcd::{EtcdOp, Grant, GrantKind};
use super::op::{HolderProof, KeyExpiry, LeaseOp, LockOp, RowTest, Txn, WriteOp};
use super::reshard::{MovedRow, Reshard};
use super::transaction::Settle;

impl Command {
    /// Returns the first format of the catalog in which every node can apply the command. A change of the
    /// catalog is opaque here, and may need a later one.
    pub fn min_format(&self) -> u64 {
        match self {
            Self::SetOwnership { .. } | Self::Catalog(_) | Self::Maintenance(_) => 1,
            Self::Request(request) => request.action.min_format(),
            Self::RequestV2(asked) if asked.rules.has_lease_log => 6,
            Self::RequestV2(asked) if asked.rules.has_lease_reserve => {
                asked.request.action.min_format().max(4)
            }
            Self::RequestV2(asked) => asked.request.action.min_format().max(3),
            Self::Settle(Settle::Finish { outcome, .. }) if outcome.decided_at.is_some() => 4,
            Self::LeaseClock(_) | Self::Inherited(_) | Self::LastBackup(_) | Self::Settle(_) => 3,
            Self::IndexTtls(_) | Self::HistoryGap | Self::TimedMaintenance(..) => 4,
            Self::Lineage(_) => 5,
            Self::StartLeaseLog => 6,
            Self::Reshard(step) => step.min_format(),
        }
    }

    /// Returns the encoded change of the catalog, if the command is one.
    pub fn catalog_change(&self) -> Option<&Bytes> {
        match (self, self.request().map(|request| &request.action)) {
            (Self::Catalog(change), _) | (_, Some(Action::Catalog(change))) => Some(change),
            _ => None,
        }
    }
}

impl Action {
    /// Returns the first format of the catalog in which every node can apply the action.
    pub fn min_format(&self) -> u64 {
        let of_writes = self.writes().map(|op| op.op.min_format());
        of_writes.fold(self.format_of_kind(), u64::max)
    }

    fn format_of_kind(&self) -> u64 {
        match self {
            Self::Key(..)
            | Self::Many(..)
            | Self::Catalog(_)
            | Self::Lock(
                _,
                LockOp::Acquire { .. }
                | LockOp::Release { by: HolderProof::Token(_) | HolderProof::Lease(_), .. },
            )
            | Self::Lease(LeaseOp::Grant { .. } | LeaseOp::Renew { .. } | LeaseOp::Revoke { .. }) => {
                1
            }
            Self::Txn(_, txn) => txn.format_of_tests(),
            Self::Lease(LeaseOp::GrantTo { .. }) => 3,
            Self::Etcd(asked) => asked.op.min_format(),
            Self::Prepare(_, asked) => asked.part.txn.format_of_tests().max(3),
            Self::Commit(_, asked) => asked.part.txn.format_of_tests().max(3),
            Self::Load(_, asked) if asked.has_resumed_ttls() => 6,
            Self::Note(..)
            | Self::KeyedMany(..)
            | Self::Load(..)
            | Self::Batch(..)
            | Self::Lock(_, LockOp::Release { by: HolderProof::Waiter(_), .. })
            | Self::Lease(LeaseOp::RevokeCounted { .. }) => 4,
        }
    }
}

impl EtcdOp {
    const fn min_format(&self) -> u64 {
        match self {
            Self::Grant(Grant { kind: GrantKind::Resumed { .. }, .. }) => 6,
            Self::Txn(_)
            | Self::Put(_)
            | Self::Grant(_)
            | Self::Compact { .. }
            | Self::Trim
            | Self::Load(_) => 3,
            Self::LargeTxn(_) | Self::ContinueDeletion => 4,
        }
    }
}

impl Reshard {
    fn min_format(&self) -> u64 {
        let of_row = |row: &MovedRow| match row {
            MovedRow::Named { .. } | MovedRow::Lease(..) | MovedRow::Record(..) => 3,
            MovedRow::RecordV3(..) | MovedRow::TimedLease(..) | MovedRow::CopyTime(_) => 4,
            MovedRow::FullTtl(..) | MovedRow::CountsOverhead => 6,
        };
        match self {
            Self::Probe | Self::Drain { .. } | Self::Seal { .. } | Self::Unseal { .. } => 3,
            Self::Purge(_) => 4,
            Self::Import(import) => import.rows.iter().map(of_row).max().unwrap_or(3),
        }
    }
}

impl Txn {
    fn format_of_tests(&self) -> u64 {
        let of_test = |test: &RowTest| match test {
            RowTest::Exists(_)
            | RowTest::Tag(_)
            | RowTest::Value(..)
            | RowTest::Revision(..)
            | RowTest::Created(..)
            | RowTest::Version(..) => 1,
            RowTest::Number(..) => 3,
            RowTest::LockHeld(..) => 4,
        };
        self.compare.iter().map(|compare| of_test(&compare.test)).max().unwrap_or(1)
    }
}

impl WriteOp {
    /// Returns the first format of the catalog in which every node can apply the write.
    pub const fn min_format(&self) -> u64 {
        match self {
            Self::Put { expiry: KeyExpiry::Resumed { .. }, .. }
            | Self::PatchWithExpiry { expiry: KeyExpiry::Resumed { .. }, .. } => 6,
            Self::Put {
                expiry: KeyExpiry::None | KeyExpiry::Lease(_) | KeyExpiry::Ttl(_), ..
            }
            | Self::Delete
            | Self::Patch { .. } => 1,
            Self::Put { expiry: KeyExpiry::Keep | KeyExpiry::KeepOrTtl(_), .. }
            | Self::PatchWithExpiry { .. } => 4,
        }
    }
}
