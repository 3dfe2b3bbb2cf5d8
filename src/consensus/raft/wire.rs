//! The forms in which Raft's messages and records are sent and stored.
//!
//! Why it exists: openraft's types change between its releases, and our bytes must not. openraft is built
//! without serde, so none of its types can be encoded except through this file. A field of such a type
//! takes `#[serde(with = "wire")]`.
//!
//! Promises: the bytes are those of every release since 0.1.0; `tests` pins them. Relies on: postcard, in
//! which only the order of fields and variants counts.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec::{self, CodecError};
use super::types::{
    AppendError, AppendRequest, AppendResponse, LeaderId, LogId, Membership, SnapshotResponse,
    StoredMembership, TransferError, TransferRequest, Vote, VoteRequest, VoteResponse,
};
use tetrarch_model::GroupId;

/// A value that is encoded in a form of our own.
pub trait Wire {
    /// That form.
    type Form: Serialize + DeserializeOwned;

    /// Returns the form of the value.
    fn to_form(&self) -> Self::Form;

    /// Returns the value of a form.
    fn from_form(form: Self::Form) -> Self;
}

/// Encodes a value after a version byte.
pub fn encode<T: Wire>(value: &T) -> Bytes {
    codec::encode(&value.to_form())
}

/// Decodes a value that [`encode`] wrote.
///
/// # Errors
///
/// When the bytes are not of this version or not of this type.
pub fn decode<T: Wire>(what: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    codec::decode(what, bytes).map(T::from_form)
}

/// Serializes a field.
pub(crate) fn serialize<T: Wire, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(to)
}

/// Deserializes a field.
pub(crate) fn deserialize<'de, T: Wire, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::Form::deserialize(from).map(T::from_form)
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    #[serde(with = "self")]
    vote: Vote,
    #[serde(with = "self")]
    last_log_id: Option<LogId>,
    /// Set in a transfer and in a takeover.
    overrides_lease: bool,
}

impl From<VoteRequest> for Candidacy {
    fn from(request: VoteRequest) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, overrides_lease: leadership_transfer_from.is_some() }
    }
}

