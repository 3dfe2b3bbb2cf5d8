//! Reads a backup back: to check it, and into a cluster.
//!
//! Promises: everything that a restore needs is read and checked before it writes anything. It writes only
//! into namespaces without keys. Keys have new ETags and revisions, as in a new cluster, and a key with a
//! lease lives as long as the backup says of that lease (`lease_rows`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_client::{BatchOp, Client, ClientError, Idempotency, ScanRequest};
use tetrarch_model::{LeaseId, LeaseRow, NamespaceId, Row, rows};
use tetrarch_runtime::Env;
use tetrarch_storage::checkpoint::{RowTotals, decode_rows};
use tetrarch_wire::{NamespaceChange, NamespaceCreate, NamespaceView, Op};

use super::apply::{changed_leases, verify_changes};
use super::error::BackupError;
use super::limits::{
    IMPORT_PAUSE, IMPORT_TRIES, READ_PARALLEL_MAX, RESTORE_PARALLEL_MAX, WRITE_PAUSE, WRITE_TRIES,
};
use super::manifest::{Chunk, Manifest};
use super::repository::Repository;

/// What was read or written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Keys of linearizable namespaces.
    pub keys: u64,
    /// Later changes of keys, up to the moment of the backup.
    pub changes: u64,
    /// Namespaces.
    pub namespaces: u64,
    /// Bytes, before compression.
    pub bytes: u64,
}

/// Reads a whole backup, and checks every hash and the number of rows.
///
/// # Errors
///
/// When something is missing or damaged.
pub async fn verify(
    repository: &Repository,
    manifest: &Manifest,
    progress: &dyn Fn(u64, &str),
) -> Result<Counts, BackupError> {
    let mut counts = Counts {
        namespaces: u64::try_from(manifest.namespaces.len()).unwrap_or(u64::MAX),
        ..Counts::default()
    };
    for group in &manifest.groups {
        let mut totals = RowTotals::default();
        let chunks = stream::iter(group.keys.iter().chain(&group.leases));
        let mut read = chunks
            .map(async |chunk| Ok::<_, BackupError>((read_rows(repository, chunk).await?, chunk)))
            .buffer_unordered(READ_PARALLEL_MAX);
        while let Some((rows, chunk)) = read.try_next().await? {
            for (key, value) in rows {
                totals.add(&key, &value);
                counts.keys += u64::from(key.first() == Some(&rows::DATA));
            }
            counts.bytes += chunk.bytes;
            progress(counts.bytes, "rows");
        }
        if (totals.rows, totals.digest) != (group.rows, group.digest) {
            return Err(BackupError::Damaged {
                object: format!("the rows of group {}", group.group),
                reason: "their number or their hash is another one".to_owned(),
            });
        }
    }
    counts.changes = verify_changes(repository, &manifest.changes).await?;
    for chunk in manifest.eventual.iter().flat_map(|export| &export.parts) {
        repository.chunk(chunk).await?;
        counts.bytes += chunk.bytes;
        progress(counts.bytes, "exports");
    }
    Ok(counts)
}

pub(super) async fn read_rows(
    repository: &Repository,
    chunk: &Chunk,
) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
    let content = repository.chunk(chunk).await?;
    decode_rows(&content).map_err(|error| damaged(chunk, &error.to_string()))
}

pub(super) fn damaged(chunk: &Chunk, reason: &str) -> BackupError {
    BackupError::Damaged { object: format!("chunk {}", chunk.sha256), reason: reason.to_owned() }
}

/// The namespaces to restore, each with its name in the cluster. Empty: all, under their own names.
pub type Selection = BTreeMap<String, String>;

