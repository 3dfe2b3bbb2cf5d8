//! Transfers across groups stay whole when a node fails at any step, and in every snapshot.

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::model::GroupId;
use tetrarch::model::rows::{DECISIONS_KEY, LOCKS_KEY};
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::cluster::{Cluster, Failure};
use super::{plan, run, run_with, with_clients};
use crate::simulation::plan::Plan;

const TXN: &str = "/v1/ns/default/txn";

/// The time within which the keys of a dead coordinator are free.
const FREE_WITHIN: Duration = Duration::from_secs(2);

/// What the leaders have applied when a node fails.
#[derive(Clone, Copy, Debug)]
enum Step {
    Nothing,
    Prepare,
    Commit,
    Finish,
}

pub(super) fn transfer(from: &str, to: &str) -> Call {
    Call::post(TXN, &json!({"then": [{"patch": from, "add": -1}, {"patch": to, "add": 1}]}))
}

fn amount(row: &Value) -> i64 {
    row["value"].as_str().map_or(0, |text| text.parse().unwrap())
}

pub(super) async fn balances(cluster: &Cluster, node: u64, keys: &[String]) -> Vec<i64> {
    let gets: Vec<Value> = keys.iter().map(|key| json!({"get": key})).collect();
    let read = cluster.decide_at(node, &Call::post(TXN, &json!({"then": gets}))).await.json();
    read["results"].as_array().unwrap().iter().map(|result| amount(&result["row"])).collect()
}

pub(super) fn has_row(cluster: &Cluster, group: u64, key: &[u8]) -> bool {
    let node = cluster.world.leader(group).and_then(|node| cluster.world.node_run(node)?.up());
    node.is_some_and(|node| {
        node.groups().get(GroupId(group), key).is_ok_and(|row| row.value.is_some())
    })
}

/// Lets one of the three roles fail at some steps.
async fn fail_at(cluster: &Cluster, cases: impl IntoIterator<Item = (usize, Step)>) {
    let keys = [cluster.key_in(1, "a").await, cluster.key_in(2, "b").await];
    let primary =
        cluster.expect(200, &transfer(&keys[0], &keys[1])).await.json()["group"].as_u64().unwrap();
    let participant = 3 - primary;
    let leaders = [primary, participant].map(|group| cluster.world.leader(group).unwrap());
    let coordinator = cluster.nodes().find(|node| !leaders.contains(node)).unwrap();
    let is_locked = || has_row(cluster, participant, LOCKS_KEY);
    let is_decided = || has_row(cluster, primary, DECISIONS_KEY);
    for (done, (role, step)) in (1..).zip(cases) {
        cluster.wait_until("no transaction is open", || !is_locked() && !is_decided()).await;
        let node = [coordinator, leaders[0], leaders[1]][role];
        let call =
            transfer(&keys[0], &keys[1]).header("idempotency-key", &cluster.idempotency_key());
        let failure = async {
            sleep(Duration::from_millis(1)).await;
            while !match step {
                Step::Nothing => true,
                Step::Prepare => is_locked(),
                Step::Commit => is_decided(),
                Step::Finish => is_decided() && !is_locked(),
            } {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(cluster.world.random_below(3))).await;
            let failure = Failure::ALL[usize::try_from(cluster.world.random_below(3)).unwrap()];
            let (outage, failed_at) = (cluster.fail(node, failure), Instant::now());
            let found = balances(cluster, cluster.next_node(node), &keys).await;
            assert_eq!(found[0] + found[1], 0, "half a transfer: role {role}, {step:?}");
            assert!(
                role > 0 || failed_at.elapsed() < FREE_WITHIN,
                "locked for {:?}",
                failed_at.elapsed()
            );
            (outage, found[1])
        };
        let (first, (outage, seen)) = tokio::join!(cluster.send(coordinator, &call), failure);
        let second = cluster.decide_at(cluster.next_node(node), &call).await;
        assert_eq!(second.status, 200, "{}", second.text());
        assert!(
            first.is_none_or(|first| first.text() == second.text()),
            "a repetition has another result"
        );
        cluster.recover(outage).await;
        assert!(seen > done || matches!(step, Step::Nothing | Step::Prepare), "a commit is lost");
        assert_eq!(
            balances(cluster, node, &keys).await,
            [-done - 1, done + 1],
            "role {role}, {step:?}"
        );
    }
}

fn all_cases() -> impl Iterator<Item = (usize, Step)> {
    let steps = [Step::Nothing, Step::Prepare, Step::Commit, Step::Finish];
    (0..3).flat_map(move |role| steps.map(|step| (role, step)))
}

#[test]
fn each_role_may_fail_at_each_step() {
    run(async |cluster| fail_at(cluster, all_cases()).await);
}

#[test]
fn a_role_that_the_seed_chooses_may_fail() {
    let case = usize::try_from(tetrarch_testkit::seed() % 12).unwrap();
    run(async |cluster| fail_at(cluster, all_cases().nth(case)).await);
}

#[test]
fn snapshots_have_whole_transfers() {
    let sync = (Duration::from_millis(5), Duration::from_millis(40));
    run_with(Plan { sync, ..plan() }, async |cluster| {
        let keys: Vec<String> = (0..8).map(|number| format!("account-{number}")).collect();
        let transfers = Cell::new(0);
        let client = async |_| loop {
            let from = usize::try_from(cluster.world.random_below(8)).unwrap();
            let to = (from + 1 + usize::try_from(cluster.world.random_below(7)).unwrap()) % 8;
            cluster.expect(200, &transfer(&keys[from], &keys[to])).await;
            transfers.set(transfers.get() + 1);
            sleep(Duration::from_millis(cluster.world.random_below(200))).await;
        };
        let script = async {
            while transfers.get() < 40 {
                let page =
                    cluster.expect(200, &Call::get("/v1/ns/default/keys?snapshot=1")).await.json();
                let total: i64 = page["items"].as_array().unwrap().iter().map(amount).sum();
                assert_eq!(total, 0, "a snapshot has half a transfer: {page}");
                sleep(Duration::from_millis(20)).await;
            }
            let total: i64 = balances(cluster, 1, &keys).await.iter().sum();
            assert_eq!(total, 0, "a transaction of reads has half a transfer");
        };
        with_clients((0..2).map(client), script).await;
    });
}
