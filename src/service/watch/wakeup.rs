//! Wakes a reader that has a history of its own when keys with a prefix change in one group.
//!
//! Promises: from [`Wakeup::follow`] on, every change is followed by a wake-up with an index that covers it.

use std::sync::Arc;

use bytes::Bytes;

use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_runtime::Instant;

use super::change_notifier::ChangeNotifier;
use super::hub::{WatchHub, WatchRegistration};

/// A registration at the hub. Only the watches that it serves count toward their limit.
#[derive(Debug)]
pub struct Wakeup {
    registration: WatchRegistration,
    namespace: NamespaceId,
    prefix: Bytes,
    notifier: Arc<ChangeNotifier>,
}

impl Wakeup {
    /// Registers at the hub.
    pub fn new(hub: &Arc<WatchHub>, namespace: NamespaceId, prefix: Bytes) -> Self {
        let (registration, notifier) = (hub.register_at(None), Arc::new(ChangeNotifier::default()));
        hub.index.write().add(namespace, &prefix, registration.id, Arc::clone(&notifier));
        Self { registration, namespace, prefix, notifier }
    }

    /// Follows this group and no other. Returns whether its leader has confirmed in time that this node has its
    /// changes.
    pub async fn follow(&mut self, group: GroupId, deadline: Instant) -> bool {
        self.registration.follow(&[group], deadline).await.is_ok()
    }

    /// Returns whether that was confirmed recently.
    pub fn is_confirmed(&self) -> bool {
        self.registration.is_confirmed()
    }

    /// Waits for changes in a group, and returns an index that covers them. Cancel-safe.
    pub async fn changed(&self, group: GroupId) -> u64 {
        loop {
            match self.notifier.take(GroupId::SYSTEM) {
                Some((changed, entries)) if changed == group => return entries.last,
                Some(_) => {}
                None => self.notifier.notified().await,
            }
        }
    }

    /// Waits until the node ends its watches.
    pub async fn closed(&self) {
        self.registration.hub.closing.cancelled().await;
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        let mut index = self.registration.hub.index.write();
        index.remove(self.namespace, &self.prefix, self.registration.id);
    }
}
