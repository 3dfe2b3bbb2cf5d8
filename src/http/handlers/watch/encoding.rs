//! Encodes the events of watches as JSON, each change once for all watches of the node.
//!
//! ```text
//!   {"type":"put","key":"k","value":"…","cursor":"   IcSqg5fi…   "}
//!   '------------ shared, in all forms ----------'   the watch's own
//! ```
//!
//! Promises: memory is reserved before a change is encoded, and returns when the last watch has sent
//! it, or a moment later. Relies on `cursor` being the last field of an event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::limits::{
    WATCH_EVENT_OVERHEAD, WATCH_MEMORY_WAIT, WATCH_RECENT_BYTES, WATCH_RECENT_KEPT,
};
use crate::handlers::keys::envelope::envelope;
use crate::request::key_selection::text_or_64;
use tetrarch_model::{GroupId, NamespaceId, Row};
use tetrarch_service::memory::MemoryExhausted;
use tetrarch_service::{
    EndReason, Freshness, Service, Watch, WatchEvent, WatchReservation, WatchShare, Watched,
    ceil_ms,
};
use tetrarch_wire::{self as wire, WatchRow};

/// The text of an event after its cursor.
const AFTER_CURSOR: &[u8] = b"\"}";

/// The text of every bookmark before its cursor.
static BOOKMARK: LazyLock<Vec<u8>> = LazyLock::new(|| before_cursor(&event_of("bookmark"), 0));

/// The encoded changes that watches are sending, or have just sent.
#[derive(Debug, Default)]
pub(crate) struct SharedEvents {
    by_id: Arc<ById>,
    recent: Arc<Mutex<Recent>>,
}

type ById = Mutex<BTreeMap<ChangeId, Weak<SharedChange>>>;

/// Keeps the newest changes for a moment: one watch may have sent a change before the next one
/// reads it.
#[derive(Debug, Default)]
struct Recent {
    changes: VecDeque<(Arc<SharedChange>, usize)>,
    bytes: usize,
    /// Whether a task will clear the changes.
    has_timer: bool,
}

/// Determines the text of a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeId {
    index: u64,
    seq: u32,
    group: GroupId,
    namespace: NamespaceId,
    has_previous: bool,
    /// For a key of an initial state: the key, and its row without the value.
    initial: Option<(Vec<u8>, Bytes)>,
}

impl ChangeId {
    fn of(namespace: NamespaceId, change: &Watched) -> Self {
        let head = |row: &Row| Row { value: Bytes::new(), ..row.clone() }.encode();
        let initial = change.row.as_ref().filter(|_| change.initial);
        Self {
            index: change.index,
            seq: change.seq,
            group: change.group,
            namespace,
            has_previous: change.previous.is_some(),
            initial: initial.map(|row| (change.key.to_vec(), head(row))),
        }
    }
}

#[derive(Debug)]
struct SharedChange {
    id: ChangeId,
    by_id: Arc<ById>,
    /// The text before the cursor.
    text: OnceCell<(Vec<u8>, WatchReservation)>,
}

impl Drop for SharedChange {
    fn drop(&mut self) {
        let mut by_id = self.by_id.lock();
        // Another watch may have begun to encode the change again.
        if by_id.get(&self.id).is_some_and(|change| change.strong_count() == 0) {
            by_id.remove(&self.id);
        }
    }
}

/// An event of one watch, ready to be sent.
#[derive(Debug)]
pub(super) struct EncodedEvent {
    kind: &'static str,
    text: Text,
    cursor: Arc<str>,
}

/// The text of an event before its cursor.
#[derive(Debug)]
enum Text {
    Bookmark,
    Own(Vec<u8>),
    Shared(Arc<SharedChange>),
}

impl EncodedEvent {
    /// Returns the end of a watch that must continue later or at another node.
    pub(super) fn unavailable(cursor: &Arc<str>) -> Self {
        Self::plain("end", Some(EndReason::Unavailable), Arc::clone(cursor))
    }

    fn plain(kind: &'static str, reason: Option<EndReason>, cursor: Arc<str>) -> Self {
        let mut event = event_of(kind);
        event.reason = reason.map(|reason| reason.name().to_owned());
        Self { kind, text: Text::Own(before_cursor(&event, 0)), cursor }
    }

    /// Adds to `synced` or a bookmark how far its watch is behind, if that accepts a stale view.
    pub(super) fn with_freshness(self, watch: &Watch) -> Self {
        let reports = matches!(self.kind, "synced" | "bookmark");
        let Some(Freshness { age, is_stale }) = reports.then(|| watch.freshness()).flatten() else {
            return self;
        };
        let mut event = event_of(self.kind);
        event.stale = Some(is_stale);
        event.age_ms = age.map(ceil_ms);
        Self { text: Text::Own(before_cursor(&event, 0)), ..self }
    }

    pub(super) const fn kind(&self) -> &'static str {
        self.kind
    }

    pub(super) const fn cursor(&self) -> &Arc<str> {
        &self.cursor
    }

    /// Returns whether the event keeps a shared change in memory.
    pub(super) const fn is_shared(&self) -> bool {
        matches!(self.text, Text::Shared(_))
    }

    /// Returns the JSON text: before the cursor, the cursor, and after it.
    pub(super) fn json(&self) -> [&[u8]; 3] {
        let start = match &self.text {
            Text::Bookmark => &*BOOKMARK,
            Text::Own(text) => text,
            Text::Shared(change) => &change.text.get().expect("it was encoded before").0,
        };
        [start, self.cursor.as_bytes(), AFTER_CURSOR]
    }
}

