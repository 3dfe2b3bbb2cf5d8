//! Batches: transactions of one coordinator that contend for keys, and share one round of locks and one decision.
//!
//! ```text
//!   coordinator    participants                               primary
//!       |-- Batch ---> lock, try the members in order
//!       |-- Batch with the ballots --------------------------> lock, try, decide each member
//!       '-- Finish, Finish, ... at all groups, the primary too: one entry for each member
//! ```
//!
//! A participant does not know what other groups find. So it tries each member on top of the outcomes that its own
//! rows suggest for the earlier ones, and the primary commits only members for which these assumptions were right.
//!
//! Promises: a member has an intent, locks and a decision like any transaction. The intents of a batch have one
//! index, and those with common keys are finished in their order. Relies on: members with ascending ids, and
//! coordinators that propose the batch of the primary once.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Prepare, TxnId, TxnPart, Vote};
use crate::command::{Action, Command, Request, RequestV2, ScopedIdempotencyKey};
use crate::id::{NodeId, Slot};
use crate::op::NamespaceSpec;

/// Prepares the parts that the members of a batch have in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// A slot of the primary.
    pub primary: Slot,
    /// See [`Prepare::waits`].
    pub waits: bool,
    /// An index that this group had committed before the batch began.
    pub known_index: u64,
    /// The parts, in the order of the batch.
    pub members: Vec<Member>,
    /// Set at the primary.
    pub decide: Option<Decide>,
}

/// The part of one transaction of a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The position of the transaction in the whole batch.
    pub position: usize,
    /// Its tests and steps in this group.
    pub part: TxnPart,
    /// The lowest slot of their keys.
    pub slot: Slot,
    /// See [`Request::idempotency_key`].
    pub idempotency_key: Option<ScopedIdempotencyKey>,
    /// See [`RequestV2::user`].
    pub user: Option<Bytes>,
    /// See [`RequestV2::quoted_key`].
    pub quoted_key: Option<Bytes>,
}

/// What the primary needs to decide a batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decide {
    /// The node that coordinates the batch.
    pub coordinator: NodeId,
    /// All transactions of the batch, also those without a part at the primary.
    pub candidates: Vec<Candidate>,
    /// Earlier transactions that all their participants have finished.
    pub forget: Vec<TxnId>,
}

/// A transaction that the primary of its batch decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The transaction.
    pub id: TxnId,
    /// Whether all its participants have prepared it, and it is still wanted.
    pub may_commit: bool,
    /// The ballots, each with the one slot that stands for its participant in this batch.
    pub ballots: Vec<(Slot, Ballot)>,
}

/// The vote of a participant on a member, and what that vote depends on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The index of the intent.
    pub intent: u64,
    /// What the participant has found out.
    pub vote: Vote,
    /// The earlier members that may write a tested key.
    pub tests_after: Positions,
    /// The earlier members that may write a key of `then`, and of `else`.
    pub steps_after: [Positions; 2],
    /// Whether `then` and `else` have a write here.
    pub writes: [bool; 2],
}

/// A set of members: one bit for each position.
pub type Positions = u64;

/// What a group has done with a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// A participant has stored its intent.
    Prepared(Box<Ballot>),
    /// The primary has committed it.
    Committed {
        /// Whether the branch is `then`.
        succeeded: bool,
    },
    /// It had no effect, and may join another batch.
    Later,
    /// It had no effect, and must be executed by itself: it is a repetition or would be rejected, for example.
    Alone,
    /// It had no effect. Its trial was rejected, but on top of writes that were not committed.
    Doubtful,
}

/// Returns the item of a pair for `then` and `else` that belongs to a branch.
pub(crate) fn of_branch<T>([then, or_else]: [T; 2], succeeded: bool) -> T {
    if succeeded { then } else { or_else }
}

impl Ballot {
    /// Returns the branch that the participant has assumed for the later members; `None` for a rejection.
    pub(crate) fn assumed(&self) -> Option<bool> {
        let succeeded = !self.vote.is_unmet;
        of_branch(self.vote.trials.each_ref(), succeeded).failed.is_none().then_some(succeeded)
    }

    /// Returns whether an outcome leaves other rows in the participant than the assumed one.
    pub(crate) fn is_refuted_by(&self, outcome: Option<bool>) -> bool {
        let writes = |succeeded: &bool| of_branch(self.writes, *succeeded);
        self.assumed().filter(writes) != outcome.filter(writes)
    }
}

impl Batch {
    /// Returns the `Prepare` for which a member stands; `outer` is the request that carries the batch.
    pub fn prepare_of(&self, member: &Member, outer: &RequestV2, space: NamespaceSpec) -> Command {
        let Member { part, slot, idempotency_key, user, quoted_key, .. } = member.clone();
        let Self { primary, waits, known_index, .. } = *self;
        let action = Action::Prepare(space, Box::new(Prepare { part, primary, waits }));
        let request = Request { idempotency_key, action, ..outer.request };
        Command::RequestV2(RequestV2 { request, user, slot, known_index, quoted_key, ..*outer })
    }
}
