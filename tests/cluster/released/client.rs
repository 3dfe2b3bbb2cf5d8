//! Programs written against the client of version 0.1.0, as its documentation showed them: they compile, with
//! the names of that time, and work. So do struct literals of version 0.3.0.

#![allow(deprecated, reason = "renamed types and methods keep their old names for these programs")]

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tetrarch::client::{
    BatchOp, Client, ClientError, Event, Got, Item, LockOptions, Options, Patch, Place, ReadMode,
    ScanRequest, Txn, WatchRequest, WriteOptions, Wrote, ops,
};
use tetrarch::runtime::Env;
use tetrarch::wire::{self, NamespaceCreate, SwitchRequest};

use crate::support::cluster::{Cluster, Shape};

async fn keys(client: &Client) -> Result<(), ClientError> {
    let wrote: Wrote = client.put("default", b"users/ada", "v1".into()).await?;
    let got: Option<Got> = client.get("default", b"users/ada", ReadMode::Linearizable).await?;
    assert_eq!(got.and_then(|got| got.etag), wrote.etag);
    let place: Place = wrote.place;
    assert!(place.group.is_some() && place.index.is_some() && place.served_by.is_some());
    let unchanged = WriteOptions { if_match: wrote.etag, ..WriteOptions::default() };
    client.put_with("default", b"users/ada", "v2".into(), &unchanged).await?;
    match client.put_with("default", b"users/ada", "v3".into(), &unchanged).await {
        Err(error) if error.is_unmet() => {}
        other => panic!("the condition does not hold any more: {other:?}"),
    }
    let only_new = WriteOptions { if_none_match: Some("*".into()), ..WriteOptions::default() };
    client.put_with("default", b"counter", "0".into(), &only_new).await?;
    let wrote = client.patch("default", b"counter", &Patch::Add(5.into())).await?;
    assert_eq!(wrote.value.as_deref(), Some(&b"5"[..]));
    let brief = WriteOptions { ttl: Some(Duration::from_secs(30)), ..WriteOptions::default() };
    client.put_with("default", b"online/ada", "".into(), &brief).await?;
    client.get("default", b"counter", ReadMode::Session).await?;
    client.delete("default", b"counter").await?;
    Ok(())
}

async fn many(client: &Client) -> Result<(), ClientError> {
    let writes = stream::iter(0..1_000_u32)
        .map(|n| BatchOp { op: ops::put(format!("n/{n}").as_bytes(), b"x"), ..BatchOp::default() });
    let mut results = std::pin::pin!(client.batch("default", writes));
    while let Some(result) = results.next().await {
        assert!(result?.status < 400);
    }
    let wanted = ScanRequest { prefix: b"n/".to_vec().into(), ..ScanRequest::default() };
    let mut items = std::pin::pin!(client.scan("default", wanted.clone()));
    let mut rows = 0;
    while let Some(item) = items.next().await {
        rows += u64::from(matches!(item?, Item::Row(_)));
    }
    assert_eq!((rows, client.count("default", &wanted).await?), (1_000, 1_000));
    let transfer = Txn::new()
        .when(ops::exists(b"{ada}/purse", true))
        .then(ops::add(b"{ada}/purse", -5))
        .or_else(ops::get(b"{ada}/chest"));
    assert!(!client.txn("default", &transfer).await?.succeeded);
    let view = client.cluster().await?;
    let route = client.route("default", b"users/ada").await?;
    assert!(view.groups.iter().any(|group| group.id == route.group));
    assert!(!client.limits().await?.limits.is_empty());
    Ok(())
}

async fn events(client: &Client) -> Result<(), ClientError> {
    let request =
        WatchRequest { prefix: "users/".into(), initial: true, ..WatchRequest::default() };
    let mut events = std::pin::pin!(client.watch("default", request));
    loop {
        match events.next().await {
            Some(Ok(Event::Change(change))) => {
                assert_eq!(change.row.key.as_ref(), b"users/ada");
                return Ok(());
            }
            Some(Ok(Event::Restarted | Event::Synced { .. } | Event::Bookmark { .. })) => {}
            Some(Err(ClientError::Gone { restart, .. })) => {
                panic!("the history is new: {restart:?}")
            }
            Some(Err(error)) => return Err(error),
            None => panic!("a watch does not end by itself"),
        }
    }
}

