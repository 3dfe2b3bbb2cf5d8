//! Reads certificates and keys from PEM files.
//!
//! Promises: the encoding of a file does not matter, also if it was joined from files with different ones.

use std::fmt;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::error::TlsError;
use super::limits::TLS_FILE_BYTES_MAX;
use super::provider;
use super::refusal::{KEYS, refusal_reason};
use tetrarch_runtime::whole_file;

/// The bytes of a file, which may be those of a key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents(Vec<u8>);

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl From<String> for Contents {
    fn from(pem: String) -> Self {
        Self(pem.into_bytes())
    }
}

impl Contents {
    pub(super) fn read(path: &Path) -> Result<Self, TlsError> {
        let failed = |source| TlsError::Read { path: path.to_owned(), source };
        whole_file::read(path, TLS_FILE_BYTES_MAX).map(Self).map_err(failed)
    }

    /// Returns these contents with others after them.
    #[cfg(feature = "node")]
    pub(super) fn followed_by(mut self, others: &Self) -> Self {
        self.0.extend(&others.0);
        self
    }

    /// Returns the text of the file, with each marker of PEM at the start of a line. PEM is ASCII: all
    /// other bytes are byte-order marks, the zero bytes of UTF-16, or part of a comment.
    fn pem(&self) -> Vec<u8> {
        let ascii = self.0.iter().filter(|byte| matches!(byte, 1..=0x7f));
        let text: String = ascii.copied().map(char::from).collect();
        let mut pem = Vec::new();
        for line in text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()) {
            // A file may have been appended to one whose last line has no line break.
            let appended = line.find("-----BEGIN ").filter(|_| line.starts_with("-----END "));
            let (first, second) = line.split_at(appended.unwrap_or(0));
            for part in [first, second].into_iter().filter(|part| !part.is_empty()) {
                pem.extend(part.bytes().chain(*b"\n"));
            }
        }
        pem
    }

    /// Returns the certificates of the file, in their order.
    pub(super) fn certificates(
        &self,
        path: &Path,
    ) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.pem()).collect();
        read.ok().filter(|all| !all.is_empty()).ok_or_else(|| TlsError::Pem {
            path: path.to_owned(),
            wanted: "certificate",
            remedy: "give a file with lines `-----BEGIN CERTIFICATE-----`",
        })
    }

    /// Returns the authorities whose certificates the file has.
    pub(super) fn authorities(&self, path: &Path) -> Result<RootCertStore, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates(path)? {
            roots.add(certificate).map_err(|error| unsupported(path, &error))?;
        }
        Ok(roots)
    }

    /// Returns the certificate chain of this file with the key of another one.
    pub(super) fn certified(
        &self,
        path: &Path,
        key: &Self,
        key_path: &Path,
    ) -> Result<CertifiedKey, TlsError> {
        let chain = self.certificates(path)?;
        let found = PrivateKeyDer::from_pem_slice(&key.pem()).map_err(|_why| TlsError::Pem {
            path: key_path.to_owned(),
            wanted: "private key",
            remedy: "give a file with a line `-----BEGIN PRIVATE KEY-----`, without a password",
        })?;
        CertifiedKey::from_der(chain, found, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError::OtherKey { key: key_path.to_owned(), certificate: path.to_owned() }
            }
            rustls::Error::InvalidCertificate(_) => unsupported(path, &error),
            _ => TlsError::Unsupported {
                path: key_path.to_owned(),
                reason: format!("the key is damaged, or is not {KEYS}"),
            },
        })
    }
}

fn unsupported(path: &Path, error: &rustls::Error) -> TlsError {
    TlsError::Unsupported { path: path.to_owned(), reason: refusal_reason(error) }
}
