//! Decides who may renew a lease, end it, or attach to it.
//!
//! | the lease | may be renewed or attached to by | may be ended by |
//! |---|---|---|
//! | any | an administrator of the cluster | the same; a user with `delete` and `lock` everywhere |
//! | has an owner | the owner; a user with the rights to all that is attached, if something is | the owner |
//! | has none | a user with the rights to all that is attached; for a renewal, to a part | a user with the rights to all that is attached |
//!
//! The rights to what is attached do not allow ending the lease of another user: any group may attach
//! a key between the check and the end, and the owner group does not learn of that.
//!
//! A lease has no owner if it is that of one key, or if it was granted without a user or before the
//! cluster had catalog format 3. Each user who may write its keys may have granted it, so such a user
//! counts as its owner, and `write` is enough to end it. Several users may have attached to it, so
//! each of them can keep it alive.
//!
//! Promises: a refusal names no key, and rests on the newest rows. Relies on: the owner of a lease
//! never changes, so any replica can confirm it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::lease::living_lease;
use super::lease_keys::{attachments_of, groups_of};
use crate::access::{Access, token_hash};
use crate::error::{ErrorCode, ErrorKind, ServiceError};
use crate::limits::{LEASE_APPROVAL_KEEP, LEASE_APPROVALS_MAX, LEASE_GROUPS_AT_ONCE};
use crate::replica_read::{Pages, read_index, scan_error};
use crate::request::Context;
use crate::routing::forward::{GroupResponse, RowRead, StalenessBound};
use crate::routing::route::RoutingTable;
use crate::{Homes, Service, across_resharding, internal};
use tetrarch_model::rows::{lease_user_key, split_attached_key, split_lock_key};
use tetrarch_model::{GroupId, LeaseId, LeaseUser, NamespaceId, lease_key, split_data_key};
use tetrarch_placement::Right;
use tetrarch_runtime::{CollectBTree, Instant, boxed};

/// What a client wants to do with a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseUse {
    /// Renews it.
    Renew,
    /// Attaches a key or a lock to it.
    Attach,
    /// Revokes it.
    End,
}

/// The result of a check that did not refuse the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheck {
    /// The client may use the lease.
    Allowed,
    /// The lease does not exist. A lease that gets this id later is not the client's.
    Missing,
}

/// The users who may attach to leases of which they are not the owner, as found a moment ago. Without it each
/// write of a batch would read all groups.
#[derive(Debug, Default)]
pub(crate) struct LeaseApprovals(Mutex<BTreeMap<(LeaseId, String), (Access, Instant)>>);

impl LeaseApprovals {
    fn has(&self, key: &(LeaseId, String), access: &Access, now: Instant) -> bool {
        self.0.lock().get(key).is_some_and(|(known, until)| now < *until && known == access)
    }

    fn add(&self, key: (LeaseId, String), access: &Access, now: Instant) {
        let mut approvals = self.0.lock();
        approvals.retain(|_, (_, until)| now < *until);
        if approvals.len() < LEASE_APPROVALS_MAX {
            approvals.insert(key, (access.clone(), now + LEASE_APPROVAL_KEEP));
        }
    }
}

/// Returns the form in which a user is stored as the owner of a lease.
pub fn lease_user(name: &str) -> LeaseUser {
    let hash = token_hash(name.as_bytes()).0;
    LeaseUser(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
}

/// The test of the keys and locks that are attached to a lease.
struct AttachmentTest<'a> {
    id: LeaseId,
    context: &'a Context,
    /// The names of the namespaces that exist.
    names: BTreeMap<NamespaceId, &'a str>,
    /// The client needs one of these for each key.
    key_rights: &'static [Right],
    /// The finding that decides, whatever else is attached.
    decisive: Attached,
    /// Whether the newest state of each group is tested, or that of any replica.
    is_newest: bool,
}

impl AttachmentTest<'_> {
    /// Tests an attached row; `None` if the row is of a deleted namespace.
    fn of(&self, attached: &[u8]) -> Option<Attached> {
        let (_, row_key) = split_attached_key(attached)?;
        let (rights, (namespace, key)) = match split_lock_key(row_key) {
            Some(lock) => (&[Right::Lock][..], lock),
            None => (self.key_rights, split_data_key(row_key)?),
        };
        let name = self.names.get(&namespace)?;
        let is_allowed =
            rights.iter().any(|right| self.context.access.allows_key(*right, name, key));
        Some(if is_allowed { Attached::Allowed } else { Attached::Forbidden })
    }
}

