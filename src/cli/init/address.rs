//! The address of a node, as people write it: with or without a port, brackets or `https://`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;

const DEFAULT_PORT: u16 = 7101;

/// Where other nodes and clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// A DNS name in lower case, or an IP address without brackets.
    pub(super) host: String,
    port: u16,
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str =
            "give an IP address or a DNS name, such as 10.0.0.1 or kv-1.example:7101";
        let text = text.trim().trim_start_matches("https://").trim_end_matches('/');
        if text.contains('/') {
            return Err(FORM);
        }
        let as_ip = |host: &str| {
            let bare = host.strip_circumfix('[', ']');
            bare.unwrap_or(host).parse::<IpAddr>().ok()
        };
        let (host, port) = match text.rsplit_once(':').filter(|_| as_ip(text).is_none()) {
            None => (text, DEFAULT_PORT),
            Some((host, port)) => {
                (host, port.parse().map(NonZeroU16::get).or(Err("a port is 1 to 65535"))?)
            }
        };
        let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && host.contains(|c: char| c.is_ascii_alphabetic());
        match as_ip(host) {
            Some(ip) if ip.is_unspecified() => Err("give an address that other nodes can reach"),
            Some(ip) => Ok(Self { host: ip.to_string(), port }),
            None if is_name => Ok(Self { host: host.to_ascii_lowercase(), port }),
            None => Err(FORM),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip() {
            Some(ip) => SocketAddr::new(ip, self.port).fmt(f),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Address {
    fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{self}")
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Returns the address to listen on. Behind NAT a machine does not have its advertised address, so a node
    /// listens on all of them.
    pub(super) fn listen(&self) -> SocketAddr {
        let ip = match self.ip() {
            ip if self.is_loopback() => ip.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            Some(IpAddr::V4(_)) => Ipv4Addr::UNSPECIFIED.into(),
            // This covers IPv4 too.
            Some(IpAddr::V6(_)) | None => Ipv6Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, self.port)
    }
}
