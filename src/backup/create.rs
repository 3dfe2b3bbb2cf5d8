//! Makes a backup of a running cluster.
//!
//! Promises: the keys of a group are those of one index of its log, which reflects every write that was
//! acknowledged before the group was read; on request all groups have their keys of one moment
//! (`changes`). Writes continue meanwhile. Memory holds a few chunks. What an
//! earlier backup has stored is not stored again, and a backup that was cut off can be repeated quickly.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use tetrarch_client::{Client, ClientError, Copy, lacks};
use tetrarch_model::codec::CodecError;
use tetrarch_model::rows::{DATA, LEASE, split_data_key, split_lease_key};
use tetrarch_model::{LeaseId, LeaseRow, Row};
use tetrarch_runtime::Env;
use tetrarch_storage::checkpoint::{RowPart, RowReader, RowTotals, encode_row};
use tetrarch_wire::{ClusterView, GroupView, NamespaceView};

use super::error::BackupError;
use super::id::new_id;
use super::lease_rows::LeaseRows;
use super::limits::{
    CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, CHUNK_CUT_ONE_IN, EVENTUAL_WAIT_MAX, EVENTUAL_WAIT_TICK,
    FOLLOW_EVERY,
};
use super::manifest::{Chunk, EventualExport, FORMAT, GroupRows, LateLease, Manifest};
use super::repository::Repository;
use super::uploads::Uploads;

/// The group whose rows describe the cluster itself: a restored cluster is a new one.
const SYSTEM_GROUP: u64 = 0;

/// Whether all groups have their keys of one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutPolicy {
    /// Each group has a moment of its own.
    No,
    /// They have one moment, unless the cluster loses the changes that this needs.
    IfPossible,
    /// They have one moment, or the backup fails.
    Required,
}

/// Where a backup comes from.
#[derive(Clone)]
pub struct Source<'a> {
    /// A client of the cluster.
    pub client: Client,
    /// Returns a client that asks only the node at an address, `host:port`.
    pub node: &'a (dyn Fn(&str) -> Result<Client, ClientError> + Sync),
    /// The most bytes that are read in a second.
    pub bytes_per_second: Option<u64>,
    /// Whether all groups have their keys of one moment.
    pub cut_policy: CutPolicy,
    /// Called with the bytes read so far, and with what is read.
    pub progress: &'a (dyn Fn(u64, &str) + Sync),
}

impl fmt::Debug for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("client", &self.client).finish_non_exhaustive()
    }
}

/// Makes a backup, and returns its manifest.
///
/// # Errors
///
/// When the cluster does not answer, or the backup cannot be stored. Nothing that was there changes.
pub async fn create(
    repository: &Repository,
    source: Source<'_>,
    env: &Env,
) -> Result<Manifest, BackupError> {
    let failed = |what: &str| {
        let what = what.to_owned();
        move |source| BackupError::Cluster { what, source }
    };
    let cluster =
        source.client.cluster().await.map_err(failed("cannot read the cluster's state"))?;
    let namespaces = source.client.namespaces().await;
    let mut namespaces = namespaces.map_err(failed("cannot list the namespaces"))?;
    let policy = source.cut_policy;
    let mut reader = BackupReader::new(repository, source, env);
    reader.skip_unrecorded(&namespaces);
    let (mut groups, mut followed) = (Vec::new(), Vec::new());
    let mut followed_at = env.clock.now();
    for group in cluster.groups.iter().filter(|group| group.id != SYSTEM_GROUP) {
        groups.push(reader.group(&cluster, group).await?);
        if policy != CutPolicy::No && env.clock.now().since(followed_at) >= FOLLOW_EVERY {
            reader.follow(&groups, &mut followed).await?;
            followed_at = env.clock.now();
        }
    }
    let moment = match policy {
        CutPolicy::No => None,
        _ => match reader.first_moment(&cluster, &mut groups, followed).await {
            Err(BackupError::Gone(_) | BackupError::Changing)
                if policy == CutPolicy::IfPossible =>
            {
                None
            }
            moment => Some(moment?),
        },
    };
    if let Some(moment) = &moment {
        namespaces.clone_from(&moment.namespaces);
    }
    let mut eventual = Vec::new();
    for namespace in namespaces.iter().filter(|namespace| namespace.mode == "eventual") {
        eventual.extend(reader.eventual(&cluster, &namespace.name).await?);
    }
    let late_leases = reader.late_leases().await?;
    reader.finish_uploads().await?;
    // A namespace whose rows were deleted meanwhile must not look whole.
    let now = reader.limiter.source.client.namespaces().await;
    let now = now.map_err(failed("cannot list the namespaces"))?;
    if let Some(switched) = namespaces
        .iter()
        .find(|old| now.iter().any(|new| new.name == old.name && new.mode != old.mode))
    {
        return Err(BackupError::Switched(switched.name.clone()));
    }
    // At its moment, a namespace was there, and all groups had been read. An eventual one is read later.
    namespaces.retain(|old| match old.mode.as_str() {
        "eventual" => eventual.iter().any(|export| export.namespace == old.name),
        _ => moment.is_some() || now.iter().any(|new| new.id == old.id),
    });
    let manifest = Manifest {
        format: FORMAT,
        id: new_id(env),
        release: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster.cluster,
        namespaces,
        groups,
        eventual,
        late_leases,
        moment_ms: moment.as_ref().map(|moment| moment.wall_ms),
        changes: moment.map(|moment| moment.changes).unwrap_or_default(),
    };
    repository.put_manifest(&manifest).await?;
    Ok(manifest)
}

