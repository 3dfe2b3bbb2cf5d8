//! The work of a node that takes many requests or log entries: reads for backups, restores, mode switches, rollbacks.
//!
//! Promises: the state of a job is in the catalog or in the client's cursor, so any node continues it after a crash.
//! Does not know: JSON, where backups are stored (that is the package `backup`, a client of the cluster).
//! Relies on: `service` to route each step.

mod backup;
mod cut;
mod floors;
mod history_starts;
pub mod limits;
pub mod mode_switch;
mod restore;
mod rollback;
mod rpc_server;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::sync::Semaphore;

use tetrarch_service::{Coordinator, Service};

pub use backup::GroupRows;
pub use cut::Cut;
pub use mode_switch::{BlockedKey, Precheck, SwitchView};
pub use restore::RestoreRun;
pub use rollback::*;

/// The jobs of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Jobs {
    service: Service,
    coordinator: Arc<Coordinator>,
    switch_progress: Arc<mode_switch::JobProgress>,
    /// The permits for the rows that other nodes relay to backups.
    row_permits: Arc<Semaphore>,
}

impl Jobs {
    /// Creates the jobs of the node that has this service.
    pub fn new(service: Service) -> Self {
        Self {
            coordinator: Arc::clone(&service.coordinator),
            service,
            switch_progress: Arc::default(),
            row_permits: Arc::new(Semaphore::new(backup::limits::RELAYED_ROW_STREAMS_MAX)),
        }
    }
}
