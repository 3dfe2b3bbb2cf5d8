//! The first format of the catalog in which each command may be proposed.
//!
//! A replica stops at an entry that it cannot decode. The matches here have no wildcard, so that a new variant
//! does not compile before it has a format.

use bytes::Bytes;

use super::command::{Action, Command};
use super::op::{LeaseOp, RowTest, Txn};
use super::reshard::{MovedRow, Reshard};

impl Command {
    /// Returns the first format of the catalog in which every node can apply the command. A change of the
    /// catalog is opaque here, and may need a later one.
    pub fn min_format(&self) -> u64 {
        match self {
            Self::SetOwnership { .. } | Self::Catalog(_) | Self::Maintenance(_) => 1,
            Self::Request(request) => request.action.min_format(),
            Self::RequestV2(asked) if asked.rules.has_lease_reserve => 4,
            Self::RequestV2(asked) => asked.request.action.min_format().max(3),
            Self::LeaseClock(_) | Self::Inherited(_) | Self::LastBackup(_) | Self::Settle(_) => 3,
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
    fn min_format(&self) -> u64 {
        match self {
            Self::Key(..)
            | Self::Many(..)
            | Self::Catalog(_)
            | Self::Lock(..)
            | Self::Lease(LeaseOp::Grant { .. } | LeaseOp::Renew { .. } | LeaseOp::Revoke { .. }) => {
                1
            }
            Self::Txn(_, txn) => txn.min_format(),
            Self::Lease(LeaseOp::GrantTo { .. })
            | Self::Prepare(..)
            | Self::Commit(..)
            | Self::Etcd(_) => 3,
            Self::Note(..) => 4,
        }
    }
}

impl Reshard {
    fn min_format(&self) -> u64 {
        let of_row = |row: &MovedRow| match row {
            MovedRow::Named { .. } | MovedRow::Lease(..) | MovedRow::Record(..) => 3,
            MovedRow::RecordV3(..) => 4,
        };
        match self {
            Self::Probe | Self::Drain { .. } | Self::Seal { .. } | Self::Unseal { .. } => 3,
            Self::Import(import) => import.rows.iter().map(of_row).max().unwrap_or(3),
        }
    }
}

impl Txn {
    fn min_format(&self) -> u64 {
        let of_test = |test: &RowTest| match test {
            RowTest::Exists(_)
            | RowTest::Tag(_)
            | RowTest::Value(..)
            | RowTest::Revision(..)
            | RowTest::Created(..)
            | RowTest::Version(..) => 1,
            RowTest::Number(..) => 3,
        };
        self.compare.iter().map(|compare| of_test(&compare.test)).max().unwrap_or(1)
    }
}
