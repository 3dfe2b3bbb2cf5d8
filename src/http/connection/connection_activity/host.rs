//! Checks the `Host` header as RFC 9112 section 3.2 demands.
//!
//! Promises: an HTTP/1.1 request has one, no request has two, and the value can be an authority.
//! Whether it names this node is not checked here. Probes need none: the health checks of load
//! balancers often send none.

use axum::http::{Request, Version, header};

/// Returns what is wrong with a request's `Host` header; `None` if it is valid.
pub(super) fn fault<B>(request: &Request<B>) -> Option<&'static str> {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    match (hosts.next(), hosts.next()) {
        (None, _) if matches!(request.uri().path(), "/livez" | "/readyz") => None,
        (None, _) if request.version() >= Version::HTTP_2 => {
            Some("an HTTP/2 request needs :authority or a Host header")
        }
        (None, _) if request.version() >= Version::HTTP_11 => {
            Some("an HTTP/1.1 request needs a Host header")
        }
        (Some(_), Some(_)) => Some("the request has more than one Host header"),
        (Some(host), None) if !host.as_bytes().iter().copied().all(is_of_authority) => {
            Some("the Host header is not HOST or HOST:PORT")
        }
        _ => None,
    }
}

/// Returns whether a byte may occur in `uri-host [ ":" port ]` of RFC 3986.
const fn is_of_authority(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'%' | b':' | b'[' | b']')
        || matches!(
            byte,
            b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b',' | b';' | b'='
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_needs_no_host() {
        for version in [Version::HTTP_11, Version::HTTP_2] {
            for (path, is_valid) in
                [("/livez", true), ("/readyz?a=1", true), ("/v1/cluster", false)]
            {
                let request = Request::builder().version(version).uri(path).body(()).unwrap();
                assert_eq!(fault(&request).is_none(), is_valid, "{path}");
            }
        }
    }

    #[test]
    fn a_request_names_its_host_once() {
        let is_valid = |version, hosts: &[&str]| {
            let mut request = Request::builder().version(version);
            for host in hosts {
                request = request.header("host", *host);
            }
            fault(&request.body(()).unwrap()).is_none()
        };
        for host in ["x", "127.0.0.1:7101", "[::1]:7101", "kv.example", "my_node", ""] {
            assert!(is_valid(Version::HTTP_11, &[host]), "{host}");
        }
        assert!(is_valid(Version::HTTP_10, &[]));
        assert!(!is_valid(Version::HTTP_11, &[]));
        for version in [Version::HTTP_10, Version::HTTP_11] {
            assert!(!is_valid(version, &["x", "x"]));
            for host in ["x y", "x/y", "user@x", "x, y"] {
                assert!(!is_valid(version, &[host]), "{host}");
            }
        }
    }
}
