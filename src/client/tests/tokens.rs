//! Where a token goes without TLS, and that errors do not show it.

use std::io;

use futures_util::future::BoxFuture;

use super::*;

/// A network on which every node refuses connections. It records the URL of each request.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<String>>);

impl Transport for Recorder {
    fn send(
        &self,
        request: hyper::Request<connections::RequestBody>,
        _timeout: Option<Duration>,
    ) -> BoxFuture<'_, io::Result<hyper::Response<Bytes>>> {
        self.0.lock().push(request.uri().to_string());
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

fn recorded(endpoint: &str) -> (Client, Arc<Recorder>) {
    let recorder = Arc::new(Recorder::default());
    let transport = Some(Arc::clone(&recorder) as Arc<dyn Transport>);
    let connections = ConnectionOptions { transport, ..ConnectionOptions::default() };
    let options = options(&[endpoint], Duration::from_secs(1));
    (Client::with_connections(connections, options, &Env::tokio()).unwrap(), recorder)
}

#[track_caller]
fn assert_all_begin_with(recorder: &Recorder, base: &str) {
    let urls = recorder.0.lock();
    assert!(!urls.is_empty() && urls.iter().all(|url| url.starts_with(base)), "{base}: {urls:?}");
}

#[tokio::test(start_paused = true)]
async fn token_goes_without_tls_only_to_loopback_or_a_written_scheme() {
    for (endpoint, base) in [
        ("node-1:7101", "https://node-1:7101"),
        ("192.0.2.1:7101", "https://192.0.2.1:7101"),
        ("http://node-1:7101", "http://node-1:7101"),
        ("localhost:7101", "http://localhost:7101"),
        ("[::1]:7101", "http://[::1]:7101"),
    ] {
        let (client, recorder) = recorded(endpoint);
        assert!(client.endpoints()[0].starts_with("http://"), "{endpoint} without a token");
        let client = client.with_token("secret").unwrap();
        client.auth_self().await.unwrap_err();
        assert_all_begin_with(&recorder, base);
    }
}

#[tokio::test(start_paused = true)]
async fn first_token_of_a_cluster_is_protected_too() {
    let (client, recorder) = recorded("node-1:7101");
    let request = serde_json::from_value(serde_json::json!({"user": "admin"})).unwrap();
    client.require_auth(&request).await.unwrap_err();
    assert_all_begin_with(&recorder, "https://node-1:7101");
}

#[tokio::test]
async fn tunnel_does_not_permit_plain_http_to_advertised_addresses() {
    for (endpoint, advertised, url) in [
        ("127.0.0.1:7101", "node-2:7101", "https://node-2:7101"),
        ("http://127.0.0.1:7101", "node-2:7101", "https://node-2:7101"),
        ("127.0.0.1:7101", "127.0.0.1:7102", "http://127.0.0.1:7102"),
        ("node-1:7101", "node-2:7101", "https://node-2:7101"),
        ("http://node-1:7101", "node-2:7101", "http://node-2:7101"),
    ] {
        let (client, _recorder) = recorded(endpoint);
        let addresses = vec![advertised.to_owned()];
        let members = wire::MembersView { cluster: None, epoch: 1, addresses };
        client.inner.selector.update_members(&members);
        let client = client.with_token("secret").unwrap();
        assert_eq!(client.advertised_url(advertised), url, "{endpoint}");
        let learned_before = client.inner.selector.members_to_check(client.inner.env.clock.now());
        assert!(learned_before.iter().all(|member| member == url), "{learned_before:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn error_has_no_password_of_an_endpoint() {
    let (client, _recorder) = recorded("http://ann:hunter2@node-1:7101");
    let unreachable = client.auth_self().await.unwrap_err();
    let invalid = Client::new(options(&["ann:hunter2@node-1:7101"], TIMEOUT), &Env::tokio());
    for text in [unreachable.to_string(), invalid.unwrap_err().to_string()] {
        assert!(text.contains("node-1:7101") && !text.contains("hunter2"), "{text}");
    }
}