/// Writes a backup into a cluster.
///
/// # Errors
///
/// When the backup is damaged, or a target has keys: then nothing was written. When a write fails, the
/// namespaces that were begun have a part of their keys.
pub async fn restore(
    repository: &Repository,
    manifest: &Manifest,
    client: &Client,
    selection: &Selection,
    progress: &dyn Fn(u64, &str),
    env: &Env,
) -> Result<Counts, BackupError> {
    let targets = targets(manifest, client, selection).await?;
    verify(repository, manifest, progress).await?;
    for target in &targets {
        prepare(client, target).await?;
    }
    let names: BTreeMap<NamespaceId, &str> = targets
        .iter()
        .filter(|target| target.namespace.mode != "eventual")
        .map(|target| (NamespaceId(target.namespace.id), target.name.as_str()))
        .collect();
    let restorer =
        Restorer { env, repository, client, names, leases: leases(repository, manifest).await? };
    let mut counts = Counts {
        namespaces: u64::try_from(targets.len()).unwrap_or(u64::MAX),
        ..Counts::default()
    };
    let chunks = manifest.groups.iter().flat_map(|group| &group.keys);
    let mut written = stream::iter(chunks)
        .map(|chunk| restorer.chunk(chunk))
        .buffer_unordered(RESTORE_PARALLEL_MAX);
    while let Some((keys, bytes)) = written.try_next().await? {
        counts.keys += keys;
        counts.bytes += bytes;
        progress(counts.bytes, "keys");
    }
    drop(written);
    restorer.changes(&manifest.changes, progress, &mut counts).await?;
    for export in &manifest.eventual {
        let target = targets.iter().find(|target| target.namespace.name == export.namespace);
        let Some(Target { name: target, .. }) = target else { continue };
        restorer.eventual(&export.parts, target).await?;
        counts.bytes += export.parts.iter().map(|part| part.bytes).sum::<u64>();
        progress(counts.bytes, target);
    }
    for target in &targets {
        apply_settings(client, target).await?;
    }
    Ok(counts)
}

/// A namespace to restore.
struct Target<'a> {
    namespace: &'a NamespaceView,
    /// Its name in the cluster.
    name: String,
    /// Whether the cluster has it already, without keys.
    exists: bool,
}

/// Returns the namespaces to restore. None of them may have keys in the cluster.
async fn targets<'a>(
    manifest: &'a Manifest,
    client: &Client,
    selection: &Selection,
) -> Result<Vec<Target<'a>>, BackupError> {
    let known = |name: &String| manifest.namespaces.iter().any(|known| known.name == *name);
    if let Some(missing) = selection.keys().find(|name| !known(name)) {
        return Err(BackupError::NoNamespace(missing.clone()));
    }
    let mut targets: Vec<Target<'a>> = Vec::new();
    for namespace in &manifest.namespaces {
        let name = match selection.get(&namespace.name) {
            Some(name) => name.clone(),
            None if selection.is_empty() => namespace.name.clone(),
            None => continue,
        };
        if targets.iter().any(|other| other.name == name) {
            return Err(BackupError::SameTarget(name));
        }
        let exists = exists_empty(client, namespace, &name).await?;
        targets.push(Target { namespace, name, exists });
    }
    Ok(targets)
}

/// Returns whether the cluster has a namespace of this name. If so, it must have no keys, and be of the same
/// kind.
async fn exists_empty(
    client: &Client,
    namespace: &NamespaceView,
    name: &str,
) -> Result<bool, BackupError> {
    let failed = |source| {
        let what = format!("cannot look at the namespace {name}");
        BackupError::Cluster { what, source }
    };
    let found = match client.namespace(name).await {
        Ok(found) => found,
        Err(error) if error.code() == Some("namespace_not_found") => return Ok(false),
        Err(error) => return Err(failed(error)),
    };
    let first = ScanRequest { limit: Some(1), keys_only: true, ..ScanRequest::default() };
    if !client.scan_page(name, &first, None).await.map_err(failed)?.items.is_empty() {
        return Err(BackupError::NotEmpty(name.to_owned()));
    }
    let kind = |namespace: &NamespaceView| {
        (namespace.mode.clone(), namespace.data_type.clone(), namespace.layout.clone())
    };
    if kind(&found) != kind(namespace) {
        return Err(BackupError::OtherKind(name.to_owned()));
    }
    Ok(true)
}

