//! As much of S3 as backups use, on the loopback address, for tests.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use object_store::ObjectStore;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::{Request, Response};
use crate::buckets::{Variables, open_with};
use crate::location::{Bucket, Protocol};

/// The time by the store's clock, at which all objects were written.
const NOW: &str = "Thu, 24 Dec 2026 06:15:00 GMT";

/// What the store does with a request.
pub(crate) enum Act {
    Serve,
    Answer(Response),
    /// It does what the request asks for, and gives another answer.
    ServeAndAnswer(Response),
    /// It serves the request, and has an empty object with this name from another process afterwards.
    ServeAndAdd(String),
    /// It refuses each object of a bulk delete.
    Retain,
    /// It closes the connection.
    Close,
}

/// Returns an answer with a status, headers and a body.
pub(crate) fn answer(status: u16, headers: &[(&'static str, &str)], body: &str) -> Response {
    let mut response = Response::new(Bytes::copy_from_slice(body.as_bytes()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    for (name, value) in [("etag", "\"1\""), ("date", NOW)].iter().chain(headers) {
        response.headers_mut().insert(*name, value.parse().unwrap());
    }
    response
}

struct State {
    objects: BTreeMap<String, Bytes>,
    requests: Vec<Request>,
    act: Box<dyn FnMut(&Request) -> Act + Send>,
}

/// A store with the bucket `b`, in which all objects have the same age.
pub(crate) struct TestStore {
    pub address: String,
    state: Arc<Mutex<State>>,
    _serving: JoinSet<()>,
}

impl TestStore {
    pub(crate) async fn start(act: impl FnMut(&Request) -> Act + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let state = State { objects: BTreeMap::new(), requests: Vec::new(), act: Box::new(act) };
        let state = Arc::new(Mutex::new(state));
        let (shared, mut serving) = (Arc::clone(&state), JoinSet::new());
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let service =
                    hyper::service::service_fn(move |request| serve(Arc::clone(&state), request));
                let builder = hyper::server::conn::http1::Builder::new();
                connections.spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { address, state, _serving: serving }
    }

    pub(crate) fn bucket(protocol: Protocol) -> Bucket {
        Bucket { protocol, name: "b".to_owned(), prefix: String::new() }
    }

    /// Returns a client of the bucket, which signs its requests.
    pub(crate) fn open(&self) -> Arc<dyn ObjectStore> {
        let variables = Variables::of(&[
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", "token"),
            ("AWS_ENDPOINT_URL", &self.address),
        ]);
        open_with(&Self::bucket(Protocol::S3), &variables).unwrap()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.state.lock().requests.clone()
    }
}

async fn serve(
    state: Arc<Mutex<State>>,
    request: hyper::Request<Incoming>,
) -> io::Result<hyper::Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let request =
        Request::from_parts(head, body.collect().await.map_err(io::Error::other)?.to_bytes());
    let mut state = state.lock();
    state.requests.push(request.clone());
    match (state.act)(&request) {
        Act::Serve => Ok(apply(&mut state.objects, &request).map(Full::new)),
        Act::Answer(response) => Ok(response.map(Full::new)),
        Act::ServeAndAnswer(response) => {
            apply(&mut state.objects, &request);
            Ok(response.map(Full::new))
        }
        Act::ServeAndAdd(name) => {
            state.objects.insert(name, Bytes::new());
            Ok(apply(&mut state.objects, &request).map(Full::new))
        }
        Act::Retain => {
            let reason = "<Code>AccessDenied</Code><Message>protected by object lock</Message>";
            let row = |name| format!("<Error><Key>{name}</Key>{reason}</Error>");
            let rows: String = names_to_delete(&request).into_iter().map(row).collect();
            Ok(answer(200, &[], &format!("<DeleteResult>{rows}</DeleteResult>")).map(Full::new))
        }
        Act::Close => Err(io::Error::other("closed")),
    }
}

fn names_to_delete(request: &Request) -> Vec<&str> {
    let listed = str::from_utf8(request.body()).unwrap().split("<Key>");
    listed.filter_map(|rest| Some(rest.split_once("</Key>")?.0)).collect()
}

fn apply(objects: &mut BTreeMap<String, Bytes>, request: &Request) -> Response {
    let name = request.uri().path().strip_prefix("/b/").unwrap_or_default();
    match *request.method() {
        Method::PUT => {
            objects.insert(name.to_owned(), request.body().clone());
            answer(200, &[], "")
        }
        Method::POST => {
            let mut removed = String::new();
            for name in names_to_delete(request) {
                objects.remove(name);
                removed += &format!("<Deleted><Key>{name}</Key></Deleted>");
            }
            answer(200, &[], &format!("<DeleteResult>{removed}</DeleteResult>"))
        }
        _ if name.is_empty() => {
            let row = |(name, content): (&String, &Bytes)| {
                let (size, time) =
                    (content.len(), "<LastModified>2026-12-24T06:15:00Z</LastModified>");
                format!("<Contents><Key>{name}</Key><Size>{size}</Size>{time}</Contents>")
            };
            let mut query = url::form_urlencoded::parse(request.uri().query().unwrap().as_bytes());
            let prefix = query.find(|(key, _)| key == "prefix").unwrap_or_default().1;
            let listed = objects.iter().filter(|(name, _)| name.starts_with(&*prefix));
            let rows: String = listed.map(row).collect();
            let end = "<IsTruncated>false</IsTruncated>";
            answer(200, &[], &format!("<ListBucketResult>{rows}{end}</ListBucketResult>"))
        }
        _ => match objects.get(name) {
            Some(content) => {
                // The library of the server would leave out a length of 0 in the answer to `HEAD`.
                let length = content.len().to_string();
                answer(200, &[("content-length", &length)], "").map(|_| content.clone())
            }
            None => answer(404, &[], ""),
        },
    }
}
