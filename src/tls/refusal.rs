//! Explains why a certificate is refused, in words for the person who has to replace it.

use rustls::CertificateError;

/// The kinds of keys that ring supports.
pub(super) const KEYS: &str = "ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// Returns why a certificate is refused, as a clause about "it".
pub fn refusal_reason(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(cause) = error else { return error.to_string() };
    match cause {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it has expired, or an intermediate certificate has".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet, or the clock of this machine is wrong".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "no CA in the CA file has signed it".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "it is not both for servers and for clients".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its chain has a signature of an unsupported kind, such as one with P-521, with SHA-1, or \
             with ECDSA and SHA-512; supported are ECDSA with P-256 or P-384 and SHA-256 or SHA-384, \
             Ed25519, and RSA with SHA-256, SHA-384 or SHA-512"
                .to_owned()
        }
        CertificateError::BadEncoding => "it is damaged".to_owned(),
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "it is a CA certificate (CA:TRUE), as self-signed ones usually are, and not one that a CA has signed"
                    .to_owned()
            }
            Some(webpki::Error::EndEntityUsedAsCa) => {
                "the certificate that has signed it is not a CA certificate (CA:TRUE)".to_owned()
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "it is of X.509 version 1, without the extensions of version 3 for names and purposes"
                    .to_owned()
            }
            _ => other.to_string(),
        },
        other => other.to_string(),
    }
}
