//! What a verified client certificate proves, for the handlers of requests.
//!
//! Promises: a certificate proves nothing from its end on, also on a connection that was made before.

use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::limits::{TLS_CLOSE_BEFORE_END, TLS_CLOSING_MAX};
use tetrarch_placement::Grant;
use tetrarch_runtime::Clock;
use tetrarch_tls::{CertificateEnd, CertificateOwner, NodeTls};

/// The user that the certificate of a client names. Every request on the client's connection has it
/// among its extensions, until the certificate ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate(pub Arc<str>);

/// What a [`ClientCertificate`] allows if it is from the CA of etcd's clients.
#[derive(Clone, Debug)]
pub(crate) struct EtcdGrant(pub(crate) Arc<Grant>);

/// Why a certificate that TLS has accepted proves nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfitCertificate {
    Expired,
    Nameless,
}

impl UnfitCertificate {
    /// Returns the detail of the refusal.
    pub(crate) fn detail(self) -> &'static str {
        match self {
            Self::Expired => {
                "the certificate has expired, or another one in its chain: connect again with a new one"
            }
            Self::Nameless => {
                "the certificate does not identify a user: it needs the purpose client authentication, and the \
                 user's name as its only common name, or else as its only DNS name or e-mail address"
            }
        }
    }
}

/// The certificate of a connection.
#[derive(Clone, Debug)]
pub(crate) struct ClientIdentity {
    /// `None` if it names neither a node nor a user.
    owner: Option<CertificateOwner>,
    grant: Option<EtcdGrant>,
    end: CertificateEnd,
    clock: Arc<dyn Clock>,
}

impl ClientIdentity {
    /// Returns what a chain proves that TLS has verified; `None` if the client has presented none.
    pub(crate) fn of(
        chain: &[CertificateDer<'_>],
        tls: &NodeTls,
        clock: &Arc<dyn Clock>,
    ) -> Option<Self> {
        if let Some(found) = tls.etcd_certificate(chain, &**clock) {
            let grant = Grant::of_etcd_client(&found.name, &found.namespace);
            let owner = Some(CertificateOwner::User(grant.user.as_str().into()));
            let grant = Some(EtcdGrant(Arc::new(grant)));
            return Some(Self { owner, grant, end: found.end, clock: Arc::clone(clock) });
        }
        let owner = CertificateOwner::of(chain.first()?);
        Some(Self {
            owner,
            grant: None,
            end: tls.end_of(chain, &**clock),
            clock: Arc::clone(clock),
        })
    }

    /// Adds the certificate to the extensions of a request: its [`CertificateEnd`], and the name of a user
    /// as [`ClientCertificate`], nodes as [`CertificateOwner`], or else [`UnfitCertificate`].
    pub(crate) fn insert(&self, extensions: &mut Extensions) {
        extensions.insert(self.end);
        match &self.owner {
            _ if self.end.has_passed(&*self.clock) => {
                extensions.insert(UnfitCertificate::Expired);
            }
            None => {
                extensions.insert(UnfitCertificate::Nameless);
            }
            Some(CertificateOwner::User(name)) => {
                extensions.insert(ClientCertificate(Arc::clone(name)));
                if let Some(grant) = &self.grant {
                    extensions.insert(grant.clone());
                }
            }
            Some(nodes @ CertificateOwner::Nodes(_)) => {
                extensions.insert(nodes.clone());
            }
        }
    }

    /// Waits until the connection must begin to close. That is a moment before the end, so that a client
    /// with a renewed certificate connects again before a request is refused. A connection that was made
    /// later closes at the end, and has time for a first request.
    pub(crate) async fn closing_time(&self) {
        let clock = &*self.clock;
        if self.end.left(clock) > TLS_CLOSE_BEFORE_END + TLS_CLOSING_MAX {
            return self.end.wait(TLS_CLOSE_BEFORE_END, clock).await;
        }
        tokio::join!(self.end.wait(Duration::ZERO, clock), tokio::time::sleep(TLS_CLOSING_MAX));
    }
}
