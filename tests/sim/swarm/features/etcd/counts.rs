//! The count of a Range with a limit, which nodes compute from cached counts of earlier revisions, is the number of
//! keys that a whole Range has at the same revision.

use std::cell::Cell;

use serde_json::{Value, json};

use super::{encode, kv, number};
use crate::simulation::swarm::user::{User, Verdict, ensure};
use tetrarch::model::limits::ETCD_RUN_KEYS_MIN;

const PREFIX: &str = "/registry/configmaps/";
const END: &str = "/registry/configmaps0";
/// The keys at first: enough for a node to cache their count.
const KEYS: usize = ETCD_RUN_KEYS_MIN * 3 / 2;

#[derive(Default)]
pub struct Counts {
    is_filled: Cell<bool>,
}

fn key(number: usize) -> Value {
    json!({"key": encode(&format!("{PREFIX}{number:03}"))})
}

impl Counts {
    pub async fn step(&self, user: &User) -> Verdict {
        // Most keys are created, so that enough remain.
        let chosen = user.rng().usize(0..2 * KEYS);
        let writes = match self.is_filled.get() {
            false => (0..KEYS).map(|number| json!({"request_put": key(2 * number)})).collect(),
            true if chosen.is_multiple_of(3) => json!([{"request_delete_range": key(chosen)}]),
            true => json!([{"request_put": key(chosen)}]),
        };
        kv(user, "txn", json!({"success": writes})).await?;
        self.is_filled.set(true);

        let range = |limit: u64| {
            let (key, end) = (encode(PREFIX), encode(END));
            json!({"request_range": {"key": key, "range_end": end, "limit": limit.to_string()}})
        };
        let found = kv(user, "txn", json!({"success": [range(1), range(0)]})).await?;
        let count = number(&found["responses"][0]["response_range"], "count");
        let keys = found["responses"][1]["response_range"]["kvs"].as_array().map_or(0, Vec::len);
        ensure!(keys > 0 && count == keys as u64, "a Range counts {count} of {keys} keys");
        Ok(())
    }
}
