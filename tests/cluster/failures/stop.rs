//! A planned stop loses nothing, leaves no client waiting, and needs no recovery at the next start.

use tokio::time::Instant;

use crate::support::cluster::{Cluster, Shape};
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::write_log::Reading;

#[tokio::test(flavor = "multi_thread")]
async fn clean_stop_of_all_nodes_loses_nothing() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    load.progress(600).await;
    let asked = Instant::now();
    // Under load: requests in flight are answered, or refused with an outcome.
    cluster.terminate_all().await;
    load.slow_down();
    println!("  stopped within {:?}", asked.elapsed());
    let started = Instant::now();
    cluster.restart_all();
    cluster.wait_all_ready().await;
    println!("  ready again within {:?}", started.elapsed());
    load.progress(100).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: three restarts under load"]
async fn rolling_restart_loses_nothing() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    for id in cluster.ids() {
        load.progress(100).await;
        cluster.node(id).signal(rustix::process::Signal::TERM);
        let node = cluster.node_mut(id);
        let status = node.wait_exit().await;
        assert!(status.success(), "node {id} ended with {status}:\n{}", node.tail());
        load.progress(50).await;
        cluster.restart(id);
        cluster.wait_ready(id).await;
        cluster.wait_leaders_home(id).await;
    }
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
}
