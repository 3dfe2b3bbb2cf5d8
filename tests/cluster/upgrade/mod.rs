//! Nodes of the last release are upgraded one after the other, go back, and are upgraded again, and
//! no request fails. Finalizing an upgrade to a newer format takes away the way back.
//!
//! `tests/kit/older_binary.sh` builds that release from git.

mod clients;
mod keyed_additions;
mod keyed_deletions;
mod manual;
mod successors;
mod too_old;
mod whole_scans;

use std::path::{Path, PathBuf};

use serde_json::Value;
use tetrarch::wire::UpgradeView;
use tetrarch_testkit::prerequisite;

use crate::keys::transactions::Bank;
use crate::manual::{Start, run_page};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch, tool};
use crate::support::wait::wait_until;
use clients::Clients;
use keyed_additions::KeyedAdditions;

/// The commit of release 0.6.0.
pub(crate) const LAST_RELEASE: &str = "5fe59d0d";

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The rounds that every client completes between two restarts.
const ROUNDS: u64 = 20;

/// Returns `None` if the test is left out, since the clone lacks the commit.
pub(crate) fn require_commit(commit: &str) -> Option<()> {
    let found = tool("git", &["-C", ROOT, "cat-file", "-e", &format!("{commit}^{{commit}}")]);
    prerequisite("the whole git history (git fetch --unshallow)", found).map(drop)
}

/// Returns the binary of a release; `None` if the test is left out.
fn older_binary(commit: &str) -> Option<PathBuf> {
    require_commit(commit)?;
    let path = tool(&format!("{ROOT}/tests/kit/older_binary.sh"), &[commit]).unwrap();
    Some(PathBuf::from(path.trim_end()))
}

/// Starts a cluster of the older release.
async fn start(older: &Path) -> Cluster {
    Cluster::start(&Shape { program: Some(older.to_owned()), ..Shape::default() }).await
}

/// Restarts a node with another binary (`None` for the one under test), as `docs/guides/upgrading.md`
/// says.
async fn change(cluster: &mut Cluster, node: u64, to: Option<&Path>) {
    cluster.terminate(node).await;
    cluster.node_mut(node).program = to.map(Path::to_owned);
    cluster.restart(node);
    cluster.wait_ready(node).await;
}

async fn run(cluster: &Cluster, args: &[&str]) -> ProgramOutput {
    let url = cluster.url(1);
    tetrarch(&[&["cluster"], args, &["--endpoint", &url]].concat()).await
}

/// Asserts that a command is refused with a reason that contains this.
async fn refused(cluster: &Cluster, args: &[&str], part: &str) {
    let ran = run(cluster, args).await;
    assert!(!ran.success && ran.stderr.contains(part), "{args:?}: {}{}", ran.stdout, ran.stderr);
}

