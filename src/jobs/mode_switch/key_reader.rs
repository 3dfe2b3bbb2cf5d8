//! Reads all keys of a namespace of either mode, in order, a page at a time.
//!
//! Promises: every key once, if no client writes to the namespace. While rows still change, at
//! least the keys that exist throughout. Relies on the local shard, or on the groups wherever their
//! replicas are.

use bytes::{BufMut, Bytes, BytesMut};

use super::JobError;
use crate::limits::{SWITCH_PAGE_BYTES, SWITCH_PAGE_KEYS, SWITCH_STEP_MAX};
use tetrarch_eventual::{KeyPageRequest, Shard};
use tetrarch_model::Row;
use tetrarch_model::eventual::KeyView;
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::replica_read::namespace_groups::NamespaceGroups;
use tetrarch_service::replica_read::{RowFields, scan_error};
use tetrarch_service::resharding::TagGroups;
use tetrarch_service::scan::merge::MergeScan;
use tetrarch_service::scan::{Item, Scan, ScanRequest, item};
use tetrarch_service::{Context, ReadMode, Service};

/// The contents of a key.
#[derive(Clone, Debug)]
pub(super) enum StoredKey {
    /// The contents of an eventual key.
    View(KeyView),
    /// The row of a linearizable key.
    Row(Row),
}

/// The remaining keys.
pub(super) enum KeyReader {
    /// Keys of a shard, from this key on; `None` when there are no more.
    Shard { shard: Shard, from: Option<Bytes> },
    /// Keys of the groups.
    Groups(Box<MergeScan>, TagGroups),
}

impl KeyReader {
    /// Starts a read of all keys of a namespace.
    pub(super) async fn of(
        service: &Service,
        catalog: &Catalog,
        name: &str,
        entry: &NamespaceEntry,
    ) -> Result<Self, JobError> {
        let coordinator = &service.coordinator;
        if entry.mode == Mode::Eventual {
            let shard = coordinator.shards.shard(entry.id);
            let shard = shard
                .ok_or_else(|| JobError::wait("the namespace is not open on this node yet"))?;
            return Ok(Self::Shard { shard, from: Some(Bytes::new()) });
        }
        // Each page shows the current rows: nothing changes, and a view could be trimmed before its
        // end.
        let namespace =
            NamespaceGroups { recorded: false, ..NamespaceGroups::of_entry(catalog, name, entry) };
        let request = ScanRequest {
            fields: RowFields::Rows,
            read: ReadMode::Linearizable,
            ..Default::default()
        };
        let context = Context::new(coordinator.env.clock.now() + SWITCH_STEP_MAX, "switch");
        let scan = Scan {
            query_context: &service.query_context,
            namespace: &namespace,
            request: &request,
        };
        Ok(Self::Groups(Box::new(scan.begin(SWITCH_PAGE_KEYS, &context).await?), namespace.tags))
    }

    /// Returns the index of each group that the pages so far reflect; none for an eventual namespace.
    pub(super) fn view(&self) -> SnapshotPosition {
        match self {
            Self::Shard { .. } => SnapshotPosition::new(),
            Self::Groups(merge, _) => merge.view(),
        }
    }

    /// Returns the next keys; empty at the end.
    pub(super) async fn next(
        &mut self,
        service: &Service,
    ) -> Result<Vec<(Bytes, StoredKey)>, JobError> {
        match self {
            Self::Shard { shard, from } => {
                // Pages that only have deleted keys are skipped.
                while let Some(begin) = from.take() {
                    let page_request = KeyPageRequest {
                        from: begin,
                        to: None,
                        reverse: false,
                        limit: SWITCH_PAGE_KEYS,
                        bytes_max: SWITCH_PAGE_BYTES,
                    };
                    let page = shard.page(page_request).await;
                    let page = page.map_err(|error| JobError::Wait(error.to_string()))?;
                    *from = page.next.map(|last| after(&last));
                    if !page.keys.is_empty() {
                        let keys = page.keys.into_iter();
                        return Ok(keys.map(|(key, view)| (key, StoredKey::View(view))).collect());
                    }
                }
                Ok(Vec::new())
            }
            Self::Groups(merge, tags) => {
                let deadline = service.coordinator.env.clock.now() + SWITCH_STEP_MAX;
                let taken = merge.take(SWITCH_PAGE_KEYS, SWITCH_PAGE_BYTES, deadline).await;
                let mut found = Vec::new();
                for merged in taken.map_err(scan_error)? {
                    if let Item::Key { key, row: Some(row), .. } = item(merged, *tags)? {
                        found.push((key, StoredKey::Row(row)));
                    }
                }
                Ok(found)
            }
        }
    }
}

/// Returns the first key above this one.
fn after(key: &Bytes) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}
