//! A bank whose accounts belong to all groups keeps its total in backups, moments and recoveries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use serde_json::Value;
use tempfile::TempDir;
use tetrarch::client::ops::{self, CompareOp};
use tetrarch::client::{Client, ClientOptions, Item, ScanRequest, Txn};
use tetrarch::runtime::Env;
use tetrarch_backup::time_text;
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::wait::wait_until;

const ACCOUNTS: i64 = 40;
const START: i64 = 100;
const CALLERS: u64 = 8;

pub(crate) async fn run(args: &[&str]) -> String {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran.stdout
}

pub(crate) fn client(endpoints: Vec<String>) -> Client {
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: false };
    Client::new(options, &Env::system()).unwrap()
}

fn account(number: i64) -> Vec<u8> {
    format!("accounts/{number}").into_bytes()
}

/// Callers that transfer money until this is dropped.
pub(crate) struct Bank {
    _callers: JoinSet<()>,
    transfers: Arc<AtomicU64>,
}

impl Bank {
    pub(crate) async fn open(cluster: &Cluster) -> Self {
        let open = (0..ACCOUNTS)
            .fold(Txn::new(), |txn, number| txn.then(ops::add(&account(number), START)));
        client(cluster.all_urls()).txn("default", &open).await.unwrap();
        Self::resume(cluster)
    }

    /// Starts callers with a new session.
    pub(crate) fn resume(cluster: &Cluster) -> Self {
        let (client, transfers) = (client(cluster.all_urls()), Arc::new(AtomicU64::new(0)));
        let mut callers = JoinSet::new();
        for caller in 0..CALLERS {
            let (client, transfers) = (client.clone(), Arc::clone(&transfers));
            let mut rng = fastrand::Rng::with_seed(tetrarch_testkit::seed() ^ caller);
            callers.spawn(async move {
                loop {
                    let (from, amount) = (rng.i64(0..ACCOUNTS), rng.i64(1..60));
                    let to = (from + rng.i64(1..ACCOUNTS)) % ACCOUNTS;
                    let transfer = Txn::new()
                        .when_number(&account(from), CompareOp::Ge, amount)
                        .then(ops::add(&account(from), -amount))
                        .then(ops::add(&account(to), amount));
                    let is_done =
                        client.txn("default", &transfer).await.is_ok_and(|done| done.succeeded);
                    transfers.fetch_add(u64::from(is_done), Ordering::SeqCst);
                }
            });
        }
        Self { _callers: callers, transfers }
    }

    pub(crate) async fn goes_on(&self) {
        let wanted = self.transfers.load(Ordering::SeqCst) + 2 * CALLERS;
        wait_until("there are more transfers", async || {
            match self.transfers.load(Ordering::SeqCst) {
                done if done >= wanted => Ok(()),
                done => Err(done.to_string()),
            }
        })
        .await;
    }
}

