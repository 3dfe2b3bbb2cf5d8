//! Through nginx and HAProxy every key and every lock is the one that was meant, large batches are
//! complete, and the paths in responses lead through the proxy.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use reqwest::Method;
use tetrarch::client::{BatchOp, BatchResult, Client, ClientOptions, LockOptions, ops};
use tetrarch::runtime::Env;
use tetrarch::wire::ScanPage;

use crate::support::cluster::{Cluster, Shape};
use crate::support::proxy::{Kind, Proxy};

const NAMES: [&str; 8] = [
    "/a/b",
    "http://host/page",
    "tenant/../admin",
    "a/./b",
    "a/b/",
    "a%2Fb?c#d e+f",
    "a\\b",
    "a\0",
];

fn client(url: &str) -> Client {
    let (endpoints, timeout) = (vec![url.to_owned()], Duration::from_secs(60));
    Client::new(ClientOptions { endpoints, timeout, pinned: true }, &Env::tokio()).unwrap()
}

/// Uses the client library through a proxy, and looks at the result at the node itself.
async fn check_client(cluster: &Cluster, proxy: &Proxy) {
    let (through, direct) = (client(&proxy.url), client(&cluster.url(1)));
    let names = NAMES.map(str::to_owned).into_iter().chain(["я".repeat(700), "ю".repeat(2_048)]);
    let names: BTreeSet<String> = names.collect();
    let options = LockOptions { ttl: Duration::from_secs(600), ..LockOptions::default() };
    for name in &names {
        through.put("default", name.as_bytes(), "v".into()).await.unwrap();
        let guard = through.lock("default", name, &options).await.unwrap();
        let holder = direct.lock_state("default", name).await.unwrap().holder;
        assert_eq!(holder.map(|holder| holder.token), Some(guard.token()), "{name:?}");
        guard.release().await.unwrap();
    }
    let page = cluster.api.get_path(&proxy.url, "/v1/ns/default/keys?fields=key").await.unwrap();
    let page: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
    let items = page["items"].as_array().unwrap().iter();
    let stored: BTreeSet<String> = items.map(|item| item["key"].as_str().unwrap().into()).collect();
    assert_eq!(stored, names);

    // More than the 1 MiB that nginx allows by default.
    let put = |n: u32| ops::put(format!("large/{n}").as_bytes(), &[b'x'; 50_000]);
    let puts = (0..30).map(move |n| BatchOp { op: put(n), ..BatchOp::default() });
    let results: Vec<BatchResult> =
        through.batch("default", stream::iter(puts)).try_collect().await.unwrap();
    assert_eq!(results.iter().map(|result| result.status).collect::<Vec<_>>(), [201; 30]);
}

/// Uses a proxy as other clients do, which put any key into the path and follow links.
async fn check_paths(cluster: &Cluster, proxy: &Proxy) {
    let (api, origin) = (&cluster.api, proxy.url.trim_end_matches("/kv"));
    let path = "/v1/ns/default/keys/x//y%2F..%2Fz";
    let put = api.request(Method::PUT, &format!("{}{path}", proxy.url)).body("v");
    let made = api.send(put).await.unwrap();
    assert_eq!((made.status, made.header("location")), (201, Some(&*format!("/kv{path}"))));
    assert_eq!(api.get_path(&cluster.url(1), path).await.unwrap().text(), "v");
    let first = api.get_path(&proxy.url, "/v1/ns/default/keys?limit=1").await.unwrap();
    let link = first.header("link").unwrap().split(['<', '>']).nth(1).unwrap();
    let second = api.get_path(origin, link).await.unwrap();
    assert_eq!(serde_json::from_slice::<ScanPage>(&second.body).unwrap().items.unwrap().len(), 1);
    let refused = api.request(Method::PUT, &format!("{}/v1/ns/none/keys/k", proxy.url));
    let refused = api.send(refused.body(vec![0; 1 << 20])).await.unwrap();
    assert_eq!(refused.problem().unwrap().code, "namespace_not_found");
}

async fn check(kind: Kind) {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let Some(proxy) = Proxy::start(kind, &cluster).await else { return };
    check_client(&cluster, &proxy).await;
    if kind != Kind::UsualNginx {
        check_paths(&cluster, &proxy).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_nginx_changes_nothing() {
    check(Kind::Nginx).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_haproxy_changes_nothing() {
    check(Kind::HaProxy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_works_through_nginx_with_its_defaults() {
    check(Kind::UsualNginx).await;
}
