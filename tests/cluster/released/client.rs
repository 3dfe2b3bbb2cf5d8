//! A program that uses every name of the Rust client that the manual of 0.6.0 shows, as it shows it. The functions
//! `rename`, `extend` and `announce` are those of its guide. The programs of its recipes are in `docs/examples/rust`.

use std::assert_matches;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tetrarch_client::ops::{self, CompareOp};
use tetrarch_client::wire::{HomeSettings, NamespaceCreate, Outcome, Topology};
use tetrarch_client::{
    At, Client, ClientError, ClientOptions, ConnectionOptions, Env, Event, Expiry, Idempotency,
    Item, LockOptions, Patch, ReadMode, RollbackRequest, ScanRequest, Txn, WatchRequest,
    WriteOptions,
};

use crate::support::cluster::{Cluster, Shape};

const MINUTE: Duration = Duration::from_secs(60);

async fn rename(client: &Client, from: &[u8], to: &[u8]) -> Result<bool, ClientError> {
    client
        .transact("default", &[from, to], |txn| {
            let (Some(row), None) = (txn.get(from).cloned(), txn.get(to)) else { return Ok(false) };
            txn.put(to, &row.value.unwrap_or_default());
            txn.delete(from);
            Ok(true)
        })
        .await
}

/// Returns `false` if the session has expired.
async fn extend(client: &Client, session: &[u8]) -> Result<bool, ClientError> {
    let written = client.set_ttl("default", session, Some(Duration::from_secs(1800)), None).await?;
    Ok(written.is_some())
}

async fn announce(client: &Client) -> Result<(), ClientError> {
    let orders = NamespaceCreate { name: "orders".into(), ..NamespaceCreate::default() };
    client
        .create_home(&orders, &HomeSettings { home: Some("eu".into()), read_zones: None })
        .await?;
    let keeper = client.keep_lease_in("orders", Duration::from_secs(10)).await?;
    let mine = WriteOptions { lease: Some(keeper.id().to_owned()), ..WriteOptions::default() };
    client.put_with("orders", b"workers/7", "here".into(), &mine).await?;
    Err(keeper.lost().await)
}

async fn keys(client: &Client) -> Result<(), ClientError> {
    client.put("default", b"users/ada", "Ada Lovelace".into()).await?;
    assert!(rename(client, b"users/ada", b"users/lovelace").await?);
    let response = client.get("default", b"users/lovelace", ReadMode::Linearizable).await?;
    assert_eq!(String::from_utf8_lossy(&response.unwrap().value), "Ada Lovelace");

    let once = WriteOptions { idempotency: Idempotency::Off, ..WriteOptions::default() };
    client.put_with("default", b"session", "open".into(), &once).await?;
    assert!(extend(client, b"session").await?);
    assert_matches!(client.expiry("default", b"session").await?, Some(Expiry::In(_)));
    let found = client.get_with_ttl("default", b"session", ReadMode::Linearizable).await?;
    assert_matches!(found, Some((_, Some(_))));

    let request = ScanRequest { prefix: "users/".to_owned().into(), ..ScanRequest::default() };
    let page = client.scan_page("default", &request, None).await?;
    assert_matches!((&page.items[..], page.next), ([Item::Row(_)], None));
    let items: Vec<_> = client.scan_stream_with_deadlines("default", request).try_collect().await?;
    assert_matches!(&items[..], [(Item::Row(_), None)]);

    let error = client.put("absent", b"key", "value".into()).await.unwrap_err();
    assert!(error.outcome() == Outcome::NotApplied && !error.is_applied(), "{error}");
    assert!(!client.cut().await?.groups.is_empty());
    client.reset_session();
    Ok(())
}

async fn history(client: &Client) -> Result<(), ClientError> {
    client.put("default", b"theme", "light".into()).await?;
    client.put("default", b"theme", "dark".into()).await?;
    let page = client.history_page("default", b"theme", None).await?;
    let first = At::Version(page.versions[1].id);
    assert_eq!(client.get_at("default", b"theme", first).await?.unwrap().value, "light");
    let request = RollbackRequest::key(b"theme", first);
    let steps: Vec<_> = client.rollback("default", request).try_collect().await?;
    assert_eq!(steps[0].changes[0].status, "done");
    Ok(())
}

