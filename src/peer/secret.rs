//! The cluster secret: how nodes without TLS prove to each other that they belong together. `derived` has the CA and
//! the admin token that follow from it.
//!
//! ```text
//!   connecting node                                    accepting node
//!   GET, a random number ------------------------------>
//!     <---------------------- 401, a random number, proof of the accepting node
//!   GET, both numbers, proof of the connecting node --->
//!     <------------------------------------------- 101
//! ```
//!
//! A proof is an HMAC-SHA256 of both numbers, both node ids, the purpose of the connection and the
//! end that proves itself.
//!
//! Promises: the secret never leaves the node. A recorded proof is of no use: the accepting node
//! takes each of its numbers once, and only for a moment. It keeps nothing for a connecting node that
//! has proven nothing. Does not promise: to protect what is sent after the proof. That takes TLS.

mod derived;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};

use super::handshake::ConnectionKind;
use crate::limits::{
    CLUSTER_SECRET_BYTES_MAX, CLUSTER_SECRET_BYTES_MIN, PEER_CONNECT_TIMEOUT, PEER_PROOFS_MAX,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::text::DecodeError;
use tetrarch_runtime::{Clock, Instant, SecretFileError, read_secret};

/// Why a file holds no usable cluster secret. No text contains a part of the secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read, or is not private.
    #[error("the cluster secret cannot be used")]
    File(#[from] SecretFileError),
    /// The file is a certificate, which every client has.
    #[error(
        "{0} has a certificate, which is public, and no cluster secret: give the file of `tetrarch secret create`"
    )]
    Certificate(PathBuf),
    /// The file is text in an encoding that is not read.
    #[error("the cluster secret in {0} cannot be read")]
    Encoding(PathBuf, #[source] DecodeError),
    /// The secret is too short or too long.
    #[error(
        "the cluster secret in {path} has {bytes} bytes, not {CLUSTER_SECRET_BYTES_MIN} to \
         {CLUSTER_SECRET_BYTES_MAX}: create one with `tetrarch secret create FILE`, the same for all nodes"
    )]
    Length {
        /// The file.
        path: PathBuf,
        /// The length without white space around it.
        bytes: usize,
    },
}

/// The secret that all nodes of a cluster know.
///
/// A file with a byte-order mark or in UTF-16 gives two keys: its bytes, which release 0.2.0 uses, and its
/// text, which nodes have whose file is in another encoding.
#[derive(Clone, Debug)]
pub struct ClusterSecret(Vec<hmac::Key>);

impl ClusterSecret {
    /// Reads the secret from a file. White space around it does not count.
    ///
    /// # Errors
    ///
    /// When the file cannot be read, other users can read it, or the secret has a wrong length.
    pub fn load(path: &Path) -> Result<Self, SecretError> {
        let file = read_secret(path)?;
        let text = match file.text() {
            // Random bytes are a secret too, but are never all ASCII.
            Err(error) if file.bytes().is_ascii() => {
                return Err(SecretError::Encoding(path.to_owned(), error));
            }
            text => text.ok(),
        };
        if text.as_ref().is_some_and(|text| text.contains("-----BEGIN CERTIFICATE-----")) {
            return Err(SecretError::Certificate(path.to_owned()));
        }
        let text = text.as_ref().map(String::as_bytes).filter(|text| *text != file.bytes());
        let lengths = CLUSTER_SECRET_BYTES_MIN..=CLUSTER_SECRET_BYTES_MAX;
        let forms = std::iter::once(file.bytes()).chain(text);
        let fit = forms.filter(|form| lengths.contains(&form.len()));
        let keys: Vec<_> = fit.map(|form| hmac::Key::new(HMAC_SHA256, form)).collect();
        if keys.is_empty() {
            return Err(SecretError::Length { path: path.to_owned(), bytes: file.bytes().len() });
        }
        Ok(Self(keys))
    }
}

/// The end of a connection that proves itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Connecting,
    Accepting,
}

/// A random number of a connecting node.
pub(super) type Challenge = [u8; 32];

/// What a proof is about, apart from the random number of the accepting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProofSubject {
    pub(super) kind: ConnectionKind,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) challenge: Challenge,
}

impl ProofSubject {
    /// Begins a proof with a new random number. `None` if the system has none.
    pub(super) fn new(kind: ConnectionKind, from: NodeId, to: NodeId) -> Option<Self> {
        let mut challenge = Challenge::default();
        SystemRandom::new().fill(&mut challenge).ok()?;
        Some(Self { kind, from, to, challenge })
    }

