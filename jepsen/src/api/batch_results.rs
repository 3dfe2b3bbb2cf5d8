//! Converts the result lines of a batch into the replies that the routes of single keys would give.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::{Outcome, Reply};

/// Returns the results of a batch as replies, by line number from 0.
pub(super) fn results(whole: &Reply) -> BTreeMap<usize, Reply> {
    let text = whole.text();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines.filter_map(|line| result(whole.node, &line)).collect()
}

fn result(node: u32, line: &Json) -> Option<(usize, Reply)> {
    let text = |field: &str| line.get(field).and_then(Json::as_str).map(str::to_owned);
    let number = usize::try_from(line.get("n")?.as_u64()?).ok()?;
    let outcome = match text("outcome")?.as_str() {
        "applied" => Outcome::Applied,
        "not_applied" => Outcome::NotApplied,
        _ => Outcome::Unknown,
    };
    let mut headers = BTreeMap::new();
    if let Some(etag) = text("etag") {
        // The ETag of a write is `"group-index"`.
        if let Some((group, index)) = etag.trim_matches('"').split_once('-') {
            headers.insert("kv-group".to_owned(), group.to_owned());
            headers.insert("kv-index".to_owned(), index.to_owned());
        }
        headers.insert("etag".to_owned(), etag);
    }
    if line.get("replayed").and_then(Json::as_bool) == Some(true) {
        headers.insert("kv-replayed".to_owned(), "?1".to_owned());
    }
    let status = u16::try_from(line.get("status")?.as_u64()?).ok()?;
    let body = text("value").unwrap_or_default().into_bytes();
    let error = (outcome != Outcome::Applied).then(|| text("code").unwrap_or_default());
    let reply = Reply { node, status, headers, body, outcome, error, has_reshardings: false };
    Some((number.checked_sub(1)?, reply))
}
