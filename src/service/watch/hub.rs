//! The state that all watches of a node share: one follower for each group, the index of watches,
//! and the timer for bookmarks.
//!
//! ```text
//!   applied index, or a ChangeBuffer ---> follow ---> WatchIndex ---> ChangeNotifier
//!   every second ---> IdleBookmark: the shared vector, encoded once for each namespace
//! ```
//!
//! Promises: when the position of a group is published, every watch that an entry up to there may
//! concern has been notified. Only the bounded change buffers hold changes. A group without watches
//! causes no work. A group counts as confirmed only while its position covers a recent commit report
//! of its leader. Relies on the histories of the replicas for the changes themselves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::access::changes_epoch::EpochReader;
use crate::cursor::SnapshotPosition;
use crate::eventual::Feeds;
use crate::limits::{
    CHANGE_BUFFER_BYTES_MAX, REPLICA_READ_RETRY, WATCH_BOOKMARK_EVERY, WATCH_TICK_PHASES,
    WATCHES_MAX, WATCHES_RESERVE_DIVISOR,
};
use crate::local_groups::LocalGroups;
use crate::replica_read::ChangesResponse;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::resharding::sealed_at;
use crate::routing::retry::wait_until;
use crate::{Access, ErrorKind, ReadMode, ServiceError, SharedPermits, UserPermit};
use tetrarch_consensus::ConfirmedCommit;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{CollectBTree, Env, Instant};
use tetrarch_storage::state::{Changes, HistoryTrimmed};

use super::change_buffer::ChangeBuffer;
use super::confirmation::Confirmation;
use super::follower::follow;
use super::index::WatchIndex;
use super::limits::{WATCH_UNCONFIRMED_BEATS, WATCH_UNCONFIRMED_MAX};
use super::memory::{WatchMemory, WatchReservation, WatchShare};
use super::position::Position;

/// The watches of a node.
#[derive(Debug)]
pub struct WatchHub {
    pub(super) env: Env,
    pub(super) local_groups: Arc<dyn LocalGroups>,
    pub(super) reader: Arc<EpochReader>,
    pub(super) memory: WatchMemory,
    pub(super) index: RwLock<WatchIndex>,
    /// The followed groups.
    groups: Mutex<BTreeMap<GroupId, Arc<FollowedGroup>>>,
    pub(crate) user_permits: SharedPermits,
    next_id: AtomicU64,
    pub(crate) closing: CancellationToken,
    pub(crate) feeds: Feeds,
    ticks: Vec<watch::Sender<Option<Arc<IdleBookmark>>>>,
    ticking: AtomicBool,
}

/// A followed group.
#[derive(Debug)]
pub(super) struct FollowedGroup {
    pub(super) group: GroupId,
    /// The index up to which the watches were notified of all entries; `None` until that is known.
    pub(super) position: watch::Sender<Option<u64>>,
    buffer: Mutex<(ChangeBuffer, WatchReservation)>,
    confirmation: Mutex<Confirmation>,
    /// Whether the replica that is followed lacks entries that the leader has reported.
    pub(super) is_lagging: watch::Sender<bool>,
    /// The number of watches that need the group.
    pub(super) users: AtomicUsize,
    /// The index at which the minimum epoch of the local replica was last recorded.
    epoch_noted_at: AtomicU64,
}

/// The bookmark that all idle watches share.
#[derive(Debug)]
pub(super) struct IdleBookmark {
    pub(super) vector: Arc<SnapshotPosition>,
    pub(super) catalog: Option<Arc<Catalog>>,
    /// The moment until which all followed groups count as confirmed.
    pub(super) confirmed_until: Option<Instant>,
    texts: Mutex<BTreeMap<TextKey, Arc<str>>>,
}

/// A namespace and its newest group.
type TextKey = (NamespaceId, Option<GroupId>);

impl IdleBookmark {
    /// Returns the cursor of an idle watch of this namespace.
    pub(super) fn text(&self, namespace: &NamespaceGroups) -> Arc<str> {
        let mut texts = self.texts.lock();
        let text =
            texts.entry((namespace.id, namespace.groups.last().copied())).or_insert_with(|| {
                let position = Position::at((*self.vector).clone());
                position.cursor(namespace).encode().into()
            });
        Arc::clone(text)
    }
}

impl FollowedGroup {
    /// Publishes that all entries up to this index were processed.
    pub(super) fn publish(&self, index: u64) {
        self.position.send_if_modified(|position| {
            let further = position.is_none_or(|known| known < index);
            if further {
                *position = Some(index);
            }
            further
        });
    }

