//! Gives the nodes of a region the catalog that their homes need, without the system group.
//!
//! A *home* is a namespace with a Raft group of its own in one zone. A *fence* is an entry of a group's log after which
//! the group refuses requests that were routed by a catalog older than an *epoch*. The system group may be unreachable
//! by then, so the catalog must not depend on it:
//!
//! * A replica of a home stores a fence, a membership or a checkpoint only after its node has stored the catalog that
//!   goes with it, in [`catalog_file`]. So a majority has the catalog of each committed fence on disk.
//! * Each node announces its epoch when it requests commit reports. A node that stays behind fetches a copy.
//!
//! Promises: every copy is a committed state of the system group, and is on disk before it is used. The catalog of a
//! node never goes back, but it may be ahead of the other rows of the system group: see [`Groups::applied_epoch`].
//! Nothing here happens in a cluster without homes, or before the upgrade from release 0.6.0 is finalized.

pub(crate) mod limits;
pub(crate) mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::limits::{CATALOG_COPY_DELAY, CATALOG_COPY_WAIT_MAX};
use super::{catalog_file, member_list};
use crate::error::ProposeError;
use crate::raft::groups::{Groups, GroupsConfig};
use crate::raft::state_machine::CatalogSender;
use crate::raft::types::AppendRequest;
use tetrarch_model::{Command, GroupId, NodeId};
use tetrarch_peer::{Rejected, Transport};
use tetrarch_placement::{Catalog, Feature};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, causes};
use tetrarch_storage::{Disk, StorageError};

/// What a node knows of its own copy of the catalog, and of those of the others.
#[derive(Debug)]
pub(crate) struct CatalogCopies {
    disk: Arc<dyn Disk>,
    catalog: CatalogSender,
    /// The epoch that this process has last written to the file. The writer holds the lock.
    stored_epoch: Arc<tokio::sync::Mutex<u64>>,
    /// The epoch of the catalog in the replica of the system group.
    pub(crate) applied_epoch: Arc<AtomicU64>,
    /// The nodes that had a newer catalog than this one, each with its epoch.
    ahead: Mutex<BTreeMap<NodeId, u64>>,
    announced: Notify,
    /// The catalog that other nodes have last fetched.
    offered: Mutex<transfer::Part>,
}

impl CatalogCopies {
    pub(crate) fn new(config: &GroupsConfig) -> Self {
        Self {
            disk: Arc::clone(&config.disk),
            catalog: Arc::clone(&config.catalog),
            stored_epoch: Arc::default(),
            applied_epoch: Arc::default(),
            ahead: Mutex::default(),
            announced: Notify::new(),
            offered: Mutex::default(),
        }
    }

    fn epoch(&self) -> u64 {
        self.catalog.borrow().as_ref().map_or(0, |catalog| catalog.epoch)
    }

    /// Returns the catalog of this node, if its cluster uses copies.
    fn shared(&self) -> Option<Arc<Catalog>> {
        let catalog = self.catalog.borrow().clone()?;
        let is_used = catalog.allows(Feature::CatalogCopies) && !catalog.homes.is_empty();
        (is_used && !planted::active(Bug::FenceWithoutCatalog)).then_some(catalog)
    }

    /// Returns whether the log of a group must not get ahead of the catalog here.
    pub(crate) fn protects(&self, group: GroupId) -> bool {
        self.shared().is_some_and(|catalog| catalog.home_of_group(group).is_some())
    }

    /// Returns the epoch that this node announces to the others.
    pub(crate) fn announcement(&self) -> Option<u64> {
        self.shared().map(|catalog| catalog.epoch)
    }

    /// Records that another node has the catalog of an epoch, or a later one.
    pub(crate) fn record_epoch(&self, node: NodeId, epoch: u64) {
        if epoch > self.epoch() {
            self.ahead.lock().insert(node, epoch);
            self.announced.notify_one();
        }
    }

    /// Returns the nearest node with a newer catalog, and forgets it until its next announcement.
    fn take_source(&self, transport: &dyn Transport) -> Option<NodeId> {
        let own_epoch = self.epoch();
        let mut ahead = self.ahead.lock();
        ahead.retain(|_, epoch| *epoch > own_epoch);
        let nearest = ahead.keys().copied().min_by_key(|node| transport.distance(*node))?;
        ahead.remove(&nearest);
        Some(nearest)
    }
}

impl Groups {
    /// Returns the epoch of the catalog that the replica of the system group here has applied. The other rows of that
    /// replica belong to this epoch, while [`Self::catalog`] may have a later one.
    pub fn applied_epoch(&self) -> u64 {
        self.catalog_copies.applied_epoch.load(Ordering::SeqCst)
    }
}

/// Makes a catalog that of this node, unless the node has that epoch or a later one.
pub(crate) fn publish(sender: &CatalogSender, catalog: &Arc<Catalog>) {
    sender.send_if_modified(|known| {
        let is_newer = known.as_ref().is_none_or(|known| known.epoch < catalog.epoch);
        if is_newer {
            *known = Some(Arc::clone(catalog));
        }
        is_newer
    });
}

