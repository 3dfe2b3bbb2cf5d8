//! Reads of groups for scans and watches, executed by any replica that can.
//!
//! ```text
//!   scan, watch ---> ReplicaReader ---> serve_query   the local replica
//!                        '---> REPLICA_READ ---> serve_query   another node's replica
//!   scan ---> first_pages ---> FIRST_PAGES         several replicas of one node
//! ```
//!
//! Promises: a response is never older than the query requires. A replica whose history is trimmed
//! too far does not end the search while another one may have it. Relies on the catalog for the
//! replicas of a group.

mod cover;
pub(super) mod first_pages;
mod history;
mod late_finishes;
pub(super) mod limits;
mod local_reader;
pub(super) mod messages;
pub mod namespace_groups;
pub(super) mod parts;
mod prefix_grouping;
pub(super) mod remote;
pub(super) mod serve;
pub mod ttl_states;
pub mod view_holds;

use bytes::Bytes;

use crate::error::{ErrorKind, ExpiredCursor, ServiceError};
use crate::limits::SCAN_PAGE_BYTES_MAX;
use tetrarch_model::GroupId;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::{Instant, boxed};

pub use local_reader::LocalReader;
pub use messages::{
    ChangesQuery, ChangesResponse, PageItem, PageQuery, PageResponse, PrefixGrouping, ReplicaQuery,
    ReplicaResponse, RowFields,
};
pub(super) use prefix_grouping::edge_after;
pub(super) use remote::RoutedReplicaReader;

/// The floor of a group that was dropped after a resharding.
pub(super) const DROPPED_FLOOR: u64 = u64::MAX - 1;

/// The reason of a read that has used up its time, although no replica has failed.
pub const READ_TIMED_OUT: &str =
    "the timeout of the request passed before all was read: allow more time, or read fewer keys";

/// The reason why a group did not execute a query.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaReadError {
    /// No replica has a history that reaches back so far.
    #[error("the history of group {group} begins after index {floor}")]
    Gone {
        /// The group.
        group: GroupId,
        /// The oldest first retained index - 1 of the replicas.
        floor: u64,
        /// Whether all replicas have responded so: an unreachable one may still have the history.
        all: bool,
    },
    /// No replica responded in time.
    #[error("group {group}: {reason}")]
    Unavailable {
        /// The group.
        group: GroupId,
        /// The last reason.
        reason: String,
    },
    /// A resharding is replacing the group, or has not yet let it serve.
    #[error("group {group} is being split or merged")]
    NotOwner {
        /// The group.
        group: GroupId,
    },
    /// A response was invalid.
    #[error("group {group}: {reason}")]
    Broken {
        /// The group.
        group: GroupId,
        /// The reason.
        reason: String,
    },
}

/// Returns the service error for an error of a group.
#[allow(clippy::needless_pass_by_value, reason = "it is what map_err gives")]
pub fn scan_error(error: ReplicaReadError) -> ServiceError {
    let reason = error.to_string();
    let (kind, group) = match error {
        ReplicaReadError::Gone { group, .. } => {
            let expired = ExpiredCursor::View;
            (ErrorKind::CursorGone { expired, reason, restart: None }, group)
        }
        ReplicaReadError::Unavailable { group, .. } => (ErrorKind::Unavailable { reason }, group),
        ReplicaReadError::NotOwner { group } => (ErrorKind::Resharded, group),
        ReplicaReadError::Broken { group, .. } => (ErrorKind::Internal { reason }, group),
    };
    ServiceError::from(kind).with_group(group, None)
}

/// Reads of groups, wherever their replicas are.
#[boxed]
pub trait ReplicaReader: Send + Sync {
    /// Executes a query on a replica: the nearest, or another one when that one cannot.
    /// Cancel-safe.
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        deadline: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError>;
}

tetrarch_runtime::debug_as_name!(ReplicaReader);

