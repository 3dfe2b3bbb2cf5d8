//! Asks the members that the setting `join` names to add this node, with its zone and role.
//!
//! Promises: the request may be repeated after any failure or crash. A reader does not join a cluster that
//! would give it votes.

use super::administrator::AdminToken;
use super::error::AppError;
use super::security;
use crate::app::limits::{ANNOUNCE_RETRY, JOIN_RETRIES};
use tetrarch_admin::cluster::READER_WOULD_VOTE;
use tetrarch_client::{Client, ClientError, ClientOptions, ConnectionOptions};
use tetrarch_config::Config;
use tetrarch_consensus::limits::CATALOG_PROPOSE_MAX;
use tetrarch_consensus::membership::identity::{BootstrapRecord, FoundingMember, Identity};
use tetrarch_model::{ClusterId, Incarnation, NodeId};
use tetrarch_runtime::Env;
use tetrarch_wire::{ChangeReply, KnownNode, NewNode, NodeView, Outcome};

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
pub(super) fn request(config: &Config, identity: &Identity, address: &str) -> NewNode {
    let incarnation = identity.incarnation.to_string();
    let mut request = NewNode::new(identity.node.0, address.to_owned(), incarnation);
    let security = &config.security;
    request.zone.clone_from(&config.zone);
    request.reader = config.is_reader;
    request.requires_proof = security.tls.as_ref().is_some_and(|tls| !tls.accepts_plain)
        || security.secret.as_ref().is_some_and(|secret| !secret.accepts_unproven);
    request
}

/// Sends the request until a member decides; returns the record of the cluster.
pub(super) async fn ask(
    mut client: Client,
    token: Option<&AdminToken>,
    request: &NewNode,
    env: &Env,
) -> Result<BootstrapRecord, AppError> {
    let endpoint = client.endpoints().join(", ");
    let failed = |reason: String| AppError::Join { endpoint: endpoint.clone(), reason };
    if let Some(token) = token.and_then(AdminToken::text) {
        client = client.with_token(token).map_err(|error| failed(error.to_string()))?;
    }
    let progress = env.tasks.progress();
    progress.set(format!("it asks {endpoint} to add it to the cluster"));
    let mut tries = 0;
    let joined = loop {
        tries += 1;
        let result = match would_vote_as_reader(&client, request).await {
            Ok(true) => return Err(failed(READER_WOULD_VOTE.to_owned())),
            Ok(false) => client.add_node(request).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(joined) => break joined,
            // Adding the same directory again changes nothing, so a retry also settles an unknown outcome.
            Err(error)
                if tries < JOIN_RETRIES
                    && (error.is_retryable() || error.outcome() == Outcome::Unknown) =>
            {
                tracing::info!(%error, "cannot join the cluster, retrying");
                progress.set(format!("it is trying again to join the cluster: {error}"));
                tokio::time::sleep(ANNOUNCE_RETRY).await;
            }
            Err(error) => return Err(failed(error.to_string())),
        }
    };
    record(&joined).ok_or_else(|| failed("the member's response cannot be decoded".to_owned()))
}

/// Returns whether a member of an older release, which ignores the role in the request, could give this
/// reader votes. It does so while it has fewer voting nodes than replicas.
async fn would_vote_as_reader(client: &Client, request: &NewNode) -> Result<bool, ClientError> {
    if !request.reader {
        return Ok(false);
    }
    let status = client.cluster_status().await?;
    let mut releases = status.view.nodes.iter().filter_map(|node| node.version.as_deref());
    if !releases.any(|release| release.starts_with("0.1.") || release.starts_with("0.2.")) {
        return Ok(false);
    }
    let described = || status.placement.iter().flat_map(|placement| &placement.nodes);
    let votes = |node: &&NodeView| {
        let is_reader = described().any(|known| known.id == node.id && known.reader);
        node.id != request.id && !is_reader && ["active", "joining"].contains(&&*node.state)
    };
    let voters = status.view.nodes.iter().filter(votes).count();
    match client.cluster_settings().await {
        Ok(settings) => Ok(u64::try_from(voters).is_ok_and(|voters| voters < settings.replicas)),
        Err(error) if error.is_retryable() => Err(error),
        // A node's certificate does not allow reading the settings.
        Err(_refused) => {
            let mut data = status.view.groups.iter().filter(|group| group.id != 0);
            Ok(data.any(|group| group.voters.len() >= voters))
        }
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
