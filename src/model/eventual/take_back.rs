//! Takes back the duplicates of a request that several nodes have executed (rule R12 in `docs/internals/replication.md`).
//!
//! Each write of a [`KeyedRequest`] has one *corrector*: the data directory that made it, or the first member once that
//! directory is removed from the cluster or is a read replica. A corrector compares the cells with what its own writes
//! should leave there, and makes an ordinary write of the difference. So no two nodes subtract the same amount, and none
//! waits for another. Other replicas apply that write only after all that its node had received.
//!
//! * In a counter, the writes of the first execution's corrector must sum to the amount of the request, and those of
//!   others to zero. Once a reset has seen any execution, all must sum to zero. A reset that is concurrent with a
//!   take-back changes these sums, and another take-back follows.
//! * Of a value or an element, the version of the first execution stays; with a TTL, the one that expires last counts
//!   as the first. If a client has replaced or removed that of
//!   either execution, the other goes too, unless that could lose a write which only it has replaced. Removing a
//!   version twice does no harm, so any node that has noted the client's removal does this.
//!
//! Promises: the result depends on the arguments alone, and is empty once the take-back is applied and listed. Relies
//! on its caller to ask again when the request gets another write or note, a counter is reset, or a state sync ends.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::cell::Cell;
use super::cell_reader::CellReader;
use super::dot::{Dot, Vector};
use super::fate::{Member, Members};
use super::keyed_request::{KeyedRequest, RequestWrite, WritePurpose};
use super::limits::{OP_CELLS_MAX, TAKE_BACK_CELLS_MAX};
use super::op::{CellChange, Field, FieldKind, OpKind, Removed};
use super::op_builder::OpBuilder;
use super::request::{DataType, KeyChange, KeyWrite, OpOrigin};
use super::rows::key_cells;
use tetrarch_runtime::planted::{self, Bug};

/// A replica that may take duplicates back.
#[derive(Clone, Copy, Debug)]
pub struct Corrector<'a> {
    /// Its data directory.
    pub me: Member,
    /// The members of its cluster.
    pub members: &'a Members,
    /// The former members of its cluster.
    pub removed: &'a BTreeSet<Member>,
    /// The read replicas of its cluster.
    pub readers: &'a BTreeSet<Member>,
    /// The operations that it has applied.
    pub vector: &'a Vector,
    /// Whether its cells show operations beyond that vector.
    pub is_syncing: bool,
    /// The latest time of these operations, in milliseconds since 1970.
    pub latest_ms: u64,
}

impl Corrector<'_> {
    fn has_made(&self, write: &RequestWrite) -> bool {
        Member::from(write.dot.actor) == self.me
    }

    fn corrects(&self, write: &RequestWrite) -> bool {
        let origin = Member::from(write.dot.actor);
        let is_orphaned = self.removed.contains(&origin) || self.readers.contains(&origin);
        self.has_made(write) || (is_orphaned && self.members.all.first() == Some(&self.me))
    }
}

/// Returns whether the loss of a version is recorded.
pub type IsLost<'a, E> = &'a dyn Fn(&Field, Dot) -> Result<bool, E>;

/// An amount that is to be added to a counter.
#[derive(Debug)]
struct Addition {
    field: Field,
    cell: Cell,
    amount: i64,
}

/// What a replica has to write so that a request takes effect once.
#[derive(Debug)]
pub struct TakeBack<'a> {
    request: &'a KeyedRequest,
    additions: Vec<Addition>,
    removals: Vec<(Field, Vec<Dot>)>,
}

impl<'a> TakeBack<'a> {
    /// Returns what is due from this replica now, if anything.
    ///
    /// # Errors
    ///
    /// When the cells cannot be read.
    pub fn due<V: CellReader>(
        ty: DataType,
        view: &V,
        request: &'a KeyedRequest,
        corrector: Corrector<'_>,
        is_lost: IsLost<'_, V::Error>,
    ) -> Result<Option<Self>, V::Error> {
        let is_applied = |write: &&RequestWrite| corrector.vector.covers(write.dot);
        let writes: Vec<&RequestWrite> = request.writes.iter().filter(is_applied).collect();
        let mut executions: Vec<_> = request.executions().filter(is_applied).collect();
        // The execution of a node whose clock is behind looks like the first, and may have expired already.
        executions.sort_by_key(|execution| Reverse(execution.deadline_ms()));
        let is_concerned = writes.iter().any(|write| corrector.corrects(write))
            || !request.removed_by_clients.is_empty();
        // A take-back that cannot be listed would be made again and again.
        if executions.len() < 2 || !is_concerned || request.is_full() {
            return Ok(None);
        }
        if planted::active(Bug::DuplicateKept) {
            return Ok(None);
        }
        let applied = AppliedWrites { ty, request, corrector, writes, executions };
        let additions = applied.additions(view, &request.key)?;
        let mut removals = Vec::new();
        for (field, cell) in applied.cells_with_versions(view, &request.key)? {
            let needless = applied.needless_versions(&field, &cell, is_lost)?;
            if !needless.is_empty() {
                removals.push((field, needless));
            }
        }
        let is_due = !additions.is_empty() || !removals.is_empty();
        Ok(is_due.then_some(Self { request, additions, removals }))
    }

