//! Reads the keys and values in the data directory of a stopped node.
//!
//! Promises: keys come group by group, and within a group in their order. A read holds one portion of
//! rows in memory, besides the log.

use std::ops::Bound;

use bytes::Bytes;

use super::RecoveryError;
use super::directory::{NodeDirectory, names};
use tetrarch_eventual::export::NamespaceOrigin;
use tetrarch_eventual::{OfflineShard, storage_group_id};
use tetrarch_model::eventual::{FieldTypes, KeyContent, KeyView, Sibling};
use tetrarch_model::{GroupId, LeaseId, NamespaceId, Row, end_of_prefix, rows, split_data_key};
use tetrarch_placement::{Feature, Mode};
use tetrarch_storage::{State, StorageError};

/// Rows that are read at once.
const PORTION_ROWS: usize = 1_024;

/// The keys to read.
#[derive(Clone, Debug, Default)]
pub struct KeySelection {
    /// Only of this namespace.
    pub namespace: Option<String>,
    /// Only of this group.
    pub group: Option<u64>,
    /// Only keys with this prefix.
    pub prefix: Bytes,
}

/// A key with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredKey {
    /// Its namespace.
    pub namespace: String,
    /// The key.
    pub key: Bytes,
    /// The value; the latest one if there are several.
    pub value: Bytes,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The other concurrent values of an eventual namespace.
    pub siblings: Vec<Bytes>,
    /// In a linearizable namespace: the lease or TTL with which the key expires.
    pub lease: Option<LeaseId>,
    /// In an eventual namespace: when the value expires, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// The counters and sets of a map.
    pub field_types: FieldTypes,
}

impl NodeDirectory {
    /// Passes an export file of an eventual namespace to `write`, piece by piece. If its checkpoint is damaged, the
    /// file has the writes that are still in the log.
    ///
    /// # Errors
    ///
    /// When there is no such eventual namespace, or some of its rows cannot be read.
    pub fn export(&self, name: &str, write: &mut dyn FnMut(&[u8])) -> Result<(), RecoveryError> {
        let unknown = || RecoveryError::UnknownNamespace(name.to_owned());
        let catalog = self.catalog()?.ok_or_else(unknown)?;
        let entry = catalog.namespace(name).ok_or_else(unknown)?;
        let data_type = entry.data_type.filter(|_| entry.mode == Mode::Eventual);
        let data_type = data_type.ok_or_else(|| RecoveryError::NoExport(name.to_owned()))?;
        let origin = NamespaceOrigin { cluster: catalog.cluster.0, namespace: entry.id };
        // An import of rows would delete the unreadable keys.
        let is_whole = self.lost(storage_group_id(entry.id)).is_empty();
        let has_requests = catalog.allows(Feature::SyncedRequests);
        let exported = match self.shard(&self.state(None)?, &catalog, name, entry) {
            Ok(shard) if is_whole => shard.export(name, origin, has_requests, write),
            _ => {
                let member = self.member(&catalog, entry);
                OfflineShard::export_log(&self.log, name, origin, data_type, member, write)
            }
        };
        exported.map_err(|source| RecoveryError::Shard { namespace: name.to_owned(), source })?;
        self.check_unused()
    }