async fn namespaces(client: &Client) -> Result<(), ClientError> {
    let wanted = NamespaceCreate {
        name: "visits".into(),
        mode: Some("eventual".into()),
        data_type: Some("counter".into()),
        ..NamespaceCreate::default()
    };
    assert_eq!(client.create_namespace(&wanted).await?.name, "visits");
    client.patch("visits", b"home", &Patch::Add(1.into())).await?;
    assert!(client.conflicts("visits", b"", None, None).await?.conflicts.is_empty());
    let wanted = SwitchRequest { to: "linearizable".into(), ..SwitchRequest::default() };
    client.check_switch("visits", &wanted).await?;
    client.delete_namespace("visits").await?;
    Ok(())
}

async fn held(client: &Client) -> Result<(), ClientError> {
    let keeper = client.keep_lease(Duration::from_secs(10), None).await?;
    let mine = WriteOptions { lease: Some(keeper.id().to_owned()), ..WriteOptions::default() };
    client.put_with("default", b"workers/7", "here".into(), &mine).await?;
    keeper.revoke().await?;
    let options = LockOptions { wait: Duration::from_secs(30), ..LockOptions::default() };
    let guard = client.lock("default", "reports/nightly", &options).await?;
    assert!(guard.token() > 0);
    guard.release().await
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_0_1_0_still_work() {
    let mut cluster = Cluster::start(&Shape::steady()).await;
    cluster.wait_all_ready().await;
    let options = Options {
        endpoints: (1..=3).map(|node| cluster.url(node)).collect(),
        timeout: Duration::from_secs(30),
        pinned: false,
    };
    let client = Client::new(options, &Env::system()).unwrap();
    keys(&client).await.unwrap();
    many(&client).await.unwrap();
    events(&client).await.unwrap();
    namespaces(&client).await.unwrap();
    held(&client).await.unwrap();
}

fn through_json<T: serde::de::DeserializeOwned>(sent: &impl serde::Serialize) -> T {
    serde_json::from_value(serde_json::to_value(sent).unwrap()).unwrap()
}

#[test]
fn structs_of_0_3_0_keep_their_fields_and_read_newer_responses() {
    let namespace = wire::NamespaceView {
        name: "notes".into(),
        id: 2,
        mode: "eventual".into(),
        data_type: Some("lww".into()),
        topology: Some(wire::Topology::Ring),
        layout: "spread".into(),
        limits: wire::NamespaceLimits { key_bytes: None, value_bytes: None },
        quota: Some(9),
        history: "0s".into(),
        keys: Some(1),
        bytes: Some(3),
        groups: 0,
    };
    assert_eq!(wire::NamespaceDocument::new(namespace.clone(), None).view, namespace);
    let sent = wire::NamespaceDetails { revision_floor: Some(7), ..namespace.clone().into() };
    let read: wire::NamespacesView =
        through_json(&wire::NamespaceDetailsList { namespaces: vec![sent] });
    assert_eq!(read, wire::NamespacesView { namespaces: vec![namespace] });

    let lease =
        wire::ListedLease { lease: wire::LeaseView::default(), keys: 1, user: Some("ada".into()) };
    let sent = wire::LeaseDetails { etcd_id: Some("7".into()), ..through_json(&lease) };
    let read: wire::LeaseList =
        through_json(&wire::LeaseDetailsPage { leases: vec![sent], next: None });
    assert_eq!(read, wire::LeaseList { leases: vec![lease], next: None });

    let lost = wire::Conflict {
        receipt: "a".into(),
        key: Some("k".into()),
        key64: None,
        field: vec!["city".into()],
        value: None,
        value64: None,
        content_type: None,
        written: "2026-12-24T06:15:00Z".into(),
        by: "b".into(),
    };
    let sent = wire::ConflictDetails { removal: true, ..through_json(&lost) };
    let read: wire::ConflictPage =
        through_json(&wire::ConflictDetailsPage { conflicts: vec![sent], next: None });
    assert_eq!(read, wire::ConflictPage { conflicts: vec![lost], next: None });
}