    /// Returns whether more may be due after it, because an amount does not fit into one addition.
    pub fn is_partial(&self) -> bool {
        self.additions.iter().any(|addition| matches!(addition.amount, i64::MIN | i64::MAX))
    }

    /// Returns the operation; `None` if all that is due would overflow a subtotal of this actor.
    pub fn into_op(self, origin: OpOrigin<'_>) -> Option<OpKind> {
        let KeyedRequest { hash, body, key, .. } = self.request;
        let write = KeyWrite {
            key: key.clone(),
            change: KeyChange::Fields(Vec::new()),
            context: None,
            idempotency_key: Some((*hash, *body)),
            value_bytes_max: 0,
        };
        let mut builder = OpBuilder::new(origin, &write);
        for Addition { field, cell, amount } in self.additions {
            if builder.add(&field, Some(&cell), amount).is_err() {
                builder.changes.remove(&field);
            }
        }
        for (field, dots) in self.removals {
            let removes = dots.into_iter().map(|dot| Removed { dot, seen: true });
            builder.change(&field).removes.extend(removes);
        }
        if builder.changes.is_empty() {
            return None;
        }
        let with_field = |(field, change)| CellChange { field, ..change };
        let mut changes = vec![CellChange::waiting_for(origin.vector)];
        changes.extend(builder.changes.into_iter().map(with_field));
        Some(OpKind::Write { key: key.clone(), changes, idempotency_key: write.idempotency_key })
    }
}

/// The writes of a request that a replica has applied, the oldest first.
struct AppliedWrites<'a> {
    ty: DataType,
    request: &'a KeyedRequest,
    corrector: Corrector<'a>,
    writes: Vec<&'a RequestWrite>,
    executions: Vec<&'a RequestWrite>,
}

