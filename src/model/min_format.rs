//! The first format of the catalog in which each command may be proposed.
//!
//! A replica stops at an entry that it cannot decode. The matches here have no wildcard, so that a new command or
//! action does not compile before it has a format. Anything new inside of one, such as a rule or a kind of write, needs
//! an arm of its own.

use bytes::Bytes;

use super::command::{Action, Command};

/// The format of the oldest release whose nodes may share a cluster with this one. They know every command that names
/// no later format.
const BASE_FORMAT: u64 = 6;

/// The format of a plain change of the catalog, which is opaque here. One such change finalizes a catalog of any format.
const ANY_FORMAT: u64 = 1;

impl Command {
    /// Returns the first format of the catalog in which the command may be proposed. A change of the catalog may need
    /// a later one.
    pub const fn min_format(&self) -> u64 {
        match self {
            Self::Catalog(_) => ANY_FORMAT,
            Self::Request(request) => request.action.min_format(),
            Self::RequestV2(asked) => asked.request.action.min_format(),
            Self::SetOwnership { .. }
            | Self::Maintenance(_)
            | Self::LeaseClock(_)
            | Self::Inherited(_)
            | Self::LastBackup(_)
            | Self::Settle(_)
            | Self::Reshard(_)
            | Self::IndexTtls(_)
            | Self::HistoryGap
            | Self::TimedMaintenance(..)
            | Self::Lineage(_)
            | Self::StartLeaseLog => BASE_FORMAT,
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
    const fn min_format(&self) -> u64 {
        match self {
            Self::Key(..)
            | Self::Many(..)
            | Self::Txn(..)
            | Self::Catalog(_)
            | Self::Lease(_)
            | Self::Lock(..)
            | Self::Prepare(..)
            | Self::Commit(..)
            | Self::Etcd(_)
            | Self::Note(..)
            | Self::Batch(..)
            | Self::Load(..)
            | Self::KeyedMany(..) => BASE_FORMAT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Request, RequestFacts, Slot};

    #[test]
    fn old_catalog_takes_only_plain_changes_of_the_catalog() {
        let slot = Slot::of_hash(0);
        let format_of = |action| {
            let request = Request { epoch: 1, at_ms: 0, idempotency_key: None, action };
            Command::for_request(request, slot, RequestFacts::default()).min_format()
        };
        assert_eq!(Command::Catalog(Bytes::new()).min_format(), 1);
        assert_eq!(format_of(Action::Catalog(Bytes::new())), 6);
        assert_eq!(format_of(Action::Note(slot, Bytes::new())), 6);
        assert_eq!(Command::StartLeaseLog.min_format(), 6);
    }
}
