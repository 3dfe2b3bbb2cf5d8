//! Moves from and to etcd: the certificates of its clients, the checks of a copy, and the digits of revisions.

use serde_json::Value;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::tls::{ClientFiles, ClientTls};
use tetrarch::wire::NamespaceCreate;
use tetrarch_backup::{EtcdCopyError, copy_etcd};
use tetrarch_model::floor::SHORT_REVISION_MAX;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::*;
use crate::recovery::salvage::recover;
use crate::released::archive::{archive, unpack};
use crate::security::tls::{self, DAY};
use crate::support::command::tetrarch;
use crate::support::node::Node;
use crate::support::ports;

#[tokio::test(flavor = "multi_thread")]
async fn certificates_of_etcd_open_only_its_listener() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let [own, theirs] = ["own", "theirs"].map(|name| tls::authority(&root.path().join(name)));
    let (ports, mut flags) = (ports::free(2), tls::flags(&tls::certificate(&own, 1), "optional"));
    flags.push(format!("--founders=1=127.0.0.1:{}", ports[0]));
    flags.push(format!("--etcd-listen=one=127.0.0.1:{}", ports[1]));
    flags.push(format!("--etcd-trusted-ca={}", theirs.authority().display()));
    let mut node = Node::new(1, ports[0], &root.path().join("data"), root.path(), &flags);
    node.start();
    let (at, native) = (node.url(), tls::secure(&node.url()));
    tls::wait_ready(&tls::client(&own, vec![native.clone()]), &mut node).await;
    run(&["ns", "create", "one", "--layout=etcd", "--endpoint", &at]).await;

    let anonymous = ClientFiles::default().authority(own.authority());
    let [admin, stranger] = [(&theirs, "admin"), (&own, "stranger")].map(|(ca, name)| {
        let files = ca.create_client(name, DAY).unwrap();
        anonymous.clone().certificate(files.certificate, files.key)
    });
    let peer = tls::certificate(&theirs, 2);
    let peer = anonymous.clone().certificate(peer.certificate, peer.key);
    let connect = async |scheme: &str, files: &ClientFiles| {
        let (url, tls) =
            (format!("{scheme}://127.0.0.1:{}", ports[1]), ClientTls::load(files).unwrap());
        let client = EtcdClient::connect(&url, Some(&tls), &Env::system()).await?;
        client.call(&prefix("a")).await.map(|_| Etcd(client))
    };
    let first = connect("https", &admin).await.unwrap();
    assert!(
        connect("https", &anonymous).await.is_err() && connect("http", &anonymous).await.is_err()
    );
    let has_warned =
        async || node.log().contains("anybody can read").then_some(()).ok_or_else(|| node.tail());
    wait_until("the node reports its open native port", has_warned).await;
    let key = theirs.authority().with_file_name("ca-key.pem");
    assert!(
        connect("https", &anonymous.clone().certificate(theirs.authority(), key)).await.is_err()
    );
    let has_cause =
        async || node.log().contains("CA:TRUE").then_some(()).ok_or_else(|| node.tail());
    wait_until("the node reports the refused certificate", has_cause).await;

    run(&["auth", "require", "--endpoint", &at]).await;
    assert!(connect("https", &stranger).await.is_err());
    let second = connect("https", &peer).await.unwrap();
    let mut watch = second.watch("a", 0).await;
    first.call(LeaseGrantRequest { id: 5, ttl: 600 }).await;
    first.call(PutRequest { lease: 5, ..put("a", "1") }).await;
    second.call(LeaseRevokeRequest { id: 5 }).await;
    assert_eq!(pairs(&watch.versions(2).await), ["a=1", "a="]);
    for (files, is_accepted) in [(&stranger, true), (&admin, false), (&peer, false)] {
        assert_eq!(tls::client_with(files, vec![native.clone()]).ready(&native).await, is_accepted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_grow_within_14_digits() {
    let mut cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, at, from) =
        (Etcd::at(&cluster, 1, "one").await, cluster.url(1), cluster.etcd_url(1, "one"));
    let mut seen = etcd.put("kept", "").await;
    let kept = etcd.call(prefix("kept")).await.kvs;
    let mut check = async |cluster: &Cluster| {
        let copy = Etcd::at(cluster, 1, "copy").await;
        assert_eq!(copy.call(prefix("kept")).await.kvs, kept);
        assert!(copy.watch("k", seen + 1).await.next().await.compact_revision > seen);
        seen = copy.put("later", "").await;
        assert!(seen.unsigned_abs() <= SHORT_REVISION_MAX, "{seen}");
        seen
    };
    run(&["etcd", "copy", "--from", &from, "--endpoint", &at, "copy"]).await;
    check(&cluster).await;
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place = dir.path().display().to_string();
    run(&["backup", "create", "--endpoint", &at, &place]).await;
    // The second restore stands for one whose clock was ahead.
    for above in [0, 90_000_000_000_000, 0] {
        run(&["ns", "delete", "--yes", "copy", "--endpoint", &at]).await;
        let flag = format!("--etcd-revisions-above={above}");
        run(&["backup", "restore", "--ns=copy", &flag, "--endpoint", &at, &place]).await;
        assert!(check(&cluster).await > above);
    }
    cluster.kill_all();
    let left = cluster.node(1).data_dir.clone();
    recover(&[&left], &left.with_extension("new"), &[]).await;
    cluster.continue_with(1, &left.with_extension("new"));
    check(&cluster).await;
    let at = cluster.url(1);
    run(&["ns", "delete", "--yes", "one", "--endpoint", &at]).await;
    run(&["ns", "create", "one", "--layout=etcd", "--endpoint", &at]).await;
    let first = Etcd::at(&cluster, 1, "one").await.put("a", "").await.unsigned_abs();
    assert!((1 << 40..SHORT_REVISION_MAX).contains(&first), "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_lead_out_of_all_partitions_and_only_into_a_fit_target() {
    let cluster = start(Shape::one_node(), &["--layout", "kubernetes"]).await;
    let (etcd, at, url) =
        (Etcd::at(&cluster, 1, "one").await, cluster.url(1), cluster.etcd_url(1, "copy"));
    etcd.call(LeaseGrantRequest { id: -5, ttl: 600 }).await;
    etcd.call(PutRequest { lease: -5, ..put("/registry/events/a", "1") }).await;
    let seen = etcd.put("/registry/pods/a", "2").await;
    run(&["ns", "create", "copy", "--layout=etcd", "--endpoint", &at]).await;
    let back = ["etcd", "copy", "--json", "--to", &url, "--endpoint", &at, "one"];
    let result: Value = serde_json::from_str(&run(&back).await).unwrap();
    assert!(result["bump_revision"].as_i64().unwrap() > seen);
    let keys = Etcd::at(&cluster, 1, "copy").await.call(prefix("/")).await.kvs;
    assert_eq!(pairs(&keys), ["/registry/events/a=1", "/registry/pods/a=2"]);
    assert_eq!(keys[0].lease, -5);
    assert!(tetrarch(&back).await.stderr.contains("has 2 keys"));

    run(&["ns", "create", "small", "--layout=etcd", "--quota=9", "--endpoint", &at]).await;
    let refused = tetrarch(&["etcd", "copy", "--from", &url, "--endpoint", &at, "small"]).await;
    assert!(!refused.success && refused.stderr.contains("the quota is 9"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_fails_for_a_write_meanwhile_but_not_for_an_ended_lease() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, at) = (Etcd::at(&cluster, 1, "one").await, cluster.url(1));
    let options = ClientOptions { endpoints: vec![at], timeout: RESPONSE_MAX, pinned: true };
    let client = Client::new(options, &Env::system()).unwrap();
    etcd.call(LeaseGrantRequest { id: 5, ttl: 600 }).await;
    etcd.call(PutRequest { lease: 5, ..put("leased", "") }).await;
    etcd.put("plain", "first").await;
    for (name, is_written) in [("expired", false), ("written", true)] {
        let change = async || {
            if is_written {
                etcd.call(put("plain", "second")).await;
            } else {
                etcd.call(LeaseRevokeRequest { id: 5 }).await;
            }
        };
        let progress = |_: u64, what: &str| {
            if what == "comparing" {
                block_in_place(|| Handle::current().block_on(change()));
            }
        };
        let layout = Some("etcd".to_owned());
        let namespace = NamespaceCreate { name: name.to_owned(), layout, ..Default::default() };
        match copy_etcd(&etcd.0, &client, &namespace, &progress, std::future::pending()).await {
            Ok(copied) => assert!(!is_written && copied.later_revisions > 0, "{copied:?}"),
            Err(error) => {
                assert!(is_written && matches!(error, EtcdCopyError::Written(_)), "{error}");
            }
        }
        assert_eq!(client.namespace_document(name).await.is_err(), is_written);
    }
}

/// Release 0.3.0 may have restored or recovered the same data before, with 16 digits.
#[tokio::test(flavor = "multi_thread")]
async fn data_from_before_the_upgrade_gets_long_revisions() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    unpack(&archive("tests/released", "0.3.0"), dir.path());
    let backups = TempDir::with_prefix("tetrarch-test-").unwrap();
    unpack(&archive("tests/released/backups", "0.3.0"), backups.path());
    let place = backups.path().display().to_string();
    let check = async |cluster: &Cluster| {
        let view = cluster.api.get_path(&cluster.url(1), "/v1/namespaces/etcd").await.unwrap();
        let view: Value = serde_json::from_str(&view.text()).unwrap();
        assert!(view["revision_floor"].as_u64() > Some(SHORT_REVISION_MAX), "{view}");
    };

    let mut new = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let restored =
        tetrarch(&["backup", "restore", "--ns=etcd", "--endpoint", &new.url(1), &place]).await;
    assert!(restored.success && restored.stderr.contains("16 digits"), "{restored:?}");
    check(&new).await;

    let left = [1, 2].map(|node| dir.path().join(format!("node-{node}")));
    recover(&[&left[0], &left[1]], &dir.path().join("new"), &[]).await;
    new.continue_with(1, &dir.path().join("new"));
    new.wait_ready(1).await;
    run(&["cluster", "finalize", "--endpoint", &new.url(1)]).await;
    check(&new).await;
}
