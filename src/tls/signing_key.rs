//! Lets rcgen sign with the key of an authority that rustls has read.
//!
//! Why it exists: rcgen reads keys only in the format PKCS#8, and other tools also write PKCS#1 and SEC1.

use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::SignatureScheme;
use rustls::sign::{CertifiedKey, Signer};

/// The key of an authority.
pub(super) struct AuthorityKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl AuthorityKey {
    /// Returns the key of a certificate; `None` if it cannot sign certificates.
    pub(super) fn of(authority: &CertifiedKey) -> Option<Self> {
        let algorithms = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let (signer, algorithm) = algorithms.into_iter().find_map(|(scheme, algorithm)| {
            Some((authority.key.choose_scheme(&[scheme])?, algorithm))
        })?;
        let (_, parsed) = x509_parser::parse_x509_certificate(authority.cert.first()?).ok()?;
        let public = parsed.public_key().subject_public_key.data.to_vec();
        Some(Self { signer, algorithm, public })
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_why| rcgen::Error::RemoteKeyError)
    }
}
