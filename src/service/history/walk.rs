//! Reads the changes of one key backwards, from its present group through the parents.
//!
//! A *parent* is a group that owned the key before a split or a merge. The id of a version is the log index of its
//! change. The *floor* is the index up to which the history lacks changes. The *initial version* is the row that the
//! oldest known change has replaced.
//!
//! Promises: a walk continues in a parent only if the child has lost no change. It ends at a gap: a change from
//! before the start of the history whose row is not the one that its successor replaced, or a write of a restore. It
//! holds one response of a replica at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use tetrarch_model::floor::FLOOR_MIN;
use tetrarch_model::{GroupId, Row, data_key, split_data_key};
use tetrarch_placement::generations::RANGE_IDS;
use tetrarch_runtime::Instant;
use tetrarch_storage::state::{KeyChanges, KeyChangesQuery, KeyVersion};

use super::limits::{HISTORY_PAGE_BYTES, HISTORY_PAGE_VERSIONS_MAX};
use super::{Version, VersionPage, before_history};
use crate::replica_read::{
    DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaReader, ReplicaResponse, scan_error,
    unexpected_response,
};
use crate::{ErrorCode, ErrorKind, Kind, ReadResult, ServiceError, internal};

/// A group that has owned the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) group: GroupId,
    /// An index before the group's first write.
    pub(super) start: u64,
    /// The index that a replica must have applied: that of the present row, or the seal.
    pub(super) end: u64,
}

/// The history of a key up to one linearizable read.
#[derive(Debug)]
pub(super) struct KeyLog {
    pub(super) reader: Arc<dyn ReplicaReader>,
    pub(super) deadline: Instant,
    /// The row key.
    pub(super) key: Bytes,
    /// The groups, the newest first.
    pub(super) sources: Vec<Source>,
    pub(super) present: ReadResult,
    /// The time from which all writes are recorded. It is noted a moment late, so older changes are listed too.
    pub(super) start_ms: u64,
    /// The earliest time that the catalog allows.
    pub(super) earliest_ms: u64,
    /// Whether the namespace once kept no history.
    pub(super) was_off: bool,
    /// By group, the index up to which changes are not part of the history.
    pub(super) erased: BTreeMap<GroupId, u64>,
    /// What the ids of versions have beyond their log indexes.
    pub(super) id_base: u64,
}

impl KeyLog {
    /// Returns the newest versions, or those below a listed change.
    pub(super) async fn page(
        &self,
        below: Option<u64>,
        limit: usize,
    ) -> Result<VersionPage, ServiceError> {
        // The listed change is read again, for the row that it replaced, and one more shows whether a page follows.
        let mut walk = self.walk(below.unwrap_or(u64::MAX), limit + 2);
        if let Some(id) = below {
            match walk.older().await? {
                Some(listed) if listed.id == id => {}
                Some(_) => {
                    let reason = "the cursor is not of this key's history: begin again without it";
                    return Err(ErrorKind::InvalidCursor { reason: reason.to_owned() }.into());
                }
                // It has expired meanwhile, and so have all older versions.
                None => walk.row = None,
            }
        }
        let mut versions: Vec<Version> = Vec::new();
        let mut next = None;
        let mut bytes = 0;
        while let Some(version) = walk.older().await?.or_else(|| walk.take_initial()) {
            if versions.len() >= limit || bytes >= HISTORY_PAGE_BYTES {
                next = versions.last().map(|last| last.id);
                break;
            }
            bytes += version.row.as_ref().map_or(0, |row| self.key.len() + row.value.len());
            versions.push(version);
        }
        let earliest_ms = walk.earliest_ms();
        Ok(VersionPage { versions, next, earliest_ms, tag_group: self.present.tag_group })
    }

    /// Returns the row at a time.
    pub(super) async fn row_at_time(&self, at_ms: u64) -> Result<Option<Row>, ServiceError> {
        // A time that is too early needs the walk as well: the replicas may begin later than the catalog says.
        let until_ms = at_ms.max(self.earliest_ms);
        let mut walk = Walk { until_ms: Some(until_ms), ..self.walk(u64::MAX, 1) };
        let mut found = walk.older().await?;
        if at_ms < self.earliest_ms {
            return Err(before_history(walk.earliest_ms(), true));
        }
        let may_precede_gap =
            found.as_ref().is_some_and(|change| self.may_precede_gap(change.at_ms));
        if walk.has_met_erased || may_precede_gap {
            // Only a walk that skips no change detects a gap.
            walk = self.walk(u64::MAX, HISTORY_PAGE_VERSIONS_MAX);
            found = walk.find(|change| change.at_ms.is_none_or(|ms| ms <= at_ms)).await?;
        }
        match found {
            Some(version) => Ok(version.row),
            None if walk.floor_ms <= at_ms => Ok(walk.row),
            None => Err(walk.too_old()),
        }
    }

