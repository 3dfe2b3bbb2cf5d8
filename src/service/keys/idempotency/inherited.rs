//! Keeps a write that is repeated across a mode switch from being executed again.
//!
//! ```text
//!   copy      the driver copies the idempotency records of the old namespace to group 0
//!   (here)    a write with an idempotency key is looked up in this node's replica of group 0
//!   expiry    the leader of group 0 removes the copies 15 minutes after the switch
//! ```
//!
//! Promises: the lookup asks no other node, so an eventual namespace stays available in a
//! partition. It covers all earlier switches whose records have not expired. A namespace that was
//! never switched needs no lookup. Relies on the log of group 0, in which the records precede the
//! end of the switch: a node that routes a write to the new namespace has them.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{ErrorKind, ServiceError};
use crate::keys::batch::content_of;
use crate::request::{IdempotencyKey, KeyRequest};
use crate::transactions::replay::not_kept;
use crate::{Context, Coordinator, Service, internal, no_catalog};
use tetrarch_model::inherited::{self, ExecutedRequest};
use tetrarch_model::txn_outcome::{Evidence, TxnShape};
use tetrarch_model::{CodecError, GroupId, NamespaceId, WriteOp};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};

/// What the inherited records say of a request. Of several findings the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    /// Its key was not used.
    New,
    /// Its key was used for a line of a batch in the other mode, which has another fingerprint there.
    Incomparable,
    /// Its key was used for another request.
    Mismatch,
    /// It was executed.
    Executed { changed: bool },
}

impl Finding {
    fn check(self) -> Result<(), ServiceError> {
        match self {
            Self::New => Ok(()),
            Self::Incomparable => {
                let reason = "this line of a batch with this Idempotency-Key was executed before \
                              the mode was switched, perhaps with another operation: read the key";
                Err(ErrorKind::OutcomeUnknown { reason: reason.to_owned() }.into())
            }
            Self::Mismatch => Err(ErrorKind::IdempotencyMismatch.into()),
            Self::Executed { changed } => Err(not_kept(Some(changed))),
        }
    }
}

/// A hash under which the record of a request may be.
struct Candidate {
    /// The mode whose records have such hashes.
    mode: Mode,
    hash: Vec<u8>,
    /// The user of the request, as the records with this hash name it.
    user: Option<[u8; 8]>,
    /// Whether a record of that user is of the same client even if it is of another request.
    is_own: bool,
}

impl Candidate {
    fn of_shard(hash: u64, is_own: bool) -> Self {
        Self { mode: Mode::Eventual, hash: hash.to_be_bytes().to_vec(), user: None, is_own }
    }

    /// Compares a record with a request whose fingerprint was computed for a mode.
    fn compare(&self, record: &ExecutedRequest, key: &IdempotencyKey, mode: Mode) -> Finding {
        // Authentication may have been switched on or off since the first attempt.
        let is_visible = record.user == self.user || record.user.is_none() || self.user.is_none();
        let fingerprints = [&key.fingerprint, &key.lenient_fingerprint].map(inherited::shorten);
        if is_visible && fingerprints.contains(&record.fingerprint) {
            Finding::Executed { changed: record.changed }
        } else if !self.is_own || record.user != self.user {
            Finding::New
        } else if self.mode != mode && key.is_derived() {
            Finding::Incomparable
        } else {
            Finding::Mismatch
        }
    }
}

impl IdempotencyKey {
    /// Returns whether this is the key of a part of a request: a client's key is printable.
    fn is_derived(&self) -> bool {
        self.key.first() == Some(&0)
    }
}

impl Coordinator {
    /// Refuses a write whose idempotency key was used before the namespace was switched.
    pub(crate) fn check_inherited(
        &self,
        entry: &NamespaceEntry,
        context: &Context,
    ) -> Result<(), ServiceError> {
        if entry.switch.is_none() {
            return Ok(());
        }
        self.check_switched(entry.id, entry.mode, context)
    }

    /// Does the same for a namespace of which it is known that a switch was begun.
    pub(crate) fn check_switched(
        &self,
        namespace: NamespaceId,
        mode: Mode,
        context: &Context,
    ) -> Result<(), ServiceError> {
        context.key_of_user().map_or(Ok(()), |key| self.find(namespace, mode, &key)?.0.check())
    }

