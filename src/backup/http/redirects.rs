//! Decides whether a redirect is followed, and with which headers.
//!
//! Promises: credentials go only to the scheme, host and port for which they were meant. No redirect leads from
//! `https` to `http`, or to the address of a metadata service.

use hyper::header::{CONTENT_TYPE, HeaderMap, LOCATION};
use hyper::{Method, StatusCode};
use url::{Host, Url};

use super::{CONTENT_MD5, Request, Response};

/// The headers that another server gets. All others may have credentials or keys.
const PUBLIC_HEADERS: [&str; 9] = [
    "content-length",
    "content-type",
    CONTENT_MD5,
    "range",
    "x-amz-checksum-sha256",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-ms-blob-type",
    "x-ms-version",
];

/// Returns the request that a response asks for, `None` if it is no redirect, or why it is not followed.
pub(super) fn follow(mut request: Request, response: &Response) -> Result<Option<Request>, String> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let is_redirect = match response.status() {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
        // These do not promise that the target takes the same method.
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => is_read,
        _ => false,
    };
    let Some(location) = response.headers().get(LOCATION).filter(|_| is_redirect) else {
        return Ok(None);
    };
    let invalid = || "the store redirects to an invalid address".to_owned();
    let from = Url::parse(&request.uri().to_string()).ok().ok_or_else(invalid)?;
    let to = location.to_str().ok().and_then(|text| from.join(text).ok()).ok_or_else(invalid)?;
    if to.origin() != from.origin() {
        let is_weaker =
            !(to.scheme() == "https" || (to.scheme(), from.scheme()) == ("http", "http"));
        if is_weaker || is_metadata_service(&to) || has_secret_body(&request) {
            let origin = to.origin().ascii_serialization();
            return Err(format!(
                "the redirect to {origin} is not followed: if the store is there, give that address as its \
                 endpoint"
            ));
        }
        let public =
            request.headers().iter().filter(|(name, _)| PUBLIC_HEADERS.contains(&name.as_str()));
        let public: HeaderMap = public.map(|(name, value)| (name.clone(), value.clone())).collect();
        *request.headers_mut() = public;
    }
    *request.uri_mut() = to.as_str().parse().ok().ok_or_else(invalid)?;
    Ok(Some(request))
}

/// Returns whether the body may have credentials: requests for tokens and Azure's batches do, and S3's list of
/// objects to remove does not.
fn has_secret_body(request: &Request) -> bool {
    request.method() == Method::POST
        && request.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/xml")
}

fn is_metadata_service(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_link_local(),
        Some(Host::Ipv6(address)) => {
            address.is_unicast_link_local()
                || matches!(address.segments(), [0xfd00, 0xec2, ..])
                || address.to_ipv4_mapped().is_some_and(|address| address.is_link_local())
        }
        Some(Host::Domain(name)) => {
            matches!(name.trim_end_matches('.'), "metadata" | "metadata.google.internal")
        }
        None => false,
    }
}
