//! Splits and merges groups while they serve: replaces adjacent parents by new children.
//!
//! ```text
//!   plan -> seed -> copy -> drain -> seal -> copy the rest -> verify -> commit -> activate -> drop the parents
//!                     '--------'--------'----------'------------'---> abort -> unseal -> drop the children
//! ```
//!
//! The `driver` runs at the leader of the system group, and one `copier` for each parent at one of its replicas.
//!
//! Promises: at most one group serves a slot. The indexes of a slot only grow. A replica of a child that owns its
//! slots has everything that its parents have committed. Relies on: the catalog, which alone decides between
//! commit and abort.

mod activation;
pub(crate) mod changed_rows;
mod copier;
mod driver;
mod limits;
mod messages;
mod retired;

use std::collections::BTreeMap;

use parking_lot::Mutex;

use tetrarch_model::GroupId;

pub(crate) use copier::{CopyOrder, CopyStatus, order};
pub use driver::run;
pub(crate) use messages::{
    ProposalResult, progress_here, propose as propose_at_leader, propose_here,
};
pub use messages::{ReshardProgress, ReshardStage, progress};
pub(crate) use retired::{keep_parents, unwanted_parent};

/// What this node does for reshardings.
#[derive(Debug, Default)]
pub(crate) struct ReshardTasks {
    /// The copiers, by operation and parent.
    copiers: Mutex<BTreeMap<(u64, GroupId), copier::CopierHandle>>,
    /// Set while the driver runs here.
    progress: Mutex<Option<ReshardProgress>>,
    retired: Mutex<retired::Retired>,
}
