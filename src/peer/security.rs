//! Decides whether the other end of a connection has proven which node it is.
//!
//! Promises: once a node has a certificate or the cluster secret, nothing that a stranger says can
//! stop it or bar another node. Relies on: the HTTP server, which adds the owner of a client's
//! certificate to the request.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use super::handshake::ConnectionKind;
use super::secret::{ClusterSecret, End, IssuedNumbers, ProofSubject};
use tetrarch_model::NodeId;
use tetrarch_runtime::Clock;
use tetrarch_tls::{CertificateOwner, NodeTls};

/// The header with the id of the connecting node.
pub(super) const FROM: HeaderName = HeaderName::from_static("tetrarch-from");
/// The header with the id of the wanted node.
pub(super) const TO: HeaderName = HeaderName::from_static("tetrarch-to");
/// The header with the random number of the connecting node.
pub(super) const CHALLENGE: HeaderName = HeaderName::from_static("tetrarch-challenge");
/// The header with the random number of the accepting node.
pub(super) const NUMBER: HeaderName = HeaderName::from_static("tetrarch-number");
/// The header with the proof of the sender.
pub(super) const PROOF: HeaderName = HeaderName::from_static("tetrarch-proof");

/// How a node recognises other nodes. By default it believes what they say.
#[derive(Clone, Debug, Default)]
pub struct PeerSecurity {
    /// The certificates of this node, if it uses TLS.
    pub tls: Option<NodeTls>,
    /// Whether this node also uses connections without TLS, to nodes that have no certificate yet.
    pub accepts_plain: bool,
    /// The secret of the cluster, if this node has it.
    pub secret: Option<ClusterSecret>,
    /// Whether this node also works with nodes that do not prove that they have the secret.
    pub accepts_unproven: bool,
}

impl PeerSecurity {
    /// Returns whether this node can recognise others.
    pub(super) fn is_on(&self) -> bool {
        self.tls.is_some() || self.secret.is_some()
    }

    /// Returns whether a node must prove which one it is.
    pub(super) fn requires_proof(&self) -> bool {
        (self.tls.is_some() && !self.accepts_plain)
            || (self.secret.is_some() && !self.accepts_unproven)
    }

    /// Returns whether this node believes the other one, which has proven something or not.
    pub(super) fn trusts(&self, is_proven: bool) -> bool {
        is_proven || !self.is_on()
    }
}

/// What the other end of a connection has proven.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PeerIdentity {
    /// It has a certificate for these nodes.
    Certificate(CertificateOwner),
    /// It knows the cluster secret, and uses it as this node.
    Secret(NodeId),
    /// Nothing.
    Unproven,
}

impl PeerIdentity {
    pub(super) fn is_proven(&self) -> bool {
        *self != Self::Unproven
    }

    /// Returns whether the other end may say that it is this node.
    pub(super) fn allows(&self, node: NodeId) -> bool {
        match self {
            Self::Certificate(owner) => owner.is_node(node),
            Self::Secret(proven) => *proven == node,
            Self::Unproven => true,
        }
    }
}

/// The accepting end of the proofs.
#[derive(Debug, Default)]
pub(super) struct PeerRecognizer {
    numbers: IssuedNumbers,
}

impl PeerRecognizer {
    /// Returns what a connecting node has proven. Otherwise returns the response: the next step of a
    /// proof, or a refusal.
    pub(super) fn identify(
        &self,
        security: &PeerSecurity,
        request: &Request<Body>,
        kind: ConnectionKind,
        own: NodeId,
        clock: &dyn Clock,
    ) -> Result<PeerIdentity, Box<Response>> {
        if let Some(owner) = request.extensions().get::<CertificateOwner>() {
            return Ok(PeerIdentity::Certificate(owner.clone()));
        }
        if let (Some(secret), Some(subject)) = (&security.secret, subject(request, kind)) {
            if subject.to != own {
                let text = format!("this is node {own}, not node {}\n", subject.to);
                return Err(Box::new((StatusCode::MISDIRECTED_REQUEST, text).into_response()));
            }
            let (number, proof) = (bytes(request, &NUMBER), bytes(request, &PROOF));
            let (Some(number), Some(proof)) = (number, proof) else {
                return Err(Box::new(self.challenge(&subject, secret, clock)));
            };
            if subject.verify(secret, End::Connecting, &number, &proof)
                && self.numbers.take(&subject, &number, clock)
            {
                return Ok(PeerIdentity::Secret(subject.from));
            }
            return Err(Box::new(forbidden(
                "the proof of the cluster secret is wrong or too late\n",
            )));
        }
        if security.requires_proof() {
            let text =
                "this node accepts only nodes with a certificate, or with the cluster secret\n";
            return Err(Box::new(forbidden(text)));
        }
        Ok(PeerIdentity::Unproven)
    }

    fn challenge(
        &self,
        subject: &ProofSubject,
        secret: &ClusterSecret,
        clock: &dyn Clock,
    ) -> Response {
        let Some(number) = self.numbers.issue(subject, clock) else {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        };
        let headers = [
            (header::WWW_AUTHENTICATE, HeaderValue::from_static("tetrarch-peer")),
            (NUMBER, hex_value(&number)),
        ];
        let mut response = (StatusCode::UNAUTHORIZED, headers).into_response();
        for proof in subject.prove(secret, End::Accepting, &number) {
            response.headers_mut().append(PROOF, hex_value(proof.as_ref()));
        }
        response
    }
}

fn forbidden(text: &'static str) -> Response {
    (StatusCode::FORBIDDEN, text).into_response()
}

/// Returns what a connecting node wants to prove; `None` if it has no secret.
fn subject(request: &Request<Body>, kind: ConnectionKind) -> Option<ProofSubject> {
    let node = |name| request.headers().get(name)?.to_str().ok()?.parse().ok().map(NodeId);
    let challenge = bytes(request, &CHALLENGE)?.try_into().ok()?;
    Some(ProofSubject { kind, from: node(FROM)?, to: node(TO)?, challenge })
}

fn bytes(request: &Request<Body>, name: &HeaderName) -> Option<Vec<u8>> {
    from_hex(request.headers().get(name)?.as_bytes())
}

/// Returns bytes as the value of a header.
pub(super) fn hex_value(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(HEXLOWER.encode(bytes)).expect("hex digits are valid in a header")
}

/// Returns the bytes of a header's value.
pub(super) fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_carry_any_bytes() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(from_hex(hex_value(&all).as_bytes()), Some(all));
        for wrong in ["0", "0g", "+1", " 1", "é"] {
            assert_eq!(from_hex(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