    /// Does what [`Self::row_of_version`] does, but refuses a number between two ids: it may be a write counter. The
    /// initial version has several, since its id depends on when it was listed.
    pub(super) async fn row_of_listed_version(&self, id: u64) -> Result<Option<Row>, ServiceError> {
        let row = self.row_of_version(id).await?;
        let index = id - self.id_base;
        match self.walk(index, 1).older().await? {
            Some(change) if change.id != index && change.row == row => Err(no_version(id)),
            _ => Ok(row),
        }
    }

    /// Returns the row of an id; `None` only for that of a deletion. Any other number from before the key's creation is
    /// an error, or a rollback to a mistyped id would delete the key.
    pub(super) async fn row_of_version(&self, asked: u64) -> Result<Option<Row>, ServiceError> {
        let id = self.index_of_id(asked)?;
        // An initial version has the index before the oldest change.
        let mut walk = self.walk(id.saturating_add(1), 1);
        let mut found = walk.older().await?;
        if found.take_if(|change| change.id > id).is_some() {
            if walk.row.is_some() {
                return Ok(walk.row);
            }
            found = walk.older().await?;
        }
        found = found.filter(|change| change.id == id || !self.may_precede_gap(change.at_ms));
        if found.is_none() && id >= walk.floor {
            walk = self.walk(u64::MAX, HISTORY_PAGE_VERSIONS_MAX);
            found = walk.find(|change| change.id <= id).await?;
        }
        let row = match found {
            Some(version) if version.id == id => return Ok(version.row),
            Some(version) => version.row,
            None if id < walk.floor || walk.may_row_be_later_than(id) => return Err(walk.too_old()),
            None => walk.row.take(),
        };
        match row {
            Some(row) => Ok(Some(row)),
            None if self.precedes_namespace(id).await? => Err(walk.too_old()),
            None => Err(no_version(asked)),
        }
    }

    /// Returns the log index that the id of a version stands for.
    fn index_of_id(&self, id: u64) -> Result<u64, ServiceError> {
        let Some(index) = id.checked_sub(self.id_base) else {
            return Err(before_history(self.earliest_ms, true));
        };
        if index <= self.present.index {
            return Ok(index);
        }
        let is_of_other_generation = self.id_base > 0 && index >= RANGE_IDS;
        if is_of_other_generation {
            return Err(before_history(self.earliest_ms, true));
        }
        Err(no_version(id))
    }

    /// Returns whether an index is before the first change of a namespace that has not always existed.
    async fn precedes_namespace(&self, index: u64) -> Result<bool, ServiceError> {
        let Some(&Source { group, end, .. }) = self.sources.last() else { return Ok(false) };
        let Some((namespace, _)) = split_data_key(&self.key) else { return Ok(false) };
        if self.start_ms == 0 {
            return Ok(false);
        }
        let query = ReplicaQuery::IndexAt {
            partition: data_key(namespace, b""),
            at_ms: self.start_ms - 1,
            at_least: end,
        };
        match self.reader.query(group, query, self.deadline).await {
            Ok(ReplicaResponse::TimeIndex(found)) => {
                Ok(index < found.first_later.unwrap_or(end + 1))
            }
            Ok(_) | Err(ReplicaReadError::Gone { .. }) => Ok(false),
            Err(error) => Err(scan_error(error)),
        }
    }

    /// Returns whether unrecorded writes may have followed a change of this time.
    fn may_precede_gap(&self, at_ms: Option<u64>) -> bool {
        self.start_ms > 0 && at_ms.is_none_or(|ms| ms <= self.start_ms)
    }

