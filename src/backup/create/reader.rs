//! What all reads of a backup share: the nodes, the uploads, the rate, and the leases that were seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use tetrarch_client::Client;
use tetrarch_model::codec::CodecError;
use tetrarch_model::rows::{DATA, LEASE, split_data_key, split_lease_key};
use tetrarch_model::{LeaseId, LeaseRow, Row};
use tetrarch_placement::Feature;
use tetrarch_runtime::{CollectBTree, Env};
use tetrarch_wire::NamespaceView;

use super::Source;
use super::holds::Holds;
use super::homes::HomeGroups;
use super::nodes::Nodes;
use crate::error::BackupError;
use crate::gaps::Gap;
use crate::limits::UNHELD_CHANGES_KEPT_MIN;
use crate::manifest::{Chunk, LateLease, is_recorded};
use crate::repository::Repository;
use crate::retry::retry_read;
use crate::uploads::Uploads;

/// Keeps a backup within its bytes a second, and reports its progress.
struct RateLimiter<'a> {
    source: Source<'a>,
    began: tetrarch_runtime::Instant,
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

/// What a backup has read so far.
pub(crate) struct BackupReader<'a> {
    repository: &'a Repository,
    uploads: Uploads,
    limiter: RateLimiter<'a>,
    pub(crate) env: &'a Env,
    pub(crate) nodes: Nodes,
    /// The leases of keys, without those of one key alone and those of homes, which are in the same group.
    used: BTreeSet<LeaseId>,
    /// The leases that were read, also without those: there may be one for each key.
    known: BTreeSet<LeaseId>,
    /// The namespaces whose changes the nodes do not record.
    unrecorded: BTreeSet<u64>,
    /// During a partial backup, the only namespaces whose keys are stored.
    pub(super) only: Option<BTreeSet<u64>>,
    /// Whether all nodes can read a restore point with the first copy of a namespace.
    pub(crate) allows_copies: bool,
    /// The number of stored keys, by group and namespace.
    pub(super) key_counts: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// What the backup is known to lack.
    pub(crate) gaps: Vec<Gap>,
    pub(super) homes: HomeGroups,
    pub(crate) holds: Holds,
    /// Whether all nodes hold changes for a backup.
    has_holds: bool,
}

impl<'a> BackupReader<'a> {
    /// Reads the state of the cluster. All further requests go only to that cluster.
    pub(crate) async fn open(
        repository: &'a Repository,
        source: Source<'a>,
        env: &'a Env,
    ) -> Result<Self, BackupError> {
        let nodes = Nodes::open(source.client.clone(), env).await?;
        let time =
            retry_read("cannot read the cluster's format", env, || nodes.client.cluster_time())
                .await?;
        Ok(Self {
            nodes,
            allows_copies: time.format >= Feature::PointCopies.min_format(),
            repository,
            uploads: Uploads::default(),
            limiter: RateLimiter::new(source, env),
            env,
            used: BTreeSet::new(),
            known: BTreeSet::new(),
            unrecorded: BTreeSet::new(),
            only: None,
            key_counts: BTreeMap::new(),
            gaps: Vec::new(),
            homes: HomeGroups::new(env),
            holds: Holds::default(),
            has_holds: time.format >= Feature::HeldChanges.min_format(),
        })
    }

    /// Returns whether rows that are read again would lose their changes again: the nodes may hold none, and the limit
    /// of bytes a second allows no faster pass.
    pub(crate) fn is_too_slow_for_history(&self) -> bool {
        let RateLimiter { source, bytes, .. } = &self.limiter;
        let least_s = source.bytes_per_second.map_or(0, |limit| bytes / limit.max(1));
        !self.has_holds && Duration::from_secs(least_s) > UNHELD_CHANGES_KEPT_MIN
    }

    /// Lists the namespaces.
    pub(crate) async fn namespaces(&self) -> Result<Vec<NamespaceView>, BackupError> {
        let what = "cannot list the namespaces";
        let documents = retry_read(what, self.env, || self.client().namespaces()).await?;
        Ok(documents.into_iter().map(|document| document.view).collect())
    }

    /// Tells the user of something that does not end the backup.
    pub(crate) fn warn(&self, text: &str) {
        (self.limiter.source.warn)(text);
    }

    /// Tells the user what the backup lacks and what to do, and keeps the gap for the manifest.
    pub(super) fn add_gap(&mut self, gap: Gap, advice: &str) {
        self.warn(&format!("the backup {}{advice}", gap.text));
        self.gaps.push(gap);
    }

    /// Ignores the changes of namespaces without history from now on: not all of them are recorded.
    pub(crate) fn skip_unrecorded(&mut self, namespaces: &[NamespaceView]) {
        let without = namespaces.iter().filter(|namespace| !is_recorded(namespace));
        self.unrecorded = without.map(|namespace| namespace.id).collect_btree();
    }

    /// Follows only the changes that were all recorded between two lists of the namespaces. The cluster
    /// records those of every spread namespace, also without a history.
    pub(crate) fn follow_recorded(&mut self, first: &[NamespaceView], last: &[NamespaceView]) {
        let is_followed = |one: &NamespaceView| is_recorded(one) || one.layout == "spread";
        let without = first.iter().chain(last).filter(|namespace| !is_followed(namespace));
        self.unrecorded = without.map(|namespace| namespace.id).collect_btree();
    }

    /// Returns whether the changes of a key are not stored: its namespace has no history, or is not wanted.
    pub(crate) fn skips_changes_of(&self, row_key: &[u8]) -> bool {
        let namespace = split_data_key(row_key).map(|(namespace, _)| namespace.0);
        namespace.is_some_and(|namespace| self.unrecorded.contains(&namespace))
            || self.is_unwanted(row_key)
    }

    /// Returns whether a key belongs to a namespace that a partial backup leaves out.
    fn is_unwanted(&self, row_key: &[u8]) -> bool {
        match (&self.only, split_data_key(row_key)) {
            (Some(only), Some((namespace, _))) => !only.contains(&namespace.0),
            _ => false,
        }
    }

    /// Returns the leases of keys whose own group was read before they were granted.
    pub(crate) async fn late_leases(&self) -> Result<Vec<LateLease>, BackupError> {
        let mut late = Vec::new();
        for id in self.used.difference(&self.known) {
            let (what, name) = (format!("cannot read the lease {id}"), id.to_string());
            match retry_read(&what, self.env, || self.client().lease(&name)).await {
                Ok(lease) => late.push(LateLease { id: id.0, ttl_ms: lease.ttl_ms }),
                // It has ended. A restore warns if a key has it.
                Err(BackupError::Cluster { source, .. }) if source.is_missing_lease() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(late)
    }

    /// Notes the lease of a key, or a lease. Returns `false` for a row that is unwanted, or serves only this cluster.
    pub(crate) fn note(&mut self, key: &[u8], value: &Bytes) -> Result<bool, CodecError> {
        match key.first() {
            Some(&DATA) if !self.is_unwanted(key) => {
                let lease = Row::decode(value)?.lease;
                self.used.extend(lease.filter(|lease| !lease.is_own() && !lease.is_of_home()));
            }
            Some(&LEASE) => {
                let is_remote = LeaseRow::decode(value)?.remote;
                self.known.extend(split_lease_key(key).filter(|id| !is_remote && !id.is_own()));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the client of the endpoints, which is bound to the cluster.
    pub(crate) fn client(&self) -> &Client {
        &self.nodes.client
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

    /// Waits for the uploads that still run after a failure.
    pub(crate) async fn drain_uploads(&mut self) {
        self.uploads.drain().await;
    }
}
