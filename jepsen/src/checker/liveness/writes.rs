//! Writes every key once.
//!
//! Promises: the values of linearizable keys stay as they are, so that no quota refuses the write.

use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::{Check, Namespace, PAUSE, Stuck, is_etcd, text};
use crate::api::{Outcome, Reply, Request};

/// The maximum number of concurrent writes.
const AT_A_TIME: usize = 32;

impl Check<'_> {
    /// Returns the number of keys, or the first one that takes no write for the time `within`.
    pub(super) async fn write_all(
        &self,
        namespaces: &[Namespace],
        within: Duration,
    ) -> Result<u64, Stuck> {
        let mut writes = Vec::new();
        for Namespace { settings, keys } in namespaces {
            writes.extend(keys.iter().map(|key| self.write_until_applied(settings, key, within)));
        }
        let (mut results, mut written) = (stream::iter(writes).buffer_unordered(AT_A_TIME), 0);
        while let Some(result) = results.next().await {
            result?;
            written += 1;
        }
        Ok(written)
    }

    async fn write_until_applied(
        &self,
        settings: &Json,
        item: &Json,
        within: Duration,
    ) -> Result<(), Stuck> {
        let key = match text(item, "/key64") {
            "" => text(item, "/key").into(),
            encoded => BASE64_URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default(),
        };
        // All tries use one node: another one would hide that this node is stuck.
        let (node, began) = (self.next_node(), Instant::now());
        loop {
            let reply = Box::pin(self.write(node, settings, &key)).await;
            if reply.outcome == Outcome::Applied {
                return Ok(());
            } else if began.elapsed() >= within {
                let what = format!("a write of {}/{}", text(settings, "/name"), key.escape_ascii());
                return Err(Stuck::failed("unwritable-key", &what, &reply));
            }
            sleep(PAUSE).await;
        }
    }

    async fn write(&self, node: u32, settings: &Json, key: &[u8]) -> Reply {
        if is_etcd(settings) {
            let put = json!({ "key": BASE64_STANDARD.encode(key), "ignore_value": true });
            return self.api.send_etcd(node, "kv/put", &put).await;
        }
        let (name, key) = (text(settings, "/name"), BASE64_URL_SAFE_NO_PAD.encode(key));
        let path = format!("/v1/ns/{name}/key?key64={key}");
        let patch = |operation: Json| {
            let request = Request::new(Method::PATCH, &path).body(operation.to_string());
            request.header("content-type", "application/kv-op+json")
        };
        let request = match text(settings, "/type") {
            "lww" | "mv" => {
                // Without a context, a key may refuse a further sibling.
                let read = self.get(node, &path).await;
                let put = Request::new(Method::PUT, &path).body("written");
                match read.header("kv-context") {
                    Some(context) => put.header("kv-context", context),
                    None => put,
                }
            }
            "counter" => patch(json!({ "add": 1 })),
            "set" => patch(json!({ "set_add": ["written"] })),
            "map" => patch(json!({ "fields": { "written": { "put": true } } })),
            _ => patch(json!({ "append": "" })),
        };
        self.api.send(node, request).await
    }
}
