//! Reads all balances of a bank as a range of keys: by a snapshot, by a default scan of several pages, or by
//! `tetrarch kv export`.
//!
//! Promises: these reads have no log position, so only their totals are checked.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::Keys;
use crate::api::{Api, Reply};
use crate::command_line::CommandLine;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::requests;

/// The accounts on a page of a default scan.
const PAGE: usize = 3;

/// Reads by a scan with `snapshot=1`.
pub(super) async fn snapshot(api: &Api, node: u32, keys: &Keys) -> Completion {
    completion(requests::snapshot(api, node, &keys.space, &keys.accounts()).await)
}

/// Reads by a scan without options, in several pages.
pub(super) async fn pages(api: &Api, node: u32, keys: &Keys) -> Completion {
    let limit = format!("limit={PAGE}");
    completion(requests::pages(api, node, &keys.space, &keys.accounts(), &limit).await)
}

/// Reads by the command line, at one node.
pub(super) async fn export(
    api: &Api,
    command_line: &CommandLine,
    node: u32,
    keys: &Keys,
) -> Completion {
    let Some(url) = api.url(node) else { return requests::refused(node, "no-such-node") };
    let (prefix, timeout) = (keys.accounts(), format!("{}ms", api.timeout().as_millis()));
    let arguments = [
        "kv",
        "export",
        "--ns",
        &keys.space,
        "--prefix",
        &prefix,
        "--endpoint",
        &url,
        "--timeout",
        &timeout,
    ];
    let Ok(output) = command_line.output(&arguments).await else {
        return requests::refused(node, "export-failed");
    };
    let rows: Result<Vec<Json>, _> =
        serde_json::Deserializer::from_slice(&output).into_iter().collect();
    let Ok(rows) = rows else { return requests::refused(node, "unreadable-export") };
    Completion {
        outcome: OperationOutcome::Ok,
        value: balances(&rows),
        node: Some(node),
        log_position: None,
        extra: BTreeMap::new(),
    }
}

fn completion(found: Result<(Vec<Json>, Reply), Box<Completion>>) -> Completion {
    match found {
        Ok((rows, reply)) => {
            Completion { value: balances(&rows), log_position: None, ..reply.completion() }
        }
        Err(completion) => *completion,
    }
}

fn balances(rows: &[Json]) -> Value {
    let balance = |row: &Json| row.get("value")?.as_str()?.parse::<i64>().ok();
    let pairs = (0..)
        .zip(rows)
        .map(|(number, row)| (Value::Int(number), balance(row).map_or(Value::Nil, Value::Int)));
    Value::Map(pairs.collect())
}