    /// Returns the bytes that are signed. Their parts have fixed lengths, so no two subjects have the
    /// same bytes.
    fn signed(&self, label: &[u8; 8], number: &[u8]) -> Vec<u8> {
        let kind = [u8::from(self.kind == ConnectionKind::Bulk)];
        let (from, to) = (self.from.0.to_le_bytes(), self.to.0.to_le_bytes());
        [label, kind.as_slice(), &from, &to, &self.challenge, number].concat()
    }

    fn signed_by(&self, end: End, number: &[u8]) -> Vec<u8> {
        match end {
            End::Connecting => self.signed(b"peer-1-c", number),
            End::Accepting => self.signed(b"peer-1-a", number),
        }
    }

    /// Returns the proofs of one end, one for each key. `number` is that of the accepting node.
    pub(super) fn prove(&self, secret: &ClusterSecret, end: End, number: &[u8]) -> Vec<hmac::Tag> {
        secret.0.iter().map(|key| hmac::sign(key, &self.signed_by(end, number))).collect()
    }

    /// Returns the proof of the connecting node, with a key that the accepting node has proven to know;
    /// `None` if all its proofs are wrong.
    pub(super) fn answer(
        &self,
        secret: &ClusterSecret,
        number: &[u8],
        proofs: &[Vec<u8>],
    ) -> Option<hmac::Tag> {
        let theirs = self.signed_by(End::Accepting, number);
        let is_shared =
            |key: &&hmac::Key| proofs.iter().any(|proof| hmac::verify(key, &theirs, proof).is_ok());
        let key = secret.0.iter().find(is_shared)?;
        Some(hmac::sign(key, &self.signed_by(End::Connecting, number)))
    }

    /// Returns whether a proof is that of the other end.
    pub(super) fn verify(
        &self,
        secret: &ClusterSecret,
        end: End,
        number: &[u8],
        proof: &[u8],
    ) -> bool {
        secret.0.iter().any(|key| hmac::verify(key, &self.signed_by(end, number), proof).is_ok())
    }
}

/// The bytes of an accepting node's number before its signature: random ones, and the time.
const NUMBER_BYTES: usize = 16 + 8;

/// The random numbers of an accepting node.
///
/// Each one is signed with a key of this process, so that the node recognises it without having kept
/// it: connecting nodes that prove nothing cost no memory.
#[derive(Debug)]
pub(super) struct IssuedNumbers {
    key: Option<hmac::Key>,
    /// The numbers with which nodes have proven themselves, until they are too old anyway.
    used: Mutex<BTreeMap<Vec<u8>, Instant>>,
}

impl Default for IssuedNumbers {
    fn default() -> Self {
        let key = hmac::Key::generate(HMAC_SHA256, &SystemRandom::new()).ok();
        Self { key, used: Mutex::default() }
    }
}

impl IssuedNumbers {
    /// Returns a new number for a connecting node. `None` if the system has no random numbers.
    pub(super) fn issue(&self, subject: &ProofSubject, clock: &dyn Clock) -> Option<Vec<u8>> {
        let mut random = [0; 16];
        SystemRandom::new().fill(&mut random).ok()?;
        let mut number = [random.as_slice(), &clock.now().0.to_le_bytes()].concat();
        let signature = hmac::sign(self.key.as_ref()?, &subject.signed(b"issued-1", &number));
        number.extend_from_slice(signature.as_ref());
        Some(number)
    }

