//! Sends rows of a group that is being split or merged (the parent) to the groups that replace it (the children).
//!
//! This has two steps. The *export* converts stored rows, and assigns each to the child that gets its slot. An *import*
//! is the command that carries such rows into the log of one child.
//!
//! Promises: the imports of a child are numbered without a gap, and each is applied before the next one is proposed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{Copier, Rows};
use crate::maintenance::lease_checkpoints::NANOS_PER_MS;
use crate::raft::proposal_queue::command_bytes_max;
use crate::raft::state_machine::StoredRows;
use crate::resharding::limits::{CALL_MAX, IMPORT_MAX};
use crate::resharding::messages::step;
use tetrarch_model::apply::reshard::{Exporter, namespace_of};
use tetrarch_model::reshard::{Import, MovedRow, Reshard, ReshardReply, Summary};
use tetrarch_model::{ApplyError, GroupId, NamespaceId, SlotRange};
use tetrarch_placement::{Catalog, slot_of};
use tetrarch_runtime::CollectBTree;

/// The content of the next import of one child.
pub(super) struct ChildImport {
    pub(super) rows: Vec<MovedRow>,
    /// Only the last import has one.
    pub(super) summary: Option<Summary>,
}

/// The reply of a child to an import.
pub(super) struct ImportReply {
    pub(super) child: GroupId,
    /// The index of the import in the child's log.
    pub(super) index: u64,
    pub(super) reply: ReshardReply,
}

impl Copier {
    /// Sends rows to the children, in as many imports as their size needs.
    pub(super) async fn send(&mut self, mut rows: Rows) -> Result<(), String> {
        let newest_namespace = rows.iter().filter_map(|(key, _)| namespace_of(key)).max();
        // A row may fill a command, so a long one goes alone.
        let bytes_max = command_bytes_max(self.groups.log()) / 4;
        while !rows.is_empty() {
            let ranges: Vec<SlotRange> = self.children.iter().map(|child| child.range).collect();
            let export = self.export(newest_namespace, move |exporter| {
                let imports = export_rows(&exporter, &mut rows, &ranges, bytes_max)?;
                Ok((imports, rows))
            });
            let (mut imports, unsent_rows) = export.await?;
            rows = unsent_rows;
            for import in imports.iter_mut().filter(|import| !import.rows.is_empty()) {
                import.rows.insert(0, MovedRow::CountsOverhead);
            }
            self.import(imports).await?;
        }
        Ok(())
    }

    /// Runs a function with the exporter on a blocking thread. The exporter knows the namespaces up to `newest`.
    pub(super) async fn export<T: Send + 'static>(
        &self,
        newest: Option<NamespaceId>,
        work: impl FnOnce(Exporter<'_>) -> Result<T, ApplyError> + Send + 'static,
    ) -> Result<T, String> {
        let catalog = self.catalog_with(newest).await.ok_or("the catalog of its node is behind")?;
        let groups = Arc::clone(&self.groups);
        let group = self.parent.id();
        let began = self.began;
        let export = self.groups.env().tasks.blocking(move || {
            let layouts: BTreeMap<_, _> =
                catalog.entries().map(|entry| (entry.id, entry.layout)).collect_btree();
            let locate = |namespace, key: &[u8]| {
                let layout = layouts.get(&namespace)?;
                Some((slot_of(namespace, *layout, key), layout.is_ordered()))
            };
            let clock = &groups.env().clock;
            let elapsed_ms = || clock.now().0.saturating_sub(began.0).div_ceil(NANOS_PER_MS);
            work(Exporter {
                view: &StoredRows { state: groups.state(), group },
                locate: &locate,
                allows_records_v3: true,
                copy_clock: Some(&elapsed_ms),
            })
        });
        export.await.map_err(|error| error.to_string())
    }

    /// Waits for a catalog that knows the namespaces up to `newest`; `None` if none arrives in time.
    async fn catalog_with(&self, newest: Option<NamespaceId>) -> Option<Arc<Catalog>> {
        let mut catalogs = self.groups.catalog();
        let arrived = catalogs.wait_for(|catalog| {
            catalog.as_ref().is_some_and(|catalog| newest < Some(catalog.next_namespace))
        });
        let Ok(Ok(catalog)) = tokio::time::timeout(CALL_MAX, arrived).await else { return None };
        catalog.clone()
    }

    /// Sends each child its import, unless that is empty. `imports` is in the order of the children.
    pub(super) async fn import(
        &mut self,
        imports: Vec<ChildImport>,
    ) -> Result<Vec<ImportReply>, String> {
        assert_eq!(imports.len(), self.children.len(), "an export has one import for each child");
        let groups = &self.groups;
        let parent = self.parent.id();
        let began = groups.env().clock.now();
        let mut proposals = Vec::new();
        for (child, ChildImport { rows, summary }) in self.children.iter_mut().zip(imports) {
            if rows.is_empty() && summary.is_none() {
                continue;
            }
            let import =
                Import { parent, copier: self.id, sequence: child.sequence, rows, summary };
            let command = Reshard::Import(Box::new(import));
            child.sequence += 1;
            proposals.push(async move {
                let (index, reply) = step(groups, child.id, command, began + IMPORT_MAX).await?;
                let took = groups.env().clock.now().since(began);
                child.fastest_import = child.fastest_import.min(took);
                Ok::<_, String>(ImportReply { child: child.id, index, reply })
            });
        }
        try_join_all(proposals).await
    }
}

/// Takes rows from the end of a list, at least one and about `bytes_max`. Returns an import for each range of slots.
fn export_rows(
    exporter: &Exporter<'_>,
    rows: &mut Rows,
    ranges: &[SlotRange],
    bytes_max: usize,
) -> Result<Vec<ChildImport>, ApplyError> {
    let mut children: Vec<(SlotRange, Vec<MovedRow>)> =
        ranges.iter().map(|range| (*range, Vec::new())).collect();
    let mut bytes = 0;
    while let Some((key, row)) = rows.last() {
        let row_bytes = row.as_ref().map_or(0, Bytes::len);
        if bytes > 0 && bytes + row_bytes >= bytes_max {
            break;
        }
        // This can be more than the row: an idempotency record may take a long reply along.
        bytes += exporter.add(key, row.as_ref(), &mut children)?;
        rows.pop();
    }
    Ok(children.into_iter().map(|(_, rows)| ChildImport { rows, summary: None }).collect())
}
