//! Adapts the head of a response to reverse proxies: to their sub-path, and to their buffers.
//!
//! Promises: with `X-Forwarded-Prefix` the paths in `Location` and `Link` begin with that prefix,
//! and never name another host. Behind a proxy a head has at most [`RESPONSE_HEAD_BYTES`] if that can
//! be reached by leaving out [`OPTIONAL`] headers. Other clients get all headers. `Link` is never left
//! out: a client that pages by it would take its absence for the end of the scan.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Version, header};

use crate::limits::{FORWARDED_PREFIX_BYTES_MAX, RESPONSE_HEAD_BYTES};
use crate::request::parse::special_headers;
use tetrarch_service::CursorCapacity;
use tetrarch_wire::KV_VECTOR;

const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// The headers that can be long and that a client can do without, in the order in which they are left
/// out: it knows the key, and a route returns the vector.
const OPTIONAL: [&str; 2] = ["location", KV_VECTOR];

/// The headers by which proxies show themselves.
const FORWARDED: [&str; 3] = ["x-forwarded-for", "x-real-ip", "forwarded"];

/// Room for the status line and for the headers that the HTTP library adds.
const LIBRARY_BYTES: usize = 160;

/// Room for the names of the headers of a page of a scan, and for their short values.
const PAGE_HEADERS_BYTES: usize = 1024;

/// What a request shows of the proxy that it came through.
#[derive(Debug)]
pub(crate) struct Proxy {
    prefix: Option<Prefix>,
    /// The number of [`OPTIONAL`] headers that may be left out.
    optional: usize,
}

impl Proxy {
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        Self::of_head(request.version(), request.headers())
    }

    fn of_head(version: Version, headers: &HeaderMap) -> Self {
        let headers = special_headers(headers);
        let is_forwarded =
            || !headers.is_empty() && FORWARDED.iter().any(|name| headers.contains_key(*name));
        // nginx speaks HTTP/1.0 while it has its defaults, among them the small buffer. Another proxy
        // may have a larger one.
        let optional = match version {
            Version::HTTP_10 => OPTIONAL.len(),
            _ if is_forwarded() => 1,
            _ => 0,
        };
        Self { prefix: Prefix::of(headers), optional }
    }
}

/// The path under which a proxy serves the node, without a slash at its end.
#[derive(Debug)]
struct Prefix(Box<str>);

impl Prefix {
    /// Returns the prefix that a request names; `None` also if that is no plain path.
    fn of(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(FORWARDED_PREFIX)?.to_str().ok()?.trim_end_matches('/');
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%@:+=".contains(&byte);
        let is_segment =
            |part: &str| !matches!(part, "" | "." | "..") && part.bytes().all(is_plain);
        let is_path = text.strip_prefix('/')?.split('/').all(is_segment);
        (is_path && text.len() <= FORWARDED_PREFIX_BYTES_MAX).then(|| Self(text.into()))
    }

    /// Puts the prefix before the path that follows `before` in a header.
    fn insert(&self, headers: &mut HeaderMap, name: HeaderName, before: &str) {
        if let Some(value) = headers.get_mut(name)
            && let Some(path) = value.as_bytes().strip_prefix(before.as_bytes())
            && path.starts_with(b"/")
            && let Ok(longer) =
                HeaderValue::from_bytes(&[before.as_bytes(), self.0.as_bytes(), path].concat())
        {
            *value = longer;
        }
    }
}

/// Returns the room for the cursor in the head of a page, whose session and link without the cursor have
/// `other_bytes`.
pub(crate) fn cursor_capacity(parts: &Parts, other_bytes: usize) -> CursorCapacity {
    let proxy = Proxy::of_head(parts.version, &parts.headers);
    let prefix_bytes = proxy.prefix.map_or(0, |prefix| prefix.0.len());
    let taken = LIBRARY_BYTES + PAGE_HEADERS_BYTES + prefix_bytes + other_bytes;
    CursorCapacity {
        bytes: RESPONSE_HEAD_BYTES.saturating_sub(taken),
        may_end_earlier: proxy.optional > 0,
    }
}

/// Adapts the headers of a response.
pub(crate) fn adapt(headers: &mut HeaderMap, proxy: &Proxy) {
    if let Some(prefix) = &proxy.prefix {
        prefix.insert(headers, header::LOCATION, "");
        prefix.insert(headers, header::LINK, "<");
    }
    if proxy.optional == 0 {
        return;
    }
    let all: usize = headers.iter().map(|(name, value)| line_bytes(name.as_str(), value)).sum();
    let mut excess = (all + LIBRARY_BYTES).saturating_sub(RESPONSE_HEAD_BYTES);
    if excess == 0 {
        return;
    }
    let sized = |name| (name, headers.get(name).map_or(0, |value| line_bytes(name, value)));
    let optional: Vec<(&str, usize)> =
        OPTIONAL.into_iter().take(proxy.optional).map(sized).collect();
    // A client whose session is too long for the limit has no proxy with that limit.
    if optional.iter().map(|(_, bytes)| bytes).sum::<usize>() < excess {
        return;
    }
    for (name, bytes) in optional {
        if excess > 0 {
            headers.remove(name);
            excess = excess.saturating_sub(bytes);
        }
    }
}

fn line_bytes(name: &str, value: &HeaderValue) -> usize {
    name.len() + ": ".len() + value.len() + "\r\n".len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), value.parse().unwrap())
        };
        all.iter().map(pair).collect()
    }

    #[test]
    fn a_prefix_is_a_plain_path() {
        let prefix = |text: &str| Prefix::of(&headers(&[("x-forwarded-prefix", text)]));
        assert_eq!(&*prefix("/a/kv/").unwrap().0, "/a/kv");
        let long = format!("/{}", "a".repeat(FORWARDED_PREFIX_BYTES_MAX));
        for text in ["", "/", "kv", "//host", "/\\host", "http://host", "/a>", "/a/..", &long] {
            assert!(prefix(text).is_none(), "{text}");
        }
    }

    #[test]
    fn only_optional_headers_are_left_out_and_only_if_it_helps() {
        let kept = |link: usize, vector: usize| {
            let (link, vector) = ("l".repeat(link), "v".repeat(vector));
            let mut all = headers(&[("link", &link), (KV_VECTOR, &vector)]);
            adapt(&mut all, &Proxy { prefix: None, optional: OPTIONAL.len() });
            ["link", KV_VECTOR].map(|name| all.contains_key(name))
        };
        assert_eq!(kept(100, 3_000), [true, true]);
        assert_eq!(kept(1_000, 3_000), [true, false]);
        assert_eq!(kept(5_000, 100), [true, true]);
    }
}
