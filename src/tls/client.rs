//! The TLS configuration of a client.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

use super::error::TlsError;
use super::files::Contents;
use super::node_name::node_name;
use super::provider;
use tetrarch_types::NodeId;

/// The files of a client, in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientFiles {
    /// The certificates of the authorities that the client trusts; without it, those of the system.
    pub authority: Option<PathBuf>,
    /// The client's certificate, which names its user.
    pub certificate: Option<PathBuf>,
    /// The key of the certificate.
    pub key: Option<PathBuf>,
}

impl ClientFiles {
    /// Returns the files with another file of authorities.
    #[must_use]
    pub fn authority(mut self, file: impl Into<PathBuf>) -> Self {
        self.authority = Some(file.into());
        self
    }

    /// Returns the files with a certificate and its key.
    #[must_use]
    pub fn certificate(mut self, file: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        (self.certificate, self.key) = (Some(file.into()), Some(key.into()));
        self
    }
}

/// The TLS configuration of a client: whom it trusts, and its certificate if it has one. Cheap to
/// clone. Changed files apply to new connections; while they are unfit, the client keeps what it has.
#[derive(Clone, Debug)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    has_files: bool,
    /// The name that the server must prove; `None` for the host of its address.
    server_name: Option<ServerName<'static>>,
}

impl ClientTls {
    /// Reads the files of a client.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or used, or there is no authority to trust.
    pub fn load(files: &ClientFiles) -> Result<Self, TlsError> {
        Ok(Self::of(ClientSource::load(files.clone())?, *files != ClientFiles::default()))
    }

    /// Creates the configuration from authorities and a certificate that no file has. Errors name `path`.
    #[cfg(feature = "node")]
    pub(super) fn of_contents(
        authorities: &Contents,
        certificate: Option<CertifiedKey>,
        path: &Path,
    ) -> Result<Self, TlsError> {
        let loaded = Loaded {
            versions: [None; 3],
            verifier: verifier(authorities.authorities(path)?)?,
            trusted: authorities.certificates(path)?,
            certificate: certificate.map(Arc::new),
        };
        let current = RwLock::new(Arc::new(loaded));
        Ok(Self::of(ClientSource { files: ClientFiles::default(), current }, true))
    }

    fn of(source: ClientSource, has_files: bool) -> Self {
        let source = Arc::new(source);
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports both versions of TLS")
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&source) as Arc<_>)
            .with_client_cert_resolver(source);
        if has_files {
            // Each connection proves both ends anew, so that exchanged files take effect.
            config.resumption = Resumption::disabled();
        }
        Self { config: Arc::new(config), has_files, server_name: None }
    }

    /// Returns the configuration for connections to one node: its certificate must have the node's internal
    /// name, as between nodes, and need not have the host of its address.
    #[must_use]
    pub fn for_node(self, node: NodeId) -> Self {
        let name = ServerName::try_from(node_name(node)).expect("it is a valid DNS name");
        Self { server_name: Some(name), ..self }
    }

    /// Returns the name that the server must prove; `None` for the host of its address.
    pub fn server_name(&self) -> Option<&ServerName<'static>> {
        self.server_name.as_ref()
    }

    /// Returns whether it was read from files, and is not only the system's.
    pub fn has_files(&self) -> bool {
        self.has_files
    }

    /// Returns the configuration for connections that speak these protocols, as ALPN names them.
    pub fn config(&self, protocols: &[&str]) -> ClientConfig {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        config
    }
}

/// What the files of a client had, and what was made of it.
#[derive(Debug)]
struct Loaded {
    /// The states of the files from which it was read.
    versions: [Option<FileVersion>; 3],
    verifier: Arc<WebPkiServerVerifier>,
    /// The certificates of the authorities.
    trusted: Vec<CertificateDer<'static>>,
    certificate: Option<Arc<CertifiedKey>>,
}

/// Tells a file from what it was before a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    /// Seconds and nanoseconds.
    modified: (i64, i64),
}

