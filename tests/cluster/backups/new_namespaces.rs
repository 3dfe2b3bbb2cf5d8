//! A new namespace joins the next restore point, and causes no full backup. A restore brings back quotas and ceilings.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::restores::archive_step;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};

/// A cluster of one node, whose commands have a backup location.
struct Fixture<'a> {
    cluster: Cluster,
    location: &'a str,
}

impl<'a> Fixture<'a> {
    async fn start(location: &'a TempDir) -> Self {
        let cluster = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
        Self { cluster, location: location.path().to_str().unwrap() }
    }

    /// Runs a command, with the path of the backups in place of `LOCATION`.
    async fn run(&self, command: &str) -> ProgramOutput {
        let word = |word| if word == "LOCATION" { self.location } else { word };
        let words: Vec<&str> = command.split(' ').map(word).collect();
        let ran = tetrarch_with(&[("TETRARCH_ENDPOINTS", self.cluster.url(1))], &words).await;
        assert!(ran.success, "{command}: {ran:?}");
        ran
    }

    async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{command} --json")).await.stdout).unwrap()
    }

    /// Makes one step of `backup archive`; returns whether that was a full backup.
    async fn archive(&self) -> bool {
        archive_step(self.location, &self.cluster.url(1)).await
    }

    async fn last_moment(&self) -> String {
        let listed = self.json("backup list LOCATION").await;
        listed["backups"][0]["last_moment"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_and_recreated_namespaces_join_a_restore_point() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let old = Fixture::start(&location).await;
    assert!(old.archive().await);
    old.run("ns create carts --mode eventual --type lww").await;
    old.run("ns create plain").await;
    old.run("ns create cache --history 0s").await;
    old.run("kv put --ns carts first 1").await;
    old.run("kv put --ns plain k 2").await;
    assert!(!old.archive().await, "new namespaces have caused a full backup");
    let before = old.last_moment().await;

    old.run("ns delete --yes carts").await;
    old.run("ns create carts --mode eventual --type lww").await;
    old.run("kv put --ns carts second 3").await;
    assert!(!old.archive().await, "a recreated namespace has caused a full backup");
    old.run("kv put --ns plain k 4").await;
    assert!(!old.archive().await);
    old.run("backup prune --keep 1 LOCATION").await;
    old.run("backup verify LOCATION").await;

    let new = Fixture::start(&location).await;
    new.run("backup restore LOCATION").await;
    new.run(&format!("backup restore --at {before} --ns carts=earlier LOCATION")).await;
    new.run("ns get cache").await;
    for (namespace, key, value) in
        [("carts", "second", "3"), ("earlier", "first", "1"), ("plain", "k", "4")]
    {
        assert_eq!(new.run(&format!("kv get --ns {namespace} {key}")).await.stdout, value);
        assert_eq!(new.run(&format!("kv count --ns {namespace}")).await.stdout.trim(), "1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_everything_sets_the_ceilings_that_are_missing() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let old = Fixture::start(&location).await;
    old.run("ns create team-a --quota 5000 --history 2h").await;
    old.run("cluster ceiling other-* 1000000").await;
    assert!(old.archive().await);
    old.run("cluster ceiling team-* 2000000").await;
    assert!(!old.archive().await);

    let new = Fixture::start(&location).await;
    new.run("cluster ceiling other-* 3000000").await;
    let partial = new.run("backup restore --ns team-a=team-b LOCATION").await;
    assert!(partial.stderr.contains("cluster ceiling 'team-*' 2000000"), "{partial:?}");
    new.run("backup restore LOCATION").await;
    for (pattern, bytes) in [("other-*", 3_000_000), ("team-*", 2_000_000)] {
        assert_eq!(new.json(&format!("cluster ceiling {pattern}")).await["bytes"], bytes);
    }
    let settings = new.json("ns get team-a").await;
    assert_eq!([&settings["quota"], &settings["history"]], [&json!(5_000), &json!("2h")]);
}
