//! Parsing of node addresses: `http://HOST:PORT`, `https://HOST:PORT`, or `HOST:PORT` alone.
//!
//! Promises: the result is a base URL without a trailing slash. An address that has neither a scheme
//! nor a port is rejected with the cause.

use std::net::IpAddr;

use url::Url;

use super::{ClientError, ClientFiles, ClientTls};
use tetrarch_runtime::{causes, redacted};

/// The scheme of connections without TLS.
pub(super) const PLAIN: &str = "http://";

/// The scheme of connections with TLS.
pub(super) const TLS: &str = "https://";

/// Returns the TLS of a client that was not told whom to trust.
pub(super) fn system_tls(endpoint: &str) -> Result<ClientTls, ClientError> {
    ClientTls::load(&ClientFiles::default()).map_err(|error| ClientError::Unreachable {
        endpoint: endpoint.to_owned(),
        reason: causes(&error),
    })
}

/// Returns the address in a base URL.
pub(super) fn address(url: &str) -> &str {
    url.strip_prefix(PLAIN).or_else(|| url.strip_prefix(TLS)).unwrap_or(url)
}

/// Returns whether `HOST:PORT` or a URL names this machine by `localhost` or a loopback address.
pub fn is_loopback(endpoint: &str) -> bool {
    let Ok(url) = Url::parse(&format!("{PLAIN}{}", address(endpoint.trim()))) else { return false };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Parses an endpoint. An address without a scheme needs a port: `http` alone would mean port 80. It
/// uses TLS if `is_tls_default`.
pub(super) fn read(text: &str, is_tls_default: bool) -> Result<String, ClientError> {
    let refused = || ClientError::Endpoint { endpoint: text.to_owned() };
    let bare = text.trim().trim_end_matches('/');
    let url = if bare.contains("://") {
        bare.to_owned()
    } else if has_port(bare) {
        format!("{}{bare}", if is_tls_default { TLS } else { PLAIN })
    } else {
        return Err(refused());
    };
    let parsed = Url::parse(&url).map_err(|_why| refused())?;
    if !matches!(parsed.scheme(), "http" | "https") || !parsed.has_host() {
        return Err(refused());
    }
    // The scheme in lower case, by which the client chooses the kind of connection.
    let rest = url.split_once("://").map_or("", |(_, rest)| rest);
    Ok(format!("{}://{rest}", parsed.scheme()))
}

/// Whether an address ends with a port. A colon within the brackets of an IPv6 address does not
/// count.
fn has_port(address: &str) -> bool {
    let port = address.rsplit_once(':').filter(|(host, _)| {
        !host.is_empty() && (!host.contains(':') || (host.starts_with('[') && host.ends_with(']')))
    });
    port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Why a text is not an endpoint, and what to give instead.
pub(super) fn advice(text: &str) -> String {
    let cause = match text.trim() {
        "" => "an endpoint must not be empty".to_owned(),
        other => format!("\"{}\" is not an endpoint", redacted(other)),
    };
    format!("{cause}; give HOST:PORT, http://HOST:PORT or https://HOST:PORT of a node")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_scheme_is_an_endpoint() {
        for (text, url) in [
            ("127.0.0.1:7101", "http://127.0.0.1:7101"),
            (" node-1.example:80/ ", "http://node-1.example:80"),
            ("[::1]:7101", "http://[::1]:7101"),
            ("http://node-1", "http://node-1"),
            ("http://proxy:80/tetrarch/", "http://proxy:80/tetrarch"),
            ("https://node-1:7101/", "https://node-1:7101"),
            ("HTTPS://node-1", "https://node-1"),
        ] {
            assert_eq!(read(text, false).unwrap(), url, "{text}");
        }
        assert_eq!(read("node-1:7101", true).unwrap(), "https://node-1:7101");
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_loopback() {
        for endpoint in ["localhost:1", "LocalHost:1", "127.0.0.9:1", "[::1]:1", "http://127.0.0.1"]
        {
            assert!(is_loopback(endpoint), "{endpoint}");
        }
        for endpoint in ["a:1", "0.0.0.0:1", "localhost.a:1", "127.0.0.1.a:1", "localhost:1@a:1"] {
            assert!(!is_loopback(endpoint), "{endpoint}");
        }
    }

    #[test]
    fn invalid_endpoint_is_refused_with_its_cause() {
        for text in [
            "",
            " ",
            "node-1",
            "::1",
            "::1:7101",
            ":7101",
            "a:b",
            "a:70000",
            "ftp://a:1",
            "http://",
            "https://",
        ] {
            let error = read(text, false).unwrap_err().to_string();
            assert!(error.contains("give HOST:PORT"), "{text}: {error}");
        }
    }
}