impl FileVersion {
    /// Returns the version of a regular file: what a pipe had can be read only once.
    fn of(path: &Path) -> Option<Self> {
        let found = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        let modified = (found.mtime(), found.mtime_nsec());
        Some(Self { inode: found.ino(), bytes: found.size(), modified })
    }
}

/// The files of a client, which are read again for a connection if they have changed.
#[derive(Debug)]
struct ClientSource {
    files: ClientFiles,
    current: RwLock<Arc<Loaded>>,
}

impl ClientSource {
    fn load(files: ClientFiles) -> Result<Self, TlsError> {
        match (&files.certificate, &files.key) {
            (Some(_), None) => {
                return Err(TlsError::Half { given: "--cert-file", missing: "--key-file" });
            }
            (None, Some(_)) => {
                return Err(TlsError::Half { given: "--key-file", missing: "--cert-file" });
            }
            _ => {}
        }
        let versions = versions(&files);
        let current = RwLock::new(Arc::new(configure(&files, versions)?));
        Ok(Self { files, current })
    }

    /// Returns what the files have now, or what they had when they were last fit.
    fn current(&self) -> Arc<Loaded> {
        let known = Arc::clone(&self.current.read());
        let versions = versions(&self.files);
        let is_gone =
            versions.iter().zip(&known.versions).any(|(now, old)| now.is_none() && old.is_some());
        if versions == known.versions || is_gone {
            return known;
        }
        // Files are exchanged one after the other: meanwhile they do not fit together.
        let Ok(loaded) = configure(&self.files, versions) else { return known };
        let loaded = Arc::new(loaded);
        *self.current.write() = Arc::clone(&loaded);
        loaded
    }
}

fn versions(files: &ClientFiles) -> [Option<FileVersion>; 3] {
    [&files.authority, &files.certificate, &files.key]
        .map(|path| path.as_deref().and_then(FileVersion::of))
}

fn configure(files: &ClientFiles, versions: [Option<FileVersion>; 3]) -> Result<Loaded, TlsError> {
    let (roots, trusted) = match &files.authority {
        Some(path) => {
            let contents = Contents::read(path)?;
            (contents.authorities(path)?, contents.certificates(path)?)
        }
        None => {
            let certificates = rustls_native_certs::load_native_certs().certs;
            (system_authorities(&certificates)?, certificates)
        }
    };
    let verifier = verifier(roots)?;
    let certificate = match (&files.certificate, &files.key) {
        (Some(path), Some(key_path)) => {
            let (contents, key) = (Contents::read(path)?, Contents::read(key_path)?);
            Some(Arc::new(contents.certified(path, &key, key_path)?))
        }
        _ => None,
    };
    Ok(Loaded { versions, verifier, trusted, certificate })
}

fn verifier(roots: RootCertStore) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
    builder.build().map_err(|_why| TlsError::NoAuthority)
}

impl ResolvesClientCert for ClientSource {
    fn resolve(&self, _hints: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let certificate = self.current().certificate.clone()?;
        certificate.key.choose_scheme(schemes).is_some().then_some(certificate)
    }

    fn has_certs(&self) -> bool {
        self.current.read().certificate.is_some()
    }
}

impl ServerCertVerifier for ClientSource {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let loaded = self.current();
        match loaded.verifier.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA. One that is itself trusted needs no chain.
            // The verifier has checked its dates before it looked at that mark, and the handshake proves its key.
            Err(error) if is_authority(&error) && loaded.trusted.contains(certificate) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verifier = Arc::clone(&self.current.read().verifier);
        verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verifier = Arc::clone(&self.current.read().verifier);
        verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current.read().verifier.supported_verify_schemes()
    }
}

/// Returns whether the certificate of a server was refused for being that of a CA.
fn is_authority(error: &rustls::Error) -> bool {
    let rustls::Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return false;
    };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

fn system_authorities(certificates: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    // Systems have some certificates that no library accepts.
    roots.add_parsable_certificates(certificates.iter().cloned());
    if roots.is_empty() { Err(TlsError::NoAuthority) } else { Ok(roots) }
}
