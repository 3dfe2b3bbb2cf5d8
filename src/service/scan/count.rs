//! Counts the keys or the items of a view, at once or in [steps](super::steps).
//!
//! The replicas count the keys of their groups, so each group is a *part* of the count with a position of its own. Items
//! that a delimiter makes are counted here, as one part.
//!
//! Promises: all steps read the view of the first one, as the pages of a scan do. A step goes on where each part has
//! stopped, unless their positions are too long for a cursor.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::merge::{MergeScan, ScanStart, edge_of};
use super::start::OpenScan;
use super::steps::{COUNT_STEP, StepEnd, StepScope, Stepping};
use super::{Scan, ScanOpener, ScanRequest};
use crate::causal_cut::CausalCut;
use crate::cursor::{edge_within, query_hash};
use crate::error::ServiceError;
use crate::limits::{
    COUNT_EDGES_BYTES_MAX, SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX, SCAN_PARALLEL_MAX,
};
use crate::overload::{ReadKind, count_cost};
use crate::replica_read::{PageQuery, ReplicaQuery, RowFields, read_page, scan_error};
use crate::{Context, ReadMode, Service, Session};
use tetrarch_model::GroupId;
use tetrarch_runtime::{Instant, boxed};

/// The number of keys of a view.
#[derive(Clone, Debug)]
pub struct CountResult {
    /// The number of keys, including those of earlier steps; with a delimiter, of items.
    pub count: u64,
    /// The index of each group.
    pub view: Session,
    /// The cursor of the next step; `None` if the count is complete.
    pub next: Option<String>,
    /// The keys that this request has read.
    read: u64,
}

/// How far a part of a count is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    keys: u64,
    position: Position,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Position {
    #[default]
    Start,
    /// The row key at which the part goes on.
    At(Bytes),
    End,
}

/// The content of a count's cursor.
#[derive(Serialize, Deserialize)]
struct PausedCount {
    /// The cursor of a scan in the view.
    view: String,
    /// The hash of the view's groups.
    groups: u64,
    parts: Vec<Part>,
}

/// The result of one step.
struct CountedParts {
    parts: Vec<Part>,
    view: Session,
    /// The newest epoch in the responses.
    epoch: u64,
}

fn sum(parts: &[Part]) -> u64 {
    parts.iter().map(|part| part.keys).fold(0, u64::saturating_add)
}

fn hash_of_groups(view: &CausalCut) -> u64 {
    let ids: Vec<u8> = view.at.keys().flat_map(|group| group.0.to_be_bytes()).collect();
    query_hash(&[&ids])
}

/// Lets the parts start again whose positions do not fit into a cursor. The first always fits, so the count advances.
fn shorten_positions(parts: &mut [Part]) {
    let mut bytes = 0;
    for part in parts {
        let Position::At(edge) = &part.position else { continue };
        if bytes > 0 && bytes + edge.len() > COUNT_EDGES_BYTES_MAX {
            *part = Part::default();
        } else {
            bytes += edge.len();
        }
    }
}

impl Service {
    /// Returns the number of keys, or of items when they are grouped. Only a linearizable count ends with a cursor.
    ///
    /// # Errors
    ///
    /// The errors of [`Service::scan`].
    #[boxed]
    pub async fn count(
        &self,
        name: &str,
        request: ScanRequest,
        stepping: Stepping,
        context: Context,
    ) -> Result<CountResult, ServiceError> {
        let request = ScanRequest { fields: RowFields::Keys, ..request };
        let step_end = stepping.end(&self.coordinator, &context);
        let path = || self.scan_path(name, request.read, &context);
        let permit = self
            .admission_control()
            .admit_read(ReadKind::Page, || self.namespace_id(name), path, &context)
            .await?;
        let attempt = || self.count_once(name, &request, &stepping, step_end, &context);
        let counted = self.read_view(stepping.cursor.is_none(), &context, attempt).await;
        permit.finish(counted, |counted| count_cost(counted.read))
    }

    async fn count_once(
        &self,
        name: &str,
        request: &ScanRequest,
        stepping: &Stepping,
        step_end: StepEnd<'_>,
        context: &Context,
    ) -> Result<CountResult, ServiceError> {
        let deadline = context.deadline;
        self.coordinator.catch_up_with_session(|routes| routes.is_home(name), context).await?;
        loop {
            let namespace = self.query_context.namespace_groups(name, deadline).await?;
            let scan = Scan { query_context: &self.query_context, namespace: &namespace, request };
            let scope =
                StepScope { kind: COUNT_STEP, namespace: namespace.scope(), query: scan.query() };
            let paused: Option<PausedCount> = scope.decode(stepping)?;
            let (merge, view_ms) = if let Some(paused) = &paused {
                scan.resume(&paused.view, 0, context).boxed().await?
            } else {
                let opener = ScanOpener { service: self, scan: &scan, hint: 0, context };
                let OpenScan { merge, view_ms, .. } = opener.open(None).await?;
                (merge, view_ms)
            };
            let step = CountStep::new(&scan, &merge, step_end, deadline);
            // A renewed view may have other groups, after a resharding.
            let groups = hash_of_groups(&step.view);
            let earlier = paused.filter(|paused| paused.groups == groups);
            let earlier = earlier.map(|paused| paused.parts).unwrap_or_default();
            let _memory = self.reserve_for_scan(SCAN_PAGE_BYTES_MAX, context).await?;
            let CountedParts { mut parts, view, epoch } = match request.delimiter {
                Some(_) => step.count_items(&earlier).await?,
                None => step.count_rows(&earlier).await?,
            };
            if !self.query_context.is_current(&namespace, epoch, deadline).await? {
                continue;
            }
            let read = sum(&parts).saturating_sub(sum(&earlier));
            shorten_positions(&mut parts);
            let count = sum(&parts);
            let next = parts.iter().any(|part| part.position != Position::End).then(|| {
                let view = scan.cursor(Bytes::new(), &merge, view_ms).encode();
                scope.encode(&PausedCount { view, groups, parts })
            });
            return Ok(CountResult { count, view, next, read });
        }
    }
}

