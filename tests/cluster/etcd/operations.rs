//! Keys, leases and growing revisions outlast kills, reshardings, restores, copies and recoveries; rights hold.

use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::wire::{NamespaceCreate, RestoreBegin, RestoreSource, RestoreTarget};
use tetrarch_backup::{EtcdCopyError, copy_etcd};
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use super::*;
use crate::membership::resharding::{later_moment, reshard};
use crate::recovery::salvage::{damage, recover};
use crate::support::command::tetrarch;

const TYPES: [&str; 4] =
    ["/registry/pods/", "/registry/leases/", "/registry/events/", "/registry/a.io/things/"];

/// Writes a key with a lease, and one without, into each resource type.
async fn fill(etcd: &Etcd) {
    etcd.call(LeaseGrantRequest { id: 5, ttl: 600 }).await;
    for kind in TYPES {
        etcd.put(&format!("{kind}plain"), "old").await;
        etcd.put(&format!("{kind}plain"), "new").await;
        etcd.call(PutRequest { lease: 5, ..put(&format!("{kind}leased"), "") }).await;
    }
}

/// Checks what `fill` has written, and that no client goes on from a revision up to `seen`.
async fn check_moved(etcd: &Etcd, seen: i64) {
    assert_eq!(etcd.call(LeaseTimeToLiveRequest { id: 5, keys: false }).await.granted_ttl, 600);
    for kind in TYPES {
        let keys = etcd.call(prefix(kind)).await.kvs;
        assert_eq!(pairs(&keys), [format!("{kind}leased="), format!("{kind}plain=new")]);
        assert_eq!((keys[0].lease, keys[1].version), (5, 2));
        assert!(etcd.watch(kind, seen).await.next().await.compact_revision > seen);
        assert!(etcd.put(&format!("{kind}later"), "").await > seen);
    }
    let mut watch = etcd.watch(TYPES[0], 0).await;
    etcd.call(LeaseRevokeRequest { id: 5 }).await;
    assert_eq!(pairs(&watch.versions(1).await), [format!("{}leased=", TYPES[0])]);
}

