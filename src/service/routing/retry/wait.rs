//! Lets a request wait between its attempts, and names the cause when its deadline has passed.
//!
//! The wait ends as soon as another attempt may succeed: with a new leader or a new catalog. A timer covers the changes
//! that this node cannot see.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::{RetryLoop, wait_until};
use crate::error::{ErrorKind, ServiceError};
use crate::routing::forward::{ForwardError, describe};
use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;

impl RetryLoop<'_> {
    /// Waits for another leader, another catalog, or the timer; returns an error after the
    /// deadline. Boxed, because every request would be larger by this future, and few wait.
    pub(super) fn wait(
        &mut self,
        group: Option<GroupId>,
    ) -> BoxFuture<'_, Result<(), ServiceError>> {
        self.wait_for_change(group).boxed()
    }

    async fn wait_for_change(&mut self, group: Option<GroupId>) -> Result<(), ServiceError> {
        let remaining = self.remaining();
        if remaining.is_zero() {
            return Err(self.deadline_error(group));
        }
        self.coordinator.metrics.waited();
        let leaders = &self.coordinator.leaders;
        let leader_seen = self.leader_seen;
        let usual = self.backoff.pause().min(remaining);
        let pause = group.map_or(usual, |group| leaders.pause(group, usual));
        let leader_changed = async {
            match group {
                Some(group) => leaders.changed(group, leader_seen).await,
                None => std::future::pending().await,
            }
        };
        let epoch_seen = self.epoch_seen;
        let catalog_changed =
            wait_until(self.coordinator.groups.catalog(), |catalog| epoch_of(catalog) > epoch_seen);
        tokio::select! {
            () = leader_changed => {}
            () = catalog_changed => {}
            () = self.coordinator.env.tasks.retries_ended() => {
                let reason = "the node is stopping".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            () = tokio::time::sleep(pause) => self.backoff.grow(),
        }
        Ok(())
    }

    /// Returns the error for a passed deadline. Nothing was proposed, or every proposal surely had
    /// no effect.
    pub(super) fn deadline_error(&self, group: Option<GroupId>) -> ServiceError {
        let kind = match (self.last.as_deref(), group) {
            (last @ Some(ForwardError::DiskFull), Some(group)) => {
                ErrorKind::DiskFull { reason: describe(group, last) }
            }
            (Some(ForwardError::Overloaded), _) => {
                let reason = "the leader is overloaded: send less at a time; `tetrarch cluster \
                              health` shows a backlog of keys with a TTL";
                ErrorKind::Overloaded { reason: reason.into() }
            }
            (_, None) => ErrorKind::Unavailable { reason: "this node knows no catalog yet".into() },
            (Some(ForwardError::NotCaughtUp), _) => {
                ErrorKind::SessionBehind { asked: self.session_index }
            }
            (None, Some(group)) if self.coordinator.groups.leader(group).is_some() => {
                let reason = format!("the deadline passed before group {group} took the request");
                ErrorKind::Unavailable { reason }
            }
            (last, Some(group)) => ErrorKind::Unavailable { reason: describe(group, last) },
        };
        let error = ServiceError::from(kind);
        match group {
            Some(group) => error.with_group(group, self.coordinator.groups.leader(group)),
            None => error,
        }
    }
}

fn epoch_of(catalog: &Option<Arc<Catalog>>) -> u64 {
    catalog.as_ref().map_or(0, |catalog| catalog.epoch)
}
