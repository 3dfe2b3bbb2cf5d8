//! Refuses changes that a web page of another origin requests, and host names that are not this node's.
//!
//! Why it exists: any page can make a browser send requests, also to nodes that only this browser
//! reaches, such as one on localhost. The POST of a form needs no consent of the node (no
//! CORS preflight), and its content type can be the one that `curl -d` sends.
//!
//! Promises: a request that may change something is refused when `Sec-Fetch-Site` or, if the
//! browser sends none, `Origin` says that its page was loaded from elsewhere. A request with
//! neither header, as all other programs send it, passes [`check`]. Only `Host` says which
//! address the client requested: `X-Forwarded-Host` can be set by anybody. `Host` must be an IP
//! address, `localhost` or a name of this node: the owner of any other name can point it at this node
//! (DNS rebinding), and `Origin` and `Host` of that owner's pages are then equal. Pages of the origins that
//! the settings choose are not checked here (`cors`).

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};
use axum::response::Response;

use crate::request::error::HttpError;
use tetrarch_service::ErrorCode;

const SEC_FETCH_SITE: &str = "sec-fetch-site";

/// Refuses a change that a page of another origin requests.
pub(crate) fn check(
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    is_own_name: impl Fn(&str) -> bool,
) -> Result<(), HttpError> {
    if method.is_safe() || headers.is_empty() {
        return Ok(());
    }
    if let Some((name, value)) = foreign_page(uri, headers) {
        return Err(refusal(name, value, headers));
    }
    let is_of_page = headers.contains_key(SEC_FETCH_SITE) || headers.contains_key(header::ORIGIN);
    if !is_of_page {
        return Ok(());
    }
    let name = requested_host(uri, headers).map_or("", host_name);
    if is_known(name, is_own_name) { Ok(()) } else { Err(unknown_host(name)) }
}

/// Returns the header by which a browser says that a page of another origin makes the request.
pub(crate) fn foreign_page<'a>(
    uri: &Uri,
    headers: &'a HeaderMap,
) -> Option<(&'static str, &'a HeaderValue)> {
    // `Sec-Fetch-Site` takes precedence over a comparison: it is correct behind any proxy.
    let mut sites = headers.get_all(SEC_FETCH_SITE).iter().peekable();
    if sites.peek().is_some() {
        return Some((
            SEC_FETCH_SITE,
            sites.find(|site| *site != "same-origin" && *site != "none")?,
        ));
    }
    let is_here = |origin: &HeaderValue| {
        let origin = origin.to_str().ok();
        origin.zip(requested_host(uri, headers)).is_some_and(|(origin, host)| is_same(origin, host))
    };
    Some(("origin", headers.get_all(header::ORIGIN).iter().find(|origin| !is_here(origin))?))
}

/// Keeps the response from another origin's `<script>` or `<img>`, whose requests over plain HTTP name no page.
pub(crate) fn forbid_embedding(response: &mut Response) {
    response
        .headers_mut()
        .insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}

/// Returns the host name of a request, if somebody else may have pointed it at this node. A page that reads from its own
/// origin over plain HTTP looks like any other client, so only the name can tell. No page can send gRPC.
pub(crate) fn foreign_host<B>(
    request: &Request<B>,
    is_own_name: impl Fn(&str) -> bool,
) -> Option<&str> {
    let headers = request.headers();
    let name = host_name(requested_host(request.uri(), headers)?);
    if is_known(name, is_own_name) {
        return None;
    }
    let kind = headers.get(header::CONTENT_TYPE).map_or([].as_slice(), HeaderValue::as_bytes);
    let is_grpc = request.version() == Version::HTTP_2 && kind.starts_with(b"application/grpc");
    (!is_grpc).then_some(name)
}

/// Returns the refusal of such a name.
pub(crate) fn unknown_host(name: &str) -> HttpError {
    let detail = format!(
        "{name:?} is not a name of this node, so a foreign web page may be behind the request: add it to the \
         node's setting host-names if it is yours"
    );
    HttpError::refused(ErrorCode::CrossOrigin, detail)
}

fn host_name(host: &str) -> &str {
    host_and_port(host, 0).map_or("", |(name, _)| name)
}

fn is_known(name: &str, is_own_name: impl Fn(&str) -> bool) -> bool {
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || name.eq_ignore_ascii_case("localhost") || is_own_name(name)
}

fn refusal(name: &str, value: &HeaderValue, headers: &HeaderMap) -> HttpError {
    let host = headers.get(header::HOST);
    let detail = format!(
        "a web page of another origin requests a change ({name} is {value:?}, host is {:?}): serve the page \
         from the address that it sends requests to, through a proxy that preserves Host, name its \
         origin in the node's setting cors-origins, or use a client other than a browser",
        host.unwrap_or(&HeaderValue::from_static(""))
    );
    HttpError::refused(ErrorCode::CrossOrigin, detail)
}

/// Returns the host and port that the client requested: those of the request target if it has them,
/// or else of `Host` (RFC 9112 §3.2.2); `None` if neither is known.
fn requested_host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    if let Some(authority) = uri.authority() {
        return Some(authority.as_str());
    }
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = hosts.next()?.to_str().ok()?;
    hosts.next().is_none().then_some(host.trim())
}

