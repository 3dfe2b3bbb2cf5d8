//! Asks the members that the setting `join` names to add this node, with its zone and role.
//!
//! Promises: the request may be repeated after any failure or crash.

use futures_util::future::join_all;

use super::administrator::AdminToken;
use super::cluster_probe::cluster_at;
use super::error::AppError;
use super::security;
use crate::app::limits::{ANNOUNCE_RETRY, JOIN_PROBE_MAX, JOIN_RETRIES};
use tetrarch_client::{Client, ClientOptions, ConnectionOptions};
use tetrarch_config::Config;
use tetrarch_consensus::limits::CATALOG_PROPOSE_MAX;
use tetrarch_consensus::membership::identity::{BootstrapRecord, FoundingMember, Identity};
use tetrarch_model::{ClusterId, Incarnation, NodeId};
use tetrarch_runtime::Env;
use tetrarch_wire::{ChangeReply, JoinRequest, KnownNode, Outcome};

/// The start of the progress text that a node shows after its request has failed.
const RETRYING: &str = "it is trying again to join the cluster";

/// Returns a client of these members, which connects as this node does.
pub(super) fn client(config: &Config, endpoints: &[String], env: &Env) -> Result<Client, AppError> {
    let (endpoints, timeout) = (endpoints.to_vec(), CATALOG_PROPOSE_MAX);
    let endpoint = endpoints.join(", ");
    let mut connections = ConnectionOptions::default();
    connections.source = config.peer_source;
    connections.tls = security::client(config)?;
    Client::with_connections(connections, ClientOptions { endpoints, timeout, pinned: false }, env)
        .map_err(|error| AppError::Join { endpoint, reason: error.to_string() })
}

/// Returns the request for this node.
pub(super) fn request(config: &Config, identity: &Identity, address: &str) -> JoinRequest {
    let incarnation = identity.incarnation.to_string();
    let mut request = JoinRequest::new(identity.node.0, address.to_owned(), incarnation);
    let security = &config.security;
    request.zone.clone_from(&config.zone);
    request.reader = config.is_reader;
    request.requires_proof = security.tls.as_ref().is_some_and(|tls| !tls.accepts_plain)
        || security.secret.as_ref().is_some_and(|secret| !secret.accepts_unproven);
    request
}

/// Sends the request until a member decides; returns the record of the cluster. The node waits without a limit while
/// the nodes that it asks have not created their cluster yet.
pub(super) async fn ask(
    mut client: Client,
    token: Option<&AdminToken>,
    request: &JoinRequest,
    node_offset: u64,
    env: &Env,
) -> Result<BootstrapRecord, AppError> {
    let endpoint = client.endpoints().join(", ");
    let failed = |reason: String| AppError::Join { endpoint: endpoint.clone(), reason };
    if let Some(token) = token.and_then(AdminToken::text) {
        client = client.with_token(token).map_err(|error| failed(error.to_string()))?;
    }
    let progress = env.tasks.progress();
    progress.set(format!("it asks {endpoint} to add it to the cluster"));
    let mut failures = 0;
    let joined = loop {
        let error = match client.add_node(request).await {
            Ok(joined) => break joined,
            // Adding the same directory again changes nothing, so a retry also settles an unknown outcome.
            Err(error) if error.is_retryable() || error.outcome() == Outcome::Unknown => error,
            Err(error) => return Err(failed(error.to_string())),
        };
        if has_no_cluster(&client).await {
            let reason = no_cluster_reason(&endpoint, request.id, node_offset);
            if progress.set(format!("{RETRYING}: {reason}")) {
                tracing::warn!(reason, "cannot join the cluster, retrying");
            }
        } else {
            let reason = without_nested_retry(&error.to_string());
            failures += 1;
            if failures == JOIN_RETRIES {
                return Err(failed(reason));
            }
            tracing::info!(error = reason, "cannot join the cluster, retrying");
            progress.set(format!("{RETRYING}: {reason}"));
        }
        tokio::time::sleep(ANNOUNCE_RETRY).await;
    };
    record(&joined).ok_or_else(|| failed("the member's response cannot be decoded".to_owned()))
}

/// Returns whether some endpoints of the client answer, and none of these belongs to a cluster.
async fn has_no_cluster(client: &Client) -> bool {
    let probes = client.endpoints().iter().map(|url| cluster_at(client, url, JOIN_PROBE_MAX));
    let answers: Vec<Option<String>> = join_all(probes).await.into_iter().flatten().collect();
    !answers.is_empty() && answers.iter().all(Option::is_none)
}

/// Returns why a node cannot join nodes that have no cluster, and what to do.
fn no_cluster_reason(endpoint: &str, node: u64, node_offset: u64) -> String {
    let advice = if node_offset == 0 {
        "For a new cluster, start all nodes that `founders` lists, under those ids".to_owned()
    } else {
        format!(
            "Its id has the offset {node_offset}, so it is no founder. For a new cluster, set the \
             offset to 0 (`node = \"from-hostname+N\"`; on Kubernetes nodeIdOffset or NODE_ID_OFFSET), \
             and restart all nodes"
        )
    };
    format!(
        "none of the nodes that answer at {endpoint} belongs to a cluster, and node {node} only \
         joins one. {advice}. For an existing cluster, start its members. If these have lost their disks \
         and any other node still has its own, create no new cluster: use `tetrarch recover`"
    )
}

/// Removes from an error why the node that has answered cannot join. Nodes that ask each other would otherwise quote
/// each other without end.
fn without_nested_retry(error: &str) -> String {
    match error.split_once(RETRYING) {
        Some((before, _nested)) => format!("{before}the node that answered has not joined either"),
        None => error.to_owned(),
    }
}

fn record(joined: &ChangeReply) -> Option<BootstrapRecord> {
    let hex = |text: &str| u64::from_str_radix(text, 16).ok();
    let member = |node: &KnownNode| {
        let incarnation = Incarnation(hex(&node.incarnation)?);
        Some(FoundingMember { node: NodeId(node.id), address: node.address.clone(), incarnation })
    };
    Some(BootstrapRecord {
        cluster: ClusterId(hex(joined.cluster.as_deref()?)?),
        members: joined.nodes.iter().map(member).collect::<Option<_>>()?,
        groups: joined.groups,
        replicas: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_is_named_only_if_there_is_one() {
        let reason = no_cluster_reason("http://a:1", 101, 100);
        assert!(reason.contains("offset 100") && reason.contains("nodeIdOffset"), "{reason}");
        assert!(!no_cluster_reason("http://a:1", 4, 0).contains("offset"));
    }

    #[test]
    fn nodes_that_ask_each_other_repeat_one_text() {
        let progress_after_asking = |other: &str| {
            let error = format!("this node knows no catalog yet: {other} (unavailable, HTTP 503)");
            format!("{RETRYING}: {}", without_nested_retry(&error))
        };
        let first = progress_after_asking("it waits until all founding members are up");
        assert!(first.contains("it waits until all founding members are up"), "{first}");
        let second = progress_after_asking(&first);
        assert_eq!(second.matches(RETRYING).count(), 1, "{second}");
        assert_eq!(progress_after_asking(&second), second);
    }
}
