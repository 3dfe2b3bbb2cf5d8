//! Locks, elections, health checks and audit records of etcd's API.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use tetrarch_etcd_client::Code;
use tokio::time::timeout;

use super::*;

fn lock(lease: i64) -> LockRequest {
    LockRequest { name: bytes("job"), lease }
}

/// Waits until exactly these leases hold or want the lock.
async fn wait_queue(etcd: &Etcd, leases: &[i64]) {
    wait_until("the lock has its queue", async || {
        let keys = etcd.0.call(&prefix("job/")).await.map_err(|status| status.to_string())?.kvs;
        let found: Vec<_> = keys.iter().map(|key| key.lease).collect();
        (found == leases).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

/// Begins a call that must wait, and returns it once the queue has these leases.
async fn queued<'a, T: std::fmt::Debug + 'a>(
    etcd: &Etcd,
    leases: &[i64],
    call: impl Future<Output = T> + 'a,
) -> LocalBoxFuture<'a, T> {
    let mut call = timeout(RESPONSE_MAX, call).map(Result::unwrap).boxed_local();
    tokio::select! {
        result = &mut call => panic!("it did not wait: {result:?}"),
        () = wait_queue(etcd, leases) => call,
    }
}

async fn probe(cluster: &Cluster, path: &str) -> (u16, String) {
    let response = reqwest::get(format!("{}{path}", cluster.etcd_url(1, "one"))).await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_leaves_the_queue_with_its_client_its_lease_or_its_node() {
    let mut cluster = start(Shape::default(), &["--layout", "etcd"]).await;
    let (etcd, other) = (Etcd::at(&cluster, 1, "one").await, Etcd::at(&cluster, 2, "one").await);
    for id in [1, 2] {
        etcd.call(LeaseGrantRequest { id, ttl: 600 }).await;
    }
    let key = etcd.call(lock(1)).await.key;
    assert_eq!(etcd.call(lock(1)).await.key, "job/1");
    let request = lock(2);
    drop(queued(&etcd, &[1, 2], other.0.call(&request)).await);
    wait_queue(&etcd, &[1]).await;
    let gateway =
        reqwest::Client::new().post(format!("{}/v3/lock/lock", cluster.etcd_url(2, "one")));
    drop(queued(&etcd, &[1, 2], gateway.body(json!(request).to_string()).send()).await);
    wait_queue(&etcd, &[1]).await;

    let waiter = queued(&etcd, &[1, 2], other.0.call(&request)).await;
    etcd.call(LeaseRevokeRequest { id: 2 }).await;
    assert_eq!(waiter.await, Err(Status::new(Code::UNKNOWN, "mutex: session is expired")));
    assert_eq!(etcd.refusal(lock(2)).await, "requested lease not found");

    etcd.call(LeaseGrantRequest { id: 2, ttl: 600 }).await;
    let (mut sender, mut health) = other.0.stream().await.unwrap();
    sender.send(&HealthWatchRequest::default()).unwrap();
    assert_eq!(health.next().await, Ok(Some(HealthCheckResponse { status: 1 })));
    let waiter = queued(&etcd, &[1, 2], other.0.call(&request)).await;
    let (stopped, status, ()) = tokio::join!(waiter, health.next(), cluster.terminate(2));
    assert_eq!(stopped, Err(Status::new(Code::UNAVAILABLE, "etcdserver: server stopped")));
    assert_eq!(status, Ok(Some(HealthCheckResponse { status: 2 })));
    wait_queue(&etcd, &[1]).await;

    let waiter = queued(&etcd, &[1, 2], etcd.call(lock(2))).await;
    etcd.call(UnlockRequest { key }).await;
    assert_eq!(waiter.await.key, "job/2");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_of_a_campaign_proclaims_and_resigns() {
    let cluster = start(Shape::one_node(), &["--layout", "kubernetes"]).await;
    let (etcd, name) = (Etcd::at(&cluster, 1, "one").await, bytes("/elections/boss"));
    let who = LeaderRequest { name: name.clone() };
    assert_eq!(etcd.0.call(&who).await, Err(Status::new(Code::UNKNOWN, "election: no leader")));
    let campaign = CampaignRequest { name: name.clone(), lease: 0, value: bytes("a") };
    let won = etcd.call(campaign).await.leader.unwrap();
    assert_eq!(
        etcd.call(LeaseTimeToLiveRequest { id: won.lease, keys: false }).await.granted_ttl,
        60
    );
    let (mut sender, mut observed) = etcd.0.stream().await.unwrap();
    sender.send(&ObserveRequest { name }).unwrap();
    let mut next = async || {
        timeout(RESPONSE_MAX, observed.next()).await.unwrap().unwrap().unwrap().kv.unwrap()
    };
    assert_eq!(next().await.create_revision, won.rev);

    let stale = Some(LeaderKey { rev: won.rev - 1, ..won.clone() });
    let refused = etcd.0.call(&ProclaimRequest { leader: stale.clone(), value: bytes("x") }).await;
    assert_eq!(refused, Err(Status::new(Code::UNKNOWN, "election: not leader")));
    etcd.call(ResignRequest { leader: stale }).await;
    etcd.call(ProclaimRequest { leader: Some(won.clone()), value: bytes("b") }).await;
    assert_eq!(next().await.value, "b");
    assert_eq!(etcd.call(who.clone()).await.kv.unwrap().value, "b");
    etcd.call(ResignRequest { leader: Some(won) }).await;
    assert_eq!(etcd.0.call(&who).await.unwrap_err().message, "election: no leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_only_the_checks_that_need_one_fail() {
    let mut cluster = start(Shape::default(), &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    assert_eq!(probe(&cluster, "/readyz/linearizable_read").await, (200, "ok\n".into()));
    assert_eq!(probe(&cluster, "/readyz").await, (200, r#"{"health":"true","reason":""}"#.into()));
    assert_eq!(probe(&cluster, "/readyz/node_ready").await.0, 200);
    assert_eq!(probe(&cluster, "/livez/linearizable_read").await.0, 404);
    cluster.kill(2);
    cluster.kill(3);
    let ((status, text), health) =
        tokio::join!(probe(&cluster, "/readyz?verbose"), probe(&cluster, "/health"));
    assert_eq!((status, health.0), (503, 503));
    assert!(text.contains("[+]serializable_read ok\n[-]linearizable_read failed: "), "{text}");
    assert_eq!(
        probe(&cluster, "/livez?verbose").await,
        (200, "[+]serializable_read ok\nok\n".into())
    );
    wait_until("the node is not ready", async || {
        let (status, text) = probe(&cluster, "/readyz/node_ready").await;
        (status == 503).then_some(()).ok_or(text)
    })
    .await;
    for path in ["/readyz?exclude=other&exclude=linearizable_read", "/health?serializable=true"] {
        assert_eq!(probe(&cluster, path).await.0, 200, "{path}");
    }
    assert_eq!(etcd.call(HealthCheckRequest::default()).await.status, 1);
    let unknown = etcd.0.call(&HealthCheckRequest { service: "other".into() }).await;
    assert_eq!(unknown.unwrap_err().code, Code::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_services_check_permissions_and_records_name_the_whole_target() {
    let dir = tempfile::TempDir::with_prefix("tetrarch-test-").unwrap();
    let log = dir.path().join("audit.log");
    let flags = vec!["--audit-data", "--audit-log", log.display().to_string().leak()];
    let cluster = start(Shape { flags, ..Shape::one_node() }, &["--layout", "etcd"]).await;
    let (mut etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    etcd.call(DeleteRangeRequest { key: bytes("a"), range_end: NO_END, prev_kv: false }).await;
    let name = bytes("boss");
    let campaign = CampaignRequest { name: name.clone(), ..Default::default() };
    let won = etcd.call(campaign.clone()).await.leader.unwrap();
    etcd.call(CompactionRequest { revision: 2, physical: false }).await;
    let open = etcd.call(AuthStatusRequest {}).await;
    assert!(etcd.call(AuthRoleListRequest {}).await.header.is_some());
    run(&["auth", "set-role", "--endpoint", &at, "clerk", "--rule", "one/job/:all"]).await;
    run(&["auth", "set-user", "--role", "clerk", "--endpoint", &at, "ann"]).await;
    run(&["auth", "set-user", "--role", "admin", "--endpoint", &at, "root"]).await;
    run(&["auth", "create-token", "--endpoint", &at, "root"]).await;
    let token = run(&["auth", "create-token", "--endpoint", &at, "ann"]).await;
    run(&["auth", "require", "--endpoint", &at]).await;
    assert_eq!(etcd.call(HealthCheckRequest::default()).await.status, 1);
    assert_eq!(etcd.refusal(lock(0)).await, "user name is empty");
    etcd.0.authenticate("bob", "wrong").await.unwrap_err();
    etcd.0.authenticate("ann", token.trim()).await.unwrap();
    assert!(etcd.refusal(AuthRoleListRequest {}).await.contains("tetrarch auth"));
    let closed = etcd.call(AuthStatusRequest {}).await;
    assert!(!open.enabled && closed.enabled && closed.auth_revision > open.auth_revision);

    let lease = etcd.call(LeaseGrantRequest { id: 0, ttl: 600 }).await.id;
    let refusals = [
        etcd.refusal(lock(won.lease)).await,
        etcd.refusal(LockRequest { name: name.clone(), lease }).await,
        etcd.refusal(UnlockRequest { key: won.key.clone() }).await,
        etcd.refusal(campaign).await,
        etcd.refusal(ProclaimRequest {
            leader: Some(LeaderKey { lease, ..won.clone() }),
            value: bytes("x"),
        })
        .await,
        etcd.refusal(ResignRequest { leader: Some(won) }).await,
        etcd.refusal(LeaderRequest { name: name.clone() }).await,
        etcd.refusal(ObserveRequest { name }).await,
    ];
    assert_eq!(refusals, ["permission denied"; 8]);
    etcd.call(lock(lease)).await;
    assert!(etcd.watch("b", 0).await.first.canceled);
    for (call, field, value) in [
        ("/DeleteRange", "ranges", json!([{"permission": "delete", "start": "a", "end": null}])),
        ("/Watch", "ranges", json!([{"permission": "watch", "start": "b", "end": "c"}])),
        ("/Compact", "revision", json!("2")),
        ("/LeaseGrant", "lease", json!(format!("{lease:x}"))),
        ("/Lock", "write", json!([format!("job/{lease:x}")])),
        ("/Authenticate", "user", json!("bob")),
    ] {
        wait_until(&format!("{call} has a record with {field}"), async || {
            let text = std::fs::read_to_string(&log).unwrap();
            let is_found =
                text.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok()).any(|it| {
                    let details = &it["details"];
                    it["target"].as_str().unwrap().ends_with(call)
                        && details[field] == value
                        && details["namespace"] == "one"
                });
            is_found.then_some(()).ok_or(text)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_refuses_a_conditional_header_only_with_a_write() {
    let cluster = start(Shape::default(), &["--layout", "etcd"]).await;
    let key = json!({"key": "YQ=="});
    for (path, body, status) in [
        ("kv/put", key.clone(), 400),
        ("kv/deleterange", key.clone(), 400),
        ("kv/txn", json!({"failure": [{"request_put": key}]}), 400),
        ("lease/grant", json!({"TTL": "60"}), 400),
        ("kv/txn", json!({"success": [{"request_range": key}]}), 200),
        ("kv/range", key.clone(), 200),
        ("lease/leases", json!({}), 200),
    ] {
        let url = format!("{}/v3/{path}", cluster.etcd_url(1, "one"));
        let request = reqwest::Client::new().post(url).header("if-match", "*");
        let response = request.body(body.to_string()).send().await.unwrap();
        assert_eq!(response.status(), status, "{path}");
        assert_eq!(response.text().await.unwrap().contains("if-match"), status == 400, "{path}");
    }
}
