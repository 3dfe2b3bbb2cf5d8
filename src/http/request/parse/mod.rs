//! Parses requests: paths with any bytes in them, queries, headers, times.
//!
//! Promises: keys are taken from the undecoded path, so that `%2F`, `%00` and bytes that are not
//! UTF-8 keep their meaning. In a query `+` is a space, as forms and most clients write it; in a
//! path it is a plus. Parameters that are unknown or invalid are refused, never ignored.

pub(crate) mod accept;
pub(crate) mod etag;
pub(crate) mod time;

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use base64::engine::{DecodePaddingMode, Engine};
use bytes::Bytes;
use percent_encoding::percent_decode;

use crate::limits::{REQUEST_ID_BYTES_MAX, REQUEST_TIMEOUT_DEFAULT};
use crate::request::error::HttpError;
use crate::request::parameters::query::{KEY, MAX_STALENESS, NAME64, NAMESPACE, READ};
use crate::request::parameters::{Names, QueryParameter, sets};
use tetrarch_model::limits::CONTENT_TYPE_BYTES_MAX;
use tetrarch_model::{KeyExpiry, LeaseId};
use tetrarch_placement::catalog::DEFAULT_NAMESPACE;
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_runtime::transient;
use tetrarch_service::limits::REQUEST_TIMEOUT_MAX;
use tetrarch_service::{ReadMode, ceil_ms};
use tetrarch_wire::{REQUEST_ID, REQUEST_TIMEOUT};

/// Returns whether a path contains a key (`/v1/ns/{ns}/keys/{key…}`), rather than `?key64=`.
pub(crate) fn names_key(path: &str) -> bool {
    let behind = path.strip_prefix("/v1/ns/").and_then(|rest| rest.split_once('/'));
    behind.is_some_and(|(_namespace, rest)| rest.starts_with("keys/"))
}

/// Returns the namespace and key of `/v1/ns/{ns}/keys/{key…}`.
pub(crate) fn key_path(path: &str) -> Result<(Cow<'_, str>, Bytes), HttpError> {
    parse_path(path, "/keys/", "the key")
}

/// Returns whether a path contains the name of a lock, rather than `?name64=`.
pub(crate) fn names_lock(path: &str) -> bool {
    let behind = path.strip_prefix("/v1/ns/").and_then(|rest| rest.split_once('/'));
    behind.is_some_and(|(_namespace, rest)| rest.starts_with("locks/"))
}

/// Returns the namespace and name of `/v1/ns/{ns}/locks/{name…}` or `/v1/ns/{ns}/lock?name64=`. Names
/// are UTF-8, since JSON contains them.
pub(crate) fn lock_of(uri: &Uri) -> Result<(String, String), HttpError> {
    let (namespace, name) = if names_lock(uri.path()) {
        parse_path(uri.path(), "/locks/", "the lock's name")?
    } else {
        let name = Query::any(uri.query()).get(&NAME64)?.filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| HttpError::invalid("the query needs a name in name64="))?;
        (namespace_text(uri.path())?, name)
    };
    let name = String::from_utf8(name.into())
        .map_err(|error| HttpError::invalid(format!("the lock's name is not UTF-8: {error}")))?;
    Ok((namespace.into_owned(), name))
}

fn parse_path<'a>(
    path: &'a str,
    between: &str,
    what: &str,
) -> Result<(Cow<'a, str>, Bytes), HttpError> {
    let rest = path.strip_prefix("/v1/ns/").unwrap_or_default();
    let (namespace, name) = rest
        .split_once(between)
        .ok_or_else(|| HttpError::invalid(format!("the path is not /v1/ns/{{ns}}{between}…")))?;
    let name = if name.contains('%') { decoded(name)? } else { transient::copy(name.as_bytes()) };
    if name.is_empty() {
        return Err(HttpError::invalid(format!("{what} is empty")));
    }
    Ok((text(namespace)?, name))
}

/// Returns the namespace of `/v1/ns/{ns}/…`, whatever follows.
pub(crate) fn namespace_path(path: &str) -> Result<String, HttpError> {
    namespace_text(path).map(Cow::into_owned)
}

/// As [`namespace_path`], without a copy of a name that has no escapes.
pub(crate) fn namespace_text(path: &str) -> Result<Cow<'_, str>, HttpError> {
    let rest = path.strip_prefix("/v1/ns/").unwrap_or_default();
    text(rest.split('/').next().unwrap_or_default())
}

