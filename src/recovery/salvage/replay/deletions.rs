//! Replays the large deletions of etcd's API.
//!
//! With other rows, a deletion takes another number of entries. It is then unknown which writes and which ends of
//! leases it has blocked. So it ends at once and blocks none, and all keys of its namespace are uncertain.

use bytes::Bytes;

use super::Replay;
use crate::etcd::finish_deletion;
use crate::salvage::invalid;
use tetrarch_model::etcd::{EtcdOp, deleting_partitions};
use tetrarch_model::{Action, Command, NamespaceId, rows};
use tetrarch_storage::StorageError;

impl Replay<'_> {
    /// Notes the deletions that run in the checkpoint.
    pub(in crate::salvage) fn find_deletions(&mut self) -> Result<(), StorageError> {
        self.deletions.extend(deleting_partitions(&self.group).map_err(invalid)?);
        self.end_doubtful_deletions()
    }

    /// Prepares the rows for the next command.
    pub(super) fn follow_deletions(&mut self, next: &Command) -> Result<(), StorageError> {
        self.end_doubtful_deletions()?;
        if let Some(Action::Etcd(asked)) = next.request().map(|request| &request.action)
            && matches!(asked.op, EtcdOp::LargeTxn(_) | EtcdOp::ContinueDeletion)
        {
            self.deletions.insert(asked.partition);
            self.end_doubtful_deletions()?;
        }
        Ok(())
    }

    fn end_doubtful_deletions(&mut self) -> Result<(), StorageError> {
        for id in self.deletions.clone() {
            if !self.knows_etcd(id.namespace) {
                finish_deletion(self.group, id)?;
                self.doubt_namespace(id.namespace)?;
            }
        }
        Ok(())
    }

    fn doubt_namespace(&mut self, namespace: NamespaceId) -> Result<(), StorageError> {
        if !self.maybe_blocked.insert(namespace) {
            return Ok(());
        }
        self.doubts.inexact.insert(namespace);
        let (from, to) = rows::namespace_rows(rows::DATA, namespace);
        self.group.for_each(&(from..to), &mut |key, _row| {
            self.doubts.doubt(Bytes::copy_from_slice(&key));
            Ok(())
        })
    }
}
