//! All nodes are killed at once, repeatedly: no acknowledged write is lost.

use std::time::Duration;

use tokio::time::Instant;

use crate::support::cluster::{Cluster, Shape};
use crate::support::digests;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::write_log::Reading;

/// The number of writers; each has one request in flight.
const WRITERS: usize = 32;

/// The number of acknowledgements before each kill.
const WRITES: u64 = 400;

/// Small logs, so that segments are reused and checkpoints are being written when the nodes are
/// killed.
const SMALL: [&str; 4] = ["--segment-mib", "9", "--checkpoint-after-mib", "1"];

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_kill_of_all_nodes() {
    let mut rng = seeded();
    let rounds = tetrarch_testkit::number("TETRARCH_ROUNDS", 2);
    let shape = Shape { flags: SMALL.to_vec(), ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(WRITERS), &mut rng);
    for round in 1..=rounds {
        load.progress(WRITES).await;
        // Not a wait for a condition: the kill happens at a random moment of the load.
        tokio::time::sleep(Duration::from_millis(rng.u64(..200))).await;
        cluster.kill_all();
        load.slow_down();
        let acked = load.acked();
        let dead = Instant::now();
        cluster.restart_all();
        cluster.wait_all_ready().await;
        let ready = dead.elapsed();
        load.progress(1).await;
        let writes = dead.elapsed();
        println!(
            "  round {round}/{rounds}: {acked} acknowledged when all died; ready after {ready:?}, \
             first write after {writes:?}"
        );
    }
    load.progress(WRITES).await;
    let write_log = load.stop().await;
    assert!(!write_log.unknown.is_empty(), "kill -9 under load leaves requests without answer");
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
    digests::agree(&cluster).await;
}
