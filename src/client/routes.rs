//! Reads what the client needs to find the leader of a key: the groups' slots, and the layouts of namespaces.
//!
//! Promises: no call fails for it, and only a call in the namespace `default` waits for it.

use super::call::Call;
use super::{Client, namespaces};
use tetrarch_runtime::Instant;
use tetrarch_wire::CLUSTER_PATH;

impl Client {
    /// Reads the routes when they are missing or known to be wrong. If that fails, the call goes to
    /// any endpoint.
    pub(super) async fn refresh_routes(&self, call: &Call<'_>, deadline: Instant) {
        let inner = &self.inner;
        let now = inner.env.clock.now();
        let Some((ns, _)) = call.target.key().filter(|_| !inner.options.pinned) else { return };
        if inner.selector.needs_namespace(ns, now) {
            inner.env.tasks.spawn("routes", self.clone().read_namespace(ns.to_owned()));
        }
        if ns != "default" || !inner.selector.needs_refresh(now) {
            return;
        }
        let endpoint = inner.selector.next_endpoint(now, None, false);
        let ask = Call::read(CLUSTER_PATH.to_owned());
        let timeout = deadline.since(now) / 4;
        match self.attempt(&endpoint, &ask, timeout).await {
            Ok(answer) => {
                if let Ok(view) = answer.json() {
                    inner.selector.update(&view);
                }
            }
            Err(_) => inner.selector.back_off(&endpoint, inner.env.clock.now()),
        }
    }

    /// Reads the id and layout of a namespace, and the groups' slots if they are outdated.
    async fn read_namespace(self, ns: String) {
        let (selector, clock) = (&self.inner.selector, &self.inner.env.clock);
        let endpoint = selector.working_endpoint(clock.now());
        if selector.is_outdated() {
            let answer = self.ask(&endpoint, CLUSTER_PATH).await;
            let Some(view) = answer.and_then(|answer| answer.json().ok()) else { return };
            selector.update(&view);
        }
        let answer = self.ask(&endpoint, &namespaces::path(&ns)).await;
        if let Some(view) = answer.and_then(|answer| answer.json().ok()) {
            selector.update_namespace(&ns, &view, clock.now());
        }
    }
}
