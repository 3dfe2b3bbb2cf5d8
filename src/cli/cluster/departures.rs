//! `tetrarch cluster remove` and `replace`.

use serde_json::json;

use super::accepted;
use crate::{CommandError, confirm, print};
use tetrarch_client::Client;
use tetrarch_wire::{RemoveRequest, ReplaceRequest};

pub(super) async fn remove(
    client: &Client,
    node: u64,
    drop_writes: bool,
    json: bool,
) -> Result<(), CommandError> {
    confirm_departure(node, drop_writes)?;
    let reply = client.remove_node(&RemoveRequest::new(node, drop_writes)).await;
    let text = format!("node {node} leaves: its replicas move to the other nodes");
    accepted(reply, &text, json!({"node": node}), json)?;
    note_waits(client).await;
    Ok(())
}

pub(super) async fn replace(
    client: &Client,
    old: u64,
    new: u64,
    drop_writes: bool,
    json: bool,
) -> Result<(), CommandError> {
    confirm_departure(old, drop_writes)?;
    let reply = client.replace(&ReplaceRequest::new(old, new, drop_writes)).await;
    let text = format!("node {new} replaces node {old}");
    accepted(reply, &text, json!({"old": old, "new": new}), json)?;
    note_waits(client).await;
    Ok(())
}

fn confirm_departure(node: u64, drop_writes: bool) -> Result<(), CommandError> {
    let loss = if drop_writes { ", and the writes that only it has are lost" } else { "" };
    confirm::ask(&format!("this removes node {node}: once it has left, it cannot return{loss}"))
}

/// Tells the operator what changes wait for. The order is accepted also if the status fails.
async fn note_waits(client: &Client) {
    let placement =
        client.cluster_status().await.ok().and_then(|document| document.status.placement);
    if let Some(reason) = placement.and_then(|placement| placement.waits_for) {
        print::note(format!("waiting: {reason}"));
    }
}
