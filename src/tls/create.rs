//! Makes certificates: of an authority, and those that it signs for nodes and users.
//!
//! Why it exists: a cluster needs its own authority, and other tools need a page of options for the
//! names by which nodes know each other.
//!
//! Promises: no existing file is changed. Only its owner can read the file of a key. No certificate
//! outlasts its authority.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::OffsetDateTime;

use super::chain::end_of;
use super::error::TlsError;
use super::files::Contents;
use super::limits::{AUTHORITY_VALID, CERTIFICATE_VALID_BEFORE, USER_NAME_MAX};
use super::node::NodeFiles;
use super::node_name::node_name;
use super::owner::is_in_node_domain;
use super::signing_key::AuthorityKey;
use tetrarch_runtime::Clock;
use tetrarch_runtime::durable_files::{DEFAULT_MODE, create_dir_all_synced, sync_parent};
use tetrarch_types::NodeId;

/// Why a certificate was not made. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// A file of this name exists.
    #[error("{0} exists and is not changed: move it away, or choose another directory")]
    Exists(PathBuf),
    /// A file cannot be written.
    #[error("cannot write {path}: choose a directory that this user may write to")]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The directory has no authority.
    #[error(
        "cannot read {path}: name the directory of the CA, which `tetrarch cert ca DIR` creates"
    )]
    Authority {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A certificate cannot be for this name.
    #[error("\"{name}\" cannot be in a certificate: {remedy}")]
    Name {
        /// The name.
        name: String,
        /// What to give instead.
        remedy: &'static str,
    },
    /// The files of the authority are not a certificate and its key.
    #[error("the CA cannot sign: {0}")]
    Unfit(#[from] TlsError),
    /// The certificate of the authority has ended.
    #[error("the CA in {0} has expired: create a new one with `tetrarch cert ca DIR`")]
    Expired(PathBuf),
    /// The certificate cannot be signed.
    #[error("cannot sign the certificate with {authority}: {reason}")]
    Sign {
        /// The file of the authority.
        authority: PathBuf,
        /// The cause.
        reason: String,
    },
}

/// The files of a new certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedFiles {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// A directory with an authority and the certificates that it has signed.
#[derive(Clone, Debug)]
pub struct CertificateDirectory {
    path: PathBuf,
    /// The directory for new files.
    out: PathBuf,
    /// The present time, in seconds since the Unix epoch.
    now: i64,
}

impl CertificateDirectory {
    /// Names a directory, which need not exist yet.
    pub fn new(path: impl Into<PathBuf>, clock: &dyn Clock) -> Self {
        let now = i64::try_from(clock.wall_ms() / 1_000).unwrap_or(0);
        let path: PathBuf = path.into();
        Self { out: path.clone(), path, now }
    }

    /// Returns the same CA, which writes the certificates that it signs to another directory.
    #[must_use]
    pub fn writing_to(&self, out: PathBuf) -> Self {
        Self { out, ..self.clone() }
    }

    /// Returns the file with the certificate of the authority.
    pub fn authority(&self) -> PathBuf {
        self.path.join("ca.pem")
    }

    /// Returns for how long the authority is still valid; `None` if it cannot be read.
    pub fn authority_left(&self) -> Option<Duration> {
        let path = self.authority();
        let certificates = Contents::read(&path).ok()?.certificates(&path).ok()?;
        let end = end_of(certificates.first()?)?.0 / 1_000;
        Some(Duration::from_secs(end.saturating_sub(self.now.try_into().ok()?)))
    }

    fn authority_key(&self) -> PathBuf {
        self.path.join("ca-key.pem")
    }

    /// Makes an authority.
    ///
    /// # Errors
    ///
    /// When one exists, or the directory cannot be written.
    pub fn create_authority(&self) -> Result<CreatedFiles, CreateError> {
        // The date tells a new authority from the one that it replaces.
        let date = self.time().date();
        let (year, month, day) = (date.year(), u8::from(date.month()), date.day());
        let name = format!("Tetrarch cluster CA {year}-{month:02}-{day:02}");
        let params = for_authority(self.params(&name, AUTHORITY_VALID));
        let key = self.key()?;
        let certificate = params.self_signed(&key).map_err(|error| self.unsigned(&error))?;
        self.write("ca", &certificate.pem(), &key)
    }

    /// Makes the certificate of a node, which clients reach by these names and IP addresses.
    ///
    /// # Errors
    ///
    /// When a name is no host, the directory has no authority, or a certificate for this node exists.
    pub fn create_node(
        &self,
        node: NodeId,
        hosts: &[String],
        valid: Duration,
    ) -> Result<NodeFiles, CreateError> {
        let name = format!("node-{}", node.0);
        let params = for_node(self.params(&name, valid), node, hosts)?;
        let CreatedFiles { certificate, key } = self.sign(&name, params)?;
        Ok(NodeFiles { certificate, key, authority: self.authority() })
    }

    /// Makes the certificate of a user.
    ///
    /// # Errors
    ///
    /// When the name does not fit into a certificate and the name of a file, the directory has no
    /// authority, or a certificate for this user exists.
    pub fn create_client(&self, user: &str, valid: Duration) -> Result<CreatedFiles, CreateError> {
        // The names that a cluster takes for users.
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        let length = user.chars().count();
        if length == 0 || length > USER_NAME_MAX || !user.chars().all(is_name) {
            return Err(CreateError::Name {
                name: user.to_owned(),
                remedy: "give 1 to 64 letters, digits, `.`, `_`, `-` and `@`",
            });
        }
        let mut params = self.params(user, valid);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&format!("client-{user}"), params)
    }

    fn time(&self) -> OffsetDateTime {
        OffsetDateTime::from_unix_timestamp(self.now).unwrap_or(OffsetDateTime::UNIX_EPOCH)
    }

    fn params(&self, common_name: &str, valid: Duration) -> CertificateParams {
        let now = self.time();
        params(common_name, now - CERTIFICATE_VALID_BEFORE..now + valid)
    }

    fn key(&self) -> Result<KeyPair, CreateError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| self.unsigned(&error))
    }

    fn unsigned(&self, error: &rcgen::Error) -> CreateError {
        CreateError::Sign { authority: self.authority(), reason: error.to_string() }
    }

    fn sign(&self, name: &str, mut params: CertificateParams) -> Result<CreatedFiles, CreateError> {
        let (certificate, key) = (read(&self.authority())?, read(&self.authority_key())?);
        // A certificate that another key has signed would be refused by every node.
        let certified = certificate.certified(&self.authority(), &key, &self.authority_key())?;
        let unreadable = || self.unsigned(&rcgen::Error::CouldNotParseCertificate);
        let key = AuthorityKey::of(&certified).ok_or_else(unreadable)?;
        let certificate = certified.cert.first().ok_or_else(unreadable)?;
        let authority =
            Issuer::from_ca_cert_der(certificate, key).map_err(|error| self.unsigned(&error))?;
        let left = self.authority_left().ok_or_else(unreadable)?;
        if left.is_zero() {
            return Err(CreateError::Expired(self.authority()));
        }
        params.not_after = params.not_after.min(self.time() + left);
        params.use_authority_key_identifier_extension = true;
        let key = self.key()?;
        let signed = params.signed_by(&key, &authority).map_err(|error| self.unsigned(&error))?;
        self.write(name, &signed.pem(), &key)
    }

    /// Writes a certificate and its key to new files.
    #[allow(clippy::disallowed_methods, reason = "no simulation makes certificates")]
    fn write(
        &self,
        name: &str,
        certificate: &str,
        key: &KeyPair,
    ) -> Result<CreatedFiles, CreateError> {
        let files = CreatedFiles {
            certificate: self.out.join(format!("{name}.pem")),
            key: self.out.join(format!("{name}-key.pem")),
        };
        let failed = |source| CreateError::Write { path: self.out.clone(), source };
        create_dir_all_synced(&self.out, DEFAULT_MODE).map_err(failed)?;
        if files.certificate.exists() {
            return Err(CreateError::Exists(files.certificate));
        }
        write_new(&files.key, 0o600, &key.serialize_pem())?;
        write_new(&files.certificate, 0o644, certificate).inspect_err(|_error| {
            // The next try must not find half a pair.
            drop(std::fs::remove_file(&files.key));
        })?;
        Ok(files)
    }
}

