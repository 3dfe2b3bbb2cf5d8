//! Applies the command of one committed entry, to the rows of its group or to the catalog, and stores its effects.
//!
//! The *catalog* describes the cluster's nodes, namespaces and groups, and only the system group applies changes to it.
//! An *effect* is one change to a stored row. A *planted bug* is a deliberate one, which tests turn on to show that
//! they find it.
//!
//! Promises: a command that cannot be decoded stops the group, so that this replica does not diverge from the others.
//! Relies on the state machine to call it once for each index, in order.

use std::sync::Arc;

use bytes::Bytes;

use super::request_counters::{RequestCounters, writes_of};
use super::rows::BatchRows;
use super::work_meter::WorkMeter;
use crate::resharding::changed_rows::ChangedRows;
use tetrarch_model::{
    self as model, Action, Command, GroupId, MetadataCache, Outcome, Reply, Request, RequestV2,
    View,
};
use tetrarch_placement::{Catalog, CatalogCommand};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::state::Applying;
use tetrarch_storage::{Effect, StorageError};

/// The position of a command in the log, and the counters and meters of its group that applying it updates.
pub(super) struct EntryPosition<'a> {
    pub(super) group: GroupId,
    pub(super) index: u64,
    /// The index at which its leader's entries began, for a planted bug.
    pub(super) term_start: u64,
    pub(super) requests: &'a RequestCounters,
    pub(super) changed_rows: &'a ChangedRows,
    pub(super) work_meter: Option<&'a WorkMeter>,
}

impl EntryPosition<'_> {
    /// Applies a command and stores its effects.
    ///
    /// `system_catalog` is `None` outside the system group. The inner `Option` is `None` until a catalog exists.
    pub(super) fn apply(
        &self,
        cache: &mut MetadataCache,
        applying: &mut Applying<'_>,
        bytes: &Bytes,
        system_catalog: Option<&mut Option<Arc<Catalog>>>,
    ) -> Result<Outcome, StorageError> {
        let mut command = Command::decode(bytes).map_err(|error| self.stop(&error))?;
        self.requests.count_applied(writes_of(&command, bytes.len()));
        if planted::active(Bug::OnceLostOnFailover) {
            self.strip_idempotency_key(cache, &BatchRows(applying), &mut command);
        }
        let mut outcome = match (&command, system_catalog) {
            (Command::Catalog(change), Some(catalog)) => {
                self.change_catalog(catalog, change, None)?
            }
            (
                Command::Request(Request { action: Action::Catalog(change), .. })
                | Command::RequestV2(RequestV2 {
                    request: Request { action: Action::Catalog(change), .. },
                    ..
                }),
                Some(catalog),
            ) => self.change_catalog_once(cache, applying, &command, change, catalog)?,
            _ => self.change_rows(cache, &BatchRows(applying), &command, bytes.len())?,
        };
        self.changed_rows.note(&outcome.effects);
        applying.put_effects(self.index, outcome.effects.drain(..));
        // The next entry reuses the memory of the emptied list.
        cache.spare_effects = std::mem::take(&mut outcome.effects);
        Ok(outcome)
    }

    /// Applies a command of this length to the rows, and measures its work for admission control if that depends on the
    /// stored data.
    fn change_rows(
        &self,
        cache: &mut MetadataCache,
        rows: &dyn View,
        command: &Command,
        command_bytes: usize,
    ) -> Result<Outcome, StorageError> {
        let mut apply = |rows: &dyn View| model::apply(cache, rows, self.index, command);
        let work = command.request().and_then(|request| request.action.work());
        let outcome = match self.work_meter.zip(work) {
            Some((meter, work)) => meter.measure(work, command_bytes, rows, apply),
            None => apply(rows),
        };
        outcome.map_err(|error| self.stop(&error))
    }

    /// Changes the catalog, unless the request was already applied.
    fn change_catalog_once(
        &self,
        cache: &mut MetadataCache,
        applying: &Applying<'_>,
        command: &Command,
        bytes: &Bytes,
        catalog: &mut Option<Arc<Catalog>>,
    ) -> Result<Outcome, StorageError> {
        let rows = BatchRows(applying);
        if let Some(reply) =
            model::records::check(cache, &rows, command).map_err(|e| self.stop(&e))?
        {
            return Ok(Outcome { reply, effects: Vec::new(), leases: Vec::new() });
        }
        let at_ms = match command {
            Command::RequestV2(asked) => Some(asked.request.at_ms),
            _ => None,
        };
        let Outcome { reply, effects, .. } = self.change_catalog(catalog, bytes, at_ms)?;
        let mut outcome = model::records::store(cache, &rows, self.index, command, reply)
            .map_err(|error| self.stop(&error))?;
        outcome.effects.extend(effects);
        Ok(outcome)
    }

    /// Applies an encoded [`CatalogCommand`], and stores the catalog if it has changed. `at_ms` is the time of the
    /// request.
    fn change_catalog(
        &self,
        catalog: &mut Option<Arc<Catalog>>,
        bytes: &Bytes,
        at_ms: Option<u64>,
    ) -> Result<Outcome, StorageError> {
        let command = CatalogCommand::decode(bytes).map_err(|error| self.stop(&error))?;
        let mut next = catalog.as_deref().cloned().unwrap_or_default();
        let reply = match at_ms {
            Some(at_ms) => next.apply_at(&command, at_ms),
            None => next.apply(&command),
        };
        if let Some(current) = catalog.as_deref() {
            // Groups refuse requests by their epoch, and nodes write files by the format.
            assert!(
                next.epoch >= current.epoch,
                "entry {}: the catalog goes back from epoch {} to {}",
                self.index,
                current.epoch,
                next.epoch
            );
            assert!(
                !current.is_founded() || next.format() >= current.format(),
                "entry {}: the catalog goes back from format {} to {}",
                self.index,
                current.format(),
                next.format()
            );
        }
        let reply = Reply::Catalog(reply.encode());
        let mut effects = Vec::new();
        if catalog.as_ref().map(|current| current.epoch) != Some(next.epoch) {
            let key = Bytes::from_static(model::CATALOG_KEY);
            effects.push(Effect::plain(key, Some(next.encode())));
            *catalog = Some(Arc::new(next));
        }
        Ok(Outcome { reply, effects, leases: Vec::new() })
    }

    /// For a planted bug: removes the idempotency key of a request that was applied under an
    /// earlier leader.
    fn strip_idempotency_key(
        &self,
        cache: &mut MetadataCache,
        rows: &BatchRows<'_, '_>,
        command: &mut Command,
    ) {
        if let Ok(Some(Reply::Replayed { index, .. })) = model::records::check(cache, rows, command)
            && index < self.term_start
            && let Command::Request(request) | Command::RequestV2(RequestV2 { request, .. }) =
                command
        {
            request.idempotency_key = None;
        }
    }

    /// Returns the error for a committed command or a state that cannot be decoded. The group stops
    /// here, so that this replica does not diverge from the others.
    fn stop(&self, error: &dyn std::error::Error) -> StorageError {
        let Self { group, index, .. } = self;
        StorageError::Index { reason: format!("group {group}, entry {index}: {error}") }
    }
}