async fn accepted(cluster: &Cluster, args: &[&str]) {
    let ran = run(cluster, args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
}

/// Waits until the upgrade, as node 1 reports it, fulfils a condition.
async fn wait_upgrade(cluster: &Cluster, what: &str, check: impl Fn(Option<&UpgradeView>) -> bool) {
    wait_until(what, async || {
        let status = cluster.api.cluster_status(&cluster.url(1)).await?;
        if check(status.upgrade.as_ref()) { Ok(()) } else { Err(format!("{:?}", status.upgrade)) }
    })
    .await;
}

/// Returns the sum of the accounts of a [`Bank`], at one moment.
async fn sum_of_accounts(cluster: &Cluster) -> i64 {
    let path = "/v1/ns/default/keys?prefix=accounts/&limit=1000&snapshot=1";
    wait_until("the accounts are read", async || {
        let answer = cluster.api.get_path(&cluster.url(1), path).await;
        let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
        let page: Value = serde_json::from_slice(&answer.body).unwrap();
        let items = page["items"].as_array().ok_or_else(|| page.to_string())?;
        assert!(!items.is_empty(), "there are no accounts");
        let balance = |item: &Value| item["value"].as_str().unwrap().parse::<i64>().unwrap();
        Ok(items.iter().map(balance).sum::<i64>())
    })
    .await
}

/// A mixed cluster can do everything that the last release can.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.6.0"]
async fn rolling_upgrade_from_0_6_0_fails_no_request() {
    let Some(older) = older_binary(LAST_RELEASE) else { return };
    let mut cluster = start(&older).await;
    wait_upgrade(&cluster, "the new cluster has its format", |upgrade| upgrade.is_none()).await;
    let clients = Clients::start(&cluster).await;
    drop(Bank::open(&cluster).await);
    let total = sum_of_accounts(&cluster).await;
    let mut additions = KeyedAdditions::default();
    successors::create(&cluster).await;
    clients.progress(ROUNDS).await;
    additions.add_and_repeat(&cluster).await;
    for (direction, to) in [("upgraded", None), ("back", Some(&*older)), ("upgraded again", None)] {
        for node in cluster.ids() {
            change(&mut cluster, node, to).await;
            clients.progress(ROUNDS).await;
            Bank::resume(&cluster).goes_on().await;
            additions.add_and_repeat(&cluster).await;
            keyed_deletions::delete_and_repeat(&cluster, &format!("{direction} {node}")).await;
            println!("  node {node} is {direction}");
            run_commands_in_mixed_cluster(&cluster, node, to.is_none()).await;
        }
    }
    whole_scans::assert_total_before_finalization(&cluster, total).await;
    finalize(&cluster).await;
    crate::membership::resharding::reshard(&cluster, 3).await;
    additions.add_and_repeat(&cluster).await;
    clients.progress(ROUNDS).await;
    assert_eq!(sum_of_accounts(&cluster).await, total, "a transfer is incomplete");
    clients.stop_and_check(&cluster).await;
}

/// Checks the commands of an operator after `node` was upgraded or downgraded.
async fn run_commands_in_mixed_cluster(cluster: &Cluster, node: u64, is_upgraded: bool) {
    if is_upgraded && node < 3 {
        refused(cluster, &["finalize"], "an older release").await;
        accepted(cluster, &["set", "--replace-after", &format!("2{node}m")]).await;
    }
    if !is_upgraded && node == 1 {
        crate::membership::resharding::reshard(cluster, 4).await;
    }
}

/// Finalizes the upgrade as its guide prints it. A mode switch that keeps settings needs that.
async fn finalize(cluster: &Cluster) {
    successors::assert_switch_is_refused(cluster).await;
    run_page("guides/upgrading.md", Start::At(&cluster.url(1))).await;
    wait_upgrade(cluster, "no upgrade is pending", |upgrade| upgrade.is_none()).await;
    accepted(cluster, &["drain", "2"]).await;
    successors::assert_settings_stay_and_tokens_rise(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.6.0"]
async fn upgrade_is_finalized_unless_a_node_holds_it_back() {
    let Some(older) = older_binary(LAST_RELEASE) else { return };
    let mut cluster = start(&older).await;
    for (node, after) in [(1, "3s"), (2, "1s"), (3, "never")] {
        cluster.node_mut(node).set_flags(vec!["--finalize-after".to_owned(), after.to_owned()]);
        change(&mut cluster, node, None).await;
    }
    let is_held =
        |upgrade: Option<&UpgradeView>| upgrade.is_some_and(|upgrade| upgrade.held_back_by == [3]);
    wait_upgrade(&cluster, "node 3 holds it back", is_held).await;
    cluster.node_mut(3).set_flags(vec!["--finalize-after".to_owned(), "2s".to_owned()]);
    change(&mut cluster, 3, None).await;
    wait_upgrade(&cluster, "it is finalized by itself", |upgrade| upgrade.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_has_no_pending_upgrade() {
    let cluster = Cluster::start(&Shape::steady()).await;
    let status = cluster.api.cluster_status(&cluster.url(1)).await.unwrap();
    assert_eq!(status.upgrade, None);
    accepted(&cluster, &["set", "--replace-after", "20m"]).await;
    accepted(&cluster, &["finalize"]).await;
}
