//! Counts the keys or the items of a view.

use futures_util::StreamExt;

use super::merge::ScanStart;
use super::{CountResult, Scan};
use crate::causal_cut::CausalCut;
use crate::error::ServiceError;
use crate::limits::{SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX, SCAN_PARALLEL_MAX};
use crate::replica_read::{
    PageQuery, ReplicaQuery, ReplicaReadError, ReplicaReader, RowFields, read_page, scan_error,
};
use crate::{Context, Session};
use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;

impl Scan<'_> {
    /// Counts items in the view `start` if that is fixed, and else in a later one. Returns the newest epoch in the
    /// responses too.
    pub(super) async fn count_items(
        &self,
        start: CausalCut,
        is_fixed: bool,
        context: &Context,
    ) -> Result<(CountResult, u64), ServiceError> {
        let mut merge = match is_fixed {
            true => self.merge_of_cut(&start, usize::MAX),
            false => self.merge(ScanStart::Now(start.at), usize::MAX),
        };
        let mut count = 0;
        loop {
            let taken = merge.take(SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX, context.deadline).await;
            let taken = taken.map_err(scan_error)?;
            if taken.is_empty() {
                break;
            }
            count += taken.len() as u64;
        }
        Ok((CountResult { count, view: merge.cut().reach().into_iter().collect() }, merge.epoch()))
    }

    /// Does the same for rows, which their replicas count.
    pub(super) async fn count_rows(
        &self,
        start: CausalCut,
        is_fixed: bool,
        context: &Context,
    ) -> Result<(CountResult, u64), ServiceError> {
        let plan = self.plan(0);
        let views = self.namespace.recorded;
        let counts = start.at.clone().into_iter().map(|(group, at_least)| {
            let query = PageQuery {
                from: plan.from.clone(),
                to: plan.to.clone(),
                reverse: false,
                at: is_fixed.then_some(at_least),
                at_least,
                limit: 0,
                bytes_max: 0,
                fields: RowFields::Keys,
                grouping: None,
            };
            count_group(
                self.query_context.reader.as_ref(),
                group,
                query,
                start.late_of(group),
                views,
                context.deadline,
            )
        });
        let mut counts = futures_util::stream::iter(counts).buffer_unordered(SCAN_PARALLEL_MAX);
        let (mut count, mut epoch, mut view) = (0, 0, Session::default());
        start.late.iter().for_each(|(group, index)| view.note(*group, *index));
        while let Some(counted) = counts.next().await {
            let GroupCount { group, rows, at, epoch: newest } = counted.map_err(scan_error)?;
            count += rows;
            epoch = epoch.max(newest);
            view.note(group, at);
        }
        Ok((CountResult { count, view }, epoch))
    }
}

/// The number of rows that one group has in a range.
struct GroupCount {
    group: GroupId,
    rows: u64,
    /// The index at which the last page was read.
    at: u64,
    /// The minimum epoch of the group.
    epoch: u64,
}

async fn count_group(
    reader: &dyn ReplicaReader,
    group: GroupId,
    mut query: PageQuery,
    late: Vec<u64>,
    views: bool,
    deadline: Instant,
) -> Result<GroupCount, ReplicaReadError> {
    let mut count = 0;
    loop {
        let response =
            read_page(reader, group, ReplicaQuery::count(query.clone(), &late), deadline).await?;
        count += response.count;
        if views {
            query.at = Some(response.at);
        } else {
            query.at_least = response.at;
        }
        let Some(next) = response.next else {
            return Ok(GroupCount { group, rows: count, at: response.at, epoch: response.epoch });
        };
        query.from = next;
    }
}
