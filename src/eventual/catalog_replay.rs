//! Determines when a restarted node has a catalog that is as new as those of its earlier runs.
//!
//! After a crash a node begins with the catalog of a checkpoint, whose list of members may lack a
//! node that has joined since. A stability ack under that list could make a loss final although the
//! new node has read the write (rule R6). Relies on the log: it has the entry of a catalog before it
//! has an ack under that catalog's members.

use crate::limits::SHARD_TICK;
use tetrarch_model::{CATALOG_KEY, GroupId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Tasks;
use tetrarch_storage::{State, log::Log};

/// Returns the index of the last entry of the system group.
pub(crate) fn last_system_index(log: &Log) -> Option<u64> {
    let logged = log.state(GroupId::SYSTEM.0);
    logged.last_index.or(logged.purged.map(|purged| purged.index))
}

/// Waits until the system group has applied its log up to `at_start`; returns the catalog's epoch then.
pub(crate) async fn replayed_epoch(
    log: &Log,
    state: &State,
    tasks: &Tasks,
    at_start: Option<u64>,
) -> u64 {
    let system = GroupId::SYSTEM.0;
    loop {
        // A leader may remove entries, but none that an earlier run has applied.
        let needed = at_start.min(last_system_index(log));
        if state.applied(system).map(|applied| applied.index) >= needed {
            let state = state.clone();
            // The system group reports a catalog that cannot be read.
            if let Ok(stored) = tasks.blocking(move || state.get(system, CATALOG_KEY)).await {
                let catalog = stored.value.and_then(|bytes| Catalog::decode(&bytes).ok());
                return catalog.map_or(0, |catalog| catalog.epoch);
            }
        }
        tokio::time::sleep(SHARD_TICK).await;
    }
}