impl SharedEvents {
    /// Encodes an event, unless another watch has done so. Cancel-safe.
    pub(super) async fn encode(
        &self,
        service: &Service,
        namespace: NamespaceId,
        event: WatchEvent,
    ) -> Result<EncodedEvent, MemoryExhausted> {
        let change = match event {
            WatchEvent::Change(change) => change,
            WatchEvent::Synced { cursor } => {
                return Ok(EncodedEvent::plain("synced", None, cursor));
            }
            WatchEvent::Commit { cursor } => {
                return Ok(EncodedEvent::plain("commit", None, cursor));
            }
            WatchEvent::Bookmark { cursor } => {
                return Ok(EncodedEvent { kind: "bookmark", text: Text::Bookmark, cursor });
            }
            WatchEvent::End { reason, cursor } => {
                return Ok(EncodedEvent::plain("end", Some(reason), cursor));
            }
        };
        let shared = self.shared(ChangeId::of(namespace, &change));
        let encode = async {
            let bytes = encoded_bytes_max(&change);
            let mut reserved = self.reserve(service, bytes).await?;
            let text = before_cursor(&changed(&change), bytes);
            let bytes = text.capacity() + 2 * change.key.len() + WATCH_EVENT_OVERHEAD;
            reserved.resize(bytes);
            self.keep(service, &shared, bytes);
            Ok((text, reserved))
        };
        shared.text.get_or_try_init(|| encode).await?;
        Ok(EncodedEvent {
            kind: change.kind.name(),
            text: Text::Shared(shared),
            cursor: change.cursor,
        })
    }

    fn shared(&self, id: ChangeId) -> Arc<SharedChange> {
        let mut by_id = self.by_id.lock();
        if let Some(shared) = by_id.get(&id).and_then(Weak::upgrade) {
            return shared;
        }
        let text = OnceCell::new();
        let shared =
            Arc::new(SharedChange { id: id.clone(), by_id: Arc::clone(&self.by_id), text });
        by_id.insert(id, Arc::downgrade(&shared));
        shared
    }

    async fn reserve(
        &self,
        service: &Service,
        bytes: usize,
    ) -> Result<WatchReservation, MemoryExhausted> {
        let memory = service.watch_memory();
        if let Some(reserved) = memory.try_reserve(WatchShare::Events, bytes) {
            return Ok(reserved);
        }
        self.recent.lock().shrink_to(0);
        // Boxed, because few events wait.
        Box::pin(memory.reserve(WatchShare::Events, bytes, WATCH_MEMORY_WAIT)).await
    }

    fn keep(&self, service: &Service, change: &Arc<SharedChange>, bytes: usize) {
        let bytes_max =
            WATCH_RECENT_BYTES.min(service.watch_memory().limit(WatchShare::Events) / 4);
        let mut recent = self.recent.lock();
        recent.changes.push_back((Arc::clone(change), bytes));
        recent.bytes += bytes;
        recent.shrink_to(bytes_max);
        if !std::mem::replace(&mut recent.has_timer, true) {
            let recent = Arc::clone(&self.recent);
            service.env().tasks.spawn("recent events", async move {
                tokio::time::sleep(WATCH_RECENT_KEPT).await;
                *recent.lock() = Recent::default();
            });
        }
    }
}

impl Recent {
    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((_, bytes)) = self.changes.pop_front()
        {
            self.bytes -= bytes;
        }
    }
}

/// Returns an event that has only its kind.
pub(super) fn event_of(kind: &str) -> wire::WatchEvent {
    let mut event = wire::WatchEvent::default();
    kind.clone_into(&mut event.kind);
    event
}

/// Returns the JSON text of an event with an empty cursor, up to the place of the cursor.
fn before_cursor(event: &wire::WatchEvent, capacity: usize) -> Vec<u8> {
    let mut text = Vec::with_capacity(capacity);
    serde_json::to_writer(&mut text, event).expect("wire types are written into memory");
    assert!(text.ends_with(br#""cursor":""}"#), "the cursor is the last field of an event");
    text.truncate(text.len() - AFTER_CURSOR.len());
    text.shrink_to_fit();
    text
}

/// Returns about the most bytes that the text of a change can have.
fn encoded_bytes_max(change: &Watched) -> usize {
    let of_bytes = |bytes: &[u8]| {
        if std::str::from_utf8(bytes).is_err() {
            return bytes.len().div_ceil(3) * 4;
        }
        let escaped = |byte: &u8| match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
            0..0x20 => 6,
            _ => 1,
        };
        bytes.iter().map(escaped).sum()
    };
    let rows = [&change.row, &change.previous].into_iter().flatten();
    let values: usize = rows.map(|row| of_bytes(&row.value) + WATCH_EVENT_OVERHEAD).sum();
    values + 2 * of_bytes(&change.key) + WATCH_EVENT_OVERHEAD
}

/// Returns the event of a change, with an empty cursor.
fn changed(change: &Watched) -> wire::WatchEvent {
    let row = change.row.as_ref().map(|row| {
        let full = envelope(&[], change.tag_group, row, true);
        WatchRow {
            value: full.value,
            value64: full.value64,
            etag: full.etag,
            revision: full.revision,
            created: full.created,
            version: full.version,
            modified: full.modified,
            content_type: full.content_type,
            lease: full.lease,
        }
    });
    let mut event = event_of(change.kind.name());
    (event.key, event.key64) = text_or_64(&change.key);
    event.group = Some(change.group.0);
    event.index = Some(change.index);
    event.seq = (!change.initial).then_some(change.seq);
    event.row = row;
    event.previous =
        change.previous.as_ref().map(|row| envelope(&change.key, change.tag_group, row, true));
    event.initial = change.initial;
    event
}