/// Decodes the last segment of a path: the name of a namespace or the id of a lease.
pub(crate) fn segment(raw: &str) -> Result<String, HttpError> {
    text(raw).map(Cow::into_owned)
}

/// Decodes percent-encoding. Refuses a `%` that begins no escape, since its meaning would be
/// ambiguous.
fn decoded(raw: &str) -> Result<Bytes, HttpError> {
    let bytes = raw.as_bytes();
    if !bytes.contains(&b'%') {
        return Ok(Bytes::copy_from_slice(bytes));
    }
    let broken = bytes.iter().enumerate().filter(|(_, byte)| **byte == b'%').any(|(at, _)| {
        let digits = bytes.get(at + 1..at + 3);
        !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    if broken {
        return Err(HttpError::invalid("a % must begin an escape such as %25"));
    }
    let mut decoded = Vec::with_capacity(bytes.len());
    decoded.extend(percent_decode(bytes));
    Ok(Bytes::from(decoded))
}

fn text(raw: &str) -> Result<Cow<'_, str>, HttpError> {
    if raw.contains('%') { utf8(decoded(raw)?).map(Cow::Owned) } else { Ok(Cow::Borrowed(raw)) }
}

fn utf8(bytes: Bytes) -> Result<String, HttpError> {
    String::from_utf8(bytes.into())
        .map_err(|error| HttpError::invalid(format!("a name is not UTF-8: {error}")))
}

/// Decodes a query's value, in which `+` is a space and `%2B` a plus.
pub(crate) fn form_decoded(raw: &str) -> Result<Bytes, HttpError> {
    if raw.contains('+') { decoded(&raw.replace('+', " ")) } else { decoded(raw) }
}

/// Decodes a query's value as text.
pub(crate) fn form_text(raw: &str) -> Result<String, HttpError> {
    utf8(form_decoded(raw)?)
}

/// Refuses a query that has any parameter.
pub(crate) fn refuse_query(raw: Option<&str>) -> Result<(), HttpError> {
    Query::of(raw, std::iter::empty()).map(drop)
}

/// The parameters of a query, by name.
#[derive(Debug)]
pub(crate) struct Query<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Query<'a> {
    /// Splits a query into parameters. Refuses those that are not in `known` or occur twice.
    pub(crate) fn of(raw: Option<&'a str>, known: impl Names) -> Result<Self, HttpError> {
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for pair in raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !known.clone().any(|known| known == name) {
                let known = known.collect::<Vec<_>>().join(", ");
                let known = if known.is_empty() { "none" } else { &known };
                let detail = format!("query parameter {name:?} is not known here (known: {known})");
                return Err(HttpError::invalid(detail));
            }
            if pairs.iter().any(|(seen, _)| *seen == name) {
                return Err(HttpError::invalid(format!("query parameter {name:?} occurs twice")));
            }
            pairs.push((name, value));
        }
        Ok(Self(pairs))
    }

    /// Parses a query with any parameters, of which the first of each name counts. The handler
    /// refuses what is unknown or occurs twice.
    pub(crate) fn any(raw: Option<&'a str>) -> Self {
        let pairs = raw.unwrap_or_default().split('&');
        Self(pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect())
    }

    /// Returns a parameter's value, still encoded.
    fn raw(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
    }

    /// Returns whether the query has a parameter, whatever its value.
    pub(crate) fn has<T>(&self, parameter: &QueryParameter<T>) -> bool {
        self.raw(parameter.name()).is_some()
    }

    /// Returns a parameter's value; `None` if the query does not have the parameter.
    pub(crate) fn get<T>(&self, parameter: &QueryParameter<T>) -> Result<Option<T>, HttpError> {
        self.raw(parameter.name()).map(|raw| parameter.parse(raw)).transpose()
    }

    /// Returns whether a flag is set; `name=0` has the same meaning as no parameter.
    pub(crate) fn flag(&self, parameter: &QueryParameter<bool>) -> Result<bool, HttpError> {
        Ok(self.get(parameter)?.unwrap_or(false))
    }

    /// Returns the value of one of two parameters that exclude each other.
    pub(crate) fn either<T>(
        &self,
        one: &QueryParameter<T>,
        other: &QueryParameter<T>,
    ) -> Result<Option<T>, HttpError> {
        if self.has(one) && self.has(other) {
            let detail = format!("the query takes {} or {}, not both", one.name(), other.name());
            return Err(HttpError::invalid(detail));
        }
        self.get(if self.has(one) { one } else { other })
    }

    /// Returns the read mode: `?read=`, and `max_staleness=` if that is needed.
    pub(crate) fn read_mode(&self) -> Result<ReadMode, HttpError> {
        let bound = self.get(&MAX_STALENESS)?;
        let read = self.get(&READ)?;
        match (read.as_deref().unwrap_or("linearizable"), bound) {
            ("bounded", Some(bound)) => Ok(ReadMode::Bounded(bound)),
            ("bounded", None) => Err(HttpError::invalid("read=bounded needs max_staleness=")),
            (_, Some(_)) => Err(HttpError::invalid("max_staleness requires read=bounded")),
            ("linearizable", None) => Ok(ReadMode::Linearizable),
            ("stale", None) => Ok(ReadMode::Stale),
            ("session", None) => Ok(ReadMode::Session),
            (other, None) => Err(HttpError::invalid(format!(
                "read={other} is not known (known: linearizable, stale, bounded, session)"
            ))),
        }
    }
}