/// Keeps a backup within its bytes a second, and reports its progress.
struct RateLimiter<'a> {
    source: Source<'a>,
    began: tetrarch_runtime::Moment,
    bytes: u64,
}

impl<'a> RateLimiter<'a> {
    fn new(source: Source<'a>, env: &Env) -> Self {
        Self { source, began: env.clock.now(), bytes: 0 }
    }

    async fn received(&mut self, bytes: &Bytes, what: &str, env: &Env) {
        self.bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        (self.source.progress)(self.bytes, what);
        let Some(limit) = self.source.bytes_per_second else { return };
        let due_ms = self.bytes.saturating_mul(1_000) / limit.max(1);
        let due = Duration::from_millis(due_ms).saturating_sub(env.clock.now().since(self.began));
        if !due.is_zero() {
            tokio::time::sleep(due).await;
        }
    }
}

/// Returns whether the nodes record the changes of a namespace.
pub(super) fn is_recorded(namespace: &NamespaceView) -> bool {
    namespace.mode == "eventual" || namespace.history != "0s"
}

/// What a backup has read so far.
pub(super) struct BackupReader<'a> {
    repository: &'a Repository,
    uploads: Uploads,
    limiter: RateLimiter<'a>,
    env: &'a Env,
    /// The leases of keys, without those of one key alone, which are in the same group.
    used: BTreeSet<LeaseId>,
    /// The leases that were read.
    known: BTreeSet<LeaseId>,
    /// The namespaces whose changes the nodes do not record.
    unrecorded: BTreeSet<u64>,
}

impl<'a> BackupReader<'a> {
    pub(super) fn new(repository: &'a Repository, source: Source<'a>, env: &'a Env) -> Self {
        Self {
            repository,
            uploads: Uploads::default(),
            limiter: RateLimiter::new(source, env),
            env,
            used: BTreeSet::new(),
            known: BTreeSet::new(),
            unrecorded: BTreeSet::new(),
        }
    }

    /// Ignores the changes of namespaces without history from now on: not all of them are recorded.
    pub(super) fn skip_unrecorded(&mut self, namespaces: &[NamespaceView]) {
        let without = namespaces.iter().filter(|namespace| !is_recorded(namespace));
        self.unrecorded = without.map(|namespace| namespace.id).collect();
    }

    /// Returns whether a key belongs to a namespace without history.
    pub(super) fn is_unrecorded(&self, row_key: &[u8]) -> bool {
        let namespace = split_data_key(row_key).map(|(namespace, _)| namespace.0);
        namespace.is_some_and(|namespace| self.unrecorded.contains(&namespace))
    }

    /// Returns the leases of keys whose own group was read before they were granted.
    pub(super) async fn late_leases(&self) -> Result<Vec<LateLease>, BackupError> {
        let mut late = Vec::new();
        for id in self.used.difference(&self.known) {
            match self.limiter.source.client.lease(&id.to_string()).await {
                Ok(lease) => late.push(LateLease { id: id.0, ttl_ms: lease.ttl_ms }),
                // It has ended, and its keys were deleted.
                Err(error) if error.code() == Some("lease_not_found") => {}
                Err(source) => {
                    let what = format!("cannot read the lease {id}");
                    return Err(BackupError::Cluster { what, source });
                }
            }
        }
        Ok(late)
    }

