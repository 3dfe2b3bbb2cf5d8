//! Chooses the two states that a rollback compares: the earlier one, and a snapshot of the present.
//!
//! For one key, the earlier state is a version or a time in its history. For a prefix, a wall clock time must become a
//! snapshot position: one log index for each group. Entries are dated by the clocks of different nodes, so their times
//! need not ascend. Each group goes back to before its *first* entry that is later than the time:
//!
//! ```text
//! index   7          8          9          10
//! time    11:59:58   12:00:03   11:59:59   12:00:05     a rollback to 12:00:00 goes back to index 7
//! ```
//!
//! That also undoes entry 9, which is dated before the time. If an undone entry may be more than a minute older than
//! the time, the rollback is refused, unless it has `ignore_clocks`. The position is then moved forward to a causal
//! cut: the nearest position that has no half of a transaction across groups.
//!
//! The entries of the whole namespace count, not only those of the prefix: a group without changes in the prefix would
//! stay at the present, and the causal cut would move the other groups there.
//!
//! Invariant: the snapshot of the present is taken after the cut is chosen, so it has all entries of the cut.

use std::collections::BTreeMap;

use futures_util::{FutureExt, StreamExt, stream};

use super::cursor::{Plan, Target, TimedCut};
use super::limits::ROLLBACK_CLOCK_MARGIN;
use super::{Rollback, RollbackKeys, RollbackOptions};
use tetrarch_model::GroupId;
use tetrarch_placement::resharding::Lineage;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_service::causal_cut::CausalCut;
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::limits::CUT_READS_MAX;
use tetrarch_service::{ErrorCode, ErrorKind, ServiceError, VersionAt, ceil_ms};
use tetrarch_storage::state::TimeIndex;

type TimeIndexes = BTreeMap<GroupId, TimeIndex>;

