//! Tests of the memory budget in work for other nodes, and in streamed scans.

use super::*;
use crate::memory::Purpose;

const MIB: usize = 1024 * 1024;

async fn put_large(service: &Service, key: String) -> Result<WriteResult, ServiceError> {
    let value = vec![7; MIB].into();
    let op = WriteOp::Put { value, content_type: None, expiry: KeyExpiry::None };
    service.write("default", key.into(), op.into(), within(service, 5_000)).await
}

#[tokio::test(start_paused = true)]
async fn work_for_other_nodes_is_refused_only_if_it_is_large() {
    let world = World::new();
    let (leader, origin) = (world.service(1, true), world.service(4, false));
    put_large(&origin, "k".to_owned()).await.unwrap();
    let held = leader.memory().charge_for(Purpose::Peer, leader.memory().limit());
    let proposals = world.proposals();
    let refused = put_large(&origin, "k".to_owned()).await.unwrap_err();
    assert_eq!((refused.code(), refused.outcome()), ("overloaded", Outcome::NotApplied));
    assert_eq!(world.proposals(), proposals);
    let refused = get(&origin, ReadMode::Linearizable, 5_000).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), "overloaded");
    put(&origin, 5_000).await.unwrap();
    get(&origin, ReadMode::Linearizable, 5_000).await.unwrap();
    drop(held);
    put_large(&origin, "k".to_owned()).await.unwrap();
    let got = get(&origin, ReadMode::Linearizable, 5_000).await.unwrap();
    assert_eq!(got.row.map(|row| row.value.len()), Some(MIB));
    assert_eq!(leader.memory().reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_gives_up_rows_that_it_has_read_ahead() {
    let world = World::new();
    let service = world.service(1, true);
    service.memory().set_limit(2 * MIB);
    let keys: Vec<String> = (0..10).map(|key| key.to_string()).collect();
    for key in &keys {
        put_large(&service, key.clone()).await.unwrap();
    }
    let request = ScanRequest { fields: RowFields::Rows, ..ScanRequest::default() };
    let mut stream =
        service.scan_stream("default", request, within(&service, 5_000)).await.unwrap();
    let mut found = Vec::new();
    while let (items, _) = stream.next().await.unwrap()
        && let [Item::Key { key, .. }] = items.as_slice()
    {
        assert!(service.memory().reserved() < 2 * MIB);
        found.push(key.clone());
    }
    assert_eq!(found, keys);
}