/// One step of a count.
struct CountStep<'a> {
    scan: &'a Scan<'a>,
    view: CausalCut,
    /// Whether the step reads exactly that view, and not a later one.
    is_fixed: bool,
    end: StepEnd<'a>,
    deadline: Instant,
}

impl<'a> CountStep<'a> {
    fn new(scan: &'a Scan<'a>, merge: &MergeScan, end: StepEnd<'a>, deadline: Instant) -> Self {
        let is_fixed = merge.has_view() && scan.request.read == ReadMode::Linearizable;
        Self { scan, view: merge.cut(), is_fixed, end: end.only_if(is_fixed), deadline }
    }

    async fn count_items(&self, earlier: &[Part]) -> Result<CountedParts, ServiceError> {
        let Part { mut keys, position } = earlier.first().cloned().unwrap_or_default();
        let mut merge = match position {
            Position::At(edge) => self.scan.continue_in(&self.view, edge, usize::MAX),
            _ if self.is_fixed => self.scan.merge_of_cut(&self.view, usize::MAX),
            _ => self.scan.merge(ScanStart::Now(self.view.at.clone()), usize::MAX),
        };
        let position = loop {
            let taken = merge.take(SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX, self.deadline).await;
            let taken = taken.map_err(scan_error)?;
            keys = keys.saturating_add(taken.len() as u64);
            match taken.last().and_then(|last| edge_of(last, self.scan.request.reverse)) {
                None => break Position::End,
                Some(edge) if self.end.has_passed() => break Position::At(edge),
                Some(_) => {}
            }
        };
        let view = merge.cut().reach().into_iter().collect();
        Ok(CountedParts { parts: vec![Part { keys, position }], view, epoch: merge.epoch() })
    }

    async fn count_rows(&self, earlier: &[Part]) -> Result<CountedParts, ServiceError> {
        let first_open = earlier.iter().take_while(|part| part.position == Position::End).count();
        let groups = self.view.at.clone().into_iter().enumerate();
        let counts = groups.map(|(number, (group, at))| {
            let part = earlier.get(number).cloned().unwrap_or_default();
            self.count_group(GroupCount { group, part, at, epoch: 0 }, number == first_open)
        });
        let mut counts = stream::iter(counts).buffered(SCAN_PARALLEL_MAX);
        let mut all = CountedParts { parts: Vec::new(), view: Session::default(), epoch: 0 };
        self.view.late.iter().for_each(|(group, index)| all.view.note(*group, *index));
        while let Some(counted) = counts.next().await {
            let GroupCount { group, part, at, epoch } = counted?;
            all.parts.push(part);
            all.epoch = all.epoch.max(epoch);
            all.view.note(group, at);
        }
        Ok(all)
    }

    /// Counts the rows of a group until the step ends; with `must_advance`, at least one page.
    async fn count_group(
        &self,
        mut counted: GroupCount,
        mut must_advance: bool,
    ) -> Result<GroupCount, ServiceError> {
        let plan = self.scan.plan(0);
        let late = self.view.late_of(counted.group);
        let mut is_fixed = self.is_fixed;
        while std::mem::take(&mut must_advance) || !self.end.has_passed() {
            let from = match &counted.part.position {
                Position::Start => plan.from.clone(),
                Position::At(edge) => edge_within(edge.clone(), &plan.from, Some(&plan.to)),
                Position::End => break,
            };
            let query = PageQuery {
                at: is_fixed.then_some(counted.at),
                limit: 0,
                bytes_max: 0,
                ..PageQuery::of_keys((from, plan.to.clone()), counted.at)
            };
            let reader = self.scan.query_context.reader.as_ref();
            let query = ReplicaQuery::count(query, &late);
            let page = read_page(reader, counted.group, query, self.deadline).await;
            let page = page.map_err(scan_error)?;
            counted.part.keys = counted.part.keys.saturating_add(page.count);
            counted.part.position = page.next.map_or(Position::End, Position::At);
            counted.at = page.at;
            counted.epoch = page.epoch;
            is_fixed |= self.scan.namespace.recorded;
        }
        Ok(counted)
    }
}

/// The part of one group.
struct GroupCount {
    group: GroupId,
    part: Part,
    /// The index at which the last page was read.
    at: u64,
    /// The minimum epoch of the group.
    epoch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_beyond_the_cursor_start_again_but_never_the_first() {
        let at = |bytes| Part { keys: 7, position: Position::At(vec![0; bytes].into()) };
        let end = Part { keys: 9, position: Position::End };
        let mut parts = [end.clone(), at(COUNT_EDGES_BYTES_MAX + 1), at(1), end.clone()];
        shorten_positions(&mut parts);
        assert_eq!(parts, [end.clone(), at(COUNT_EDGES_BYTES_MAX + 1), Part::default(), end]);
    }
}