impl Rollback<'_> {
    pub(super) async fn plan(
        &self,
        at: VersionAt,
        options: RollbackOptions,
        earliest_ms: u64,
    ) -> Result<Plan, ServiceError> {
        let target = match (self.keys, at) {
            (RollbackKeys::Key(_), _) => Target::Key(at),
            (RollbackKeys::Prefix(_), VersionAt::Time(at_ms)) => {
                Target::Cut(self.cut_at(at_ms, options, earliest_ms).boxed().await?)
            }
            (RollbackKeys::Prefix(_), VersionAt::Id(_)) => {
                let reason = "a version belongs to one key: give a time for a prefix".to_owned();
                return Err(ErrorKind::Invalid { reason }.into());
            }
        };
        // After the cut, so that it has all of it.
        let now = self.present().boxed().await?;
        Ok(Plan {
            scope: self.namespace.scope(),
            recoveries: self.catalog.recoveries(),
            query: self.query(),
            target,
            now,
            undo_at_ms: self.service.env().cluster_time().ms,
            options,
        })
    }

    /// Returns a snapshot position that includes all committed writes, and only whole transactions.
    async fn present(&self) -> Result<SnapshotPosition, ServiceError> {
        let Self { service, namespace, context, .. } = *self;
        let range = self.keys.range().row_bounds(namespace.id);
        let mut now = service.snapshot(namespace, &range, context).await?;
        // The snapshot of one group does not look for transactions that other groups have decided.
        if namespace.slot.is_some() && namespace.has_intents {
            for (group, index) in &mut now {
                let reader = &service.query_context;
                *index =
                    reader.index_after_intents((*group, *index), namespace.id, context).await?;
            }
        }
        Ok(now)
    }

    async fn cut_at(
        &self,
        at_ms: u64,
        options: RollbackOptions,
        earliest_ms: u64,
    ) -> Result<TimedCut, ServiceError> {
        let lineage = self.lineage_since(at_ms.max(earliest_ms));
        let found = self.indexes_at(lineage, at_ms, earliest_ms).await?;
        let undoes_from_ms = found.values().filter_map(|it| it.oldest_ms).fold(at_ms, u64::min);
        if at_ms - undoes_from_ms > ceil_ms(ROLLBACK_CLOCK_MARGIN) && !options.ignore_clocks {
            let reason = format!(
                "the rollback may undo changes that are dated {} s before its time, because a clock was wrong or a \
                 write was delayed: check a dry run with ignore_clocks (--ignore-clocks), or choose another time",
                (at_ms - undoes_from_ms) / 1000
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::Refused, reason }.into());
        }
        let mut from = self.before_later_entries(lineage, &found);
        self.move_to_history_start(&mut from, options)?;
        let cut = match planted::active(Bug::RollbackSkipsCut) {
            true => CausalCut { at: from, late: Vec::new() },
            false => self.service.causal_cut(self.namespace, from, self.context).boxed().await?,
        };
        Ok(TimedCut { at_ms, undoes_from_ms, view: cut.at, late: cut.late })
    }

    /// Moves a position past the writes of a restore or a mode switch, which a clock that was ahead has dated later.
    fn move_to_history_start(
        &self,
        from: &mut SnapshotPosition,
        options: RollbackOptions,
    ) -> Result<(), ServiceError> {
        let namespace = self.namespace.id;
        for (group, index) in from {
            let start = self.catalog.history_start_index(namespace, *group);
            if !self.catalog.restores.has_inexact_end(namespace) {
                *index = start.max(*index);
            } else if *index < start && !options.ignore_clocks {
                let reason = "the rollback would undo changes from before the end of a restore that preceded the \
                              upgrade. If the nodes' clocks agreed when this namespace was restored, continue with \
                              ignore_clocks (--ignore-clocks). Otherwise that could undo a part of the restore: \
                              roll back single keys instead";
                let (code, reason) = (ErrorCode::Refused, reason.to_owned());
                return Err(ErrorKind::Rejected { code, reason }.into());
            }
        }
        Ok(())
    }

    /// Returns the reshardings whose parents may have changes after a time, the oldest first.
    fn lineage_since(&self, at_ms: u64) -> &[Lineage] {
        let since_ms = at_ms.saturating_sub(ceil_ms(ROLLBACK_CLOCK_MARGIN));
        let lineage = &self.catalog.resharding.lineage;
        let is_older = |id| self.catalog.committed_ms(id).is_some_and(|ms| ms < since_ms);
        lineage.split_at(lineage.iter().take_while(|past| is_older(past.id)).count()).1
    }

    /// Looks up the entries around a time in the present groups and in the parents of these reshardings. If a history
    /// begins later, the error names the earliest time that all of them reach.
    async fn indexes_at(
        &self,
        lineage: &[Lineage],
        at_ms: u64,
        earliest_ms: u64,
    ) -> Result<TimeIndexes, ServiceError> {
        let Self { service, namespace, context, .. } = *self;
        let mut ends = service.indexes(&namespace.groups, context).await?;
        for (group, (entry, seal)) in lineage.iter().flat_map(|past| &past.parents) {
            if entry.range().is_some_and(|range| namespace.has_keys_in(range)) {
                ends.insert(*group, *seal);
            }
        }
        let mut reached_ms = at_ms.max(earliest_ms);
        let mut reads = Vec::with_capacity(ends.len());
        for (group, end) in &ends {
            reads.push(service.index_at(namespace.id, (*group, *end), reached_ms, context));
        }
        let results: Vec<_> = stream::iter(reads).buffered(CUT_READS_MAX).collect().await;
        let mut found = TimeIndexes::new();
        for ((group, end), result) in ends.iter().zip(results) {
            match result {
                // A parent applies entries after its seal too.
                Ok(index) => _ = found.insert(*group, TimeIndex { applied: *end, ..index }),
                Err(ServiceError { kind: ErrorKind::BeforeHistory { earliest_ms }, .. }) => {
                    reached_ms = reached_ms.max(earliest_ms);
                }
                Err(error) => return Err(error),
            }
        }
        if reached_ms > at_ms || found.len() < ends.len() {
            return Err(ErrorKind::BeforeHistory { earliest_ms: reached_ms }.into());
        }
        Ok(found)
    }

    /// Returns the index of each group before its first entry that is later than the time. If the parent of a
    /// resharding has such an entry, the result has the groups from before that resharding.
    fn before_later_entries(&self, lineage: &[Lineage], found: &TimeIndexes) -> SnapshotPosition {
        let has_later =
            |group: &GroupId| found.get(group).is_some_and(|it| it.first_later.is_some());
        let undone = lineage.iter().skip_while(|past| !past.parents.keys().any(has_later)).count();
        let earlier = self.namespace.earlier_groups(self.catalog).take(undone).last();
        let groups = earlier.unwrap_or_else(|| self.namespace.groups.clone());
        let index_of = |group: GroupId| {
            let asked = found.get(&group).expect("all groups since the oldest parents were asked");
            let index = asked.first_later.map_or(asked.applied, |first| first.saturating_sub(1));
            let mut all = self.catalog.resharding.lineage.iter();
            let start = all.find_map(|past| past.children.get(&group)).map_or(0, |child| child.1);
            (group, index.max(start))
        };
        groups.into_iter().map(index_of).collect_btree()
    }
}