/// Returns the fields that every certificate has.
pub(super) fn params(common_name: &str, valid: Range<OffsetDateTime>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = valid.start;
    params.not_after = valid.end;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params
}

/// Adds the fields of an authority.
pub(super) fn for_authority(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Adds the fields of a node, which clients reach by these names and IP addresses.
pub(super) fn for_node(
    mut params: CertificateParams,
    node: NodeId,
    hosts: &[String],
) -> Result<CertificateParams, CreateError> {
    for host in hosts {
        check_host(host)?;
    }
    let names = [vec![node_name(node)], hosts.to_vec()].concat();
    let named = CertificateParams::new(names).map_err(|_why| CreateError::Name {
        name: hosts.join(", "),
        remedy: "give host names and IP addresses",
    })?;
    params.subject_alt_names = named.subject_alt_names;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn read(path: &Path) -> Result<Contents, CreateError> {
    Contents::read(path).map_err(|error| match error {
        TlsError::Read { path, source } => CreateError::Authority { path, source },
        other => other.into(),
    })
}

#[allow(clippy::disallowed_methods, reason = "no simulation makes certificates")]
fn write_new(path: &Path, mode: u32, text: &str) -> Result<(), CreateError> {
    let written = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        let written = file
            .write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
            .and_then(|()| sync_parent(path));
        written.inspect_err(|_error| drop(std::fs::remove_file(path)))
    };
    written().map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => CreateError::Exists(path.to_owned()),
        _ => CreateError::Write { path: path.to_owned(), source },
    })
}

/// Checks that clients can reach a node by this name, and that it does not prove another node.
fn check_host(host: &str) -> Result<(), CreateError> {
    let refuse = |remedy| Err(CreateError::Name { name: host.to_owned(), remedy });
    if host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    if is_in_node_domain(host) {
        return refuse("names in this domain identify the node, and are added automatically");
    }
    let is_label = |label: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        (1..=63).contains(&label.len()) && label.chars().all(is_plain)
    };
    let labels = host.strip_prefix("*.").unwrap_or(host);
    if host.len() > 253 || !labels.split('.').all(is_label) {
        return refuse("give a host name or an IP address, without a port");
    }
    Ok(())
}
