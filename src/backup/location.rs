//! The location of backups as users name it: a directory, or a prefix in an object store.

use std::ffi::OsStr;
use std::fmt;
use std::path::PathBuf;

use super::error::BackupError;

/// Where backups are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory.
    Directory(PathBuf),
    /// A bucket of an object store.
    Bucket(Bucket),
}

/// A bucket, or a part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The protocol of the object store.
    pub protocol: Protocol,
    /// The name of the bucket; Azure says container.
    pub name: String,
    /// The beginning of the names of all objects, without `/` at its ends; may be empty.
    pub prefix: String,
}

/// The protocol of an object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Amazon S3, and the many stores that speak its protocol.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl Protocol {
    const ALL: [Self; 3] = [Self::S3, Self::Google, Self::Azure];

    /// Returns how addresses with this protocol begin.
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }
}

impl Location {
    /// Reads the location from a setting or an argument.
    ///
    /// # Errors
    ///
    /// When it is an address of an unknown kind, or without a bucket.
    pub fn parse(text: &OsStr) -> Result<Self, BackupError> {
        let unknown = || BackupError::Address(text.to_string_lossy().into_owned());
        let Some((scheme, rest)) = text.to_str().and_then(|text| text.split_once("://")) else {
            // `s3:/bucket` is a misspelt address rather than a directory.
            let is_misspelt = |protocol: &Protocol| {
                let rest = text.to_str().and_then(|text| text.strip_prefix(protocol.scheme()));
                rest.is_some_and(|rest| rest.starts_with([':', '/']))
            };
            if text.is_empty() || Protocol::ALL.iter().any(is_misspelt) {
                return Err(unknown());
            }
            return Ok(Self::Directory(PathBuf::from(text)));
        };
        let known = Protocol::ALL.into_iter().find(|protocol| protocol.scheme() == scheme);
        let protocol = known.ok_or_else(unknown)?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || !name.chars().all(is_name) {
            return Err(unknown());
        }
        let (name, prefix) = (name.to_owned(), prefix.trim_matches('/').to_owned());
        Ok(Self::Bucket(Bucket { protocol, name, prefix }))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket(Bucket { protocol, name, prefix }) => {
                write!(f, "{}://{name}", protocol.scheme())?;
                if prefix.is_empty() { Ok(()) } else { write!(f, "/{prefix}") }
            }
        }
    }
}

/// What a process does with a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It adds a backup.
    Add,
    /// It removes objects, or goes on with an archive: no other process may make a change.
    Remove,
    /// It removes objects, and begins without the lock if a bucket has no space for it. Other processes cannot see it
    /// then, so only the operator chooses this.
    RemoveWithoutLock,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket() {
        let parse = |text: &str| Location::parse(OsStr::new(text));
        assert_eq!(parse("/mnt/s3:/b").unwrap(), Location::Directory("/mnt/s3:/b".into()));
        for (text, protocol, name, prefix) in [
            ("s3://kv-backups", Protocol::S3, "kv-backups", ""),
            ("gs://b/of/orders/", Protocol::Google, "b", "of/orders"),
            ("az://c/p", Protocol::Azure, "c", "p"),
        ] {
            let location = parse(text).unwrap();
            let bucket = Bucket { protocol, name: name.to_owned(), prefix: prefix.to_owned() };
            assert_eq!(location, Location::Bucket(bucket));
            assert_eq!(location.to_string(), text.trim_end_matches('/'));
        }
        for wrong in [
            "http://a/b",
            "s3://",
            "s3:///p",
            "S3://b",
            "s3://user:word@b/p",
            "s3:/b",
            "gs//b/p",
            "",
        ] {
            let error = parse(wrong).unwrap_err();
            assert!(matches!(error, BackupError::Address(_)), "{wrong}: {error}");
        }
    }
}
