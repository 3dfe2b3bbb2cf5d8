//! The keys with a TTL that release 0.3.0 has stored keep their deadlines through an upgrade.
//!
//! Lateness is judged by order: each key must expire before one that the new release has written with a later deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tetrarch::client::{BatchOp, ChangeKind, Client, Event, Since, WatchRequest};
use tetrarch::wire::Op;
use tokio::time::{Instant, sleep_until, timeout};

use super::{RELEASE_0_3_0, accepted, change, older_binary, start};
use crate::transactions::client;

const KEYS: u64 = 200_000;
const BATCH: u64 = 1_000;

/// The time from the first write to the deadline of all keys, besides that for writing them.
const LIFE_MIN: Duration = Duration::from_secs(200);

async fn write(client: &Client, keys: impl Iterator<Item = String>, deadline: Instant) {
    let ttl = Some(format!("{}ms", (deadline - Instant::now()).as_millis() + 1));
    let put =
        |key| Op { put: Some(key), value: Some("v".to_owned()), ttl: ttl.clone(), ..Op::default() };
    let ops: Vec<_> = keys.map(|key| BatchOp { op: put(key), ..BatchOp::default() }).collect();
    for result in client.batch_once("default", &ops).await.unwrap() {
        assert!(result.status < 300, "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.3.0, and waits for four minutes"]
async fn ttl_keys_of_0_3_0_expire_on_time_after_an_upgrade() {
    let Some(older) = older_binary(RELEASE_0_3_0) else { return };
    let mut cluster = start(&older).await;
    let (client, began) = (client(cluster.all_urls()), Instant::now());
    // The older release is a debug build, so the writes may take minutes. A fiftieth of them shows how many.
    for _ in 0..KEYS / BATCH / 50 {
        write(&client, (0..BATCH).map(|number| number.to_string()), began + LIFE_MIN).await;
    }
    let life = LIFE_MIN + began.elapsed() * 50;
    // Each of a group's changes of leader may cost a twentieth of the TTL.
    let (deadline, late_max) = (Instant::now() + life, life / 4);
    for first in (0..KEYS / BATCH).map(|batch| batch * BATCH) {
        write(&client, (first..first + BATCH).map(|number| number.to_string()), deadline).await;
    }
    // The keys are then so old that a TTL which began again would end too late.
    sleep_until(deadline - life + late_max).await;
    for node in cluster.ids() {
        change(&mut cluster, node, None).await;
    }
    accepted(&cluster, &["finalize"]).await;
    assert!(Instant::now() < deadline, "the keys were due before the upgrade had ended");
    write(&client, ["later".to_owned()].into_iter(), deadline + late_max).await;
    let request = WatchRequest {
        since: Since::Start,
        kinds: vec![ChangeKind::Expire],
        ..WatchRequest::default()
    };
    let (mut events, mut late) =
        (Box::pin(client.watch("default", request)), BTreeMap::<Bytes, Duration>::new());
    while (late.len() as u64) < KEYS {
        let event = timeout(life, events.next()).await.unwrap().unwrap().unwrap();
        assert!(deadline.elapsed() < life, "nothing expires");
        let Event::Change(change) = event else { continue };
        assert!(Instant::now() >= deadline, "{change:?} is early");
        assert_ne!(change.row.key, "later", "only {} keys have expired in time", late.len());
        assert!(
            late.insert(change.row.key, deadline.elapsed()).is_none(),
            "a key has expired twice"
        );
    }
    println!(
        "  {KEYS} keys expired {:?} to {:?} after their deadline",
        late.values().min(),
        late.values().max()
    );
}
