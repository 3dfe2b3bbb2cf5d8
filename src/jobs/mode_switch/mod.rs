//! Switches the mode of namespaces, in jobs that survive a crash and report their progress.
//!
//! ```text
//!   switch, status, cancel   <- the HTTP API, at any node
//!   driver                   on the leader of group 0: one step after the other
//!     |-- freeze             no client writes any more, and all writes are known
//!     |-- copy, convert      convert the keys; key_reader reads them
//!     |-- record_copy        the idempotency records outlast the switch
//!     '-- messages           the requests to the other nodes
//! ```
//!
//! Promises: a write that was acknowledged before the switch exists after it, whichever nodes crash
//! meanwhile. Writes that arrive meanwhile are rejected with an outcome (`not_applied`), never
//! lost. Until a switch is complete it can be cancelled, and then nothing has changed. Relies on
//! the catalog to store the job ([`placement::ModeSwitch`](tetrarch_placement::ModeSwitch)).

mod convert;
mod copy;
pub mod driver;
mod freeze;
mod key_reader;
mod messages;
mod precheck;
mod record_copy;
mod record_expiry;
mod shard_checks;
mod ttls;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Jobs;
use crate::limits::SWITCH_CALL_MAX;
use crate::rpc_server::SWITCH_PROGRESS;
use tetrarch_model::GroupId;
use tetrarch_placement::{
    CatalogCommand, ModeSwitch, ModeSwitchPhase, ModeSwitchStep, ModeSwitchTarget, NamespaceEntry,
};
use tetrarch_runtime::boxed;
use tetrarch_service::Context;
use tetrarch_service::error::{ErrorCode, ErrorKind, ServiceError};
use tetrarch_service::routing::route::missing_namespace;

pub use precheck::{BlockedKey, Precheck};

pub(crate) use freeze::handle_request as handle_freeze;
pub(crate) use messages::{FreezeReply, FreezeRequest};
pub(crate) use record_copy::RecordPage;

/// The reason why a job does not continue.
#[derive(Debug)]
enum JobError {
    /// The job can continue once this condition has ended.
    Wait(String),
    /// The job can never continue.
    Blocked(String),
}

impl JobError {
    fn wait(reason: &str) -> Self {
        Self::Wait(reason.to_owned())
    }
}

impl From<ServiceError> for JobError {
    fn from(error: ServiceError) -> Self {
        Self::Wait(error.to_string())
    }
}

impl From<JobError> for ServiceError {
    fn from(error: JobError) -> Self {
        let (JobError::Wait(reason) | JobError::Blocked(reason)) = error;
        ErrorKind::Unavailable { reason }.into()
    }
}

/// The progress of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of copied keys.
    pub keys: u64,
    /// The condition for which the job waits.
    pub waits_for: Option<String>,
}

/// The progress of the jobs that this node drives.
#[derive(Debug, Default)]
pub(super) struct JobProgress(Mutex<BTreeMap<u64, Progress>>);

impl JobProgress {
    fn note(&self, job: u64, change: impl FnOnce(&mut Progress)) {
        change(self.0.lock().entry(job).or_default());
    }

    fn retain_jobs(&self, jobs: &BTreeSet<u64>) {
        self.0.lock().retain(|job, _| jobs.contains(job));
    }

    pub(crate) fn progress(&self, job: u64) -> Progress {
        self.0.lock().get(&job).cloned().unwrap_or_default()
    }
}

/// The status of a mode switch.
#[derive(Clone, Debug)]
pub struct SwitchView {
    /// The job, as the catalog has it.
    pub switch: ModeSwitch,
    /// The progress, if the job is active and its driver has responded.
    pub progress: Option<Progress>,
    /// The number of keys to copy, if it is known.
    pub keys: Option<u64>,
    /// The time since its start in milliseconds, measured by the clocks of two nodes.
    pub age_ms: u64,
}

impl Jobs {
    /// Starts to switch the mode of a namespace; repeating the request is harmless. Keys that are
    /// known to block the switch are reported before anything is done.
    ///
    /// # Errors
    ///
    /// `Rejected` with `switch_blocked` when keys block the switch.
    #[boxed]
    pub async fn switch_namespace(
        &self,
        name: &str,
        to: ModeSwitchTarget,
        context: Context,
    ) -> Result<SwitchView, ServiceError> {
        let precheck = self.precheck_switch(name, &to, &context).await?;
        if let Some(first) = precheck.named.first() {
            let reason = format!(
                "{} keys block the switch, the first is {:?}: {}; …/switch/check lists more",
                precheck.obstacles,
                String::from_utf8_lossy(&first.key),
                first.why
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::SwitchBlocked, reason }.into());
        }
        let command = CatalogCommand::SwitchNamespace { name: name.to_owned(), to };
        self.service.step_switch(name, &command, &context).await?;
        self.switch_status(name, context).await
    }

    /// Returns the status of the current mode switch, or of the newest one.
    ///
    /// # Errors
    ///
    /// `NoSwitch` when there never was one.
    #[boxed]
    pub async fn switch_status(
        &self,
        name: &str,
        context: Context,
    ) -> Result<SwitchView, ServiceError> {
        let routes = self.service.newest_routes(&context).await?;
        let entry = routes.catalog.namespace(name);
        let entry = entry.ok_or_else(|| missing_namespace(&routes.catalog, name))?;
        let switch = entry.switch.clone().ok_or_else(|| no_switch(name))?;
        let progress = if switch.is_active() { self.ask_driver(switch.job).await } else { None };
        let keys = match switch.phase {
            ModeSwitchPhase::Sealing | ModeSwitchPhase::Done => Some(switch.keys),
            _ => self
                .coordinator
                .usage
                .of(entry.id)
                .filter(|_| entry.data_type.is_none())
                .map(|(_, keys)| keys),
        };
        let age_ms = self.coordinator.env.cluster_time().ms.saturating_sub(switch.began_ms);
        Ok(SwitchView { switch, progress, keys, age_ms })
    }

    /// Cancels a mode switch that is not complete: the namespace is unchanged, and accepts writes
    /// again.
    ///
    /// # Errors
    ///
    /// `NoSwitch` when none is in progress.
    #[boxed]
    pub async fn cancel_switch(
        &self,
        name: &str,
        context: Context,
    ) -> Result<SwitchView, ServiceError> {
        let routes = self.service.newest_routes(&context).await?;
        let active = routes.catalog.namespace(name).and_then(NamespaceEntry::active_switch);
        let job = active.map(|switch| switch.job).ok_or_else(|| no_switch(name))?;
        let step = ModeSwitchStep::Stop { reason: "it was cancelled".to_owned() };
        let command = CatalogCommand::StepSwitch { name: name.to_owned(), job, step };
        self.service.step_switch(name, &command, &context).await?;
        self.switch_status(name, context).await
    }

    /// Requests the progress of a job from its driver.
    async fn ask_driver(&self, job: u64) -> Option<Progress> {
        let coordinator = &self.coordinator;
        let leader = coordinator.groups.leader(GroupId::SYSTEM)?;
        if leader == coordinator.node {
            return Some(self.switch_progress.progress(job));
        }
        let call =
            SWITCH_PROGRESS.call(&coordinator.leaders.detours, leader, &job, SWITCH_CALL_MAX);
        tokio::time::timeout(SWITCH_CALL_MAX, call).await.ok()?.ok()
    }
}

fn no_switch(name: &str) -> ServiceError {
    ErrorKind::NoSwitch { name: name.to_owned() }.into()
}
