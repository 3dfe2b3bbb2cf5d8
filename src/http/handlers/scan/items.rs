//! Writes the items of a scan as JSON, without copying their keys and values first.
//!
//! Promises: the text is that of [`tetrarch_wire::ScanPage`] and [`tetrarch_wire::ScanItem`].

use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_with::skip_serializing_none;

use crate::handlers::keys::envelope::content_type;
use crate::request::parse::time::with_rfc3339;
use tetrarch_service::Item;
use tetrarch_service::history::deadlines::Expiry;

/// A page of items.
#[skip_serializing_none]
#[derive(Serialize)]
pub(super) struct JsonPage<'a> {
    pub(super) items: Vec<JsonItem<'a>>,
    pub(super) next: Option<String>,
    pub(super) view: String,
}

impl JsonPage<'_> {
    /// Returns about how long the text is.
    pub(super) fn usual_bytes(&self) -> usize {
        // Beside its key and value, an item has the names of its fields, and a row its metadata.
        let of_item = |item: &JsonItem<'_>| match item.0 {
            Item::Key { key, row: Some(row), .. } => key.len() + row.value.len() + 192,
            Item::Key { key: name, .. } | Item::Folded { prefix: name } => name.len() + 16,
        };
        let rest = self.next.as_ref().map_or(0, String::len) + self.view.len() + 32;
        self.items.iter().map(of_item).sum::<usize>() + rest
    }
}

/// An item.
pub(super) struct JsonItem<'a>(pub(super) &'a Item);

impl Serialize for JsonItem<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        match self.0 {
            Item::Folded { prefix } => text_or_64(&mut map, ["prefix", "prefix64"], prefix)?,
            Item::Key { key, .. } => text_or_64(&mut map, ["key", "key64"], key)?,
        }
        if let Item::Key { group, row: Some(row), expiry, .. } = self.0 {
            // If only the metadata is requested, the row was read without its value.
            text_or_64(&mut map, ["value", "value64"], &row.value)?;
            map.serialize_entry("etag", &format_args!("\"{group}-{}\"", row.write_index))?;
            map.serialize_entry("revision", &row.revision)?;
            map.serialize_entry("created", &row.created)?;
            map.serialize_entry("version", &row.version)?;
            with_rfc3339(row.modified_ms, |text| map.serialize_entry("modified", text))?;
            map.serialize_entry("content_type", content_type(row))?;
            if let Some(lease) = row.lease {
                map.serialize_entry("lease", &format_args!("{lease}"))?;
            }
            if let Some(Expiry::At { deadline_ms, ttl_ms }) = expiry {
                map.serialize_entry("expires_at_ms", deadline_ms)?;
                if let Some(ttl_ms) = ttl_ms {
                    map.serialize_entry("ttl_ms", ttl_ms)?;
                }
            }
        }
        map.end()
    }
}

fn text_or_64<M: SerializeMap>(
    map: &mut M,
    [name, name64]: [&str; 2],
    bytes: &[u8],
) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(name, text),
        Err(_) => map.serialize_entry(
            name64,
            &format_args!("{}", Base64Display::new(bytes, &URL_SAFE_NO_PAD)),
        ),
    }
}
