//! Exports and imports eventual namespaces.
//!
//! Promises: those of [`export`](tetrarch_eventual::export). Nothing here has a deadline: a
//! transfer takes as long as it needs, and the caller ends one that makes no progress.

use bytes::Bytes;
use futures_util::Stream;

use super::EventualNamespace;
use crate::error::ServiceError;
use crate::memory::{Purpose, Reservation};
use tetrarch_eventual::export::{
    ExportRequest, ImportClient, ImportError, ImportErrorKind, ImportOptions, ImportRules,
    ImportSummary, NamespaceExport, import_within,
};
use tetrarch_eventual::limits::EXPORT_STALL_MAX;
use tetrarch_eventual::{AccessMode, ShardStopped};
use tetrarch_model::NodeId;
use tetrarch_runtime::boxed;

/// The client of an import, with the memory of the section that is being read.
struct Importing<'a> {
    namespace: &'a EventualNamespace,
    may_delete: bool,
    memory: Option<Reservation>,
}

impl ImportClient for Importing<'_> {
    fn rules(&self) -> ImportRules {
        ImportRules { may_delete: self.may_delete, quota: self.namespace.quota_for_writes() }
    }

    async fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        let (budget, held) = (&self.namespace.coordinator.memory, &mut self.memory);
        if let Some(held) = held.as_mut().filter(|held| held.bytes() >= bytes) {
            held.shrink_to(bytes);
            return Ok(());
        }
        *held = None;
        let reserved =
            budget.reserve_for(Purpose::of_body(bytes), bytes, EXPORT_STALL_MAX / 2).await;
        *held = Some(reserved.map_err(|exhausted| exhausted.to_string())?);
        Ok(())
    }
}

impl EventualNamespace {
    /// Exports the operations on this node that the receiver lacks.
    ///
    /// # Errors
    ///
    /// When this node has not received the namespace yet.
    #[boxed]
    pub async fn export(
        &self,
        name: &str,
        request: ExportRequest,
    ) -> Result<NamespaceExport, ServiceError> {
        self.check_received()?;
        let (shard, name, cluster) = (self.shard.clone(), name.to_owned(), self.cluster);
        let begin = move || NamespaceExport::begin(shard, &name, cluster, request);
        Ok(self.coordinator.env.tasks.blocking(begin).await)
    }

    /// Imports an export file while it arrives.
    ///
    /// # Errors
    ///
    /// [`ImportErrorKind`] lists them.
    pub async fn import(
        &self,
        options: ImportOptions,
        may_delete: bool,
        pieces: impl Stream<Item = Result<Bytes, String>> + Unpin,
    ) -> Result<ImportSummary, ImportError> {
        let Some(exchange) = self.coordinator.shards.exchange(self.id) else {
            let reason = "the namespace is not open on this node any more".to_owned();
            return Err(ImportError {
                why: ImportErrorKind::Stop(ShardStopped { reason }),
                partially_applied: false,
            });
        };
        self.check_importable(false)?;
        let client = Importing { namespace: self, may_delete, memory: None };
        let summary = import_within(&exchange, self.cluster, options, pieces, client).await?;
        // Operations that were imported after the namespace was closed may be missing from its
        // copy.
        self.check_importable(true).map(|()| summary)
    }

    fn check_importable(&self, partially_applied: bool) -> Result<(), ImportError> {
        let reason = match self.shard.replica_state().check_write() {
            Err(rejection) => rejection.to_string(),
            Ok(()) if self.shard.access_mode() == AccessMode::ReadWrite => return Ok(()),
            Ok(()) => "the mode of the namespace is being switched".to_owned(),
        };
        Err(ImportError { why: ImportErrorKind::Stop(ShardStopped { reason }), partially_applied })
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        NodeId(self.shard.actor().node)
    }
}
