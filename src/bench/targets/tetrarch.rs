//! Tetrarch as a [`Target`]: one namespace in one mode, or one for the keys of each site, through the typed client.
//!
//! Promises: each site's client uses only its own node (a client that knows the leaders would avoid
//! the distance between sites); conditions are entity tags in linearizable namespaces, and contexts
//! in eventual ones. Writes have an idempotency key, which is the client's default.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::{
    Change, Fate, NodeAgreement, OperationError, ReadValue, ReadView, Replaces, StoreLossCount,
    Target, WriteAck,
};
use crate::limits::BENCH_OP_MAX;
use crate::load::locality::owner_of;
use crate::load::operations::key_number;
use crate::mode::Mode;
use tetrarch_client::{
    Client, ClientError, ClientOptions, GetResponse, Patch, ReadMode, Txn, WriteOptions,
    WriteResponse, from_text, ops,
};
use tetrarch_local_cluster::{Credentials, CredentialsError};
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::Outcome;

/// The namespaces of a run.
#[derive(Clone, Debug)]
pub struct TetrarchTarget {
    clients: Arc<[Client]>,
    /// One for all keys, or one for the keys of each site.
    namespaces: Vec<String>,
    mode: Mode,
}

/// Creates a client for each node, which uses only that node.
///
/// # Errors
///
/// When a URL or the token is not valid.
pub fn clients(
    credentials: &Credentials,
    endpoints: &[String],
    env: &Env,
) -> Result<Arc<[Client]>, CredentialsError> {
    let pinned = |endpoint: &String| {
        let endpoints = vec![endpoint.clone()];
        credentials.client(ClientOptions { endpoints, timeout: BENCH_OP_MAX, pinned: true }, env)
    };
    endpoints.iter().map(pinned).collect()
}

impl TetrarchTarget {
    /// Creates a target for an existing namespace.
    pub fn new(clients: Arc<[Client]>, namespace: &str, mode: Mode) -> Self {
        Self::over(clients, vec![namespace.to_owned()], mode)
    }

    /// Creates a target for one existing namespace, or for one that has the keys of each site.
    pub(crate) const fn over(clients: Arc<[Client]>, namespaces: Vec<String>, mode: Mode) -> Self {
        Self { clients, namespaces, mode }
    }

    fn namespace_of(&self, key: &str) -> &str {
        let owner = key_number(key).map_or(1, |number| owner_of(number, self.sites()));
        let at = usize::try_from(owner - 1).unwrap_or(usize::MAX);
        self.namespaces.get(at).map_or_else(|| self.first_namespace(), String::as_str)
    }

    /// Returns the first namespace, which is the only one in an eventual mode.
    fn first_namespace(&self) -> &str {
        self.namespaces.first().expect("a run has a namespace")
    }

    fn client(&self, site: u64) -> &Client {
        let at = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        self.clients.get(at).expect("a site has the number of one of the nodes")
    }

    fn read_mode(&self) -> ReadMode {
        match self.mode {
            mode if mode.has_fresh_reads() => ReadMode::Linearizable,
            Mode::LinearizableSession => ReadMode::Session,
            // No other read mode is possible.
            _ => ReadMode::Stale,
        }
    }

    async fn get(&self, site: u64, key: &str, mode: ReadMode) -> Result<ReadView, OperationError> {
        let response = self.client(site).get(self.namespace_of(key), key.as_bytes(), mode).await;
        let response = response.map_err(OperationError::not_applied)?;
        Ok(response.map(|response| self.view_of(response)).unwrap_or_default())
    }

    fn view_of(&self, response: GetResponse) -> ReadView {
        let token = if self.mode.is_strong() { response.etag } else { response.context };
        let values = match response.siblings {
            Some(siblings) => siblings
                .into_iter()
                .map(|one| {
                    let value = from_text(one.value.as_deref(), one.value64.as_deref());
                    ReadValue { value: value.unwrap_or_default(), name: Some(one.receipt) }
                })
                .collect(),
            None => vec![ReadValue { value: response.value, name: response.receipt }],
        };
        ReadView { values, token }
    }

    fn options(&self, replaces: Replaces<'_>) -> WriteOptions {
        let mut options = WriteOptions { ack: self.mode.ack(), ..WriteOptions::default() };
        match replaces {
            Replaces::Anything => {}
            Replaces::Seen(view) if !self.mode.is_strong() => {
                options.context.clone_from(&view.token);
            }
            Replaces::Seen(view) if view.values.is_empty() => {
                options.if_none_match = Some("*".to_owned());
            }
            Replaces::Seen(view) => options.if_match.clone_from(&view.token),
        }
        options
    }
}

fn write_ack(response: WriteResponse) -> WriteAck {
    WriteAck { name: response.receipt, order: response.revision, proof: response.session }
}

