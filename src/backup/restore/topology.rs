//! Gives a restored eventual namespace the topology that it had. It is restored as a mesh, since other links
//! may never bring the keys to all nodes.
//!
//! Promises: a namespace that ends with another topology than that of its backup is named in a warning.

use tetrarch_client::{Client, ClientError, lacks};
use tetrarch_wire::{ConvergenceMember, HomeSettings, NamespaceChange, Topology};

use super::targets::Target;
use crate::limits::{TOPOLOGY_PAUSE, TOPOLOGY_WAIT_MAX};

/// Sets the topology of a namespace that is open again; returns a warning if it does not.
pub(super) async fn restore(target: &Target<'_>, client: &Client) -> Option<String> {
    let topology = target.namespace.topology.as_ref().filter(|it| **it != Topology::Mesh)?;
    let reason = match set(target, topology, client).await {
        Ok(obstacle) => obstacle?.to_owned(),
        Err(error) => error.to_string(),
    };
    let (name, json) = (&target.progress.name, serde_json::json!(topology).to_string());
    Some(format!(
        "the topology of {name} is not restored, so it may replicate over other links than before: {reason}. \
         This sets it: tetrarch ns set {name} --topology '{}'",
        json.trim_matches('"')
    ))
}

/// Returns why the topology was not set.
async fn set(
    target: &Target<'_>,
    topology: &Topology,
    client: &Client,
) -> Result<Option<&'static str>, ClientError> {
    let name = &target.progress.name;
    if let Some(present) =
        client.namespace_document(name).await?.view.topology.filter(|it| *it != Topology::Mesh)
    {
        return Ok(
            (present != *topology).then_some("the namespace that it replaces had another one")
        );
    }
    let names_nodes = ![Topology::Ring, Topology::ZONES].contains(topology);
    if names_nodes && client.cluster_status().await?.status.view.cluster != target.source.cluster {
        return Ok(Some("it names nodes of another cluster"));
    }
    if !tokio::time::timeout(TOPOLOGY_WAIT_MAX, reaches_all_nodes(name, client))
        .await
        .unwrap_or(Ok(false))?
    {
        return Ok(Some("not all nodes have received the namespace yet"));
    }
    let change = NamespaceChange { topology: Some(topology.clone()), ..NamespaceChange::default() };
    client.change_namespace(name, &change, &HomeSettings::default()).await.map(|_| None)
}

/// Waits until each node has what any has now; returns false if one does not answer.
async fn reaches_all_nodes(name: &str, client: &Client) -> Result<bool, ClientError> {
    let mut members = client.convergence(name).await?.members;
    let wanted: Vec<String> = members.iter().filter_map(|member| member.vector.clone()).collect();
    let has_all = |member: &ConvergenceMember| {
        member
            .vector
            .as_ref()
            .is_some_and(|has| wanted.iter().all(|it| lacks(has, it) == Some(false)))
    };
    while members.iter().all(|member| member.reachable) && !members.iter().all(has_all) {
        tokio::time::sleep(TOPOLOGY_PAUSE).await;
        members = client.convergence(name).await?.members;
    }
    Ok(members.iter().all(has_all))
}