    /// Clears the buffer: no change up to this index is known.
    pub(super) fn restart_buffer(&self, floor: u64) {
        let (buffer, reservation) = &mut *self.buffer.lock();
        buffer.restart(floor);
        reservation.resize(0);
    }

    /// Returns the commit that the position must reach before the first watch can begin.
    pub(super) fn first_awaited(&self) -> Option<u64> {
        self.confirmation.lock().first_awaited()
    }

    pub(super) fn reached(&self) -> Option<u64> {
        *self.position.borrow()
    }
}

impl WatchHub {
    /// Creates the hub; no task runs before the first watch.
    pub(crate) fn new(
        env: Env,
        groups: Arc<dyn LocalGroups>,
        reader: Arc<EpochReader>,
        memory: WatchMemory,
    ) -> Arc<Self> {
        Arc::new(Self {
            env,
            local_groups: groups,
            reader,
            memory,
            index: RwLock::default(),
            groups: Mutex::default(),
            user_permits: SharedPermits::new(WATCHES_MAX, WATCHES_MAX / WATCHES_RESERVE_DIVISOR),
            next_id: AtomicU64::new(0),
            closing: CancellationToken::new(),
            feeds: Feeds::default(),
            ticks: (0..WATCH_TICK_PHASES).map(|_| watch::channel(None).0).collect(),
            ticking: AtomicBool::new(false),
        })
    }

    /// Ends all watches, each with its cursor, and refuses new ones.
    pub(crate) fn close(&self) {
        self.closing.cancel();
        for sender in &self.ticks {
            sender.send_modify(|_| {});
        }
    }

    /// Registers a watch, unless its user has its share of them.
    pub fn register(self: &Arc<Self>, access: &Access) -> Result<WatchRegistration, ServiceError> {
        let too_many = || ErrorKind::TooManyWatches { limit: self.user_permits.limit() };
        Ok(self.register_at(Some(self.user_permits.take(access).ok_or_else(too_many)?)))
    }

    /// Registers a reader. One that only serves other watches needs no permit.
    pub(super) fn register_at(
        self: &Arc<Self>,
        user_permit: Option<UserPermit>,
    ) -> WatchRegistration {
        self.start_ticking();
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        WatchRegistration {
            hub: Arc::clone(self),
            id,
            groups: Vec::new(),
            read: ReadMode::Linearizable,
            _user_permit: user_permit,
        }
    }

    /// Returns the receiver of bookmarks for a watch.
    pub(super) fn ticks(&self, id: u64) -> watch::Receiver<Option<Arc<IdleBookmark>>> {
        let phase = usize::try_from(id % self.ticks.len() as u64).unwrap_or(0);
        let sender = self.ticks.get(phase).expect("a remainder is below the number of phases");
        sender.subscribe()
    }

    /// Reads changes from the local replica or the buffer.
    pub(super) fn read(
        &self,
        group: GroupId,
        after: u64,
        from: &[u8],
        to: &[u8],
        bytes_max: usize,
    ) -> Result<Changes, HistoryTrimmed> {
        let buffered = || {
            let followed = self.groups.lock().get(&group).cloned();
            let unknown = Err(HistoryTrimmed { floor: u64::MAX });
            followed.map_or(unknown, |group| group.buffer.lock().0.read(after, from, to, bytes_max))
        };
        if self.local_groups.hosts(group)
            && let Ok(found) = self.local_groups.changes(group, after, (from, Some(to)), bytes_max)
        {
            let found = found?;
            if !found.changes.is_empty() {
                self.note_epoch(group, found.upto);
            } else if found.applied <= after {
                // The follower may have bypassed the replica.
                return Ok(buffered().ok().filter(|ahead| ahead.upto > after).unwrap_or(found));
            }
            return Ok(found);
        }
        buffered()
    }

    /// Records the minimum epoch of the local replica for its changes up to an index, once for all watches.
    fn note_epoch(&self, group: GroupId, up_to: u64) {
        let followed = self.groups.lock().get(&group).cloned();
        let noted_at = followed.as_ref().map(|followed| &followed.epoch_noted_at);
        if noted_at.is_none_or(|at| at.load(Ordering::SeqCst) < up_to)
            && self.reader.note_local_replica(group).is_some()
            && let Some(noted_at) = noted_at
        {
            noted_at.fetch_max(up_to, Ordering::SeqCst);
        }
    }

