//! Gets the newest users and tokens before a node decides by its own catalog.
//!
//! Why it exists: a node that was stopped has the catalog from before. Promises: such a node admits no
//! client until the system group has confirmed its catalog, or has had its time to do so. A client's short
//! timeout does not shorten that time, and does not keep the node unconfirmed for ever.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use tetrarch_model::GroupId;
use tetrarch_runtime::Instant;

use super::limits::{ACCESS_FIRST_CONFIRM_CUT_OFF_MAX, ACCESS_FIRST_CONFIRM_MAX};
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{ACCESS_CONFIRM_MAX, ACCESS_CONFIRM_PAUSE};
use crate::request::Context;
use crate::{Homes, Service};

/// Whether this node has had the newest users and tokens, and when it tried to get them.
#[derive(Debug, Default)]
pub(crate) struct AccessConfirmation {
    is_done: AtomicBool,
    first_tried_at: OnceLock<Instant>,
    failed_at: Mutex<Option<Instant>>,
    is_trying_in_background: AtomicBool,
}

impl Service {
    /// Returns whether this node has had the newest users and tokens since it started.
    pub fn has_confirmed_access(&self) -> bool {
        self.coordinator.access_confirmation.is_done.load(Ordering::Relaxed)
    }

    /// Returns whether this node has just started, and should call no credentials wrong before the system group has
    /// confirmed its catalog. In a region that is cut off, that could take days.
    pub fn expects_confirmation(&self) -> bool {
        !self.has_confirmed_access() && !is_known_to_be_cut_off(self)
    }

    /// Returns the time for one confirmation. It takes two round trips, and may wait for an earlier one.
    fn confirmation_limit(&self) -> Duration {
        let catalog = self.catalog();
        let system = catalog.as_ref().and_then(|catalog| catalog.groups.get(&GroupId::SYSTEM));
        let voters = system.map(|group| group.replicas.as_slice()).unwrap_or_default();
        self.coordinator.transport.time_limit(voters, ACCESS_CONFIRM_MAX, 4)
    }

    /// Waits until this node may admit clients by its own catalog: the system group has confirmed it once
    /// since the start, or cannot.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the deadline passes before.
    pub async fn wait_for_first_confirmation(&self, context: &Context) -> Result<(), ServiceError> {
        let clock = &self.coordinator.env.clock;
        let confirmation = &self.coordinator.access_confirmation;
        let first_tried_at = *confirmation.first_tried_at.get_or_init(|| clock.now());
        loop {
            let is_cut_off = self.coordinator.lacks_majority(GroupId::SYSTEM);
            let wait_max = if is_cut_off {
                ACCESS_FIRST_CONFIRM_CUT_OFF_MAX
            } else {
                ACCESS_FIRST_CONFIRM_MAX
            };
            let now = clock.now();
            if self.has_confirmed_access() || now >= first_tried_at + wait_max {
                return Ok(());
            }
            let until = context.deadline.min(now + self.confirmation_limit());
            match self.coordinator.catalog_refresher.catalog(until).await {
                Ok(_) => confirmation.is_done.store(true, Ordering::Relaxed),
                // An attempt that ends early would end early again.
                Err(error) if until == context.deadline || clock.now() < until => {
                    return Err(error);
                }
                Err(_) => *confirmation.failed_at.lock() = Some(clock.now()),
            }
        }
    }

    /// Gets the newest users and tokens: all changes that were acknowledged before the call. With
    /// `must_know` it waits until the deadline, and else only briefly.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    pub async fn confirm_access(
        &self,
        context: &Context,
        must_know: bool,
    ) -> Result<(), ServiceError> {
        let (coordinator, now) = (&self.coordinator, self.coordinator.env.clock.now());
        let AccessConfirmation { is_done, failed_at, .. } = &coordinator.access_confirmation;
        let (mut deadline, limit) = (context.deadline, self.confirmation_limit());
        if !must_know {
            let failed = *failed_at.lock();
            if failed.is_some_and(|at| now.since(at) < ACCESS_CONFIRM_PAUSE) {
                let reason = "the system group did not respond a moment ago".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            if is_known_to_be_cut_off(self) {
                let reason = "this node is cut off from the system group".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            // The request itself needs time as well.
            let half = context.deadline.since(now) / 2;
            deadline = now + half.min(limit);
        }
        let newest = coordinator.catalog_refresher.catalog(deadline).await;
        // A client with a short timeout proves nothing.
        let waited_full_time = deadline.since(now) >= limit;
        if newest.is_ok() || waited_full_time {
            *failed_at.lock() = newest.is_err().then(|| coordinator.env.clock.now());
        }
        if newest.is_err() && !waited_full_time && !self.has_confirmed_access() {
            self.confirm_in_background();
        }
        newest?;
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Makes one attempt that no client's timeout ends. On slow links, every request would otherwise spend half of
    /// its time on an attempt that cannot succeed.
    fn confirm_in_background(&self) {
        let coordinator = Arc::clone(&self.coordinator);
        if coordinator.access_confirmation.is_trying_in_background.swap(true, Ordering::Relaxed) {
            return;
        }
        // It may have to wait for the attempts of requests.
        let deadline = coordinator.env.clock.now() + self.confirmation_limit() * 2;
        self.coordinator.env.tasks.spawn("confirmation of the catalog", async move {
            let confirmation = &coordinator.access_confirmation;
            if coordinator.catalog_refresher.catalog(deadline).await.is_ok() {
                confirmation.is_done.store(true, Ordering::Relaxed);
            }
            confirmation.is_trying_in_background.store(false, Ordering::Relaxed);
        });
    }
}

/// Returns whether too few voters of the system group are connected, and not just for a moment: the group has been
/// silent for a while, or a home has begun to work without it after a start.
fn is_known_to_be_cut_off(service: &Service) -> bool {
    let is_lasting = if service.has_confirmed_access() {
        let age = service.coordinator.groups.staleness(GroupId::SYSTEM);
        age.is_some_and(|age| age > ACCESS_CONFIRM_PAUSE)
    } else {
        has_heard_from_a_home(service)
    };
    is_lasting && service.coordinator.lacks_majority(GroupId::SYSTEM)
}

fn has_heard_from_a_home(service: &Service) -> bool {
    let Some(catalog) = service.catalog() else { return false };
    catalog.live_homes().any(|home| service.coordinator.leader_confirmed_ago(home.group).is_some())
}

impl Homes<'_> {
    /// Has the catalog confirmed without a request, once the cluster has a home. By the first request the region may
    /// be cut off, and its homes must not wait for the system group. While these attempts fail, requests make none.
    pub async fn confirm_access(self) {
        let service = self.0;
        let coordinator = &service.coordinator;
        let (clock, confirmation) = (&coordinator.env.clock, &coordinator.access_confirmation);
        let mut catalog = coordinator.groups.catalog();
        let with_home =
            catalog.wait_for(|known| known.as_ref().is_some_and(|known| !known.homes.is_empty()));
        if with_home.await.is_err() {
            return;
        }
        confirmation.first_tried_at.get_or_init(|| clock.now());
        while !service.has_confirmed_access() {
            let deadline = clock.now() + service.confirmation_limit();
            match coordinator.catalog_refresher.catalog(deadline).await {
                Ok(_) => confirmation.is_done.store(true, Ordering::Relaxed),
                // An attempt that ends early proves nothing.
                Err(_) if clock.now() < deadline => {
                    tokio::time::sleep(deadline.since(clock.now())).await;
                }
                Err(_) => *confirmation.failed_at.lock() = Some(clock.now()),
            }
        }
        *confirmation.failed_at.lock() = None;
    }
}
