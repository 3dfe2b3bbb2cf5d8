//! The home with which the harness itself checks that a region serves, and the changes of the catalog that concern it.
//!
//! Why it exists: the clients of a workload may pause, use other nodes, or find their home moved to another region.
//! Promises: its requests are outside the history, and no fault moves it.

use std::time::Duration;

use fastrand::Rng;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::time::{sleep, timeout};

use super::Cluster;
use super::regions::HOME_REGION;
use super::status::ChangeError;

/// The name of its namespace.
pub(super) const PROBE_HOME: &str = "probe-home";
/// A user without tokens, whose deletion fences all groups of a secure cluster.
const PROBE_USER: &str = "probe-user";
/// The time limit for one request.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The pause before a request is repeated.
const RETRY: Duration = Duration::from_millis(200);
/// Quotas that the home never reaches.
const QUOTAS: std::ops::Range<u64> = (1 << 30)..(1 << 31);

impl Cluster {
    /// Asks a node to create the home. That fails if it exists.
    ///
    /// # Errors
    ///
    /// The request, and what has become of it.
    pub async fn create_probe_home(&self, node: u32) -> Result<(), String> {
        let settings = json!({ "name": PROBE_HOME, "home": HOME_REGION });
        self.ask_node(node, Method::POST, "/v1/namespaces", Some(&settings)).await
    }

    /// Waits until each of these nodes has taken a write and a linearizable read of the home, and is ready for it.
    ///
    /// # Errors
    ///
    /// The last failure, when the time is over.
    pub async fn wait_for_probe_home(&self, nodes: &[u32], within: Duration) -> Result<(), String> {
        let mut last = "no node has answered".to_owned();
        let served = async {
            for node in nodes {
                while let Err(why) = self.use_probe_home(*node).await {
                    last = why;
                    sleep(RETRY).await;
                }
            }
        };
        let waited = timeout(within, served).await;
        waited.map_err(|_late| format!("after {within:?}, {last}"))
    }

    async fn use_probe_home(&self, node: u32) -> Result<(), String> {
        let key = format!("/v1/ns/{PROBE_HOME}/keys/at-{node}");
        self.ask_node(node, Method::PUT, &key, Some(&json!(node))).await?;
        self.ask_node(node, Method::GET, &key, None).await?;
        self.ask_node(node, Method::GET, &format!("/readyz?ns={PROBE_HOME}"), None).await
    }

    /// Makes a random change of the catalog that fences the home: a new quota, or in a secure cluster the deletion of a user.
    ///
    /// # Errors
    ///
    /// The request, and what has become of it. The change may still be made.
    pub async fn fence_probe_home(&self, node: u32, rng: &mut Rng) -> Result<(), String> {
        if self.credentials().is_some() && rng.bool() {
            let user = format!("/v1/auth/users/{PROBE_USER}");
            self.ask_node(node, Method::PUT, &user, Some(&json!({ "roles": ["monitor"] }))).await?;
            return self.ask_node(node, Method::DELETE, &user, None).await;
        }
        let setting = json!({ "quota": rng.u64(QUOTAS) });
        self.ask_node(node, Method::PATCH, &format!("/v1/namespaces/{PROBE_HOME}"), Some(&setting))
            .await
    }

    async fn ask_node(
        &self,
        node: u32,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<(), String> {
        let what = format!("{method} {path} at node {node}");
        let url = self.urls.url(node).ok_or_else(|| format!("{what}: the node has left"))?;
        let answer =
            self.status_client.request(method, format!("{url}{path}"), body, ANSWER_WITHIN);
        answer.await.map_err(|(ChangeError::Refused(why) | ChangeError::Unknown(why))| {
            format!("{what}: {why}")
        })
    }
}
