//! Eventual namespaces: lost writes, receipts of writes, convergence of the nodes.
//!
//! Keys are read and written as in any namespace ([`Client::get`], [`Client::put`],
//! [`Client::patch`]). A read of a key with concurrent values also returns the context for a write
//! that replaces them.
//!
//! Promises: an answer covers the writes that the answering node has received. A write is retried at any
//! node. If two have executed it, the later one takes it back when they meet, and
//! [`Client::duplicates`] lists it.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use tetrarch::client::{Client, Patch, ReadMode, WriteOptions};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! client.patch("visits", b"home", &Patch::Add(1.into())).await?;
//! let edit = Patch::SetEdit { add: vec!["ada".into()], remove: vec!["bob".into()] };
//! client.patch("members", b"club", &edit).await?;
//! // Of a mv namespace: read all values, write the one that replaces them.
//! if let Some(got) = client.get("notes", b"n", ReadMode::Stale).await? {
//!     println!("{} values", got.siblings.map_or(1, |all| all.len()));
//!     let merges = WriteOptions { context: got.context, ..WriteOptions::default() };
//!     client.put_with("notes", b"n", "merged".into(), &merges).await?;
//! }
//! for lost in client.conflicts("notes", b"", None, None).await?.conflicts {
//!     println!("{} was lost to {}", lost.receipt, lost.by);
//! }
//! # Ok(()) }
//! ```

use bytes::Bytes;
use hyper::Method;

use super::call::{Call, Idempotency, Repeat};
use super::encoding::{Query, from_text, segment};
use super::transact::without_effect;
use super::{Client, ClientError, ReadMode, WriteOptions};
use tetrarch_runtime::limits::LEASE_TTL_MIN;
use tetrarch_wire::{
    ConflictPage, Convergence, DuplicatePage, LossTotals, PassView, ReceiptView, Restored,
};

impl Client {
    /// Returns the value of a key. If it has concurrent values, replaces them with the result of `merge`, and keeps
    /// the key's TTL. A value that is written meanwhile stays beside the merged one.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn resolve(
        &self,
        ns: &str,
        key: &[u8],
        merge: impl FnOnce(&[Bytes]) -> Bytes,
    ) -> Result<Option<Bytes>, ClientError> {
        let read = self.get_with_ttl(ns, key, ReadMode::Usual).await.map_err(without_effect)?;
        let Some((read, ttl)) = read else { return Ok(None) };
        let Some(siblings) = read.siblings else { return Ok(Some(read.value)) };
        let values: Option<Vec<Bytes>> = siblings
            .iter()
            .map(|it| from_text(it.value.as_deref(), it.value64.as_deref()))
            .collect();
        let omitted = || {
            ClientError::not_applied(422, "value_omitted", "the response lacks one of the values")
        };
        let merged = merge(&values.ok_or_else(omitted)?);
        let content_type = siblings.into_iter().find_map(|sibling| sibling.content_type);
        // This TTL applies if the key has expired meanwhile.
        let ttl = ttl.map(|left| left.max(LEASE_TTL_MIN));
        let options = WriteOptions {
            context: read.context,
            content_type,
            ttl,
            keep_ttl: ttl.is_some(),
            ..WriteOptions::default()
        };
        self.put_with(ns, key, merged.clone(), &options).await?;
        Ok(Some(merged))
    }

    /// The fate of a write: whether its value is still current, or which write replaced it.
    ///
    /// # Errors
    ///
    /// When no endpoint answered within the timeout, or the request was refused.
    pub async fn receipt(
        &self,
        ns: &str,
        key: &[u8],
        receipt: &str,
    ) -> Result<ReceiptView, ClientError> {
        let mut query = Query::after(path(ns, &format!("receipts/{}", segment(receipt))));
        query.add_bytes("key", key);
        self.call(Call::read(query.path())).await?.json()
    }

    /// A page of the writes that were lost for good, the oldest first, of keys with this prefix.
    ///
    /// # Errors
    ///
    /// As [`Client::receipt`].
    pub async fn conflicts(
        &self,
        ns: &str,
        prefix: &[u8],
        limit: Option<u64>,
        cursor: Option<&str>,
    ) -> Result<ConflictPage, ClientError> {
        self.call(page(path(ns, "conflicts"), prefix, limit, cursor)).await?.json()
    }

    /// A page of the requests that took effect at more than one node, the oldest first, of keys with
    /// this prefix. Each node has a list of its own, so use a client with one endpoint.
    ///
    /// # Errors
    ///
    /// As [`Client::receipt`].
    pub async fn duplicates(
        &self,
        ns: &str,
        prefix: &[u8],
        limit: Option<u64>,
        cursor: Option<&str>,
    ) -> Result<DuplicatePage, ClientError> {
        self.call(page(path(ns, "conflicts/duplicates"), prefix, limit, cursor)).await?.json()
    }

    /// The number and size of lost writes, of keys with this prefix.
    ///
    /// # Errors
    ///
    /// As [`Client::receipt`].
    pub async fn conflict_totals(
        &self,
        ns: &str,
        prefix: &[u8],
    ) -> Result<LossTotals, ClientError> {
        let mut query = Query::after(path(ns, "conflicts/totals"));
        query.add_bytes("prefix", prefix);
        self.call(Call::read(query.path())).await?.json()
    }

    /// Writes a lost value again.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; 409 `nothing_to_restore` when there is no such loss.
    pub async fn restore(
        &self,
        ns: &str,
        key: &[u8],
        receipt: &str,
    ) -> Result<Restored, ClientError> {
        let mut query = Query::after(path(ns, &format!("conflicts/{}/restore", segment(receipt))));
        query.add_bytes("key", key);
        // The server does not recognise a repeated restore, which would write the value twice.
        let repeat = Idempotency::Off.repeat(&self.inner.env);
        self.call(Call::new(Method::POST, query.path(), repeat)).await?.json()
    }

    /// Whether all nodes have the same writes.
    ///
    /// # Errors
    ///
    /// As [`Client::receipt`].
    pub async fn convergence(&self, ns: &str) -> Result<Convergence, ClientError> {
        self.call(Call::read(path(ns, "convergence"))).await?.json()
    }

    /// Requests one pass over the link of mode `manual` from a node. The link must lead to the node
    /// that receives the request, so use a client with one endpoint.
    ///
    /// # Errors
    ///
    /// As [`Client::receipt`]; when there is no such link, or its mode is not `manual`.
    pub async fn ask_pass(&self, ns: &str, from: u64) -> Result<PassView, ClientError> {
        let mut query = Query::after(path(ns, "convergence/pass"));
        query.add("from", from.to_string());
        // A repeated request is the same pass, or one more that transfers nothing new.
        self.call(Call::new(Method::POST, query.path(), Repeat::Free)).await?.json()
    }
}

fn path(ns: &str, rest: &str) -> String {
    format!("/v1/ns/{}/{rest}", segment(ns))
}

fn page(path: String, prefix: &[u8], limit: Option<u64>, cursor: Option<&str>) -> Call<'static> {
    let mut query = Query::after(path);
    query.add_bytes("prefix", prefix);
    if let Some(limit) = limit {
        query.add("limit", limit.to_string());
    }
    if let Some(cursor) = cursor {
        query.add("cursor", cursor);
    }
    Call::read(query.path())
}
