//! The certificates of a running node, which can be exchanged while it runs.
//!
//! Why it exists: certificates end, and a restart of each node for a new one would be a burden. New
//! files apply to new connections; existing ones continue until their certificates end.
//!
//! Promises: files are used only if other nodes would accept the certificate. While they are
//! written, or if they are unfit, the node keeps those that it has. No TLS session is resumed, so each
//! connection proves both certificates anew.

mod follower;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use prometheus_client::metrics::gauge::Gauge;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{
    ClientCertVerifierBuilder, NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use self::follower::{Follower, warn_of_public_key};
use super::chain::Authorities;
use super::end::CertificateEnd;
use super::error::TlsError;
use super::files::Contents;
use super::issuer::NodeIssuer;
use super::limits::TLS_FILES_CHECK;
use super::misdirected::CountingResolver;
use super::node_name::node_name;
use super::owner::{CertificateOwner, common_name};
use super::provider;
use super::refusal::refusal_reason;
use super::secret_authority::IssuedPair;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env};
use tetrarch_types::NodeId;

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
    etcd_authority: Option<Contents>,
}

impl AllContents {
    fn read(
        files: &NodeFiles,
        issuer: Option<&NodeIssuer>,
        etcd_ca: Option<&Path>,
        clock: &dyn Clock,
    ) -> Result<Self, TlsError> {
        let etcd_authority = etcd_ca.map(Contents::read).transpose()?;
        let Some(issuer) = issuer else {
            return Ok(Self {
                certificate: Contents::read(&files.certificate)?,
                key: Contents::read(&files.key)?,
                authority: Contents::read(&files.authority)?,
                etcd_authority,
            });
        };
        let IssuedPair { certificate, key } = issuer.current(clock)?;
        Ok(Self { certificate, key, authority: issuer.authorities()?, etcd_authority })
    }
}

/// The configurations that were made from one state of the files.
#[derive(Debug)]
struct Configurations {
    server: Arc<ServerConfig>,
    /// The one that requires a client certificate.
    etcd_server: Arc<ServerConfig>,
    resolver: Arc<CountingResolver>,
    peer: Arc<ClientConfig>,
    etcd_authorities: Option<Arc<Authorities>>,
    authorities: Arc<Authorities>,
    end: CertificateEnd,
}

impl Configurations {
    /// Returns the end in seconds since the Unix epoch.
    fn end_seconds(&self) -> i64 {
        (self.end.0 / 1_000).try_into().unwrap_or(i64::MAX)
    }
}

/// The state of the files that the node uses.
struct Loaded {
    contents: AllContents,
    configurations: Configurations,
}

/// The certificates of a node. Cheap to clone; all clones use new files at the same time.
#[derive(Clone, Debug)]
pub struct NodeTls(Arc<Inner>, Port);

/// The port whose connections are accepted.
#[derive(Clone, Debug)]
enum Port {
    /// One at which client certificates are optional.
    Native,
    /// One that serves this namespace through etcd's API, and requires them.
    Etcd(Arc<str>),
}

/// A certificate from the CA of etcd's clients. It proves neither a node nor a user, whatever its names are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdCertificate {
    /// Its common name, which may be empty.
    pub name: String,
    /// The namespace of the listener that has accepted it.
    pub namespace: Arc<str>,
    /// Its end.
    pub end: CertificateEnd,
}

