//! One attempt of a transaction across groups or of a batch, as long as it may have intents.
//!
//! Promises: an attempt that fails, or whose client disconnects, ends its intents in the background.

use std::sync::Arc;

use tetrarch_model::Slot;
use tetrarch_model::transaction::TxnId;

use crate::error::{ErrorKind, ServiceError};
use crate::limits::TXN_SETTLE_MAX;
use crate::{Context, Coordinator};

/// What one attempt may have left in the groups. Dropping it removes that.
pub(super) struct Attempt {
    coordinator: Arc<Coordinator>,
    ids: Vec<TxnId>,
    pub(super) primary: Slot,
    /// A slot of each participant that may have an intent.
    pub(super) participants: Vec<Slot>,
    pub(super) may_commit: bool,
}

impl Attempt {
    pub(super) fn begin(coordinator: &Arc<Coordinator>, primary: Slot) -> Self {
        Self {
            coordinator: Arc::clone(coordinator),
            ids: Vec::new(),
            primary,
            participants: Vec::new(),
            may_commit: false,
        }
    }

    /// Adds a transaction, and returns its id.
    pub(super) fn add(&mut self) -> TxnId {
        let id = self.coordinator.transactions.begin(&self.coordinator.env.rng);
        self.ids.push(id);
        id
    }

    /// Ends the intents: by the decision of the primary, if there may be one.
    pub(super) async fn end(&mut self, context: &Context) -> Result<(), ServiceError> {
        let Self { coordinator, ids, primary, participants, may_commit } = self;
        let ended = match may_commit {
            true => coordinator.resolve(ids, *primary, participants, context).await.map(drop),
            false => coordinator.release(ids, participants, context).await,
        };
        // The leaders of the participants end what is left.
        participants.clear();
        ended.map_err(|error| ServiceError {
            kind: ErrorKind::Unavailable { reason: error.to_string() },
            ..error
        })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        for id in &self.ids {
            self.coordinator.transactions.running.lock().remove(id);
        }
        // A runtime that shuts down drops the futures of its tasks outside of any.
        if self.participants.is_empty() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let (coordinator, ids, primary) =
            (Arc::clone(&self.coordinator), std::mem::take(&mut self.ids), self.primary);
        let (participants, may_commit) = (std::mem::take(&mut self.participants), self.may_commit);
        let context = Context::new(coordinator.env.clock.now() + TXN_SETTLE_MAX, "transaction");
        self.coordinator.env.tasks.spawn("end of a transaction", async move {
            if let Err(error) =
                (Self { coordinator, ids, primary, participants, may_commit }).end(&context).await
            {
                tracing::debug!(%error, "cannot end a transaction: its participants will");
            }
        });
    }
}
