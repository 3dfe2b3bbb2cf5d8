//! Adds operations that no node has made: the content of another namespace, copied into a new one.
//!
//! The node that copies a namespace into eventual mode may die, and another node then copies it
//! again. The operations belong to an actor of the copy and are numbered in the order of keys. So
//! every node makes the same ones, and known ones are skipped. Promises: other nodes receive them
//! at once; none is applied twice. Relies on its callers to add the same operations in the same
//! order.

use super::namespace_sync::NamespaceSync;
use crate::shard::types::ShardStopped;
use tetrarch_model::eventual::Op;
use tetrarch_runtime::boxed;

impl NamespaceSync {
    /// Applies the next operations; returns when they are flushed here.
    ///
    /// # Errors
    ///
    /// When the shard has stopped, or an operation before these is missing.
    #[boxed]
    pub async fn seed(&self, ops: Vec<Op>) -> Result<(), ShardStopped> {
        self.mark_foreign_actors(ops.iter().map(|op| op.dot.actor));
        let received = self.shard.receive(ops).await?;
        match received.early.first() {
            None => Ok(()),
            Some(op) => {
                Err(ShardStopped { reason: format!("an operation before {} is missing", op.dot) })
            }
        }
    }
}
