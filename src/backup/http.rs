//! Sends the HTTP requests of object stores.
//!
//! Why it exists: the client that `object_store` would bring needs a library for cryptography that cannot
//! be built with gcc alone.
//!
//! Promises: a request ends when it makes no progress, and within [`REQUEST_MAX`] if it may rely on the lock. A
//! response is complete, or an error that the store's retries handle. A write into a full store is not retried.
//! A listing is complete, or an error (`listings`).
//! Relies on: requests that can all be repeated, since the name of an object determines its content. A store may
//! reject the retry of a write that it has made: see `uploads::put_once`.

mod listings;
mod progress;
mod redirects;
#[cfg(test)]
pub(super) mod test_store;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::header::{DATE, HeaderMap, HeaderValue};
use hyper::{Method, StatusCode, Uri};
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::Instant;

use super::limits::{
    CONNECT_MAX, CONNECTIONS_IDLE_MAX, REDIRECTS_MAX, REQUEST_MAX, REQUEST_WAIT_MAX, TRANSFER_LATE,
    TRANSFER_MAX, TRANSFER_RETRY_FOR, TRANSFER_TRIES,
};
use super::store_errors::CertificateRefused;
use progress::WatchedBody;
use tetrarch_client::HttpVersion;
use tetrarch_client::connections::{Connections, Resolver, Settings, request_body};
use tetrarch_tls::{ClientFiles, ClientTls, refusal_reason};

type Request = hyper::Request<Bytes>;
type Response = hyper::Response<Bytes>;

/// The hex digits in the name of a chunk.
const CHUNK_NAME_DIGITS: usize = 64;

const CONTENT_MD5: &str = "content-md5";

/// Marks the response about an object that exists, but cannot be read because of its storage class.
#[derive(Clone, Copy, Debug)]
pub(super) struct InArchive;

/// The time of a response by the clock of the store, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreTime(pub i64);

/// Creates the clients of an object store: one for its objects, and some for its credentials.
#[derive(Debug, Default)]
pub(super) struct Connector {
    /// The addresses at which Google's metadata service may be asked. The library also tries fixed ones.
    pub google_metadata: Vec<String>,
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Requests {
            plain: connections(None),
            encrypted: OnceLock::new(),
            google_metadata: self.google_metadata.clone(),
            needs_md5: AtomicBool::new(false),
        }))
    }
}

fn connections(tls: Option<ClientTls>) -> Connections {
    Connections::new(&Settings {
        version: HttpVersion::Http1,
        source: None,
        tls,
        resolver: Resolver::default(),
        connect_max: CONNECT_MAX,
        connect_tls_max: REQUEST_WAIT_MAX,
        idle_max: CONNECTIONS_IDLE_MAX,
    })
}

#[derive(Debug)]
struct Requests {
    plain: Connections,
    /// Created for the first `https` request: a machine without authorities can use other stores.
    encrypted: OnceLock<Connections>,
    google_metadata: Vec<String>,
    /// Whether the store has demanded a checksum, as a bucket with Object Lock does.
    needs_md5: AtomicBool,
}

#[async_trait]
impl HttpService for Requests {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.check_metadata(request.uri())?;
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let mut response = within_limits(&request, || self.send_with_checksum(&request)).await?;
        if request.method() == Method::PUT && is_full(&response) {
            let text =
                format!("{}: {}", response.status(), String::from_utf8_lossy(response.body()));
            return Err(fatal(io::Error::new(io::ErrorKind::StorageFull, text)));
        }
        listings::check(&request, &response).map_err(fatal)?;
        if let Some(time) = store_time(response.headers()) {
            response.extensions_mut().insert(time);
        }
        if is_in_archive(response.headers()) {
            response.extensions_mut().insert(InArchive);
        }
        Ok(response.map(HttpResponseBody::from))
    }
}

impl Requests {
    /// Refuses a request to Google's metadata service at an address that no variable names.
    fn check_metadata(&self, uri: &Uri) -> Result<(), HttpError> {
        let is_named =
            |named: &String| uri.authority().is_some_and(|given| given == named.as_str());
        if uri.path().starts_with("/computeMetadata/") && !self.google_metadata.iter().any(is_named)
        {
            return Err(fatal(
                "not sent: only the metadata service that GCE_METADATA_HOST or GCE_METADATA_IP names is \
                 asked, and it gave no credentials",
            ));
        }
        Ok(())
    }

    /// Sends a request, with the MD5 of its content if the store demands a checksum. Stores that speak the
    /// protocol of S3 all know this one, and some refuse the newer ones.
    async fn send_with_checksum(&self, request: &Request) -> Result<Response, HttpError> {
        let is_put = request.method() == Method::PUT;
        if !(is_put && self.needs_md5.load(Ordering::Relaxed)) {
            let response = self.send_and_follow(request.clone()).await?;
            if !(is_put && is_bad_request(&response, &["md5", "checksum"])) {
                return Ok(response);
            }
        }
        let mut request = request.clone();
        let md5 = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(request.body())));
        request.headers_mut().insert(CONTENT_MD5, md5.expect("Base64 is a valid header value"));
        let response = self.send_and_follow(request).await?;
        self.needs_md5.fetch_or(response.status().is_success(), Ordering::Relaxed);
        Ok(response)
    }

    async fn send_and_follow(&self, mut request: Request) -> Result<Response, HttpError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(request.clone()).await?;
            if let Some(reason) = temporary_failure(&request, &response) {
                return Err(transient(reason));
            }
            match redirects::follow(request, &response).map_err(fatal)? {
                Some(next) => request = next,
                None => return Ok(response),
            }
        }
        Err(fatal("the store redirects the request again and again"))
    }

    async fn send(&self, request: Request) -> Result<Response, HttpError> {
        let connections = match request.uri().scheme_str() {
            Some("https") => self.encrypted()?,
            _ => &self.plain,
        };
        let send = |request: hyper::Request<WatchedBody>| async move {
            let sent = connections.send(request.map(request_body));
            sent.await.map_err(|error| match tls_error(&error).filter(|_| error.is_connect()) {
                Some(refused @ rustls::Error::InvalidCertificate(_)) => {
                    fatal(CertificateRefused(refusal_reason(refused)))
                }
                Some(_) => fatal(error),
                None => transient(error),
            })
        };
        progress::exchange(request, send).await
    }

    fn encrypted(&self) -> Result<&Connections, HttpError> {
        if let Some(client) = self.encrypted.get() {
            return Ok(client);
        }
        let tls = ClientTls::load(&ClientFiles::default()).map_err(|_no_authority| {
            fatal(
                "this machine has no CA certificates: install the package ca-certificates, or set SSL_CERT_FILE to a \
                 file with the CA of the store",
            )
        })?;
        Ok(self.encrypted.get_or_init(|| connections(Some(tls))))
    }
}

