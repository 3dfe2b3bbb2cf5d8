//! Starts a watch in units without a leader.
//!
//! Units must begin at a causal cut, a state with whole transactions. In a namespace with one slot, every state is one.
//! In others, a replica that is cut off may have a part of a transaction whose other part no replica within reach has,
//! and only the leaders can tell. So such a watch delivers its stale view, and stays there, with the cursors of a watch
//! without units. When the leaders are back, it verifies the view:
//!
//! ```text
//!   stale view --- it is a causal cut ---> units, without gap or repeat
//!        '-------- it is none -----------> the cursor is gone, and the client loads the keys again
//! ```
//!
//! Promises: the watch counts as stale until its view is verified. A unit never follows a part of a transaction.

use crate::cursor::{OpenUnit, WatchCursor};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::watch::limits::UNIT_VERIFY_MAX;
use crate::watch::{EndReason, Since, Watch, WatchRequest};
use crate::{Context, ErrorKind, ExpiredCursor, Service, ServiceError};

pub(in crate::watch) async fn begin_stale_unit_watch(
    service: &Service,
    name: &str,
    request: &WatchRequest,
    context: &Context,
) -> Result<Watch, ServiceError> {
    let namespace = service.groups_with_history(name, request.read, context).await?;
    // The leaders may have been lost a moment ago, so they get only half of the time.
    let now = service.env().clock.now();
    let deadline = now + context.deadline.since(now) / 2;
    let of_leaders = Context { deadline, ..context.clone() };
    if let Since::Cursor(text) = &request.since {
        if !is_of_stale_view(text, &namespace) {
            return Box::pin(service.begin_unit_watch(name, request, context)).await;
        }
    } else if namespace.slot.is_none() && service.query_context.hub.has_leaders(&namespace.groups) {
        match Box::pin(service.begin_unit_watch(name, request, &of_leaders)).await {
            Ok(watch) => return Ok(watch),
            Err(error) => tracing::debug!(%error, "a watch in units starts from a stale view"),
        }
    }
    let begun = Box::pin(service.begin_watch(name, request.clone(), context.clone())).await;
    let mut watch = begun.map_err(without_restart)?;
    if watch.namespace.slot.is_some() {
        let catalog = service.query_context.catalog_at(0, context.deadline).await?;
        let open = watch.initial.is_some().then_some(OpenUnit { head: None, done: None });
        watch.begin_units(&catalog, open, Vec::new());
        return Ok(watch);
    }
    watch.verifier = Some(service.clone());
    if watch.initial.is_none() {
        Box::pin(watch.verify(&of_leaders)).await?;
    }
    Ok(watch)
}

impl Watch {
    /// Tries once to verify the view, and otherwise waits for the next tick. Returns the reason if the watch must end.
    pub(in crate::watch) async fn stay_until_verified(&mut self) -> Option<EndReason> {
        let deadline = self.query_context.env.clock.now() + UNIT_VERIFY_MAX;
        if self.verify(&Context::new(deadline, "stale watch")).await.is_err() {
            return Some(EndReason::HistoryTrimmed);
        }
        // The notifications stay, so that no bookmark moves the position.
        if self.verifier.is_some() && self.ticks.changed().await.is_ok() {
            self.ticks.mark_changed();
        }
        None
    }

    /// Begins the units if the leaders show that the view has whole transactions. Does nothing if they do not respond.
    /// Cancel-safe.
    ///
    /// # Errors
    ///
    /// `CursorGone` if the view has a part of a transaction, or the history no longer tells.
    async fn verify(&mut self, context: &Context) -> Result<(), ServiceError> {
        let has_leaders = self.registration.hub.has_leaders(&self.namespace.groups);
        let Some(service) = self.verifier.clone().filter(|_| has_leaders) else { return Ok(()) };
        let Some(catalog) = service.catalog() else { return Ok(()) };
        // The next tick ends the watch of a deleted namespace.
        let present = NamespaceGroups::of(&catalog, &self.namespace.name).ok();
        let Some(present) = present.filter(|present| present.id == self.namespace.id) else {
            return Ok(());
        };
        let view = self.position.cut(&self.namespace.groups);
        match service.causal_cut(&present, view.at.clone(), context).await {
            Ok(cut) if cut == view => {
                self.verifier = None;
                self.begin_units(&catalog, None, Vec::new());
                Ok(())
            }
            Err(error) if !matches!(error.kind, ErrorKind::CursorGone { .. }) => {
                tracing::debug!(%error, "cannot verify the stale view of a watch yet");
                Ok(())
            }
            Ok(_) | Err(_) => {
                let reason = "the stale view from which this watch started may have a part of a \
                              transaction: start again with initial=1"
                    .to_owned();
                let expired = ExpiredCursor::History;
                Err(ErrorKind::CursorGone { expired, reason, restart: None }.into())
            }
        }
    }
}

/// Returns whether a cursor can be that of a view which is not verified yet.
fn is_of_stale_view(text: &str, namespace: &NamespaceGroups) -> bool {
    let cursor = WatchCursor::decode(text, namespace.scope());
    cursor.is_ok_and(|cursor| cursor.parts.is_empty() && cursor.late.is_empty())
}

/// Removes the cursor from which to restart, which would be no causal cut.
fn without_restart(mut error: ServiceError) -> ServiceError {
    if let ErrorKind::CursorGone { restart, .. } = &mut error.kind {
        *restart = None;
    }
    error
}