    fn start_ticking(self: &Arc<Self>) {
        if self.ticking.swap(true, Ordering::SeqCst) {
            return;
        }
        // Closes the hub when the tasks of the node stop, so that not every watch has to wait for that.
        let closer = std::mem::DropGuard::new(Arc::clone(self), |hub| hub.close());
        self.env.tasks.spawn("watch ticks", async move {
            let hub = &*closer;
            let phases = u32::try_from(hub.ticks.len()).unwrap_or(1);
            let newest =
                |catalog: &Option<Arc<Catalog>>| catalog.as_ref().map(|it| it.newest_group());
            let mut seen = newest(&hub.local_groups.catalog().borrow());
            loop {
                for sender in &hub.ticks {
                    let resharded =
                        wait_until(hub.local_groups.catalog(), |now| newest(now) != seen);
                    // The watches learn from a bookmark that they must go on in other groups.
                    if tokio::time::timeout(WATCH_BOOKMARK_EVERY / phases, resharded).await.is_ok()
                    {
                        seen = newest(&hub.local_groups.catalog().borrow());
                        let tick = hub.tick();
                        for other in &hub.ticks {
                            other.send_replace(Some(Arc::clone(&tick)));
                        }
                        continue;
                    }
                    if sender.receiver_count() > 0 {
                        sender.send_replace(Some(hub.tick()));
                    }
                }
            }
        });
    }

    /// Returns the current bookmark. The positions are read first: the watches have been notified
    /// of everything that they cover.
    pub(super) fn tick(&self) -> Arc<IdleBookmark> {
        let groups = self.groups.lock();
        let confirmed = groups.values().map(|group| self.confirmed_at(group)).min().flatten();
        let confirmed_until = confirmed.map(|at| at + self.unconfirmed_max());
        let vector = groups.iter().filter_map(|(id, group)| Some((*id, group.reached()?)));
        let vector = Arc::new(vector.collect_btree());
        drop(groups);
        let catalog = self.local_groups.catalog().borrow().clone();
        Arc::new(IdleBookmark { vector, catalog, confirmed_until, texts: Mutex::default() })
    }

    /// Returns the moment before which all commits of a group are covered by its position, and
    /// tells its follower whether it lags.
    pub(super) fn confirmed_at(&self, followed: &FollowedGroup) -> Option<Instant> {
        let (now, newest) = (self.env.clock.now(), self.newest_commit(followed.group));
        let mut confirmation = followed.confirmation.lock();
        confirmation.update(followed.reached(), newest, now);
        let is_lagging = confirmation.is_lagging(now);
        followed
            .is_lagging
            .send_if_modified(|was| std::mem::replace(was, is_lagging) != is_lagging);
        confirmation.at()
    }

    /// Returns the newest commit of a group. That of a retired parent is its seal, for good. A sealed parent has none
    /// while this node does not know whether its children take writes.
    fn newest_commit(&self, group: GroupId) -> Option<ConfirmedCommit> {
        let catalog = self.local_groups.catalog().borrow().clone();
        if let Some((_, seal)) = catalog.as_ref().and_then(|catalog| catalog.retired(group)) {
            return Some(ConfirmedCommit { index: *seal, at: self.env.clock.now() });
        }
        let is_planned = catalog.is_some_and(|catalog| catalog.resharding.operation.is_some());
        let is_sealed = is_planned && sealed_at(&*self.local_groups, group).is_some();
        self.local_groups.newest_commit(group).filter(|_| !is_sealed)
    }

    /// Returns how long a confirmation lasts: longer than an election.
    pub(super) fn unconfirmed_max(&self) -> Duration {
        WATCH_UNCONFIRMED_MAX.max(self.local_groups.heartbeat() * WATCH_UNCONFIRMED_BEATS)
    }

    fn is_recent(&self, confirmed_at: Instant) -> bool {
        self.env.clock.now().since(confirmed_at) <= self.unconfirmed_max()
    }

    /// Returns whether leaders of all these groups have reported to this node recently.
    pub(super) fn has_leaders(&self, groups: &[GroupId]) -> bool {
        let mut commits = groups.iter().map(|group| self.newest_commit(*group));
        commits.all(|commit| commit.is_some_and(|commit| self.is_recent(commit.at)))
    }

    /// Buffers the changes from another node's replica.
    pub(super) fn buffer(&self, followed: &FollowedGroup, found: &ChangesResponse, position: u64) {
        let share = self.memory.limit(WatchShare::Buffers);
        let bytes_max = CHANGE_BUFFER_BYTES_MAX.min(share / self.groups.lock().len().max(1));
        let (buffer, reservation) = &mut *followed.buffer.lock();
        // A buffer keeps its newest entry whatever its size, unless many buffers do that.
        let is_crowded = self.memory.used(WatchShare::Buffers) > 2 * share;
        if buffer.is_behind(position) {
            // The group was followed at the local replica until now.
            buffer.restart(position);
        }
        buffer.extend(found.changes.clone(), found.upto, bytes_max);
        if is_crowded && buffer.bytes() > bytes_max {
            buffer.restart(found.upto);
        }
        reservation.resize(buffer.bytes());
    }

