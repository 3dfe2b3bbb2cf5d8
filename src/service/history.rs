//! Lists the versions of a key, and reads one of them.
//!
//! Promises: both are linearizable, and follow the key through reshardings. A state that the history cannot
//! determine is refused. The id of a version is the log index of its change, plus a base for each generation of the
//! history, so that no id from before a restore or a mode switch names a version. Relies on the caller to reserve
//! [`HISTORY_READ_BYTES`], and on the catalog for the time at which a history begins.

pub mod deadlines;
pub mod limits;
mod walk;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::ttl_states::TtlVersion;
use crate::replica_read::{
    DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaResponse, scan_error, unexpected_response,
};
use crate::{
    Context, ErrorCode, ErrorKind, Homes, Kind, ReadMode, ReadResult, Service, ServiceError,
    across_resharding,
};
use deadlines::Deadlines;
use limits::{PARENT_MARGIN_MS, RETRY_MARGIN_MS_MAX};
use tetrarch_model::{GroupId, NamespaceId, Row, Slot, data_key};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_storage::state::TimeIndex;
use walk::{KeyLog, Source};

pub use limits::{HISTORY_PAGE_VERSIONS_MAX, HISTORY_READ_BYTES};

/// A past state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum VersionAt {
    /// The state of the version with this id.
    Id(u64),
    /// The state at this time, in milliseconds since 1970.
    Time(u64),
}

/// A version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// A log index at which the key had this state: that of the change, unless the version is initial.
    pub id: u64,
    /// The kind of the change.
    pub kind: Kind,
    /// The time of the change; `None` for a deletion from before catalog format 4.
    pub at_ms: Option<u64>,
    /// The row; `None` after a deletion.
    pub row: Option<Row>,
    /// Whether the key had this row when its retained history began.
    pub is_initial: bool,
    /// When its TTL ends, or would have ended; `None` without one, or if that is not known.
    pub expires_at_ms: Option<u64>,
}

/// A page of the versions of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionPage {
    /// The versions, the newest first.
    pub versions: Vec<Version>,
    /// The value of `below` for the next page, if there is one.
    pub next: Option<u64>,
    /// The time from which the history is complete, as far as this page shows.
    pub earliest_ms: u64,
    /// The group that the key's ETags name.
    pub tag_group: GroupId,
}

impl VersionPage {
    async fn add_deadlines(
        &mut self,
        key: &Bytes,
        deadlines: &Deadlines<'_>,
    ) -> Result<(), ServiceError> {
        let mut asked: Vec<TtlVersion> = Vec::new();
        let mut fields = Vec::new();
        // The next newer version has ended the lease, unless it has kept it.
        let mut newer_id = u64::MAX;
        for Version { id, row, expires_at_ms, .. } in &mut self.versions {
            if let Some(version) = row.as_ref().and_then(|row| TtlVersion::of(|| key.clone(), row))
            {
                let below = match asked.last().filter(|newer| newer.lease == version.lease) {
                    Some(newer) => newer.below,
                    None => newer_id.saturating_add(1),
                };
                asked.push(TtlVersion { below, ..version });
                fields.push(expires_at_ms);
            }
            newer_id = *id;
        }
        if deadlines.query_context.env.cluster_time().known_ms().is_some() {
            for (field, expiry) in fields.into_iter().zip(deadlines.read(&asked).await?) {
                *field = expiry.deadline_ms();
            }
        }
        Ok(())
    }
}

impl Service {
    /// Returns the first page of a key's versions, or the page below `next` of an earlier one. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the namespace is eventual or keeps no history, or a group does not respond.
    #[boxed]
    pub async fn key_history(
        &self,
        name: &str,
        key: Bytes,
        below: Option<u64>,
        limit: usize,
        context: Context,
    ) -> Result<VersionPage, ServiceError> {
        let key = &key;
        let context = &context;
        let limit = limit.clamp(1, HISTORY_PAGE_VERSIONS_MAX);
        let attempt = || async move {
            let (log, namespace) = self.key_log(name, key, context).await?;
            let mut page = log.page(below, limit).await?;
            let view = &[(log.present.group, log.present.index)].into();
            let deadlines = Deadlines {
                query_context: &self.query_context,
                namespace: &namespace,
                view,
                until: context.deadline,
            };
            page.add_deadlines(&log.key, &deadlines).await?;
            for version in &mut page.versions {
                version.id += log.id_base;
            }
            Ok::<_, ServiceError>(page)
        };
        across_resharding!(self.coordinator, context, attempt().boxed().await)
    }

