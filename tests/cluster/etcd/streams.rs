//! Watches and renewals go on while replicas move and rights change, and long messages pass.

use futures_util::StreamExt;
use serde_json::Value;

use super::*;
use crate::membership::grow::wait_rest;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: two nodes join twelve groups"]
async fn watches_go_on_when_the_replica_of_their_node_moves() {
    let shape = Shape { groups: Some(12), ..Shape::steady() };
    let mut cluster = start(shape, &["--layout", "kubernetes"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let (mut watches, mut groups) = (Vec::new(), Vec::new());
    for number in 0..24 {
        let kind = format!("/registry/type{number}/");
        watches.push((etcd.watch(&kind, 0).await, kind.clone()));
        etcd.put(&format!("{kind}key"), "before").await;
        let path = format!("/v1/route?ns=one&key={kind}key");
        let route = cluster.api.get_path(&cluster.url(1), &path).await.unwrap().text();
        groups
            .push(serde_json::from_str::<Value>(&route).unwrap()["group"].as_u64().expect(&route));
    }
    for id in [4, 5] {
        cluster.join(id, 1, &["--heartbeat-ms", "3000"]);
        cluster.wait_ready(id).await;
    }
    wait_rest(&cluster, &[1, 2, 3, 4, 5], 3).await;
    let view = cluster.api.cluster(&cluster.url(1)).await.unwrap();
    let has_moved =
        |it: &tetrarch::wire::GroupView| groups.contains(&it.id) && !it.voters.contains(&1);
    assert!(view.groups.iter().any(has_moved), "no watched replica has left node 1");
    for (mut watch, kind) in watches {
        etcd.put(&format!("{kind}key"), "after").await;
        let expected = ["before", "after"].map(|value| format!("{kind}key={value}"));
        assert_eq!(pairs(&watch.versions(2).await), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fewer_rights_let_a_watch_resume_and_refusals_are_recorded() {
    let dir = tempfile::TempDir::with_prefix("tetrarch-test-").unwrap();
    let log = dir.path().join("audit.log");
    let flags = vec!["--audit-log", log.display().to_string().leak()];
    let cluster = start(Shape { flags, ..Shape::one_node() }, &["--layout", "etcd"]).await;
    let (mut etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    etcd.call(LeaseGrantRequest { id: 5, ttl: 600 }).await;
    etcd.call(PutRequest { lease: 5, ..put("other", "") }).await;
    let role = ["auth", "set-role", "--endpoint", &at, "clerk", "--rule", "one/own/:all"];
    run(&[&role[..], &["--rule", "one/more/:read"]].concat()).await;
    run(&["auth", "set-user", "--role", "clerk", "--endpoint", &at, "ann"]).await;
    run(&["auth", "set-user", "--role", "admin", "--endpoint", &at, "root"]).await;
    let token = run(&["auth", "create-token", "--endpoint", &at, "ann"]).await;
    let root = [(
        "TETRARCH_TOKEN",
        run(&["auth", "create-token", "--endpoint", &at, "root"]).await.trim().to_owned(),
    )];
    run(&["auth", "require", "--endpoint", &at]).await;

    // The Go client sends this header, and gives a watch up after `no leader`.
    let watch = reqwest::Client::new().post(format!("{}/v3/watch", cluster.etcd_url(1, "one")));
    let watch =
        watch.header("authorization", token.trim()).header("grpc-metadata-hasleader", "true");
    let mut lines = watch.body(r#"{"create_request":{"key":"b3duL2E="}}"#).send().await.unwrap();
    assert!(String::from_utf8_lossy(&lines.chunk().await.unwrap().unwrap()).contains("created"));
    let changed = crate::support::command::tetrarch_with(&root, &role).await;
    assert!(changed.success, "{}", changed.stderr);
    let end = tokio::time::timeout(RESPONSE_MAX, lines.text()).await.unwrap().unwrap();
    assert!(end.contains("try again") && !end.contains("no leader"), "{end}");

    etcd.0.authenticate("ann", token.trim()).await.unwrap();
    assert_eq!(etcd.refusal(LeaseRevokeRequest { id: 5 }).await, "permission denied");
    assert_eq!(etcd.refusal(LeaseKeepAliveRequest { id: 5 }).await, "permission denied");
    assert!(etcd.watch("other", 0).await.first.canceled);
    wait_until("each refusal has a record with its reason", async || {
        let text = std::fs::read_to_string(&log).unwrap();
        let records: Vec<Value> =
            text.lines().filter_map(|it| serde_json::from_str(it).ok()).collect();
        let is_explained = |call: &str| {
            records.iter().any(|it| {
                it["target"].to_string().contains(call)
                    && it["reason"].is_string()
                    && it["details"]["namespace"] == "one"
            })
        };
        ["LeaseRevoke", "LeaseKeepAlive", "Watch"]
            .into_iter()
            .all(is_explained)
            .then_some(())
            .ok_or(text)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_of_one_stream_are_answered_in_their_order() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let grants = (1..=300).map(|id| etcd.call(LeaseGrantRequest { id: 2 * id, ttl: 600 + id }));
    futures_util::future::join_all(grants).await;
    let (mut sender, mut receiver) = etcd.0.stream().await.unwrap();
    for id in 1..=600 {
        sender.send(&LeaseKeepAliveRequest { id }).unwrap();
    }
    for id in 1..=600 {
        let renewed = receiver.next().await.unwrap().unwrap();
        assert_eq!((renewed.id, renewed.ttl), (id, if id % 2 == 0 { 600 + id / 2 } else { 0 }));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: an upload takes longer than the timeout of a request"]
async fn the_time_of_an_upload_does_not_count_for_its_request() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let pause = (tetrarch_etcd::limits::TIMEOUT_MAX + Duration::from_secs(1)) / 4;
    let pieces =
        futures_util::stream::iter([r#"{"key":"#, r#""YQ==","#, r#""value":"#, r#""Yg=="}"#]);
    let pieces = pieces.then(move |piece| async move {
        tokio::time::sleep(pause).await;
        Ok::<_, std::io::Error>(piece)
    });
    let upload = reqwest::Client::new().post(format!("{}/v3/kv/put", cluster.etcd_url(1, "one")));
    let response = upload.body(reqwest::Body::wrap_stream(pieces)).send().await.unwrap();
    assert_eq!(response.status(), 200, "{:?}", response.text().await);
    assert_eq!(pairs(&etcd.call(prefix("a")).await.kvs), ["a=b"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 16 watchers get one revision of 16 MiB each"]
async fn responses_that_exceed_the_memory_budget_together_all_arrive() {
    let flags = vec!["--memory-budget-mib", "64"];
    let cluster = start(Shape { flags, ..Shape::one_node() }, &["--layout", "etcd"]).await;
    let (etcd, value) = (Etcd::at(&cluster, 1, "one").await, "x".repeat(1 << 20));
    for number in 0..16 {
        etcd.put(&format!("k{number:02}"), &value).await;
    }
    let RangeRequest { key, range_end, .. } = prefix("k");
    let deleted = etcd.call(DeleteRangeRequest { key, range_end, prev_kv: false }).await;
    let revision = revision_of(deleted.header.as_ref());
    let watchers = (0..16).map(async |_| {
        wait_until("a watcher gets the revision", async || {
            let mut watch = Etcd::at(&cluster, 1, "one").await.watch("k", revision).await;
            let response = watch.receiver.next().await.map_err(|status| {
                // After any other code a client gives the watch up.
                assert_eq!(status.code, tetrarch_etcd_client::Code::UNAVAILABLE, "{status}");
                status.to_string()
            })?;
            let previous =
                response.unwrap().events.into_iter().map(|it| it.prev_kv.unwrap().value.len());
            assert_eq!(previous.sum::<usize>(), 16 << 20);
            Ok(())
        })
        .await;
    });
    futures_util::future::join_all(watchers).await;
}
