//! The data directories of every release open whole: each request is answered as the released binary did, before and
//! after the upgrade is finalized.
//!
//! `tests/released/stopped.py` makes the fixtures, from clusters that have used every command of their release.

use super::archive::{HOME_ZONE, Unpacked, test_each_fixture};
use super::responses::{Recorded, compare};
use crate::support::cluster::{Cluster, Shape};

/// The releases whose fixtures have no home. In the others, all nodes are in [`HOME_ZONE`].
const WITHOUT_HOME: [&str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];

/// The releases whose fixtures have no long history.
const WITHOUT_HISTORY: [&str; 3] = ["0.1.0", "0.2.0", "0.3.0"];

/// The number of versions that the generator's last step gives an account of `ledger`.
const VERSIONS_OF_LAST_STEP: usize = 9;

test_each_fixture!("tests/released", opens_whole, {
    directories_of_0_1_0_open_whole: "0.1.0",
    directories_of_0_2_0_open_whole: "0.2.0",
    directories_of_0_3_0_open_whole: "0.3.0",
    directories_of_0_4_0_open_whole: "0.4.0",
    directories_of_0_5_0_open_whole: "0.5.0",
    directories_of_0_6_0_open_whole: "0.6.0",
});

async fn opens_whole(fixture: Unpacked) {
    let recorded: Vec<Recorded> = fixture.expectations();
    let has_home = !WITHOUT_HOME.contains(&fixture.name);
    let zones = if has_home { vec![HOME_ZONE.to_owned(); 3] } else { Vec::new() };
    let mut cluster = Cluster::start(&Shape { zones, ..fixture.old_cluster(3) }).await;
    compare(&cluster, &recorded).await;

    fixture.run(&cluster, &["cluster", "set", "--replace-after", "20m"]).await;
    fixture.run(&cluster, &["cluster", "finalize"]).await;
    cluster.terminate_all().await;
    cluster.restart_all();
    cluster.wait_all_ready().await;
    compare(&cluster, &recorded).await;
    if !WITHOUT_HISTORY.contains(&fixture.name) {
        roll_back(&fixture, &cluster, &recorded).await;
    }
}

/// Takes a key back to a time in the history that the release has written.
async fn roll_back(fixture: &Unpacked, cluster: &Cluster, recorded: &[Recorded]) {
    let history = recorded.iter().find(|response| response.path.ends_with("history?key=account/7"));
    let version = &history.unwrap().json["versions"][VERSIONS_OF_LAST_STEP];
    let time = version["time"].as_str().unwrap();
    fixture.run(cluster, &["kv", "rollback", "--ns=ledger", "account/7", "--to", time]).await;
    let value = fixture.run(cluster, &["kv", "get", "--ns=ledger", "account/7"]).await;
    assert_eq!(version["row"]["value"], value.trim());
}
