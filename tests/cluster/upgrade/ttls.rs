//! The keys with a TTL that a release has stored keep their deadlines and their history through an upgrade.
//!
//! Lateness is judged by order: each key must expire before one that the new release has written with a later deadline.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use tetrarch::client::{
    At, BatchOp, ChangeKind, Client, Event, Exported, RollbackRequest, ScanRequest, Since,
    WatchRequest,
};
use tetrarch::runtime::Env;
use tetrarch::wire::Op;
use tokio::time::{Instant, sleep_until, timeout};

use super::{RELEASE_0_3_0, RELEASE_0_4_0, accepted, change, older_binary, start};
use crate::keys::transactions::client;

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
    expire_on_time(RELEASE_0_3_0, KEYS, LIFE_MIN).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.4.0, and waits for a minute"]
async fn ttl_keys_of_0_4_0_expire_on_time_after_an_upgrade() {
    expire_on_time(RELEASE_0_4_0, 5 * BATCH, Duration::from_secs(60)).await;
}

async fn expire_on_time(release: &str, keys: u64, life_min: Duration) {
    let Some(older) = older_binary(release) else { return };
    let mut cluster = start(&older).await;
    let (client, began) = (client(cluster.all_urls()), Instant::now());
    // The older release is a debug build, so the writes may take minutes. A fiftieth of them shows how many.
    for _ in 0..keys / BATCH / 50 {
        write(&client, (0..BATCH).map(|number| number.to_string()), began + life_min).await;
    }
    let life = life_min + began.elapsed() * 50;
    // Each of a group's changes of leader may cost a twentieth of the TTL.
    let (deadline, late_max) = (Instant::now() + life, life / 4);
    for first in (0..keys / BATCH).map(|batch| batch * BATCH) {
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
    while (late.len() as u64) < keys {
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
        "  {keys} keys expired {:?} to {:?} after their deadline",
        late.values().min(),
        late.values().max()
    );
}

/// Returns the deadline of each key.
async fn export(client: &Client) -> BTreeMap<Bytes, u64> {
    let keys = client.export("default", ScanRequest::default(), 8).map_ok(|it| match it {
        Exported::Value(row, Some(deadline_ms)) => (row.key, deadline_ms),
        other => panic!("{other:?}"),
    });
    keys.try_collect().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: builds release 0.4.0"]
async fn history_of_0_4_0_is_rolled_back_with_its_deadlines() {
    let Some(older) = older_binary(RELEASE_0_4_0) else { return };
    let mut cluster = start(&older).await;
    let (client, hour) = (client(cluster.all_urls()), Duration::from_secs(3_600));
    let keys =
        |names: &[&str]| Vec::from_iter(names.iter().map(|name| format!("p/{name}"))).into_iter();
    write(
        &client,
        keys(&["deleted", "kept", "shortened", "unrecorded"]),
        Instant::now() + 10 * hour,
    )
    .await;
    let before = export(&client).await;
    let at = At::Time(UNIX_EPOCH + Duration::from_millis(Env::system().clock.wall_ms()));
    change(&mut cluster, 1, None).await;
    client.delete_prefix("default", b"p/deleted").await.unwrap();
    // The release records no deadline when one TTL replaces another, and may be the one to apply this.
    write(&client, keys(&["unrecorded"]), Instant::now() + hour).await;
    assert_eq!(export(&client).await.len(), 3);
    for node in [2, 3] {
        change(&mut cluster, node, None).await;
    }
    accepted(&cluster, &["finalize"]).await;
    write(&client, keys(&["shortened"]), Instant::now() + hour).await;
    let steps = client.rollback_details("default", RollbackRequest::prefix(b"p/", at));
    let changes = steps.map_ok(|step| step.changes).try_concat().await.unwrap();
    let after = export(&client).await;
    assert!(after.keys().eq(before.keys()), "{changes:?}");
    for (key, deadline_ms) in after {
        let change =
            changes.iter().find(|it| it.change.key.as_deref().map(str::as_bytes) == Some(&key));
        let is_reported = key == "p/unrecorded" && change.is_some_and(|it| it.detail.is_some());
        // Each change of leader may cost a twentieth of the TTL.
        assert!(
            is_reported || deadline_ms.abs_diff(before[&key]) < 3 * 3_600_000,
            "{key:?}: {changes:?}"
        );
    }
}
