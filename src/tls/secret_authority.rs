//! The certificate authority (CA) that follows from the cluster secret.
//!
//! Why it exists: nodes that share one secret then need no other file for TLS.
//!
//! Promises: the same seed gives the same CA certificate, byte for byte, on every machine and at every time. Its key is
//! ECDSA P-256, since browsers refuse Ed25519.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use p256::ecdsa::Signature;
use p256::ecdsa::signature::Signer;
use rcgen::{
    CertificateParams, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
    SigningKey, date_time_ymd,
};
use time::OffsetDateTime;

use super::client::ClientTls;
use super::create::{for_authority, for_node, params};
use super::error::TlsError;
use super::files::Contents;
use super::limits::ISSUED_HOSTS_MAX;
use tetrarch_types::NodeId;

/// The CA of a cluster secret.
pub struct SecretAuthority {
    /// The file of the secret, for messages.
    pub(super) file: PathBuf,
    key: DerivedKey,
    params: CertificateParams,
    pem: String,
}

impl fmt::Debug for SecretAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretAuthority").field("file", &self.file).finish_non_exhaustive()
    }
}

/// A certificate and its key, in PEM format.
#[derive(Clone, Debug)]
pub(super) struct IssuedPair {
    pub(super) certificate: Contents,
    pub(super) key: Contents,
}

impl SecretAuthority {
    /// Creates the CA from bytes that follow from the secret in `file`.
    ///
    /// # Panics
    ///
    /// When the seed is zero, which no hash is.
    pub fn new(seed: [u8; 32], file: PathBuf) -> Self {
        let key = DerivedKey::new(seed);
        // The name tells the CAs of two clusters apart, as in the list of a browser.
        let id = key.public.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let name = format!("Tetrarch cluster CA {id:08x}");
        let params = for_authority(params(&name, Self::validity()));
        let pem = params.self_signed(&key).expect("the fields are constants").pem();
        Self { file, key, params, pem }
    }

    /// Returns the time in which the CA is valid. It is fixed, since nodes create the CA at different times.
    pub(super) fn validity() -> Range<OffsetDateTime> {
        date_time_ymd(2020, 1, 1)..date_time_ymd(2120, 1, 1)
    }

    /// Returns the certificate of the CA, in PEM format.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the TLS of a client that trusts this CA, and has the files of a certificate and its key if they are given.
    ///
    /// # Errors
    ///
    /// When those files cannot be read or used.
    pub fn client(&self, identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let certified = identity.map(|(certificate, key)| {
            Contents::read(certificate)?.certified(certificate, &Contents::read(key)?, key)
        });
        ClientTls::of_contents(&self.pem.clone().into(), certified.transpose()?, &self.file)
    }

    /// Issues a certificate of a node, with a new key.
    pub(super) fn issue(
        &self,
        node: NodeId,
        hosts: &[String],
        valid: Range<OffsetDateTime>,
    ) -> Result<IssuedPair, TlsError> {
        if hosts.len() > ISSUED_HOSTS_MAX {
            return Err(not_issued(format!(
                "it would have more than {ISSUED_HOSTS_MAX} names; shorten host-names, as with *.example.com"
            )));
        }
        let mut params =
            for_node(params(&format!("node-{node}"), valid), node, hosts).map_err(not_issued)?;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(not_issued)?;
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&key, &issuer).map_err(not_issued)?;
        Ok(IssuedPair { certificate: certificate.pem().into(), key: key.serialize_pem().into() })
    }
}

fn not_issued(reason: impl fmt::Display) -> TlsError {
    TlsError::Issue { reason: reason.to_string() }
}

/// A key whose signatures need no random numbers (RFC 6979).
struct DerivedKey {
    private: p256::ecdsa::SigningKey,
    public: Vec<u8>,
}

impl DerivedKey {
    fn new(mut seed: [u8; 32]) -> Self {
        // A key must be below the order of the curve, as every number of 255 bits is.
        seed[0] &= 0x7f;
        let private = p256::ecdsa::SigningKey::from_slice(&seed).expect("the seed is not zero");
        let public = private.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { private, public }
    }
}

impl PublicKeyData for DerivedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for DerivedKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.private.sign(message);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}
