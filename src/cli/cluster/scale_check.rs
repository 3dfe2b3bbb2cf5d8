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
use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::Env;
use tetrarch_wire::ClusterView;

/// Returns the view of the one node that this client uses. A node that was away may not know the newer members.
async fn current_view(client: &Client) -> Result<ClusterView, ClientError> {
    match client.cluster_linearizable().await {
        Err(error) if error.code() == Some("invalid") => current_view_of_older_node(client).await,
        answer => answer,
    }
}

/// Returns that view from a node of release 0.5.0 or earlier, which has no linearizable status.
async fn current_view_of_older_node(client: &Client) -> Result<ClusterView, ClientError> {
    // Such a node confirms its catalog with a quorum before it lists the namespaces.
    client.namespaces().await?;
    client.cluster().await
}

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
    let views = select_ok(clients.iter().map(|client| Box::pin(current_view(client))));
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
    use std::time::Duration;

    use serde_json::Value;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use tetrarch_client::ClientOptions;

    const OLD_EPOCH: u64 = 1;
    const NEWEST_EPOCH: u64 = 2;

    /// A node whose catalog is behind until a request makes it ask a quorum.
    struct StaleNode {
        has_linearizable_status: bool,
        epoch: u64,
    }

    impl StaleNode {
        /// Returns the status and the body of the response to a GET.
        fn respond(&mut self, target: &str) -> (u16, Value) {
            match target {
                "/v1/cluster" => (200, self.view()),
                "/v1/cluster?linearizable=1" if self.has_linearizable_status => {
                    self.epoch = NEWEST_EPOCH;
                    (200, self.view())
                }
                "/v1/namespaces" if !self.has_linearizable_status => {
                    self.epoch = NEWEST_EPOCH;
                    (200, json!({ "namespaces": [] }))
                }
                _ => {
                    let problem = json!({ "type": "x", "title": "x", "status": 400, "detail": target,
                        "code": "invalid", "outcome": "not_applied", "request_id": "x" });
                    (400, problem)
                }
            }
        }

        fn view(&self) -> Value {
            json!(ClusterView { epoch: self.epoch, ..ClusterView::default() })
        }

        async fn serve(mut self, listener: TcpListener) {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                let target = head.split(' ').nth(1).unwrap();
                let (status, body) = self.respond(target);
                let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn view_is_current_with_and_without_a_linearizable_status() {
        for has_linearizable_status in [true, false] {
            let env = Env::tokio();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoints = vec![listener.local_addr().unwrap().to_string()];
            let node = StaleNode { has_linearizable_status, epoch: OLD_EPOCH };
            env.tasks.spawn("node", node.serve(listener));
            let timeout = Duration::from_secs(60);
            let options = ClientOptions { endpoints, timeout, pinned: true };
            let client = Client::new(options, &env).unwrap();
            assert_eq!(current_view(&client).await.unwrap().epoch, NEWEST_EPOCH);
        }
    }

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
