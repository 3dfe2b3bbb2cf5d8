//! Finds when a chain of certificates ends.
//!
//! Why it exists: TLS verifies a chain once, at the handshake, and ignores the end of the authority's own
//! certificate.
//!
//! Promises: only the certificates on a valid path to an authority count, so an old one that is left in a
//! file does no harm. Of several paths the one that lasts longest counts.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::end::CertificateEnd;
use super::error::TlsError;
use super::files::Contents;
use super::provider;
use tetrarch_runtime::Clock;

/// The authorities that a node trusts.
#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) roots: Arc<RootCertStore>,
    /// The end of each of `roots`, in their order.
    ends: Vec<Option<CertificateEnd>>,
}

impl Authorities {
    pub(super) fn of(contents: &Contents, path: &Path) -> Result<Self, TlsError> {
        let roots = Arc::new(contents.authorities(path)?);
        let ends = contents.certificates(path)?.iter().map(end_of).collect();
        Ok(Self { roots, ends })
    }

    /// Reads further authorities, which must not be among these, nor be signed by one of them: their certificates
    /// could name any node or user.
    pub(super) fn others(&self, contents: &Contents, path: &Path) -> Result<Self, TlsError> {
        let others = Self::of(contents, path)?;
        let is_own = |other: &TrustAnchor<'_>| {
            self.roots
                .roots
                .iter()
                .any(|own| own.subject_public_key_info == other.subject_public_key_info)
        };
        let is_below = |other: &CertificateDer<'_>| {
            EndEntityCert::try_from(other).is_ok_and(|it| {
                it.issuer() != it.subject()
                    && self.roots.roots.iter().any(|own| *own.subject == *it.issuer())
            })
        };
        if others.roots.roots.iter().any(is_own)
            || contents.certificates(path)?.iter().any(is_below)
        {
            return Err(TlsError::Unsupported {
                path: path.to_owned(),
                reason: "tls-ca trusts this CA too, so etcd's clients could act as nodes or users; the cluster \
                         needs a CA of its own".to_owned(),
            });
        }
        Ok(others)
    }

    /// Returns the end of a chain that begins with the certificate of a node or user; `None` if it has
    /// no path to an authority at this time.
    pub(super) fn end(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<CertificateEnd> {
        let (first, rest) = chain.split_first()?;
        let latest = Cell::new(None);
        let record = |path: &VerifiedPath<'_>| {
            latest.set(latest.get().max(self.end_of_path(path)));
            // The search continues only after an error.
            Err(webpki::Error::UnknownIssuer)
        };
        let algorithms = provider().signature_verification_algorithms.all;
        let (roots, usage) = (&self.roots.roots, KeyUsage::client_auth());
        let parsed = EndEntityCert::try_from(first).ok()?;
        drop(parsed.verify_for_usage(algorithms, roots, rest, now, usage, None, Some(&record)));
        latest.get().min(end_of(first))
    }

    /// Returns whether authorities are named as issuers in a chain, and all of them have expired.
    pub(super) fn has_expired_for(&self, chain: &[CertificateDer<'_>], clock: &dyn Clock) -> bool {
        let parsed: Vec<_> =
            chain.iter().filter_map(|it| EndEntityCert::try_from(it).ok()).collect();
        let roots = self.roots.roots.iter().zip(&self.ends);
        let issuers =
            roots.filter(|(root, _)| parsed.iter().any(|it| *it.issuer() == *root.subject));
        issuers.filter_map(|(_, end)| *end).max().is_some_and(|end| end.has_passed(clock))
    }

    /// Returns the earliest end of the intermediate certificates and the authority of a path.
    fn end_of_path(&self, path: &VerifiedPath<'_>) -> Option<CertificateEnd> {
        let roots = self.roots.roots.iter().zip(&self.ends);
        let root =
            roots.filter(|(root, _)| *root == path.anchor()).filter_map(|(_, end)| *end).max();
        path.intermediate_certificates().fold(root, |end, next| end.min(end_of(&next.der())))
    }
}

/// Returns the end of one certificate; `None` if it cannot be read.
pub(super) fn end_of(certificate: &CertificateDer<'_>) -> Option<CertificateEnd> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    Some(CertificateEnd(seconds.saturating_mul(1_000)))
}