/// Fetches the catalogs that other nodes announce and the system group does not bring, for ever.
pub(crate) async fn run(groups: Arc<Groups>) {
    let copies = &groups.catalog_copies;
    loop {
        copies.announced.notified().await;
        tokio::time::sleep(CATALOG_COPY_DELAY).await;
        while let Some(node) = copies.take_source(groups.transport().as_ref()) {
            match transfer::fetch(&groups, node).await {
                Ok(catalog) => adopt(&groups, node, Arc::new(catalog)).await,
                Err(error) => tracing::debug!(%node, %error, "cannot fetch the catalog, retrying"),
            }
        }
    }
}

/// Stores and publishes the catalog of another node, if it is newer.
async fn adopt(groups: &Groups, from: NodeId, catalog: Arc<Catalog>) {
    let (copies, epoch) = (&groups.catalog_copies, catalog.epoch);
    let is_successor = |own: &Catalog| own.cluster == catalog.cluster && own.epoch < epoch;
    if !copies.catalog.borrow().as_deref().is_some_and(is_successor) {
        return;
    }
    match store(groups, Arc::clone(&catalog), epoch).await {
        Ok(()) => {
            tracing::info!(%from, epoch, "catalog copied from another node");
            publish(&copies.catalog, &catalog);
        }
        Err(error) => tracing::warn!(error = causes(&error), "cannot store a copy of the catalog"),
    }
}

/// Writes a catalog to the file, unless the file has `needed_epoch` or a later one. Cancel-safe.
async fn store(
    groups: &Groups,
    catalog: Arc<Catalog>,
    needed_epoch: u64,
) -> Result<(), StorageError> {
    assert!(catalog.epoch >= needed_epoch, "the stored catalog never goes back");
    let mut stored_epoch = Arc::clone(&groups.catalog_copies.stored_epoch).lock_owned().await;
    if *stored_epoch >= needed_epoch {
        return Ok(());
    }
    let disk = Arc::clone(&groups.catalog_copies.disk);
    let incarnation = groups.peer_verifier().identity().incarnation;
    let write = move || {
        catalog_file::write(&*disk, incarnation, &catalog)?;
        *stored_epoch = catalog.epoch;
        Ok(())
    };
    groups.env().tasks.blocking(write).await
}

/// Waits until this node has the catalog of an epoch or a later one, and stores it. Returns whether it came in time.
async fn secure(groups: &Groups, epoch: u64, wait_max: Duration) -> bool {
    let mut changes = groups.catalog();
    let arrived = async {
        let has_epoch = |known: &Option<Arc<Catalog>>| {
            known.as_ref().is_some_and(|catalog| catalog.epoch >= epoch)
        };
        changes.wait_for(has_epoch).await.ok()?.clone()
    };
    let Ok(Some(catalog)) = tokio::time::timeout(wait_max, arrived).await else { return false };
    // A full disk must take the fence all the same: the deletion of a home frees space only after it.
    if let Err(error) = store(groups, catalog, epoch).await {
        tracing::warn!(
            error = causes(&error),
            "cannot store a copy of the catalog: after a restart this node may need another one to serve its homes"
        );
    }
    true
}

/// Waits until the leader of a group may append a fence.
pub(crate) async fn check_fence(
    groups: &Groups,
    group: GroupId,
    epoch: u64,
    deadline: Instant,
) -> Result<(), ProposeError> {
    let wait_max = deadline.since(groups.env().clock.now()).min(CATALOG_COPY_WAIT_MAX);
    if groups.catalog_copies.protects(group) && !secure(groups, epoch, wait_max).await {
        return Err(ProposeError::TimedOut);
    }
    Ok(())
}

/// The catalog that a follower needs before it stores the entries of a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NeededCatalog {
    leader: NodeId,
    epoch: u64,
}

impl NeededCatalog {
    /// Returns the catalog for the entries of a request; `None` if they need none.
    pub(crate) fn of(groups: &Groups, group: GroupId, request: &AppendRequest) -> Option<Self> {
        let copies = &groups.catalog_copies;
        let epochs = request.entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(command) => Command::fence_epoch(&command.0),
            // The leader has checked that a new voter has the catalog by which it votes.
            EntryPayload::Membership(_) => Some(copies.epoch()),
            EntryPayload::Blank => None,
        });
        let epoch = epochs.max().filter(|_| copies.protects(group))?;
        Some(Self { leader: NodeId(request.vote.leader_id.node_id), epoch })
    }

    /// Waits until this node has stored the catalog.
    pub(crate) async fn obtain(self, groups: &Groups) -> Result<(), Rejected> {
        groups.catalog_copies.record_epoch(self.leader, self.epoch);
        if secure(groups, self.epoch, CATALOG_COPY_WAIT_MAX).await {
            return Ok(());
        }
        Err(Rejected::new(format!("this node waits for the catalog of epoch {}", self.epoch)))
    }
}

/// Waits until this node may install the checkpoint of another one, whose catalog covers the fences in it.
pub(crate) async fn check_checkpoint(
    groups: &Groups,
    group: GroupId,
    sender: NodeId,
) -> Result<(), Rejected> {
    if !groups.catalog_copies.protects(group) {
        return Ok(());
    }
    let members = member_list::ask(groups.detours(), sender).await;
    let silent = || Rejected::new(format!("node {sender} does not say which catalog it has"));
    NeededCatalog { leader: sender, epoch: members.ok_or_else(silent)?.epoch }.obtain(groups).await
}
