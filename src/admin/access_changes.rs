//! Changes users, tokens and roles, and makes the groups enforce a change that takes rights away.
//!
//! ```text
//!   system group: the change, at epoch E ---> each group with keys: minimum epoch E ---> acknowledged
//! ```
//!
//! Promises: once such a change is acknowledged, no group executes a request that a node has allowed by an
//! older catalog. If a group does not confirm its minimum epoch in time, the outcome is unknown, and this
//! node goes on trying. Relies on `epoch_fence`, and on `admission` for the check before each attempt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::Admin;
use crate::limits::{ACCESS_FENCE_ATTEMPT_MAX, ACCESS_FENCE_PAUSE};
use crate::rpc_server::HEALTH_REPORT;
use tetrarch_model::GroupId;
use tetrarch_placement::{AccessCommand, AccessState, CatalogCommand, RejectionCode};
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::limits::EPOCH_FENCE_PARALLEL_MAX;
use tetrarch_service::replica_read::{read_index, scan_error};
use tetrarch_service::request::Context;
use tetrarch_service::routing::retry::wait_until;
use tetrarch_service::{CatalogChange, across_resharding, internal};

/// The label of a token that `--admin-token-file` has added.
pub const TOKEN_FILE_LABEL: &str = "admin-token-file";

/// The state of the changes of access that this node makes.
#[derive(Debug, Default)]
pub(crate) struct AccessChanges {
    /// The highest epoch that a task of this node sets as the minimum of all groups.
    wanted: AtomicU64,
    /// The highest epoch that all groups have confirmed.
    confirmed: watch::Sender<u64>,
    /// Whether this node runs with `--admin-token-file`.
    has_token_file: AtomicBool,
}

impl AccessChanges {
    pub(crate) fn has_token_file(&self) -> bool {
        self.has_token_file.load(Ordering::Relaxed)
    }
}

/// The groups that have not confirmed a minimum epoch yet.
type PendingGroups = Arc<Mutex<BTreeSet<GroupId>>>;

/// Returns the error of a change that a group has not confirmed. A removal has a `refusal` if its name is unknown.
fn unconfirmed(refusal: Option<&ServiceError>) -> ErrorKind {
    let cause = refusal.map_or_else(
        || "the catalog has the change, but not every group has confirmed it".to_owned(),
        |refusal| {
            format!(
                "this request has changed nothing ({refusal}): check the name. If an earlier request has removed it, \
                 not every group has confirmed that"
            )
        },
    );
    let reason = format!(
        "{cause}, so a node that is cut off may still use the earlier permissions there: retry the request"
    );
    ErrorKind::OutcomeUnknown { reason }
}

impl Admin {
    /// Records that this node runs with `--admin-token-file`, so that no node lets the cluster serve
    /// requests without a token.
    pub fn insist_on_tokens(&self) {
        self.state.access_changes.has_token_file.store(true, Ordering::Relaxed);
    }

    /// Returns users, tokens and roles, with every change that was acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the system group does not respond in time.
    #[boxed]
    pub async fn access_state(&self, context: &Context) -> Result<AccessState, ServiceError> {
        Ok(self.service.newest_routes(context).await?.catalog.access.clone())
    }

    /// Changes users, tokens or roles.
    /// Repeating it is harmless. Dropping the future does not cancel the change.
    ///
    /// # Errors
    ///
    /// `Refused` when the change is invalid.
    /// `OutcomeUnknown` also when the catalog has the change, and a group does not enforce it yet.
    #[boxed]
    pub async fn change_access(
        &self,
        command: AccessCommand,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        if command == AccessCommand::Open {
            self.refuse_beside_token_file(context).await?;
        }
        let (sender, changed) = oneshot::channel();
        let (admin, own_context) = (self.clone(), context.clone());
        let pending = PendingGroups::default();
        let own_pending = Arc::clone(&pending);
        self.service.env().tasks.spawn("change of access", async move {
            let (result, fence) = admin.commit_access(command, &own_context).await;
            drop(sender.send((result, fence)));
            if let Some(epoch) = fence {
                admin.fence_groups(epoch, &own_pending).await;
            }
        });
        let stopped = || ErrorKind::OutcomeUnknown { reason: "the node is stopping".to_owned() };
        let (result, fence) = changed.await.map_err(|_stopped| stopped())?;
        if let Some(epoch) = fence
            && !self.wait_for_fence(epoch, context).await
        {
            let error = ServiceError::from(unconfirmed(result.as_ref().err()));
            return Err(ServiceError { group: pending.lock().first().copied(), ..error });
        }
        result
    }

    /// Changes the catalog. Also returns the minimum epoch that the groups need, if they need one.
    async fn commit_access(
        &self,
        command: AccessCommand,
        context: &Context,
    ) -> (Result<CatalogChange, ServiceError>, Option<u64>) {
        let before = self.service.catalog().filter(|catalog| command.only_adds_to(&catalog.access));
        let can_take_rights = command.can_take_rights();
        let is_removal =
            matches!(command, AccessCommand::DeleteUser { .. } | AccessCommand::RevokeToken { .. });
        let result = self.service.change(&CatalogCommand::Access(command), context).await;
        let epoch = match &result {
            Ok(_) if !can_take_rights => return (result, None),
            // No other change came between, so the command was applied to that state.
            Ok(change) if before.is_some_and(|before| before.epoch + 1 == change.epoch) => {
                return (result, None);
            }
            Ok(change) => change.epoch,
            // This may be the repetition of a removal that the groups do not enforce yet.
            Err(ServiceError {
                kind: ErrorKind::Refused { code: RejectionCode::UnknownName, .. },
                ..
            }) if is_removal => match self.service.newest_routes(context).await {
                Ok(routes) => routes.catalog.epoch,
                Err(error) => return (Err(error), None),
            },
            Err(_) => return (result, None),
        };
        let is_open =
            self.service.catalog().is_some_and(|now| now.epoch >= epoch && !now.access.is_required);
        (result, (!is_open).then_some(epoch))
    }