    /// Reads a past state of a key. The index of the result is the present one. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As [`Self::key_history`]; `BeforeHistory` if the state is not retained; `key_not_found` for an id that
    /// names neither a row nor a deletion.
    #[boxed]
    pub async fn read_version(
        &self,
        name: &str,
        key: Bytes,
        at: VersionAt,
        context: Context,
    ) -> Result<ReadResult, ServiceError> {
        self.read_past(name, &key, at, false, &context).await
    }

    /// Does the same. If the id must be listed, it refuses a number between two ids.
    #[boxed]
    pub async fn read_past(
        &self,
        name: &str,
        key: &Bytes,
        at: VersionAt,
        must_be_listed: bool,
        context: &Context,
    ) -> Result<ReadResult, ServiceError> {
        let attempt = || async move {
            let (log, _) = self.key_log(name, key, context).await?;
            let row = match at {
                VersionAt::Id(id) if must_be_listed => log.row_of_listed_version(id).await?,
                VersionAt::Id(id) => log.row_of_version(id).await?,
                VersionAt::Time(at_ms) => log.row_at_time(at_ms).await?,
            };
            Ok::<_, ServiceError>(ReadResult { row, expires_in_ms: None, ..log.present })
        };
        across_resharding!(self.coordinator, context, attempt().boxed().await)
            .map_err(|error| self.with_retry_margin(name, error))
    }

    /// Makes a refusal name a time that does not expire before the client can retry with it.
    pub fn with_retry_margin(&self, name: &str, mut error: ServiceError) -> ServiceError {
        if let ErrorKind::BeforeHistory { earliest_ms } = &mut error.kind
            && let Some(catalog) = self.catalog()
            && let Some(entry) = catalog.namespace(name)
        {
            let history_ms = entry.history_ms;
            let age_ms = history_ms - RETRY_MARGIN_MS_MAX.min(history_ms / 10);
            *earliest_ms = self.env().cluster_time().ms.saturating_sub(age_ms).max(*earliest_ms);
        }
        error
    }

