//! The cursor of a rollback: the token that a client passes from one request (a *step*) to the next.
//!
//! A rollback of a large prefix takes many steps, and nodes keep no state between them. So the cursor has the plan (the
//! earlier state and the snapshot of the present, which all steps compare) and the next key to compare.
//!
//! A rollback is atomic if all its writes fit into one transaction, but a step that ends early cannot know that yet. It
//! then writes nothing, and carries the changed keys in the cursor as *deferred* keys:
//!
//! ```text
//! step 1   compares a..m, finds c and f   writes nothing               cursor: next key n, deferred c and f
//! step 2   compares n..z, finds q         writes c, f, q atomically    no cursor
//! ```
//!
//! Once the changes exceed one transaction, the deferred keys are written with that step, and no more are deferred.
//!
//! Invariant: a client can forge a cursor, but reaches no key outside its request with it. A cursor is refused as gone
//! once its log indexes may have lost their meaning, for example after a recovery of the cluster.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::limits::ROLLBACK_CURSOR_BYTES_MAX;
use super::{Rollback, RollbackChange, RollbackKeys, RollbackOptions};
use tetrarch_model::GroupId;
use tetrarch_service::cursor::{
    CursorError, CursorScope, SnapshotPosition, check_scope, decode_within, encode, query_hash,
};
use tetrarch_service::limits::{TXN_BYTES_MAX, TXN_OPS_MAX};
use tetrarch_service::overload::Requester;
use tetrarch_service::replica_read::view_holds::HeldView;
use tetrarch_service::{ErrorKind, ExpiredCursor, ServiceError, VersionAt};

const ROLLBACK: u8 = 0x71;

/// The earlier state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Target {
    /// A state of one key.
    Key(VersionAt),
    /// A prefix at a time.
    Cut(TimedCut),
}

/// The causal cut for a time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TimedCut {
    pub(super) at_ms: u64,
    pub(super) undoes_from_ms: u64,
    pub(super) view: SnapshotPosition,
    /// The entries after the view that finish transactions which are committed in it, ascending.
    pub(super) late: Vec<(GroupId, u64)>,
}

impl TimedCut {
    fn has_only_later_entries(&self) -> bool {
        self.late.iter().all(|(group, index)| self.view.get(group).is_none_or(|at| at <= index))
    }
}

impl Target {
    pub(super) const fn at(&self) -> VersionAt {
        match self {
            Self::Key(at) => *at,
            Self::Cut(cut) => VersionAt::Time(cut.at_ms),
        }
    }
}

/// The two states that all steps of a rollback compare.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) scope: CursorScope,
    /// The number of recoveries of the cluster: after another one, an index may name another entry.
    pub(super) recoveries: u64,
    pub(super) query: u64,
    pub(super) target: Target,
    pub(super) now: SnapshotPosition,
    pub(super) undo_at_ms: u64,
    pub(super) options: RollbackOptions,
}

/// The keys that are not written yet, because all changes may still fit into one transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Deferred {
    pub(super) keys: Vec<Bytes>,
    bytes: usize,
}

impl Deferred {
    /// Adds the planned ones of these changes; `None` if all no longer fit into one atomic write.
    pub(super) fn with(mut self, changes: &[RollbackChange]) -> Option<Self> {
        for change in changes.iter().filter(|change| change.is_planned()) {
            self.keys.push(change.key.clone());
            self.bytes = self.bytes.saturating_add(change.bytes());
        }
        let count = self.keys.len();
        (count <= 1 || (count <= TXN_OPS_MAX && self.bytes <= TXN_BYTES_MAX)).then_some(self)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) plan: Plan,
    /// The lowest key that is not compared yet.
    pub(super) edge: Bytes,
    /// `None` once the rollback is known not to be atomic.
    pub(super) deferred: Option<Deferred>,
}

impl Cursor {
    pub(super) fn start(plan: Plan) -> Self {
        Self { plan, edge: Bytes::new(), deferred: Some(Deferred::default()) }
    }

    pub(super) fn encode(&self) -> String {
        encode(ROLLBACK, self)
    }
}

pub(super) fn invalid(why: &'static str) -> ServiceError {
    ErrorKind::InvalidCursor { reason: CursorError { why }.to_string() }.into()
}

pub(super) fn gone(why: &str) -> ServiceError {
    let reason = format!("{why} since the rollback was planned: start it again");
    ErrorKind::CursorGone { expired: ExpiredCursor::View, reason, restart: None }.into()
}

impl Rollback<'_> {
    /// Returns the hash of the requested key or prefix, which ties a cursor to its request.
    pub(super) fn query(&self) -> u64 {
        match self.keys {
            RollbackKeys::Key(key) => query_hash(&[b"key", key]),
            RollbackKeys::Prefix(prefix) => query_hash(&[b"prefix", prefix]),
        }
    }

    /// Keeps the states that a plan compares until the next step, although they leave the history.
    pub(super) fn hold(&self, plan: &Plan) {
        // One key takes one step.
        let Target::Cut(cut) = &plan.target else { return };
        let (namespace, user) = (self.namespace, Requester::from(self.context).user);
        for view in [&cut.view, &plan.now] {
            let held = HeldView { namespace, view, user, needs_lease_log: false };
            self.service.query_context.hold_view(held);
        }
    }

    /// Parses a cursor, and checks that it belongs to this request and is still valid.
    pub(super) fn resume(&self, text: &str) -> Result<Cursor, ServiceError> {
        let cursor: Cursor = decode_within(ROLLBACK, text, ROLLBACK_CURSOR_BYTES_MAX)
            .map_err(|error| invalid(error.why))?;
        let (plan, scope, range) = (&cursor.plan, self.namespace.scope(), self.keys.range());
        check_scope(plan.scope, scope).map_err(|error| invalid(error.why))?;
        let is_within = |it: &Deferred| {
            it.keys.len() <= TXN_OPS_MAX && it.keys.iter().all(|key| range.contains(key))
        };
        if plan.query != self.query() || !cursor.deferred.as_ref().is_none_or(is_within) {
            return Err(invalid("it belongs to other keys"));
        }
        // Entries are read with the expired changes that other readers hold.
        if matches!(&plan.target, Target::Cut(cut) if !cut.has_only_later_entries()) {
            return Err(invalid("it names entries before its state"));
        }
        if plan.scope != scope || plan.recoveries != self.catalog.recoveries() {
            return Err(gone("the namespace has begun a new history"));
        }
        let is_gone = |view: &SnapshotPosition| !self.namespace.covers_any(self.catalog, view);
        if is_gone(&plan.now) || matches!(&plan.target, Target::Cut(cut) if is_gone(&cut.view)) {
            return Err(gone("the groups of the namespace have changed"));
        }
        Ok(cursor)
    }
}
