//! Keeps the history for a watch whose initial state takes long: the view of that state, and the changes after it.
//!
//! A *hold* keeps the changes after a view, although they have expired (`replica_read::view_holds`). The watch renews
//! it while it reads the initial state, and afterwards while it is so far behind that it needs these changes.
//!
//! Promises: a watch with a short initial state sends no hold. Only a watch whose view this node has just chosen gets
//! expired changes, and so only those made since it began. One that starts from a cursor does not, since a cursor can
//! be forged. Relies on: the caller to ask for the next event before a hold ends.

use super::limits::{WATCH_HOLD_RENEW_EVERY, WATCH_HOLD_UNUSED_MAX};
use super::watcher::Watch;
use crate::Context;
use crate::cursor::SnapshotPosition;
use crate::overload::Requester;
use crate::replica_read::view_holds::HeldView;
use tetrarch_runtime::Instant;

/// The hold on the view of an initial state.
#[derive(Debug)]
pub(super) struct InitialHold {
    view: SnapshotPosition,
    user: u64,
    renew_at: Instant,
    /// When the hold ends, once the initial state is delivered.
    ends_at: Instant,
}

impl InitialHold {
    /// Records that the watch may still need expired changes.
    pub(super) fn extend(&mut self, now: Instant) {
        self.ends_at = now + WATCH_HOLD_UNUSED_MAX;
    }
}

impl Watch {
    /// Lets a new watch hold the view of its initial state, if that takes long.
    pub(super) fn begin_hold(&mut self, context: &Context) {
        let now = self.query_context.env.clock.now();
        self.hold = Some(Box::new(InitialHold {
            view: self.position.cut(&self.namespace.groups).at,
            user: Requester::from(context).user,
            renew_at: now + WATCH_HOLD_RENEW_EVERY,
            ends_at: now,
        }));
    }

    /// Renews the hold if that is due, or ends it.
    pub(super) fn keep_hold(&mut self) {
        let Some(hold) = &mut self.hold else { return };
        let now = self.query_context.env.clock.now();
        if self.initial.is_none() && now >= hold.ends_at {
            self.hold = None;
            return;
        }
        if now < hold.renew_at {
            return;
        }
        hold.renew_at = now + WATCH_HOLD_RENEW_EVERY;
        if self.initial.is_some() {
            hold.extend(now);
        }
        self.query_context.hold_view(HeldView {
            namespace: &self.namespace,
            view: &hold.view,
            user: hold.user,
            needs_lease_log: false,
        });
    }
}