/// Creates a namespace, if the cluster does not have it.
async fn prepare(client: &Client, target: &Target<'_>) -> Result<(), BackupError> {
    if target.exists {
        return Ok(());
    }
    let created = client.create_namespace(&create_request(target.namespace, &target.name)).await;
    created.map(drop).map_err(|source| {
        let what = format!("cannot create the namespace {}", target.name);
        BackupError::Cluster { what, source }
    })
}

/// Gives a namespace its settings, after its keys: some may be larger than what was allowed later.
async fn apply_settings(
    client: &Client,
    Target { namespace, name, .. }: &Target<'_>,
) -> Result<(), BackupError> {
    let change = NamespaceChange {
        limits: Some(namespace.limits),
        quota: Some(namespace.quota),
        history: (namespace.mode != "eventual").then(|| namespace.history.clone()),
        ..NamespaceChange::default()
    };
    client.change_namespace(name, &change).await.map(drop).map_err(|source| {
        let what = format!("cannot change the settings of the namespace {name}");
        BackupError::Cluster { what, source }
    })
}

/// Returns the settings with which a namespace is created again.
fn create_request(namespace: &NamespaceView, target: &str) -> NamespaceCreate {
    let is_eventual = namespace.mode == "eventual";
    NamespaceCreate {
        name: target.to_owned(),
        mode: Some(namespace.mode.clone()),
        data_type: namespace.data_type.clone(),
        // It names nodes of the old cluster.
        topology: None,
        layout: (!is_eventual).then(|| namespace.layout.clone()),
        limits: None,
        quota: None,
        history: (!is_eventual).then(|| namespace.history.clone()),
    }
}

/// Returns how long the keys of each lease live, in milliseconds.
async fn leases(
    repository: &Repository,
    manifest: &Manifest,
) -> Result<BTreeMap<LeaseId, u64>, BackupError> {
    let mut leases: BTreeMap<LeaseId, u64> =
        manifest.late_leases.iter().map(|late| (LeaseId(late.id), late.ttl_ms)).collect();
    for chunk in manifest.groups.iter().flat_map(|group| &group.leases) {
        for (key, value) in read_rows(repository, chunk).await? {
            let lease =
                LeaseRow::decode(&value).map_err(|error| damaged(chunk, &error.to_string()))?;
            // The group of a key knows of a remote lease only that it exists.
            if let Some(id) = rows::split_lease_key(&key).filter(|_| !lease.remote) {
                leases.insert(id, lease.ttl_ms);
            }
        }
    }
    for chunk in manifest.changes.iter().flat_map(|changes| &changes.chunks) {
        leases.extend(changed_leases(repository, chunk).await?);
    }
    Ok(leases)
}

pub(super) struct Restorer<'a> {
    env: &'a Env,
    pub(super) repository: &'a Repository,
    client: &'a Client,
    /// The target of each linearizable namespace.
    pub(super) names: BTreeMap<NamespaceId, &'a str>,
    /// How long the keys of each lease live, in milliseconds.
    pub(super) leases: BTreeMap<LeaseId, u64>,
}

/// Operations by the namespace into which they write.
pub(super) type Ops<'a> = BTreeMap<&'a str, Vec<BatchOp>>;

impl<'a> Restorer<'a> {
    /// Writes the keys of a chunk; returns their number and the length of the chunk.
    async fn chunk(&self, chunk: &Chunk) -> Result<(u64, u64), BackupError> {
        let mut ops: Ops<'a> = BTreeMap::new();
        for (row_key, value) in read_rows(self.repository, chunk).await? {
            let Some((namespace, key)) = rows::split_data_key(&row_key) else { continue };
            let Some(target) = self.names.get(&namespace) else { continue };
            let row = Row::decode(&value).map_err(|error| damaged(chunk, &error.to_string()))?;
            let ttl_ms = row.lease.map(|lease| self.leases.get(&lease).copied());
            // Without its lease the key was deleted while the backup was made.
            if ttl_ms != Some(None) {
                // A key that was written meanwhile is newer.
                let condition = Some("*".to_owned());
                let put = BatchOp { if_none_match: condition, ..put(key, &row, ttl_ms.flatten()) };
                ops.entry(target).or_default().push(put);
            }
        }
        Ok((self.write(ops).await?, chunk.bytes))
    }

