//! Checks that a page of an object store's listing proves whether more objects follow.
//!
//! Why it exists: `object_store` ends a listing at the first page without a token for the next one, whatever else that
//! page says. A restore would then miss restore points, and a clean-up would delete their chunks.
//!
//! Promises: a listing ends only at a page that says that it is the last: `IsTruncated` is `false` in S3 and Google
//! Cloud Storage, and `NextMarker` is empty in Azure.

use hyper::{Method, Uri};
use serde::Deserialize;

use super::{Request, Response};
use crate::store_errors::IncompleteListing;

/// The fields of a page that say how the listing goes on.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PageEnd {
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
    next_marker: Option<String>,
}

/// Checks the response to a request for a listing; accepts any other.
pub(super) fn check(request: &Request, response: &Response) -> Result<(), IncompleteListing> {
    let uri = request.uri();
    let is_azure = parameter(uri, "comp").is_some_and(|operation| operation == "list");
    let is_listing = is_azure || parameter(uri, "list-type").is_some();
    if !(is_listing && request.method() == Method::GET && response.status().is_success()) {
        return Ok(());
    }
    let end: PageEnd = quick_xml::de::from_reader(&response.body()[..])
        .map_err(|error| IncompleteListing(format!("a page is not valid ({error})")))?;
    let (next, previous, is_last) = if is_azure {
        let is_last = end.next_marker.as_deref() == Some("");
        (end.next_marker, parameter(uri, "marker"), is_last)
    } else {
        let is_last = end.is_truncated == Some(false);
        (end.next_continuation_token, parameter(uri, "continuation-token"), is_last)
    };
    let reason = match next.filter(|next| !next.is_empty()) {
        Some(next) if Some(&next) == previous.as_ref() => "a page names itself as the next one",
        None if !is_last => "a page neither says that it is the last, nor has a token for the next",
        _ => return Ok(()),
    };
    Err(IncompleteListing(reason.to_owned()))
}

fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut parameters = url::form_urlencoded::parse(uri.query()?.as_bytes());
    parameters.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

#[cfg(test)]
mod tests;
