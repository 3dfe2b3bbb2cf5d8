//! The certificates of a running node, which can be exchanged while it runs.
//!
//! Why it exists: certificates end, and a restart of each node for a new one would be a burden. New
//! files apply to new connections; existing ones continue.
//!
//! Promises: files are used only if other nodes would accept the certificate. While they are
//! written, or if they are unfit, the node keeps those that it has.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use prometheus_client::metrics::gauge::Gauge;
use rustls::client::Resumption;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use super::error::TlsError;
use super::files::Contents;
use super::limits::{CERTIFICATE_WARN_BEFORE, CERTIFICATE_WARN_EVERY, TLS_FILES_CHECK};
use super::owner::node_name;
use super::provider;
use tetrarch_model::NodeId;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Moment, causes};

/// The files of a node, in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFiles {
    /// The node's certificate, and any between it and the authority's.
    pub certificate: PathBuf,
    /// The key of the certificate.
    pub key: PathBuf,
    /// The certificates of the authorities that the node trusts.
    pub authority: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AllContents {
    certificate: Contents,
    key: Contents,
    authority: Contents,
}

impl AllContents {
    fn read(files: &NodeFiles) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: Contents::read(&files.certificate)?,
            key: Contents::read(&files.key)?,
            authority: Contents::read(&files.authority)?,
        })
    }
}

/// The configurations that were made from one state of the files.
#[derive(Debug)]
struct Configurations {
    server: Arc<ServerConfig>,
    peer: Arc<ClientConfig>,
    /// When the certificate ends, in seconds since the Unix epoch.
    ends: u64,
}

/// The state of the files that the node uses.
struct Loaded {
    contents: AllContents,
    configurations: Configurations,
}

/// The certificates of a node. Cheap to clone; all clones use new files at the same time.
#[derive(Clone, Debug)]
pub struct NodeTls(Arc<Inner>);

struct Inner {
    node: NodeId,
    files: NodeFiles,
    current: RwLock<Loaded>,
    /// When the present certificate ends, in seconds since the Unix epoch.
    end: Gauge,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, files, current: _, end: _ } = self;
        f.debug_struct("NodeTls").field("node", node).field("files", files).finish_non_exhaustive()
    }
}

impl NodeTls {
    /// Reads the files of a node.
    ///
    /// # Errors
    ///
    /// When a file cannot be read, or other nodes would not accept the certificate as that of this
    /// node.
    pub fn load(files: NodeFiles, node: NodeId, clock: &dyn Clock) -> Result<Self, TlsError> {
        let contents = AllContents::read(&files)?;
        let configurations = configure(&contents, &files, node, clock)?;
        let end = Gauge::default();
        end.set(configurations.ends.try_into().unwrap_or(i64::MAX));
        let current = RwLock::new(Loaded { contents, configurations });
        Ok(Self(Arc::new(Inner { node, files, current, end })))
    }

    /// Registers the metric of the certificate's end.
    pub fn register(&self, metrics: &Metrics) {
        metrics.register(|registry| {
            let help = "When the node's TLS certificate expires, in seconds since the Unix epoch";
            registry.register("tls_certificate_expiry_timestamp_seconds", help, self.0.end.clone());
        });
    }

    /// Returns when the certificate ends, in milliseconds since 1970.
    pub fn ends_ms(&self) -> u64 {
        self.0.current.read().configurations.ends.saturating_mul(1_000)
    }

    /// Returns the configuration for connections that others make to this node. It offers HTTP/2
    /// and HTTP/1.1. Clients may have a certificate, which is verified.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current.read().configurations.server)
    }

    /// Returns the configuration for connections to other nodes. Use [`node_name`] of the other node
    /// as the name of the server.
    pub fn peer(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.current.read().configurations.peer)
    }

    /// Reads the files again and again, until the node stops, and uses them when they have changed.
    pub fn follow_files(&self, env: &Env) {
        let (this, env) = (self.clone(), env.clone());
        env.clone().tasks.spawn("tls files", async move {
            let mut follower = Follower::default();
            loop {
                follower.warn_of_end(&this, &*env.clock);
                tokio::time::sleep(TLS_FILES_CHECK).await;
                let (reader, clock) = (this.clone(), Arc::clone(&env.clock));
                let read = env.tasks.blocking(move || reader.read_again(&*clock)).await;
                follower.report(&this, read);
            }
        });
    }

    /// Reads the files, and uses them if they have changed and are fit. Returns whether they are
    /// new.
    pub(super) fn read_again(&self, clock: &dyn Clock) -> Result<bool, UnfitFiles> {
        let Inner { node, files, current, end } = &*self.0;
        let contents =
            AllContents::read(files).map_err(|error| UnfitFiles { contents: None, error })?;
        if current.read().contents == contents {
            return Ok(false);
        }
        match configure(&contents, files, *node, clock) {
            Ok(configurations) => {
                end.set(configurations.ends.try_into().unwrap_or(i64::MAX));
                *current.write() = Loaded { contents, configurations };
                Ok(true)
            }
            Err(error) => Err(UnfitFiles { contents: Some(Box::new(contents)), error }),
        }
    }
}

