//! etcd as a [`Target`], through its JSON gateway, which plain HTTP clients use.
//!
//! Promises: those of the gRPC target; keys and values are base64, as the gateway requires.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};

use crate::limits::BENCH_OP_MAX;
use crate::targets::{Change, OperationError, ReadValue, ReadView, Replaces, Target, WriteAck};
use tetrarch_runtime::boxed;

/// The members of an etcd cluster, each a site.
#[derive(Debug)]
pub struct Gateway {
    urls: Vec<String>,
    http: reqwest::Client,
}

impl Gateway {
    /// Creates a target for members at these base URLs.
    ///
    /// # Errors
    ///
    /// When the HTTP client cannot be created.
    pub fn new(urls: &[String]) -> Result<Self, String> {
        let http = reqwest::Client::builder().timeout(BENCH_OP_MAX).tcp_nodelay(true).build();
        let http = http.map_err(|error| error.to_string())?;
        Ok(Self { urls: urls.to_vec(), http })
    }

    async fn post(&self, site: u64, path: &str, body: &Value) -> Result<Value, OperationError> {
        let at = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        let url = self.urls.get(at).expect("a site has the number of one of the members");
        let sent = self.http.post(format!("{url}/v3/kv/{path}")).json(body).send().await;
        let unknown = |error: reqwest::Error| match error.is_connect() {
            true => OperationError::not_applied(error),
            false => OperationError::unknown(error),
        };
        let response = sent.map_err(unknown)?;
        let status = response.status();
        if status.is_success() {
            return response.json().await.map_err(unknown);
        }
        let text = format!("{status}: {}", response.text().await.unwrap_or_default());
        // 400 and 429 are refusals; 503 and 504 may come after the proposal.
        Err(if status.is_client_error() {
            OperationError::NotApplied(text)
        } else {
            OperationError::Unknown(text)
        })
    }
}

fn write_ack(response: &Value) -> WriteAck {
    // The gateway's JSON has 64-bit numbers as strings.
    let revision = response.pointer("/header/revision").and_then(Value::as_str);
    WriteAck { order: revision.and_then(|text| text.parse().ok()), ..WriteAck::default() }
}

fn put(key: &str, value: &Bytes) -> Value {
    json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) })
}

fn view_of(response: &Value) -> ReadView {
    let found = response.pointer("/kvs/0");
    let text = |name: &str| found.and_then(|kv| kv.get(name)).and_then(Value::as_str);
    // Empty fields, such as an empty value, are omitted.
    let value = text("value").and_then(|value| STANDARD.decode(value).ok()).unwrap_or_default();
    let read_value = found.map(|_| ReadValue { value: value.into(), name: None });
    ReadView {
        values: read_value.into_iter().collect(),
        token: text("mod_revision").map(str::to_owned),
    }
}

#[boxed]
impl Target for Gateway {
    fn sites(&self) -> u64 {
        u64::try_from(self.urls.len()).unwrap_or(u64::MAX)
    }

    async fn read(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        let response = self.post(site, "range", &json!({ "key": STANDARD.encode(key) })).await;
        response.map(|response| view_of(&response)).map_err(OperationError::of_read)
    }

    async fn write(
        &self,
        site: u64,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        let put = put(key, &value);
        let Replaces::Seen(view) = replaces else {
            return self.post(site, "put", &put).await.map(|response| write_ack(&response));
        };
        let revision = view.token.as_deref().unwrap_or("0");
        let unchanged =
            json!({ "key": STANDARD.encode(key), "target": "MOD", "mod_revision": revision });
        let request = json!({ "compare": [unchanged], "success": [{ "request_put": put }] });
        let response = self.post(site, "txn", &request).await?;
        match response.get("succeeded") {
            Some(Value::Bool(true)) => Ok(write_ack(&response)),
            _ => Err(OperationError::ConditionFailed),
        }
    }

    async fn change(
        &self,
        _site: u64,
        _key: &str,
        _change: &Change,
    ) -> Result<WriteAck, OperationError> {
        Err(OperationError::NotApplied("etcd has no atomic patches".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_responses_may_omit_fields() {
        let full = json!({ "header": { "revision": "7" }, "kvs": [{ "key": "aw==", "mod_revision": "4", "value": "dg==" }], "count": "1" });
        let found = view_of(&full);
        assert_eq!(
            (found.values[0].value.as_ref(), found.token.as_deref()),
            (&b"v"[..], Some("4"))
        );
        assert_eq!(write_ack(&full).order, Some(7));
        let empty = json!({ "kvs": [{ "key": "aw==", "mod_revision": "4" }] });
        assert_eq!(view_of(&empty).values, [ReadValue::default()]);
        assert_eq!(view_of(&json!({ "header": { "revision": "7" } })), ReadView::default());
    }
}
