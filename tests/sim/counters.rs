//! Reads counters of the nodes while faults are in force, which show that a run has taken their code paths.
//!
//! Promises: a sum is never too high. It lacks what a node counted just before it stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::request::{exchange, get};
use super::world::World;

/// The writes that a follower has answered without the leader's reply.
pub const FOLLOWER_REPLIES: &str = "tetrarch_follower_replies_total";

/// The transactions that were committed together with other contenders.
const BATCHED: &str = "tetrarch_txn_batched_total";

/// The history files that the history index has ruled out.
const SKIPPED_FILES: &str = "tetrarch_state_history_skipped_files_total";

/// The histories that were written to files without a checkpoint.
pub const HISTORY_FLUSHES: &str = "tetrarch_state_history_flushes_total";

/// The replicas that have deleted their rows to make space for a checkpoint.
pub const COPIES_IN_PLACE: &str = "tetrarch_copies_in_place_total";

/// What a follower does for a node of its zone that has no replica.
pub const NEAR_READS: &str = "tetrarch_etcd_near_reads_total";
const RELAYED_WRITES: &str = "tetrarch_relayed_writes_total";

/// The counters that are read.
pub const NAMES: &[&str] = &[
    FOLLOWER_REPLIES,
    BATCHED,
    SKIPPED_FILES,
    HISTORY_FLUSHES,
    COPIES_IN_PLACE,
    NEAR_READS,
    RELAYED_WRITES,
];

const READ_EVERY: Duration = Duration::from_secs(3);

/// Sums by name.
pub type Counters = BTreeMap<String, u64>;

/// Adds what the nodes count to the activity of the run, for ever.
pub async fn follow(world: &World) {
    let mut known = BTreeMap::new();
    let earlier_runs: Vec<u64> = world.node_runs().into_iter().map(|run| run.number).collect();
    loop {
        for run in world.node_runs() {
            let response = exchange(world, run.id, get("/metrics")).await;
            for name in NAMES {
                let Some(now) = response.as_ref().ok().and_then(|it| it.metric(name)) else {
                    continue;
                };
                // All that a later run has counted was during the faults.
                let at_first = if earlier_runs.contains(&run.number) { now } else { 0 };
                let before = known.insert((run.number, name), now).unwrap_or(at_first);
                *world.activity.lock().counters.entry((*name).to_owned()).or_default() +=
                    now.saturating_sub(before);
            }
        }
        sleep(READ_EVERY).await;
    }
}
