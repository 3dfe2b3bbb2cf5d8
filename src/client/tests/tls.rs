//! Tests of connections with TLS, against servers that note what they are asked.

use http_body_util::Full;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use tetrarch_tls::{CertificateDirectory, NodeTls};
use tetrarch_types::NodeId;

const DAY: Duration = Duration::from_secs(86_400);

/// An authority with a node, and a user's certificate.
struct Certificates {
    directory: CertificateDirectory,
    node: NodeTls,
    _root: TempDir,
}

impl Certificates {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let clock = Env::tokio().clock;
        let directory = CertificateDirectory::new(root.path(), &*clock);
        directory.create_authority().unwrap();
        let files = directory.create_node(NodeId(1), &["127.0.0.1".into()], DAY).unwrap();
        let node = NodeTls::load(files, NodeId(1), &*clock).unwrap();
        Self { directory, node, _root: root }
    }

    fn client(&self, endpoints: &[&str]) -> Client {
        let files = ClientFiles::default().authority(self.directory.authority());
        self.client_with(&files, endpoints)
    }

    fn client_with(&self, files: &ClientFiles, endpoints: &[&str]) -> Client {
        let options = ClientOptions {
            endpoints: endpoints.iter().map(|url| (*url).to_owned()).collect(),
            timeout: Duration::from_secs(20),
            pinned: false,
        };
        let tls = Some(ClientTls::load(files).unwrap());
        let connections = ConnectionOptions { tls, ..Default::default() };
        Client::with_connections(connections, options, &Env::tokio()).unwrap()
    }
}

/// What a server was asked: the version, the path, and whether the client had a certificate.
type Seen = Arc<Mutex<Vec<(Version, String, bool)>>>;

/// Starts a server with these protocols. It names `leader` with a 503, if there is one.
async fn start(
    certificates: &Certificates,
    protocols: &[&str],
    leader: Option<String>,
) -> (String, Seen) {
    let mut config = rustls::ServerConfig::clone(&certificates.node.server());
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let seen = Seen::default();
    let noted = Arc::clone(&seen);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, noted, leader) = (acceptor.clone(), Arc::clone(&noted), leader.clone());
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
                let service = service_fn(move |request: Request<hyper::body::Incoming>| {
                    let path = request.uri().path().to_owned();
                    noted.lock().push((request.version(), path, has_certificate));
                    let response = Response::builder().header(wire::REQUEST_ID, "r");
                    let response = match &leader {
                        None => response.body(Full::new(Bytes::from("value"))),
                        Some(leader) => response.status(503).header(KV_LEADER, leader).body(
                            serde_json::json!({"type": "t", "title": "t", "status": 503,
                                "detail": "d", "code": "not_leader", "outcome": "not_applied",
                                "request_id": "r"})
                            .to_string()
                            .into(),
                        ),
                    };
                    std::future::ready(Ok::<_, !>(response.unwrap()))
                });
                let stream = TokioIo::new(stream);
                if is_http2 {
                    let server = http2::Builder::new(TokioExecutor::new());
                    drop(server.serve_connection(stream, service).await);
                } else {
                    drop(http1::Builder::new().serve_connection(stream, service).await);
                }
            });
        }
    });
    (url, seen)
}

async fn get(client: &Client) -> Result<Bytes, ClientError> {
    client.get("default", b"a", ReadMode::Linearizable).await.map(|got| got.unwrap().value)
}

#[tokio::test]
async fn requests_go_over_tls_with_the_wanted_version() {
    let certificates = Certificates::new();
    let made = certificates.directory.create_client("ada", DAY).unwrap();
    let trusts = ClientFiles::default().authority(certificates.directory.authority());
    let ada = trusts.clone().certificate(made.certificate, made.key);
    let (url, seen) = start(&certificates, &["h2", "http/1.1"], None).await;
    for (files, has_certificate) in [(trusts, false), (ada, true)] {
        let client = certificates.client_with(&files, &[&url]);
        assert_eq!(get(&client).await.unwrap(), "value");
        assert_eq!(get(&client.with_http_version(HttpVersion::Http2)).await.unwrap(), "value");
        let seen = std::mem::take(&mut *seen.lock());
        assert!(seen.iter().all(|(_, _, had)| *had == has_certificate), "{seen:?}");
        let versions: Vec<_> =
            seen.iter().filter(|(_, path, _)| path.contains("/keys/")).map(|(v, ..)| *v).collect();
        assert_eq!(versions, [Version::HTTP_11, Version::HTTP_2]);
    }
    // A node or proxy without HTTP/2.
    let (url, seen) = start(&certificates, &["http/1.1"], None).await;
    let client = certificates.client(&[&url]).with_http_version(HttpVersion::Http2);
    assert_eq!(get(&client).await.unwrap(), "value");
    assert!(seen.lock().iter().all(|(version, ..)| *version == Version::HTTP_11));
}

#[tokio::test]
async fn leader_hint_uses_the_scheme_of_the_endpoints() {
    let certificates = Certificates::new();
    let (leader, seen) = start(&certificates, &["http/1.1"], None).await;
    let named = leader.replace("https://", "http://");
    let (follower, _) = start(&certificates, &["http/1.1"], Some(named)).await;
    let client = certificates.client(&[&follower, &leader]);
    assert_eq!(get(&client).await.unwrap(), "value");
    assert_eq!(seen.lock().len(), 1);
}

#[tokio::test]
async fn the_error_of_a_failed_handshake_says_what_to_do() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let (url, seen) = start(&certificates, &["http/1.1"], None).await;
    let short = RetryPolicy { refused_for: Some(Duration::ZERO), notify: None };
    let error = get(&others.client(&[&url]).with_retry_policy(short)).await.unwrap_err();
    assert!(error.to_string().contains("--ca-file"), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert!(seen.lock().is_empty());
    let strange = others.directory.create_client("ada", DAY).unwrap();
    let files = ClientFiles::default().authority(certificates.directory.authority());
    let files = files.certificate(strange.certificate, strange.key);
    let client = certificates.client_with(&files, &[&url]).with_retry_policy(short);
    let error = client.put("default", b"a", Bytes::new()).await.unwrap_err();
    assert!(error.to_string().contains("refuses the certificate"), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert!(seen.lock().is_empty());
    let (plain, _) = serve(Vec::new()).await;
    let plain = plain.replace("http://", "https://");
    let client = certificates.client(&[&plain]).with_retry_policy(short);
    let error = get(&client).await.unwrap_err();
    assert!(error.to_string().contains("use http://"), "{error}");
}

#[tokio::test]
async fn a_client_with_tls_files_sends_no_token_in_clear_text() {
    let certificates = Certificates::new();
    // It answers only after a handshake.
    let (url, seen) = start(&certificates, &["h2", "http/1.1"], None).await;
    let (bare, plain) = (url.replace("https://", ""), url.replace("https://", "http://"));
    assert_eq!(certificates.client(&[&bare]).endpoints(), [url]);
    for endpoint in [&bare, &plain] {
        for version in [HttpVersion::Http1, HttpVersion::Http2] {
            let client = certificates.client(&[endpoint]).with_http_version(version);
            assert_eq!(get(&client.with_token("secret").unwrap()).await.unwrap(), "value");
        }
    }
    // The response to this request has a token.
    let request = serde_json::from_value(serde_json::json!({"user": "admin"})).unwrap();
    certificates.client(&[&plain]).require_auth(&request).await.unwrap_err();
    assert!(seen.lock().iter().any(|(_, path, _)| path == "/v1/auth/require"));
}
