//! Finds the intents, leases, locks and keys that should have ended.

use serde_json::Value as Json;

use super::{Check, Namespace, PAGE, Scope, Stuck, is_etcd, text};

/// Leases of up to this time to live must end. The check does not wait for longer ones.
const SHORT_TTL_MS: u64 = 10_000;
/// The gauge of the intents in a node's replicas. It also counts those of keys that do not exist.
const INTENTS: &str = "tetrarch_txn_intents ";

fn is_short(lease: &Json) -> bool {
    lease.get("ttl_ms").and_then(Json::as_u64).is_none_or(|ttl| ttl <= SHORT_TTL_MS)
}

impl Check<'_> {
    /// Adds to `stuck` what is not free now, and returns the namespaces with their keys.
    pub(super) async fn find_abandoned(
        &self,
        stuck: &mut Vec<Stuck>,
    ) -> Result<Vec<Namespace>, Stuck> {
        if self.scope == Scope::Cluster {
            self.find_intents(stuck).await?;
            for lease in self.list_under("/v1", "leases").await?.into_iter().filter(is_short) {
                stuck.push(Stuck { kind: "stuck-lease", words: format!("a lease lives: {lease}") });
            }
        }
        let path = "/v1/namespaces";
        let all = self.list(path, "namespaces").await.map_err(|it| Stuck::unreadable(path, &it))?;
        let (run, mut namespaces) = (self.api.unique_name(""), Vec::new());
        for settings in all {
            if self.scope == Scope::Cluster || is_of_run(text(&settings, "/name"), &run) {
                namespaces.push(self.read_namespace(settings, stuck).await?);
            }
        }
        Ok(namespaces)
    }

    async fn find_intents(&self, stuck: &mut Vec<Stuck>) -> Result<(), Stuck> {
        for node in self.api.nodes() {
            let reply = self.get(node, "/metrics").await;
            if reply.status != 200 {
                return Err(Stuck::unreadable("/metrics", &reply));
            }
            match reply.text().lines().find_map(|line| line.strip_prefix(INTENTS)) {
                Some("0") => {}
                Some(count) => {
                    let words = format!("node {node} has {count} intents of transactions");
                    stuck.push(Stuck { kind: "stuck-transaction", words });
                }
                None => return Err(Stuck::unreadable("/metrics", &reply)),
            }
        }
        Ok(())
    }

    async fn read_namespace(
        &self,
        settings: Json,
        stuck: &mut Vec<Stuck>,
    ) -> Result<Namespace, Stuck> {
        let name = text(&settings, "/name");
        let is_eventual = text(&settings, "/mode") == "eventual";
        if !is_eventual && !is_etcd(&settings) {
            for lock in self.list_under(&format!("/v1/ns/{name}"), "locks").await? {
                // A listed lock without a holder has waiters, of which one should hold it.
                let lease = text(&lock, "/holder/lease");
                if lease.is_empty() || self.must_end(lease).await? {
                    let words = format!("a lock of {name} is not free: {lock}");
                    stuck.push(Stuck { kind: "stuck-lock", words });
                }
            }
        }
        let fields = if is_eventual { "key" } else { "meta" };
        let path = format!("/v1/ns/{name}/keys?fields={fields}&limit={PAGE}");
        let keys = self.list(&path, "items").await.map_err(|it| Stuck::unreadable(&path, &it))?;
        for key in &keys {
            let lease = text(key, "/lease");
            if !lease.is_empty() && self.must_end(lease).await? {
                let words = format!("a key of {name} has not expired: {key}");
                stuck.push(Stuck { kind: "unexpired-key", words });
            }
        }
        Ok(Namespace { settings, keys })
    }

    /// Returns whether a lease is short or has ended, so that its locks and keys must go.
    async fn must_end(&self, lease: &str) -> Result<bool, Stuck> {
        let path = format!("/v1/leases/{lease}");
        let reply = self.get(self.next_node(), &path).await;
        match reply.error.as_deref() {
            None => Ok(is_short(&reply.json())),
            Some("lease_not_found") => Ok(true),
            Some(_) => Err(Stuck::unreadable(&path, &reply)),
        }
    }

    /// Returns the list `what` below a path.
    async fn list_under(&self, parent: &str, what: &str) -> Result<Vec<Json>, Stuck> {
        let path = format!("{parent}/{what}?limit={PAGE}");
        self.list(&path, what).await.map_err(|reply| Stuck::unreadable(&path, &reply))
    }
}

/// Returns whether a name has the run's part, and not that of a run with a longer seed.
fn is_of_run(name: &str, run: &str) -> bool {
    name.split_once(run).is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with('-'))
}
