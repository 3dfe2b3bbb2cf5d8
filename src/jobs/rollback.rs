//! Rolls a key or a key prefix back to an earlier state (point-in-time restore), while other clients keep writing.
//!
//! A rollback rewinds no log: it makes new, conditional writes. It first fixes a *plan* with two states: the earlier
//! one, and a snapshot of the present. It then compares them key by key, and writes the differences.
//!
//! ```text
//! key   earlier   snapshot   write      condition
//! a     1         2          put a=1    a still has the ETag of the snapshot
//! b     -         5          delete b   b still has the ETag of the snapshot
//! c     7         -          put c=7    c is still missing
//! d     3         3          none
//! ```
//!
//! If all writes fit into one transaction, the rollback is atomic. Otherwise they are written in batches, and it is
//! not. A large prefix takes several requests, called *steps*; each returns the cursor for the next.
//!
//! # Invariants
//!
//! * The earlier state of a prefix has no half of a transaction, whatever the clocks say.
//! * A key is written only if it is as in the snapshot.
//! * The cursor has the plan, so any node can make or repeat a step. Each step renews the holds that keep both states.

mod cursor;
mod deletions;
mod diff;
mod expiry;
mod limits;
mod plan;
mod write;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use futures_util::FutureExt;

use self::cursor::{Cursor, Plan};
use self::limits::{ROLLBACK_KEY_MEMORY_BYTES, ROLLBACK_MEMORY_BYTES};
use crate::Jobs;
use tetrarch_model::WriteOp;
use tetrarch_placement::{Catalog, NamespaceLimits};
use tetrarch_runtime::boxed;
use tetrarch_service::memory::Reservation;
use tetrarch_service::replica_read::namespace_groups::NamespaceGroups;
use tetrarch_service::{
    Context, EntityTag, KeyRange, Service, ServiceError, Session, VersionAt, across_resharding,
};

pub use self::limits::{ROLLBACK_CLOCK_MARGIN, ROLLBACK_CURSOR_BYTES_MAX};

/// The keys of a rollback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollbackKeys {
    /// One key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
}

impl RollbackKeys {
    /// Returns the keys as a range.
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::of_key(key),
            Self::Prefix(prefix) => KeyRange::new(prefix, b"", None),
        }
    }
}

/// The options that a plan keeps for all its steps.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct RollbackOptions {
    /// Whether a key whose TTL or lease has expired is restored without one.
    pub keep_expired: bool,
    /// Whether to go on although clocks disagree.
    pub ignore_clocks: bool,
}

/// Where a step begins.
#[derive(Clone, Debug)]
pub enum RollbackStart {
    /// With a new plan for this state.
    At(VersionAt, RollbackOptions),
    /// At the cursor of an earlier step.
    Cursor(String),
}

/// What has become of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackStatus {
    /// It is not written yet.
    Planned,
    /// The key has its earlier state.
    Done,
    /// It is not written, because the key has changed since the plan.
    Conflict,
    /// It is not written, because the TTL or the lease of the earlier value has expired.
    Expired,
    /// The key has its earlier state, although another client has written and deleted it since the plan.
    Overwritten,
    /// It is not written, because it exceeds a limit or the quota.
    Refused,
}

/// A key that differs from its earlier state.
#[derive(Clone, Debug)]
pub struct RollbackChange {
    /// The key.
    pub key: Bytes,
    /// Its ETag at the time of the plan; `None` if it did not exist.
    pub tag: Option<EntityTag>,
    /// The put or the delete that restores it.
    pub op: WriteOp,
    /// What has become of the change.
    pub status: RollbackStatus,
    /// Why it is not written, where the status does not say it.
    pub detail: Option<String>,
}

impl RollbackChange {
    /// Returns whether the change is yet to be written.
    pub fn is_planned(&self) -> bool {
        self.status == RollbackStatus::Planned
    }

    /// Returns the bytes of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.op.bytes()
    }

    /// Returns the error of a key or value above a limit that was lowered since it was written.
    fn exceeded_limit(&self, limits: NamespaceLimits) -> Option<ServiceError> {
        tetrarch_service::check_key(&self.key, limits)
            .and_then(|()| tetrarch_service::keys::write::check_op(&self.op, limits))
            .err()
    }

    fn refuse(&mut self, error: &ServiceError) {
        (self.status, self.detail) = (RollbackStatus::Refused, Some(error.kind.to_string()));
    }
}

