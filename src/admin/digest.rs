//! Digests of the local replicas: one number for the contents of each group.
//!
//! Why it exists: replicas that have applied the same entries must hold the same rows. To check
//! this, a test after its faults or an operator after a repair requests the digests of every node
//! and compares them.
//!
//! Promises: each digest is of exactly the index beside it; a node computes digests for one request
//! at a time, also when its client has disconnected, and no longer than until the deadline. Relies
//! on `LocalGroups`.

use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};

use crate::Admin;
use tetrarch_consensus::ReadError;
use tetrarch_model::GroupId;
use tetrarch_runtime::{Instant, boxed};
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::internal;
use tetrarch_service::request::Context;
use tetrarch_storage::state::Digest;

/// The permit of the request whose digests are being computed.
#[derive(Debug)]
pub(super) struct DigestLimiter(Arc<Semaphore>);

impl Default for DigestLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

type Digests = Vec<(GroupId, Digest)>;

impl Admin {
    /// Returns the digests of all local replicas, in the order of their groups.
    ///
    /// # Errors
    ///
    /// `Overloaded` while another request computes them, `Unavailable` when the deadline comes
    /// first.
    #[boxed]
    pub async fn digests(&self, context: &Context) -> Result<Digests, ServiceError> {
        let (admin, tasks) = (self.clone(), self.coordinator.env.tasks.clone());
        let Ok(permit) = Arc::clone(&self.state.digest_limiter.0).try_acquire_owned() else {
            let reason = "this node already computes digests".to_owned();
            return Err(ErrorKind::Overloaded { reason }.into());
        };
        let (sender, receiver) = oneshot::channel();
        let until = context.deadline;
        // A separate task: a client that disconnects does not free the permit for a second request.
        tasks.clone().spawn("digests", async move {
            let digests = tasks.blocking(move || {
                let digests = admin.all_digests(until);
                drop(permit);
                digests
            });
            if sender.send(digests.await).is_err() {
                tracing::debug!("the client of a digest request has disconnected");
            }
        });
        let stopping = |_closed| {
            ServiceError::from(ErrorKind::Unavailable { reason: "the node is stopping".into() })
        };
        receiver.await.map_err(stopping)?
    }

    fn all_digests(&self, until: Instant) -> Result<Digests, ServiceError> {
        let mut digests = Vec::new();
        for group in self.coordinator.groups.statuses().into_iter().map(|status| status.group) {
            match self.coordinator.groups.digest(group, until) {
                Ok(Some(digest)) => digests.push((group, digest)),
                Ok(None) => {
                    let reason = format!(
                        "the digest of group {group} was not complete at the deadline, or the disk is full"
                    );
                    return Err(ErrorKind::Unavailable { reason }.into());
                }
                // The replica has left this node since the list was made.
                Err(ReadError::NotHere) => {}
                Err(error) => return Err(internal(group, &error.to_string())),
            }
        }
        Ok(digests)
    }
}