    /// Takes back a number with which a node has proven itself. Returns whether it was issued for
    /// this subject a moment ago, and was not taken before.
    pub(super) fn take(&self, subject: &ProofSubject, number: &[u8], clock: &dyn Clock) -> bool {
        let (Some(key), Some((plain, signature))) =
            (&self.key, number.split_at_checked(NUMBER_BYTES))
        else {
            return false;
        };
        let time = plain.last_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let (now, issued) = (clock.now(), Instant(time));
        let is_own = hmac::verify(key, &subject.signed(b"issued-1", plain), signature).is_ok();
        if !is_own || now.since(issued) > PEER_CONNECT_TIMEOUT {
            return false;
        }
        let mut used = self.used.lock();
        used.retain(|_, issued| now.since(*issued) <= PEER_CONNECT_TIMEOUT);
        used.len() < PEER_PROOFS_MAX && used.insert(plain.to_vec(), issued).is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use tetrarch_runtime::causes;
    use tetrarch_runtime::clock::ManualClock;

    fn secret(text: &[u8]) -> ClusterSecret {
        ClusterSecret(vec![hmac::Key::new(HMAC_SHA256, text)])
    }

    fn subject() -> ProofSubject {
        ProofSubject::new(ConnectionKind::Frames, NodeId(1), NodeId(2)).unwrap()
    }

    #[test]
    fn proof_is_bound_to_all_its_inputs() {
        let (key, subject) = (secret(b"one"), subject());
        let proof = subject.prove(&key, End::Connecting, b"number")[0];
        let holds = |subject: ProofSubject, key: &ClusterSecret, end, number: &[u8]| {
            subject.verify(key, end, number, proof.as_ref())
        };
        assert!(holds(subject, &key, End::Connecting, b"number"));
        assert!(!holds(subject, &secret(b"two"), End::Connecting, b"number"));
        assert!(!holds(subject, &key, End::Accepting, b"number"));
        assert!(!holds(subject, &key, End::Connecting, b"other"));
        for other in [
            ProofSubject { kind: ConnectionKind::Bulk, ..subject },
            ProofSubject { from: NodeId(3), ..subject },
            ProofSubject { to: NodeId(3), ..subject },
            ProofSubject { challenge: [0; 32], ..subject },
        ] {
            assert!(!holds(other, &key, End::Connecting, b"number"), "{other:?}");
        }
        assert!(!subject.verify(&key, End::Connecting, b"number", b""));
    }

    #[test]
    fn challenge_is_single_use_and_expires() {
        let (numbers, clock, subject) =
            (IssuedNumbers::default(), ManualClock::default(), subject());
        let number = numbers.issue(&subject, &clock).unwrap();
        assert!(!numbers.take(&ProofSubject { from: NodeId(3), ..subject }, &number, &clock));
        assert!(!IssuedNumbers::default().take(&subject, &number, &clock), "another process");
        assert!(numbers.take(&subject, &number, &clock));
        assert!(!numbers.take(&subject, &number, &clock), "a repetition");
        let late = numbers.issue(&subject, &clock).unwrap();
        clock.advance(PEER_CONNECT_TIMEOUT * 2);
        assert!(!numbers.take(&subject, &late, &clock), "too late");
        for strange in [b"".as_slice(), &[0; 24], &[0; 56], &late[..30]] {
            assert!(!numbers.take(&subject, strange, &clock));
        }
    }

    #[test]
    fn secret_is_long_and_private() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("secret");
        let load = |bytes: &[u8], mode| {
            std::fs::write(&path, bytes).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            ClusterSecret::load(&path)
        };
        let text = "7".repeat(32);
        let loaded = load(format!("{text}\n").as_bytes(), 0o600).unwrap();
        let subject = subject();
        let proof = subject.prove(&secret(text.as_bytes()), End::Accepting, b"")[0];
        assert!(subject.verify(&loaded, End::Accepting, b"", proof.as_ref()));
        // Release 0.2.0 takes a byte-order mark for a part of the secret, and reads the first proof.
        let marked = format!("\u{feff}{text}");
        let (old, new) = (secret(marked.as_bytes()), load(marked.as_bytes(), 0o600).unwrap());
        for (accepting, connecting) in [(&old, &new), (&new, &old)] {
            let first = subject.prove(accepting, End::Accepting, b"")[0].as_ref().to_vec();
            let answer = subject.answer(connecting, b"", &[first]).unwrap();
            assert!(subject.verify(accepting, End::Connecting, b"", answer.as_ref()));
        }
        assert!(!format!("{loaded:?}").contains("777"));
        for (bytes, mode, wanted) in [
            (text.as_bytes(), 0o604, "chmod 600"),
            (include_bytes!("secret/derived_ca.txt"), 0o600, "which is public"),
            (&text.as_bytes()[1..], 0o600, "31 bytes"),
            (b"7\0".repeat(32).as_slice(), 0o600, "UTF-16 without a byte-order mark"),
            (&[b'7'; 5_000], 0o600, "bytes, not 32 to"),
        ] {
            let error = causes(&load(bytes, mode).unwrap_err());
            assert!(error.contains(wanted) && !error.contains("777"), "{error}");
        }
        assert!(ClusterSecret::load(root.path()).is_err());
    }
}
