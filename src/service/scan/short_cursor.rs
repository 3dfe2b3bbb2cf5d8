//! Shortens the cursor of a page that ends with a long key.
//!
//! Why it exists: a cursor travels in a header, and proxies refuse long headers. A scan can continue at
//! any key between two neighbouring items, and the shortest one is as long as their common prefix, plus
//! one byte.
//!
//! Promises: the pages together have the same items as with the long cursor, and a page keeps at least
//! one item. The format of the cursor stays the same. Does not promise a short cursor where neighbouring
//! keys have a long common prefix.

use bytes::Bytes;

use super::{Item, ScanPage, ScanRequest};
use crate::cursor::{CutCursor, ScanCursor};
use crate::eventual::{EventualNamespace, EventualScanItem, EventualScanPage, EventualScanRequest};
use crate::{Context, RowFields, Service};
use tetrarch_model::{NamespaceId, data_key};
use tetrarch_runtime::boxed;

/// The room that a response has for its cursor.
#[derive(Clone, Copy, Debug)]
pub struct CursorCapacity {
    /// The length of the text.
    pub bytes: usize,
    /// Whether the page may end at an earlier item, if only that makes the cursor fit.
    pub may_end_earlier: bool,
}

impl Service {
    /// Makes the cursor of a page of [`Service::scan`] fit, if that is possible.
    #[boxed]
    pub async fn shorten_cursor(
        &self,
        name: &str,
        request: ScanRequest,
        page: &mut ScanPage,
        capacity_left: CursorCapacity,
        context: Context,
    ) {
        let Some(cursor) = page.next.as_mut().filter(|next| next.len() > capacity_left.bytes)
        else {
            return;
        };
        let (reverse, keys) = (request.reverse, ScanRequest { fields: RowFields::Keys, ..request });
        // The page is right without the following item. The request for the next page reports the error.
        let following = self.scan(name, keys, 1, Some(cursor), context).await.ok();
        let following = following.iter().flat_map(|following| &following.items);
        let name_of = |item: &Item| match item {
            Item::Key { key: name, .. } | Item::Folded { prefix: name } => name.clone(),
        };
        let names: Vec<Bytes> = page.items.iter().chain(following).map(name_of).collect();
        if let Some(count) =
            shorten(cursor, &names, (page.items.len(), reverse), capacity_left, data_key)
        {
            page.items.truncate(count);
        }
    }
}

impl EventualNamespace {
    /// Makes the cursor of a page of [`EventualNamespace::scan`] fit, if that is possible.
    #[boxed]
    pub async fn shorten_cursor(
        &self,
        scan: &EventualScanRequest,
        page: &mut EventualScanPage,
        capacity_left: CursorCapacity,
        context: &Context,
    ) {
        let Some(cursor) = page.next.as_mut().filter(|next| next.len() > capacity_left.bytes)
        else {
            return;
        };
        // The page is right without the following item. The request for the next page reports the error.
        let of_keys = EventualScanRequest { keys_only: true, ..scan.clone() };
        let following = self.scan(&of_keys, 1, Some(cursor), context).await.ok();
        if following.as_ref().is_some_and(|page| page.items.is_empty() && page.next.is_none()) {
            page.next = None;
            return;
        }
        let following = following.iter().flat_map(|following| &following.items);
        let name_of = |item: &EventualScanItem| match item {
            EventualScanItem::Key { key: name, .. }
            | EventualScanItem::Name { key: name }
            | EventualScanItem::Folded { prefix: name } => name.clone(),
        };
        let names: Vec<Bytes> = page.items.iter().chain(following).map(name_of).collect();
        let edge_of = |_, key: &[u8]| Bytes::copy_from_slice(key);
        let shape = (page.items.len(), scan.reverse);
        if let Some(count) = shorten(cursor, &names, shape, capacity_left, edge_of) {
            page.items.truncate(count);
        }
    }
}

/// Moves a cursor to the shortest key between two items, and returns the number of items before it; `None`
/// if the cursor stays. `names` has the `count` items of the page, and the following one if that is known.
fn shorten(
    text: &mut String,
    names: &[Bytes],
    (count, reverse): (usize, bool),
    capacity_left: CursorCapacity,
    edge_of: impl Fn(NamespaceId, &[u8]) -> Bytes,
) -> Option<usize> {
    let cursor = CutCursor::parse(text).ok()?;
    let namespace = cursor.scan.scope.namespace;
    let at = |key: &[u8]| {
        let scan = ScanCursor { edge: edge_of(namespace, key), ..cursor.scan.clone() };
        CutCursor { scan, ..cursor.clone() }.encode()
    };
    let after = |count: usize| {
        let (last, next) = (names.get(count.checked_sub(1)?)?, names.get(count)?);
        Some((count, if reverse { separator(next, last) } else { separator(last, next) }))
    };
    // The text is base64, and the length of a key takes one byte more than that of the empty key.
    let key_bytes_max =
        (capacity_left.bytes.saturating_sub(at(b"").len()) / 4 * 3).saturating_sub(1);
    let fewest = if capacity_left.may_end_earlier { 1 } else { count };
    let mut ends = (fewest..=count).rev().filter_map(after);
    let (count, key) = ends.find(|(_, key)| key.len() <= key_bytes_max).or_else(|| after(count))?;
    *text = at(key);
    Some(count)
}

/// Returns the shortest key that is above `lower` and not above `higher`.
fn separator<'a>(lower: &[u8], higher: &'a [u8]) -> &'a [u8] {
    let common = lower.iter().zip(higher).take_while(|(a, b)| a == b).count();
    higher.get(..=common).unwrap_or(higher)
}
