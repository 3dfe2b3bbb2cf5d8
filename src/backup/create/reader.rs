//! Reads the rows of groups into chunks, within the rate of the backup.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use tetrarch_client::{Client, Copy};
use tetrarch_model::codec::CodecError;
use tetrarch_model::rows::{DATA, LEASE, split_data_key, split_lease_key};
use tetrarch_model::{LeaseId, LeaseRow, Row};
use tetrarch_runtime::Env;
use tetrarch_storage::checkpoint::{RowPart, RowReader, RowTotals};
use tetrarch_wire::{ClusterView, GroupView, NamespaceView};

use super::Source;
use super::chunker::Chunker;
use crate::error::BackupError;
use crate::lease_rows::LeaseRows;
use crate::manifest::{Chunk, GroupRows, LateLease};
use crate::repository::Repository;
use crate::uploads::Uploads;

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
pub(crate) fn is_recorded(namespace: &NamespaceView) -> bool {
    namespace.mode == "eventual" || namespace.history != "0s"
}

/// What a backup has read so far.
pub(crate) struct BackupReader<'a> {
    repository: &'a Repository,
    uploads: Uploads,
    limiter: RateLimiter<'a>,
    pub(super) env: &'a Env,
    /// The leases of keys, without those of one key alone, which are in the same group.
    used: BTreeSet<LeaseId>,
    /// The leases that were read.
    known: BTreeSet<LeaseId>,
    /// The namespaces whose changes the nodes do not record.
    unrecorded: BTreeSet<u64>,
}

impl<'a> BackupReader<'a> {
    pub(crate) fn new(repository: &'a Repository, source: Source<'a>, env: &'a Env) -> Self {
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
    pub(crate) fn skip_unrecorded(&mut self, namespaces: &[NamespaceView]) {
        let without = namespaces.iter().filter(|namespace| !is_recorded(namespace));
        self.unrecorded = without.map(|namespace| namespace.id).collect();
    }

    /// Returns whether a key belongs to a namespace without history.
    pub(crate) fn is_unrecorded(&self, row_key: &[u8]) -> bool {
        let namespace = split_data_key(row_key).map(|(namespace, _)| namespace.0);
        namespace.is_some_and(|namespace| self.unrecorded.contains(&namespace))
    }

    /// Returns the leases of keys whose own group was read before they were granted.
    pub(crate) async fn late_leases(&self) -> Result<Vec<LateLease>, BackupError> {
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
    pub(crate) fn note(&mut self, key: &[u8], value: &Bytes) -> Result<bool, CodecError> {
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
    pub(crate) async fn group(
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
    pub(crate) fn replicas(&self, cluster: &ClusterView, group: u64) -> Vec<Client> {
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
    pub(crate) fn client(&self) -> &Client {
        &self.limiter.source.client
    }

    /// Returns where the backup comes from.
    pub(super) fn source(&self) -> &Source<'a> {
        &self.limiter.source
    }

    /// Counts bytes that were read, and waits if they came too fast.
    pub(crate) async fn received(&mut self, bytes: &Bytes, what: &str) {
        self.limiter.received(bytes, what, self.env).await;
    }

    /// Stores a chunk.
    pub(crate) async fn store(&mut self, content: Bytes) -> Result<Chunk, BackupError> {
        self.uploads.add(self.repository, content).await
    }

    /// Waits until all chunks are stored.
    pub(crate) async fn finish_uploads(&mut self) -> Result<(), BackupError> {
        self.uploads.end().await
    }
}
