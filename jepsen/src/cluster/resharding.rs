//! Orders splits and merges of the groups.

use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::status::{ChangeError, View};
use super::{Cluster, InjectError};

/// The time limit for the beginning of a split or merge.
const BEGUN_WITHIN: Duration = Duration::from_secs(10);
/// How often the nodes are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn newest_group(view: &View) -> Option<u64> {
    view.groups.iter().map(|group| group.id).max()
}

impl Cluster {
    /// Orders another number of groups, of up to two a node, and returns it once a split or merge has begun.
    ///
    /// # Errors
    ///
    /// When the cluster refuses, or waits, as it does for a node that does not answer.
    pub async fn reshard(&self, rng: &mut Rng) -> Result<u64, InjectError> {
        let (view, urls) = (self.newest_view().await, self.running_urls().await);
        let (Some(before), Some(url)) = (view, urls.first()) else {
            return InjectError::skipped("no node answers");
        };
        let Some(present) = before.resharding.as_ref().map(|it| it.groups) else {
            return InjectError::skipped("the cluster cannot change its groups");
        };
        let numbers = (1..=2 * before.nodes.len() as u64).filter(|groups| *groups != present);
        let groups = rng.choice(numbers.collect::<Vec<_>>()).unwrap_or(1);
        match self.status_client.set_groups(url, groups).await {
            Ok(()) => {}
            Err(ChangeError::Refused(why) | ChangeError::Unknown(why)) => {
                return InjectError::skipped(why);
            }
        }
        let mut reason = None;
        let begun = async {
            loop {
                if let Ok(view) = self.status_client.cluster(url).await {
                    let is_copying =
                        view.resharding.as_ref().is_some_and(|it| !it.children.is_empty());
                    if is_copying || newest_group(&view) > newest_group(&before) {
                        return;
                    }
                    reason = view.resharding.and_then(|it| it.waits_for);
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        match (timeout(BEGUN_WITHIN, begun).await, reason) {
            (Ok(()), _) => Ok(groups),
            (Err(_late), Some(reason)) => {
                InjectError::skipped(format!("the cluster waits: {reason}"))
            }
            (Err(_late), None) => InjectError::failed("no split or merge has begun"),
        }
    }
}