async fn highest(etcd: &Etcd) -> i64 {
    etcd.revision(TYPES[3]).await.max(etcd.revision(TYPES[0]).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_leases_outlast_reshardings_and_kills() {
    let mut cluster = start(Shape::default(), &["--layout", "kubernetes"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let mut watches = Vec::new();
    for kind in TYPES {
        watches.push((kind, etcd.watch(kind, 0).await));
    }
    fill(&etcd).await;
    let across = TxnRequest {
        success: TYPES.map(|kind| put(kind, "").into()).to_vec(),
        ..Default::default()
    };
    assert!(etcd.refusal(across).await.contains("several resource types"));
    reshard(&cluster, 5).await;
    cluster.kill(2);
    for kind in TYPES {
        // A write that was on its way to the dead node has an unknown outcome, and a read is repeated.
        etcd.call(prefix(kind)).await;
        etcd.put(&format!("{kind}plain"), "last").await;
    }
    etcd.call(LeaseRevokeRequest { id: 5 }).await;
    for (kind, mut watch) in watches {
        let versions = watch.versions(5).await;
        let expected = ["plain=old", "plain=new", "leased=", "plain=last", "leased="]
            .map(|it| format!("{kind}{it}"));
        assert_eq!(pairs(&versions), expected);
        assert!(versions.is_sorted_by(|one, next| one.mod_revision < next.mod_revision));
        let past = RangeRequest { revision: versions[0].mod_revision, ..prefix(kind) };
        assert_eq!(pairs(&etcd.call(past).await.kvs), expected[..1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn longest_values_are_written_and_resharded_with_the_smallest_segments() {
    let flags = vec!["--segment-mib", "9", "--etcd-max-request-bytes", "3000KiB"];
    let shape = Shape { flags, ..Shape::one_node() };
    let cluster = start(shape, &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    // A copier reads the first value and the second together.
    let values = [("a", 510 << 10), ("b", ETCD_REQUEST_BYTES_MAX - 64), ("c", 1 << 20)];
    for (key, bytes) in values {
        etcd.put(key, &key.repeat(bytes)).await;
    }
    reshard(&cluster, 1).await;
    reshard(&cluster, 2).await;
    for (key, bytes) in values {
        assert!(etcd.call(prefix(key)).await.kvs[0].value == key.repeat(bytes), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_copies_and_recoveries_go_on_above_all_revisions() {
    for layout in ["etcd", "kubernetes"] {
        let mut cluster = start(Shape::one_node(), &["--layout", layout]).await;
        let (etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
        fill(&etcd).await;
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let place = dir.path().display().to_string();
        run(&["backup", "create", "--endpoint", &at, &place]).await;
        run(&["backup", "restore", "--ns", "one=copy", "--endpoint", &at, &place]).await;
        let seen = highest(&etcd).await;
        check_moved(&Etcd::at(&cluster, 1, "copy").await, seen).await;

        if layout == "etcd" {
            run(&["ns", "delete", "--yes", "copy", "--endpoint", &at]).await;
            let from = cluster.etcd_url(1, "one");
            let copy = [
                "etcd",
                "copy",
                "--from",
                &from,
                "--layout",
                "kubernetes",
                "--endpoint",
                &at,
                "copy",
            ];
            assert!(run(&copy).await.contains("verified 8 keys"));
            check_moved(&Etcd::at(&cluster, 1, "copy").await, seen).await;
            assert!(!tetrarch(&copy).await.success, "the namespace has keys");
        }

        cluster.kill_all();
        let left = cluster.node(1).data_dir.clone();
        let new = left.with_extension("new");
        run(&[
            "recover",
            "--yes",
            "--from",
            left.to_str().unwrap(),
            "--data-dir",
            new.to_str().unwrap(),
        ])
        .await;
        cluster.continue_with(1, &new);
        check_moved(&Etcd::at(&cluster, 1, "one").await, seen).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_hold_in_every_branch_and_for_watches() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (mut etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    run(&["auth", "set-role", "--rule", "one/own/:all", "--endpoint", &at, "clerk"]).await;
    run(&["auth", "set-user", "--role", "clerk", "--endpoint", &at, "ann"]).await;
    let token = run(&["auth", "create-token", "--endpoint", &at, "ann"]).await;
    run(&["auth", "set-role", "--rule=one:read", "--rule=default:all", "--endpoint", &at, "guest"])
        .await;
    run(&["auth", "set-user", "--role", "guest", "--endpoint", &at, "bob"]).await;
    let reader = run(&["auth", "create-token", "--endpoint", &at, "bob"]).await;
    run(&["auth", "require", "--endpoint", &at]).await;
    assert_eq!(etcd.refusal(prefix("own/")).await, "user name is empty");
    assert!(etcd.0.authenticate("ann", "wrong").await.is_err());
    etcd.0.authenticate("ann", token.trim()).await.unwrap();
    let revision = etcd.put("own/a", "").await;
    // The gateway gets the token without a scheme.
    let read = reqwest::Client::new().post(format!("{}/v3/kv/range", cluster.etcd_url(1, "one")));
    let read = read.header("authorization", token.trim()).body(r#"{"key":"b3duL2E="}"#);
    assert_eq!(read.send().await.unwrap().status(), 200);
    let inner = TxnRequest { failure: vec![put("other", "").into()], ..TxnRequest::default() };
    let failure = vec![RequestOp { request_txn: Some(inner), ..RequestOp::default() }];
    for refusal in [
        etcd.refusal(TxnRequest { failure, ..TxnRequest::default() }).await,
        etcd.refusal(prefix("own")).await,
        etcd.refusal(CompactionRequest { revision, physical: false }).await,
    ] {
        assert_eq!(refusal, "permission denied");
    }
    assert_eq!(etcd.watch("own/", revision).await.versions(1).await.len(), 1);
    let (mut sender, mut receiver) = etcd.0.stream::<WatchRequest>().await.unwrap();
    sender.send(&WatchCreateRequest { key: bytes("other"), ..Default::default() }.into()).unwrap();
    let refused = receiver.next().await.unwrap().unwrap();
    assert!(refused.canceled && refused.cancel_reason.contains("permission denied"), "{refused:?}");
    etcd.call(LeaseGrantRequest { id: 1, ttl: 700 }).await;
    etcd.0.authenticate("bob", reader.trim()).await.unwrap();
    assert_eq!(etcd.refusal(LeaseGrantRequest { id: 2, ttl: 700 }).await, "permission denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_has_no_lease_that_was_revoked_before_its_moment() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place = dir.path().display().to_string();
    let mut archive = tokio::process::Command::from(crate::support::node::binary());
    archive.args(["backup", "archive", "--every", "200ms", "--endpoint", &at, &place]);
    fill(&etcd).await;
    let mut archive = archive.kill_on_drop(true).spawn().unwrap();
    later_moment(&place).await;
    etcd.call(LeaseGrantRequest { id: 6, ttl: 700 }).await;
    etcd.call(PutRequest { lease: 6, ..put("later", "") }).await;
    etcd.call(LeaseRevokeRequest { id: 5 }).await;
    let moment = later_moment(&place).await;
    archive.kill().await.unwrap();
    run(&["backup", "restore", "--at", &moment, "--ns", "one=copy", "--endpoint", &at, &place])
        .await;
    let copy = Etcd::at(&cluster, 1, "copy").await;
    assert_eq!(copy.call(LeaseKeepAliveRequest { id: 5 }).await.ttl, 0);
    assert_eq!(copy.call(LeaseKeepAliveRequest { id: 6 }).await.ttl, 700);
    assert_eq!(copy.call(prefix("/")).await.count, 4);
    assert!((etcd.put("after", "").await..10_i64.pow(14)).contains(&copy.revision("a").await));
}

/// Runs on one thread, so that no response arrives between a report of progress and the copy's next look at `stop`.
#[tokio::test(flavor = "current_thread")]
async fn a_stopped_copy_leaves_the_one_that_has_taken_over() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, at, from) =
        (Etcd::at(&cluster, 1, "one").await, cluster.url(1), cluster.etcd_url(1, "one"));
    fill(&etcd).await;
    let options =
        ClientOptions { endpoints: vec![at.clone()], timeout: RESPONSE_MAX, pinned: true };
    let connect = || Client::new(options.clone(), &Env::system()).unwrap();
    let client = connect();
    let layout = Some("etcd".to_owned());
    let namespace = NamespaceCreate { name: "copy".to_owned(), layout, ..Default::default() };
    let (backup, stop) = (format!("etcd-{}", etcd.revision("a").await), Notify::new());
    let source =
        RestoreSource { backup, namespace: "copy".to_owned(), steps: 1, ..Default::default() };
    let other = RestoreBegin::new(vec![RestoreTarget::new(namespace.clone(), source)], 0);
    let take_over = |_: u64, _: &str| {
        let begin = async { connect().begin_restore(&other).await.unwrap() };
        std::thread::scope(|scope| drop(scope.spawn(|| Runtime::new().unwrap().block_on(begin))));
        stop.notify_one();
    };
    let stopped = copy_etcd(&etcd.0, &client, &namespace, &take_over, stop.notified()).await;
    std::assert_matches!(stopped, Err(EtcdCopyError::NotDeleted(_)));
    assert_eq!(client.restores().await.unwrap().unfinished.len(), 1);

    // A copy that nothing has taken over deletes what it has written.
    let stop = Notify::new();
    let stopped =
        copy_etcd(&etcd.0, &client, &namespace, &|_, _| stop.notify_one(), stop.notified()).await;
    std::assert_matches!(stopped, Err(EtcdCopyError::Stopped));
    assert!(client.restores().await.unwrap().unfinished.is_empty());

    let copy = ["etcd", "copy", "--from", &from, "--endpoint", &at, "copy"];
    let (one, other) = tokio::join!(tetrarch(&copy), tetrarch(&copy));
    assert!(one.success != other.success, "{}{}", one.stderr, other.stderr);
    check_moved(&Etcd::at(&cluster, 1, "copy").await, highest(&etcd).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_without_a_block_of_the_history_keeps_keys_and_leases() {
    for layout in ["etcd", "kubernetes"] {
        let mut cluster =
            start(Shape { groups: Some(1), ..Shape::one_node() }, &["--layout", layout]).await;
        let etcd = Etcd::at(&cluster, 1, "one").await;
        fill(&etcd).await;
        // The block of this past version has no other row.
        let marked = "damaged ".repeat(1_000);
        etcd.put("/registry/minions/a", &marked).await;
        let seen = etcd.put("/registry/minions/a", "").await.max(highest(&etcd).await);
        cluster.terminate_all().await;
        let first = cluster.node(1).data_dir.clone();
        let [second, third] = ["second", "third"].map(|name| first.with_extension(name));
        // The log of a recovered directory has no entry that could replace a lost row.
        recover(&[&first], &second, &[]).await;
        cluster.continue_with(1, &second);
        let seen = highest(&Etcd::at(&cluster, 1, "one").await).await.max(seen);
        cluster.terminate_all().await;
        damage(&second, |bytes| {
            let at = bytes.windows(16).position(|found| found == &marked.as_bytes()[..16]).unwrap();
            bytes[at] ^= 1;
        });
        recover(&[&second], &third, &[]).await;
        cluster.continue_with(1, &third);
        let etcd = Etcd::at(&cluster, 1, "one").await;
        check_moved(&etcd, seen).await;
        assert_eq!(highest(&etcd).await < 10_i64.pow(14), layout == "etcd");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_of_a_clock_that_was_ahead_are_exceeded_after_a_recovery() {
    let shape = Shape { flags: vec!["--lab-seed", "1"], ..Shape::one_node() };
    let mut cluster = start(shape, &["--layout", "kubernetes"]).await;
    let lab = reqwest::Client::new().put(format!("{}/internal/lab", cluster.url(1)));
    let ahead = lab.json(&serde_json::json!({"clock_ms": 30 * 86_400_000_u64})).send().await;
    assert!(ahead.unwrap().status().is_success());
    let etcd = Etcd::at(&cluster, 1, "one").await;
    fill(&etcd).await;
    let seen = highest(&etcd).await;
    assert!(seen.unsigned_abs() > (Env::system().clock.wall_ms() + 86_400_000) * 1_000);
    cluster.kill_all();
    let left = cluster.node(1).data_dir.clone();
    recover(&[&left], &left.with_extension("new"), &[]).await;
    cluster.continue_with(1, &left.with_extension("new"));
    check_moved(&Etcd::at(&cluster, 1, "one").await, seen).await;
}
