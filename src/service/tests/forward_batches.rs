//! Tests of writes that are forwarded together.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::*;
use crate::routing::limits::{FORWARD_BATCH_FROM, FORWARD_BATCH_WRITES_MAX};
use tetrarch_model::ReturnRow;

/// Returns a follower, and a world in which node 1 leads.
fn follower() -> (Arc<World>, Service) {
    let world = World::new();
    let [_, second, _] = [1, 2, 3].map(|node| world.service(node, true));
    (world, second)
}

/// Runs writes at one time, at a node with so many others under way that it batches them.
async fn when_busy<F: Future>(
    service: &Service,
    writes: impl IntoIterator<Item = F>,
) -> Vec<F::Output> {
    let _others = [(); FORWARD_BATCH_FROM].map(|()| service.coordinator.forward_queue.begin());
    join_all(writes).await
}

#[tokio::test(start_paused = true)]
async fn writes_share_calls_within_the_limits_of_a_batch() {
    for (writes, bytes, return_row, calls) in [
        (FORWARD_BATCH_WRITES_MAX, 1, ReturnRow::After, 1),
        (FORWARD_BATCH_WRITES_MAX + 2, 1, ReturnRow::After, 2),
        (6, 3_000, ReturnRow::After, 3),
        (6, 1, ReturnRow::Before, 6),
    ] {
        let (world, service) = follower();
        let write = async |fill: u8| {
            let value = Bytes::from(vec![fill; bytes]);
            let op =
                WriteOp::Put { value: value.clone(), content_type: None, expiry: KeyExpiry::None };
            let (request, context) =
                (KeyRequest { return_row, ..op.into() }, within(&service, 1_000));
            let reply = service.write("default", "k".into(), request, context).await.unwrap().reply;
            assert!(return_row == ReturnRow::Before || reply.row().unwrap().value == value);
        };
        when_busy(&service, (0..).take(writes).map(write)).await;
        assert_eq!((world.forwards().len(), world.proposals()), (calls, writes as u64));
    }
}

#[tokio::test(start_paused = true)]
async fn writes_go_alone_at_a_stopped_node() {
    let (world, service) = follower();
    service.env().tasks.stop();
    let results = when_busy(&service, (0..3).map(|_| put(&service, 1_000))).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(world.forwards(), [1; 3]);
}

async fn outcome(service: &Service, ms: u64) -> Outcome {
    put(service, ms).await.map_or_else(|error| error.outcome(), |_| Outcome::Applied)
}

#[tokio::test(start_paused = true)]
async fn each_write_of_a_batch_has_its_own_outcome() {
    let (world, service) = follower();
    world.refuse_next(ProposeError::TooLarge { bytes: 9, max: 8 });
    world.lose_next(1);
    let outcomes = when_busy(&service, (0..3).map(|_| outcome(&service, 1_000))).await;
    assert_eq!(outcomes, [Outcome::NotApplied, Outcome::Unknown, Outcome::Applied]);
    assert_eq!((world.forwards().len(), world.proposals()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn batch_is_unknown_only_if_it_was_sent() {
    for (link, expected, proposals) in
        [(LinkState::Closed, Outcome::NotApplied, 0), (LinkState::NoResponse, Outcome::Unknown, 3)]
    {
        let (world, service) = follower();
        world.set_link(1, link);
        let outcomes = when_busy(&service, (0..3).map(|_| outcome(&service, 1_000))).await;
        assert_eq!((outcomes, world.proposals()), (vec![expected; 3], proposals));
    }
}

#[tokio::test(start_paused = true)]
async fn batched_write_ends_at_its_deadline_or_at_the_failover() {
    let ((world, service), began) = (follower(), Instant::now());
    world.set_link(1, LinkState::Hangs);
    let write = async |ms| (outcome(&service, ms).await, began.elapsed().as_millis());
    let failover = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        world.suspect(1, Some(tetrarch_peer::Suspicion::Silent));
        world.leader.send_replace(Some(NodeId(3)));
    };
    let (ends, ()) =
        tokio::join!(when_busy(&service, [9_000, 300, 302, 9_000].map(write)), failover);
    assert_eq!(ends, [700, 300, 300, 700].map(|ms| (Outcome::Unknown, ms)));
    assert_eq!(world.forwards(), [1, 1]);
}