    /// Begins a walk at an index, or at the present if that is lower.
    fn walk(&self, from: u64, limit: usize) -> Walk<'_> {
        let from = from.min(self.present.index);
        let knows_row = from == self.present.index;
        let mut sources = self.sources.as_slice();
        while let [child, parents @ ..] = sources
            && !parents.is_empty()
            && from <= child.start
        {
            sources = parents;
        }
        Walk {
            log: self,
            sources,
            below: from + 1,
            limit,
            until_ms: None,
            pending: VecDeque::new(),
            row: self.present.row.clone().filter(|_| knows_row),
            row_index: knows_row.then_some(from),
            floor: 0,
            floor_ms: 0,
            longest_from_ms: None,
            have_all_responded: true,
            has_met_erased: false,
        }
    }
}

fn no_version(id: u64) -> ServiceError {
    let reason = format!(
        "the key has no version with the id {id}: its history lists the ids, which are not the write counter in \
         `version` and KV-Version"
    );
    ErrorKind::Rejected { code: ErrorCode::KeyNotFound, reason }.into()
}

/// A position in the history of a key.
#[derive(Debug)]
struct Walk<'a> {
    log: &'a KeyLog,
    /// The groups that are still to be read.
    sources: &'a [Source],
    below: u64,
    /// The most changes of one response.
    limit: usize,
    /// Makes the replicas skip later changes. The walk then detects no gap.
    until_ms: Option<u64>,
    /// The changes that are read, and not yet returned.
    pending: VecDeque<Version>,
    /// The row before all changes that were read.
    row: Option<Row>,
    /// An index at which the key had that row; `None` while the row is unknown.
    row_index: Option<u64>,
    /// The index up to which changes are missing, as far as the walk has seen.
    floor: u64,
    /// The time up to which they are.
    floor_ms: u64,
    /// Where the longest history of the current group begins, if no replica reaches back as far as wanted.
    longest_from_ms: Option<u64>,
    have_all_responded: bool,
    /// Whether a response had an erased change, or the row that one replaced.
    has_met_erased: bool,
}

