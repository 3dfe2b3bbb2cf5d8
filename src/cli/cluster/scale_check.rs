//! `tetrarch cluster check-scale`: whether a StatefulSet of Kubernetes may shrink.
//!
//! Why it exists: Kubernetes stops all surplus pods at once, regardless of the disruption budget, and that can cost
//! groups their quorum. The Helm chart runs this command first; its image has no shell for a script.
//!
//! Promises: it changes nothing, and succeeds only after a node has listed the members.

use serde_json::json;

use crate::{CommandError, print};
use tetrarch_client::Client;

pub(super) async fn run(
    client: &Client,
    name: &str,
    pods: u32,
    json: bool,
) -> Result<(), CommandError> {
    let view = client.cluster().await.map_err(|error| {
        let error = CommandError::read(&error);
        let advice = "if no running pod would be stopped, skip this check with Helm's --no-hooks";
        CommandError { text: format!("cannot list the members: {}; {advice}", error.text), ..error }
    })?;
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
    let nodes: Vec<_> =
        surplus.iter().map(|it| format!("node {} ({})", it.id, it.address)).collect();
    Err(CommandError::failed(format!(
        "scaling {name} to {pods} pods would stop members, and could lose the quorum: {}. Keep the present size, \
         or run `tetrarch cluster remove NODE` for each and wait until `cluster status` shows it as removed. \
         If Helm then reports another operation in progress, roll back to the deployed revision",
        nodes.join(", ")
    )))
}

/// Returns whether an address is that of a pod which a StatefulSet of this size lacks.
fn is_surplus(address: &str, name: &str, pods: u32) -> bool {
    let pod = address.split(['.', ':']).next().and_then(|host| host.rsplit_once('-'));
    pod.is_some_and(|(set, ordinal)| set == name && ordinal.parse().is_ok_and(|it: u32| it >= pods))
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
