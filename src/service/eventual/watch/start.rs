//! Starts a watch of an eventual namespace: now, with the initial state, or from a cursor of any node.
//!
//! Promises: what the mode cannot provide is refused, and so is a cursor after which a change would be missed.

use tokio::time::Instant;

use super::position::{Listing, Position, invalid};
use super::{EventualNamespace, EventualWatch, gone};
use crate::cursor::{CursorError, edge_within, query_hash};
use crate::error::{ErrorKind, ServiceError};
use crate::scan::KeyRange;
use crate::watch::limits::FEED_RESUME_WAIT_MAX;
use crate::{Context, ReadMode, Service, Since, WatchRequest};
use tetrarch_eventual::NotLocated;
use tetrarch_runtime::boxed;

impl Service {
    /// Starts a watch of the eventual namespace with this name.
    ///
    /// # Errors
    ///
    /// `ModeUnsupported`, `TooManyWatches`, `InvalidCursor`, `CursorGone`, or `VectorBehind` if this node
    /// lacks writes that the watch has shown.
    #[boxed]
    pub async fn watch_eventual(
        &self,
        name: &str,
        namespace: EventualNamespace,
        request: WatchRequest,
        context: &Context,
    ) -> Result<EventualWatch, ServiceError> {
        if let Some(reason) = unsupported(&request) {
            return Err(ErrorKind::ModeUnsupported { reason: reason.to_owned() }.into());
        }
        let hub = &self.query_context.hub;
        if hub.closing.is_cancelled() {
            return Err(ErrorKind::Unavailable { reason: "the node is stopping".into() }.into());
        }
        let registration = hub.register(&context.access)?;
        namespace.wait_for_vector(None, context).await?;
        let position = namespace.watch_position(&request, context).await?;
        let (shard, tasks) = (namespace.shard.clone(), &self.coordinator.env.tasks);
        let prefix = request.range.shared_prefix();
        let subscription = hub.feeds.subscribe(&shard, prefix, tasks, self.watch_memory());
        let mut watch = EventualWatch {
            namespace,
            name: name.to_owned(),
            range: request.range,
            kinds: request.kinds,
            position,
            feed: subscription.feed(),
            changed: None,
            listed: None,
            held_since: Instant::now(),
            shown_entry: shard.log_tail(),
            round_end: 0,
            subscription,
            closing: hub.closing.child_token(),
            _registration: registration,
        };
        watch.begin_round();
        Ok(watch)
    }
}

/// Returns why the mode cannot serve a request.
fn unsupported(request: &WatchRequest) -> Option<&'static str> {
    if request.previous {
        Some("an eventual namespace keeps no previous values: leave prev=1 out")
    } else if matches!(request.read, ReadMode::Bounded(_)) {
        Some("an eventual namespace cannot bound its staleness: leave read= and max_staleness= out")
    } else if request.units {
        Some("an eventual namespace has no transactions: leave units=1 out")
    } else if request.since == Since::Start && !request.initial {
        Some("an eventual namespace keeps no history: use initial=1 instead of since=start")
    } else if request.kinds.expire && !request.kinds.delete {
        Some("an eventual namespace reports an expired key as deleted: add delete to kinds=")
    } else {
        None
    }
}

fn hash_of(range: &KeyRange) -> u64 {
    let (from, to) = range.bounds();
    let bound: &[u8] = to.map_or(&[], |to| to);
    query_hash(&[b"eventual watch", from, bound, &[u8::from(to.is_some())]])
}

impl EventualNamespace {
    async fn watch_position(
        &self,
        request: &WatchRequest,
        context: &Context,
    ) -> Result<Position, ServiceError> {
        let ((first, end), hash) = (request.range.bounds(), hash_of(&request.range));
        let Since::Cursor(text) = &request.since else {
            let listing =
                request.initial.then(|| Listing::Initial { query: hash, from: first.clone() });
            let (feed, time_ms) = (self.shard.feed_position(), self.shard.expiry_time_ms());
            return Ok(Position { feed, count: 0, time_ms, read_ms: 0, listing });
        };
        let mut position = Position::decode(text, self.scope(), &self.shard.vector())?;
        if let Some(Listing::Initial { query, from }) = &mut position.listing {
            if *query != hash {
                return Err(invalid(CursorError { why: "its initial state has other keys" }));
            }
            *from = edge_within(from.clone(), first, end);
        }
        self.locate(&mut position, context).await?;
        Ok(position)
    }

    /// Moves a position into the log of this node, and waits a moment for the writes that it has shown.
    async fn locate(&self, position: &mut Position, context: &Context) -> Result<(), ServiceError> {
        let now = self.coordinator.env.clock.now();
        let deadline = now + FEED_RESUME_WAIT_MAX.min(context.deadline.since(now) / 2);
        loop {
            let feed = &mut position.feed;
            match self.shard.locate(feed) {
                Ok(()) => return Ok(()),
                Err(NotLocated::Trimmed) => {
                    let why = "the log of this node does not reach back to the cursor";
                    return Err(gone(why, None));
                }
                Err(NotLocated::Behind) => {}
            }
            let is_lost = self.shard.obtainable(&feed.shown) != feed.shown;
            if !is_lost && self.shard.wait_for(&feed.shown, deadline).await {
                continue;
            }
            let vector = self.shard.vector();
            let missing = vector.missing(&feed.shown);
            feed.forget_beyond(&vector);
            let restart = Some(position.encode(self.scope()));
            if is_lost {
                let why = "the watch may have shown writes that were lost with their node";
                return Err(gone(why, restart));
            }
            return Err(ErrorKind::VectorBehind { missing, restart }.into());
        }
    }
}