impl Walk<'_> {
    /// Returns the next older change.
    async fn older(&mut self) -> Result<Option<Version>, ServiceError> {
        while self.pending.is_empty() {
            let Some(source) = self.sources.first().copied() else { break };
            let found = self.read(source).await?;
            self.accept(source, &found)?;
        }
        Ok(self.pending.pop_front())
    }

    /// Returns the next older change that meets a condition.
    async fn find(
        &mut self,
        is_wanted: impl Fn(&Version) -> bool + Send,
    ) -> Result<Option<Version>, ServiceError> {
        while let Some(version) = self.older().await? {
            if is_wanted(&version) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Returns the row that precedes the oldest change, once.
    fn take_initial(&mut self) -> Option<Version> {
        let id = self.row_index?;
        let row = self.row.take()?;
        let at_ms = Some(row.modified_ms);
        Some(Version {
            id,
            kind: Kind::Put,
            at_ms,
            row: Some(row),
            is_initial: true,
            expires_at_ms: None,
        })
    }

    /// Returns whether the row before all changes that were read may have been written after an index.
    fn may_row_be_later_than(&self, index: u64) -> bool {
        let Some(row) = &self.row else { return false };
        if row.write_index < FLOOR_MIN {
            return row.write_index > index;
        }
        // Above a floor, the number of a write is no log index. A row from a gap is then known only since its end.
        self.log.was_off && index <= self.floor && Some(index) != self.row_index
    }

    fn earliest_ms(&self) -> u64 {
        self.log.earliest_ms.max(self.floor_ms)
    }

    fn too_old(&self) -> ServiceError {
        before_history(self.earliest_ms(), self.have_all_responded)
    }

    /// Reads the next changes at a replica that reaches back far enough, or else at the one with the longest history.
    async fn read(&mut self, source: Source) -> Result<KeyChanges, ServiceError> {
        let log = self.log;
        let group = source.group;
        loop {
            let query = ReplicaQuery::KeyChanges {
                query: KeyChangesQuery {
                    key: log.key.clone(),
                    below: self.below,
                    limit: self.limit,
                    bytes_max: HISTORY_PAGE_BYTES,
                    until_ms: self.until_ms,
                },
                at_least: source.end,
                complete_from_ms: self.longest_from_ms.or(self.until_ms).unwrap_or(log.earliest_ms),
            };
            match log.reader.query(group, query, log.deadline).await {
                Ok(ReplicaResponse::KeyChanges(found)) => return Ok(found),
                Ok(other) => return Err(scan_error(unexpected_response(group, &other))),
                Err(ReplicaReadError::Gone { floor: DROPPED_FLOOR, .. }) => {
                    return Err(ErrorKind::Resharded.into());
                }
                Err(ReplicaReadError::Gone { floor, all, .. }) => {
                    self.longest_from_ms = Some(floor);
                    self.have_all_responded = all;
                }
                Err(error) => return Err(scan_error(error)),
            }
        }
    }

    /// Moves past the changes of a response, or lowers the limit so that they are read again.
    fn accept(&mut self, source: Source, found: &KeyChanges) -> Result<(), ServiceError> {
        let group = source.group;
        let erased = self.log.erased.get(&group).copied().unwrap_or(0);
        self.has_met_erased |= reaches_down_to(found, erased);

        // Only the first change of a response can be compared with the row that its successor replaced.
        let mut after_first = found.versions.iter().skip(1);
        let doubtful = after_first
            .position(|change| change.index <= erased || self.log.may_precede_gap(change.at_ms));
        if let Some(position) = doubtful {
            self.limit = position + 1;
            return Ok(());
        }
        if let Some(first) = found.versions.first()
            && self.is_beyond_gap(group, first, erased)?
        {
            self.end_at_gap(first, erased);
            return Ok(());
        }

        for change in &found.versions {
            self.pending.push_back(version_of(group, change)?);
        }
        if let Some((index, row)) = &found.replaced {
            self.row = decode_row(group, row.as_ref())?;
            self.row_index = Some(index.saturating_sub(1));
        }
        self.advance(source, found);
        Ok(())
    }

    /// Returns whether the next change is erased, or unrecorded writes separate it from those that were read.
    fn is_beyond_gap(
        &self,
        group: GroupId,
        change: &KeyVersion,
        erased: u64,
    ) -> Result<bool, ServiceError> {
        if self.until_ms.is_some() {
            return Ok(false);
        }
        if change.index <= erased {
            return Ok(true);
        }
        if self.row_index.is_none() || !self.log.may_precede_gap(change.at_ms) {
            return Ok(false);
        }
        Ok(decode_row(group, change.row.as_ref())? != self.row)
    }

    /// Ends the walk before a change that is beyond a gap.
    fn end_at_gap(&mut self, change: &KeyVersion, erased: u64) {
        self.sources = &[];
        self.floor = change.index + u64::from(change.index > erased);
        // An erased change after the start is from a clock that was ahead, or the erased index is inexact.
        self.floor_ms = self.log.start_ms.max(change.at_ms.unwrap_or(0));
    }

    /// Moves on to the next response of a group, or to its parent after the last one.
    fn advance(&mut self, source: Source, found: &KeyChanges) {
        let is_whole = found.floor <= source.start || found.floor_ms == 0;
        let parents = self.sources.get(1..).filter(|_| is_whole).unwrap_or_default();
        if parents.is_empty() {
            self.floor = found.floor.max(source.start);
            self.floor_ms = found.floor_ms;
        } else {
            self.floor = 0;
            self.floor_ms = 0;
        }
        match found.next {
            Some(below) => self.below = below,
            None => {
                self.sources = parents;
                self.longest_from_ms = None;
                self.have_all_responded |= !parents.is_empty();
            }
        }
    }
}

/// Returns whether a response has a change at or below an index, or the row that such a change replaced.
fn reaches_down_to(found: &KeyChanges, index: u64) -> bool {
    found.versions.iter().any(|change| change.index <= index)
        || found.replaced.as_ref().is_some_and(|(replaced_at, _)| *replaced_at <= index)
}

fn version_of(group: GroupId, change: &KeyVersion) -> Result<Version, ServiceError> {
    let Some(kind) = Kind::of(change.kind) else {
        return Err(internal(group, "a change of a key has an unknown kind"));
    };
    Ok(Version {
        id: change.index,
        kind,
        at_ms: change.at_ms,
        row: decode_row(group, change.row.as_ref())?,
        is_initial: false,
        expires_at_ms: None,
    })
}

fn decode_row(group: GroupId, row: Option<&Bytes>) -> Result<Option<Row>, ServiceError> {
    row.map(Row::decode).transpose().map_err(|error| internal(group, &error.to_string()))
}