impl AppliedWrites<'_> {
    /// Returns what this replica has to add to each counter.
    fn additions<V: CellReader>(&self, view: &V, key: &[u8]) -> Result<Vec<Addition>, V::Error> {
        let mut listed = self.executions.iter().map(|execution| &execution.additions);
        let mut additions = Vec::new();
        for (field, amount) in listed.find(|listed| !listed.is_empty()).into_iter().flatten() {
            let Some(cell) = view.cell(key, field)? else { continue };
            let missing = self.missing_amount(field, &cell, *amount);
            if missing != 0 {
                let beyond_range = if missing < 0 { i64::MIN } else { i64::MAX };
                let amount = i64::try_from(missing).unwrap_or(beyond_range);
                additions.push(Addition { field: field.clone(), cell, amount });
            }
        }
        Ok(additions)
    }

    /// Returns what the writes that this replica corrects lack in a counter, to which the request adds `amount`.
    fn missing_amount(&self, field: &Field, cell: &Cell, amount: i64) -> i128 {
        let is_reset = self.executions.iter().any(|execution| !cell.counts(execution.dot));
        let once = if is_reset { 0 } else { i128::from(amount) };
        let counted = |write: &&RequestWrite| match cell.counts(write.dot) {
            false => 0,
            true if write.is_execution() => i128::from(amount),
            true => i128::from(write.amount(field).unwrap_or(0)),
        };
        // The writes of a removed node may have had another corrector before.
        if self.writes.iter().map(counted).sum::<i128>() == once {
            return 0;
        }
        // Release 0.6.0 names no amount and takes nothing back, so its execution is the one that stays.
        let kept = self.executions.iter().min_by_key(|execution| execution.amount(field).is_some());
        let keeps_one = kept.is_some_and(|kept| self.corrector.corrects(kept));
        let own_writes = self.writes.iter().filter(|write| self.corrector.corrects(write));
        let own_share = if keeps_one { once } else { 0 };
        own_share - own_writes.map(counted).sum::<i128>()
    }

    fn is_execution(&self, dot: Dot) -> bool {
        self.executions.iter().any(|execution| execution.dot == dot)
    }

    /// Returns the cells in which a value or an element of an execution is live.
    fn cells_with_versions<V: CellReader>(
        &self,
        view: &V,
        key: &[u8],
    ) -> Result<Vec<(Field, Cell)>, V::Error> {
        let mut found = Vec::new();
        let mut note = |field: Field, cell: Cell| {
            let has_version = cell.live.keys().any(|dot| self.is_execution(*dot));
            if has_version && field.kind != FieldKind::Counter && found.len() < OP_CELLS_MAX {
                found.push((field, cell));
            }
        };
        match self.listed_fields() {
            Some(fields) => {
                for field in fields {
                    if let Some(cell) = view.cell(key, field)? {
                        note(field.clone(), cell);
                    }
                }
            }
            None => {
                let mut visited = 0;
                view.visit_cells(key, key_cells(key), |field, cell| {
                    note(field, cell);
                    visited += 1;
                    visited < TAKE_BACK_CELLS_MAX
                })?;
            }
        }
        Ok(found)
    }

    /// Returns the cells in which the executions have put values or elements; `None` if one has no such list.
    fn listed_fields(&self) -> Option<BTreeSet<&Field>> {
        let mut all = BTreeSet::new();
        for execution in &self.executions {
            if let WritePurpose::Execution { fields, .. } = &execution.purpose {
                all.extend(fields.as_ref()?);
            }
        }
        Some(all)
    }

    /// Returns the versions of a cell that this replica has to remove.
    fn needless_versions<E>(
        &self,
        field: &Field,
        cell: &Cell,
        is_lost: IsLost<'_, E>,
    ) -> Result<Vec<Dot>, E> {
        let is_register = field.kind == FieldKind::Register;
        let is_ranked = is_register && self.ty.ranks();
        let is_live = |write: &RequestWrite| cell.live.contains_key(&write.dot);
        // Whether a client has seen a missing version. During a state sync, a take-back could not wait for its remover.
        let was_seen = |gone: &RequestWrite| -> Result<bool, E> {
            let was_lost = cell.removed_unseen.contains_key(&gone.dot) || is_lost(field, gone.dot)?;
            let may_have_expired = gone.deadline_ms() <= self.corrector.latest_ms;
            Ok(!was_lost && !may_have_expired && !self.corrector.is_syncing)
        };
        let has_successor = |gone: &RequestWrite| {
            let mut others = cell.live.iter().filter(|(dot, _)| !self.is_execution(**dot));
            is_ranked && others.any(|(_, other)| other.hlc > gone.hlc)
        };
        // The loss of a version that another write outranks may be final already.
        let is_outranked =
            is_ranked && cell.winner().is_some_and(|(winner, _)| !self.is_execution(winner));
        let mut needless = BTreeSet::new();
        for (position, duplicate) in self.executions.iter().enumerate() {
            for earlier in self.executions.iter().take(position) {
                let are_alike = earlier.is_interchangeable_with(duplicate);
                if is_live(duplicate) && self.corrector.corrects(duplicate) && !is_outranked {
                    let is_covered = match is_live(earlier) {
                        // An element may stand for a concurrent addition that it has replaced.
                        true => is_register || are_alike,
                        false => (are_alike || has_successor(earlier)) && was_seen(earlier)?,
                    };
                    // Two requests whose duplicates have replaced each other's first execution must not both go.
                    let must_stay =
                        is_ranked && !are_alike && duplicate.has_replaced_since(earlier);
                    needless.extend((is_covered && !must_stay).then_some(duplicate.dot));
                } else if !is_live(duplicate)
                    && is_live(earlier)
                    // A successor is not enough: it may be a duplicate that goes because this version stays.
                    && are_alike
                    && self.is_removed_by_client(field, duplicate)
                    && was_seen(duplicate)?
                {
                    needless.insert(earlier.dot);
                }
            }
        }
        Ok(needless.into_iter().collect())
    }

    /// Returns whether a client has removed the missing version of an execution. Without a note, only its own node can
    /// tell that it was not taken back.
    fn is_removed_by_client(&self, field: &Field, execution: &RequestWrite) -> bool {
        let has_removed = |write: &&RequestWrite| match &write.purpose {
            WritePurpose::TakeBack { removed } => removed.contains(&execution.dot),
            WritePurpose::Execution { .. } => false,
        };
        self.request.has_noted_removal(field, execution.dot)
            || (self.corrector.has_made(execution) && !self.writes.iter().any(has_removed))
    }
}
