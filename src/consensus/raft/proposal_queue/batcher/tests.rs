//! Tests when a batch may be submitted, in virtual time, and that its proposals are answered.

use bytes::Bytes;
use futures_util::poll;
use tokio::sync::oneshot;
use tokio::time::{Instant as TokioInstant, advance};

use super::*;

const FULL: usize = PROPOSAL_QUEUE_BATCH_ENTRIES_MAX;
const MOMENT: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn idle_group_grants_one_batch_slot_at_once() {
    let (slots, began) = (BatchSlots::new(), TokioInstant::now());
    let one = slots.acquire_near(false).await.unwrap();
    assert_eq!((one.num_permits(), began.elapsed()), (1, Duration::ZERO));
    assert_eq!(slots.near.available_permits(), PROPOSAL_QUEUE_BATCHES_MAX - 1);
    drop(one);
    assert_eq!(slots.near.available_permits(), PROPOSAL_QUEUE_BATCHES_MAX);
}

#[tokio::test(start_paused = true)]
async fn batch_waits_for_batch_in_flight() {
    let slots = BatchSlots::new();
    let first = slots.acquire_near(false).await.unwrap();
    let (began, mut second) = (TokioInstant::now(), Box::pin(slots.acquire_near(false)));
    assert!(poll!(&mut second).is_pending());
    advance(PROPOSAL_QUEUE_LINGER_MAX - MOMENT).await;
    assert!(poll!(&mut second).is_pending());
    drop(first);
    let second = second.await.unwrap();
    assert_eq!(
        began.elapsed(),
        PROPOSAL_QUEUE_LINGER_MAX - MOMENT,
        "it does not wait for the whole bound"
    );
    assert_eq!(second.num_permits(), 1);
    assert_eq!(slots.near.available_permits(), PROPOSAL_QUEUE_BATCHES_MAX - 1);
}

#[tokio::test(start_paused = true)]
async fn batch_follows_a_slow_one_after_the_bound() {
    let slots = BatchSlots::new();
    let slow = slots.acquire_near(false).await.unwrap();
    let began = TokioInstant::now();
    let second = slots.acquire_near(false).await.unwrap();
    let waited = began.elapsed();
    assert!(
        (PROPOSAL_QUEUE_LINGER_MAX..PROPOSAL_QUEUE_LINGER_MAX + MOMENT * 2).contains(&waited),
        "{waited:?}"
    );
    assert_eq!(
        slots.near.available_permits(),
        PROPOSAL_QUEUE_BATCHES_MAX - 2,
        "the wait keeps no permit"
    );
    drop((slow, second));
}

#[tokio::test(start_paused = true)]
async fn full_batch_does_not_wait() {
    let slots = BatchSlots::new();
    let _first = slots.acquire_near(false).await.unwrap();
    let began = TokioInstant::now();
    let second = slots.acquire_near(true).await.unwrap();
    assert_eq!((second.num_permits(), began.elapsed()), (1, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn batches_in_flight_never_exceed_limit() {
    let slots = BatchSlots::new();
    let mut in_flight = Vec::new();
    for _ in 0..PROPOSAL_QUEUE_BATCHES_MAX {
        in_flight.push(slots.acquire_near(true).await.unwrap());
    }
    let (mut small, mut full) =
        (Box::pin(slots.acquire_near(false)), Box::pin(slots.acquire_near(true)));
    assert!(poll!(&mut small).is_pending() && poll!(&mut full).is_pending());
    advance(PROPOSAL_QUEUE_LINGER_MAX * 100).await;
    assert!(poll!(&mut small).is_pending() && poll!(&mut full).is_pending());
    in_flight.truncate(PROPOSAL_QUEUE_BATCHES_MAX - 1);
    let granted = full.await.unwrap();
    assert!(poll!(&mut small).is_pending(), "one finished batch frees one permit");
    drop((granted, in_flight));
    assert!(small.await.is_some());
    assert_eq!(slots.near.available_permits(), PROPOSAL_QUEUE_BATCHES_MAX);
}

#[tokio::test(start_paused = true)]
async fn stopped_group_grants_no_batch_slot() {
    let slots = BatchSlots::new();
    let _first = slots.acquire_near(false).await.unwrap();
    let mut waiting = Box::pin(slots.acquire_near(false));
    assert!(poll!(&mut waiting).is_pending());
    slots.near.close();
    assert!(waiting.await.is_none());
    assert!(slots.acquire_near(true).await.is_none());
    assert!(slots.acquire_near(false).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn all_proposals_of_a_group_that_stops_are_answered() {
    // As openraft's stream, this one panics when it is polled after its end.
    let ended = futures_util::stream::unfold((), |()| std::future::ready(None)).boxed();
    let (answers, answered): (Vec<_>, Vec<_>) = (0..3)
        .map(|_| {
            let (send, answered) = oneshot::channel();
            (ProposalReply { send, _permit: None }, answered)
        })
        .unzip();
    assert!(!send_replies(ended, answers).await);
    for answer in answered {
        assert!(matches!(answer.await, Ok(Err(ProposeError::Unknown { .. }))));
    }
}

#[test]
fn batch_is_full_by_its_entries_or_its_bytes() {
    let is_full = |count: usize, bytes: usize| {
        let proposal = |_| {
            let send = oneshot::channel().0;
            let reply_to = ProposalReply { send, _permit: None };
            QueuedProposal {
                command: Bytes::from(vec![0; bytes]).into(),
                deadline: Instant::default(),
                stage: Arc::default(),
                reply_to,
            }
        };
        is_full(&(0..count).map(proposal).collect::<Vec<_>>())
    };
    assert!(is_full(FULL, 1) && !is_full(FULL - 1, 1));
    assert!(
        is_full(2, PROPOSAL_QUEUE_FULL_BYTES / 2) && !is_full(1, PROPOSAL_QUEUE_FULL_BYTES - 1)
    );
}
