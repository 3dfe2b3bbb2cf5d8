//! What follows from the cluster secret: the certificate authority (CA), and the token of the administrator.
//!
//! Promises: both stay the same in every release, since clients keep copies of them. Neither reveals the secret. Each
//! follows from an HMAC-SHA256 of a label with which no proof between nodes begins.

use std::path::Path;

use data_encoding::HEXLOWER;
use ring::hmac;

use super::ClusterSecret;
use tetrarch_tls::SecretAuthority;

/// The bytes of a token, as many as a random one has.
const TOKEN_BYTES: usize = 20;

impl ClusterSecret {
    /// Returns the CA of the cluster. Messages name `file` as its source.
    pub fn authority(&self, file: &Path) -> SecretAuthority {
        SecretAuthority::new(self.derive(b"tetrarch certificate authority 1"), file.to_owned())
    }

    /// Returns the token of the administrator. It has the form of a random one, by which logs recognize and hide it.
    pub fn admin_token(&self) -> String {
        let bytes = self.derive(b"tetrarch admin token 1");
        let (token, _) = bytes.split_at(TOKEN_BYTES);
        format!("tetrarch_{}", HEXLOWER.encode(token))
    }

    fn derive(&self, label: &[u8]) -> [u8; 32] {
        // The last key is the text of the file, which is the same in every encoding.
        let key = self.0.last().expect("a secret has a key");
        hmac::sign(key, label).as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const TEXT: &str = "0123456789abcdef0123456789abcdef";

    fn derived(bytes: &[u8]) -> (String, String) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("secret");
        std::fs::write(&path, bytes).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let secret = ClusterSecret::load(&path).unwrap();
        (secret.admin_token(), secret.authority(&path).pem().to_owned())
    }

    #[test]
    fn token_and_ca_never_change() {
        let (token, ca) = derived(TEXT.as_bytes());
        // printf 'tetrarch admin token 1' | openssl dgst -sha256 -hmac TEXT
        assert_eq!(token, "tetrarch_d90447da33eab0877256d88030929229f6315339");
        assert_eq!(ca, include_str!("derived_ca.txt"));
        let (other_token, other_ca) = derived(TEXT.replace('0', "1").as_bytes());
        assert!(other_token != token && other_ca != ca);
    }

    #[test]
    fn encoding_of_the_file_does_not_matter() {
        let utf_16 = format!("\u{feff}{TEXT}\r\n");
        let utf_16: Vec<u8> = utf_16.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [format!("{TEXT}\r\n").into(), format!("\u{feff}{TEXT}\n").into(), utf_16] {
            assert_eq!(derived(&saved), derived(TEXT.as_bytes()));
        }
    }
}
