//! A cluster with a thousand groups works, though more slowly.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::time::Instant;

use crate::support::api::{WriteOutcome, write_outcome};
use crate::support::cluster::{Cluster, Shape};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;

/// Set `TETRARCH_GROUPS=1000` for the full test, with `--release`: a debug build takes minutes.
/// Usual runs use fewer groups.
const VARIABLE: &str = "TETRARCH_GROUPS";
const DEFAULT_GROUPS: u64 = 64;

/// The number of groups that must accept a write.
const WRITTEN: usize = 100;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 64 groups on real processes"]
async fn many_groups_start_and_accept_writes() {
    let groups = tetrarch_testkit::number(VARIABLE, DEFAULT_GROUPS);
    let mut rng = seeded();
    let started = Instant::now();
    let mut cluster = Cluster::start(&Shape { groups: Some(groups), ..Shape::default() }).await;
    println!("  {groups} groups were ready after {:?}", started.elapsed());
    let view = cluster.wait_leaders_home(1).await;
    println!("  each was led by its preferred node after {:?}", started.elapsed());
    assert_eq!(view.groups.iter().filter(|group| group.id != 0).count() as u64, groups);
    let urls = cluster.all_urls();
    let goal = WRITTEN.min(usize::try_from(groups).unwrap() / 2);
    let mut written = BTreeSet::new();
    let mut keys = Vec::new();
    while written.len() < goal {
        let (url, key) = (rng.choice(&urls).unwrap(), format!("key {}", rng.u64(..)).into_bytes());
        // With so many groups some may still be electing: a write that was not applied is repeated.
        let group = wait_until("a write is acknowledged", async || {
            match write_outcome(cluster.api.put(url, &key, Bytes::from(key.clone())).await) {
                WriteOutcome::Applied(answer) => Ok(answer.group().unwrap()),
                WriteOutcome::NotApplied(reason) | WriteOutcome::Unknown(reason) => Err(reason),
            }
        })
        .await;
        written.insert(group);
        keys.push(key);
    }
    println!("  {} groups took {} writes", written.len(), keys.len());
    cluster.kill_all();
    let restarted = Instant::now();
    cluster.restart_all();
    cluster.wait_all_ready().await;
    println!("  ready again {:?} after kill -9 of all", restarted.elapsed());
    for key in &keys {
        let url = rng.choice(&urls).unwrap();
        let got = wait_until("the key is read", async || match cluster.api.get(url, key).await {
            Ok(answer) if answer.status == 200 || answer.is_missing_key() => Ok(answer),
            other => Err(format!("{other:?}")),
        })
        .await;
        assert_eq!((got.status, got.body), (200, Bytes::from(key.clone())));
    }
}
