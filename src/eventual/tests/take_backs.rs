//! Requests that several nodes have executed take effect once, in every type.

use super::*;
use crate::export::ImportRules;
use crate::limits::{EVENTUAL_IDEMPOTENCY_MAX, TAKE_BACK_STEP_REQUESTS};
use tetrarch_model::eventual::{OpKind, Ttl};

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns replicas whose clocks make each one's writes later than those of the one before.
fn cluster(data_type: DataType, nodes: u64) -> Vec<Replica> {
    let open = |node| {
        let host = TestNode::new(node, data_type, nodes);
        host.clock.advance(Duration::from_millis(100 * node));
        host.open()
    };
    (1..=nodes).map(open).collect()
}

fn put(value: &str) -> KeyChange {
    KeyChange::Put { value: text(value), content_type: None }
}

async fn execute_everywhere(replicas: &[Replica], number: u64, change: &KeyChange) {
    for replica in replicas {
        assert!(!replica.write_as(number, "k", change.clone()).await.replayed);
    }
}

async fn assert_heals_to(replicas: &[Replica], expected: Option<&str>) {
    heal(replicas).await;
    assert_equal(replicas);
    for replica in replicas {
        assert_eq!(replica.value("k").as_deref(), expected, "node {}", replica.host.node);
        replica.audit().await;
    }
}

#[tokio::test(start_paused = true)]
async fn three_executions_of_an_addition_count_once() {
    let replicas = cluster(DataType::Counter, 3);
    execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
    replicas[0].send_to(&replicas[1]).await;
    assert_eq!(replicas[1].value("k").unwrap(), "5", "the later node never shows both");
    assert_heals_to(&replicas, Some("5")).await;
}