/// Returns whether an origin, such as `https://kv.example`, has this host and port. The scheme is
/// taken from the origin: a proxy may have terminated TLS before the node.
fn is_same(origin: &str, host: &str) -> bool {
    // Without a scheme the origin is `null`: a page without an origin, such as a file or a sandbox.
    let Some((scheme, own)) = origin.split_once("://") else { return false };
    let usual = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return false,
    };
    let (own, requested) = (host_and_port(own, usual), host_and_port(host, usual));
    own.zip(requested).is_some_and(|((own, own_port), (requested, port))| {
        own.eq_ignore_ascii_case(requested) && own_port == port
    })
}

/// Splits `kv.example:7101` or `[::1]:7101` into host and port; `usual` is the port if there is
/// none.
fn host_and_port(text: &str, usual: u16) -> Option<(&str, u16)> {
    let end = if text.starts_with('[') {
        text.find(']')? + 1
    } else {
        text.find(':').unwrap_or(text.len())
    };
    let (host, port) = text.split_at(end);
    let port = match port.strip_prefix(':') {
        Some("") => usual,
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => digits.parse().ok()?,
        None if port.is_empty() => usual,
        _ => return None,
    };
    (!host.is_empty()).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(method: &Method, uri: &str, headers: &[(&'static str, &str)]) -> bool {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_str(value).unwrap());
        }
        let is_own = |name: &str| ["kv.example", "a"].contains(&name);
        check(method, &uri.parse().unwrap(), &map, is_own).is_ok()
    }

    #[test]
    fn an_origin_is_compared_with_the_requested_host() {
        for (origin, host, is_here) in [
            ("http://localhost:7101", "localhost:7101", true),
            ("http://LOCALHOST:7101", "localhost:7101", true),
            ("http://127.0.0.1:7101", "localhost:7101", false),
            ("http://localhost:7102", "localhost:7101", false),
            ("http://localhost", "localhost:7101", false),
            ("http://localhost:7101", "localhost", false),
            ("http://kv.example", "kv.example", true),
            ("http://kv.example", "kv.example:80", true),
            ("http://kv.example:80", "kv.example", true),
            ("http://kv.example", "kv.example:443", false),
            ("https://kv.example", "kv.example", true),
            ("https://kv.example", "kv.example:443", true),
            ("https://kv.example", "kv.example:80", false),
            ("https://kv.example:8443", "kv.example:8443", true),
            ("https://kv.example.evil.example", "kv.example", false),
            ("https://evil.example", "kv.example", false),
            ("http://[::1]:7101", "[::1]:7101", true),
            ("http://[::1]", "[::1]:80", true),
            ("http://[::1]:7101", "[::2]:7101", false),
            ("http://[::1]:7101", "[::1", false),
            ("null", "localhost:7101", false),
            ("null", "null", false),
            ("", "", false),
            ("http://", "", false),
            ("file://", "", false),
            ("chrome-extension://abc", "abc", false),
            ("http://a:99999", "a", false),
            ("http://a:+80", "a", false),
        ] {
            let headers = [("host", host), ("origin", origin)];
            assert_eq!(is_allowed(&Method::POST, "/", &headers), is_here, "{origin} to {host}");
            assert!(is_allowed(&Method::GET, "/", &headers), "a read changes nothing");
        }
        let evil = "http://evil.example";
        let forged_headers =
            [("host", "a"), ("x-forwarded-host", "evil.example"), ("origin", evil)];
        assert!(!is_allowed(&Method::PUT, "/", &forged_headers));
        assert!(is_allowed(
            &Method::PUT,
            "http://a:1/",
            &[("host", "b"), ("origin", "http://a:1")]
        ));
        assert!(!is_allowed(&Method::PUT, "/", &[("origin", "http://a")]), "the host is unknown");
        let twice = [("host", "a"), ("host", "b"), ("origin", "http://a")];
        assert!(!is_allowed(&Method::PUT, "/", &twice));
    }

    #[test]
    fn foreign_host_name_is_refused() {
        for (host, is_here) in [
            ("evil.example:7101", false),
            ("kv.example:7101", true),
            ("localhost:7101", true),
            ("10.0.0.1:7101", true),
            ("[::1]:7101", true),
        ] {
            let origin = format!("http://{host}");
            for browser in [("origin", &*origin), (SEC_FETCH_SITE, "same-origin")] {
                assert_eq!(
                    is_allowed(&Method::PUT, "/", &[("host", host), browser]),
                    is_here,
                    "{host}"
                );
            }
            assert!(is_allowed(&Method::PUT, "/", &[("host", host)]), "a program may use any name");
        }
    }

    #[test]
    fn sec_fetch_site_takes_precedence_over_origin() {
        for (site, is_here) in
            [("same-origin", true), ("none", true), ("same-site", false), ("cross-site", false)]
        {
            for origin in ["http://a", "https://elsewhere.example"] {
                let headers = [("host", "a"), ("origin", origin), (SEC_FETCH_SITE, site)];
                for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
                    assert_eq!(is_allowed(&method, "/", &headers), is_here, "{site} {origin}");
                }
            }
        }
        assert!(is_allowed(&Method::POST, "/", &[("host", "a")]), "a program sends neither header");
    }
}