fn failed(error: &ClientError) -> OperationError {
    match error.outcome() {
        _ if error.is_precondition_failed() => OperationError::ConditionFailed,
        Outcome::NotApplied => OperationError::not_applied(error),
        // The write is here, but not on the requested number of disks: it was not acknowledged.
        Outcome::Applied | Outcome::Unknown => OperationError::unknown(error),
    }
}

#[boxed]
impl Target for TetrarchTarget {
    fn sites(&self) -> u64 {
        u64::try_from(self.clients.len()).unwrap_or(u64::MAX)
    }

    async fn read(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        self.get(site, key, self.read_mode()).await
    }

    async fn write(
        &self,
        site: u64,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        let options = self.options(replaces);
        let put =
            self.client(site).put_with(self.namespace_of(key), key.as_bytes(), value, &options);
        put.await.map(write_ack).map_err(|error| failed(&error))
    }

    async fn change(
        &self,
        site: u64,
        key: &str,
        change: &Change,
    ) -> Result<WriteAck, OperationError> {
        let patch = match change {
            Change::Add(amount) => Patch::Add(Value::from(*amount)),
            Change::Edit { add, remove } if self.mode.is_strong() => {
                let added = add.iter().map(|item| (item.clone(), Value::Bool(true)));
                let removed = remove.iter().map(|item| (item.clone(), Value::Null));
                Patch::Merge(added.chain(removed).collect())
            }
            Change::Edit { add, remove } => {
                Patch::SetEdit { add: add.clone(), remove: remove.clone() }
            }
            Change::Field { name, value } => Patch::Merge(json!({ name.as_str(): value })),
        };
        let options = self.options(Replaces::Anything);
        let call =
            self.client(site).patch_with(self.namespace_of(key), key.as_bytes(), &patch, &options);
        call.await.map(write_ack).map_err(|error| failed(&error))
    }

    async fn transfer(&self, site: u64, from: &str, to: &str) -> Result<WriteAck, OperationError> {
        let txn = Txn::new().then(ops::add(from.as_bytes(), -1)).then(ops::add(to.as_bytes(), 1));
        let done = self.client(site).txn(self.namespace_of(from), &txn).await;
        done.map(|_| WriteAck::default()).map_err(|error| failed(&error))
    }

    async fn take_one(&self, site: u64, key: &str) -> Result<Option<WriteAck>, OperationError> {
        let namespace = self.namespace_of(key);
        let key = key.as_bytes();
        let txn = Txn::new().when_number(key, ops::CompareOp::Gt, 0).then(ops::add(key, -1));
        let done = self.client(site).txn(namespace, &txn).await;
        done.map(|done| done.succeeded.then(WriteAck::default)).map_err(|error| failed(&error))
    }

    async fn wait_until_visible(
        &self,
        site: u64,
        key: &str,
        write: &WriteAck,
        timeout: Duration,
    ) -> Result<bool, OperationError> {
        let Some(proof) = &write.proof else { return Ok(false) };
        let namespace = self.namespace_of(key);
        let response = self.client(site).get_after(namespace, key.as_bytes(), proof, timeout).await;
        // The node did not receive the write in time, or there was no response: it is not visible.
        Ok(response.is_ok_and(|response| response.is_some()))
    }

    async fn read_back(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        let mode = if self.mode.is_strong() { ReadMode::Linearizable } else { ReadMode::Stale };
        self.get(site, key, mode).await
    }

    async fn fate(&self, key: &str, name: &str) -> Result<Option<Fate>, OperationError> {
        if self.mode.is_strong() {
            return Ok(None);
        }
        let view = self.client(1).receipt(self.namespace_of(key), key.as_bytes(), name).await;
        let view = view.map_err(OperationError::not_applied)?;
        Ok(Some(match view.fate.as_str() {
            "current" => Fate::Current,
            "superseded" => Fate::Superseded,
            "merged" => Fate::Merged,
            "lost" => Fate::Lost,
            _ => Fate::Unknown,
        }))
    }

    async fn store_loss_count(&self) -> Result<Option<StoreLossCount>, OperationError> {
        if self.mode.is_strong() {
            return Ok(None);
        }
        let totals = self.client(1).conflict_totals(self.first_namespace(), b"").await;
        let totals = totals.map_err(OperationError::not_applied)?;
        let direct = totals.lost + totals.pending;
        Ok(Some(StoreLossCount { direct, effective: totals.effective }))
    }

    async fn agreement(&self) -> NodeAgreement {
        if self.mode.is_strong() {
            return NodeAgreement::Reached;
        }
        match self.client(1).convergence(self.first_namespace()).await {
            Ok(convergence) if convergence.state == "diverged" => NodeAgreement::Broken,
            Ok(convergence) => {
                let all = convergence.members.iter().all(|member| member.reachable);
                if convergence.state == "converged" && all {
                    NodeAgreement::Reached
                } else {
                    NodeAgreement::NotYet
                }
            }
            Err(_) => NodeAgreement::NotYet,
        }
    }
}
