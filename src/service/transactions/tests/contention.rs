//! Many transactions on the same keys: batches, early refusals, and groups that are down.

use std::collections::BTreeSet;

use tokio::time::sleep;

use super::*;
use crate::request::{Condition, KeyRequest};
use crate::transactions::plan;
use tetrarch_model::rows::DECISIONS_KEY;
use tetrarch_model::transaction::{LockTable, decode_table};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Suspicion;

/// Returns the leader of all groups and a distant coordinator.
fn cluster() -> (Arc<World>, Node, Node) {
    let world = World::new();
    world.set_round_trip(Duration::from_millis(40));
    let (leader, node) = (Node::start(&world, 1), Node::start(&world, 2));
    (world, leader, node)
}

/// Returns a key in each of three groups, in the order of their slots.
fn keys_in_order(node: &Node) -> [(String, GroupId); 3] {
    let routes = node.service.coordinator.routing_table().unwrap();
    let request = all((0..64).map(|number| add(&format!("k{number}"), 1)));
    let parts = plan::parts(&routes, routes.writable("default").unwrap(), &request).unwrap();
    [0, 1, 2].map(|at| {
        (String::from_utf8(parts[at].request.then[0].key.to_vec()).unwrap(), parts[at].group)
    })
}

#[tokio::test(start_paused = true)]
async fn uncontended_transaction_sends_three_proposals_and_nothing_else() {
    let (world, _leader, node) = cluster();
    node.resolver.abort();
    node.txn(all([add("a", 1), add("b", 1)])).await.unwrap();
    assert_eq!((world.proposals(), world.forwards().len(), world.replica_reads()), (3, 3, 0));
}

