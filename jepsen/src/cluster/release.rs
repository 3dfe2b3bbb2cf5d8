//! Changes the release that a node runs, as an operator upgrades a cluster or goes back.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Cluster, InjectError};

/// How long an operator waits for a node before the next one. Another fault may keep it from being
/// ready.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Returns whether nodes may run an older release.
    async fn has_older_release(&self) -> bool {
        let Some((_, node)) = self.test_nodes().into_iter().next() else { return false };
        node.lock().await.node_command.older_binary.is_some()
    }

    /// Stops a node, starts it again with the other release, and waits until it is ready.
    ///
    /// # Errors
    ///
    /// When there is no other release, or the node cannot be stopped or started now.
    pub async fn change_release(&self, node: u32) -> Result<(), InjectError> {
        if !self.has_older_release().await {
            return InjectError::skipped("there is no older release: give --older-binary");
        }
        self.terminate(node).await?;
        let url = {
            let mut test_node = self.test_node(node).await?;
            test_node.is_older = !test_node.is_older;
            test_node.url()
        };
        self.start_node(node).await?;
        let ready = async {
            while self.status_client.ready(&url).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        drop(timeout(READY_WITHIN, ready).await);
        Ok(())
    }
}
