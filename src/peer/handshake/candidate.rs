//! Checks that a node which asks to join can connect with this one, before the catalog gets an entry for it.
//!
//! The member connects to the address of the candidate and does the steps before the handshake, in which
//! the candidate shows its certificate or proves the cluster secret. Then it closes the connection.
//!
//! Promises: a candidate passes by the same rules as every connection between nodes.

use std::net::IpAddr;

use super::ConnectionKind;
use super::upgrade::Wanted;
use crate::{PeerAddresses, PeerOptions, PeerSecurity};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, Lookups};

/// Why a candidate has not passed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CandidateError {
    /// Its certificate or secret does not fit those of this node.
    #[error("{0}")]
    Unproven(String),
    /// It does not answer at its address. It may do so later.
    #[error("{0}")]
    Unreachable(String),
}

/// How a member checks candidates.
#[derive(Clone, Debug, Default)]
pub struct CandidateCheck {
    /// The certificate and the secret of the member.
    pub security: PeerSecurity,
    /// The local address of its connections; `None` leaves the choice to the system.
    pub source: Option<IpAddr>,
    /// The lookups of candidates' host names. A late result serves the candidate's next request.
    pub lookups: Lookups,
}

impl CandidateCheck {
    /// Returns whether the member works only with nodes that prove which one they are.
    pub fn is_required(&self) -> bool {
        self.security.requires_proof()
    }

    /// Connects from the member to the candidate at its address.
    ///
    /// # Errors
    ///
    /// When the two nodes could not work together.
    pub async fn connect(
        &self,
        env: &Env,
        member: NodeId,
        candidate: NodeId,
        address: &str,
    ) -> Result<(), CandidateError> {
        // With addresses and a dialer of its own, so that nothing is remembered of a candidate.
        let addresses = PeerAddresses::new(self.lookups.clone());
        let resolved = addresses.resolve(candidate, address).await;
        let resolved = resolved.map_err(|error| CandidateError::Unreachable(error.to_string()))?;
        let (security, source) = (self.security.clone(), self.source);
        let options = PeerOptions { source, security, ..PeerOptions::default() };
        let kind = ConnectionKind::Frames;
        let wanted = Wanted {
            kind,
            from: member,
            to: candidate,
            address,
            resolved: &resolved.addresses,
            is_last_known: false,
            renews: None,
        };
        match wanted.connect(env, &options).await {
            Ok(_closed_here) => Ok(()),
            Err(error) if error.needs_operator() => {
                Err(CandidateError::Unproven(error.to_string()))
            }
            Err(error) if error.is_timeout() => {
                Err(CandidateError::Unreachable(format!("{address} does not answer")))
            }
            Err(error) => Err(CandidateError::Unreachable(error.to_string())),
        }
    }
}
