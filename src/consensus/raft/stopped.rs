//! Logs the calls to a group whose task has ended.
//!
//! Promises: a group that this node has stopped is not logged as an error here; openraft still logs one
//! for each call that reaches such a group. Relies on: `raft::group`, which stops the node if a group
//! ends by itself.

use super::types::Fatal;
use tetrarch_model::GroupId;

/// Logs that a call has found a group stopped: as an error only if the group has failed.
pub(crate) fn log_stopped(group: GroupId, fatal: &Fatal) {
    match fatal {
        Fatal::Stopped => tracing::debug!(%group, "the group has stopped"),
        _ => tracing::error!(%group, error = %fatal, "the group has stopped"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing::{Event, Level, Subscriber};
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

    use super::*;
    use crate::Groups;
    use crate::raft::types::{Vote, VoteRequest};
    use crate::rpc_channels::RAFT_VOTE;
    use crate::testing::{WAIT_MAX, test_env, test_node};
    use tetrarch_model::NodeId;
    use tetrarch_peer::{MemoryNetwork, PeerRequestHandler};

    /// The targets of the errors in the log.
    #[derive(Clone, Default)]
    struct Errors(Arc<Mutex<Vec<&'static str>>>);

    impl<S: Subscriber> Layer<S> for Errors {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            if *event.metadata().level() == Level::ERROR {
                self.0.lock().push(event.metadata().target());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_of_peers_after_a_planned_stop_log_no_error() {
        let errors = Errors::default();
        let _log =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(errors.clone()));
        let (id, network) = (GroupId(1), MemoryNetwork::new(1));
        let (config, rpc_server) = test_node(&network, NodeId(1), test_env());
        let groups = Arc::new(Groups::new(config).unwrap());
        rpc_server.open(Arc::clone(&groups));
        groups.open(id).await.unwrap();
        let group = groups.group(id).unwrap();
        group.raft().initialize(BTreeSet::from([1])).await.unwrap();
        group.raft().wait(Some(WAIT_MAX)).current_leader(1, "it leads").await.unwrap();
        let request = (id, VoteRequest::new(Vote::new(0, 2), None).into());
        let request = RAFT_VOTE.encode_request(&request).into_bytes();
        let call = || rpc_server.call(NodeId(2), RAFT_VOTE.number(), request.clone());
        call().await.unwrap();

        groups.stop().await;
        call().await.unwrap_err();
        assert_eq!(*errors.0.lock(), [""; 0]);

        let fatal = group.raft().trigger().snapshot().await.unwrap_err();
        errors.0.lock().clear();
        log_stopped(id, &fatal);
        assert_eq!(*errors.0.lock(), [""; 0]);
        log_stopped(id, &Fatal::Panicked);
        assert_eq!(errors.0.lock().len(), 1);
    }
}
