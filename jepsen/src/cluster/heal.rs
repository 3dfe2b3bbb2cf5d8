//! Ends all faults and waits until all nodes are ready.
//!
//! Why it exists: final reads prove nothing while a fault is in force, and a cluster that does not
//! recover from a healed fault has a bug. Promises: on success, all links are open, no process is
//! paused, and all nodes are ready. A node whose directory is damaged for good is replaced, as
//! the manual tells an operator to do; no other repair is done.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use tetrarch_testkit::disk::Disk;
use tokio::time::{sleep, timeout};

use super::node::{ClusterEntry, TestNode};
use super::status::ChangeError;
use super::{ClockFault, Cluster, ClusterError, DiskFault, StallFault};

/// The time limit from the end of all faults to a ready cluster.
const HEALED_WITHIN: Duration = Duration::from_secs(180);
/// How often the nodes are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node that ends by itself is started again before the run fails.
const STARTS_MAX: u32 = 6;
/// The messages of a node that, according to `docs/guides/troubleshooting.md`, must be replaced.
const REFUSAL_TEXTS: &[&str] = &[
    "corrupt at offset",
    "data directory is not the one",
    "data directory is an old copy",
    "refused before and stays refused",
    "is damaged",
    "format version",
    "removed from the cluster",
];

impl Cluster {
    /// Ends all faults and waits until all nodes run and are ready.
    ///
    /// # Errors
    ///
    /// When the nodes do not become ready, or a task of the harness has failed.
    pub async fn heal(&self) -> Result<(), ClusterError> {
        self.harness_failure()?;
        self.links.clear();
        for (_, test_node) in self.test_nodes() {
            test_node.lock().await.undo()?;
        }
        let healed = timeout(HEALED_WITHIN, self.all_ready()).await;
        match healed {
            Ok(result) => result?,
            Err(_late) => return Err(ClusterError::Broken(self.unready_nodes().await)),
        }
        self.harness_failure()
    }

    /// Fails if a task of the harness panicked, which makes the run worthless.
    fn harness_failure(&self) -> Result<(), ClusterError> {
        self.tasks.failure().map_or(Ok(()), |why| Err(ClusterError::Broken(why)))
    }

