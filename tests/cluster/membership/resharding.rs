//! Groups are split and merged beside backups, kills and recoveries, and follow the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tetrarch::runtime::Env;
use tetrarch_backup::time_text;

use crate::keys::transactions::{Bank, balances, client, run};
use crate::membership::grow::wait_rest;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::load::{Load, Plan};
use crate::support::node::binary;
use crate::support::seed::seeded;
use crate::support::wait::{wait_at_most, wait_until};
use crate::support::write_log::Reading;

/// The time limit for the groups to follow the nodes, which must first answer for 15 s.
const FOLLOWED_MAX: Duration = Duration::from_secs(240);
/// How many further kills a test may need until one falls inside an operation.
const EXTRA_KILLS_MAX: u64 = 8;

async fn order(cluster: &Cluster, groups: u64) {
    client(vec![cluster.url(1)]).set_groups(Some(groups)).await.unwrap();
}

async fn wait_for_groups(cluster: &Cluster, groups: u64) {
    let client = client(vec![cluster.url(1)]);
    wait_at_most(FOLLOWED_MAX, &format!("there are {groups} groups"), async || {
        let view = client.resharding().await.map_err(|error| error.to_string())?;
        if view.groups == groups && view.state == "done" {
            Ok(())
        } else {
            Err(format!("{view:?}"))
        }
    })
    .await;
}

/// Orders a number of groups with the command line, and waits for them.
pub(crate) async fn reshard(cluster: &Cluster, groups: u64) {
    run(&["cluster", "set", "--groups", &groups.to_string(), "--endpoint", &cluster.url(1)]).await;
    wait_for_groups(cluster, groups).await;
}

