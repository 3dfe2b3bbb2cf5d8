//! A home that is down holds up no backup, is never left out in silence, and keeps its last copy.

mod disasters;

use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};
use tempfile::TempDir;
use tetrarch::wire::{GroupView, HomeDetails};
use tokio::process::{Child, Command};

use super::start_with;
use crate::keys::transactions::client;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::node::binary;
use crate::support::wait::wait_until;

/// The zones of a cluster in which only `eu` can have a home.
const ONE_FULL_REGION: [&str; 5] = ["eu", "eu", "eu", "us", "ap"];

/// The nodes without which only the homes in `eu` stop.
const MOST_OF_EU: [u64; 2] = [1, 2];

/// The commands that need no cluster, and take no timeout.
const OFFLINE_COMMANDS: [&str; 4] = ["backup list", "backup prune", "backup verify", "recover"];

/// A cluster with the home `orders` in `eu`, and a backup location.
struct Fixture {
    cluster: Cluster,
    location: TempDir,
    /// The node to which all commands go.
    endpoint: u64,
}

impl Fixture {
    async fn start(zones: &[&str]) -> Self {
        Self::start_in(zones, TempDir::with_prefix("tetrarch-test-").unwrap(), Vec::new()).await
    }

    async fn start_in(zones: &[&str], location: TempDir, flags: Vec<&'static str>) -> Self {
        let cluster = start_with(zones, Shape { groups: Some(1), flags, ..Shape::default() }).await;
        let fixture = Self { cluster, location, endpoint: zones.len() as u64 };
        fixture.run("ns create orders --home eu").await;
        fixture.put("orders", "first").await;
        fixture.put("default", "first").await;
        fixture
    }

    /// Returns the words of a command, with the path of the backups in place of `LOCATION`.
    fn arguments<'a>(&'a self, command: &'a str) -> Vec<&'a str> {
        let location = self.location.path().to_str().unwrap();
        let words = command.split(' ').map(|word| if word == "LOCATION" { location } else { word });
        let mut words: Vec<&str> = words.collect();
        let is_offline = OFFLINE_COMMANDS.iter().any(|offline| command.starts_with(offline));
        if !is_offline && !words.contains(&"--timeout") {
            words.extend(["--timeout", "30s"]);
        }
        words
    }

    fn variables(&self) -> [(&'static str, String); 1] {
        [("TETRARCH_ENDPOINTS", self.cluster.url(self.endpoint))]
    }

    async fn try_run(&self, command: &str) -> ProgramOutput {
        tetrarch_with(&self.variables(), &self.arguments(command)).await
    }

    async fn run(&self, command: &str) -> ProgramOutput {
        let ran = self.try_run(command).await;
        assert!(ran.success, "{command}: {ran:?}");
        ran
    }

    /// Repeats a command until it succeeds.
    async fn run_when_possible(&self, command: &str) -> ProgramOutput {
        wait_until(command, async || {
            let ran = self.try_run(command).await;
            if ran.success { Ok(ran) } else { Err(ran.stderr) }
        })
        .await
    }

    async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{command} --json")).await.stdout).unwrap()
    }

    async fn refused(&self, command: &str, reason: &str) -> ProgramOutput {
        let ran = self.try_run(command).await;
        assert!(!ran.success && ran.stderr.contains(reason), "{command}: {ran:?}");
        ran
    }

    /// Writes the key `k`.
    async fn put(&self, namespace: &str, value: &str) {
        self.run_when_possible(&format!("kv put --ns {namespace} k {value}")).await;
    }

    async fn value(&self, namespace: &str) -> String {
        self.run(&format!("kv get --ns {namespace} k")).await.stdout
    }

    async fn home(&self, namespace: &str) -> Option<HomeDetails> {
        let client = client(self.cluster.urls(&[self.endpoint]));
        client.namespace_document(namespace).await.unwrap().home
    }

