//! Sends the requests of a restore, and repeats those that fail.
//!
//! Promises: the caller learns of each failed try whose write may still arrive.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::{StreamExt, stream};

use tetrarch_client::{BatchOp, Client, ClientError, Idempotency};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::Vector;
use tetrarch_runtime::{CollectBTree, Env};
use tetrarch_wire::{ImportView, RestoreAdvance, RestoreKeys};

use super::etcd;
use super::leases::LeaseTimes;
use super::steps::{self, Step};
use super::targets::Target;
use crate::apply::change_ops;
use crate::error::{BackupError, failed};
use crate::limits::{IMPORT_CHECK_EVERY, RESTORE_BATCH_OPS_MAX, RESTORE_RESUMED_LEASES_MAX};
use crate::manifest::{Chunk, Manifest};
use crate::repository::Repository;
use crate::retry::RetryBudget;

/// Sends the requests of a restore.
#[derive(Clone, Copy)]
pub(super) struct Requests<'a> {
    pub(super) repository: &'a Repository,
    pub(super) client: &'a Client,
    pub(super) run: u64,
    pub(super) env: &'a Env,
}

/// For each linearizable namespace of a backup: where it is written, and its first missing step.
pub(super) type Destinations = BTreeMap<NamespaceId, (String, u64)>;

/// Returns the destinations of targets.
pub(super) fn destinations<'a>(targets: impl Iterator<Item = &'a Target<'a>>) -> Destinations {
    targets
        .map(|it| (NamespaceId(it.namespace.id), (it.alias.clone(), it.progress.steps)))
        .collect_btree()
}

/// What a step has done.
#[derive(Default)]
pub(super) struct Written {
    /// The number of operations in each namespace.
    pub(super) ops: BTreeMap<NamespaceId, u64>,
    /// Whether a try has failed. Its writes may still arrive.
    pub(super) has_failed_try: bool,
}