    /// Refuses a transaction whose idempotency key was used before the namespace, of either mode, was switched.
    pub(crate) fn check_inherited_txn(
        &self,
        catalog: &Catalog,
        entry: &NamespaceEntry,
        shape: impl FnOnce() -> TxnShape,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let Some(key) = entry.switch.as_ref().and_then(|_| context.key_of_user()) else {
            return Ok(());
        };
        match self.find(entry.id, Mode::Linearizable, &key)? {
            (Finding::Executed { changed: false }, Some(evidence)) => {
                Err(not_kept(evidence.took_effect(&shape())))
            }
            // Release 0.3.0 has made the switch, and a merge before it may have lost a part.
            (Finding::Executed { changed: false }, None)
                if catalog.resharding.founding_groups > 0 =>
            {
                Err(not_kept(None))
            }
            (finding, _) => finding.check(),
        }
    }

    /// Returns what the records say of a request, with the evidence of its parts that have changed nothing.
    fn find(
        &self,
        mut namespace: NamespaceId,
        mode: Mode,
        key: &IdempotencyKey,
    ) -> Result<(Finding, Option<Evidence>), ServiceError> {
        let (mut finding, mut candidates, mut parts) = (Finding::New, None, Vec::new());
        while let Some(replaced) = self.replaced_by(namespace)? {
            for candidate in candidates.get_or_insert_with(|| self.candidates(key)) {
                let finding_at = |hash: &[u8]| -> Result<Finding, ServiceError> {
                    let records = self.inherited_requests(namespace, hash)?;
                    let all = records.iter().map(|record| candidate.compare(record, key, mode));
                    Ok(all.max().unwrap_or(Finding::New))
                };
                let found = finding_at(&candidate.hash)?;
                finding = finding.max(found);
                if found == (Finding::Executed { changed: false }) {
                    for (hash, evidence) in inherited::evidence_hashes(&candidate.hash) {
                        parts.extend((finding_at(&hash)? == found).then_some(evidence));
                    }
                }
            }
            assert!(replaced < namespace, "a switch creates a namespace with a higher id");
            namespace = replaced;
        }
        Ok((finding, parts.into_iter().reduce(Evidence::join)))
    }

    /// Returns the hashes by which a group or an eventual namespace would have found the record.
    fn candidates(&self, key: &IdempotencyKey) -> Vec<Candidate> {
        let user = key.user.as_deref().map(inherited::user_hash);
        let mut all = Vec::new();
        for form in key.quoted.iter().chain([&key.key]) {
            for hash in inherited::group_hashes(form, key.fingerprint).map(Vec::from) {
                all.push(Candidate { mode: Mode::Linearizable, hash, user, is_own: true });
            }
            all.push(Candidate::of_shard(xxh3_64(form), user.is_none()));
        }
        if user.is_some() {
            all.push(Candidate::of_shard(key.number_of_user(), true));
        } else if let Some(routes) = self.routing_table() {
            all.extend(routes.catalog.access.users.keys().map(|user| {
                let user = Some(Bytes::copy_from_slice(user.as_bytes()));
                Candidate::of_shard(IdempotencyKey { user, ..key.clone() }.number_of_user(), false)
            }));
        }
        all
    }

    /// Returns the namespace that this one has replaced, until the records from it expire.
    fn replaced_by(&self, namespace: NamespaceId) -> Result<Option<NamespaceId>, ServiceError> {
        let row = self.inherited_row(namespace, &[])?;
        row.as_ref().map(inherited::replaced).transpose().map_err(|error| damaged(&error))
    }

    /// Returns the records with a hash that a namespace has inherited.
    pub fn inherited_requests(
        &self,
        namespace: NamespaceId,
        hash: &[u8],
    ) -> Result<Vec<ExecutedRequest>, ServiceError> {
        let row = self.inherited_row(namespace, hash)?;
        inherited::requests(row.as_ref()).map_err(|error| damaged(&error))
    }