    /// Returns a namespace whose history can be read, a catalog with all its changes, and the earliest time that this
    /// allows.
    #[boxed]
    pub async fn history_of(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<(NamespaceGroups, Arc<Catalog>, u64), ServiceError> {
        let mut catalog = Arc::clone(&Homes(self).routes_of(name, context).await?.catalog);
        loop {
            let namespace = NamespaceGroups::of(&catalog, name)?;
            let history_ms = catalog.namespace(name).map_or(0, |entry| entry.history_ms);
            if history_ms == 0 {
                let reason = format!(
                    "namespace {name:?} keeps no history: enable it with `tetrarch ns set --history`"
                );
                return Err(ErrorKind::Rejected { code: ErrorCode::WatchOff, reason }.into());
            }
            if let Some(start_ms) = catalog.history_start_ms(namespace.id) {
                // Without the time, the replicas decide what is too old.
                let now_ms = self.env().cluster_time().known_ms().unwrap_or(0);
                let kept_ms = now_ms.saturating_sub(history_ms);
                return Ok((namespace, catalog, start_ms.max(kept_ms)));
            }
            let later = self.query_context.catalog_at(catalog.epoch + 1, context.deadline).await;
            catalog = later.map_err(|_late| ErrorKind::Unavailable {
                reason: format!("the history of namespace {name:?} is still being started: retry"),
            })?;
        }
    }

    /// Returns where a time falls in a group's history of a namespace. A dropped group is `Resharded`.
    #[boxed]
    pub async fn index_at(
        &self,
        namespace: NamespaceId,
        (group, at_least): (GroupId, u64),
        at_ms: u64,
        context: &Context,
    ) -> Result<TimeIndex, ServiceError> {
        let query = ReplicaQuery::IndexAt { partition: data_key(namespace, b""), at_ms, at_least };
        match self.query_context.reader.query(group, query, context.deadline).await {
            Ok(ReplicaResponse::TimeIndex(found)) => Ok(found),
            Ok(other) => Err(scan_error(unexpected_response(group, &other))),
            Err(ReplicaReadError::Gone { floor: DROPPED_FLOOR, .. }) => {
                Err(ErrorKind::Resharded.into())
            }
            Err(ReplicaReadError::Gone { floor, all, .. }) => Err(before_history(floor, all)),
            Err(error) => Err(scan_error(error)),
        }
    }

    /// Reads the present row of a key, and finds the groups that have its history.
    async fn key_log(
        &self,
        name: &str,
        key: &Bytes,
        context: &Context,
    ) -> Result<(KeyLog, NamespaceGroups), ServiceError> {
        let (namespace, catalog, earliest_ms) = self.history_of(name, context).boxed().await?;
        let present =
            self.get(name, key.clone(), ReadMode::Linearizable, context.clone()).boxed().await?;
        let slot = namespace.tags.slot(key);
        let start_ms = catalog.history_start_ms(namespace.id);
        // The read may have been routed by a newer catalog.
        let is_same =
            self.with_catalog(|newest| keeps_same_history(newest, name, namespace.id, start_ms));
        if is_same != Some(true) || catalog.group_of(slot) != Some(present.group) {
            return Err(ErrorKind::Resharded.into());
        }
        let mut sources = sources(&catalog, slot, (present.group, present.index), earliest_ms);
        if let Some(oldest) = sources.last_mut() {
            oldest.start = oldest.start.max(catalog.restores.min_index(namespace.id, oldest.group));
        }
        let erased = sources
            .iter()
            .map(|source| (source.group, catalog.history_start_index(namespace.id, source.group)))
            .collect_btree();
        let log = KeyLog {
            id_base: catalog.version_id_base(namespace.id),
            reader: Arc::clone(&self.query_context.reader),
            deadline: context.deadline,
            key: data_key(namespace.id, key),
            sources,
            present,
            start_ms: start_ms.unwrap_or(0),
            earliest_ms,
            was_off: namespace.recorded_since > 0,
            erased,
        };
        Ok((log, namespace))
    }
}

/// Returns whether a name still belongs to a namespace, whose history is still on and begins at the same time.
fn keeps_same_history(
    catalog: &Catalog,
    name: &str,
    id: NamespaceId,
    start_ms: Option<u64>,
) -> bool {
    let Some(entry) = catalog.namespace(name) else { return false };
    entry.id == id && entry.history_ms > 0 && catalog.history_start_ms(id) == start_ms
}

/// Returns a group and its ancestors that have owned a slot since about a time, the newest first.
fn sources(
    catalog: &Catalog,
    slot: Slot,
    (group, end): (GroupId, u64),
    since_ms: u64,
) -> Vec<Source> {
    let mut sources = Vec::new();
    let mut oldest = Source { group, start: 0, end };
    for past in catalog.resharding.lineage.iter().rev() {
        let Some((_, start)) = past.children.get(&oldest.group) else { continue };
        oldest.start = *start;
        let committed_ms = catalog.committed_ms(past.id);
        let is_recent =
            committed_ms.is_none_or(|ms| ms >= since_ms.saturating_sub(PARENT_MARGIN_MS));
        let mut parents = past.parents.iter();
        let parent =
            parents.find(|(_, (entry, _))| entry.range().is_some_and(|range| range.contains(slot)));
        let Some((group, (_, seal))) = parent.filter(|_| is_recent) else { break };
        sources.push(oldest);
        oldest = Source { group: *group, start: 0, end: *seal };
    }
    sources.push(oldest);
    sources
}

/// Returns the error for a state that is too old for all replicas, or only for those that have responded.
fn before_history(earliest_ms: u64, have_all_responded: bool) -> ServiceError {
    if have_all_responded {
        return ErrorKind::BeforeHistory { earliest_ms }.into();
    }
    let reason = "the history of the reachable replicas is too short, and another replica does not \
                  respond: retry, or choose a later time";
    ErrorKind::Unavailable { reason: reason.to_owned() }.into()
}