#[tokio::test(start_paused = true)]
async fn each_member_has_its_own_result_event_and_record() {
    let (world, _leader, node) = cluster();
    let [(low, _), (middle, _), (stock, group)] = keys_in_order(&node);
    node.txn(all([add(&stock, 50)])).await.unwrap();
    let order = async |number: usize| {
        let idempotency_key = Some(IdempotencyKey::new(number.to_string().into(), [1; 16]));
        let context = Context { idempotency_key, ..within(&node.service, 5_000) };
        let request = transfer(&stock, [&low, &middle][number % 2], 1);
        node.service.txn("default", request, context).await.unwrap()
    };
    let results = join_all((0..64).map(order)).await;
    assert_eq!(node.batched(), 63);
    let sold = results.iter().filter(|result| result.reply.succeeded);
    let rows: Vec<_> = sold.map(|result| result.reply.results[0].row().unwrap()).collect();
    assert!(
        rows.iter().map(|row| row.value.clone()).eq((0..50).rev().map(|left| left.to_string()))
    );
    let tags: BTreeSet<_> = rows.iter().map(|row| row.write_index).collect();
    assert!(world.changes(group).iter().skip(1).map(|(index, ..)| index).eq(&tags));
    for (number, first) in results.iter().enumerate() {
        let again = order(number).await;
        assert!(again.replayed && again.reply == first.reply, "{again:?} after {first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_member_and_blocked_group_fail_no_other_member() {
    for is_blocked in [false, true] {
        let (world, _leader, node) = cluster();
        let [(good, _), (hot, _), (bad, group)] = keys_in_order(&node);
        node.txn(all([change(&bad, Patch::Append("text".into()))])).await.unwrap();
        world.silence(is_blocked.then_some(group));
        let send =
            |number| node.txn(all([add(&hot, 1), add(if number == 4 { &bad } else { &good }, 1)]));
        let error = join_all((0..10).map(send)).await.swap_remove(4).unwrap_err();
        assert_eq!((error.outcome(), error.op), (Outcome::NotApplied, (!is_blocked).then_some(1)));
        assert_eq!(node.value(&hot).await.unwrap(), "9");
        assert_eq!(node.batched(), 8);
    }
}

/// Returns additions that join no batch: the branch that never runs has a condition on an ETag.
fn unbatchable() -> TxnRequest {
    let precondition = Condition::Any(Vec::new());
    let delete = KeyRequest { precondition, ..WriteOp::Delete.into() };
    let or_else = vec![KeyStep { key: "a".into(), step: Step::Write(delete) }];
    TxnRequest { or_else, ..all([add("a", 1), add("b", 1)]) }
}

#[tokio::test(start_paused = true)]
async fn without_batches_the_surplus_is_refused_early() {
    let mut commits = Vec::new();
    for clients in [50, 400] {
        let (_world, _leader, node) = cluster();
        let metrics = &node.service.coordinator.metrics.transactions;
        let send = async |_| (node.txn(unbatchable()).await, metrics.committed.get());
        let results = join_all((0..clients).map(send)).await;
        let errors =
            || results.iter().filter_map(|(result, at)| Some((result.as_ref().err()?, *at)));
        assert!(
            errors()
                .all(|(it, _)| (it.code(), it.outcome()) == ("overloaded", Outcome::NotApplied))
        );
        assert!(errors().filter(|(_, commits_before)| *commits_before > 3).count() <= 2);
        assert_eq!((metrics.refused.get() + metrics.committed.get(), node.batched()), (clients, 0));
        assert_eq!(node.value("a").await.unwrap(), metrics.committed.get().to_string());
        commits.push(metrics.committed.get());
    }
    assert!(commits[1] >= commits[0] && commits[0] >= 30, "{commits:?}");
}

#[tokio::test(start_paused = true)]
async fn member_that_leaves_before_the_decision_is_not_committed() {
    let (_world, _leader, node) = cluster();
    let send = |amount| node.txn(all([add("a", amount), add("b", amount)]));
    let leaves = async {
        tokio::select! {
            result = send(100) => panic!("{result:?}"),
            // The first transaction has ended, and the batch is on its way to the participant.
            () = async { while node.service.coordinator.transactions.running.lock().len() < 4 { sleep(Duration::from_millis(1)).await } } => {}
        }
    };
    futures_util::future::join(join_all([1; 4].map(send)), leaves).await;
    assert_eq!((node.value("a").await.unwrap().as_str(), node.batched()), ("4", 3));
}

#[tokio::test(start_paused = true)]
async fn transfers_among_hot_keys_at_distant_nodes_all_succeed() {
    let (world, _leader, node) = cluster();
    world.set_round_trip(Duration::from_millis(80));
    let (nodes, rng) = ([node, Node::start(&world, 3)], tetrarch_runtime::Rng::seeded(1));
    let keys = keys_in_order(&nodes[0]);
    let caller = async |number: usize| {
        for round in 0..5 {
            let key = |step: usize| {
                format!("{{{}}}{}", keys[(number + round + step) % 3].0, rng.below(3))
            };
            nodes[number % 2].txn(all([add(&key(0), -1), add(&key(1), 1)])).await.unwrap();
        }
    };
    join_all((0..64).map(caller)).await;
    assert!(nodes.iter().all(|node| node.batched() > 100));
}

#[tokio::test(start_paused = true)]
async fn key_that_stays_locked_fails_no_other_member() {
    let (world, leader, node) = cluster();
    let [(lost, group), (hot, _), (stuck, _)] = keys_in_order(&node);
    world.silence(Some(group));
    let holder = leader.service.txn(
        "default",
        all([add(&lost, 1), add(&stuck, 1)]),
        within(&leader.service, 9_000),
    );
    let send = |number| {
        let also = (number == 4).then(|| add(&stuck, 1));
        node.txn(all([add(&hot, 1), add(&format!("{{{stuck}}}free"), 1)].into_iter().chain(also)))
    };
    let (_, results) = futures_util::future::join(holder, join_all((0..5).map(send))).await;
    assert!(results.iter().map(Result::is_ok).eq([true, true, true, true, false]), "{results:?}");
}

fn open_intents(world: &World) -> usize {
    let count = |row| decode_table::<LockTable>(Some(row)).unwrap().locks.len();
    world.rows_at(LOCKS_KEY).iter().map(count).sum()
}

#[tokio::test(start_paused = true)]
async fn batch_of_a_dead_coordinator_is_ended_as_a_whole() {
    for (intents, value) in [(0, "1"), (20, "21")] {
        let (world, leader, node) = cluster();
        // The message that is under way still arrives: that to the participant, or the decision.
        let running = &node.service.coordinator.transactions.running;
        let is_due = || running.lock().len() == 20 && open_intents(&world) == intents;
        tokio::select! {
            biased;
            () = async { while !is_due() { sleep(Duration::from_millis(1)).await } } => world.kill(2),
            results = join_all((0..21).map(|_| node.txn(all([add("a", 1), add("b", 1)])))) => panic!("{results:?}"),
        }
        sleep(Duration::from_millis(50)).await;
        assert_eq!(open_intents(&world), intents + 20);
        let values = join_all(["a", "b"].map(|key| leader.value(key))).await;
        assert!(values.iter().all(|found| found.as_deref() == Some(value)), "{values:?}");
        sleep(Duration::from_secs(2)).await;
        assert!([LOCKS_KEY, DECISIONS_KEY].iter().all(|key| world.rows_at(key).is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn no_lock_is_taken_while_a_group_has_no_majority() {
    let world = World::new();
    let (leader, node) = (Node::start(&world, 1), world.service(2, false));
    let [(lost, group), (healthy, _), _] = keys_in_order(&leader);
    world.edit_catalog(|it| it.groups.get_mut(&group).unwrap().replicas = vec![NodeId(3)]);
    world.suspect(3, Some(Suspicion::Silent));
    let sent = node.txn("default", all([add(&lost, 1), add(&healthy, 1)]), within(&node, 1_000));
    assert_eq!((sent.await.unwrap_err().outcome(), world.proposals()), (Outcome::NotApplied, 0));
}

#[tokio::test(start_paused = true)]
async fn group_that_stalls_after_its_vote_costs_no_other_member_its_result() {
    let (world, _leader, node) = cluster();
    let [(low, _), (hot, _), (stalled, group)] = keys_in_order(&node);
    let send =
        |number| node.txn(all([add(&hot, 1), add(if number == 4 { &stalled } else { &low }, 1)]));
    let stall = async {
        while open_intents(&world) < 5 {
            sleep(Duration::from_millis(1)).await;
        }
        world.silence(Some(group));
    };
    let (results, ()) = futures_util::future::join(join_all((0..5).map(send)), stall).await;
    assert!(results[..4].iter().all(Result::is_ok), "{results:?}");
    assert_eq!(results[4].as_ref().unwrap_err().outcome(), Outcome::Applied);
}

#[tokio::test(start_paused = true)]
async fn wait_behind_a_group_that_is_down_is_no_overload() {
    let (world, _leader, node) = cluster();
    let [(lost, group), (hot, _), _] = keys_in_order(&node);
    world.silence(Some(group));
    let send = |ms| {
        node.service.txn("default", all([add(&lost, 1), add(&hot, 1)]), within(&node.service, ms))
    };
    let error = join_all([900, 300].map(send)).await.swap_remove(1).unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("unavailable", Outcome::NotApplied));
}

/// Returns the commits of 16 callers in 40 turns, while each of 16 others repeats a rejected transaction.
async fn commits_beside(rejected: Option<fn([&str; 3]) -> TxnRequest>) -> u64 {
    let (world, _leader, node) = cluster();
    let [(text, _), (one, _), (other, _)] = keys_in_order(&node);
    node.txn(all([change(&text, Patch::Append("text".into()))])).await.unwrap();
    world.edit_catalog(|it| it.namespaces.get_mut("default").unwrap().quota = Some(2_000));
    let end = tokio::time::Instant::now() + Duration::from_millis(40 * 120);
    let caller = async |number: usize| {
        let mut commits = 0;
        while tokio::time::Instant::now() < end {
            if number % 2 == 1 {
                node.txn(all([add(&one, 1), add(&other, 1)])).await.unwrap();
                commits += 1;
            } else {
                let Some(rejected) = rejected else { break };
                let error = node.txn(rejected([&text, &one, &other])).await.unwrap_err();
                assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
            }
        }
        commits
    };
    let commits: u64 = join_all((0..32).map(caller)).await.into_iter().sum();
    assert_eq!(node.value(&other).await.unwrap(), commits.to_string());
    commits
}

#[tokio::test(start_paused = true)]
async fn rejected_transactions_do_not_starve_the_others() {
    fn append(key: &str, bytes: usize) -> KeyStep {
        change(key, Patch::Append(vec![b'x'; bytes].into()))
    }
    let kinds: [fn([&str; 3]) -> TxnRequest; 3] = [
        |keys| all(keys.map(|key| add(key, 1))),
        // Over the quota, which no single vote shows.
        |[text, _, hot]| all([append(text, 3_000), add(hot, 1)]),
        // The trials of the later members fail on top of this one.
        |[text, _, hot]| all([add(text, 1), append(hot, 1)]),
    ];
    let (undisturbed, mut commits) = (commits_beside(None).await, Vec::new());
    for kind in kinds {
        commits.push(commits_beside(Some(kind)).await);
    }
    assert!(commits.iter().all(|it| 4 * it >= undisturbed), "{commits:?} of {undisturbed}");
}

#[tokio::test(start_paused = true)]
async fn batch_is_not_proposed_while_its_keys_are_locked() {
    let (world, leader, node) = cluster();
    let [(lost, group), (low, _), (hot, _)] = keys_in_order(&node);
    let locked = format!("{{{hot}}}locked");
    world.silence(Some(group));
    let send = |number| {
        let also = (number > 0).then(|| add(&locked, 1));
        node.txn(all([add(&low, 1), add(&hot, 1)].into_iter().chain(also)))
    };
    // It would propose to forget the first transaction.
    node.resolver.abort();
    let proposals_of_batch = async {
        while node.service.coordinator.metrics.transactions.committed.get() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        let before = world.proposals();
        while leader.service.coordinator.metrics.transactions.conflicts.get() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        world.proposals() - before
    };
    tokio::select! {
        biased;
        result = leader.txn(all([add(&lost, 1), add(&locked, 1)])) => panic!("{result:?}"),
        results = join_all((0..4).map(send)) => panic!("{results:?}"),
        proposals = proposals_of_batch => assert_eq!(proposals, 0),
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_waits_for_a_lock_holds_up_no_forwarded_batch() {
    let world = World::new();
    let (leader, node) = (Node::start(&world, 1), Node::start(&world, 2));
    let [(primary, group), _, (locked, _)] = keys_in_order(&node);
    let free = format!("{{{locked}}}free");
    world.silence(Some(group));
    // The first writes meet the lock, and the second ones their queue.
    let writes = async |after| {
        sleep(Duration::from_millis(after)).await;
        let keys = [&locked, &free].into_iter().cycle().take(12);
        for result in join_all(keys.map(|key| node.txn(all([add(key, 1)])))).await {
            result.unwrap();
        }
    };
    let release = async {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(leader.value(&free).await.unwrap(), "12");
        assert_eq!(node.service.coordinator.forward_queue.under_way(), 12);
        assert_eq!(world.forwards().iter().filter(|to| **to == 1).count(), 4 + (1 + 4) + (1 + 6));
        world.silence(None);
    };
    let holder = async { leader.txn(all([add(&locked, 100), add(&primary, 1)])).await.unwrap() };
    tokio::join!(Box::pin(holder), writes(10), writes(20), release);
    assert_eq!(node.value(&locked).await.unwrap(), "112");
}
