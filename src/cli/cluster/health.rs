//! `tetrarch cluster health`: the worst problem of the cluster as an exit code.
//!
//! Promises: the code is 0 only if a node has answered, and knows of no problem but notices.

use serde_json::json;

use super::{problems, width};
use crate::{CommandError, print};
use tetrarch_client::Client;
use tetrarch_wire::ClusterOverview;

const WARNING: u8 = 10;
pub(super) const CRITICAL: u8 = 11;
pub(super) const UNKNOWN: u8 = 12;

/// The releases from which there is no rolling upgrade. Their nodes advise one, and take a new node that refuses all
/// requests for healthy.
const TOO_OLD: [&str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];

/// Returns the overview of a node, or why there is none.
async fn overview(client: &Client) -> Result<ClusterOverview, String> {
    let document = client.cluster_overview().await;
    let overview = document.map_err(|error| CommandError::read(&error).text)?.overview;
    let view = &overview.status.view;
    let answering = view.nodes.iter().find(|node| node.id == view.answered_by);
    match answering.and_then(|node| node.version.as_deref()) {
        Some(release) if TOO_OLD.contains(&release) => Err(format!(
            "node {} runs release {release}, from which there is no rolling upgrade: start all nodes with the new \
             release, or put the upgraded ones back and use the `tetrarch` of {release}",
            view.answered_by
        )),
        _ => Ok(overview),
    }
}

pub(super) async fn run(client: &Client, as_json: bool) -> Result<(), CommandError> {
    let found = overview(client).await;
    let (health, code) = match found.as_ref().map(|overview| &*overview.health) {
        Ok("ok") => ("ok", 0),
        Ok("warning") => ("warning", WARNING),
        Ok("critical") => ("critical", CRITICAL),
        Ok(_) | Err(_) => ("unknown", UNKNOWN),
    };
    match (&found, as_json) {
        (Ok(overview), true) => {
            let node = overview.status.view.answered_by;
            print::json(
                &json!({"health": health, "answered_by": node, "problems": overview.problems}),
            );
        }
        (Err(reason), true) => print::json(&json!({"health": health, "reason": reason})),
        (Ok(overview), false) => {
            let (node, problems) =
                (overview.status.view.answered_by, problems::draw_all(overview, width()));
            print::coloured(&format!("{health}, as node {node} sees it\n{problems}"));
        }
        (Err(reason), false) => print::lines(format!("{health}: {reason}")),
    }
    if code == 0 { Ok(()) } else { Err(CommandError { code, text: String::new() }) }
}
