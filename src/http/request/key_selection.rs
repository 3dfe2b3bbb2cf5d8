//! Finds the key or the range of keys that a request names, and renders keys as text.

use std::borrow::Cow;

use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::request::error::HttpError;
use crate::request::parameters::Names;
use crate::request::parameters::query::{
    END, END64, KEY, KEY64, PREFIX, PREFIX64, START, START64, TARGET_KEY64, checked_bound,
};
use crate::request::parse::{Query, key_path, names_key, namespace_text};
use tetrarch_service::KeyRange;

/// The key that a request names.
#[derive(Debug)]
pub(crate) struct KeyTarget<'a> {
    pub(crate) namespace: Cow<'a, str>,
    pub(crate) key: Bytes,
    pub(crate) query: Query<'a>,
}

/// Returns the key of the path, or of `?key64=` if the path has none.
pub(crate) fn key_address(uri: &Uri, known: impl Names) -> Result<KeyTarget<'_>, HttpError> {
    if names_key(uri.path()) {
        let (namespace, key) = key_path(uri.path())?;
        return Ok(KeyTarget { namespace, key, query: Query::of(uri.query(), known)? });
    }
    let query = Query::of(uri.query(), known.chain([TARGET_KEY64.name()]))?;
    let key = query.get(&TARGET_KEY64)?;
    let key = key.ok_or_else(|| HttpError::invalid("the query needs key64="))?;
    if key.is_empty() {
        return Err(HttpError::invalid("the key is empty"));
    }
    Ok(KeyTarget { namespace: namespace_text(uri.path())?, key, query })
}

/// Returns the namespace and the key of a request, whatever else its query has.
pub(crate) fn key_of(uri: &Uri) -> Result<(Cow<'_, str>, Bytes), HttpError> {
    if names_key(uri.path()) {
        return key_path(uri.path());
    }
    let key = Query::any(uri.query()).get(&TARGET_KEY64)?.unwrap_or_default();
    Ok((namespace_text(uri.path())?, key))
}

/// Returns the range of keys that the query selects, and the length of its prefix.
pub(crate) fn range_of(query: &Query<'_>) -> Result<(KeyRange, usize), HttpError> {
    let prefix = query.either(&PREFIX, &PREFIX64)?.unwrap_or_default();
    let start = query.either(&START, &START64)?.unwrap_or_default();
    let end = query.either(&END, &END64)?;
    Ok((KeyRange::new(&prefix, &start, end.as_deref()), prefix.len()))
}

/// Returns the key or range that the query selects.
pub(crate) fn watched(query: &Query<'_>) -> Result<KeyRange, HttpError> {
    let Some(key) = query.either(&KEY, &KEY64)? else {
        return range_of(query).map(|(range, _)| range);
    };
    if [PREFIX, PREFIX64, START, START64, END, END64].iter().any(|bound| query.has(bound)) {
        return Err(HttpError::invalid("a watch takes a key, or prefix, start and end, not both"));
    }
    if key.is_empty() {
        return Err(HttpError::invalid("the key is empty: leave key= out to watch all keys"));
    }
    Ok(KeyRange::of_key(&checked_bound(KEY.name(), key)?))
}

/// Returns bytes as text, or in base64url if they are not UTF-8; the other element is `None`.
pub(crate) fn text_or_64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(URL_SAFE_NO_PAD.encode(bytes))),
    }
}