    /// Passes the selected keys to `f`, with all entries of the log applied.
    ///
    /// # Errors
    ///
    /// When the namespace does not exist, or a part of the selection cannot be read.
    pub fn for_each_key(
        &self,
        selection: &KeySelection,
        f: &mut dyn FnMut(StoredKey),
    ) -> Result<(), RecoveryError> {
        let catalog = self.catalog()?;
        let names = names(catalog.as_ref());
        let named = match &selection.namespace {
            None => None,
            Some(name) => {
                let entry = catalog.as_ref().and_then(|catalog| catalog.namespace(name));
                let unknown = || RecoveryError::UnknownNamespace(name.clone());
                Some((name.as_str(), entry.ok_or_else(unknown)?))
            }
        };
        let state = self.state(None)?;
        if let Some((name, entry)) = named.filter(|(_, entry)| entry.mode == Mode::Eventual)
            && let Some(catalog) = &catalog
        {
            let shard = self.shard(&state, catalog, name, entry)?;
            let read = shard.for_each_key(&selection.prefix, &mut |key, view| {
                f(stored_key(name, key, view));
            });
            read.map_err(|source| RecoveryError::Shard { namespace: name.to_owned(), source })?;
            return self.check_unused();
        }
        let namespace = named.map(|(_, entry)| entry.id);
        let groups = self.groups();
        if let Some(wanted) = selection.group
            && !groups.iter().any(|group| group.0 == wanted)
        {
            return Err(RecoveryError::UnknownGroup(wanted));
        }
        // Parents and children of a resharding have the same keys.
        let serves = |id: &_| {
            catalog
                .as_ref()
                .is_none_or(|it| it.resharding.highest_group == 0 || it.groups.contains_key(id))
        };
        for group in groups
            .into_iter()
            .filter(|id| selection.group.map_or_else(|| serves(id), |only| only == id.0))
        {
            self.apply_log(&state, group, self.context(catalog.as_ref()))?;
            let range = data_rows(namespace, &selection.prefix);
            for_each_row(&state, group, range, &mut |id, key, row| {
                if !key.starts_with(&selection.prefix) {
                    return Ok(());
                }
                let unreadable = |error: tetrarch_model::CodecError| StorageError::Index {
                    reason: format!("a row of group {group} cannot be decoded: {error}"),
                };
                let Row { value, content_type, lease, .. } =
                    Row::decode(row).map_err(unreadable)?;
                let namespace = names.get(&id.0).cloned();
                let namespace = namespace.unwrap_or_else(|| format!("(id {id})"));
                let key = Bytes::copy_from_slice(key);
                f(StoredKey { namespace, key, value, content_type, lease, ..StoredKey::default() });
                Ok(())
            })?;
            state.drop_group(group.0)?;
        }
        self.check_unused()
    }
}

fn stored_key(namespace: &str, key: &Bytes, view: &KeyView) -> StoredKey {
    let json = || Some("application/json".to_owned());
    let text = || Some("text/plain".to_owned());
    let (value, content_type, siblings) = match &view.content {
        KeyContent::Missing => (Bytes::new(), None, Vec::new()),
        KeyContent::Value(value) => (value.value.clone(), value.content_type.clone(), Vec::new()),
        KeyContent::Siblings(all) => {
            let others = all.iter().skip(1).map(|sibling| sibling.value.clone()).collect();
            let latest = all
                .first()
                .map(|Sibling { value, content_type, .. }| (value.clone(), content_type.clone()));
            let (value, content_type) = latest.unwrap_or_default();
            (value, content_type, others)
        }
        KeyContent::Text(number) => (Bytes::from(number.clone()), text(), Vec::new()),
        KeyContent::Json(document) => (document.clone(), json(), Vec::new()),
    };
    let (namespace, key) = (namespace.to_owned(), key.clone());
    let deadline_ms = match &view.content {
        KeyContent::Value(value) => value.deadline_ms,
        KeyContent::Siblings(all) => all.first().and_then(|latest| latest.deadline_ms),
        _ => None,
    };
    let field_types = view.field_types.clone();
    StoredKey {
        namespace,
        key,
        value,
        content_type,
        siblings,
        lease: None,
        deadline_ms,
        field_types,
    }
}

/// Returns the range of data rows of a namespace, or of all, whose keys may have a prefix.
pub(super) fn data_rows(namespace: Option<NamespaceId>, prefix: &[u8]) -> (Bytes, Bytes) {
    let Some(namespace) = namespace else { return rows::kind_rows(rows::DATA) };
    let (_, end) = rows::namespace_rows(rows::DATA, namespace);
    let from = rows::data_key(namespace, prefix);
    let to = if prefix.is_empty() { None } else { end_of_prefix(&from) };
    (from, to.map_or(end.clone(), |to| to.min(end)))
}

/// Takes the namespace, the key and the row.
pub(super) type OnRow<'a> = dyn FnMut(NamespaceId, &[u8], &Bytes) -> Result<(), StorageError> + 'a;

/// Passes the data rows of a group in a range to `f`.
pub(super) fn for_each_row(
    state: &State,
    group: GroupId,
    (start, end): (Bytes, Bytes),
    f: &mut OnRow<'_>,
) -> Result<(), StorageError> {
    let mut from = Bound::Included(start);
    loop {
        let after = from.as_ref().map(|from| &from[..]);
        let (found, _index) = state.scan(group.0, after, Bound::Excluded(&end), PORTION_ROWS)?;
        for (row_key, row) in &found {
            if let Some((namespace, key)) = split_data_key(row_key) {
                f(namespace, key, row)?;
            }
        }
        let Some((last, _)) = found.last() else { return Ok(()) };
        from = Bound::Excluded(last.clone());
    }
}
