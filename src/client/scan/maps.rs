//! Scans a namespace of the type `map`, whose values are JSON objects, together with the types of their fields.
//!
//! In JSON, a counter looks like a number and a set like an array. A copy needs the types to write them as they were.

use serde::Deserialize;
use serde_json::Value;

use super::{Client, ClientError, ScanRequest};
use crate::Row;

/// A page of a scan of a namespace of the type `map`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapPage {
    /// Each map with its counters and sets, in the shape of its value: `{"home":{"visits":"counter"},"tags":"set"}`.
    pub maps: Vec<(Row, Value)>,
    /// The cursor of the next page; `None` on the last one.
    pub next: Option<String>,
}

#[derive(Deserialize)]
struct MapPageBody {
    items: Vec<MapItem>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct MapItem {
    #[serde(default)]
    field_types: Value,
    #[serde(flatten)]
    row: Row,
}

impl Client {
    /// Reads one page of maps with the types of their fields. `cursor` is the `next` of the previous page.
    ///
    /// # Errors
    ///
    /// As [`Client::get`]; `invalid` or `mode_unsupported` if the namespace has no maps, or the node is too old.
    pub async fn scan_map_page(
        &self,
        ns: &str,
        request: &ScanRequest,
        cursor: Option<&str>,
    ) -> Result<MapPage, ClientError> {
        let path = request.path(self, ns, "value", request.limit, cursor);
        let body: MapPageBody =
            self.call(self.range_call(format!("{path}&field_types=1"))).await?.json()?;
        let maps = body.items.into_iter().map(|item| (item.row, item.field_types));
        Ok(MapPage { maps: maps.collect(), next: body.next })
    }
}
