//! Makes the puts of an import replace the values of an `mv` key, instead of adding a sibling.
//!
//! A put replaces only the versions that its causal context names, so the import reads each key first.

use futures_util::{StreamExt, stream};

use super::Import;
use super::record_write::RecordWrite;
use crate::limits::IMPORT_QUEUE_RECORDS;
use tetrarch_client::{BatchOp, BatchResult, Client, ClientError, ops};
use tetrarch_wire::Outcome;

/// What the read of a key has given.
#[derive(Debug)]
enum KeyContext {
    /// The context of its values; `None` if it has none.
    Read(Option<String>),
    /// The read has failed.
    Refused { code: String, detail: String },
}

impl From<BatchResult> for KeyContext {
    fn from(result: BatchResult) -> Self {
        match result.code {
            Some(code) if code != "key_not_found" => {
                Self::Refused { code, detail: result.detail.unwrap_or_default() }
            }
            _ => Self::Read(result.context),
        }
    }
}

impl Import {
    /// Makes each write of an `mv` key replace its values. Returns those that can be sent.
    pub(super) async fn add_contexts(
        &self,
        client: &Client,
        writes: Vec<RecordWrite>,
        restarted: &mut Vec<RecordWrite>,
    ) -> Vec<RecordWrite> {
        let keys: Vec<&[u8]> = writes.iter().map(|write| &write.record.key[..]).collect();
        let contexts = match read_contexts(client, &self.ns, &keys).await {
            Ok(contexts) => contexts,
            Err(error) => {
                self.stop_without_namespace(error.code());
                self.stop_if_silent(&error);
                for write in &writes {
                    self.failed(&self.counts.not_applied, write, &error.to_string());
                }
                return Vec::new();
            }
        };
        let mut ready = Vec::new();
        for (mut write, context) in writes.into_iter().zip(contexts) {
            match context {
                KeyContext::Read(context) => {
                    write.ops.front_mut().expect("a write has an operation left").context = context;
                    ready.push(write);
                }
                // A user who may only write can still fill an empty namespace.
                KeyContext::Refused { code, .. }
                    if code == "forbidden" && !write.follows_write() =>
                {
                    ready.push(write);
                }
                KeyContext::Refused { code, .. }
                    if write.restarts_after(Some(&code), Outcome::NotApplied) =>
                {
                    restarted.push(write);
                }
                KeyContext::Refused { detail, .. } => {
                    let reason =
                        format!("the values that it must replace cannot be read: {detail}");
                    self.failed(&self.counts.not_applied, &write, &reason);
                }
            }
        }
        ready
    }
}

/// Returns the context of each key.
async fn read_contexts(
    client: &Client,
    ns: &str,
    keys: &[&[u8]],
) -> Result<Vec<KeyContext>, ClientError> {
    let mut contexts = Vec::new();
    // A response has the values too, which may be large.
    for keys in keys.chunks(IMPORT_QUEUE_RECORDS) {
        let get = |key: &&[u8]| BatchOp { op: ops::get(key), ..BatchOp::default() };
        let gets: Vec<BatchOp> = keys.iter().map(get).collect();
        let mut results = std::pin::pin!(client.batch(ns, stream::iter(gets)));
        while let Some(result) = results.next().await {
            contexts.push(result?.into());
        }
    }
    assert_eq!(contexts.len(), keys.len(), "a batch has a result for each operation");
    Ok(contexts)
}
