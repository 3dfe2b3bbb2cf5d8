//! Keeps one worker of an import from writing a key's next record while an earlier one can still overtake it.
//!
//! A request is *unsettled* if it may have had an effect that no response has shown. Until its deadline it can still be
//! executed. In an eventual namespace it may also have been executed at a node that has not passed it on yet, so the
//! next write would be concurrent with it. What that takes depends on the namespace:
//!
//! | namespace | the next record waits until |
//! |---|---|
//! | linearizable | the deadline has passed |
//! | `lww`, for a put | every clock has passed the deadline too, so that the put has the later timestamp |
//! | any other eventual write | every node has all earlier writes too: a concurrent one would stay |
//!
//! The requests of an earlier run count as unsettled when an import resumes.

use std::sync::Arc;
use std::time::Duration;

use crate::import_target::ImportTarget;
use tetrarch_client::{BatchOrder, BatchSequence, Client};
use tetrarch_eventual::limits::MAX_DRIFT_MS;
use tetrarch_runtime::{Env, Instant};

/// The most by which the timestamps of two nodes differ at one instant.
const TIMESTAMP_SKEW_MAX: Duration = Duration::from_millis(2 * MAX_DRIFT_MS);

/// What follows the earlier writes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    Put,
    Deletion,
}

/// What could happen without the wait for all nodes.
const MERGED_RECORDS: &str = "a key could keep an earlier write beside its last record";

/// The requests of one worker.
#[derive(Debug)]
pub(crate) struct WriteOrder {
    sequence: Arc<BatchSequence>,
    /// The deadline of the unsettled requests, if there are any.
    unsettled: Option<Instant>,
    env: Env,
}

impl WriteOrder {
    /// Creates the order of a worker. `earlier_run` is the deadline of the requests of an import that this one resumes.
    pub(crate) fn new(sequence: BatchSequence, earlier_run: Option<Instant>, env: &Env) -> Self {
        Self { sequence: Arc::new(sequence), unsettled: earlier_run, env: env.clone() }
    }

    /// Returns a client for the next batch.
    pub(super) fn client(&self, client: &Client, order: BatchOrder) -> Client {
        client.in_sequence(&self.sequence, order)
    }

    /// Gives up on a node that has acknowledged writes and not passed them on. They then count as unsettled.
    pub(super) fn forget_writes(&self) {
        self.sequence.forget_writes();
    }

    /// Returns the deadline of the unsettled requests, if there are any.
    pub(super) fn unsettled(&mut self) -> Option<Instant> {
        self.unsettled = self.unsettled.max(self.sequence.take_unsettled());
        self.unsettled
    }

    /// Waits until no request can take effect any more. Returns the deadline of the unsettled ones, if there are any.
    pub(crate) async fn wait_for_deadline(&mut self) -> Option<Instant> {
        let deadline = self.unsettled()?;
        self.sleep_until(deadline).await;
        Some(deadline)
    }

    /// Waits until a write is certain to replace all earlier ones. Fails, with advice, if a node may lack some.
    pub(super) async fn settle(
        &mut self,
        target: &ImportTarget,
        replacement: Replacement,
    ) -> Result<(), String> {
        let Some(deadline) = self.wait_for_deadline().await else { return Ok(()) };
        match (target.data_type().await, replacement) {
            (Ok(None), _) => {}
            (Ok(Some("lww")) | Err(_), Replacement::Put) => {
                // The requests stay unsettled for a later deletion.
                self.sleep_until(deadline + TIMESTAMP_SKEW_MAX).await;
                return Ok(());
            }
            _ => target.wait_for_earlier_writes(MERGED_RECORDS).await?,
        }
        self.unsettled = None;
        Ok(())
    }

    async fn sleep_until(&self, instant: Instant) {
        tokio::time::sleep(instant.since(self.env.clock.now())).await;
    }
}