/// Decodes base64url, with or without padding.
pub(crate) fn base64url(name: &str, text: &str) -> Result<Bytes, HttpError> {
    let bytes = URL_SAFE_ANY.decode(text);
    bytes
        .map(Bytes::from)
        .map_err(|error| HttpError::invalid(format!("{name} is not base64url: {error}")))
}

/// Decodes base64 in either alphabet, with or without padding: values come from many languages.
pub(crate) fn base64_any(name: &str, text: &str) -> Result<Bytes, HttpError> {
    if !text.contains(['+', '/']) {
        return base64url(name, text);
    }
    let bytes = STANDARD_ANY.decode(text);
    bytes
        .map(Bytes::from)
        .map_err(|error| HttpError::invalid(format!("{name} is not base64: {error}")))
}

const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const URL_SAFE_ANY: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, ANY_PADDING);
const STANDARD_ANY: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, ANY_PADDING);

/// Returns the headers that can change how a request is executed; none if the request has only
/// those that every client sends. Most requests are spared a dozen look-ups by this.
pub(crate) fn special_headers(headers: &HeaderMap) -> &HeaderMap {
    static NONE: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);
    let is_usual = |name: &HeaderName| {
        matches!(
            name.as_str(),
            "host"
                | "authorization"
                | "user-agent"
                | "accept"
                | "accept-encoding"
                | "content-length"
                | "content-type"
                | "connection"
        )
    };
    if headers.keys().all(is_usual) { &NONE } else { headers }
}

/// Returns a header that may occur only once: with two, it would be unclear which one counts.
pub(crate) fn single_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a HeaderValue>, HttpError> {
    if headers.is_empty() {
        return Ok(None);
    }
    let mut all = headers.get_all(name).iter();
    match (all.next(), all.next()) {
        (_, Some(_)) => Err(HttpError::invalid(format!("the header {name} occurs twice"))),
        (first, None) => Ok(first),
    }
}

/// Returns a header that may occur only once, as text.
pub(crate) fn text_header<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> Result<Option<&'a str>, HttpError> {
    let read = |value: &'a HeaderValue| {
        let text = value.to_str().map_err(|_unprintable| {
            HttpError::invalid(format!("the header {name} has bytes that are not printable ASCII"))
        });
        text.map(str::trim)
    };
    single_header(headers, name)?.map(read).transpose()
}

/// Returns the media type that is stored with a value: `type/subtype` and parameters.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<Option<String>, HttpError> {
    if !headers.contains_key(header::CONTENT_TYPE) {
        return Ok(None);
    }
    let text = text_header(headers, header::CONTENT_TYPE.as_str())?;
    text.map(|text| media_type(text).map(str::to_owned)).transpose()
}

/// Checks a media type: it must be possible to store it and send it back unchanged.
pub(crate) fn media_type(text: &str) -> Result<&str, HttpError> {
    let wrong = || HttpError::invalid(format!("{text:?} is not a media type such as text/plain"));
    if text.len() > CONTENT_TYPE_BYTES_MAX {
        let detail = format!("a content type has at most {CONTENT_TYPE_BYTES_MAX} bytes");
        return Err(HttpError::invalid(detail));
    }
    let essence = text.split(';').next().unwrap_or_default().trim();
    let (kind, sub) = essence.split_once('/').ok_or_else(wrong)?;
    let printable = text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    let fits = printable && is_token(kind) && is_token(sub) && kind != "*" && sub != "*";
    if fits { Ok(text) } else { Err(wrong()) }
}

