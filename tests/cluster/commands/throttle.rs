//! Imports and restores slow down while the cluster is overloaded, and then complete.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::keys::transactions::run;
use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

/// Starts a proxy of a node, and returns its URL. It answers 503 itself if `refusal` gives a code for a request's path
/// and length.
pub(crate) async fn refusing_proxy(
    node: String,
    refusal: impl Fn(&str, usize) -> Option<&'static str> + Send + Sync + 'static,
) -> (String, AbortOnDropHandle<()>) {
    let shared = Arc::new((node, refusal, Api::new()));
    let router = axum::Router::new().fallback(move |request: Request| async move {
        let ((node, refusal, api), (head, body)) = (&*shared, request.into_parts());
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        if let Some(code) = refusal(head.uri.path(), body.len()) {
            let problem = json!({"type": "", "title": "", "status": 503, "detail": "busy", "code": code,
                "outcome": "not_applied", "request_id": ""});
            let media_type = [("content-type", "application/problem+json")];
            return (StatusCode::SERVICE_UNAVAILABLE, media_type, problem.to_string()).into_response();
        }
        let url = format!("{node}{}", head.uri.path_and_query().unwrap());
        let answer = api.request(head.method, &url).headers(head.headers).body(body).send().await;
        Response::<reqwest::Body>::from(answer.unwrap()).into_response()
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serve = async move { axum::serve(listener, router).await.unwrap() };
    (url, AbortOnDropHandle::new(tokio::spawn(serve)))
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_writes_shrink_until_the_cluster_takes_them() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (url, files) = (cluster.url(1), tempfile::tempdir().unwrap());
    let (proxy, _task) =
        refusing_proxy(url.clone(), |_, bytes| (bytes > 40_000).then_some("overloaded")).await;
    let path = |name: &str| files.path().join(name).display().to_string();
    for field in ["key", "put"] {
        let line =
            |n| format!("{}\n", json!({field: format!("{field}{n}"), "value": "v".repeat(2_000)}));
        std::fs::write(path(field), String::from_iter((0..50).map(line))).unwrap();
    }
    let slowly = async |args: &[&str]| {
        let done = tetrarch(&[args, &["--endpoints-only", "--endpoint", &proxy]].concat()).await;
        // An import's requests have the records that were read by then, which may be few.
        assert!(
            done.success && (args[1] == "import" || done.stderr.contains("slowing down")),
            "{done:?}"
        );
    };
    slowly(&["kv", "import", "--concurrency=1", &path("key")]).await;
    slowly(&["kv", "batch", &path("put")]).await;
    run(&["backup", "create", &path("backup"), "--endpoint", &url]).await;
    slowly(&["backup", "restore", &path("backup"), "--ns", "default=copy"]).await;
    assert_eq!(run(&["kv", "count", "--ns", "copy", "--endpoint", &url]).await.trim(), "100");
}