    /// Waits until a home has exactly these voters.
    async fn wait_for_voters(&self, namespace: &str, nodes: &[u64]) {
        let id = self.home(namespace).await.unwrap().group;
        let has_voters = |group: &GroupView| {
            let mut voters = group.voters.clone();
            voters.sort_unstable();
            group.id == id && voters == nodes
        };
        let what = format!("{namespace} has the voters {nodes:?}");
        let wait = self.cluster.wait_view(self.endpoint, &what, |view| {
            if view.groups.iter().any(has_voters) { Ok(()) } else { Err(format!("{view:?}")) }
        });
        wait.await;
    }

    /// Waits until the system group and the shared group can do without some nodes.
    async fn wait_for_majorities_without(&self, nodes: &[u64]) {
        let survives = |group: &GroupView| {
            let lost = group.voters.iter().filter(|node| nodes.contains(node)).count();
            2 * lost < group.voters.len()
        };
        let wait = self.cluster.wait_view(self.endpoint, "the groups are spread", |view| {
            let is_spread = view.groups.iter().take(2).all(survives);
            if is_spread { Ok(()) } else { Err(format!("{:?}", view.groups)) }
        });
        wait.await;
    }

    /// Kills nodes that only homes need.
    async fn lose(&mut self, nodes: &[u64]) {
        self.wait_for_majorities_without(nodes).await;
        for node in nodes {
            self.cluster.kill(*node);
        }
    }

    /// Starts continuous backup, which writes its messages to a file.
    fn archive(&self, messages: &Path) -> Child {
        let mut command = Command::from(binary());
        command.envs(self.variables()).args(self.arguments("backup archive --every 1s LOCATION"));
        command.stdout(Stdio::null()).stderr(std::fs::File::create(messages).unwrap());
        command.kill_on_drop(true).spawn().unwrap()
    }

    /// Returns the entries of `backup list`, the oldest first.
    async fn backups(&self) -> Vec<Value> {
        self.json("backup list LOCATION").await["backups"].as_array().unwrap().clone()
    }

    /// Returns the backup with the last restore point.
    async fn archived(&self) -> Value {
        let time = |backup: &Value| backup["last_moment"].as_str().unwrap().replace('Z', "");
        self.backups().await.into_iter().max_by_key(time).unwrap()
    }