async fn watches(client: &Client) -> Result<(), ClientError> {
    let mut mirror = client.mirror("default", b"config/").await?;
    client.put("default", b"config/a", "1".into()).await?;
    while mirror.snapshot()?.is_empty() {
        mirror.changed().await?;
    }
    assert!(mirror.age() < Duration::MAX && mirror.error().is_none());
    assert_eq!(mirror.is_stale(), mirror.status().is_stale());
    let mut background = client.mirror_in_background("default", b"config/");
    while background.snapshot().is_err() {
        background.changed().await?;
    }

    let request = WatchRequest {
        prefix: "config/".into(),
        initial: true,
        patience: Some(MINUTE),
        ..WatchRequest::default()
    };
    let unit = client.watch_units("default", request.clone()).next().await.unwrap()?;
    assert_eq!(unit.changes.len(), 1);
    let mut watch = client.watch("default", request);
    let event = watch.next().await.unwrap();
    assert!(!matches!(event, Ok(Event::Restarted) | Err(ClientError::Gone { .. })), "{event:?}");
    while !matches!(watch.next().await.unwrap()?, Event::Synced { .. }) {}
    assert!(!watch.is_stale() && watch.error().is_none() && !watch.status().is_stale());
    Ok(())
}

async fn leases_and_locks(client: &Client) -> Result<(), ClientError> {
    let lease = client.grant_lease_in("default", MINUTE).await?;
    let keeper = client.keep_lease(MINUTE, Some(("default", "services/"))).await?;
    assert_ne!(keeper.id(), lease.id);

    let options = LockOptions { ttl: MINUTE, wait: MINUTE, owner: Some("ada".to_owned()) };
    let lock = client.lock("default", "{jobs}leader", &options).await?;
    assert!(lock.is_held() && lock.token() > 0);
    assert!(client.txn("default", &lock.txn().then(ops::put(b"a", b"1"))).await?.succeeded);
    let exists = lock.transact(&[b"a"], |txn| Ok::<_, ClientError>(txn.get(b"a").is_some()));
    assert!(exists.await?);
    lock.release().await?;

    let txn = Txn::new()
        .when(ops::exists(b"a", true))
        .when_number(b"a", CompareOp::Ge, 1)
        .then(ops::add(b"a", 1))
        .or_else(ops::get(b"a"));
    let results = client.txn("default", &txn).await?.results;
    assert_eq!(results.into_iter().find_map(|result| result.row?.value).unwrap(), "2");
    Ok(())
}

/// The nodes have no zones, so the cluster refuses a home.
async fn homes(client: &Client) -> Result<(), ClientError> {
    assert_matches!(announce(client).await, Err(ClientError::Refused { .. }));
    let home = HomeSettings { home: Some("us".into()), read_zones: None };
    assert_matches!(client.set_home("default", &home).await, Err(ClientError::Refused { .. }));
    let document = client.namespace_document("default").await?;
    assert!(document.home.is_none() && document.view.name == "default");
    Ok(())
}

async fn eventual(client: &Client) -> Result<(), ClientError> {
    for data_type in ["mv", "map", "counter"] {
        let namespace = NamespaceCreate {
            name: data_type.into(),
            mode: Some("eventual".into()),
            data_type: Some(data_type.into()),
            topology: Some(Topology::ZONES),
            ..NamespaceCreate::default()
        };
        client.create_namespace(&namespace).await?;
    }
    let document = client.namespace_document("mv").await?;
    assert_eq!(document.view.topology, Some(Topology::ZONES));
    assert_eq!(client.resolve("mv", b"cart", |values| values.concat().into()).await?, None);
    let all = ScanRequest::default();
    let page = client.clone().with_sibling_scans(true).scan_page("mv", &all, None).await?;
    assert!(page.items.is_empty());
    assert!(client.scan_map_page("map", &all, None).await?.maps.is_empty());
    let minimal = client.clone().with_minimal_patches(true);
    assert_eq!(minimal.patch("counter", b"visits", &Patch::Add(1.into())).await?.value, None);
    assert!(client.duplicates("mv", b"", None, None).await?.duplicates.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_that_follow_the_manual_of_0_6_0_still_work() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let options = ClientOptions { endpoints: vec![cluster.url(1)], timeout: MINUTE, pinned: false };
    let client = Client::new(options, &Env::system()).unwrap();
    let client = client.with_throttle().on_possible_duplicate(|write| panic!("{write:?}"));
    Box::pin(keys(&client)).await.unwrap();
    Box::pin(history(&client)).await.unwrap();
    Box::pin(watches(&client)).await.unwrap();
    Box::pin(leases_and_locks(&client)).await.unwrap();
    Box::pin(homes(&client)).await.unwrap();
    Box::pin(eventual(&client)).await.unwrap();
}

#[tokio::test]
async fn client_takes_credentials_under_both_of_its_paths() {
    use tetrarch::client::ClientOptions;
    use tetrarch::runtime::Env;

    let endpoints = vec!["127.0.0.1:7101".into()];
    let options = ClientOptions { endpoints, timeout: MINUTE, pinned: true };
    let env = Env::system();
    let client = Client::with_connections(ConnectionOptions::default(), options, &env).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "token").unwrap();
    client.with_token("token").unwrap().with_token_file(file.path()).unwrap();
}
