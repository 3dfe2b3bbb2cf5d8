//! Reads a page of one group's rows, with the rows of a common prefix grouped into one item.
//!
//! Why it exists: a common prefix can have millions of rows, and listings would be useless if all
//! of them were sent or even read to show one item. After such an item the reads continue behind
//! the prefix. Promises: the items equal those of grouping all rows of the range one by one, and
//! `next` continues after them. A response is of one index. Relies on `read` for rows in order.

use bytes::Bytes;

use tetrarch_consensus::ReadError;
use tetrarch_model::end_of_prefix;
use tetrarch_storage::state::{HistoryTrimmed, Page, PageRows};

use super::messages::{PageItem, PageQuery, PageResponse, PrefixGrouping, RowFields};
use crate::scan::range::after;

/// The rows of the first read after a grouped item: most of them are discarded if its prefix is a
/// large one.
const ROWS_AFTER_FOLD: usize = 16;

/// The approximate overhead of an item beside its key and row.
const ITEM_OVERHEAD: usize = 32;

impl PrefixGrouping {
    /// Returns the common prefix of the row key, if it has one.
    fn of(&self, key: &Bytes) -> Option<Bytes> {
        let looked_at = key.get(self.skip..)?;
        let at = looked_at.windows(self.delimiter.len()).position(|part| part == self.delimiter)?;
        Some(key.slice(..self.skip + at + self.delimiter.len()))
    }
}

/// Returns the row key from which reads continue after an item; `None` at the end of all keys.
pub(crate) fn edge_after(item: &PageItem, reverse: bool) -> Option<Bytes> {
    match (&item.row, reverse) {
        (_, true) => Some(item.key.clone()),
        (Some(_), false) => Some(after(&item.key)),
        (None, false) => end_of_prefix(&item.key),
    }
}

/// Executes a query for a page.
pub(super) fn page(
    query: &PageQuery,
    mut read: impl FnMut(Page) -> Result<Result<PageRows, HistoryTrimmed>, ReadError>,
) -> Result<Result<PageResponse, HistoryTrimmed>, ReadError> {
    let mut builder = ReplicaPageBuilder::of(query);
    loop {
        let rows = match read(builder.page())? {
            Ok(rows) => rows,
            // The view was trimmed between two reads of a page of the current state: return the
            // items so far, or start over.
            Err(_) if query.at.is_none() && !builder.response.items.is_empty() => {
                return Ok(Ok(builder.stopped()));
            }
            Err(_) if query.at.is_none() && builder.at.is_some() => {
                builder = ReplicaPageBuilder::of(query);
                continue;
            }
            Err(gone) => return Ok(Err(gone)),
        };
        builder.at = Some(rows.at);
        builder.response.at = rows.at;
        let ended = !rows.more;
        if !builder.take(rows.rows) {
            return Ok(Ok(builder.stopped()));
        }
        if ended || builder.is_past_the_end() {
            return Ok(Ok(builder.response));
        }
    }
}

struct ReplicaPageBuilder<'a> {
    query: &'a PageQuery,
    response: PageResponse,
    at: Option<u64>,
    bytes: usize,
    /// The start of the next read, or in reverse its end; `None` at the end of all keys.
    edge: Option<Bytes>,
    step: usize,
}

impl<'a> ReplicaPageBuilder<'a> {
    fn of(query: &'a PageQuery) -> Self {
        let edge = if query.reverse { &query.to } else { &query.from };
        Self {
            query,
            response: PageResponse::default(),
            at: query.at,
            bytes: 0,
            edge: Some(edge.clone()),
            step: ROWS_AFTER_FOLD,
        }
    }

    fn page(&self) -> Page {
        let edge = self.edge.clone().unwrap_or_default();
        let (from, to) = match self.query.reverse {
            true => (self.query.from.clone(), edge),
            false => (edge, self.query.to.clone()),
        };
        // One row more than fits shows whether there are more.
        let remaining =
            self.query.limit.saturating_sub(self.response.items.len()).saturating_add(1);
        Page {
            from,
            to: Some(to),
            reverse: self.query.reverse,
            at: self.at,
            limit: if self.query.grouping.is_some() { remaining.min(self.step) } else { remaining },
            bytes_max: self.query.bytes_max.saturating_sub(self.bytes).max(1),
            keys_only: self.query.fields == RowFields::Keys,
        }
    }

    /// Adds rows to the page; returns false once it is full.
    fn take(&mut self, rows: Vec<(Bytes, Bytes)>) -> bool {
        let (mut folded_any, mut full) = (false, false);
        self.response.items.reserve(rows.len());
        for (key, row) in rows {
            let folded = self.query.grouping.as_ref().and_then(|grouping| grouping.of(&key));
            let item = match folded {
                Some(prefix) => {
                    folded_any = true;
                    if self.response.items.last().is_some_and(|last| last.key == prefix) {
                        continue;
                    }
                    PageItem { key: prefix, row: None }
                }
                None => PageItem { key, row: Some(row) },
            };
            full = self.response.items.len() >= self.query.limit
                || (self.bytes >= self.query.bytes_max && !self.response.items.is_empty());
            if full {
                break;
            }
            self.bytes += item.key.len() + item.row.as_ref().map_or(0, Bytes::len) + ITEM_OVERHEAD;
            self.response.items.push(item);
        }
        if let Some(last) = self.response.items.last() {
            self.edge = edge_after(last, self.query.reverse);
        }
        self.step = if folded_any { ROWS_AFTER_FOLD } else { self.step.saturating_mul(4) };
        !full
    }

