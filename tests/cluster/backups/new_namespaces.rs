//! A new namespace joins the next restore point, and causes no full backup. A restore brings back quotas and ceilings.

use std::ffi::OsStr;

use serde_json::{Value, json};
use tempfile::TempDir;
use tetrarch::runtime::Env;
use tetrarch_backup::{Archive, CutPolicy, Location, Repository, Source};

use super::restores::{archive_step, client};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::wait::wait_until;

/// A cluster, by default of one node, whose commands have a backup location.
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

    /// Makes one step of `backup archive`; returns why that was a full backup.
    async fn reason_for_full_backup(&self) -> String {
        let location = Location::parse(OsStr::new(self.location)).unwrap();
        let (repository, env) = (Repository::open(&location).unwrap(), Env::system());
        let source = Source {
            client: client(&self.cluster.url(1)),
            bytes_per_second: None,
            cut_policy: CutPolicy::Required,
            progress: &|_, _| {},
            warn: &|_| {},
        };
        let (archive, _) = Box::pin(Archive::step(None, &repository, source, &env)).await.unwrap();
        archive.full_backup_reason().expect("it has made a restore point").to_owned()
    }

    /// Returns the keys and values of a namespace.
    async fn keys(&self, namespace: &str) -> Vec<String> {
        let export = self.run(&format!("kv export --ns {namespace} --drop-expiry")).await.stdout;
        let mut lines: Vec<String> = export.lines().map(str::to_owned).collect();
        lines.sort();
        lines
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
    for (namespace, key, value) in
        [("carts", "second", "3"), ("earlier", "first", "1"), ("plain", "k", "4")]
    {
        assert_eq!(new.run(&format!("kv get --ns {namespace} {key}")).await.stdout, value);
        assert_eq!(new.run(&format!("kv count --ns {namespace}")).await.stdout.trim(), "1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_without_history_joins_with_its_keys() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let old = Fixture::start(&location).await;
    assert!(old.reason_for_full_backup().await.contains("has no backup of this cluster"));
    old.run("ns create cache --history 0s").await;
    old.run("ns create queue --history 0s --ordered").await;
    for namespace in ["cache", "queue", "default"] {
        for key in ["a", "b", "c", "d"] {
            old.run(&format!("kv put --ns {namespace} {key} {namespace}")).await;
        }
        old.run(&format!("kv put --ns {namespace} --ttl 5h session 1")).await;
    }
    let (cache, queue) = (old.keys("cache").await, old.keys("queue").await);
    let before = old.last_moment().await;
    assert!(!old.archive().await, "a new namespace has caused a full backup");
    // The copy keeps the leases that its keys had.
    old.run("kv delete --ns cache session").await;
    old.run("kv delete a").await;
    assert!(!old.archive().await);
    old.run("backup prune --keep 1 LOCATION").await;
    old.run("backup verify LOCATION").await;

    let new = Fixture::start(&location).await;
    let report = new.run("backup restore LOCATION").await.stdout;
    assert_eq!((new.keys("cache").await, new.keys("queue").await), (cache, queue));
    assert_eq!(new.keys("default").await, old.keys("default").await);
    for namespace in ["cache", "queue"] {
        let ttl = new.json(&format!("kv ttl --ns {namespace} session")).await;
        assert!(ttl["expires_in_ms"].as_u64().unwrap() > 4 * 3_600_000, "{ttl}");
        assert!(report.contains(&format!("\n  {namespace} has no history")), "{report}");
    }
    assert!(!report.contains("default has"), "{report}");
    let again = new.json("backup restore --ns cache=again LOCATION").await;
    assert!(again["sources"][0]["from"].as_str().unwrap() > before.as_str(), "{again}");

    old.run("ns set cache --history 1h").await;
    let reason = old.reason_for_full_backup().await;
    assert!(reason.contains("history"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linearizable_namespace_takes_an_eventual_name_in_a_point() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let old = Fixture::start(&location).await;
    let names = ["recreated", "switched", "unrecorded"];
    old.run("ns create recreated --mode eventual --type lww").await;
    old.run("ns create switched --mode eventual --type lww").await;
    // A switch back gives it this history again.
    old.run("ns create unrecorded --history 0s").await;
    old.run("ns switch unrecorded --to eventual --type lww --wait").await;
    for name in names {
        old.run(&format!("kv put --ns {name} first 1")).await;
    }
    assert!(old.archive().await);
    old.run("ns delete --yes recreated").await;
    old.run("ns create recreated").await;
    old.run("ns switch switched --to linearizable --wait").await;
    old.run("ns switch unrecorded --to linearizable --wait").await;
    for name in names {
        old.run(&format!("kv put --ns {name} second 2")).await;
    }
    assert!(!old.archive().await, "a name with another mode has caused a full backup");

    let new = Fixture::start(&location).await;
    new.run("backup restore LOCATION").await;
    for (name, count) in names.into_iter().zip([1, 2, 2]) {
        let keys = new.keys(name).await;
        assert_eq!((keys.len(), &keys), (count, &old.keys(name).await), "{name}");
        assert_eq!(new.json(&format!("ns get {name}")).await["mode"], "linearizable");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eventual_namespace_is_copied_again_when_a_node_is_back() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    let mut old = Fixture { cluster, location: location.path().to_str().unwrap() };
    assert!(old.archive().await);
    old.cluster.terminate(3).await;
    old.run("ns create carts --mode eventual --type lww").await;
    old.run("kv put --ns carts first 1").await;
    assert!(!old.archive().await);
    let before = old.last_moment().await;

    old.run("kv put --ns carts second 2").await;
    old.cluster.restart(3);
    old.cluster.wait_ready(3).await;
    old.cluster.wait_converged("carts").await;
    wait_until("node 1 reaches all nodes", async || {
        let document = client(&old.cluster.url(1)).cluster_status().await;
        let nodes = document.map_err(|error| error.to_string())?.status.view.nodes;
        nodes.iter().all(|node| node.reachable).then_some(()).ok_or_else(|| format!("{nodes:?}"))
    })
    .await;
    assert!(!old.archive().await);
    old.run("kv put --ns carts third 3").await;
    assert!(!old.archive().await);
    old.run("backup prune --keep 1 LOCATION").await;

    let new = Fixture::start(&location).await;
    let latest = new.run("backup restore --ns carts LOCATION").await;
    assert!(!latest.stderr.contains("may lack"), "{latest:?}");
    assert_eq!(new.keys("carts").await.len(), 2, "it is copied again only once");
    let earlier =
        new.run(&format!("backup restore --at {before} --ns carts=earlier LOCATION")).await;
    assert!(earlier.stderr.contains("that only node 3 has"), "{earlier:?}");
    assert_eq!(new.keys("earlier").await.len(), 1);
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