/// The part of a rollback that one request makes.
#[derive(Debug)]
pub struct RollbackStep {
    /// The changes.
    pub changes: Vec<RollbackChange>,
    /// Whether the whole rollback is one atomic write; `None` while that is open, and nothing is written.
    pub is_atomic: Option<bool>,
    /// The cursor of the same plan from its first key.
    pub start: String,
    /// The cursor of the next step; `None` for the last.
    pub next: Option<String>,
    /// The session that a read must carry to see the writes.
    pub seen: Session,
    /// By how many bytes the namespace may grow before this step; `None` without a quota, or while that is unknown.
    pub quota_left: Option<u64>,
    /// The memory of the changes.
    pub memory: Reservation,
    /// When the comparison began, from which the TTLs of the changes count at the earliest.
    compared_at: tetrarch_runtime::Instant,
    plan: Plan,
}

impl RollbackStep {
    /// Returns the time or the version of the earlier state.
    pub const fn target(&self) -> VersionAt {
        self.plan.target.at()
    }

    /// Returns the lowest time that an undone change of a prefix may have.
    pub const fn undoes_from_ms(&self) -> Option<u64> {
        match &self.plan.target {
            cursor::Target::Cut(cut) => Some(cut.undoes_from_ms),
            cursor::Target::Key(_) => None,
        }
    }

    /// Returns the time to which a second rollback must go to undo this one.
    pub const fn undo_at_ms(&self) -> u64 {
        self.plan.undo_at_ms
    }
}

/// What the reads of one step share.
#[derive(Clone, Copy)]
struct Rollback<'a> {
    service: &'a Service,
    /// The present groups that may have the keys.
    namespace: &'a NamespaceGroups,
    catalog: &'a Catalog,
    keys: &'a RollbackKeys,
    limits: NamespaceLimits,
    context: &'a Context,
}

impl Jobs {
    /// Returns the next changes of a rollback, which [`Jobs::apply_rollback`] writes.
    ///
    /// # Errors
    ///
    /// `BeforeHistory`, `InvalidCursor`, `CursorGone`, or the error of a group. The call has no effect.
    #[boxed]
    pub async fn plan_rollback(
        &self,
        name: &str,
        keys: &RollbackKeys,
        start: &RollbackStart,
        context: &Context,
    ) -> Result<RollbackStep, ServiceError> {
        across_resharding!(
            self.coordinator,
            context,
            self.rollback_step(name, keys, start, context).boxed().await
        )
        .map_err(|error| self.service.with_retry_margin(name, error))
    }

    async fn rollback_step(
        &self,
        name: &str,
        keys: &RollbackKeys,
        start: &RollbackStart,
        context: &Context,
    ) -> Result<RollbackStep, ServiceError> {
        let (whole, catalog, earliest_ms) = self.service.history_of(name, context).boxed().await?;
        let routes = self.coordinator.linearizable_routing_table(name, context).await?;
        let limits = routes.writable(name)?.limits;
        let (namespace, bytes) = match keys {
            RollbackKeys::Key(key) => {
                tetrarch_service::check_key(key, limits)?;
                let slot = whole.tags.slot(key);
                let groups = vec![catalog.group_of(slot).ok_or_else(tetrarch_service::no_catalog)?];
                (NamespaceGroups { groups, slot: Some(slot), ..whole }, ROLLBACK_KEY_MEMORY_BYTES)
            }
            RollbackKeys::Prefix(_) => {
                (whole.of_tag(&catalog, &keys.range()).unwrap_or(whole), ROLLBACK_MEMORY_BYTES)
            }
        };
        let rollback = Rollback {
            service: &self.service,
            namespace: &namespace,
            catalog: &catalog,
            keys,
            limits,
            context,
        };
        let cursor = match start {
            RollbackStart::At(at, options) => {
                Cursor::start(rollback.plan(*at, *options, earliest_ms).boxed().await?)
            }
            RollbackStart::Cursor(text) => rollback.resume(text)?,
        };
        rollback.hold(&cursor.plan);
        let memory = self.service.reserve_for_scan(bytes, context).await?;
        rollback.step(cursor, memory).boxed().await
    }
}