    fn is_past_the_end(&self) -> bool {
        match (&self.edge, self.query.reverse) {
            (None, _) => true,
            (Some(edge), true) => *edge <= self.query.from,
            (Some(edge), false) => *edge >= self.query.to,
        }
    }

    fn stopped(mut self) -> PageResponse {
        self.response.next = if self.is_past_the_end() { None } else { self.edge.take() };
        self.response
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Reads a page as the storage does; with `reports_more_early` each full page claims that
    /// more rows follow.
    fn read(rows: &Rows, page: &Page, reports_more_early: bool) -> PageRows {
        let to = page.to.clone().unwrap();
        let range = rows.iter().filter(|(k, _)| k[..] >= page.from[..] && k[..] < to[..]);
        let mut all: Vec<_> = range.collect();
        if page.reverse {
            all.reverse();
        }
        let more = all.len() > page.limit || reports_more_early && all.len() == page.limit;
        let owned = |(k, v): (&Vec<u8>, &Vec<u8>)| (k.clone().into(), v.clone().into());
        let rows = all.into_iter().take(page.limit).map(owned).collect();
        PageRows { rows, at: page.at.unwrap_or(9), more }
    }

    /// Returns the items of the whole range, grouped one row after the other.
    fn naive(rows: &Rows, query: &PageQuery) -> Vec<PageItem> {
        let mut items: Vec<PageItem> = Vec::new();
        let range: Vec<_> =
            rows.iter().filter(|(k, _)| k[..] >= query.from[..] && k[..] < query.to[..]).collect();
        for (key, value) in range {
            let key = Bytes::from(key.clone());
            let item = match query.grouping.as_ref().and_then(|grouping| grouping.of(&key)) {
                Some(prefix) => PageItem { key: prefix, row: None },
                None => PageItem { key, row: Some(value.clone().into()) },
            };
            if items.last() != Some(&item) {
                items.push(item);
            }
        }
        if query.reverse {
            items.reverse();
        }
        items
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'/'), Just(255)], 1..6)
    }

    proptest! {
        #[test]
        fn pages_match_naive_grouping(
            keys in proptest::collection::btree_set(key(), 0..60),
            delimiter in proptest::option::of(proptest::sample::select(vec![&b"/"[..], b"a/", b"\xff"])),
            skip in 0usize..3, reverse: bool, limit in 1usize..6, bytes_max in 1usize..300,
            reports_more_early: bool,
        ) {
            let rows: Rows = keys.into_iter().map(|k| (k, vec![1; 7])).collect();
            let grouping = delimiter.map(|d| PrefixGrouping { skip, delimiter: Bytes::from_static(d) });
            let mut query = PageQuery {
                from: Bytes::from_static(b"/"), to: Bytes::from_static(b"\xff\xff"), reverse,
                at: None, at_least: 0, limit, bytes_max, fields: RowFields::Rows, grouping,
            };
            let wanted = naive(&rows, &query);
            let mut found = Vec::new();
            loop {
                let response = page(&query, |page| Ok(Ok(read(&rows, &page, reports_more_early)))).unwrap().unwrap();
                prop_assert!(response.items.len() <= limit);
                prop_assert!(!response.items.is_empty() || response.next.is_none());
                found.extend(response.items);
                let Some(next) = response.next else { break };
                if reverse { query.to = next } else { query.from = next }
            }
            // The bounds of the range may divide a prefix: its item then stands for the part in the
            // range.
            prop_assert_eq!(found, wanted);
        }
    }

    #[test]
    fn large_grouped_prefix_is_skipped() {
        let mut rows: Rows = (0..10_000u32).map(|n| (format!("a/{n}").into(), vec![])).collect();
        rows.insert(b"b".to_vec(), vec![]);
        let read_rows = Cell::new(0);
        let query = PageQuery {
            from: Bytes::new(),
            to: Bytes::from_static(b"z"),
            reverse: false,
            at: None,
            at_least: 0,
            limit: 100,
            bytes_max: 1 << 20,
            fields: RowFields::Keys,
            grouping: Some(PrefixGrouping { skip: 0, delimiter: Bytes::from_static(b"/") }),
        };
        let response = page(&query, |page| {
            let found = read(&rows, &page, false);
            read_rows.set(read_rows.get() + found.rows.len());
            Ok(Ok(found))
        });
        let items = response.unwrap().unwrap().items;
        assert_eq!(items.iter().map(|item| &item.key[..]).collect::<Vec<_>>(), [&b"a/"[..], b"b"]);
        assert!(read_rows.get() <= 2 * ROWS_AFTER_FOLD, "{} rows were read", read_rows.get());
    }

    #[test]
    fn page_without_a_view_restarts_after_a_trim() {
        let query = PageQuery {
            from: Bytes::new(),
            to: Bytes::from_static(b"z"),
            reverse: false,
            at: None,
            at_least: 0,
            limit: 100,
            bytes_max: 1 << 20,
            fields: RowFields::Keys,
            grouping: None,
        };
        let gone = page(&PageQuery { at: Some(3), ..query.clone() }, |_| {
            Ok(Err(HistoryTrimmed { floor: 4 }))
        });
        assert_eq!(
            gone.unwrap(),
            Err(HistoryTrimmed { floor: 4 }),
            "a view is not replaced by another"
        );
        let mut reads = 0;
        let response = page(&query, |page| {
            reads += 1;
            Ok(match (reads, page.at) {
                (1, None) => Ok(PageRows { rows: vec![], at: 5, more: true }),
                (2, Some(5)) => Err(HistoryTrimmed { floor: 8 }),
                (_, None) => Ok(PageRows { rows: vec![], at: 9, more: false }),
                other => unreachable!("{other:?}"),
            })
        });
        assert_eq!(response.unwrap().unwrap().at, 9);
    }
}