/// Checks the balances of a namespace, and returns them.
pub(crate) async fn balances(url: String, namespace: &str) -> Vec<i64> {
    let items = client(vec![url]).with_snapshot_scans(true).scan(namespace, ScanRequest::default());
    let balance = |item| match item {
        Item::Row(row) => String::from_utf8_lossy(&row.value.unwrap()).parse::<i64>().unwrap(),
        Item::Prefix(prefix) => panic!("{prefix:?}"),
    };
    let all: Vec<i64> = items.map_ok(balance).try_collect().await.unwrap();
    assert_eq!(all.iter().sum::<i64>(), ACCOUNTS * START, "{namespace}: {all:?}");
    assert!(all.iter().all(|balance| *balance >= 0), "{namespace}: {all:?}");
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_moments_have_whole_transfers() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let cluster = Cluster::start(&Shape::steady()).await;
    let (bank, at) = (Bank::open(&cluster).await, cluster.all_urls().join(","));
    let mut sources: Vec<Vec<String>> = Vec::new();
    for _ in 0..2 {
        bank.goes_on().await;
        sources.push(vec![
            run(&["backup", "create", "--endpoint", &at, &dir]).await.trim().to_owned(),
        ]);
        balances(cluster.url(2), "default").await;
    }
    let mut archive = tokio::process::Command::from(binary());
    archive.args(["backup", "archive", "--every", "200ms", "--endpoint", &at, &dir]);
    let mut archive = archive.kill_on_drop(true).spawn().unwrap();
    for _ in 0..3 {
        bank.goes_on().await;
        let now = time_text(Env::system().clock.wall_ms());
        let moment = wait_until("the archive has a later moment", async || {
            let listed: Value =
                serde_json::from_str(&run(&["backup", "list", "--json", &dir]).await).unwrap();
            let moments = listed["backups"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|it| it["last_moment"].as_str());
            moments
                .max()
                .filter(|last| **last > *now)
                .map(str::to_owned)
                .ok_or_else(|| listed.to_string())
        });
        sources.push(vec!["--at".to_owned(), moment.await]);
    }
    archive.kill().await.unwrap();
    drop(bank);
    let mut states = Vec::new();
    for (number, source) in sources.iter().enumerate() {
        let (name, rename) = (format!("copy{number}"), format!("default=copy{number}"));
        let mut args = vec!["backup", "restore", "--ns", &rename, "--endpoint", &at, &dir];
        args.extend(source.iter().map(String::as_str));
        run(&args).await;
        states.push(balances(cluster.url(1), &name).await);
    }
    assert!(states.windows(2).all(|pair| pair[0] != pair[1]), "{states:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_without_history_have_whole_transfers() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let cluster = Cluster::start(&Shape { groups: Some(6), ..Shape::one_node() }).await;
    let at = cluster.url(1);
    run(&["ns", "set", "default", "--history", "0s", "--endpoint", &at]).await;
    let (bank, mut ids) = (Bank::open(&cluster).await, Vec::new());
    for _ in 0..3 {
        bank.goes_on().await;
        ids.push(run(&["backup", "create", "--endpoint", &at, &dir]).await);
    }
    drop(bank);
    for (number, id) in ids.iter().enumerate() {
        let (name, rename) = (format!("copy{number}"), format!("default=copy{number}"));
        run(&["backup", "restore", "--ns", &rename, "--endpoint", &at, &dir, id.trim()]).await;
        run(&["ns", "set", &name, "--history", "1m", "--endpoint", &at]).await;
        balances(cluster.url(1), &name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_under_load_keeps_the_total() {
    let mut cluster = Cluster::start(&Shape { groups: Some(4), ..Shape::one_node() }).await;
    let bank = Bank::open(&cluster).await;
    bank.goes_on().await;
    let old = cluster.node(1).data_dir.clone();
    cluster.kill_all();
    drop(bank);
    let new = old.with_extension("new");
    let (from, to) = (old.to_str().unwrap(), new.to_str().unwrap());
    let report = run(&["recover", "--yes", "--json", "--from", from, "--data-dir", to]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["transactions"], Value::Array(Vec::new()));
    cluster.continue_with(1, &new);
    cluster.wait_ready(1).await;
    balances(cluster.url(1), "default").await;
    let all = (0..ACCOUNTS).fold(Txn::new(), |txn, number| txn.then(ops::add(&account(number), 0)));
    client(cluster.all_urls()).txn("default", &all).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_line_keeps_all_digits() {
    let cluster = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
    let (at, file) = (cluster.url(1), cluster.node(1).data_dir.with_extension("json"));
    let send = async |command: &str, text: &str| {
        std::fs::write(&file, text).unwrap();
        tetrarch(&["kv", command, file.to_str().unwrap(), "--endpoint", &at]).await
    };
    assert!(send("batch", r#"{"patch":"n","add":1234567890.123456788}"#).await.success);
    for (value, code) in [("1234567890.123456789", 7), ("1234567890.123456788", 0)] {
        let ran =
            send("txn", &format!(r#"{{"if":[{{"key":"n","op":"ge","value":{value}}}]}}"#)).await;
        assert_eq!(ran.code, Some(code), "{value}: {}{}", ran.stdout, ran.stderr);
    }
}
