//! Compares the responses of nodes with those that `tests/released/responses.py` has recorded.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::Value;
use tetrarch::client::from_base64;

use crate::support::api::Answer;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// Concurrent reads share the messages that confirm a leader.
const READS_AT_A_TIME: usize = 16;

/// The recorded response to a GET.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Recorded {
    pub(super) path: String,
    status: u16,
    /// Some of its headers. One that is `true` may have any value.
    #[serde(default)]
    headers: BTreeMap<String, Value>,
    /// Its body in base64; without it, the body is JSON.
    value: Option<String>,
    /// How often the body has that value; once by default.
    times: Option<usize>,
    /// A part of its body.
    #[serde(default)]
    pub(super) json: Value,
}

impl Recorded {
    /// Checks that a response is like this one; the error says what differs.
    fn check(&self, answer: &Answer) -> Result<(), String> {
        if self.status != answer.status {
            return Err(format!("status {}: {}", answer.status, answer.text()));
        }
        for (name, expected) in &self.headers {
            let found = answer.header(name);
            if !found.is_some_and(|found| *expected == true || *expected == found) {
                return Err(format!("{name}: {found:?} instead of {expected}"));
            }
        }
        let Some(value) = &self.value else {
            let found: Value = serde_json::from_slice(&answer.body).unwrap();
            return difference(&self.json, &found).map_or(Ok(()), Err);
        };
        let expected = from_base64(value).unwrap().repeat(self.times.unwrap_or(1));
        if answer.body == expected {
            return Ok(());
        }
        Err(format!(
            "{:.200} instead of {:.200}",
            answer.text(),
            String::from_utf8_lossy(&expected)
        ))
    }
}

/// Returns where a JSON value lacks something that is expected. It may have more.
fn difference(expected: &Value, found: &Value) -> Option<String> {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            expected.iter().find_map(|(name, value)| {
                let found = found.get(name).unwrap_or(&Value::Null);
                difference(value, found).map(|text| format!("{name}: {text}"))
            })
        }
        (Value::Array(expected), Value::Array(found)) if expected.len() == found.len() => {
            expected.iter().zip(found).find_map(|(expected, found)| difference(expected, found))
        }
        // The recorded responses differed here.
        (Value::Null, _) => None,
        _ => (expected != found).then(|| format!("{found} instead of {expected}")),
    }
}

/// Waits until every node responds as recorded. Some responses take a moment, such as the usage of a namespace.
pub(super) async fn compare(cluster: &Cluster, recorded: &[Recorded]) {
    for url in &cluster.all_urls() {
        let checks = recorded.iter().map(|expected| async move {
            wait_until(&format!("{} at {url} is as recorded", expected.path), async || {
                let answer = cluster.api.get_path(url, &expected.path).await;
                expected.check(&answer.map_err(|no_response| format!("{no_response:?}"))?)
            })
            .await;
        });
        stream::iter(checks).buffer_unordered(READS_AT_A_TIME).collect::<()>().await;
    }
    println!("  {} responses of each node are as recorded", recorded.len());
}