/// What the test has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attached {
    Nothing,
    Allowed,
    Forbidden,
}

/// The owner of a lease.
enum Owner {
    /// The lease does not exist.
    NoLease,
    Nobody,
    /// The stored form of the user.
    User(Bytes),
}

/// Returns whether a client may remove all keys and locks, also of future namespaces.
fn may_end_any_lease(access: &Access) -> bool {
    let Access::Of(grant) = access else { return true };
    [Right::Delete, Right::Lock].iter().all(|right| {
        let mut rules = grant.rules().iter().filter(|rule| rule.rights.contains(right));
        rules.any(|rule| rule.namespace == "*" && rule.prefix.is_empty())
    })
}

impl Service {
    /// Refuses a client that may not use a lease in this way.
    #[boxed]
    pub async fn check_lease_use(
        &self,
        id: LeaseId,
        wanted: LeaseUse,
        context: &Context,
    ) -> Result<LeaseCheck, ServiceError> {
        let access = &context.access;
        let Some(name) = access.user().filter(|_| !access.allows_cluster()) else {
            return Ok(LeaseCheck::Allowed);
        };
        if wanted == LeaseUse::End && may_end_any_lease(access) {
            return Ok(LeaseCheck::Allowed);
        }
        let user = access.identity().map(|identity| lease_user(&identity).encode());
        let (stale, user_key) = (StalenessBound::Stale, lease_user_key(id));
        let (_, _, known_owner) = self.lease_row(id, &user_key, stale, 0, context).await?;
        if known_owner == user {
            return Ok(LeaseCheck::Allowed);
        }
        let (approvals, approval) = (&self.coordinator.lease_approvals, (id, name.to_owned()));
        let now = self.coordinator.env.clock.now();
        if wanted == LeaseUse::Attach && approvals.has(&approval, access, now) {
            return Ok(LeaseCheck::Allowed);
        }
        // If a replica has the lease, the groups are read while the owner group confirms it.
        let had_owner = known_owner.is_some();
        let is_known =
            had_owner || self.lease_row(id, &lease_key(id), stale, 0, context).await?.2.is_some();
        let mut rights =
            self.has_rights_to_attached(id, wanted, had_owner, context).boxed().shared();
        let mut confirming = self.newest_owner(id, context).boxed();
        let found = tokio::select! {
            biased;
            found = &mut confirming => found,
            _ = rights.clone(), if is_known => confirming.await,
        };
        let has_owner = match found? {
            Owner::NoLease => return Ok(LeaseCheck::Missing),
            Owner::User(owner) if Some(&owner) == user.as_ref() => return Ok(LeaseCheck::Allowed),
            Owner::User(_) => true,
            Owner::Nobody => false,
        };
        if has_owner != had_owner {
            rights = self.has_rights_to_attached(id, wanted, has_owner, context).boxed().shared();
        }
        if !rights.await? {
            return Err(forbidden(name, id, wanted, has_owner));
        }
        if wanted == LeaseUse::Attach {
            approvals.add(approval, access, now);
        }
        Ok(LeaseCheck::Allowed)
    }

    /// Returns the owner of a lease by the newest state of its group.
    async fn newest_owner(&self, id: LeaseId, context: &Context) -> Result<Owner, ServiceError> {
        let (newest, stale) = (StalenessBound::Linearizable, StalenessBound::Stale);
        let (group, index, lease) = self.lease_row(id, &lease_key(id), newest, 0, context).await?;
        if living_lease(group, lease)?.is_none() {
            return Ok(Owner::NoLease);
        }
        // A replica that has the lease has the row of its owner too.
        let (_, _, owner) = self.lease_row(id, &lease_user_key(id), stale, index, context).await?;
        Ok(owner.map_or(Owner::Nobody, Owner::User))
    }

    /// Reads a row from the owner group of a lease; returns it with the group and the index of the read.
    async fn lease_row(
        &self,
        id: LeaseId,
        key: &Bytes,
        staleness: StalenessBound,
        min_index: u64,
        context: &Context,
    ) -> Result<(GroupId, u64, Option<Bytes>), ServiceError> {
        let row_read_for = |routes: &RoutingTable| {
            Ok(RowRead { slot: routes.lease_slot(id)?, key: key.clone(), staleness, min_index })
        };
        let result = self.read_row(&row_read_for, context).await?;
        match result.response {
            GroupResponse::Read { index, row, .. } => Ok((result.group, index, row)),
            _ => Err(internal(result.group, "a lease read got a response of another kind")),
        }
    }

