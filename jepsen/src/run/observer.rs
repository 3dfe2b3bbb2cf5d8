//! Observes the cluster while a test runs: counts changes of leaders, checks moves of replicas, lets
//! the clients follow the nodes that join and leave, and sends requests that a secure cluster must
//! refuse.
//!
//! Why it exists: a run that kills nodes but causes no leader change has tested nothing, and neither
//! has one that changes the nodes but moves no replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::counters::Counters;
use crate::checker::access::{AccessFindings, AccessProbes};
use crate::checker::moves::Moves;
use crate::cluster::Cluster;
use crate::options::RunError;

/// The pause between two looks.
const EVERY: Duration = Duration::from_millis(500);

/// A task that observes the cluster.
pub(super) struct Observer {
    stop: oneshot::Sender<()>,
    observing: JoinHandle<()>,
    moves: Arc<Mutex<Moves>>,
    counters: Arc<Mutex<Counters>>,
    /// `None` if the cluster is not secure.
    access: Option<AccessProbes>,
}

/// Starts to observe.
pub(super) fn observe(cluster: Arc<Cluster>, counters: Counters) -> Result<Observer, RunError> {
    let access = cluster.credentials().map(|own| AccessProbes::start(cluster.urls(), own));
    let failed = |error| RunError::Cluster(format!("the HTTP client cannot be created: {error}"));
    let access = access.transpose().map_err(failed)?;
    let (stop, mut stopped) = oneshot::channel();
    let moves = Arc::new(Mutex::new(Moves::default()));
    let counters = Arc::new(Mutex::new(counters));
    let (shared, counted) = (Arc::clone(&moves), Arc::clone(&counters));
    let observing = tokio::spawn(async move {
        loop {
            cluster.follow_changes().await;
            let (groups, metrics) = tokio::join!(cluster.groups(), cluster.metrics());
            metrics.iter().for_each(|(node, text)| counted.lock().observe(*node, text));
            shared.lock().observe(groups);
            if shared.lock().needs_confirmation() {
                let groups = cluster.groups().await;
                shared.lock().confirm(&groups);
            }
            let ended = tokio::time::timeout(EVERY, &mut stopped).await;
            if ended.is_ok() {
                return;
            }
        }
    });
    Ok(Observer { stop, observing, moves, counters, access })
}

impl Observer {
    /// Returns what was seen so far.
    pub(super) fn moves(&self) -> parking_lot::MutexGuard<'_, Moves> {
        self.moves.lock()
    }

    /// Returns how much the counters have increased so far.
    pub(super) fn cases(&self) -> BTreeMap<String, u64> {
        self.counters.lock().cases()
    }

    /// Stops, and returns what was seen, also of the access to a secure cluster. It is empty when
    /// observing failed, which makes a run that needs it `unknown`.
    pub(super) async fn stop(self) -> (Moves, Option<AccessFindings>) {
        drop(self.stop);
        let moves = self.observing.await.map(|()| std::mem::take(&mut *self.moves.lock()));
        let moves = moves.unwrap_or_default();
        let access = match self.access {
            Some(probes) => Some(probes.stop().await),
            None => None,
        };
        (moves, access)
    }
}
