//! `tetrarch cluster check-scale`: whether a StatefulSet of Kubernetes may shrink.
//!
//! Why it exists: Kubernetes stops all surplus pods at once, regardless of the disruption budget, and that can cost
//! groups their quorum. The Helm chart runs this command first; its image has no shell for a script.
//!
//! Promises: it changes nothing, and succeeds only after a node has listed the members from a state that a quorum has
//! confirmed as current.

use futures_util::future::select_ok;
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::{CommandError, print};
use tetrarch_runtime::Env;

pub(super) async fn run(
    connection: &ConnectionArgs,
    env: &Env,
    name: &str,
    pods: u32,
    json: bool,
) -> Result<(), CommandError> {
    let endpoints = connection.client(env)?.endpoints().to_vec();
    let clients = endpoints.iter().map(|endpoint| connection.client_at(env, endpoint));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    // A node that was away may not know the newer members.
    let views = select_ok(clients.iter().map(|client| Box::pin(client.cluster_linearizable())));
    let (view, _) = views.await.map_err(|error| {
        CommandError::failed(format!(
            "cannot list the members: {}. This change stops every pod from {name}-{pods} on, and resets the values \
             that it does not set, such as TLS. If that is intended and none of these pods is a member, skip this \
             check with Helm's --no-hooks",
            CommandError::read(&error).text
        ))
    })?;
    if !view.nodes.iter().any(|node| is_surplus(&node.address, name, 0)) {
        return Err(CommandError::failed(format!(
            "no node has the address of a pod of {name}: check the name of the StatefulSet with `cluster status`"
        )));
    }
    let members = view.nodes.iter().filter(|node| node.state != "removed");
    let surplus: Vec<_> = members.filter(|node| is_surplus(&node.address, name, pods)).collect();
    if json {
        print::json(
            &json!({"still_members": surplus.iter().map(|node| node.id).collect::<Vec<_>>()}),
        );
    } else if surplus.is_empty() {
        print::line(format!("no member needs more than {pods} pods of {name}"));
    }
    if surplus.is_empty() {
        return Ok(());
    }
    let nodes: Vec<_> = surplus
        .iter()
        .map(|node| format!("node {} ({}, {})", node.id, node.address, node.state))
        .collect();
    Err(CommandError::failed(format!(
        "scaling {name} to {pods} pods would stop members, and could lose the quorum: {}. Keep the present size, \
         or run `tetrarch cluster remove NODE` for each and wait until it is removed; `cluster status` shows what that waits for. \
         If Helm then reports another operation in progress, roll back to the deployed revision",
        nodes.join(", ")
    )))
}

/// Returns whether an address is that of a pod which a StatefulSet of this size lacks.
fn is_surplus(address: &str, name: &str, pods: u32) -> bool {
    let pod = address.split(['.', ':']).next().and_then(|host| host.rsplit_once('-'));
    pod.is_some_and(|(set, ordinal)| {
        set == name && ordinal.parse().is_ok_and(|number: u32| number >= pods)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_pods_of_that_statefulset_are_surplus() {
        for address in ["my-kv-3.my-kv-nodes:7101", "my-kv-10:7101"] {
            assert!(is_surplus(address, "my-kv", 3), "{address}");
        }
        for address in ["my-kv-2.my-kv-nodes:7101", "kv-3.kv-nodes:7101", "my-kv-b-3:1", "[::1]:1"]
        {
            assert!(!is_surplus(address, "my-kv", 3), "{address}");
        }
    }
}
