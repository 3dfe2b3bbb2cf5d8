//! Writes the blocks of a restore: divides their keys among the groups, in few log entries and without history.
//!
//! Promises: only the run that fills a closed namespace can write. An invalid block writes nothing. Before the
//! namespace opens, each of its groups notes the gap in its history, so a backup that follows their changes reads
//! the rows again. Until then such a backup goes on, since it leaves the namespace out.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::limits::{
    LOAD_ENTRY_BYTES_MAX, LOAD_ENTRY_KEYS_MAX, LOAD_PARALLEL_MAX, LOAD_TTL_WEIGHT,
};
use crate::Jobs;
use tetrarch_model::load::{BlockRow, Load, encode_block};
use tetrarch_model::{Action, Command, GroupId, NamespaceSpec, Reply, Slot};
use tetrarch_placement::restore::is_restore_alias;
use tetrarch_placement::{Catalog, Mode, slot_of};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::limits::EPOCH_FENCE_PARALLEL_MAX;
use tetrarch_service::request::namespace_spec;
use tetrarch_service::routing::forward::GroupRequest;
use tetrarch_service::routing::full_disk::FullDiskWaits;
use tetrarch_service::routing::retry::lost_attempt::execute_after;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::{Context, check_key, no_catalog};

/// The rows of one log entry.
#[derive(Default)]
struct Entry<'a> {
    rows: Vec<&'a BlockRow<'a>>,
    slots: Vec<Slot>,
    weight: usize,
    bytes: usize,
}

impl Jobs {
    /// Puts rows into the namespace that the alias of a restore run stands for.
    ///
    /// # Errors
    ///
    /// When another run has taken over, or a row is invalid: nothing is written then.
    /// After an unknown outcome, any of the rows may be.
    ///
    /// # Panics
    ///
    /// If the keys do not ascend, as those of a decoded block do. Such an entry would stop its group.
    #[boxed]
    pub async fn restore_block(
        &self,
        alias: &str,
        rows: &[BlockRow<'_>],
        context: &Context,
    ) -> Result<(), ServiceError> {
        assert!(rows.is_sorted_by(|a, b| a.key < b.key), "the keys of a block ascend");
        if !is_restore_alias(alias) {
            let reason = "only a restore writes blocks: put the `prefix` of its run in front of the namespace";
            return Err(ErrorKind::Invalid { reason: reason.to_owned() }.into());
        }
        let routes = self.coordinator.linearizable_routing_table(alias, context).await?;
        let entries = divide(&routes, alias, rows)?;
        let waits = FullDiskWaits::default();
        let loads: Vec<_> = entries
            .iter()
            .map(|entry| self.propose_load(alias, entry, &routes, &waits, context))
            .collect();
        let results: Vec<_> =
            stream::iter(loads).buffer_unordered(LOAD_PARALLEL_MAX).collect().await;
        let is_full = |result: &Result<(), ServiceError>| {
            matches!(result, Err(ServiceError { kind: ErrorKind::DiskFull { .. }, .. }))
        };
        let has_one_outcome = results.len() == 1 || results.iter().all(is_full);
        let Some(error) = results.into_iter().find_map(Result::err) else { return Ok(()) };
        Err(if has_one_outcome { error } else { error.of_part() })
    }

    async fn propose_load(
        &self,
        alias: &str,
        entry: &Entry<'_>,
        divided_by: &RoutingTable,
        waits: &FullDiskWaits,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let router = |routes: &RoutingTable| {
            let namespace = routes.writable(alias)?;
            routes.check_same_groups(divided_by)?;
            let space =
                NamespaceSpec { recorded: false, ..namespace_spec(&routes.catalog, namespace) };
            let target = Target::Slot(*entry.slots.first().expect("an entry has a row"));
            let block = encode_block(entry.rows.iter().map(|row| **row));
            let action = Action::Load(space, Load { slots: entry.slots.clone(), block });
            self.coordinator.proposal(routes, target, namespace.id, action, None)
        };
        let mut lost = None;
        let result =
            execute_after(&self.coordinator, context, &router, None, &mut lost, waits).await;
        if let Some(lost) = lost {
            return Err(ErrorKind::OutcomeUnknown { reason: lost.reason }.into());
        }
        let result = result?.proposal_result()?;
        match &result.reply {
            // The rows are checked, and the namespace has no quota yet.
            Reply::Many(rejections) if rejections.is_empty() => Ok(()),
            _ => Err(result.unexpected()),
        }
    }

    /// Notes the gap in the history of each group to which a run, or one before it, may have written blocks.
    pub(super) async fn note_history_gaps(
        &self,
        catalog: &Catalog,
        run: u64,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let noted = stream::iter(loaded_groups(catalog, run)).map(|group| async move {
            let router = |_: &RoutingTable| -> Result<RoutedRequest, ServiceError> {
                let request = GroupRequest::Propose(Command::HistoryGap.encode());
                Ok(RoutedRequest::idempotent(Target::Group(group), request))
            };
            execute_with_retry(&self.coordinator, context, &router).await.map(drop)
        });
        noted.buffer_unordered(EPOCH_FENCE_PARALLEL_MAX).try_collect().await
    }
}

/// Returns the groups of those namespaces of a run that take blocks.
fn loaded_groups(catalog: &Catalog, run: u64) -> BTreeSet<GroupId> {
    let restores = catalog.restores.unfinished.iter();
    restores
        .filter(|(_, restore)| restore.run == run)
        .filter_map(|(name, _)| catalog.namespaces.get(name))
        .filter(|entry| entry.mode == Mode::Linearizable && !entry.layout.is_etcd())
        .flat_map(|entry| catalog.groups_of(entry))
        .collect_btree()
}

/// Checks rows, and divides them into log entries.
fn divide<'a>(
    routes: &RoutingTable,
    alias: &str,
    rows: &'a [BlockRow<'a>],
) -> Result<Vec<Entry<'a>>, ServiceError> {
    let namespace = routes.writable(alias)?;
    let (mut full, mut open) = (Vec::new(), BTreeMap::<GroupId, Entry<'a>>::new());
    for row in rows {
        check_key(row.key, namespace.limits)?;
        let limit = namespace.limits.value_bytes_max;
        if row.value.len() as u64 > limit {
            return Err(ErrorKind::TooLarge { limit }.into());
        }
        let slot = slot_of(namespace.id, namespace.layout, row.key);
        let entry = open.entry(routes.group(slot).ok_or_else(no_catalog)?).or_default();
        let is_full =
            entry.weight >= LOAD_ENTRY_KEYS_MAX || entry.bytes + row.bytes() > LOAD_ENTRY_BYTES_MAX;
        if is_full && !entry.rows.is_empty() {
            full.push(std::mem::take(entry));
        }
        entry.weight += if row.ttl_ms == 0 { 1 } else { LOAD_TTL_WEIGHT };
        entry.bytes += row.bytes();
        entry.rows.push(row);
        entry.slots.push(slot);
    }
    full.extend(open.into_values());
    Ok(full)
}