    /// Returns whether this node knows the last step of a namespace's switch only from another node's catalog.
    fn lacks_switch_of(&self, namespace: NamespaceId) -> bool {
        let Some(routes) = self.routing_table() else { return false };
        let applied = self.groups.applied_epoch();
        let is_later = |entry: &NamespaceEntry| {
            entry.switch.as_ref().is_some_and(|switch| switch.epoch.max(entry.epoch) > applied)
        };
        applied < routes.catalog.epoch
            && routes.catalog.entries().any(|entry| entry.id == namespace && is_later(entry))
    }

    fn inherited_row(
        &self,
        namespace: NamespaceId,
        hash: &[u8],
    ) -> Result<Option<Bytes>, ServiceError> {
        if self.lacks_switch_of(namespace) {
            let reason = "this node has not received the idempotency records from before the mode switch: ask another node";
            return Err(ErrorKind::Unavailable { reason: reason.to_owned() }.into());
        }
        let row = self.groups.get(GroupId::SYSTEM, &inherited::row_key(namespace, hash));
        row.map(|row| row.value).map_err(|error| {
            let reason = format!(
                "this node cannot read the idempotency records from before the mode switch: {error}"
            );
            ErrorKind::Unavailable { reason }.into()
        })
    }
}

fn damaged(error: &CodecError) -> ServiceError {
    internal(GroupId::SYSTEM, &error.to_string())
}

/// The idempotency records that a batch has to respect. The fingerprint of a line depends on the
/// mode, so the caller parses each line for the other mode too, and checks it here.
#[derive(Clone, Debug)]
pub struct InheritedLines {
    service: Service,
    namespace: NamespaceId,
    key: IdempotencyKey,
}

impl Service {
    /// Returns the namespace with this name, if it has records from before a switch.
    ///
    /// # Errors
    ///
    /// When this node cannot read the records.
    pub fn switched_namespace(&self, name: &str) -> Result<Option<NamespaceEntry>, ServiceError> {
        let routes = self.coordinator.routing_table().ok_or_else(no_catalog)?;
        let switched = routes.catalog.namespace(name).filter(|entry| entry.switch.is_some());
        let Some(entry) = switched else { return Ok(None) };
        Ok(self.coordinator.replaced_by(entry.id)?.map(|_| entry.clone()))
    }

    /// Refuses a write that was executed with its idempotency key before the namespace was switched.
    ///
    /// # Errors
    ///
    /// `ResultNotKept` if it was, `IdempotencyMismatch` if another one was.
    pub fn check_before_switch(
        &self,
        entry: &NamespaceEntry,
        context: &Context,
    ) -> Result<(), ServiceError> {
        self.coordinator.check_inherited(entry, context)
    }

    /// Returns the records for a batch; `None` if it has no idempotency key, or the namespace has no
    /// records from before a switch.
    ///
    /// # Errors
    ///
    /// When this node cannot read the records.
    pub fn inherited_lines(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<Option<InheritedLines>, ServiceError> {
        let Some(key) = context.key_of_user() else { return Ok(None) };
        let switched = self.switched_namespace(name)?;
        Ok(switched.map(|entry| InheritedLines { service: self.clone(), namespace: entry.id, key }))
    }
}

impl InheritedLines {
    /// Checks a line as a linearizable namespace would have received it.
    ///
    /// # Errors
    ///
    /// `ResultNotKept` if it was executed there, `IdempotencyMismatch` if another one was.
    pub fn check_linearizable(
        &self,
        number: u64,
        key: &Bytes,
        request: &KeyRequest,
        earlier: Option<&WriteOp>,
    ) -> Result<(), ServiceError> {
        self.check(number, Mode::Linearizable, &content_of(key, request, earlier))
    }

    /// Checks a line as an eventual namespace would have received it.
    ///
    /// # Errors
    ///
    /// Those of [`InheritedLines::check_linearizable`].
    pub fn check_eventual(&self, number: u64, content: &[u8]) -> Result<(), ServiceError> {
        self.check(number, Mode::Eventual, content)
    }

    fn check(&self, number: u64, mode: Mode, content: &[u8]) -> Result<(), ServiceError> {
        let key = self.key.part("op", number).of_content(content);
        match self.service.coordinator.find(self.namespace, mode, &key)?.0 {
            // The record is from the present mode, and the write itself is compared with it.
            Finding::Incomparable => Ok(()),
            finding => finding.check(),
        }
    }
}