struct Inner {
    node: NodeId,
    files: NodeFiles,
    /// It stands in for the files, which then only name the cluster secret in messages.
    issuer: Option<NodeIssuer>,
    etcd_ca: Option<PathBuf>,
    current: RwLock<Loaded>,
    /// When the present certificate ends, in seconds since the Unix epoch.
    end: Gauge,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, files, .. } = self;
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
        Self::load_with_etcd_ca(files, None, node, clock)
    }

    /// Also reads the CA of etcd's clients, which only [`Self::for_etcd`] trusts.
    ///
    /// # Errors
    ///
    /// Those of [`Self::load`], or when that CA is also one of the cluster.
    pub fn load_with_etcd_ca(
        files: NodeFiles,
        etcd_ca: Option<&Path>,
        node: NodeId,
        clock: &dyn Clock,
    ) -> Result<Self, TlsError> {
        Self::new(files, None, etcd_ca, node, clock)
    }

    /// Takes the node's certificates from an issuer, in place of files.
    ///
    /// # Errors
    ///
    /// Those of [`Self::load_with_etcd_ca`], or when a host cannot be in a certificate.
    pub fn issued(
        issuer: NodeIssuer,
        etcd_ca: Option<&Path>,
        clock: &dyn Clock,
    ) -> Result<Self, TlsError> {
        let node = issuer.node;
        Self::new(issuer.files(), Some(issuer), etcd_ca, node, clock)
    }

    fn new(
        files: NodeFiles,
        issuer: Option<NodeIssuer>,
        etcd_ca: Option<&Path>,
        node: NodeId,
        clock: &dyn Clock,
    ) -> Result<Self, TlsError> {
        let contents = AllContents::read(&files, issuer.as_ref(), etcd_ca, clock)?;
        let configurations = configure(&contents, &files, etcd_ca, node, clock)?;
        let end = Gauge::default();
        end.set(configurations.end_seconds());
        let current = RwLock::new(Loaded { contents, configurations });
        let etcd_ca = etcd_ca.map(Path::to_owned);
        Ok(Self(Arc::new(Inner { node, files, issuer, etcd_ca, current, end }), Port::Native))
    }

    /// Returns the certificates for a listener of etcd's API that requires client certificates.
    #[must_use]
    pub fn for_etcd(&self, namespace: &str) -> Self {
        Self(Arc::clone(&self.0), Port::Etcd(namespace.into()))
    }

    /// Returns the certificate of a client of such a listener, if it is from etcd's CA and not from the cluster's.
    pub fn etcd_certificate(
        &self,
        chain: &[CertificateDer<'_>],
        clock: &dyn Clock,
    ) -> Option<EtcdCertificate> {
        let Port::Etcd(namespace) = &self.1 else { return None };
        let authorities = self.0.current.read().configurations.etcd_authorities.clone()?;
        let end = authorities.end(chain, unix_time(clock))?;
        let (name, namespace) =
            (common_name(chain.first()?).unwrap_or_default(), Arc::clone(namespace));
        (self.end_of(chain, clock) == CertificateEnd(0)).then_some(EtcdCertificate {
            name,
            namespace,
            end,
        })
    }

    /// Registers the metric of the certificate's end.
    pub fn register(&self, metrics: &Metrics) {
        metrics.register(|registry| {
            let help = "When the node's TLS certificate or another one in its chain expires, in seconds \
                        since the Unix epoch";
            registry.register("tls_certificate_expiry_timestamp_seconds", help, self.0.end.clone());
        });
    }

    /// Returns whether a client that connects to this DNS name or IP address accepts the certificate.
    pub fn covers(&self, host: &str) -> bool {
        let chain =
            self.0.current.read().contents.certificate.certificates(&self.0.files.certificate);
        let chain = chain.unwrap_or_default();
        let own = chain.first().and_then(|own| ParsedCertificate::try_from(own).ok());
        let name = ServerName::try_from(host.trim_matches(['[', ']'])).ok();
        own.zip(name).is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
    }

    /// Lets a certificate that the node issues itself cover a further host.
    ///
    /// # Errors
    ///
    /// When the host cannot be in a certificate.
    pub fn add_host(&self, host: &str, clock: &dyn Clock) -> Result<(), TlsError> {
        let Some(issuer) = self.0.issuer.as_ref().filter(|_| !self.covers(host)) else {
            return Ok(());
        };
        issuer.add_host(host);
        self.read_again(clock).map(drop).map_err(|unfit| unfit.error)
    }

    /// Returns a warning for each of these hosts that the certificate lacks. Other nodes would not notice that.
    pub fn missing_hosts(&self, hosts: &[String]) -> Vec<String> {
        let warning = |host| {
            format!(
                "clients cannot connect to {host}: create a certificate with `--host {host}` too"
            )
        };
        hosts.iter().filter(|it| !self.covers(&it.replace('*', "any"))).map(warning).collect()
    }

    /// Returns how many connections have asked for another node since the files were last read.
    pub fn misdirected_calls(&self) -> u64 {
        self.0.current.read().configurations.resolver.misdirected()
    }

    /// Returns the end of this node's certificate.
    pub fn end(&self) -> CertificateEnd {
        self.0.current.read().configurations.end
    }

    /// Returns the end of the certificate that the other side of a connection has presented. One that no
    /// trusted authority has signed has ended already.
    pub fn end_of(&self, chain: &[CertificateDer<'_>], clock: &dyn Clock) -> CertificateEnd {
        let authorities = Arc::clone(&self.0.current.read().configurations.authorities);
        authorities.end(chain, unix_time(clock)).unwrap_or(CertificateEnd(0))
    }

    /// Returns the configuration for connections that others make to this node. It offers HTTP/2
    /// and HTTP/1.1. The certificates of clients are verified.
    pub fn server(&self) -> Arc<ServerConfig> {
        let current = self.0.current.read();
        Arc::clone(match self.1 {
            Port::Native => &current.configurations.server,
            Port::Etcd(_) => &current.configurations.etcd_server,
        })
    }

    /// Returns the configuration for connections to other nodes. Use [`node_name`] of the other node
    /// as the name of the server.
    pub fn peer(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0.current.read().configurations.peer)
    }

    /// Reads the files again and again, until the node stops, and uses them when they have changed. `hosts` are the
    /// names by which clients reach the node.
    pub fn follow_files(&self, env: &Env, hosts: Vec<String>) {
        let (this, env) = (self.clone(), env.clone());
        env.clone().tasks.spawn("tls files", async move {
            let mut follower = Follower::default();
            warn_of_public_key(&this.0.files.key);
            loop {
                follower.warn_of_end(&this, &*env.clock);
                tokio::time::sleep(TLS_FILES_CHECK).await;
                let (reader, clock) = (this.clone(), Arc::clone(&env.clock));
                let read = env.tasks.blocking(move || reader.read_again(&*clock)).await;
                if matches!(read, Ok(true)) {
                    this.missing_hosts(&hosts)
                        .iter()
                        .for_each(|warning| tracing::warn!("{warning}"));
                }
                follower.report(&this, read);
            }
        });
    }

    /// Reads the files, and uses them if they have changed and are fit. Returns whether they are
    /// new.
    pub(super) fn read_again(&self, clock: &dyn Clock) -> Result<bool, UnfitFiles> {
        let Inner { node, files, issuer, etcd_ca, current, end } = &*self.0;
        let contents = AllContents::read(files, issuer.as_ref(), etcd_ca.as_deref(), clock)
            .map_err(|error| UnfitFiles { contents: None, error })?;
        if current.read().contents == contents {
            return Ok(false);
        }
        match configure(&contents, files, etcd_ca.as_deref(), *node, clock) {
            Ok(configurations) => {
                end.set(configurations.end_seconds());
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

fn unix_time(clock: &dyn Clock) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock.wall_ms()))
}

fn configure(
    contents: &AllContents,
    files: &NodeFiles,
    etcd_ca: Option<&Path>,
    node: NodeId,
    clock: &dyn Clock,
) -> Result<Configurations, TlsError> {
    let authorities = Arc::new(Authorities::of(&contents.authority, &files.authority)?);
    let roots = Arc::clone(&authorities.roots);
    let certified =
        contents.certificate.certified(&files.certificate, &contents.key, &files.key)?;
    let unfit =
        |reason| TlsError::Unfit { certificate: files.certificate.clone(), reason, node: node.0 };
    let (now, name) = (unix_time(clock), node_name(node));
    if authorities.has_expired_for(&certified.cert, clock) {
        return Err(TlsError::ExpiredAuthority { path: files.authority.clone() });
    }
    check(&certified, &roots, node, now).map_err(|error| unfit(reason(&error, &name)))?;
    let owner = certified.cert.first().and_then(CertificateOwner::of);
    if !owner.is_some_and(|owner| owner.is_node(node)) {
        return Err(unfit(format!(
            "it does not have exactly the name {name}: a wildcard or another spelling does not identify a node"
        )));
    }
    let end = authorities.end(&certified.cert, now);
    let end = end.ok_or_else(|| unfit("its chain cannot be read".to_owned()))?;
    if end.has_passed(clock) {
        let authority = files.authority.display();
        return Err(unfit(format!("it has expired, or its CA in {authority} has")));
    }
    let identity = Arc::new(SingleCertAndKey::from(certified));
    let resolver = Arc::new(CountingResolver::new(Arc::clone(&identity), node));
    let failed = |error: rustls::Error| unfit(error.to_string());

    let etcd_authorities = contents.etcd_authority.as_ref().zip(etcd_ca);
    let etcd_authorities = etcd_authorities
        .map(|(pem, path)| authorities.others(pem, path).map(Arc::new))
        .transpose()?;
    let mut both = RootCertStore::clone(&roots);
    both.extend(etcd_authorities.iter().flat_map(|it| it.roots.roots.iter().cloned()));
    let verifier = |roots| WebPkiClientVerifier::builder_with_provider(roots, provider());
    let etcd_server = server(verifier(Arc::new(both)), &resolver).map_err(failed)?;
    let server =
        server(verifier(Arc::clone(&roots)).allow_unauthenticated(), &resolver).map_err(failed)?;
    let mut peer = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_root_certificates(roots)
        .with_client_cert_resolver(identity);
    peer.alpn_protocols = vec![b"http/1.1".to_vec()];
    // Each connection verifies the other node anew, so that an exchanged authority takes effect.
    peer.resumption = Resumption::disabled();
    Ok(Configurations {
        server,
        etcd_server,
        resolver,
        peer: Arc::new(peer),
        etcd_authorities,
        authorities,
        end,
    })
}

fn server(
    verifier: ClientCertVerifierBuilder,
    resolver: &Arc<CountingResolver>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let verifier = verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(resolver) as Arc<_>);
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would keep the certificates of its first connection, also after their end.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Arc::new(server))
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

/// Returns why a certificate is refused, as the end of a sentence.
fn reason(error: &rustls::Error, node: &str) -> String {
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => format!("it is not for the name {node}"),
        other => refusal_reason(other),
    }
}