/// Runs a request within its longest time. Repeats a transfer that breaks late: the library counts the time of
/// the transfer as time of retries, and would give up.
async fn within_limits<F>(request: &Request, send: impl Fn() -> F) -> Result<Response, HttpError>
where
    F: Future<Output = Result<Response, HttpError>>,
{
    let (within, mut tries) =
        if is_transfer(request) { (TRANSFER_MAX, TRANSFER_TRIES) } else { (REQUEST_MAX, 1) };
    let first = Instant::now();
    loop {
        let began = Instant::now();
        let sent = tokio::time::timeout(within, send()).await.unwrap_or_else(|_elapsed| {
            Err(transient(format!("the request took more than {} s", within.as_secs())))
        });
        tries -= 1;
        let is_transient = sent.as_ref().is_err_and(|error| error.kind() == HttpErrorKind::Request);
        let is_late = began.elapsed() >= TRANSFER_LATE && first.elapsed() < TRANSFER_RETRY_FOR;
        if !(is_transient && is_late && tries > 0) {
            return sent;
        }
    }
}

/// Returns whether a request reads or writes a chunk, or reads a manifest. It may outlast the lock.
fn is_transfer(request: &Request) -> bool {
    let path = request.uri().path();
    let digits = path.bytes().rev().take_while(u8::is_ascii_hexdigit).count();
    let is_chunk = digits >= CHUNK_NAME_DIGITS;
    match *request.method() {
        Method::PUT => is_chunk,
        // Google's names are percent-encoded as a whole.
        Method::GET => is_chunk || path.ends_with(".json") || path.ends_with("%2Ejson"),
        _ => false,
    }
}

/// Returns why a request should be repeated, if the library would take its response for final.
fn temporary_failure(request: &Request, response: &Response) -> Option<&'static str> {
    let has = |text: &str| String::from_utf8_lossy(response.body()).contains(text);
    let is_bulk_delete = request.method() == Method::POST && response.status().is_success();
    if is_bad_request(response, &["<code>requesttimeout</code>"]) {
        Some("the store has waited too long for the request")
    } else if response.status() == StatusCode::CONFLICT && has("<Code>OperationAborted</Code>") {
        Some("the store has aborted the request for a concurrent one")
    } else if is_bulk_delete && has("<Code>InternalError</Code>") {
        Some("the store has had an internal error")
    } else {
        None
    }
}

/// Returns whether a response has the status 400 and one of some words, in lower case.
fn is_bad_request(response: &Response, words: &[&str]) -> bool {
    response.status() == StatusCode::BAD_REQUEST && {
        let text = String::from_utf8_lossy(response.body()).to_ascii_lowercase();
        words.iter().any(|word| text.contains(word))
    }
}

/// Returns whether an object is in a class that needs a request and hours before a read. A copy that was brought
/// back does not count, since it expires.
fn is_in_archive(headers: &HeaderMap) -> bool {
    let is = |name, values: &[&str]| {
        headers.get(name).is_some_and(|found| values.iter().any(|value| found == value))
    };
    is("x-amz-storage-class", &["GLACIER", "DEEP_ARCHIVE"])
        || headers.contains_key("x-amz-archive-status")
        || is("x-ms-access-tier", &["Archive"])
}

/// Returns whether a response says that the store has no space for an object, or that a quota is used up.
fn is_full(response: &Response) -> bool {
    let status = response.status();
    let text = String::from_utf8_lossy(response.body());
    // MinIO's limit of the request rate is a quota too.
    let is_quota = text.contains("QuotaExceeded</Code>") && !text.contains("Throttle");
    status == StatusCode::INSUFFICIENT_STORAGE
        || (!status.is_success() && (is_quota || text.contains("XMinioStorageFull")))
}

/// Returns the time in the header `Date`.
fn store_time(headers: &HeaderMap) -> Option<StoreTime> {
    let date = OffsetDateTime::parse(headers.get(DATE)?.to_str().ok()?, &Rfc2822).ok()?;
    Some(StoreTime(date.unix_timestamp()))
}

/// Returns why a connection failed in its TLS handshake, as with an unknown certificate.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    match error.downcast_ref::<io::Error>() {
        Some(io) => tls_error(io.get_ref()?),
        None => error.downcast_ref().or_else(|| tls_error(error.source()?)),
    }
}

/// Returns an error after which the library repeats a request, whatever its method.
fn transient(error: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, error.into())
}

/// Returns an error after which the library does not repeat a request.
fn fatal(error: impl Into<Box<dyn Error + Send + Sync>>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Unknown, error.into())
}
