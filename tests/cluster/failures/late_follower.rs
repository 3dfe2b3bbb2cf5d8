//! A follower that was disconnected for longer than the log is retained catches up by a snapshot.

use crate::support::cluster::{Cluster, Shape};
use crate::support::digests;
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::write_log::Reading;

const GROUPS: u64 = 3;

/// Settings with which the log is retained only for a moment.
const FORGETFUL: [&str; 6] =
    ["--segment-mib", "9", "--checkpoint-after-mib", "1", "--log-keep-entries", "16"];

/// The number of writes while the follower is disconnected: many times what the log retains.
const WRITES: u64 = 900;

/// The number of absences after which a snapshot must have been needed.
const ABSENCES_MAX: u64 = 5;

const INSTALLED: &str = "snapshot installed";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 36 MB on real processes; the simulator has `slow_follower_gets_checkpoints`"]
async fn late_follower_catches_up_by_snapshot() {
    let mut rng = seeded();
    let shape = Shape { groups: Some(GROUPS), flags: FORGETFUL.to_vec(), ..Shape::default() };
    let mut cluster = Cluster::start(&shape).await;
    cluster.wait_leaders_home(1).await;
    let plan = Plan { value_bytes: 20_000..60_000, ..Plan::spread(8) };
    let load = Load::start(&cluster.api, &cluster.urls(&[1, 2]), &plan, &mut rng);
    load.progress(30).await;
    // A slow disk delays the checkpoints, and the log is then kept for the whole absence.
    let mut installed = 0;
    for absences in 1.. {
        cluster.kill(3);
        load.progress(WRITES).await;
        let before = cluster.node(3).count_in_log(INSTALLED);
        // Writes continue while it catches up.
        cluster.restart(3);
        cluster.wait_ready(3).await;
        cluster.wait_leaders_home(1).await;
        installed += cluster.node(3).count_in_log(INSTALLED) - before;
        if installed > 0 {
            break;
        }
        assert!(absences < ABSENCES_MAX, "the log was kept each time: the test shows nothing");
    }
    let write_log = load.stop().await;
    cluster
        .wait_view(1, "the follower has everything", |view| {
            let copies = view.groups.iter().flat_map(|g| g.replicas.iter().map(move |r| (g.id, r)));
            let late: Vec<_> = copies
                .filter(|(_, r)| r.node == 3 && r.lag != Some(0))
                .map(|(g, r)| (g, r.lag))
                .collect();
            if late.is_empty() { Ok(()) } else { Err(format!("(group, lag): {late:?}")) }
        })
        .await;
    println!("  {installed} snapshots were installed on the node that was away");
    let urls = cluster.all_urls();
    write_log.check(&cluster.api, &urls, Reading::Linearizable).await;
    write_log.check(&cluster.api, &cluster.urls(&[3]), Reading::OwnCopy).await;
    digests::agree(&cluster).await;
}
