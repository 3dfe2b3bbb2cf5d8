//! Restores and recoveries put each home where it belongs, also after its region is lost for good.

use serde_json::json;

use super::{Fixture, ONE_FULL_REGION};
use crate::homes::start;

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_gives_or_takes_a_home() {
    let mut fixture = Fixture::start(&["eu", "eu", "eu", "us"]).await;
    fixture.run("ns set orders --read-zones us").await;
    fixture.run("kv put --ns orders --ttl 1h expiring v").await;
    fixture.run("ns create patroni --home eu --layout etcd").await;
    fixture.run("backup create LOCATION").await;

    fixture.run("backup restore --ns orders=kept --ns patroni=p LOCATION").await;
    let home = fixture.home("kept").await.unwrap();
    assert_eq!((home.home.as_str(), home.read_zones), ("eu", vec!["us".to_owned()]));
    let expiring = fixture.json("kv get --ns kept expiring").await;
    assert!(expiring["lease"].is_string(), "{expiring}");
    assert_eq!(fixture.json("ns get p").await["layout"], "home-etcd");

    fixture.run("backup restore --ns default=converted --home eu LOCATION").await;
    fixture.wait_for_voters("converted", &[1, 2, 3]).await;
    assert_eq!(fixture.value("converted").await, "first");

    for (flags, reason) in [
        ("--ns orders=o --home mars", "no node in zone mars"),
        ("--ns orders=o --home us", "zone us has 1"),
        ("--ns orders", "namespace orders exists"),
        ("--ns orders=default", "namespace default exists"),
    ] {
        fixture.refused(&format!("backup restore {flags} LOCATION"), reason).await;
    }
    assert!(!fixture.try_run("ns get o").await.success);

    fixture.cluster = start(&["ap"]).await;
    fixture.endpoint = 1;
    fixture.refused("backup restore LOCATION", "no node in zone eu").await;
    fixture.run("backup restore --no-home LOCATION").await;
    assert_eq!([fixture.value("default").await, fixture.value("orders").await], ["first"; 2]);
    assert_eq!(fixture.json("ns get orders").await["layout"], "ordered");
    assert_eq!(fixture.json("ns get patroni").await["layout"], "etcd");
}

/// The steps are those of `docs/guides/regions.md`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for the nodes of a lost region"]
async fn home_of_a_lost_region_is_restored_in_another_one() {
    let mut fixture = Fixture::start(&["eu", "eu", "eu", "us", "us", "us", "ap"]).await;
    fixture.run("backup create LOCATION").await;
    fixture.put("orders", "lost").await;
    fixture.lose(&[1, 2, 3]).await;
    fixture.put("default", "second").await;
    fixture.refused("cluster remove 1 --drop-writes", "delete the namespace first").await;

    fixture.refused("ns delete orders --yes --timeout 15s", "--drop-writes").await;
    for node in 1..=3 {
        fixture.run_when_possible(&format!("cluster remove {node} --drop-writes")).await;
    }
    // Backups and their clean-up go on meanwhile.
    fixture.run("backup create LOCATION").await;
    fixture.run("backup prune --keep 1 LOCATION").await;
    let restored = fixture.run_when_possible("backup restore --ns orders --home us LOCATION").await;
    assert!(restored.stderr.contains("the home orders was deleted: it is taken as of"));

    fixture.wait_for_voters("orders", &[4, 5, 6]).await;
    assert_eq!(
        [fixture.value("orders").await, fixture.value("default").await],
        ["first", "second"]
    );
    fixture.put("orders", "second").await;
    assert_eq!(fixture.json("backup create LOCATION").await["missing_homes"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_home_moves_back_when_its_zone_has_nodes() {
    let mut fixture = Fixture::start(&ONE_FULL_REGION).await;
    fixture.run("kv put --ns orders --ttl 1h expiring v").await;
    fixture.cluster.kill_all();
    let from = |node| format!("--from={}", fixture.cluster.node(node).data_dir.display());
    let new = fixture.cluster.node(4).data_dir.with_extension("new");
    let recover = format!("recover --yes {} {}", from(4), from(5));

    let without = format!("{recover} --data-dir {}", new.with_extension("other").display());
    let report = fixture.try_run(&without).await.stdout;
    assert!(report.contains("NAMESPACE orders STARTS EMPTY"), "{report}");
    let with = format!("{recover} {} {} --data-dir {}", from(1), from(2), new.display());
    let report = fixture.run(&with).await.stdout;
    assert!(report.contains("(the home of namespace orders): nothing is missing"), "{report}");

    fixture.cluster.continue_with(4, &new);
    fixture.cluster.wait_ready(4).await;
    fixture.endpoint = 4;
    fixture.wait_for_voters("orders", &[4]).await;
    assert_eq!(fixture.value("orders").await, "first");
    fixture.put("orders", "second").await;
    for node in 6..=8 {
        fixture.cluster.join(node, 4, &["--zone", "eu"]);
    }
    fixture.wait_for_voters("orders", &[6, 7, 8]).await;
    assert_eq!(fixture.value("orders").await, "second");
    assert_eq!(fixture.run("kv get --ns orders expiring").await.stdout, "v");
}
