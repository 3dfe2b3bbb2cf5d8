//! Long keys are read from checkpoints whose block indexes do not fit into memory.

use serde_json::json;
use tokio::time::sleep;

use super::call::Call;
use super::cluster::{Failure, RETRY};
use super::{plan, run_with};
use crate::simulation::plan::Plan;

const KEYS: u64 = 160;
const KEY_BYTES: usize = 4_000;

/// Returns the path of a key that differs from the others only at its end.
fn path(number: u64) -> String {
    format!("/v1/ns/long/keys/{number:k>KEY_BYTES$}")
}

#[test]
fn long_keys_are_read_without_their_index_in_memory() {
    let plan = Plan { memtable_bytes: 16 << 10, checkpoint_after_bytes: 32 << 10, ..plan() };
    run_with(plan, async |cluster| {
        let settings = json!({"name": "long", "layout": "ordered", "history": "0s"});
        cluster.expect(201, &Call::post("/v1/namespaces", &settings)).await;
        for number in 0..KEYS {
            cluster.expect(201, &Call::put(&path(number), &number.to_string())).await;
        }
        cluster.recover(cluster.fail(1, Failure::Crash)).await;
        let gauge = async |name| cluster.metric(1, name).await.unwrap_or(0);
        while gauge("tetrarch_state_checkpoint_bytes").await < KEYS * KEY_BYTES as u64 / 2 {
            sleep(RETRY).await;
        }
        for number in (0..KEYS).step_by(3) {
            let read = cluster.decide_at(1, &Call::get(&path(number))).await;
            assert_eq!(read.text(), number.to_string());
        }
        // A whole index would be more than a tenth of its file.
        let in_memory = gauge("tetrarch_state_block_index_bytes").await;
        let on_disk = gauge("tetrarch_state_checkpoint_bytes").await;
        assert!((1..on_disk / 16).contains(&in_memory), "{in_memory} of {on_disk} bytes");
    });
}
