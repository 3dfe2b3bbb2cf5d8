//! The administration of a cluster: what operators see of it, and how they change it.
//!
//! ```text
//!   see:     cluster, overview, health, timeline, readiness <--- the reports of all nodes (`rpc_server`)
//!   change:  nodes, departures, placement, resharding, upgrade, access_changes ---> the catalog
//!   check:   digest, verify
//! ```
//!
//! Promises: a view needs no quorum, and names the nodes that do not respond. A change may be repeated without harm.
//! Does not know: JSON, keys and values. No request for a key passes through here.
//! Relies on: `service` for the catalog and its changes.

mod access_changes;
mod backup_records;
mod ceilings;
pub mod cluster;
mod departures;
mod digest;
pub mod health;
pub mod limits;
mod nodes;
pub mod overview;
mod placement;
mod readiness;
mod resharding;
pub mod rpc_server;
pub mod timeline;
mod upgrade;
pub mod verify;
mod waits;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use tetrarch_runtime::Instant;
use tetrarch_service::{Coordinator, Service};

pub use access_changes::TOKEN_FILE_LABEL;
pub use backup_records::{BackupRecords, BackupTimes};
pub use ceilings::{Ceiling, Ceilings};
pub use cluster::ClusterView;
pub use placement::{ClusterSettings, PlacementInfo, SettingsChange};
pub use readiness::Readiness;
pub use resharding::ReshardingInfo;
pub use upgrade::UpgradeInfo;
pub use waits::ChangeWait;

use health::{DescribeMachine, MachineReport};

/// Returns the reason why this node must not be given work, if there is one: a poisoned log, for
/// example.
pub type HealthCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The administration at one node. Cheap to clone.
#[derive(Clone)]
pub struct Admin {
    service: Service,
    coordinator: Arc<Coordinator>,
    state: Arc<State>,
}

/// What all clones share.
struct State {
    health: HealthCheck,
    machine: DescribeMachine,
    overview: overview::OverviewCache,
    timeline: timeline::TimelineState,
    access_changes: access_changes::AccessChanges,
    digest_limiter: digest::DigestLimiter,
    reported_limits: health::ReportedLimits,
    /// When the node has first served everything since its start.
    first_ready: OnceLock<Instant>,
    /// Whether the node has had a catalog with which it serves.
    has_passed_gate: AtomicBool,
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("node", &self.coordinator.node).finish_non_exhaustive()
    }
}

impl Admin {
    /// Creates the administration of the node that has this service.
    pub fn new(service: Service, health: HealthCheck, machine: DescribeMachine) -> Self {
        let state = Arc::new(State {
            health,
            machine,
            overview: Default::default(),
            timeline: Default::default(),
            access_changes: Default::default(),
            digest_limiter: Default::default(),
            reported_limits: Default::default(),
            first_ready: OnceLock::new(),
            has_passed_gate: AtomicBool::new(false),
        });
        Self { coordinator: Arc::clone(&service.coordinator), service, state }
    }

    /// Returns the service of this node.
    pub const fn service(&self) -> &Service {
        &self.service
    }

    /// Returns what the layers above know of this node.
    pub fn machine(&self) -> MachineReport {
        (self.state.machine)()
    }

    /// Returns whether the log of this node has failed.
    pub fn has_storage_failed(&self) -> bool {
        (self.state.health)().is_some()
    }
}
