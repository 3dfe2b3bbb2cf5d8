//! An S3 server for tests, with a proxy before it that delays, refuses or loses requests.
//!
//! Promises: it listens on 127.0.0.1 only, and ends with the value. Its objects are files, which a test
//! can read and damage.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::Service;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

const BUCKET: &str = "kv-backups";

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It reaches the server.
    None,
    /// It reaches the server later.
    Delay(Duration),
    /// It gets an error that asks for less load.
    Refuse,
    /// It gets an error that no retry mends.
    Deny,
    /// It gets an error that says that the store has no space.
    Full,
    /// The server does what it asks for, and the connection breaks before the response.
    Lose,
    /// It gets no response.
    Hang,
    /// It reaches the server when the test sets other faults.
    Hold,
}

/// Chooses the fault of a request by its method and its path.
type Chooser = Box<dyn FnMut(&Method, &str) -> Fault + Send>;

/// What the proxy does, and has done.
struct Proxy {
    server: S3Service,
    chooser: Mutex<Chooser>,
    faults: AtomicU64,
    /// Wakes held requests when the faults change.
    changed: tokio::sync::Notify,
}

impl Proxy {
    async fn answer(&self, request: Request<Incoming>) -> io::Result<Response<s3s::Body>> {
        // Created first, so that it misses no change.
        let changed = self.changed.notified();
        let fault = (self.chooser.lock())(request.method(), request.uri().path());
        if fault != Fault::None {
            self.faults.fetch_add(1, Ordering::SeqCst);
        }
        match fault {
            Fault::None | Fault::Lose => {}
            Fault::Delay(delay) => tokio::time::sleep(delay).await,
            Fault::Refuse => {
                let text = "<Error><Code>SlowDown</Code></Error>".to_owned();
                let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE);
                return response.body(text.into()).map_err(io::Error::other);
            }
            Fault::Deny => {
                let response = Response::builder().status(StatusCode::FORBIDDEN);
                return response.body(s3s::Body::empty()).map_err(io::Error::other);
            }
            Fault::Full => {
                // A client that is still sending would miss the response.
                s3s::Body::from(request.into_body())
                    .store_all_limited(usize::MAX)
                    .await
                    .map_err(io::Error::other)?;
                let response = Response::builder().status(StatusCode::INSUFFICIENT_STORAGE);
                return response.body(s3s::Body::empty()).map_err(io::Error::other);
            }
            Fault::Hang => std::future::pending().await,
            Fault::Hold => changed.await,
        }
        let response = Service::call(&self.server, request).await.map_err(io::Error::other)?;
        if fault == Fault::Lose { Err(io::Error::other("lost")) } else { Ok(response) }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service = hyper::service::service_fn(move |request| {
            let proxy = Arc::clone(&self);
            async move { proxy.answer(request).await }
        });
        let connection = hyper::server::conn::http1::Builder::new();
        // It ends with an error when a client is killed.
        connection.serve_connection(TokioIo::new(stream), service).await.ok();
    }
}

/// A running S3 server with one bucket.
pub(crate) struct S3Server {
    root: TempDir,
    proxy: Arc<Proxy>,
    /// The variables with which `tetrarch` uses it.
    pub(crate) variables: Vec<(&'static str, String)>,
    accepting: AbortHandle,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl S3Server {
    /// Starts a server without faults.
    pub(crate) async fn start() -> Self {
        let root = TempDir::with_prefix("tetrarch-test-").unwrap();
        std::fs::create_dir(root.path().join(BUCKET)).unwrap();
        let files = s3s_fs::FileSystem::new(root.path()).unwrap();
        let mut service = S3ServiceBuilder::new(files);
        service.set_auth(SimpleAuth::from_single("test-id", "test-secret"));
        let proxy = Arc::new(Proxy {
            server: service.build(),
            chooser: Mutex::new(Box::new(|_, _| Fault::None)),
            faults: AtomicU64::new(0),
            changed: tokio::sync::Notify::new(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let serving = Arc::clone(&proxy);
        let accepting = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(stream));
            }
        });
        let variables = vec![
            ("AWS_ACCESS_KEY_ID", "test-id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "test-secret".to_owned()),
            ("AWS_REGION", "us-east-1".to_owned()),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        Self { root, proxy, variables, accepting: accepting.abort_handle() }
    }

    /// Returns the address of a prefix, and the directory in which the server keeps its objects.
    pub(crate) fn place(&self, prefix: &str) -> (String, PathBuf) {
        (format!("s3://{BUCKET}/{prefix}"), self.root.path().join(BUCKET).join(prefix))
    }

    /// Chooses the faults of the next requests, and counts them anew.
    pub(crate) fn set_faults(&self, chooser: impl FnMut(&Method, &str) -> Fault + Send + 'static) {
        *self.proxy.chooser.lock() = Box::new(chooser);
        self.proxy.faults.store(0, Ordering::SeqCst);
        self.proxy.changed.notify_waiters();
    }

    /// Returns how many requests had a fault.
    pub(crate) fn faults(&self) -> u64 {
        self.proxy.faults.load(Ordering::SeqCst)
    }
}
