//! `tetrarch cluster drain` and `undrain`.
//!
//! Promises: `drain` exits with 0 only after it has seen that the node leads no group. The node stays drained
//! however the wait ends.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::accepted;
use crate::cluster_grid::count_of_groups;
use crate::{CommandError, print};
use tetrarch_client::Client;
use tetrarch_wire::GroupLeft;

/// The polling interval while leadership leaves the node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn drain(
    client: &Client,
    node: u64,
    wait_max: Duration,
    json: bool,
) -> Result<(), CommandError> {
    let epoch = client.drain_node(node).await.map_err(|error| CommandError::write(&error))?.epoch;
    let incomplete = |why: String| CommandError {
        code: CommandError::APPLIED,
        text: format!("node {node} was drained, but {why}"),
    };
    let left = wait(client, node, epoch, wait_max).await.map_err(incomplete)?;
    if json {
        print::json(&json!({"node": node, "epoch": epoch, "groups_left": left}));
    } else if left.is_empty() {
        print::line(format!(
            "node {node} is drained and leads no group; `tetrarch cluster undrain {node}` undoes that"
        ));
    }
    if left.is_empty() { Ok(()) } else { Err(incomplete(describe(&left))) }
}

pub(super) async fn undrain(client: &Client, node: u64, json: bool) -> Result<(), CommandError> {
    let reply = client.undrain_node(node).await.map_err(|error| CommandError::write(&error))?;
    accepted(Ok(reply), &format!("node {node} may lead again"), json!({"node": node}), json)
}

/// Returns the groups that are left once none can move any more, or after `wait_max`.
async fn wait(
    client: &Client,
    node: u64,
    epoch: u64,
    wait_max: Duration,
) -> Result<Vec<GroupLeft>, String> {
    let (began, mut shown) = (Instant::now(), 0);
    loop {
        let document = client.cluster_overview().await;
        let document = document.map_err(|error| format!("its groups are not known: {error}"))?;
        let is_late = began.elapsed() >= wait_max;
        // The node that responds may not have learned of the drain yet.
        if document.overview.status.view.epoch >= epoch {
            let drain = document.drained.into_iter().find(|drain| drain.node == node);
            let left = drain.ok_or("it was undrained or removed meanwhile")?.groups_left;
            if is_late || left.iter().all(|group| group.blocked_by.is_some()) {
                return Ok(left);
            }
            if std::mem::replace(&mut shown, left.len()) != left.len() {
                let groups = count_of_groups(left.len() as u64);
                print::note(format!("waiting for the leadership of {groups} to leave node {node}"));
            }
        } else if is_late {
            return Err("the node that responds does not know that yet: ask another one".to_owned());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Lists the groups by their reasons, one line for each reason.
fn describe(left: &[GroupLeft]) -> String {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for group in left {
        let late = "not moved in time; `tetrarch cluster explain GROUP` says why";
        let reason = group.blocked_by.as_deref().unwrap_or(late);
        by_reason.entry(reason).or_default().push(group.group.to_string());
    }
    let lines = by_reason.iter().map(|(reason, groups)| {
        format!(
            "  group{} {}: {reason}",
            if groups.len() == 1 { "" } else { "s" },
            groups.join(", ")
        )
    });
    let lines = lines.collect::<Vec<_>>().join("\n");
    format!("it can still lead these groups, until another node takes them over:\n{lines}")
}