#[tokio::test(start_paused = true)]
async fn reset_that_has_seen_either_execution_removes_the_addition() {
    for resetting in 0..2 {
        let replicas = cluster(DataType::Counter, 2);
        execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
        replicas[resetting].write("k", KeyChange::Delete).await.unwrap();
        replicas[0].write("k", KeyChange::Add(1)).await.unwrap();
        assert_heals_to(&replicas, Some("1")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reset_beside_a_take_back_leaves_nothing_negative() {
    let replicas = cluster(DataType::Counter, 2);
    execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
    replicas[1].send_to(&replicas[0]).await;
    replicas[0].send_to(&replicas[1]).await;
    replicas[0].write("k", KeyChange::Delete).await.unwrap();
    assert_heals_to(&replicas, Some("0")).await;
}

#[tokio::test(start_paused = true)]
async fn first_member_takes_back_the_duplicate_of_a_removed_node() {
    let mut replicas = cluster(DataType::Counter, 3);
    execute_everywhere(&replicas[1..], 1, &KeyChange::Add(5)).await;
    let lost = replicas.pop().unwrap();
    lost.send_to(&replicas[1]).await;
    assert_heals_to(&replicas, Some("10")).await;
    replicas.iter().for_each(|replica| replica.remove_nodes_above(2));
    assert_heals_to(&replicas, Some("5")).await;

    // The node's own take-back is imported from its disk after all.
    let mut first_execution = replicas[1].ops_for(&lost).unwrap();
    first_execution.truncate(1);
    lost.shard.receive(first_execution).await.unwrap();
    assert_eq!(lost.value("k").unwrap(), "5");
    lost.send_to(&replicas[1]).await;
    assert_heals_to(&replicas, Some("5")).await;
}

#[tokio::test(start_paused = true)]
async fn many_duplicates_are_taken_back_after_a_state_sync_and_a_crash() {
    let mut replicas = cluster(DataType::Counter, 2);
    let requests = 2 * TAKE_BACK_STEP_REQUESTS as u64 + 1;
    for number in 0..requests {
        execute_everywhere(&replicas, number, &KeyChange::Add(1)).await;
    }
    let later = replicas.pop().unwrap();
    later.shard.set_replica_state(crate::ReplicaState::Leaving);
    assert!(replicas[0].sync_to(&later, usize::MAX, None).await);
    assert_eq!(later.value("k").unwrap(), (2 * requests).to_string());
    replicas.push(later.crash(1).await.open());
    assert_heals_to(&replicas, Some(&requests.to_string())).await;
}

#[tokio::test(start_paused = true)]
async fn retry_is_replayed_after_a_state_sync_but_not_during_one() {
    let replicas = cluster(DataType::Counter, 3);
    replicas[0].write_as(1, "k", KeyChange::Add(5)).await;
    assert!(replicas[0].sync_to(&replicas[1], usize::MAX, None).await);
    assert!(replicas[1].write_as(1, "k", KeyChange::Add(5)).await.replayed);
    replicas[0].send_requests_to(&replicas[2]).await;
    assert!(!replicas[2].write_as(1, "k", KeyChange::Add(5)).await.replayed);
    assert!(replicas[2].write_as(1, "k", KeyChange::Add(5)).await.replayed);
    assert_heals_to(&replicas, Some("5")).await;
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_addition_is_remembered_in_a_crowded_shard() {
    let replicas = cluster(DataType::Counter, 2);
    execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
    replicas[1].shard.inner.live.write().local_head.idempotency_records += EVENTUAL_IDEMPOTENCY_MAX;
    for number in 2..5 {
        replicas[1].host.clock.advance(HOUR);
        replicas[1].write_as(number, "other", KeyChange::Add(1)).await;
    }
    assert_heals_to(&replicas, Some("5")).await;
}

#[tokio::test(start_paused = true)]
async fn earlier_execution_is_taken_back_if_the_later_is_of_an_old_release() {
    let replicas = cluster(DataType::Counter, 2);
    execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
    let mut ops = replicas[1].ops_for(&replicas[0]).unwrap();
    let OpKind::Write { changes, .. } = &mut ops[0].kind else { panic!("it is the addition") };
    changes[0].put.as_mut().unwrap().write_count = 0;
    replicas[0].shard.receive(ops).await.unwrap();
    assert_eq!(replicas[0].value("k").unwrap(), "5");
}

#[tokio::test(start_paused = true)]
async fn records_of_duplicates_expire() {
    let replicas = cluster(DataType::Counter, 2);
    execute_everywhere(&replicas, 1, &KeyChange::Add(5)).await;
    assert_heals_to(&replicas, Some("5")).await;
    for replica in &replicas {
        replica.host.clock.advance(2 * HOUR);
        replica.write_as(10 + replica.host.node, "other", KeyChange::Add(1)).await;
        assert_eq!(replica.shard.idempotency_count(), 1);
        let rows = replica.shard.inner.shard_rows.scan(&crate::shard::rows::all_duplicated(), 1);
        assert_eq!(rows.unwrap(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn retried_put_leaves_one_version_and_no_lost_write() {
    for data_type in [DataType::Lww, DataType::Mv] {
        let replicas = cluster(data_type, 3);
        execute_everywhere(&replicas, 1, &put("x")).await;
        assert_heals_to(&replicas, Some("x")).await;
        let stats = replicas[0].shard.stats();
        assert_eq!((stats.siblings, stats.lost), (0, 0), "{data_type:?}");
    }
}

/// Writes of each type: one that is retried, one that has seen it, and the value after both.
fn writes_and_successors() -> Vec<(DataType, KeyChange, KeyChange, Option<&'static str>)> {
    let edit = |add: &[&str], remove: &[&str]| KeyChange::SetEdit {
        add: add.iter().map(|name| text(name)).collect(),
        remove: remove.iter().map(|name| text(name)).collect(),
    };
    let merge = |patch| KeyChange::Merge(text(patch));
    let fields: Vec<String> = (0..200).map(|number| format!(r#""field{number}":1"#)).collect();
    let large = put(&format!("{{{}}}", fields.join(",")));
    vec![
        (DataType::Lww, put("x"), put("y"), Some("y")),
        (DataType::Lww, put("x"), KeyChange::Delete, None),
        (DataType::Mv, put("x"), KeyChange::Delete, None),
        (DataType::Set, edit(&["a", "b"], &[]), edit(&[], &["a"]), Some(r#"["b"]"#)),
        (DataType::Map, merge(r#"{"a":1,"b":1}"#), merge(r#"{"a":2}"#), Some(r#"{"a":2,"b":1}"#)),
        (DataType::Map, merge(r#"{"a":1}"#), KeyChange::Delete, None),
        (DataType::Map, large, put(r#"{"a":2}"#), Some(r#"{"a":2}"#)),
    ]
}

#[tokio::test(start_paused = true)]
async fn retry_does_not_undo_a_write_that_has_seen_either_execution() {
    for (data_type, retried, successor, expected) in writes_and_successors() {
        for (successor_node, is_state_sync) in [(0, false), (1, false), (0, true), (1, true)] {
            println!("{data_type:?}, {successor:?} at {successor_node}, by rows: {is_state_sync}");
            let replicas = cluster(data_type, 2);
            execute_everywhere(&replicas, 1, &retried).await;
            replicas[successor_node].write("k", successor.clone()).await.unwrap();
            if is_state_sync {
                assert!(replicas[0].sync_to(&replicas[1], usize::MAX, None).await);
            }
            assert_heals_to(&replicas, expected).await;
            assert_eq!(replicas[0].shard.stats().lost, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn context_of_a_duplicate_replaces_the_execution_that_stays() {
    let replicas = cluster(DataType::Mv, 2);
    replicas[0].write_as(1, "k", put("x")).await;
    let duplicate = replicas[1].write_as(1, "k", put("x")).await.dot;
    assert_heals_to(&replicas, Some("x")).await;
    let request =
        WriteRequest { context: Some(vec![duplicate]), ..replicas[0].request("k", put("y")) };
    replicas[0].shard.write(request).await.unwrap();
    assert_heals_to(&replicas, Some("y")).await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_stays_if_it_has_replaced_the_successor_of_the_first() {
    let replicas = cluster(DataType::Lww, 3);
    replicas[0].write_as(1, "k", put("x")).await;
    replicas[0].put("k", "y").await;
    replicas[0].shard.set_settings(ShardSettings { syncs_requests: false, ..settings(3) });
    assert!(replicas[0].sync_to(&replicas[1], usize::MAX, None).await);
    assert!(!replicas[1].write_as(1, "k", put("x")).await.replayed);
    // The first node has both records, and corrects the writes of the second.
    replicas[0].remove_nodes_above(1);
    replicas[1].send_to(&replicas[0]).await;
    replicas[0].tick().await;
    assert_eq!(replicas[0].value("k").unwrap(), "x", "the key must not vanish");
}

#[tokio::test(start_paused = true)]
async fn take_back_waits_for_the_execution_that_stays() {
    let add = KeyChange::Add(5);
    for (data_type, change) in [(DataType::Lww, put("5")), (DataType::Counter, add)] {
        let replicas = cluster(data_type, 3);
        execute_everywhere(&replicas[..2], 1, &change).await;
        replicas[0].send_to(&replicas[1]).await;
        replicas[1].send_own_to(&replicas[2]).await;
        assert_eq!(replicas[2].value("k").as_deref(), Some("5"), "{data_type:?}");
        assert_heals_to(&replicas, Some("5")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_has_seen_only_the_duplicate_holds_beside_a_take_back() {
    for (data_type, retried, successor, expected) in writes_and_successors() {
        // The node of either execution may learn of the write from rows, which do not say what it has seen.
        for synced in 0..2 {
            println!("{data_type:?}, {successor:?}, by rows to {synced}");
            let replicas = cluster(data_type, 3);
            execute_everywhere(&replicas[..2], 1, &retried).await;
            replicas[1].send_to(&replicas[2]).await;
            replicas[2].write("k", successor.clone()).await.unwrap();
            replicas[0].send_to(&replicas[1]).await;
            replicas[1].send_to(&replicas[0]).await;
            replicas[2].send_to(&replicas[1 - synced]).await;
            assert!(replicas[2].sync_to(&replicas[synced], usize::MAX, None).await);
            assert_heals_to(&replicas, expected).await;
            assert_eq!(replicas[0].shard.stats().lost, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn successor_of_a_duplicate_arrives_before_the_first_execution_goes() {
    let replicas = cluster(DataType::Mv, 3);
    replicas[0].write_as(1, "k", put("x")).await;
    let duplicate = replicas[1].write_as(1, "k", put("x")).await.dot;
    replicas[1].send_to(&replicas[2]).await;
    let request =
        WriteRequest { context: Some(vec![duplicate]), ..replicas[2].request("k", put("y")) };
    replicas[2].shard.write(request).await.unwrap();
    replicas[0].send_to(&replicas[1]).await;
    replicas[2].send_to(&replicas[1]).await;
    replicas[1].send_own_to(&replicas[0]).await;
    assert_eq!(replicas[0].value("k").as_deref(), Some("x"));
    assert_heals_to(&replicas, Some("y")).await;
}

#[tokio::test(start_paused = true)]
async fn two_retried_puts_do_not_take_each_other_back() {
    let replicas = cluster(DataType::Lww, 3);
    replicas[0].write_as(1, "k", put("x")).await;
    replicas[0].write_as(2, "k", put("y")).await;
    replicas[1].write_as(2, "k", put("y")).await;
    replicas[1].send_to(&replicas[2]).await;
    replicas[2].write_as(1, "k", put("x")).await;
    replicas[2].send_to(&replicas[1]).await;
    replicas[0].send_to(&replicas[1]).await;
    replicas[0].send_to(&replicas[2]).await;
    assert_heals_to(&replicas, Some("x")).await;
    assert_eq!(replicas[0].shard.stats().lost, 1, "the duplicate has overwritten y");
}

#[tokio::test(start_paused = true)]
async fn duplicates_that_have_replaced_the_others_first_leave_a_value() {
    let replicas = cluster(DataType::Lww, 3);
    let requests = [(1, put("x")), (2, put("y"))];
    for round in 0..2 {
        for (at, replica) in replicas[..2].iter().enumerate() {
            let (number, change) = requests[(at + round) % 2].clone();
            replica.host.clock.advance(Duration::from_secs(1));
            replica.write_as(number, "k", change).await;
        }
    }
    for (from, to) in [(0, 1), (1, 0)] {
        let mut first_execution = replicas[from].ops_for(&replicas[to]).unwrap();
        first_execution.truncate(1);
        replicas[to].shard.receive(first_execution).await.unwrap();
    }
    assert_heals_to(&replicas, Some("x")).await;
}

#[tokio::test(start_paused = true)]
async fn retry_at_a_slow_clock_does_not_shorten_a_ttl() {
    for data_type in [DataType::Lww, DataType::Mv] {
        for is_removed_first in [false, true] {
            let replicas = cluster(data_type, 3);
            let ttl = Ttl::of_ms(3_600_000);
            let change = KeyChange::PutWithTtl { value: text("x"), content_type: None, ttl };
            replicas[1].host.clock.jump_hours(-2);
            execute_everywhere(&replicas[..2], 1, &change).await;
            replicas[1].host.clock.jump_hours(2);
            if is_removed_first {
                // As its expiry does.
                replicas[1].write("k", KeyChange::Delete).await.unwrap();
            }
            assert_heals_to(&replicas, Some("x")).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn smallest_amount_is_taken_back_exactly() {
    let replicas = cluster(DataType::Counter, 3);
    execute_everywhere(&replicas, 1, &KeyChange::Add(i64::MIN)).await;
    replicas[0].send_to(&replicas[1]).await;
    assert_eq!(replicas[1].value("k").unwrap(), i64::MIN.to_string());
    assert_heals_to(&replicas, Some(&i64::MIN.to_string())).await;
}

#[tokio::test(start_paused = true)]
async fn import_of_a_take_back_needs_no_permission_to_delete() {
    let rules = ImportRules { may_delete: false, quota: None };
    for (data_type, change) in [(DataType::Mv, put("x")), (DataType::Counter, KeyChange::Add(5))] {
        let replicas = cluster(data_type, 3);
        let importer = &replicas[2];
        let unrelated = importer.write("k", change.clone()).await.unwrap().dot;
        execute_everywhere(&replicas[..2], 1, &change).await;
        replicas[0].send_to(&replicas[1]).await;
        let mut ops = replicas[1].ops_for(importer).unwrap();
        rules.check_ops(&importer.shard, &ops).unwrap();

        let mut take_back = ops.split_off(2);
        importer.shard.receive(ops).await.unwrap();
        rules.check_ops(&importer.shard, &take_back).unwrap();

        let OpKind::Write { changes, .. } = &mut take_back[0].kind else { panic!("no write") };
        changes[1].put = None;
        changes[1].removes[0].dot = unrelated;
        rules.check_ops(&importer.shard, &take_back).unwrap_err();
    }
}
