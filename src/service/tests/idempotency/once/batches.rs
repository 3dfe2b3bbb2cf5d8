//! Tests that the lines of a batch with an idempotency key share log entries, and take effect once.

use std::ops::Range;

use super::*;
use crate::response::BatchResult;

/// Returns puts in the group of `k`.
fn puts(lines: Range<u64>, value_bytes: usize) -> Vec<BatchOp> {
    let value = vec![b'x'; value_bytes].into();
    let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
    lines
        .map(|n| BatchOp::new(n, step(&format!("{n}{{k}}"), Step::Write(op.clone().into()))))
        .collect()
}

async fn run(service: &Service, ops: Vec<BatchOp>) -> Vec<BatchResult> {
    service.batch("default").run(ops, keyed(service, "load")).await
}

fn replays(results: Vec<BatchResult>) -> Vec<bool> {
    results.into_iter().map(|result| result.unwrap().replayed).collect()
}

/// Runs a batch at node 2, and loses the responses to so many entries, which must be proposed together.
async fn run_with_lost_responses(
    world: &Arc<World>,
    (ops, entries): (Vec<BatchOp>, u64),
    meanwhile: impl AsyncFnOnce(&Service),
) -> Vec<BatchResult> {
    let (leader, service) = (world.service(1, true), world.service(2, true));
    world.set_link(1, LinkState::NoResponse);
    let mut results = Box::pin(run(&service, ops));
    assert!(tokio::time::timeout(Duration::from_millis(20), &mut results).await.is_err());
    assert_eq!(world.proposals(), entries);
    meanwhile(&leader).await;
    world.set_link(1, LinkState::Open);
    results.await
}

#[tokio::test(start_paused = true)]
async fn lines_share_entries_which_are_proposed_together() {
    for load in [(puts(0..300, 1), 3), (puts(0..4, 100_000), 2)] {
        let results = run_with_lost_responses(&World::new(), load, async |_| {}).await;
        assert!(!replays(results).contains(&false));
    }
}

#[tokio::test(start_paused = true)]
async fn lines_are_not_repeated_after_their_records_have_expired() {
    let results = run_with_lost_responses(&World::new(), (puts(0..3, 1), 1), expire).await;
    assert!(results.into_iter().all(|result| result.unwrap_err().outcome() == Outcome::Unknown));
}

#[tokio::test(start_paused = true)]
async fn lost_attempt_is_remembered_when_lines_are_regrouped() {
    for (has_expired, expected) in [(false, Ok(true)), (true, Err(Outcome::Unknown))] {
        let world = World::new();
        let meanwhile = async |leader: &Service| {
            if has_expired {
                expire(leader).await;
            }
            let own = get(leader, ReadMode::Linearizable, 1_000).await.unwrap().group;
            world.edit_catalog(|catalog| {
                let other = catalog.groups.remove(&GroupId(own.0 % 2 + 1)).unwrap();
                catalog.groups.insert(GroupId(99), other);
                catalog.epoch += 1;
            });
        };
        for result in run_with_lost_responses(&world, (puts(0..3, 1), 1), meanwhile).await {
            assert_eq!(result.map(|it| it.replayed).map_err(|it| it.outcome()), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_knows_only_an_old_index_still_writes_lines() {
    let world = World::new();
    let (leader, service) = (world.service(1, true), world.service(2, false));
    write(&leader, keyed(&leader, "a")).await.unwrap();
    expire(&leader).await;
    run(&leader, puts(0..1, 1)).await;
    assert_eq!(replays(run(&service, puts(0..3, 1)).await), [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn lines_belong_to_their_user() {
    let service = World::new().service(1, true);
    for (user, is_retry) in [("ann", false), ("bob", false), ("ann", true)] {
        let context = by(user, keyed(&service, "load"));
        assert_eq!(
            replays(service.batch("default").run(puts(0..2, 1), context).await),
            [is_retry; 2]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn ordered_namespace_gets_lines_of_all_kinds_in_their_order() {
    let world = World::new();
    let service = world.service(1, true);
    world.edit_catalog(|it| it.namespaces.get_mut("default").unwrap().layout = Layout::Ordered);
    let mut ops = puts(0..300, 1);
    ops[5].step.step = Step::Write(append());
    ops[200].step = step("0{k}", Step::Write(WriteOp::Delete.into()));
    assert!(run(&service, ops).await.into_iter().map(|result| result.unwrap().index).is_sorted());
}

#[tokio::test(start_paused = true)]
async fn portions_share_one_wait_for_a_full_disk() {
    let world = World::new();
    let service = world.service(1, true);
    let batch = service.batch("default");
    world.refuse_next(ProposeError::DiskFull);
    batch.run(puts(0..1, 1), within(&service, 1_000)).await.remove(0).unwrap();
    (0..1_000).for_each(|_| world.refuse_next(ProposeError::DiskFull));
    let half = within(&service, 550).deadline;
    for line in 1..9 {
        let mut results = batch.run(puts(line..line + 1, 1), within(&service, 1_000)).await;
        let error = results.remove(0).unwrap_err();
        assert!(matches!(error.kind, ErrorKind::DiskFull { .. }), "{error}");
    }
    assert!(service.env().clock.now() < half, "the paused clock counts only the waits");
}

#[tokio::test(start_paused = true)]
async fn retry_after_any_transient_failure_keeps_the_order_of_a_key() {
    for link in [LinkState::Closed, LinkState::NoResponse] {
        let world = World::new();
        let (_leader, service) = (world.service(1, true), world.service(2, true));
        let delete =
            |line, key| vec![BatchOp::new(line, step(key, Step::Write(WriteOp::Delete.into())))];
        let batch = service.batch("default");
        world.set_link(1, link);
        batch.run(puts(0..1, 1), keyed(&service, "load")).await.remove(0).unwrap_err();
        world.set_link(1, LinkState::Open);
        tokio::time::sleep(limits::BATCH_UNCERTAIN_KEY_MAX * 2).await;

        let held = batch.run(delete(1, "0{k}"), keyed(&service, "load")).await.remove(0);
        assert_eq!(held.unwrap_err().outcome(), Outcome::NotApplied);
        batch.run(delete(2, "1{k}"), keyed(&service, "load")).await.remove(0).unwrap();
        let retried = run(&service, [puts(0..1, 1), delete(1, "0{k}")].concat()).await;
        assert!(!replays(retried)[1]);
    }
}
