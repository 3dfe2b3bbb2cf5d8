//! The position of a watch of an eventual namespace, and its cursor.
//!
//! Promises: a cursor does not grow with the restarts of nodes. It replaces the earlier actors of each
//! member by a hash, and only a node that has exactly their operations accepts it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::gone;
use crate::cursor::{CursorError, CursorScope, EVENTUAL_WATCH, check_scope, decode, encode};
use crate::error::{ErrorKind, ServiceError};
use crate::watch::limits::WATCH_CURSOR_RUNS;
use tetrarch_eventual::{FeedPosition, LocalPosition};
use tetrarch_model::eventual::{Actor, Member, Vector};
use tetrarch_runtime::CollectBTree;

/// Keys that a watch sends before it continues in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Listing {
    /// The initial state of the range with this hash, from a key on.
    Initial { query: u64, from: Bytes },
    /// The keys that have a deadline between the time of the watch and another one.
    Expiring { to_ms: u64, after: Option<Bytes> },
}

impl Listing {
    /// Moves on to a later place in the list.
    pub(super) fn advance(&mut self, place: Bytes) {
        match self {
            Self::Initial { from, .. } => *from = place,
            Self::Expiring { after, .. } => *after = Some(place),
        }
    }
}

/// What a watch has sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) feed: FeedPosition,
    /// The number of changes.
    pub(super) count: u64,
    /// The time up to which all expiries were sent.
    pub(super) time_ms: u64,
    /// The latest time by which the read of a key has hidden expired values.
    pub(super) read_ms: u64,
    pub(super) listing: Option<Listing>,
}

#[derive(Serialize, Deserialize)]
struct Cursor {
    scope: CursorScope,
    local: LocalPosition,
    /// Actors with their counters in `done` and in `shown`.
    actors: Vec<(Actor, u64, u64)>,
    /// The last actor of each member that is left out together with all earlier ones.
    omitted: Vec<Actor>,
    /// The hash of all that are left out, with their counters in `done`.
    hash: u64,
    count: u64,
    time_ms: u64,
    read_ms: u64,
    listing: Option<Listing>,
}

fn add_to_hash(hash: u64, actor: Actor, counter: u64) -> u64 {
    let numbers = [actor.node, actor.short_incarnation.into(), actor.run.into(), counter];
    xxh3_64_with_seed(numbers.map(u64::to_be_bytes).as_flattened(), hash)
}

/// Returns the refusal of a cursor.
pub(super) fn invalid(error: CursorError) -> ServiceError {
    ErrorKind::InvalidCursor { reason: error.to_string() }.into()
}

impl Position {
    /// Returns the cursor.
    pub(super) fn encode(&self, scope: CursorScope) -> String {
        let FeedPosition { local, done, shown } = &self.feed;
        let all: BTreeSet<Actor> = done.0.keys().chain(shown.0.keys()).copied().collect_btree();
        let all: Vec<Actor> = all.into_iter().collect();
        let (mut actors, mut omitted, mut hash) = (Vec::new(), Vec::new(), 0);
        for runs in all.chunk_by(|one, other| Member::from(*one) == Member::from(*other)) {
            let earlier = runs.iter().take(runs.len().saturating_sub(WATCH_CURSOR_RUNS));
            let complete = earlier.take_while(|it| shown.of(**it) <= done.of(**it)).count();
            let (left_out, listed) = runs.split_at(complete);
            hash = left_out.iter().fold(hash, |hash, it| add_to_hash(hash, *it, done.of(*it)));
            omitted.extend(left_out.last().copied());
            actors.extend(listed.iter().map(|it| (*it, done.of(*it), shown.of(*it))));
        }
        let Self { count, time_ms, read_ms, .. } = *self;
        let (local, listing) = (*local, self.listing.clone());
        let cursor =
            Cursor { scope, local, actors, omitted, hash, count, time_ms, read_ms, listing };
        encode(EVENTUAL_WATCH, &cursor)
    }

    /// Parses a cursor at a node that has this vector.
    pub(super) fn decode(
        text: &str,
        scope: CursorScope,
        own: &Vector,
    ) -> Result<Self, ServiceError> {
        let cursor: Cursor = decode(EVENTUAL_WATCH, text).map_err(invalid)?;
        check_scope(cursor.scope, scope).map_err(invalid)?;
        let (mut done, mut hash) = (Vector::default(), 0);
        for last in cursor.omitted {
            for (actor, counter) in own.0.range(Actor { run: 0, ..last }..=last) {
                hash = add_to_hash(hash, *actor, *counter);
                done.0.insert(*actor, *counter);
            }
        }
        if hash != cursor.hash {
            return Err(gone("this node has other writes of earlier actors than the cursor", None));
        }
        let mut shown = done.clone();
        for (actor, in_done, in_shown) in cursor.actors {
            done.0.extend((in_done > 0).then_some((actor, in_done)));
            shown.0.extend((in_shown > 0).then_some((actor, in_shown)));
        }
        if shown.0.values().try_fold(0_u64, |sum, counter| sum.checked_add(*counter)).is_none() {
            return Err(invalid(CursorError { why: "it names more writes than can exist" }));
        }
        let feed = FeedPosition { local: cursor.local, done, shown };
        Ok(Self {
            feed,
            count: cursor.count,
            time_ms: cursor.time_ms,
            read_ms: cursor.read_ms,
            listing: cursor.listing,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::NamespaceId;

    const SCOPE: CursorScope =
        CursorScope { cluster: 7, namespace: NamespaceId(3), recorded_since: 0 };

    #[test]
    fn cursor_omits_earlier_actors_and_notices_their_late_writes() {
        let actor = |node, run| Actor { node, short_incarnation: 7, run };
        let runs = (1..=500).flat_map(|run| [(actor(1, run), 9), (actor(2, run), 5)]);
        let mut own = Vector(runs.collect());
        let feed = FeedPosition { done: own.clone(), shown: own.clone(), ..Default::default() };
        let mut position = Position { feed, count: 3, time_ms: 4, read_ms: 5, listing: None };
        position.feed.done.0.remove(&actor(2, 490));
        let text = position.encode(SCOPE);
        assert!(text.len() < 300, "{text}");
        assert_eq!(Position::decode(&text, SCOPE, &own), Ok(position));
        let other = CursorScope { namespace: NamespaceId(4), ..SCOPE };
        assert_eq!(Position::decode(&text, other, &own).unwrap_err().code(), "invalid_cursor");
        own.0.insert(actor(1, 2), 10);
        assert_eq!(Position::decode(&text, SCOPE, &own).unwrap_err().code(), "history_trimmed");
    }
}