impl Candidacy {
    /// Returns the request for a voter whose newest vote is for `leader`.
    ///
    /// openraft overrides only the lease of the leader that the request names, to protect reads that rely
    /// on a lease. None of ours does, and the voters of a takeover may have lost different leaders. So
    /// each voter names its own.
    pub(crate) fn for_voter(self, leader: Option<LeaderId>) -> VoteRequest {
        let leased = leader.map(|leader_id| Vote { leader_id, committed: true });
        let leadership_transfer_from = leased.filter(|_| self.overrides_lease);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

/// The reply to an append request that was sent as a single call. It does not repeat the request's log ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    /// The follower has all entries of the request.
    Success,
    /// It has those up to this one. No release sends that.
    PartialSuccess(#[serde(with = "self")] Option<LogId>),
    /// It lacks the entry before them.
    Conflict,
    /// It has this newer vote.
    HigherVote(#[serde(with = "self")] Vote),
}

impl From<AppendResponse> for AppendReply {
    fn from(response: AppendResponse) -> Self {
        match response {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendReply {
    /// Returns the response to `request`; `None` for a conflict before the first entry of the log.
    pub(crate) fn response_to(self, request: &AppendRequest) -> Option<AppendResponse> {
        Some(match self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(last) => Ok(last),
            Self::Conflict => Err(conflict(request.prev_log_id?)),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// Returns the error of a follower that lacks an entry.
pub(super) const fn conflict(log_id: LogId) -> AppendError {
    AppendError::Conflict { log_id, hint: None }
}

/// The form of a [`LeaderId`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LeaderIdForm {
    term: u64,
    node: u64,
}

impl Wire for LeaderId {
    type Form = LeaderIdForm;

    fn to_form(&self) -> Self::Form {
        LeaderIdForm { term: self.term, node: self.node_id }
    }

    fn from_form(form: Self::Form) -> Self {
        Self { term: form.term, node_id: form.node }
    }
}

/// The form of a [`LogId`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LogIdForm {
    leader: LeaderIdForm,
    index: u64,
}

impl Wire for LogId {
    type Form = LogIdForm;

    fn to_form(&self) -> Self::Form {
        LogIdForm { leader: self.leader_id.to_form(), index: self.index }
    }

    fn from_form(form: Self::Form) -> Self {
        Self { leader_id: Wire::from_form(form.leader), index: form.index }
    }
}

/// The form of a [`Vote`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteForm {
    leader: LeaderIdForm,
    is_elected: bool,
}

impl Wire for Vote {
    type Form = VoteForm;

    fn to_form(&self) -> Self::Form {
        VoteForm { leader: self.leader_id.to_form(), is_elected: self.committed }
    }

    fn from_form(form: Self::Form) -> Self {
        Self { leader_id: Wire::from_form(form.leader), committed: form.is_elected }
    }
}

/// The form of a [`Membership`].
#[derive(Debug, Serialize, Deserialize)]
pub struct MembershipForm {
    /// Two sets during a joint change.
    voters: Vec<BTreeSet<u64>>,
    /// Voters and learners, in order.
    members: Vec<u64>,
}

impl Wire for Membership {
    type Form = MembershipForm;

    fn to_form(&self) -> Self::Form {
        let members = self.nodes().map(|(id, _)| *id).collect();
        MembershipForm { voters: self.get_joint_config().clone(), members }
    }

    fn from_form(form: Self::Form) -> Self {
        Self::new_with_defaults(form.voters, form.members)
    }
}

impl Wire for StoredMembership {
    type Form = (Option<LogIdForm>, MembershipForm);

    fn to_form(&self) -> Self::Form {
        (self.log_id().to_form(), self.membership().to_form())
    }

    fn from_form(form: Self::Form) -> Self {
        let (log_id, membership) = form;
        Self::new(Wire::from_form(log_id), Wire::from_form(membership))
    }
}

impl Wire for VoteResponse {
    type Form = (VoteForm, bool, Option<LogIdForm>);

    fn to_form(&self) -> Self::Form {
        (self.vote.to_form(), self.vote_granted, self.last_log_id.to_form())
    }

    fn from_form(form: Self::Form) -> Self {
        let (vote, vote_granted, last) = form;
        Self { vote: Wire::from_form(vote), vote_granted, last_log_id: Wire::from_form(last) }
    }
}

/// The form of an [`AppendError`] on a stream. It has no hint at the end of the follower's log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum AppendErrorForm {
    /// The follower lacks this entry.
    Conflict(LogIdForm),
    /// It has this newer vote.
    HigherVote(VoteForm),
}

impl Wire for AppendError {
    type Form = AppendErrorForm;

    fn to_form(&self) -> Self::Form {
        match self {
            Self::Conflict { log_id, .. } => AppendErrorForm::Conflict(log_id.to_form()),
            Self::HigherVote(vote) => AppendErrorForm::HigherVote(vote.to_form()),
        }
    }

    fn from_form(form: Self::Form) -> Self {
        match form {
            AppendErrorForm::Conflict(log_id) => conflict(Wire::from_form(log_id)),
            AppendErrorForm::HigherVote(vote) => Self::HigherVote(Wire::from_form(vote)),
        }
    }
}

impl Wire for TransferRequest {
    type Form = (VoteForm, u64, Option<LogIdForm>);

    fn to_form(&self) -> Self::Form {
        (self.from_leader().to_form(), *self.to_node_id(), self.last_log_id().map(Wire::to_form))
    }

    fn from_form(form: Self::Form) -> Self {
        let (leader, successor, last) = form;
        Self::new(Wire::from_form(leader), successor, Wire::from_form(last))
    }
}

/// The form of a [`TransferError`]: what the leader expected, and what the successor has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum TransferErrorForm {
    /// The votes differ.
    VoteChanged(VoteForm, VoteForm),
    /// The last entries differ.
    LogNotFlushed(Option<LogIdForm>, Option<LogIdForm>),
}

impl Wire for TransferError {
    type Form = TransferErrorForm;

    fn to_form(&self) -> Self::Form {
        match self {
            Self::VoteChanged { expected, actual } => {
                TransferErrorForm::VoteChanged(expected.to_form(), actual.to_form())
            }
            Self::LogNotFlushed { expected, actual } => {
                TransferErrorForm::LogNotFlushed(expected.to_form(), actual.to_form())
            }
        }
    }

    fn from_form(form: Self::Form) -> Self {
        match form {
            TransferErrorForm::VoteChanged(expected, actual) => {
                let (expected, actual) = Wire::from_form((expected, actual));
                Self::VoteChanged { expected, actual }
            }
            TransferErrorForm::LogNotFlushed(expected, actual) => {
                let (expected, actual) = Wire::from_form((expected, actual));
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}

impl Wire for SnapshotResponse {
    type Form = VoteForm;

    fn to_form(&self) -> Self::Form {
        self.vote.to_form()
    }

    fn from_form(vote: Self::Form) -> Self {
        Self { vote: Wire::from_form(vote) }
    }
}

impl<T: Wire> Wire for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Self {
        form.map(T::from_form)
    }
}

impl<T: Wire, E: Wire> Wire for Result<T, E> {
    type Form = Result<T::Form, E::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form).map_err(E::to_form)
    }

    fn from_form(form: Self::Form) -> Self {
        form.map(T::from_form).map_err(E::from_form)
    }
}

impl<T: Wire> Wire for Vec<T> {
    type Form = Vec<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.iter().map(T::to_form).collect()
    }

    fn from_form(form: Self::Form) -> Self {
        form.into_iter().map(T::from_form).collect()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    type Form = (A::Form, B::Form);

    fn to_form(&self) -> Self::Form {
        (self.0.to_form(), self.1.to_form())
    }

    fn from_form(form: Self::Form) -> Self {
        (A::from_form(form.0), B::from_form(form.1))
    }
}

/// Declares types to be their own form.
macro_rules! own_form {
    ($($type:ty),+) => {$(
        impl Wire for $type {
            type Form = Self;

            fn to_form(&self) -> Self {
                *self
            }

            fn from_form(form: Self) -> Self {
                form
            }
        }
    )+};
}

own_form!((), bool, u64, GroupId, Candidacy, AppendReply);

#[cfg(test)]
mod tests;