    /// Removes a group without watches; returns whether it did.
    pub(super) fn forget(&self, followed: &Arc<FollowedGroup>) -> bool {
        let mut groups = self.groups.lock();
        if followed.users.load(Ordering::SeqCst) > 0 {
            return false;
        }
        groups.remove(&followed.group);
        true
    }
}

/// The registration of a watch, which ends when it is dropped.
#[derive(Debug)]
pub struct WatchRegistration {
    pub(super) hub: Arc<WatchHub>,
    /// Its id in the hub.
    pub id: u64,
    pub(super) groups: Vec<Arc<FollowedGroup>>,
    /// Decides how old a confirmation may be.
    pub(super) read: ReadMode,
    _user_permit: Option<UserPermit>,
}

impl WatchRegistration {
    /// Follows these groups and no others, and returns their positions. `Err` has a group that was not
    /// confirmed in time.
    pub(super) async fn follow(
        &mut self,
        groups: &[GroupId],
        deadline: Instant,
    ) -> Result<SnapshotPosition, GroupId> {
        let before = std::mem::take(&mut self.groups);
        for group in groups {
            let followed = self.followed_group(*group);
            followed.users.fetch_add(1, Ordering::SeqCst);
            self.groups.push(followed);
        }
        for followed in before {
            followed.users.fetch_sub(1, Ordering::SeqCst);
        }
        let mut vector = SnapshotPosition::new();
        for followed in &self.groups {
            let position = self.confirmed_position(followed, deadline).await;
            vector.insert(followed.group, position.ok_or(followed.group)?);
        }
        Ok(vector)
    }

    /// Waits until a group is confirmed, and returns its position. Gives up at once if its leader
    /// has been silent for too long, so that the client can ask another node.
    async fn confirmed_position(&self, followed: &FollowedGroup, deadline: Instant) -> Option<u64> {
        let hub = &self.hub;
        let mut position = followed.position.subscribe();
        while !self.is_group_confirmed(followed) {
            let newest = hub.newest_commit(followed.group);
            let is_silent = newest.is_some_and(|commit| !self.accepts(Some(commit.at)));
            let remaining = deadline.since(hub.env.clock.now());
            if is_silent || remaining.is_zero() || hub.closing.is_cancelled() {
                return None;
            }
            tokio::select! {
                biased;
                _ = position.changed() => {}
                () = tokio::time::sleep(remaining.min(REPLICA_READ_RETRY)) => {}
            }
        }
        followed.reached()
    }

    /// Returns whether all groups of the watch were confirmed as recently as it demands.
    pub(super) fn is_confirmed(&self) -> bool {
        self.groups.iter().all(|followed| self.is_group_confirmed(followed))
    }

    fn is_group_confirmed(&self, followed: &FollowedGroup) -> bool {
        self.accepts(self.hub.confirmed_at(followed)) && followed.reached().is_some()
    }

    /// Returns whether a confirmation at this moment, or none at all, is enough for the watch.
    fn accepts(&self, confirmed_at: Option<Instant>) -> bool {
        let age_max = match self.read {
            ReadMode::Stale => return true,
            ReadMode::Bounded(bound) => bound,
            ReadMode::Linearizable | ReadMode::Session => self.hub.unconfirmed_max(),
        };
        confirmed_at.is_some_and(|at| self.hub.env.clock.now().since(at) <= age_max)
    }

    fn followed_group(&self, group: GroupId) -> Arc<FollowedGroup> {
        let mut groups = self.hub.groups.lock();
        let followed = groups.entry(group).or_insert_with(|| {
            let followed = Arc::new(FollowedGroup {
                group,
                position: watch::channel(None).0,
                buffer: Mutex::new((
                    ChangeBuffer::default(),
                    self.hub.memory.charge(WatchShare::Buffers, 0),
                )),
                confirmation: Mutex::default(),
                is_lagging: watch::Sender::new(false),
                users: AtomicUsize::new(0),
                epoch_noted_at: AtomicU64::new(0),
            });
            let following = follow(Arc::clone(&self.hub), Arc::clone(&followed));
            self.hub.env.tasks.spawn("watch follower", following);
            followed
        });
        Arc::clone(followed)
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        for followed in &self.groups {
            followed.users.fetch_sub(1, Ordering::SeqCst);
        }
    }
}
