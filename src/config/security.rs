//! The checked settings that protect a node: TLS, the cluster secret, tokens and the audit log.

use std::path::PathBuf;
use std::time::Duration;

use tetrarch_placement::TokenHash;
use tetrarch_tls::NodeFiles;

/// How a node protects its connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecuritySettings {
    /// The settings of TLS, if the node uses it.
    pub tls: Option<TlsSettings>,
    /// The cluster secret, if the node has it.
    pub secret: Option<SecretSettings>,
    /// Whether a listener beyond loopback takes clients without a certificate.
    pub is_exposed: bool,
    /// Whether the token of an administrator follows from the cluster secret: the cluster must require tokens.
    pub derives_admin_token: bool,
    /// The file with the token of an administrator: the cluster must require tokens.
    pub admin_token_file: Option<PathBuf>,
    /// The hash of such a token, for a node that must not know the token.
    pub admin_token_hash: Option<TokenHash>,
    /// Whether `/metrics` answers without a token.
    pub has_open_metrics: bool,
    /// Names by which clients reach this node, besides its own.
    pub host_names: Vec<String>,
    /// Other origins whose web pages may use this node.
    pub cors_origins: Vec<String>,
    /// The audit log, if the node writes one.
    pub audit: Option<AuditSettings>,
}

impl SecuritySettings {
    /// Returns whether the node lets the cluster require tokens, and serves no client until it does.
    pub fn requires_tokens(&self) -> bool {
        self.admin_token_file.is_some()
            || self.admin_token_hash.is_some()
            || self.derives_admin_token
    }

    /// Returns whether the node accepts no connection without TLS.
    pub fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.accepts_plain)
    }

    /// Returns whether the node answers only its own host names while the cluster requires no tokens. A web page
    /// could otherwise read the keys through a name that its owner points at the node (DNS rebinding). An exposed node
    /// does not know all its names, unless the settings list them.
    pub fn checks_host_names(&self) -> bool {
        let knows_its_names =
            !self.is_exposed || (self.tls.is_none() && !self.host_names.is_empty());
        knows_its_names && !self.requires_tls()
    }
}

/// The settings of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditSettings {
    /// The file.
    pub file: PathBuf,
    /// Whether it has requests for keys too.
    pub includes_data: bool,
}

/// The settings of TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The source of the certificates.
    pub certificates: Certificates,
    /// Whether the node also uses connections without TLS.
    pub accepts_plain: bool,
}

/// The source of a node's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Certificates {
    /// The node reads them from files.
    Files(NodeFiles),
    /// The node issues them itself.
    Issued(IssuerSettings),
}

/// How a node issues its own certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerSettings {
    /// The file of the cluster secret.
    pub secret_file: PathBuf,
    /// A file with further CAs that the node trusts.
    pub further_ca: Option<PathBuf>,
    /// How long each certificate is valid.
    pub lifetime: Duration,
}

/// The settings of the cluster secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretSettings {
    /// The file with the secret.
    pub file: PathBuf,
    /// Whether the node creates the file when it starts.
    pub is_new: bool,
    /// Whether the node also works with nodes that do not prove that they have it.
    pub accepts_unproven: bool,
}