/// Returns the response to a query for a page or a count.
#[boxed]
pub async fn read_page(
    reader: &dyn ReplicaReader,
    group: GroupId,
    query: ReplicaQuery,
    deadline: Instant,
) -> Result<PageResponse, ReplicaReadError> {
    match reader.query(group, query, deadline).await? {
        ReplicaResponse::Page(page) => Ok(page),
        other => Err(unexpected_response(group, &other)),
    }
}

impl PageQuery {
    /// Returns the most bytes of the rows that the query reads.
    pub(super) fn read_bytes_max(&self) -> usize {
        let value = if self.fields == RowFields::Keys { 0 } else { VALUE_BYTES_MAX };
        let row = KEY_BYTES_MAX + value;
        self.bytes_max.min(SCAN_PAGE_BYTES_MAX).min(self.limit.saturating_mul(row)) + row
    }

    /// Returns a query for the first key of a range, in a state that has at least this index.
    pub fn of_keys((from, to): (Bytes, Bytes), at_least: u64) -> Self {
        let (limit, bytes_max, fields) = (1, 1, RowFields::Keys);
        Self {
            from,
            to,
            reverse: false,
            at: None,
            at_least,
            limit,
            bytes_max,
            fields,
            grouping: None,
        }
    }
}

/// Reads a range of a group's rows page by page. Each page is of its own moment.
pub(super) struct Pages<'a> {
    reader: &'a dyn ReplicaReader,
    group: GroupId,
    next: Option<PageQuery>,
    deadline: Instant,
}

impl<'a> Pages<'a> {
    /// Begins with the page of an ascending query.
    pub(super) const fn new(
        reader: &'a dyn ReplicaReader,
        group: GroupId,
        first: PageQuery,
        deadline: Instant,
    ) -> Self {
        Self { reader, group, next: Some(first), deadline }
    }

    /// Returns the rows of the next page; `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<PageItem>>, ServiceError> {
        let Some(query) = self.next.take() else { return Ok(None) };
        let asked = ReplicaQuery::Page(query.clone());
        let page =
            read_page(self.reader, self.group, asked, self.deadline).await.map_err(scan_error)?;
        self.next = page.next.map(|from| PageQuery { from, ..query });
        Ok(Some(page.items))
    }
}

/// Returns the response to a query for changes.
#[boxed]
pub async fn read_changes(
    reader: &dyn ReplicaReader,
    group: GroupId,
    query: ChangesQuery,
    deadline: Instant,
) -> Result<ChangesResponse, ReplicaReadError> {
    match reader.query(group, ReplicaQuery::Changes(query), deadline).await? {
        ReplicaResponse::Changes(changes) => Ok(changes),
        other => Err(unexpected_response(group, &other)),
    }
}

/// Returns the index that a linearizable read of the group must reflect.
#[boxed]
pub async fn read_index(
    reader: &dyn ReplicaReader,
    group: GroupId,
    deadline: Instant,
) -> Result<u64, ReplicaReadError> {
    match reader.query(group, ReplicaQuery::ReadIndex, deadline).await? {
        ReplicaResponse::Index(index) => Ok(index),
        other => Err(unexpected_response(group, &other)),
    }
}

/// Returns the error for a response that does not fit its query.
pub(super) fn unexpected_response(group: GroupId, response: &ReplicaResponse) -> ReplicaReadError {
    let kind = match response {
        ReplicaResponse::Index(_) => "an index",
        ReplicaResponse::Page(_) => "a page",
        ReplicaResponse::Changes(_) => "changes",
        ReplicaResponse::ChangesPart(_) => "a part of changes",
        ReplicaResponse::KeyChanges(_) => "changes of a key",
        ReplicaResponse::TimeIndex(_) => "the position of a time",
        ReplicaResponse::TtlStates(_) => "states of TTLs",
        ReplicaResponse::Rejected(_) => "a rejection",
    };
    ReplicaReadError::Broken { group, reason: format!("the response to the query was {kind}") }
}