/// Returns whether a text is a token of RFC 9110.
fn is_token(text: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(known)
}

/// Returns the time to live of a lease or key in milliseconds; fails if it is outside the limits.
pub(crate) fn ttl_ms(name: &str, ttl: Duration) -> Result<u64, HttpError> {
    if !(LEASE_TTL_MIN..=LEASE_TTL_MAX).contains(&ttl) {
        let (least, max) = (time::duration_text(LEASE_TTL_MIN), time::duration_text(LEASE_TTL_MAX));
        return Err(HttpError::invalid(format!("{name} is between {least} and {max}")));
    }
    Ok(ceil_ms(ttl))
}

/// Parses the `ttl` of a write: `30s`, `none`, `keep`, `keep,30s`, or `6s/30s` for a TTL of which 6 s are left.
pub(crate) fn key_ttl(text: &str) -> Result<KeyExpiry, HttpError> {
    let ms = |text| ttl_ms("ttl", time::duration_of("ttl", text)?);
    if let Some((left, full)) = text.split_once('/') {
        let (left_ms, ttl_ms) = (ms(left)?, ms(full)?);
        if left_ms > ttl_ms {
            return Err(HttpError::invalid("in ttl=LEFT/TTL, the time left is at most the TTL"));
        }
        return Ok(KeyExpiry::of_copy(left_ms, Some(ttl_ms)));
    }
    match text.strip_prefix("keep,") {
        Some(first) => ms(first).map(KeyExpiry::KeepOrTtl),
        None if text == "keep" => Ok(KeyExpiry::Keep),
        None if text == "none" => Ok(KeyExpiry::None),
        None => ms(text).map(KeyExpiry::Ttl),
    }
}

/// Parses the id of a lease: 16 hexadecimal digits.
pub(crate) fn lease_id(text: &str) -> Result<LeaseId, HttpError> {
    let digits = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = digits.then(|| u64::from_str_radix(text, 16).ok()).flatten();
    id.map(LeaseId).ok_or_else(|| {
        HttpError::invalid(format!("{text:?} is not a lease id: 16 hexadecimal digits"))
    })
}

/// Returns the namespace and key of `/v1/route?ns=&key=`; the namespace is optional.
pub(crate) fn route_query(raw: Option<&str>) -> Result<(String, Bytes), HttpError> {
    let query = Query::of(raw, sets::ROUTE.names())?;
    let key = query.get(&KEY)?.filter(|key| !key.is_empty());
    let key = key.ok_or_else(|| HttpError::invalid("the query needs key="))?;
    let namespace = query.get(&NAMESPACE)?.unwrap_or_else(|| DEFAULT_NAMESPACE.to_owned());
    Ok((namespace, key))
}

/// Returns the client's timeout, which is above zero and at most [`REQUEST_TIMEOUT_MAX`].
pub(crate) fn request_timeout(headers: &HeaderMap) -> Result<Duration, HttpError> {
    let Some(text) = text_header(headers, REQUEST_TIMEOUT)? else {
        return Ok(REQUEST_TIMEOUT_DEFAULT);
    };
    let timeout = time::duration(text).filter(|time| !time.is_zero());
    timeout.map(|time| time.min(REQUEST_TIMEOUT_MAX)).ok_or_else(|| {
        HttpError::invalid("Request-Timeout is a time such as 500ms, 5s or 5 (seconds), not 0")
    })
}

/// Parses digits only: `parse` alone would accept a sign.
pub(crate) fn parse_u64(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// Returns the client's own request id, if it can be written to a log.
pub(crate) fn request_id(headers: &HeaderMap) -> Option<(String, HeaderValue)> {
    let value = if headers.is_empty() { None } else { headers.get(REQUEST_ID) }?;
    let id = value.to_str().ok()?;
    let fits = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_graphic());
    let mut value = value.clone();
    value.set_sensitive(true);
    fits.then(|| (id.to_owned(), value))
}

#[cfg(test)]
mod tests;
