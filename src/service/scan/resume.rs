//! Makes the cursor of a scan's next page, and continues a scan from one.
//!
//! Promises: a scan goes on in the view of its cursor, or fails. Until an upgrade is finalized, it makes only cursors
//! that the older release continues in the same way.

use bytes::Bytes;

use super::Scan;
use super::merge::MergeScan;
use crate::Context;
use crate::causal_cut::CausalCut;
use crate::cursor::{CutCursor, ScanCursor};
use crate::error::{ErrorKind, ExpiredCursor, ServiceError};
use crate::overload::Requester;
use tetrarch_placement::Feature;

impl Scan<'_> {
    /// Returns the cursor that continues a merge at a row key. `view_ms` is when its view was chosen or renewed.
    pub(super) fn cursor(&self, edge: Bytes, merge: &MergeScan, view_ms: u64) -> CutCursor {
        let CausalCut { at, late } = merge.cut();
        let is_renewed =
            !self.namespace.recorded && merge.has_view() && self.allows(Feature::WholeScans);
        let view = (self.namespace.recorded || is_renewed).then(|| (&at).into());
        let scan = ScanCursor { scope: self.namespace.scope(), query: self.query(), edge, view };
        CutCursor { scan, late, renewed_ms: is_renewed.then_some(view_ms) }
    }

    /// Returns whether every node knows a feature.
    pub(super) fn allows(&self, feature: Feature) -> bool {
        let catalog = self.query_context.local_groups.catalog();
        catalog.borrow().as_ref().is_some_and(|catalog| catalog.allows(feature))
    }

    /// Returns the merge that continues at a cursor, and when its view was chosen or renewed. Holds that view.
    pub(super) async fn resume(
        &self,
        text: &str,
        hint: usize,
        context: &Context,
    ) -> Result<(MergeScan, u64), ServiceError> {
        let deadline = context.deadline;
        let CutCursor { scan: cursor, late, renewed_ms } =
            CutCursor::decode(text, self.namespace.scope(), self.query())
                .map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() })?;
        let now_ms = self.query_context.env.clock.wall_ms();
        if cursor.view.is_none() && !self.namespace.recorded {
            return Ok((self.continue_without_view(cursor.edge, hint), now_ms));
        }
        let has_same_history = cursor.scope.recorded_since == self.namespace.recorded_since
            && self.namespace.recorded == renewed_ms.is_none();
        let Some(view) = cursor.view.filter(|_| has_same_history) else {
            return Err(gone(
                "the namespace's history was enabled or disabled since the first page",
            ));
        };
        let view = view.vector();
        if let Some(view) = &view
            && self.query_context.catch_up_with(view, self.namespace, deadline).await?
        {
            return Err(ErrorKind::Resharded.into());
        }
        let catalog = self.query_context.catalog_at(0, deadline).await?;
        let of_tag = self.namespace.of_tag(&catalog, &self.request.range);
        let mut parts = of_tag.iter().chain([self.namespace]);
        let view = view.filter(|view| parts.any(|part| part.covers_any(&catalog, view)));
        let at = view.ok_or_else(|| gone("the groups of the namespace have changed"))?;
        let cut = CausalCut { at, late };
        let user = Requester::from(context).user;
        let (cut, view_ms) = match renewed_ms {
            Some(view_ms) if self.needs_renewal(&cut.at, view_ms) => {
                // A reader that waits for its consumer sends this cursor again.
                self.hold_position(&cut.at, user);
                (self.renew(cut, deadline).await?, now_ms)
            }
            _ => (cut, renewed_ms.unwrap_or(now_ms)),
        };
        let merge = self.continue_in(&cut, cursor.edge, hint);
        self.hold_view(&merge, user);
        Ok((merge, view_ms))
    }
}

fn gone(reason: &str) -> ServiceError {
    let reason = reason.to_owned();
    ErrorKind::CursorGone { expired: ExpiredCursor::View, reason, restart: None }.into()
}
