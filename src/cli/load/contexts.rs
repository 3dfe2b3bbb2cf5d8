//! Makes the puts of an import replace the values of an `mv` key, instead of adding a sibling.
//!
//! A put replaces only the versions that its causal context names, so the import reads each key first.

use futures_util::{StreamExt, stream};

use crate::limits::IMPORT_QUEUE_RECORDS;
use tetrarch_client::{BatchOp, BatchResult, Client, ClientError, ops};

/// What the read of a key has given.
#[derive(Debug)]
pub(super) enum KeyContext {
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

/// Returns the context of each key.
pub(super) async fn read_contexts(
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