/// Waits until the archive has a moment after now, and returns it.
pub(crate) async fn later_moment(dir: &str) -> String {
    let now = time_text(Env::system().clock.wall_ms());
    wait_until("the archive has a later moment", async || {
        let listed = tetrarch(&["backup", "list", "--json", dir]).await;
        let listed: Value = serde_json::from_str(&listed.stdout).map_err(|_empty| listed.stderr)?;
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
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_archives_go_on_across_reshardings() {
    let locations = [(); 2].map(|()| TempDir::with_prefix("tetrarch-test-").unwrap());
    let [backups, points] = locations.each_ref().map(|it| it.path().display().to_string());
    let cluster = Cluster::start(&Shape { groups: Some(3), ..Shape::one_node() }).await;
    let (bank, at) = (Bank::open(&cluster).await, cluster.url(1));
    let mut archive = tokio::process::Command::from(binary());
    archive.args(["backup", "archive", "--every", "200ms", "--endpoint", &at, &points]);
    let mut archive = archive.kill_on_drop(true).spawn().unwrap();
    let mut sources = vec![vec![points.clone(), "--at".to_owned(), later_moment(&points).await]];
    for groups in [1, 4] {
        bank.goes_on().await;
        let create = ["backup", "create", "--endpoint", &at, &backups];
        let (id, ()) = tokio::join!(run(&create), reshard(&cluster, groups));
        sources.push(vec![backups.clone(), id.trim().to_owned()]);
        sources.push(vec![points.clone(), "--at".to_owned(), later_moment(&points).await]);
    }
    archive.kill().await.unwrap();
    drop(bank);
    for (number, source) in sources.iter().enumerate() {
        let (name, rename) = (format!("copy{number}"), format!("default=copy{number}"));
        let mut args = vec!["backup", "restore", "--ns", &rename, "--endpoint", &at];
        args.extend(source.iter().map(String::as_str));
        run(&args).await;
        balances(cluster.url(1), &name).await;
    }
    reshard(&cluster, 2).await;
    balances(cluster.url(1), "copy0").await;
}

/// Orders a number of groups, and kills the node this long after the catalog has shown children. Returns whether
/// an operation was unfinished then.
async fn kill_after_order(cluster: &mut Cluster, groups: u64, delay: Duration) -> bool {
    let counts = |cluster: &Cluster| {
        ["resharding begins", "resharding is committed"].map(|it| cluster.node(1).count_in_log(it))
    };
    let ([begun_before, committed_before], client) =
        (counts(cluster), client(vec![cluster.url(1)]));
    order(cluster, groups).await;
    // Without pauses, since an operation is short.
    let has_children = async {
        loop {
            let view = client.resharding().await.unwrap();
            if !view.children.is_empty() || view.groups == groups {
                return !view.children.is_empty();
            }
        }
    };
    let has_children = tokio::time::timeout(FOLLOWED_MAX, has_children).await.unwrap();
    tokio::time::sleep(delay).await;
    cluster.kill_all();
    let [begun, committed] = counts(cluster);
    has_children && begun - begun_before > committed - committed_before
}

/// Kills a node at random moments of reshardings, and continues by a restart and by a recovery in turn. While no
/// kill has fallen inside an operation, the kills come earlier, and there are further rounds.
async fn kill_during_reshardings(rounds: u64) {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
    drop(Bank::open(&cluster).await);
    let (mut inside, mut window_ms) = (0, 300);
    for round in 0..rounds + EXTRA_KILLS_MAX {
        if round >= rounds && inside > 0 {
            break;
        }
        let bank = Bank::resume(&cluster);
        bank.goes_on().await;
        let groups = [3, 1, 4, 2][usize::try_from(round % 4).unwrap()];
        let delay = Duration::from_millis(rng.u64(..=window_ms));
        inside += u64::from(kill_after_order(&mut cluster, groups, delay).await);
        if inside == 0 {
            window_ms /= 4;
        }
        if round % 2 == 0 {
            let old = cluster.node(1).data_dir.clone();
            let new = old.with_extension(format!("new{round}"));
            run(&[
                "recover",
                "--yes",
                "--from",
                old.to_str().unwrap(),
                "--data-dir",
                new.to_str().unwrap(),
            ])
            .await;
            cluster.continue_with(1, &new);
        } else {
            cluster.restart(1);
        }
        cluster.wait_ready(1).await;
        balances(cluster.url(1), "default").await;
        reshard(&cluster, groups).await;
        balances(cluster.url(1), "default").await;
    }
    assert!(inside > 0, "no kill fell inside an operation");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kill_during_a_resharding_keeps_the_total() {
    kill_during_reshardings(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: twenty kills"]
async fn many_kills_during_reshardings_keep_the_total() {
    kill_during_reshardings(20).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: nine real processes"]
async fn groups_follow_one_node_to_nine_and_back_to_three() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape { groups: None, ..Shape::one_node() }).await;
    let load = Load::start(&cluster.api, &cluster.urls(&[1]), &Plan::spread(8), &mut rng);
    let mut present = 1;
    for size in [1, 3, 4, 9, 3] {
        for node in present + 1..=size {
            cluster.join(node, 1, &[]);
        }
        for node in size + 1..=present {
            run(&["cluster", "remove", &node.to_string(), "--endpoint", &cluster.url(1)]).await;
        }
        present = size;
        let nodes: Vec<u64> = (1..=size).collect();
        wait_for_groups(&cluster, size).await;
        let status = wait_rest(&cluster, &nodes, nodes.len().min(3)).await;
        let leaders: BTreeSet<u64> =
            status.view.groups[1..].iter().filter_map(|group| group.leader).collect();
        assert_eq!(Vec::from_iter(leaders), nodes, "the nodes that lead writes");
        load.progress(200).await;
        println!("  {size} nodes lead a group each");
    }
    let write_log = load.stop().await;
    assert!(
        write_log.not_applied.is_empty() && write_log.unknown.is_empty(),
        "{}",
        write_log.summary()
    );
    write_log.check(&cluster.api, &cluster.urls(&[1, 2, 3]), Reading::Linearizable).await;
}