    async fn has_rights_to_attached(
        &self,
        id: LeaseId,
        wanted: LeaseUse,
        has_owner: bool,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let key_rights: &[Right] = match (wanted, has_owner) {
            (LeaseUse::Renew | LeaseUse::Attach, _) => &[Right::Write],
            (LeaseUse::End, true) => return Ok(false),
            (LeaseUse::End, false) => &[Right::Delete, Right::Write],
        };
        let needs_part = wanted == LeaseUse::Renew && !has_owner;
        let decisive = if needs_part { Attached::Allowed } else { Attached::Forbidden };
        let attached = |routes: Arc<RoutingTable>, is_newest| async move {
            self.attached(id, key_rights, decisive, (&routes, is_newest), context).await
        };
        let attempt = async || {
            let known = self.coordinator.wait_for_catalog(context).await?;
            // The holder of a lease without an owner can renew it while other groups have no leader.
            if needs_part && attached(Arc::clone(&known), false).await? == decisive {
                return Ok(true);
            }
            let epoch = known.catalog.epoch;
            let (newest, mut found) =
                try_join(Homes(self).routes_of_dependents(id, context), attached(known, true))
                    .await?;
            if newest.catalog.epoch != epoch {
                // The test may have lacked a namespace or a group.
                found = attached(newest, true).await?;
            }
            Ok::<_, ServiceError>(
                found == Attached::Allowed || (found == Attached::Nothing && !has_owner),
            )
        };
        across_resharding!(self.coordinator, context, attempt().await)
    }

    /// Tests what is attached to a lease in all groups of a catalog.
    async fn attached(
        &self,
        id: LeaseId,
        key_rights: &'static [Right],
        decisive: Attached,
        (routes, is_newest): (&RoutingTable, bool),
        context: &Context,
    ) -> Result<Attached, ServiceError> {
        let catalog = &routes.catalog;
        let names = catalog.namespaces.iter().map(|(name, entry)| (entry.id, name.as_str()));
        let test = AttachmentTest {
            id,
            context,
            names: names.collect_btree(),
            key_rights,
            decisive,
            is_newest,
        };
        let tests: Vec<_> =
            groups_of(routes, id).into_iter().map(|group| self.attached_in(group, &test)).collect();
        let mut results = stream::iter(tests).buffer_unordered(LEASE_GROUPS_AT_ONCE);
        let mut found = Attached::Nothing;
        while found != decisive
            && let Some(result) = results.try_next().await?
        {
            if result != Attached::Nothing {
                found = result;
            }
        }
        Ok(found)
    }

    async fn attached_in(
        &self,
        group: GroupId,
        test: &AttachmentTest<'_>,
    ) -> Result<Attached, ServiceError> {
        let (reader, deadline) = (self.query_context.reader.as_ref(), test.context.deadline);
        let at_least = if test.is_newest {
            read_index(reader, group, deadline).await.map_err(scan_error)?
        } else {
            0
        };
        let first = attachments_of(test.id, at_least);
        let (mut pages, mut found) =
            (Pages::new(reader, group, first, deadline), Attached::Nothing);
        while let Some(items) = pages.next().await? {
            for result in items.iter().filter_map(|item| test.of(&item.key)) {
                if result == test.decisive {
                    return Ok(result);
                }
                found = result;
            }
        }
        Ok(found)
    }
}

fn forbidden(user: &str, id: LeaseId, wanted: LeaseUse, has_owner: bool) -> ServiceError {
    let attached = "the permission `write` for all its keys and `lock` for all its locks";
    let (verb, rights) = match wanted {
        LeaseUse::Renew => ("renew", attached),
        LeaseUse::Attach => ("attach to", attached),
        LeaseUse::End if has_owner => {
            ("end", "the permissions `delete` and `lock` for all namespaces")
        }
        LeaseUse::End => ("end", attached),
    };
    let owner = if has_owner { "the user who granted it, or " } else { "" };
    let reason = format!(
        "user {user} may not {verb} lease {id}: that needs {owner}{rights}; use a lease of your own"
    );
    ErrorKind::Rejected { code: ErrorCode::Forbidden, reason }.into()
}