/// Why the present state of the files is not used.
#[derive(Debug)]
pub(super) struct UnfitFiles {
    /// `None` if they cannot be read.
    contents: Option<Box<AllContents>>,
    error: TlsError,
}

/// What was reported of the files.
#[derive(Debug, Default)]
struct Follower {
    /// The unfit state of the files, and whether it was reported. It is reported only when it is
    /// found twice: files are exchanged one after the other.
    unfit: Option<(Option<Box<AllContents>>, bool)>,
    warned_at: Option<Moment>,
}

impl Follower {
    fn report(&mut self, tls: &NodeTls, read: Result<bool, UnfitFiles>) {
        match read {
            Ok(is_new) => {
                let was_reported = matches!(self.unfit.take(), Some((_, true)));
                if was_reported && !is_new {
                    tracing::info!("the TLS files have again what this node uses");
                }
                if is_new {
                    self.warned_at = None;
                    let file = tls.0.files.certificate.display();
                    tracing::info!(%file, "new connections use the new TLS files");
                }
            }
            Err(UnfitFiles { contents, error }) => match &mut self.unfit {
                Some((known, is_reported)) if *known == contents => {
                    if !std::mem::replace(is_reported, true) {
                        let error = causes(&error);
                        tracing::warn!(error, "cannot use the new TLS files: keeping the old ones");
                    }
                }
                unfit => *unfit = Some((contents, false)),
            },
        }
    }

    fn warn_of_end(&mut self, tls: &NodeTls, clock: &dyn Clock) {
        let left = tls.0.current.read().configurations.ends.saturating_sub(clock.wall_ms() / 1_000);
        let now = clock.now();
        let is_due = self.warned_at.is_none_or(|at| now.since(at) >= CERTIFICATE_WARN_EVERY);
        if Duration::from_secs(left) < CERTIFICATE_WARN_BEFORE && is_due {
            self.warned_at = Some(now);
            let (file, days) = (tls.0.files.certificate.display(), left / 86_400);
            tracing::warn!(%file, days, "the TLS certificate ends soon: replace the file by a new one");
        }
    }
}

fn configure(
    contents: &AllContents,
    files: &NodeFiles,
    node: NodeId,
    clock: &dyn Clock,
) -> Result<Configurations, TlsError> {
    let roots = Arc::new(contents.authority.authorities(&files.authority)?);
    let certified =
        contents.certificate.certified(&files.certificate, &contents.key, &files.key)?;
    let unfit =
        |reason| TlsError::Unfit { certificate: files.certificate.clone(), reason, node: node.0 };
    let now = UnixTime::since_unix_epoch(Duration::from_millis(clock.wall_ms()));
    check(&certified, &roots, node, now)
        .map_err(|error| unfit(reason(&error, &node_name(node))))?;
    let ends = certified.cert.first().and_then(end_of);
    let ends = ends.ok_or_else(|| unfit("it cannot be read".to_owned()))?;
    let identity = Arc::new(SingleCertAndKey::from(certified));
    let failed = |error: rustls::Error| unfit(error.to_string());

    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| unfit(error.to_string()))?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&identity) as Arc<_>);
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let mut peer = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_root_certificates(roots)
        .with_client_cert_resolver(identity);
    peer.alpn_protocols = vec![b"http/1.1".to_vec()];
    // Each connection verifies the other node anew, so that an exchanged authority takes effect.
    peer.resumption = Resumption::disabled();
    Ok(Configurations { server: Arc::new(server), peer: Arc::new(peer), ends })
}

/// Verifies a certificate as other nodes do, at both ends of a connection.
fn check(
    certified: &CertifiedKey,
    roots: &Arc<RootCertStore>,
    node: NodeId,
    now: UnixTime,
) -> Result<(), rustls::Error> {
    let Some((own, rest)) = certified.cert.split_first() else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let general = |error: &dyn std::error::Error| rustls::Error::General(error.to_string());
    let name = ServerName::try_from(node_name(node)).map_err(|error| general(&error))?;
    let server = WebPkiServerVerifier::builder_with_provider(Arc::clone(roots), provider())
        .build()
        .map_err(|error| general(&error))?;
    server.verify_server_cert(own, rest, &name, &[], now)?;
    let client = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider())
        .build()
        .map_err(|error| general(&error))?;
    client.verify_client_cert(own, rest, now).map(drop)
}

/// Returns when a certificate ends, in seconds since the Unix epoch.
fn end_of(certificate: &CertificateDer<'static>) -> Option<u64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    parsed.validity().not_after.timestamp().try_into().ok()
}

/// Returns why a certificate is refused, as the end of a sentence.
fn reason(error: &rustls::Error, node: &str) -> String {
    let rustls::Error::InvalidCertificate(cause) = error else { return error.to_string() };
    match cause {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it has expired".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet, or the clock of this machine is wrong".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no authority in the CA file has signed it".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("it is not for the name {node}")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "it is not both for servers and for clients".to_owned()
        }
        other => other.to_string(),
    }
}
