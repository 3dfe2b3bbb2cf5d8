//! Tests of large responses: their encodings, fragments, and clients that do not read.

use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::{join, join_all};

use super::*;
use crate::store::testing::TestEtcd;
use crate::store::{Delivery, EtcdWatches, WatchSpec};
use tetrarch_etcd_client::messages::ResponseHeader;
use tetrarch_placement::Layout;
use tetrarch_service::limits::MEMORY_BUDGET_BYTES_MIN;

const KEYS: u8 = 6;
const VALUE_BYTES: usize = 300_000;
const PAUSE: Duration = Duration::from_secs(100);

fn value(number: u8) -> Vec<u8> {
    (number..251).cycle().take(VALUE_BYTES).collect()
}

/// Returns a namespace whose last revision has deleted more than a page of values, and that revision.
async fn deletion() -> (TestEtcd, u64) {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    for number in 0..KEYS {
        etcd.put(&format!("k{number}"), value(number)).await;
    }
    let revision = etcd.delete("k").await;
    (etcd, revision)
}

/// Sends that revision to a client that first pauses. Returns the chunks, and how the sending has ended.
async fn receive(
    (etcd, start): &(TestEtcd, u64),
    protocol: Protocol,
    bytes_max: usize,
    pause: impl Future<Output = ()>,
) -> (Vec<Bytes>, Result<(), Failure>) {
    let (mut outbox, mut batches) = Outbox::new(protocol, etcd.service.watch_memory().clone());
    let send = async move {
        let mut watches = EtcdWatches::new(etcd.namespace.clone());
        let spec = WatchSpec { start: *start, has_previous: true, ..WatchSpec::default() };
        watches.create(7, spec, &etcd.context()).await?;
        let found = watches.deliver(7, u64::MAX, &etcd.context()).await?;
        let Some(Delivery::Large(large)) = found else { panic!("{found:?}") };
        let head = WatchResponse {
            header: Some(ResponseHeader::default()),
            watch_id: 7,
            ..Default::default()
        };
        outbox.push(&WatchResponse { created: true, ..head.clone() });
        outbox.send_large(head, SizedDelivery::of(large, bytes_max, etcd.context()).await?).await
    };
    let read = async {
        pause.await;
        let mut chunks = Vec::new();
        while let Some(batch) = batches.recv().await {
            chunks.extend(batch.iter().map(|chunk| Bytes::copy_from_slice(chunk)));
        }
        chunks
    };
    Box::pin(join(read, send)).await
}

/// Returns the complete messages after the response to the creation.
fn decode(protocol: Protocol, chunks: &[Bytes]) -> Vec<WatchResponse> {
    let (mut bytes, mut found) = (BytesMut::from(&*chunks.concat()), Vec::<WatchResponse>::new());
    if protocol == Protocol::Gateway {
        for line in std::str::from_utf8(&bytes).unwrap().lines() {
            let mut wrapped: serde_json::Value = serde_json::from_str(line).unwrap();
            found.push(serde_json::from_value(wrapped["result"].take()).unwrap());
        }
    } else {
        while let Some(length) =
            frames::length(&bytes, usize::MAX).unwrap().filter(|it| *it <= bytes.len())
        {
            found.push(WatchResponse::decode(&bytes[frames::PREFIX_BYTES..length]).unwrap());
            bytes.advance(length);
        }
    }
    assert!(found.remove(0).created);
    found
}

/// Checks the values of all events. Returns the number of events of each message, and whether it is a fragment.
fn shape(messages: &[WatchResponse]) -> Vec<(usize, bool)> {
    let events = messages.iter().flat_map(|message| &message.events);
    assert!(events.map(|it| it.prev_kv.clone().unwrap().value).eq((0..KEYS).map(value)));
    assert!(messages.iter().all(|message| message.watch_id == 7));
    messages.iter().map(|message| (message.events.len(), message.fragment)).collect()
}

#[tokio::test(start_paused = true)]
async fn revision_is_one_message_unless_the_watch_asks_for_fragments() {
    let deleted = deletion().await;
    for protocol in [Protocol::Grpc, Protocol::Gateway] {
        for (bytes_max, expected) in [
            (usize::MAX, vec![(6, false)]),
            (1_000_000, vec![(3, true), (3, false)]),
            (1, (0..KEYS).rev().map(|left| (1, left > 0)).collect()),
        ] {
            let (chunks, end) = receive(&deleted, protocol, bytes_max, async {}).await;
            end.unwrap();
            assert_eq!(shape(&decode(protocol, &chunks)), expected);
            if protocol == Protocol::Gateway {
                assert_eq!(chunks.len(), 1 + expected.len(), "each message is one chunk");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn paused_clients_give_their_memory_to_one_that_reads_and_continue_later() {
    let deleted = deletion().await;
    let budget = deleted.0.service.memory();
    budget.set_limit(MEMORY_BUDGET_BYTES_MIN);
    let is_served = tokio::sync::watch::Sender::new(false);
    let paused = [Protocol::Grpc, Protocol::Gateway, Protocol::Grpc].map(async |protocol| {
        let pause = async { drop(is_served.subscribe().wait_for(|it| *it).await) };
        let (chunks, end) = receive(&deleted, protocol, usize::MAX, pause).await;
        end.unwrap();
        assert!(chunks.iter().all(|chunk| chunk.len() < 2 * WATCH_SEND_BYTES));
        assert_eq!(shape(&decode(protocol, &chunks)), [(6, false)]);
    });
    let reading = async {
        tokio::time::sleep(PAUSE).await;
        receive(&deleted, Protocol::Grpc, usize::MAX, async {}).await.1.unwrap();
        assert_eq!(budget.reserved(), 0);
        is_served.send_replace(true);
    };
    join(join_all(paused), reading).await;
}

#[tokio::test(start_paused = true)]
async fn message_that_a_compaction_overtakes_is_not_completed() {
    // A compaction at the revision itself removes only the previous versions.
    for later in [0, 1] {
        let deleted = deletion().await;
        let (etcd, revision) = &deleted;
        let pause = async {
            tokio::time::sleep(PAUSE).await;
            etcd.put("other", "").await;
            etcd.namespace.compact(revision + later, true, &etcd.context()).await.unwrap();
        };
        let (chunks, end) = receive(&deleted, Protocol::Grpc, usize::MAX, pause).await;
        assert_eq!(end.unwrap_err().status.code, Code::UNAVAILABLE);
        assert!(decode(Protocol::Grpc, &chunks).is_empty());
    }
}
