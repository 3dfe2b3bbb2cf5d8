//! Tests of listings that an object store cuts short. All requests go to stores that the tests start.

use std::collections::VecDeque;

use object_store::path::Path;

use crate::buckets::{Variables, open_with};
use crate::http::test_store::{Act, TestStore, answer};
use crate::{BackupError, Location, Protocol, Repository};

/// Returns a page with one lock, and this end.
fn page(protocol: Protocol, number: u8, end: &str) -> String {
    let name = format!("locks/add-{number:016x}");
    if protocol == Protocol::Azure {
        let properties = "<Last-Modified>Thu, 24 Dec 2026 06:15:00 GMT</Last-Modified>\
                          <Content-Length>0</Content-Length><Content-Type>a/b</Content-Type>";
        let blob = format!("<Blob><Name>{name}</Name><Properties>{properties}</Properties></Blob>");
        return format!("<EnumerationResults><Blobs>{blob}</Blobs>{end}</EnumerationResults>");
    }
    let time = "<LastModified>2026-12-24T06:15:00Z</LastModified>";
    let row = format!("<Contents><Key>{name}</Key><Size>0</Size>{time}</Contents>");
    format!("<?xml version=\"1.0\"?><ListBucketResult>{row}{end}</ListBucketResult>")
}

/// Returns the number of objects in a store that answers with these pages.
async fn list(protocol: Protocol, pages: Vec<String>) -> Result<usize, BackupError> {
    let mut pages = VecDeque::from(pages);
    let next = move |_: &_| Act::Answer(answer(200, &[], &pages.pop_front().unwrap()));
    let store = TestStore::start(next).await;
    let address = store.address.as_str();
    let variables = Variables::of(&[
        ("AWS_ENDPOINT_URL", address),
        ("AWS_SKIP_SIGNATURE", "true"),
        ("GOOGLE_BASE_URL", address),
        ("GOOGLE_BEARER_TOKEN", "token"),
        ("AZURE_STORAGE_ENDPOINT", address),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
    ]);
    let bucket = TestStore::bucket(protocol);
    let opened = open_with(&bucket, &variables).unwrap();
    let repository = Repository::with_store(&Location::Bucket(bucket), opened);
    Ok(repository.list(&Path::from("locks")).await?.len())
}

async fn assert_refused(protocol: Protocol, pages: Vec<String>) {
    let error = list(protocol, pages.clone()).await.expect_err(&pages.concat());
    assert!(error.to_string().contains("must support ListObjectsV2"), "{pages:?}: {error}");
}

#[tokio::test]
async fn a_listing_of_s3_or_google_ends_only_at_its_last_page() {
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
    for protocol in [Protocol::S3, Protocol::Google] {
        let pages = |end| vec![page(protocol, 1, more), page(protocol, 2, end)];
        assert_eq!(list(protocol, pages("<IsTruncated>false</IsTruncated>")).await.unwrap(), 2);
        for end in [
            "<IsTruncated>true</IsTruncated><NextMarker>m</NextMarker>",
            "<IsTruncated>true</IsTruncated><NextContinuationToken/>",
            "",
            more,
        ] {
            assert_refused(protocol, pages(end)).await;
        }
    }
}

#[tokio::test]
async fn a_listing_of_azure_ends_only_at_its_last_page() {
    let (azure, more) = (Protocol::Azure, "<NextMarker>m</NextMarker>");
    let pages = |end| vec![page(azure, 1, more), page(azure, 2, end)];
    for end in ["<NextMarker />", "<NextMarker></NextMarker>"] {
        assert_eq!(list(azure, pages(end)).await.unwrap(), 2);
    }
    for end in ["", more] {
        assert_refused(azure, pages(end)).await;
    }
}

#[tokio::test]
async fn another_document_is_no_empty_listing() {
    for protocol in [Protocol::S3, Protocol::Google, Protocol::Azure] {
        for body in ["", "<html><p>Sign in</p></html>", "<Error><Code>Busy</Code></Error>"] {
            assert_refused(protocol, vec![body.to_owned()]).await;
        }
    }
}
