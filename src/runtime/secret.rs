//! Secrets: random ones, which nobody can guess or repeat, and those in files.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;

use crate::redacted_path;
use crate::text::{self, DecodeError};
use crate::whole_file::{self, SMALL_FILE_BYTES_MAX};

/// How many random bytes a token has. Its text has 49 characters, which a hash takes in one block.
const TOKEN_BYTES: usize = 20;

/// The beginning of a random token. It lets people, and programs that search for secrets, recognize it.
pub(crate) const TOKEN_PREFIX: &str = "tetrarch_";

/// Returns a new random token from the operating system.
///
/// # Errors
///
/// When the system gives no random numbers.
#[allow(clippy::disallowed_methods, reason = "a secret must not follow from a seed")]
pub fn random_token() -> Result<String, getrandom::Error> {
    let mut bytes = [0; TOKEN_BYTES];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{TOKEN_PREFIX}{}", HEXLOWER.encode(&bytes)))
}

/// Returns the parts of a text that may be tokens from [`random_token`].
pub fn token_candidates(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.match_indices(TOKEN_PREFIX).map(|(start, _)| start);
    starts.filter_map(|start| text.get(start..start + TOKEN_PREFIX.len() + 2 * TOKEN_BYTES))
}

/// Why the file of a secret is not used.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    /// It cannot be read.
    #[error("cannot read {path}: give a file that this user may read")]
    Read {
        /// The file, as a message may show it.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Every user of the machine can read it, or its group can change it.
    #[error(
        "other users may read or change {0}: run `chmod 600 {0}`, with 640 if it is read through its group, or in \
         Kubernetes give the \
         secret's volume `defaultMode: 0440`"
    )]
    Public(PathBuf),
}

/// The contents of a file with a token or another secret.
pub struct SecretFile(Vec<u8>);

impl std::fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretFile")
    }
}

impl From<Vec<u8>> for SecretFile {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl SecretFile {
    /// Returns the bytes, without the white space around them.
    pub fn bytes(&self) -> &[u8] {
        self.0.trim_ascii()
    }

    /// Returns the text, without a byte-order mark and the white space around it.
    ///
    /// # Errors
    ///
    /// When the bytes are no text. The error has none of them.
    pub fn text(&self) -> Result<String, DecodeError> {
        let text = text::decode(&self.0)?;
        Ok(text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}').to_owned())
    }
}

/// Reads the file of a secret. The group of the file may read it too: so
/// Kubernetes gives secrets to a program that is not root.
///
/// # Errors
///
/// When the file cannot be read, or other users can read it.
pub fn read_secret(path: &Path) -> Result<SecretFile, SecretFileError> {
    let failed = |source| SecretFileError::Read { path: redacted_path(path), source };
    let file = OpenOptions::new().read(true).open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if metadata.is_dir() {
        return Err(failed(io::ErrorKind::IsADirectory.into()));
    }
    if metadata.mode() & 0o037 != 0 {
        return Err(SecretFileError::Public(path.to_owned()));
    }
    whole_file::read_open(&file, SMALL_FILE_BYTES_MAX).map(SecretFile).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_in_a_file_is_private() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("secret");
        std::fs::write(&path, " hidden\n").unwrap();
        for (mode, is_private) in
            [(0o600, true), (0o400, true), (0o640, true), (0o660, false), (0o644, false)]
        {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            let read = read_secret(&path);
            assert_eq!(
                read.as_ref().ok().map(SecretFile::bytes),
                is_private.then_some(b"hidden".as_slice()),
                "{mode:o}"
            );
            if let Err(error) = read {
                assert!(error.to_string().contains("chmod 600"), "{error}");
            }
        }
        assert!(matches!(
            read_secret(root.path()),
            Err(SecretFileError::Read { .. } | SecretFileError::Public(_))
        ));
        assert!(matches!(
            read_secret(&root.path().join("none")),
            Err(SecretFileError::Read { .. })
        ));
    }

    #[test]
    fn a_secret_is_the_same_in_each_encoding() {
        let marked = "\u{feff}hidden\r\n";
        let utf_16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        for bytes in [marked.into(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(SecretFile(bytes).text().unwrap(), "hidden");
        }
        assert_eq!(SecretFile(vec![0x80, 1]).text().unwrap_err().line, 1);
    }

    #[test]
    fn tokens_are_long_and_differ() {
        let (a, b) = (random_token().unwrap(), random_token().unwrap());
        assert!(a != b && a.len() == 49, "{a} {b}");
    }
}
