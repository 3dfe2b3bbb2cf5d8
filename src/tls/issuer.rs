//! Issues the certificate of a node from the CA of the cluster secret, and renews it.
//!
//! Promises: the certificate is renewed when half of its time has passed, and when the clock was set back to before its
//! issue. Its key is never written to a file, so a full disk delays no renewal.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use time::OffsetDateTime;

use super::client::ClientTls;
use super::error::TlsError;
use super::files::Contents;
use super::limits::ISSUED_VALID_BEFORE;
use super::node::NodeFiles;
use super::secret_authority::{IssuedPair, SecretAuthority};
use tetrarch_runtime::Clock;
use tetrarch_types::NodeId;

/// The source of a node's certificates, in place of files.
#[derive(Debug)]
pub struct NodeIssuer {
    authority: SecretAuthority,
    /// A file with further authorities that the node trusts.
    further_ca: Option<PathBuf>,
    pub(super) node: NodeId,
    lifetime: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The names and IP addresses by which clients reach the node.
    hosts: Vec<String>,
    /// The present certificate, and the time in which it is used.
    issued: Option<(IssuedPair, Range<OffsetDateTime>)>,
}

impl NodeIssuer {
    /// Creates the issuer of certificates for these hosts, each of which is valid for `lifetime`.
    pub fn new(
        authority: SecretAuthority,
        further_ca: Option<PathBuf>,
        node: NodeId,
        hosts: Vec<String>,
        lifetime: Duration,
    ) -> Self {
        let state = Mutex::new(State { hosts, issued: None });
        Self { authority, further_ca, node, lifetime, state }
    }

    /// Returns the TLS of the requests that the node sends as a client. Its certificate lasts as long as the CA, and so
    /// needs no renewal: its key stays in the process that has the key of the CA too.
    ///
    /// # Errors
    ///
    /// When the file of the further authorities cannot be used.
    pub fn client(&self) -> Result<ClientTls, TlsError> {
        let pair = self.authority.issue(self.node, &[], SecretAuthority::validity())?;
        let files = self.files();
        let identity = pair.certificate.certified(&files.certificate, &pair.key, &files.key)?;
        ClientTls::of_contents(&self.authorities()?, Some(identity), &files.authority)
    }

    /// Returns the files that messages name.
    pub(super) fn files(&self) -> NodeFiles {
        let secret = &self.authority.file;
        let authority = self.further_ca.as_ref().unwrap_or(secret).clone();
        NodeFiles { certificate: secret.clone(), key: secret.clone(), authority }
    }

    /// Returns the certificates of all authorities that the node trusts.
    pub(super) fn authorities(&self) -> Result<Contents, TlsError> {
        let own = Contents::from(self.authority.pem().to_owned());
        let Some(path) = &self.further_ca else { return Ok(own) };
        let further = Contents::read(path)?;
        // Beside the own CA, a file without any would not be noticed.
        further.certificates(path)?;
        Ok(own.followed_by(&further))
    }

    /// Adds a host to the next certificate.
    pub(super) fn add_host(&self, host: &str) {
        let mut state = self.state.lock();
        state.hosts.push(host.to_owned());
        state.issued = None;
    }

    /// Returns the certificate for the present time.
    pub(super) fn current(&self, clock: &dyn Clock) -> Result<IssuedPair, TlsError> {
        let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(clock.wall_ms());
        let mut state = self.state.lock();
        if let Some((pair, in_use)) = &state.issued
            && in_use.contains(&now)
        {
            return Ok(pair.clone());
        }
        let valid = now - ISSUED_VALID_BEFORE..now + self.lifetime;
        let pair = self.authority.issue(self.node, &state.hosts, valid)?;
        state.issued = Some((pair.clone(), now..now + self.lifetime / 2));
        Ok(pair)
    }
}
