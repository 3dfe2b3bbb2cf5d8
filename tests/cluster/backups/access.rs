//! What a backup has beside keys: users and roles, and the record of the backup in its cluster.

use std::process::Stdio;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};
use crate::support::node::binary;
use crate::support::wait::wait_until;

const LAST_SUCCESS: &str = "tetrarch_backup_last_success_timestamp_seconds ";

/// A cluster of one node, and a directory for its administrator's token and its backups.
struct Site {
    cluster: Cluster,
    dir: TempDir,
}

impl Site {
    async fn start() -> Self {
        let shape = Shape { founders: 1, groups: Some(1), ..Shape::default() };
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        Self { cluster: Cluster::start(&shape).await, dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Returns the arguments of a command of the user whose token is in this file, if the file exists.
    fn arguments(&self, token_file: &str, line: &str) -> Vec<String> {
        let mut words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        words.extend(["--endpoint".to_owned(), self.cluster.url(1)]);
        if self.dir.path().join(token_file).exists() {
            words.extend(["--token-file".to_owned(), self.path(token_file)]);
        }
        words
    }

    async fn try_as(&self, token_file: &str, line: &str) -> ProgramOutput {
        let words = self.arguments(token_file, line);
        tetrarch(&words.iter().map(String::as_str).collect::<Vec<_>>()).await
    }

    async fn run(&self, line: &str) -> ProgramOutput {
        let ran = self.try_as("admin", line).await;
        assert!(ran.success, "{line}: {}{}", ran.stdout, ran.stderr);
        ran
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).await.stdout).unwrap()
    }

    async fn require_tokens(&self) {
        self.run(&format!("auth require --out {}", self.path("admin"))).await;
    }

    async fn get(&self, path: &str) -> String {
        let token = std::fs::read_to_string(self.path("admin")).unwrap();
        let request = self.cluster.api.request(Method::GET, &(self.cluster.url(1) + path));
        self.cluster.api.send(request.bearer_auth(token.trim())).await.unwrap().text()
    }

    /// Returns the metric. The overview may be older: a node pauses between two of them.
    async fn last_backup(&self) -> Option<u64> {
        let metrics = self.get("/metrics").await;
        metrics.lines().find_map(|line| line.strip_prefix(LAST_SUCCESS)?.parse().ok())
    }

    async fn epoch(&self) -> u64 {
        let cluster: Value = serde_json::from_str(&self.get("/v1/cluster").await).unwrap();
        cluster["epoch"].as_u64().unwrap()
    }

    /// Waits until the cluster has recorded two more backups: the second one began after the call.
    async fn wait_for_backups(&self) {
        for _ in 0..2 {
            let before = self.last_backup().await;
            wait_until("the cluster records another backup", async || {
                let now = self.last_backup().await;
                if now > before { Ok(()) } else { Err(format!("{now:?}")) }
            })
            .await;
        }
    }
}

/// Starts a cluster that requires tokens, with a key that only the user `ann` may read.
async fn protected() -> Site {
    let site = Site::start().await;
    site.require_tokens().await;
    site.run("ns create orders").await;
    site.run("kv put --ns orders k secret").await;
    site.run("auth set-role --rule orders:read clerk").await;
    site.run("auth set-user --role clerk ann").await;
    site
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_restored_without_tokens_and_an_open_cluster_is_refused() {
    let (old, new) = tokio::join!(protected(), Site::start());
    let (place, ann) = (old.path("backups"), new.path("old-ann"));
    old.run(&format!("auth create-token --out {ann} ann")).await;
    old.run(&format!("backup create {place}")).await;

    for restore in ["backup restore", "backup restore --users"] {
        let refused = new.try_as("admin", &format!("{restore} {place}")).await;
        assert!(!refused.success && refused.stderr.contains("auth require"), "{refused:?}");
        assert!(!new.run("ns list").await.stdout.contains("orders"));
    }
    let open =
        new.run(&format!("backup restore --json --allow-open --ns orders=copy {place}")).await;
    let access = &serde_json::from_str::<Value>(&open.stdout).unwrap()["access"];
    assert_eq!((&access["open"], &access["backup_required_tokens"]), (&json!(true), &json!(true)));

    new.require_tokens().await;
    let restored = new.run(&format!("backup restore --users {place}")).await.stdout;
    assert!(restored.contains("1 users and 1 roles created, 0 left out"), "{restored}");
    assert!(restored.contains("the cluster requires tokens"), "{restored}");
    let again = new.json(&format!("backup restore --users-only {place}")).await;
    assert_eq!(again["access"]["restored"], json!({"users": [], "roles": [], "left_out": []}));
    new.run(&format!("auth create-token --out {} ann", new.path("ann"))).await;
    let read = "kv get --ns orders k";
    assert_eq!(new.try_as("ann", read).await.stdout.trim(), "secret");
    for token_file in ["old-ann", "none"] {
        assert!(!new.try_as(token_file, read).await.success, "{token_file}");
    }
    assert_eq!(new.last_backup().await, Some(0), "the backup is one of the old cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_archive_is_recorded_and_follows_the_users() {
    let (mut old, new) = tokio::join!(protected(), Site::start());
    let place = old.path("backups");
    assert_eq!(old.last_backup().await, Some(0));
    old.run(&format!("backup create --one-moment {place}")).await;
    let status = old.run("cluster status").await.stdout;
    assert!(status.contains(&format!(" ago, in {place}")), "{status}");

    let epoch = old.epoch().await;
    let mut archive = tokio::process::Command::from(binary());
    archive.args(old.arguments("admin", &format!("backup archive --every 100ms {place}")));
    let mut archive = archive.kill_on_drop(true).stderr(Stdio::null()).spawn().unwrap();
    old.wait_for_backups().await;
    assert_eq!(old.epoch().await, epoch);
    old.run("auth delete-user ann").await;
    old.run("auth set-user --role clerk bob").await;
    old.wait_for_backups().await;
    let last = old.last_backup().await;
    archive.kill().await.unwrap();
    let restored = new.json(&format!("backup restore --users-only {place}")).await;
    assert_eq!(restored["access"]["restored"]["users"], json!(["admin", "bob"]));

    old.cluster.terminate(1).await;
    old.cluster.restart(1);
    old.cluster.wait_ready(1).await;
    wait_until("the node knows its last backup again", async || {
        let now = old.last_backup().await;
        if now >= last { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}
