//! Chooses the node for a call, and reads the routing information that this needs.
//!
//! Keys hash to *slots*, and each Raft group owns a range of them. The *layout* of a namespace says how its keys map to
//! slots. A *home* is a namespace with a group of its own. A *weak read* is one that any replica may serve.
//!
//! Promises: no call fails because the routing information cannot be read, and only a call in the namespace `default`
//! waits for it.

use super::call::{Call, Target};
use super::endpoints::NamespaceSlots;
use super::{Client, namespaces};
use tetrarch_runtime::Instant;
use tetrarch_wire::CLUSTER_PATH;

impl Client {
    /// Returns the address for the next try of a call: its leader if possible, else an endpoint.
    pub(super) fn choose(&self, call: &Call<'_>, now: Instant, avoid: Option<&str>) -> String {
        let selector = &self.inner.selector;
        let is_default = matches!(call.target.key(), Some(("default", _)));
        // Programs rely on their nearby endpoints to serve weak reads in their own namespaces.
        let is_routed = !self.inner.options.pinned && (is_default || !call.is_weak_read);
        let leader = is_routed
            .then(|| selector.leader_for(call.routed_target(), !call.changes(), now))
            .flatten();
        leader
            .filter(|leader| avoid != Some(leader.as_str()) && self.may_go_to(leader, now))
            .or_else(|| selector.endpoint_for_home(call.named_target(), now, avoid))
            .unwrap_or_else(|| selector.next_endpoint(now, avoid, call.is_urgent()))
    }

    /// Reads the routes when they are missing or known to be wrong. If that fails, the call goes to
    /// any endpoint.
    pub(super) async fn refresh_routes(&self, call: &Call<'_>, deadline: Instant) {
        let inner = &self.inner;
        let now = inner.env.clock.now();
        let ns = match call.routed_target() {
            _ if inner.options.pinned => return,
            Target::Key(ns, _) | Target::OneOfKeys(ns, _) => ns,
            Target::Namespace(ns) if inner.selector.is_home(ns) => ns,
            Target::Namespace(_) | Target::HomeLease(_) | Target::AnyNode => return,
        };
        if inner.selector.needs_namespace(ns, now) {
            inner.env.tasks.spawn("routes", self.clone().read_namespace(ns.to_owned()));
        }
        if ns != "default" || inner.selector.is_home(ns) || !inner.selector.needs_refresh(now) {
            return;
        }
        let endpoint = inner.selector.next_endpoint(now, None, false);
        let ask = Call::read(CLUSTER_PATH.to_owned());
        let timeout = deadline.since(now) / 4;
        match self.attempt(&endpoint, &ask, timeout).await {
            Ok(answer) => {
                if let Ok(status) = answer.json() {
                    inner.selector.update(&status);
                }
            }
            Err(_) => inner.selector.back_off(&endpoint, inner.env.clock.now()),
        }
    }

    /// Reads the id and layout of a namespace, and unless it has a home the groups' slots, if they are outdated.
    async fn read_namespace(self, ns: String) {
        let (selector, clock) = (&self.inner.selector, &self.inner.env.clock);
        let endpoint = selector.working_endpoint(clock.now());
        let Some(answer) = self.ask(&endpoint, &namespaces::path(&ns)).await else { return };
        let Ok(namespace) = answer.json::<NamespaceSlots>() else { return };
        if namespace.group.is_none() && selector.is_outdated() {
            let answer = self.ask(&endpoint, CLUSTER_PATH).await;
            let Some(status) = answer.and_then(|answer| answer.json().ok()) else { return };
            selector.update(&status);
        }
        selector.update_namespace(&ns, &namespace, clock.now());
    }
}