    /// Executes operations on different keys; returns their number.
    pub(super) async fn write(&self, ops: Ops<'a>) -> Result<u64, BackupError> {
        let mut keys = 0;
        for (namespace, ops) in ops {
            let mut tries = 1;
            // All tries have one key: a late one must not undo what is written after it.
            let key = format!("restore-{:016x}{:016x}", self.env.rng.next(), self.env.rng.next());
            while let Err((can_retry, error)) = self.try_write(namespace, &ops, &key).await {
                if !can_retry || tries == WRITE_TRIES {
                    return Err(error);
                }
                tries += 1;
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            keys += u64::try_from(ops.len()).unwrap_or(u64::MAX);
        }
        Ok(keys)
    }

    /// Executes operations once. The error says whether another try may help.
    async fn try_write(
        &self,
        namespace: &str,
        ops: &[BatchOp],
        key: &str,
    ) -> Result<(), (bool, BackupError)> {
        let sent = stream::iter(ops.to_vec());
        let mut results = std::pin::pin!(self.client.batch_with(
            namespace,
            sent,
            Idempotency::Key(key.to_owned())
        ));
        while let Some(result) = results.next().await {
            let result = result.map_err(|source| {
                let what = format!("cannot write into the namespace {namespace}");
                (is_transient(&source), BackupError::Cluster { what, source })
            })?;
            let at = usize::try_from(result.n).unwrap_or(0).saturating_sub(1);
            let op = ops.get(at);
            let is_done = match result.status {
                // A key that was written meanwhile is newer.
                412 => op.is_some_and(|op| op.if_none_match.is_some()),
                // It was created and deleted before the moment.
                404 => op.is_some_and(|op| op.op.delete64.is_some()),
                status => status < 400,
            };
            if !is_done {
                let op = op.map(|op| &op.op);
                let key = op.and_then(|op| op.put64.as_ref().or(op.delete64.as_ref()));
                let key = URL_SAFE_NO_PAD.decode(key.map_or("", |key| key)).unwrap_or_default();
                let error = BackupError::Refused {
                    namespace: namespace.to_owned(),
                    key: String::from_utf8_lossy(&key).into_owned(),
                    reason: result.detail.unwrap_or_default(),
                };
                return Err((result.status >= 500, error));
            }
        }
        Ok(())
    }

    /// Imports the export of an eventual namespace.
    async fn eventual(&self, parts: &[Chunk], target: &str) -> Result<(), BackupError> {
        let mut tries = 1;
        loop {
            let (repository, parts) = (self.repository.clone(), parts.to_vec());
            let content = stream::iter(parts).then(move |part| {
                let repository = repository.clone();
                async move { repository.chunk(&part).await }
            });
            // The export may be of another namespace of this cluster.
            let source = match self.client.import_copy_as_new(target, content).await {
                Ok(summary) if summary.known > 0 && tries == 1 => {
                    return Err(BackupError::Seen(target.to_owned()));
                }
                Ok(_) => return Ok(()),
                Err(source) => source,
            };
            // An import may be repeated: what is there already changes nothing.
            if !is_transient(&source) || tries == IMPORT_TRIES {
                let what = format!("cannot import the namespace {target}");
                return Err(BackupError::Cluster { what, source });
            }
            tries += 1;
            tokio::time::sleep(IMPORT_PAUSE).await;
        }
    }
}

/// Returns whether the same request may succeed later.
fn is_transient(error: &ClientError) -> bool {
    matches!(error.code(), None | Some("overloaded" | "unavailable" | "undetermined"))
}

pub(super) fn put(key: &[u8], row: &Row, ttl_ms: Option<u64>) -> BatchOp {
    let op = Op {
        put64: Some(URL_SAFE_NO_PAD.encode(key)),
        value64: Some(STANDARD.encode(&row.value)),
        content_type: row.content_type.clone(),
        ttl: ttl_ms.map(|ms| format!("{ms}ms")),
        ..Op::default()
    };
    BatchOp { op, ..BatchOp::default() }
}