    /// Waits for a restore point that has begun after this call, and lacks exactly these homes.
    async fn wait_for_point(&self, missing: &[&str]) {
        // The first one may have begun earlier.
        for _ in 0..2 {
            let before = self.archived().await;
            wait_until("there is another restore point", async || {
                let last = self.archived().await;
                let is_new = last["last_moment"] != before["last_moment"];
                let fits = last["missing_at_last_point"] == json!(missing);
                if is_new && fits { Ok(()) } else { Err(last.to_string()) }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn home_that_is_down_is_missing_and_comes_from_its_last_copy() {
    let mut fixture = Fixture::start(&ONE_FULL_REGION).await;
    let complete = fixture.json("backup create LOCATION").await;
    assert_eq!(complete["missing_homes"], json!([]));
    let messages = tempfile::NamedTempFile::new().unwrap();
    let mut archive = fixture.archive(messages.path());
    fixture.put("orders", "second").await;
    fixture.wait_for_point(&[]).await;

    fixture.lose(&MOST_OF_EU).await;
    fixture.put("default", "second").await;
    fixture.wait_for_point(&["orders"]).await;
    let said = std::fs::read_to_string(messages.path()).unwrap();
    assert!(said.contains("error: the restore point lacks the home orders"), "{said}");
    fixture.run("backup restore --ns default=from-point LOCATION").await;
    assert_eq!(fixture.value("from-point").await, "second");

    fixture.put("default", "third").await;
    for flags in ["", " --own-moments"] {
        let command = format!("backup create LOCATION{flags}");
        fixture.refused(&command, "lacks the home orders").await;
    }
    archive.kill().await.unwrap();
    let listed = fixture.backups().await;
    assert_eq!(listed.last().unwrap()["missing_homes"], json!(["orders"]));
    fixture.run("backup prune --keep 1 LOCATION").await;
    let id = complete["id"].as_str().unwrap();
    fixture.refused(&format!("backup prune --remove {id} LOCATION"), "has the home orders").await;
    let verified = fixture.run("backup verify LOCATION").await.stdout;
    assert!(verified.contains("missing homes: orders") && verified.contains(id), "{verified}");

    let restored =
        fixture.run("backup restore --ns default=d --ns orders=o --no-home LOCATION").await;
    assert!(restored.stderr.contains("the home orders could not be read later"), "{restored:?}");
    assert_eq!([fixture.value("d").await, fixture.value("o").await], ["third", "second"]);
    assert_eq!(fixture.home("o").await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a home that is down"]
async fn continuous_backup_takes_up_new_homes_and_those_that_are_back() {
    let fixture = Fixture::start(&ONE_FULL_REGION).await;
    fixture.run("backup create LOCATION").await;
    let messages = tempfile::NamedTempFile::new().unwrap();
    let _archive = fixture.archive(messages.path());
    fixture.run("ns create carts --home eu").await;
    fixture.put("carts", "first").await;
    fixture.wait_for_point(&[]).await;

    fixture.wait_for_majorities_without(&MOST_OF_EU).await;
    // They do not respond, like the nodes of a region that is cut off.
    for node in MOST_OF_EU {
        fixture.cluster.pause(node);
    }
    fixture.wait_for_point(&["carts", "orders"]).await;
    for node in MOST_OF_EU {
        fixture.cluster.resume(node);
    }
    fixture.put("orders", "second").await;
    fixture.wait_for_point(&[]).await;

    let restored = fixture.json("backup restore --ns orders=o --ns carts=c LOCATION").await;
    assert_eq!(restored["warnings"], json!([]));
    assert_eq!([fixture.value("o").await, fixture.value("c").await], ["second", "first"]);
    assert_eq!(fixture.home("o").await.unwrap().home, "eu");
    assert_eq!(fixture.backups().await.len(), 1, "a home has caused a full backup");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for several scheduled backups"]
async fn schedule_reports_a_missing_home_and_keeps_its_last_copy() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let path: &'static str = location.path().display().to_string().leak();
    let flags = vec!["--backup-to", path, "--backup-every", "2s", "--backup-keep", "1"];
    let mut fixture = Fixture::start_in(&ONE_FULL_REGION, location, flags).await;
    wait_for_scheduled_backups(&fixture, &[]).await;

    fixture.lose(&MOST_OF_EU).await;
    wait_for_scheduled_backups(&fixture, &["orders"]).await;
    wait_until("health names the home", async || {
        let shown = fixture.try_run("cluster health").await.stdout;
        if shown.contains("lacks the home orders") { Ok(()) } else { Err(shown) }
    })
    .await;
    let plan = fixture.run_when_possible("backup prune --keep 1 --dry-run --json LOCATION").await;
    assert!(plan.stdout.contains("last_of_home"), "{plan:?}");
    fixture.run_when_possible("backup restore --ns orders=o --no-home LOCATION").await;
    assert_eq!(fixture.value("o").await, "first");

    for node in MOST_OF_EU {
        fixture.cluster.restart(node);
    }
    wait_for_scheduled_backups(&fixture, &[]).await;
}

/// Waits for two further backups that lack exactly these homes: the first may have begun earlier.
async fn wait_for_scheduled_backups(fixture: &Fixture, missing: &[&str]) {
    let mut seen = Vec::new();
    wait_until("the schedule has made more backups", async || {
        // The schedule removes backups meanwhile.
        let listed = fixture.try_run("backup list --json LOCATION").await;
        let list: Value = serde_json::from_str(&listed.stdout).map_err(|_none| listed.stderr)?;
        let newest = list["backups"].as_array().unwrap().last().ok_or("there is none")?;
        if newest["missing_homes"] == json!(missing) && !seen.contains(&newest["id"]) {
            seen.push(newest["id"].clone());
        }
        if seen.len() > 2 { Ok(()) } else { Err(newest.to_string()) }
    })
    .await;
}