    async fn all_ready(&self) -> Result<(), ClusterError> {
        let mut starts: BTreeMap<u32, u32> = BTreeMap::new();
        loop {
            let (mut waiting, mut unfit) = (0, Vec::new());
            let (mut new, mut leaving) = (Vec::new(), Vec::new());
            self.follow_changes().await;
            for (number, test_node) in self.test_nodes() {
                let mut test_node = test_node.lock().await;
                if !test_node.runs() && test_node.refuses_to_start().is_some() {
                    // A node that leaves has just ended, and is forgotten in the next round.
                    (if test_node.leaves { &mut leaving } else { &mut unfit }).push(number);
                    continue;
                }
                if !test_node.runs() {
                    let tries = starts.entry(number).or_insert(0);
                    *tries += 1;
                    if *tries > STARTS_MAX {
                        let words = format!("node {number} ends repeatedly:\n{}", test_node.tail());
                        return Err(ClusterError::Broken(words));
                    }
                    let what = format!("node {number} cannot be started");
                    test_node.start().await.map_err(ClusterError::io(what))?;
                }
                if test_node.replaces.is_some() {
                    new.push(number);
                    continue;
                }
                if test_node.leaves {
                    leaving.push(number);
                    continue;
                }
                let url = test_node.url();
                drop(test_node);
                waiting += usize::from(self.status_client.ready(&url).await.is_err());
            }
            // The other nodes first: they must agree to a replacement.
            if waiting == 0 {
                self.copy_normally().await?;
                match (unfit.first(), new.first(), leaving.first()) {
                    (None, None, None) => break,
                    (Some(node), ..) => self.remove_replaced_node(*node).await?,
                    (None, Some(node), _) => self.settle(*node).await?,
                    (None, None, Some(node)) => self.finish_leaving(*node).await?,
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        for (_, test_node) in self.test_nodes() {
            test_node.lock().await.damage = None;
        }
        Ok(())
    }

    async fn unready_nodes(&self) -> String {
        let mut words =
            vec![format!("not all nodes were ready {HEALED_WITHIN:?} after the faults:")];
        for (number, test_node) in self.test_nodes() {
            let mut test_node = test_node.lock().await;
            let problem = match test_node.runs() {
                true if test_node.leaves => Some("it has not left the cluster yet".to_owned()),
                true => self.status_client.ready(&test_node.url()).await.err(),
                false => Some(format!("it does not run:\n{}", test_node.tail())),
            };
            words.extend(problem.map(|problem| format!("node {number}: {problem}")));
        }
        words.join("\n")
    }

    /// Removes the data of a node and starts one with a new id in its place, which joins the
    /// cluster.
    pub(super) async fn remove_replaced_node(&self, node: u32) -> Result<(), ClusterError> {
        let mut members = Vec::new();
        for (number, test_node) in self.test_nodes() {
            let mut test_node = test_node.lock().await;
            if number != node && test_node.runs() && test_node.replaces.is_none() {
                members.push(test_node.url());
            }
        }
        if members.is_empty() {
            let words = format!("no other node runs through which node {node} could be replaced");
            return Err(ClusterError::Broken(words));
        }
        let (Some(test_node), Some(growth)) = (self.known_node(node), &self.growth) else {
            return Ok(());
        };
        let mut test_node = test_node.lock().await;
        test_node.kill().await;
        test_node.wipe().map_err(ClusterError::io(format!("cannot empty node {node}")))?;
        // If the node had not finished replacing another one, that one is still the node to
        // replace.
        test_node.replaces = Some(test_node.replaces.unwrap_or(test_node.server));
        let id = growth.next.fetch_add(1, Ordering::Relaxed);
        self.links.reassign(node, id);
        test_node.server = u64::from(id);
        test_node.leaves = false;
        test_node.damage = None;
        test_node.entry = ClusterEntry::Join(members.join(","));
        test_node.start().await.map_err(ClusterError::io(format!("cannot start node {node}")))
    }

    /// Replaces the previous node by the new one in the cluster, and waits until it has the
    /// replicas. It may be cancelled and repeated at any time.
    pub(super) async fn settle(&self, node: u32) -> Result<(), ClusterError> {
        let Some(test_node) = self.known_node(node) else { return Ok(()) };
        let (old, new, url) = {
            let test_node = test_node.lock().await;
            let Some(old) = test_node.replaces else { return Ok(()) };
            (old, test_node.server, test_node.url())
        };
        // The new node forwards the request, and knows no other node before it has joined.
        self.until(&url, |view| view.nodes.iter().any(|known| known.id == new)).await;
        let is_now = |view: &super::View, states: &[&str]| {
            view.nodes.iter().any(|known| known.id == old && states.contains(&&*known.state))
        };
        // Only a node whose disk is gone cannot hand over its writes of eventual namespaces.
        let mut is_lost = true;
        for (_, other) in self.test_nodes() {
            is_lost &= other.lock().await.server != old;
        }
        let body = json!({ "old": old, "new": new, "drop_writes": is_lost });
        loop {
            match self.status_client.change(&url, "replace", &body).await {
                Ok(()) => break,
                // A node that the replacement needs is still starting.
                Err(ChangeError::Refused(why)) if why.contains("not answer") => {
                    sleep(POLL_INTERVAL).await;
                }
                Err(ChangeError::Refused(why)) => {
                    // An earlier request, whose response was lost or not awaited, has done it.
                    if self
                        .status_client
                        .cluster(&url)
                        .await
                        .is_ok_and(|view| is_now(&view, &["removed"]))
                    {
                        break;
                    }
                    return Err(ClusterError::Broken(format!(
                        "node {node} is not replaced: {why}"
                    )));
                }
                Err(ChangeError::Unknown(_)) => sleep(POLL_INTERVAL).await,
            }
        }
        // The cluster waits for a lost node half a minute longer, in case that it still has writes of
        // eventual namespaces.
        self.until(&url, |view| view.moves_left == 0 && is_now(view, &["replaced", "removed"]))
            .await;
        while self.status_client.ready(&url).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        test_node.lock().await.replaces = None;
        Ok(())
    }

    /// Waits until the cluster, as the node at `url` sees it, fulfils the condition. The caller
    /// limits the time.
    async fn until(&self, url: &str, is_so: impl Fn(&super::View) -> bool) {
        loop {
            if let Ok(view) = self.status_client.cluster(url).await
                && is_so(&view)
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl TestNode {
    /// Ends the faults of this node alone.
    fn undo(&mut self) -> Result<(), ClusterError> {
        if let Some(process) = &mut self.process {
            process.resume();
        }
        if let Some(shim) = &self.shim {
            let undone = shim.set_disk(DiskFault::default());
            let undone = undone.and_then(|()| shim.set_clock(ClockFault::default()));
            let undone = undone.and_then(|()| shim.set_stalls(StallFault::default()));
            undone.map_err(ClusterError::io("the faults of a shim cannot be ended"))?;
        }
        let freed = self.disk.as_ref().map_or(Ok(()), Disk::free);
        freed.map_err(|why| ClusterError::Broken(format!("a full disk stays full: {why}")))
    }

    /// Returns why the node can never start again in its directory, if its last message says so.
    pub(super) fn refuses_to_start(&self) -> Option<String> {
        let words = self.log_text();
        // Only the reason of its own end counts, not what it logs about other nodes.
        let last = words.lines().rev().find(|line| line.starts_with("error:"))?;
        REFUSAL_TEXTS.iter().any(|text| last.contains(text)).then(|| last.to_owned())
    }
}
