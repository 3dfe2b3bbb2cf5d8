//! The address of a node, and the connections to it: plain TCP, or TLS if its URL begins with
//! `https://`.
//!
//! Promises: the caller limits the time.

use std::fmt;
use std::io;
use std::sync::Arc;

use hyper::Uri;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use tetrarch_client::ClientTls;

/// The scheme of a URL with TLS.
const TLS: &str = "https";

/// A connection to a node.
pub(crate) type NodeStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The address of a node, with all that connections to it need.
#[derive(Clone)]
pub(crate) struct NodeAddress {
    /// `HOST:PORT`, or `HOST` alone if the URL has no port.
    pub(crate) authority: Box<str>,
    host: Box<str>,
    port: u16,
    tls: Option<(TlsConnector, ServerName<'static>)>,
}

impl fmt::Debug for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { TLS } else { "http" };
        write!(f, "{scheme}://{}", self.authority)
    }
}

impl NodeAddress {
    /// Reads a base URL. `tls` is used if the URL begins with `https://`; `protocol` is the version
    /// of HTTP, as ALPN names it.
    pub(crate) fn new(url: &str, tls: Option<&ClientTls>, protocol: &str) -> Result<Self, String> {
        let refuse = |why: &str| format!("{url} is not the URL of a node: {why}");
        let parsed: Uri = url.parse().map_err(|_why| refuse("give http://HOST:PORT"))?;
        let authority = parsed.authority().ok_or_else(|| refuse("it has no host"))?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']');
        let uses_tls = parsed.scheme_str() == Some(TLS);
        let tls = match tls.filter(|_| uses_tls) {
            None if uses_tls => return Err(refuse("this client has no TLS")),
            None => None,
            Some(tls) => {
                let name = ServerName::try_from(host.to_owned());
                let name = name.map_err(|_why| refuse("a certificate cannot have its host"))?;
                Some((TlsConnector::from(Arc::new(tls.config(&[protocol]))), name))
            }
        };
        Ok(Self {
            authority: authority.as_str().into(),
            host: host.into(),
            port: authority.port_u16().unwrap_or(if uses_tls { 443 } else { 80 }),
            tls,
        })
    }

    /// Connects to the node.
    pub(crate) async fn connect(&self) -> io::Result<NodeStream> {
        let stream = TcpStream::connect((&*self.host, self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            None => Either::Left(stream),
            Some((connector, name)) => {
                Either::Right(Box::new(connector.connect(name.clone(), stream).await?))
            }
        })
    }

    /// Returns whether a URL that a node has named as the leader's is that of another node.
    pub(crate) fn is_other(&self, leader: &[u8]) -> bool {
        let scheme = leader.iter().position(|byte| *byte == b':').map_or(0, |at| at + 3);
        leader.get(scheme..) != Some(self.authority.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_gives_host_and_port() {
        for (url, host, port) in [
            ("http://127.0.0.1:7101", "127.0.0.1", 7_101),
            ("http://[::1]:7101", "::1", 7_101),
            ("http://node-1", "node-1", 80),
        ] {
            let address = NodeAddress::new(url, None, "h2").unwrap();
            assert_eq!((&*address.host, address.port), (host, port));
            assert!(!address.is_other(url.as_bytes()) && address.is_other(b"http://other:1"));
            assert!(!address.is_other(url.replace("http", "https").as_bytes()), "{url}");
        }
        let error = NodeAddress::new("https://127.0.0.1:7101", None, "h2").unwrap_err();
        assert!(error.contains("no TLS"), "{error}");
    }
}