impl Requests<'_> {
    /// Records the progress of namespaces in the cluster.
    pub(super) async fn record(&self, targets: &[&mut Target<'_>]) -> Result<(), BackupError> {
        let namespaces = targets.iter().map(|target| target.progress.clone()).collect();
        let (advance, mut budget) = (RestoreAdvance { namespaces }, RetryBudget::for_write());
        while let Err(error) = self.client.advance_restore(self.run, &advance).await {
            if !error.is_retryable() || !budget.pause().await {
                return Err(failed("cannot record the progress")(error));
            }
            self.client.notify_retry(&error);
        }
        Ok(())
    }

    /// Returns once the endpoint lacks the imports with these vectors, or does not answer.
    pub(super) async fn import_is_lost(&self, alias: &str, imported: &[String]) {
        loop {
            tokio::time::sleep(IMPORT_CHECK_EVERY).await;
            let view = self.client.vector(alias).await.ok();
            let Some(present) = view.and_then(|view| view.vector.parse::<Vector>().ok()) else {
                return;
            };
            let mut vectors = imported.iter().filter_map(|text| text.parse::<Vector>().ok());
            if !vectors.all(|vector| present.includes(&vector)) {
                return;
            }
        }
    }

    /// Writes a chunk of changes into `destinations`, and any chunk into the namespaces of etcd's API.
    pub(super) async fn step<'s>(
        &self,
        step: Step<'s>,
        destinations: &Destinations,
        of_etcd: &Destinations,
        leases: &LeaseTimes,
    ) -> Result<(Step<'s>, Written), BackupError> {
        let alias = |namespace: NamespaceId| {
            let found = destinations.get(&namespace).filter(|(_, first)| *first <= step.number);
            found.map(|(alias, _)| alias)
        };
        let is_wanted = |namespace| alias(namespace).is_some();
        let all = if destinations.is_empty() {
            BTreeMap::new()
        } else {
            change_ops(self.repository, step.chunk, leases, is_wanted).await?
        };
        let mut written = Written::default();
        for (namespace, ops) in all {
            let Some(alias) = alias(namespace) else { continue };
            written.ops.insert(namespace, u64::try_from(ops.len()).unwrap_or(u64::MAX));
            written.has_failed_try |= self.write_batches(alias, &ops).await?;
        }
        if !of_etcd.is_empty() {
            let alias =
                |namespace| of_etcd.get(&namespace).filter(|(_, first)| *first <= step.number);
            for (namespace, load) in
                etcd::loads(self.repository, step, leases, |id| alias(id).is_some()).await?
            {
                let Some((alias, _)) = alias(namespace) else { continue };
                written.ops.insert(namespace, load.keys.len() as u64);
                written.has_failed_try |= self.load(&load.keys_request(name_of(alias))).await?;
            }
        }
        Ok((step, written))
    }

    /// Gives the leases of etcd's API their own times to live; returns whether a try has failed.
    pub(super) async fn set_lease_times(
        &self,
        manifest: &Manifest,
        of_etcd: &Destinations,
    ) -> Result<bool, BackupError> {
        if of_etcd.is_empty() {
            return Ok(false);
        }
        let (leases, mut has_failed_try) =
            (LeaseTimes::read(self.repository, manifest).await?, false);
        let mut all = BTreeMap::<NamespaceId, etcd::FinalLeases>::new();
        for step in steps::rounds(manifest).into_iter().flatten() {
            for (namespace, load) in
                etcd::loads(self.repository, step, &leases, |id| of_etcd.contains_key(&id)).await?
            {
                all.entry(namespace).or_default().add(&load);
            }
        }
        for (mut load, (alias, _)) in
            all.into_iter().filter_map(|(id, leases)| Some((leases.finish(), of_etcd.get(&id)?)))
        {
            let name = name_of(alias);
            let resumed = load.take_resumed();
            has_failed_try |= self.load(&load.leases_request(name)).await?;
            for leases in resumed.chunks(RESTORE_RESUMED_LEASES_MAX) {
                let request = RestoreKeys::new(name, leases.to_vec(), Vec::new());
                has_failed_try |= self.load(&request).await?;
            }
        }
        Ok(has_failed_try)
    }

    /// Writes keys or leases of etcd's API; returns whether a try has failed.
    async fn load(&self, keys: &RestoreKeys) -> Result<bool, BackupError> {
        let mut budget = RetryBudget::for_write();
        while let Err(error) = self.client.restore_keys(self.run, keys).await {
            if !budget.pause_after(&error).await {
                return Err(cannot_write(&keys.namespace, error));
            }
            if !error.is_overload() {
                self.client.notify_retry(&error);
            }
        }
        // Also after overload, a part may be written.
        Ok(budget.has_failed_try())
    }

    /// Executes operations on different keys; returns whether a try has failed. Each failure halves the
    /// requests, since the link may be too slow for them.
    async fn write_batches(&self, namespace: &str, ops: &[BatchOp]) -> Result<bool, BackupError> {
        let (mut open, mut ops_max, mut budget) =
            (ops, RESTORE_BATCH_OPS_MAX, RetryBudget::for_write());
        let mut has_failed_try = false;
        while !open.is_empty() {
            let (sent, rest) = open.split_at(ops_max.min(open.len()));
            match self.try_write(namespace, sent).await {
                Ok(()) => (open, budget) = (rest, RetryBudget::for_write()),
                Err((true, _)) if budget.pause().await => {
                    (ops_max, has_failed_try) = (sent.len().div_ceil(2), true);
                }
                Err((_, error)) => return Err(error),
            }
        }
        Ok(has_failed_try)
    }

    /// Executes operations once. The error says whether another try may help.
    async fn try_write(&self, namespace: &str, ops: &[BatchOp]) -> Result<(), (bool, BackupError)> {
        let sent = stream::iter(ops.to_vec());
        let mut results = std::pin::pin!(self.client.batch_with(namespace, sent, Idempotency::Off));
        while let Some(result) = results.next().await {
            let result =
                result.map_err(|error| (error.is_retryable(), cannot_write(namespace, error)))?;
            let op = ops.get(usize::try_from(result.n).unwrap_or(0).saturating_sub(1));
            let is_gone = result.code.as_deref() == Some("namespace_not_found");
            match result.status {
                ..400 => {}
                404 if is_gone => return Err((false, BackupError::Superseded)),
                // It was created and deleted before the restore point.
                404 if op.is_some_and(|op| op.op.delete64.is_some()) => {}
                status => {
                    let key = op.and_then(|op| op.op.put64.as_ref().or(op.op.delete64.as_ref()));
                    let key = URL_SAFE_NO_PAD.decode(key.map_or("", |key| key)).unwrap_or_default();
                    let error = BackupError::Refused {
                        namespace: name_of(namespace).to_owned(),
                        key: String::from_utf8_lossy_owned(key),
                        reason: result.detail.unwrap_or_default(),
                    };
                    return Err((ClientError::is_retryable_status(status), error));
                }
            }
        }
        Ok(())
    }

    /// Imports an export of an eventual namespace.
    pub(super) async fn import(
        &self,
        parts: &[Chunk],
        target: &str,
        is_first: bool,
    ) -> Result<ImportView, BackupError> {
        let mut budget = RetryBudget::for_import(self.env);
        loop {
            let (repository, parts) = (self.repository.clone(), parts.to_vec());
            let content = stream::iter(parts).then(move |part| {
                let repository = repository.clone();
                async move { repository.chunk(&part).await }
            });
            // The export may be of another namespace of this cluster.
            let source = match self.client.import_copy_as_new(target, content).await {
                Ok(summary) => return Ok(summary),
                Err(source) => source,
            };
            // The node may not have received the export before this one from another node yet.
            let is_early = !is_first && source.code() == Some("copy_gap");
            // An import may be repeated: what is there already changes nothing.
            if !(budget.pause_after(&source).await || (is_early && budget.pause().await)) {
                let what = format!("cannot import the namespace {}", name_of(target));
                return Err(failed(&what)(source));
            }
            self.client.notify_retry(&source);
        }
    }
}

/// Returns the name of a namespace without the `~RUN.` by which a restore addresses it.
pub(super) fn name_of(alias: &str) -> &str {
    alias.strip_prefix('~').and_then(|rest| rest.split_once('.')).map_or(alias, |(_, name)| name)
}

/// Returns the error of a write into a namespace.
pub(super) fn cannot_write(alias: &str, source: ClientError) -> BackupError {
    failed(&format!("cannot write into the namespace {}", name_of(alias)))(source)
}
