//! Tests of the requests to object stores. All requests go to stores that the tests start.

use std::cell::Cell;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use object_store::ObjectStoreExt;
use object_store::client::HttpRequestBody;
use tokio::time::sleep;

use super::test_store::{Act, TestStore, answer};
use super::*;
use crate::limits::{ANSWER_BYTES_MAX, CHUNK_BYTES_MAX, REQUEST_WAIT_MAX};

fn request(method: Method, uri: &str, length: usize) -> Request {
    hyper::Request::builder().method(method).uri(uri).body(vec![0; length].into()).unwrap()
}

fn chunk_uri() -> String {
    format!("http://store.invalid/b/chunks/aa/{}", "a".repeat(CHUNK_NAME_DIGITS))
}

#[tokio::test(start_paused = true)]
async fn slow_upload_goes_on_while_it_makes_progress() {
    let put = request(Method::PUT, &chunk_uri(), CHUNK_BYTES_MAX);
    // A line of 26 kbit/s, and a buffer that takes all at once and drains with 330 kbit/s.
    for (each, after) in [(20, 0), (0, 100)] {
        let line = async |request: hyper::Request<WatchedBody>| {
            let mut body = request.into_body();
            while body.frame().await.is_some() {
                sleep(Duration::from_secs(each)).await;
            }
            sleep(Duration::from_secs(after)).await;
            Ok(hyper::Response::new(Full::new(Bytes::new())))
        };
        within_limits(&put, || progress::exchange(put.clone(), line)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn download_ends_only_when_its_bytes_stop() {
    let download = async |pause: Duration| {
        let parts = stream::iter(0..50).then(move |_| async move {
            sleep(pause).await;
            Ok::<_, !>(Frame::data(Bytes::from_static(b"x")))
        });
        let send = async |_| Ok(hyper::Response::new(StreamBody::new(parts.boxed())));
        progress::exchange(request(Method::GET, &chunk_uri(), 0), send).await
    };
    assert_eq!(download(REQUEST_WAIT_MAX / 2).await.unwrap().body().len(), 50);
    assert_eq!(download(REQUEST_WAIT_MAX * 2).await.unwrap_err().kind(), HttpErrorKind::Request);
}

#[tokio::test(start_paused = true)]
async fn silent_store_and_endless_answer_are_errors() {
    let (put, began) = (request(Method::PUT, &chunk_uri(), 0), Instant::now());
    let silent = progress::exchange::<Full<Bytes>, _>(put.clone(), |_| std::future::pending());
    assert_eq!(silent.await.unwrap_err().kind(), HttpErrorKind::Request);
    assert_eq!(began.elapsed(), REQUEST_WAIT_MAX);
    let long = async |_| Ok(hyper::Response::new(Full::new(vec![0; ANSWER_BYTES_MAX + 1].into())));
    assert_eq!(progress::exchange(put, long).await.unwrap_err().kind(), HttpErrorKind::Unknown);
}

#[tokio::test(start_paused = true)]
async fn request_that_relies_on_the_lock_ends_in_time() {
    for (method, uri) in [
        (Method::PUT, "http://store.invalid/b/backups/2026-00000000000000ff.json"),
        (Method::PUT, "http://store.invalid/b/locks/add-00000000000000ff"),
        (Method::POST, "http://store.invalid/b?delete"),
        (Method::DELETE, &chunk_uri()),
    ] {
        let began = Instant::now();
        within_limits(&request(method, uri, 0), std::future::pending).await.unwrap_err();
        assert_eq!(began.elapsed(), REQUEST_MAX, "{uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_that_breaks_late_is_repeated() {
    let tries = Cell::new(0);
    let send = || async {
        tries.set(tries.get() + 1);
        sleep(Duration::from_secs(90)).await;
        Err(transient("reset"))
    };
    within_limits(&request(Method::PUT, &chunk_uri(), 0), send).await.unwrap_err();
    assert_eq!(tries.get(), TRANSFER_TRIES);
}

#[tokio::test]
async fn bucket_with_object_lock_gets_a_checksum() {
    let store = TestStore::start(|request| match request.headers().get(CONTENT_MD5) {
        Some(md5) if md5 == "kAFQmDzST7DWlj99KOF/cg==" => Act::Serve,
        _ => Act::Answer(answer(400, &[], "Content-MD5 HTTP header is required with Object Lock")),
    })
    .await;
    let bucket = store.open();
    for name in ["a", "b"] {
        bucket.put(&name.into(), "abc".into()).await.unwrap();
    }
    assert_eq!((store.names().len(), store.requests().len()), (2, 3));
}

#[tokio::test]
async fn redirect_takes_credentials_only_to_the_same_server() {
    let other = TestStore::start(|_| Act::Serve).await;
    let target = format!("{}/b/there", other.address);
    let store = TestStore::start(move |request| {
        let location = match request.uri().path() {
            "/b/first" => "/b/second",
            "/b/second" => &target,
            circle => circle,
        };
        Act::Answer(answer(307, &[("location", location)], ""))
    })
    .await;
    store.open().put(&"first".into(), "abc".into()).await.unwrap();
    let has = |request: &Request| {
        ["authorization", "x-amz-security-token"].map(|name| request.headers().contains_key(name))
    };
    assert_eq!(store.requests().iter().map(has).collect::<Vec<_>>(), [[true; 2]; 2]);
    assert_eq!(other.requests().iter().map(has).collect::<Vec<_>>(), [[false; 2]]);
    assert_eq!(other.requests()[0].body(), "abc");
    store.open().put(&"circle".into(), "abc".into()).await.unwrap_err();
}

/// It sends nothing.
#[test]
fn unsafe_redirects_are_refused() {
    let follow = |method, from, to| {
        redirects::follow(request(method, from, 1), &answer(307, &[("location", to)], ""))
    };
    follow(Method::GET, "https://a.invalid/", "https://b.invalid/").unwrap().unwrap();
    follow(Method::GET, "https://a.invalid/", "http://a.invalid/").unwrap_err();
    follow(Method::POST, "https://a.invalid/token", "https://b.invalid/").unwrap_err();
    follow(Method::GET, "http://a.invalid/", "http://169.254.0.1/").unwrap_err();
}

#[tokio::test]
async fn only_a_named_metadata_service_is_asked() {
    let start = || TestStore::start(|_| Act::Answer(answer(200, &[], "")));
    let (named, other) = (start().await, start().await);
    let google_metadata = vec![named.address.replace("http://", "")];
    let client = Connector { google_metadata }.connect(&ClientOptions::new()).unwrap();
    for (service, is_asked) in [(&named, true), (&other, false)] {
        let uri = format!("{}/computeMetadata/v1/instance", service.address);
        let get = request(Method::GET, &uri, 0).map(HttpRequestBody::from);
        assert_eq!(client.execute(get).await.is_ok(), is_asked);
        assert_eq!(service.requests().len(), usize::from(is_asked));
    }
}

#[tokio::test]
#[ignore = "long: the library pauses in real time"]
async fn throttled_request_is_repeated_more_than_a_few_times() {
    throttled(10).await;
}

#[tokio::test]
async fn throttled_request_is_repeated() {
    throttled(2).await;
}

async fn throttled(times: usize) {
    let answers = [(503, "<Code>SlowDown</Code>"), (400, "<Code>RequestTimeout</Code>")];
    let mut refusals = answers.into_iter().cycle().take(times);
    let refuse = |(status, text)| Act::Answer(answer(status, &[], text));
    let store = TestStore::start(move |_| refusals.next().map_or(Act::Serve, refuse)).await;
    store.open().put(&"a".into(), "abc".into()).await.unwrap();
    assert_eq!(store.requests().len(), times + 1);
}

#[tokio::test]
async fn aborted_write_and_failed_key_of_a_bulk_delete_are_repeated() {
    let failed_key = "<DeleteResult><Error><Key>a</Key><Code>InternalError</Code>\
                      <Message>try again</Message></Error></DeleteResult>";
    let mut acts = [
        Act::Answer(answer(409, &[], "<Error><Code>OperationAborted</Code></Error>")),
        Act::Serve,
        Act::Answer(answer(200, &[], failed_key)),
    ]
    .into_iter();
    let store = TestStore::start(move |_| acts.next().unwrap_or(Act::Serve)).await;
    let bucket = store.open();
    bucket.put(&"a".into(), "abc".into()).await.unwrap();
    bucket.delete(&"a".into()).await.unwrap();
    assert_eq!((store.names().len(), store.requests().len()), (0, 4));
}