    /// Raises the minimum epoch of all groups with keys. Tries until each has confirmed it, or a task with a
    /// higher epoch does the same.
    async fn fence_groups(&self, epoch: u64, pending: &PendingGroups) {
        let coordinator = &self.coordinator;
        let AccessChanges { wanted, confirmed, .. } = &self.state.access_changes;
        if wanted.fetch_max(epoch, Ordering::Relaxed) >= epoch {
            return;
        }
        let is_superseded = || wanted.load(Ordering::Relaxed) > epoch;
        while coordinator.wait_for_min_epoch(epoch).await.is_err() {
            if is_superseded() {
                return;
            }
        }
        let Some(catalog) = self.service.catalog() else { return };
        let mut groups = catalog.groups_with_keys();
        pending.lock().extend(&groups);
        let raise = |group: GroupId| async move {
            let deadline = coordinator.env.clock.now() + ACCESS_FENCE_ATTEMPT_MAX;
            let context = Context::new(deadline, "change of access");
            if coordinator.raise_epoch(vec![group], epoch, &context).await.is_ok() {
                pending.lock().remove(&group);
            }
        };
        loop {
            stream::iter(groups).for_each_concurrent(EPOCH_FENCE_PARALLEL_MAX, raise).await;
            groups = pending.lock().iter().copied().collect();
            if groups.is_empty() {
                return confirmed.send_modify(|known| *known = epoch.max(*known));
            }
            tokio::time::sleep(ACCESS_FENCE_PAUSE).await;
            if is_superseded() {
                return;
            }
        }
    }

    /// Returns whether all groups have confirmed an epoch in time.
    async fn wait_for_fence(&self, epoch: u64, context: &Context) -> bool {
        let confirmed = self.state.access_changes.confirmed.subscribe();
        let remaining = context.deadline.since(self.service.env().clock.now());
        let fenced =
            tokio::time::timeout(remaining, wait_until(confirmed, |known| *known >= epoch));
        tokio::select! {
            fenced = fenced => fenced.is_ok(),
            () = self.service.env().tasks.retries_ended() => false,
        }
    }

    /// Checks that every group with keys has a leader with a majority.
    ///
    /// # Errors
    ///
    /// `Unavailable` when one has none in time.
    #[boxed]
    pub async fn check_groups_respond(&self, context: &Context) -> Result<(), ServiceError> {
        across_resharding!(self.coordinator, context, self.ask_all_groups(context).await)
    }

    async fn ask_all_groups(&self, context: &Context) -> Result<(), ServiceError> {
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let reader = self.service.query_context.reader.as_ref();
        let ask =
            |group| async move { read_index(reader, group, context.deadline).await.map(drop) };
        let groups = stream::iter(routes.catalog.groups_with_keys()).map(Ok);
        groups.try_for_each_concurrent(EPOCH_FENCE_PARALLEL_MAX, ask).await.map_err(scan_error)
    }

    /// Fails if a node runs with `--admin-token-file`, or may do so. That node would require tokens again a
    /// moment later, and until then every client would be an administrator.
    async fn refuse_beside_token_file(&self, context: &Context) -> Result<(), ServiceError> {
        let catalog = &self.service.newest_routes(context).await?.catalog;
        let ask = |node| async move {
            if node == self.coordinator.node {
                return (node, Some(Ok(self.state.access_changes.has_token_file())));
            }
            let report = self.call_node(node, &HEALTH_REPORT).await;
            (node, report.map(|report| report.decode().map(|r| r.has_token_file)))
        };
        let nodes: Vec<_> = catalog.present_nodes().map(|(node, _)| node).collect();
        let was_used = catalog.access.tokens.values().any(|token| token.label == TOKEN_FILE_LABEL);
        for (node, answer) in join_all(nodes.into_iter().map(ask)).await {
            let reason = match answer {
                Some(Ok(true)) => format!(
                    "node {node} runs with admin-token-file or admin-token-sha256, or has the admin token from \
                     the cluster secret, so the cluster requires tokens: first restart all nodes without those \
                     settings, and with `insecure`"
                ),
                None if was_used => format!(
                    "node {node} does not respond, and may run with admin-token-file or admin-token-sha256: \
                     start it without that setting, or revoke the tokens with the label {TOKEN_FILE_LABEL} first"
                ),
                Some(Err(error)) => return Err(internal(GroupId::SYSTEM, &error.to_string())),
                Some(Ok(false)) | None => continue,
            };
            return Err(
                ErrorKind::Rejected { code: tetrarch_service::ErrorCode::Refused, reason }.into()
            );
        }
        Ok(())
    }
}