    /// Notes the lease of a key, or a lease. Returns `false` for a row that serves only this cluster.
    pub(super) fn note(&mut self, key: &[u8], value: &Bytes) -> Result<bool, CodecError> {
        match key.first() {
            Some(&DATA) => {
                let lease = Row::decode(value)?.lease;
                self.used.extend(lease.filter(|lease| !lease.is_own()));
            }
            Some(&LEASE) => {
                let is_remote = LeaseRow::decode(value)?.remote;
                self.known.extend(split_lease_key(key).filter(|_| !is_remote));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Stores the rows of a group.
    pub(super) async fn group(
        &mut self,
        cluster: &ClusterView,
        group: &GroupView,
    ) -> Result<GroupRows, BackupError> {
        let mut rows = self.open(cluster, group).await?;
        let what = format!("group {}", group.id);
        let lost = |source| BackupError::Rows { group: group.id, source };
        let mut reader = RowReader::default();
        let mut stored = GroupRows {
            group: group.id,
            applied: 0,
            rows: 0,
            digest: 0,
            keys: Vec::new(),
            leases: Vec::new(),
        };
        let (mut keys, mut leases) = (Chunker::default(), Chunker::default());
        let (mut kept, mut lease_rows) = (RowTotals::default(), LeaseRows::default());
        let mut is_whole = false;
        loop {
            let read = rows.next().await;
            let read = read.map_err(|source| BackupError::Group { group: group.id, source })?;
            let Some(bytes) = read else { break };
            self.limiter.received(&bytes, &what, self.env).await;
            reader.push(&bytes);
            while let Some(part) = reader.part().map_err(|error| lost(Some(error)))? {
                match part {
                    RowPart::Head { applied, .. } => stored.applied = applied,
                    RowPart::Rows(rows) => {
                        for (key, value) in rows {
                            let noted =
                                lease_rows.add(&key, &value).and_then(|()| self.note(&key, &value));
                            let is_kept = noted
                                .map_err(|source| BackupError::Row { group: group.id, source })?;
                            if !is_kept || key.first() == Some(&LEASE) {
                                continue;
                            }
                            kept.add(&key, &value);
                            if let Some(chunk) = keys.add(&key, &value) {
                                stored.keys.push(self.uploads.add(self.repository, chunk).await?);
                            }
                        }
                    }
                    RowPart::End(_) => is_whole = true,
                }
            }
        }
        if !is_whole {
            return Err(lost(None));
        }
        for (key, value) in lease_rows.into_rows() {
            kept.add(&key, &value);
            if let Some(chunk) = leases.add(&key, &value) {
                stored.leases.push(self.uploads.add(self.repository, chunk).await?);
            }
        }
        for (chunker, chunks) in [(keys, &mut stored.keys), (leases, &mut stored.leases)] {
            if let Some(chunk) = chunker.rest() {
                chunks.push(self.uploads.add(self.repository, chunk).await?);
            }
        }
        (stored.rows, stored.digest) = (kept.rows, kept.digest);
        Ok(stored)
    }

    /// Opens the rows of a group.
    async fn open(&self, cluster: &ClusterView, group: &GroupView) -> Result<Copy, BackupError> {
        let mut last = None;
        for client in self.replicas(cluster, group.id) {
            match client.group_rows(group.id).await {
                Ok(rows) => return Ok(rows),
                Err(error) => last = last.or(Some(error)),
            }
        }
        match last {
            Some(source) => Err(BackupError::Group { group: group.id, source }),
            None => Err(BackupError::Rows { group: group.id, source: None }),
        }
    }

    /// Returns clients of the nodes with a replica of a group, its leader first.
    pub(super) fn replicas(&self, cluster: &ClusterView, group: u64) -> Vec<Client> {
        let Source { client, node, .. } = &self.limiter.source;
        let view = cluster.groups.iter().find(|known| known.id == group);
        let leader = view.and_then(|group| group.leader);
        let voters = view.iter().flat_map(|group| group.voters.iter().copied());
        let nodes = leader.into_iter().chain(voters.filter(|voter| Some(*voter) != leader));
        let address = |id| cluster.nodes.iter().find(|node| node.id == id).map(|n| &*n.address);
        let clients = nodes.filter_map(address).filter_map(|address| node(address).ok());
        // The address of a node may be unknown here, or have changed.
        clients.chain([client.clone()]).collect()
    }

    /// Returns the client of the cluster.
    pub(super) fn client(&self) -> &Client {
        &self.limiter.source.client
    }

    /// Counts bytes that were read, and waits if they came too fast.
    pub(super) async fn received(&mut self, bytes: &Bytes, what: &str) {
        self.limiter.received(bytes, what, self.env).await;
    }

    /// Stores a chunk.
    pub(super) async fn store(&mut self, content: Bytes) -> Result<Chunk, BackupError> {
        self.uploads.add(self.repository, content).await
    }

    /// Waits until all chunks are stored.
    pub(super) async fn finish_uploads(&mut self) -> Result<(), BackupError> {
        self.uploads.end().await
    }

    /// Returns a client of a node that has all writes of an eventual namespace which the nodes that answer
    /// have now. A write is acknowledged as soon as one node has it.
    async fn complete_node(
        &self,
        cluster: &ClusterView,
        namespace: &str,
    ) -> Result<Client, BackupError> {
        let (mut nodes, mut wanted) = (Vec::new(), Vec::new());
        for node in &cluster.nodes {
            let Ok(client) = (self.limiter.source.node)(&node.address) else { continue };
            if let Ok(found) = client.vector(namespace).await {
                nodes.push(client);
                wanted.push(found.vector);
            }
        }
        let Some(node) = nodes.into_iter().next() else {
            return Ok(self.limiter.source.client.clone());
        };
        let began = self.env.clock.now();
        while self.env.clock.now().since(began) < EVENTUAL_WAIT_MAX {
            if let Ok(own) = node.vector(namespace).await
                && wanted.iter().all(|other| lacks(&own.vector, other) == Some(false))
            {
                return Ok(node);
            }
            tokio::time::sleep(EVENTUAL_WAIT_TICK).await;
        }
        Err(BackupError::NotConverged(namespace.to_owned()))
    }

    /// Stores the export of an eventual namespace; `None` if it was deleted meanwhile.
    async fn eventual(
        &mut self,
        cluster: &ClusterView,
        namespace: &str,
    ) -> Result<Option<EventualExport>, BackupError> {
        let failed = |source| {
            let what = format!("cannot export the namespace {namespace}");
            BackupError::Cluster { what, source }
        };
        let node = self.complete_node(cluster, namespace).await?;
        let mut export = match node.export_copy(namespace, None).await {
            Ok(export) => export,
            Err(error) if error.code() == Some("namespace_not_found") => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let (mut parts, mut content) = (Vec::new(), BytesMut::new());
        while let Some(bytes) = export.next().await.map_err(failed)? {
            self.limiter.received(&bytes, namespace, self.env).await;
            content.extend_from_slice(&bytes);
            if content.len() >= CHUNK_BYTES_MAX {
                let full = content.split().freeze();
                parts.push(self.uploads.add(self.repository, full).await?);
            }
        }
        if !content.is_empty() {
            parts.push(self.uploads.add(self.repository, content.freeze()).await?);
        }
        Ok(Some(EventualExport { namespace: namespace.to_owned(), parts }))
    }
}

/// Divides rows into chunks. Where one ends depends on its last key alone, so that a changed row changes
/// only its own chunk.
#[derive(Debug, Default)]
struct Chunker(BytesMut);

impl Chunker {
    /// Adds a row; returns a chunk if it ends here.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<Bytes> {
        encode_row(&mut self.0, key, value);
        let ends = self.0.len() >= CHUNK_BYTES_MIN && xxh3_64(key).is_multiple_of(CHUNK_CUT_ONE_IN);
        (ends || self.0.len() >= CHUNK_BYTES_MAX).then(|| self.0.split().freeze())
    }

    fn rest(self) -> Option<Bytes> {
        (!self.0.is_empty()).then(|| self.0.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<Bytes> {
        let mut chunker = Chunker::default();
        let mut chunks: Vec<Bytes> =
            rows.iter().filter_map(|(key, value)| chunker.add(key, value)).collect();
        chunks.extend(chunker.rest());
        chunks
    }

    #[test]
    fn a_new_key_changes_few_chunks() {
        let row = |n: u32| (format!("key/{n:08}").into_bytes(), vec![7; 100]);
        let mut rows: Vec<_> = (0..60_000).map(|n| row(n * 2)).collect();
        let before = chunks(&rows);
        assert!(before.len() > 10, "{}", before.len());
        rows.insert(30_000, row(60_001));
        let after = chunks(&rows);
        let new = after.iter().filter(|chunk| !before.contains(chunk)).count();
        assert!((1..=2).contains(&new), "{new} of {}", after.len());
    }
}
