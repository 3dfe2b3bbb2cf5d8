//! Reads the rows of a group into chunks.
//!
//! Promises: the rows come from one whole stream of one replica. After a stream has broken off, the group
//! is read again from its beginning, first at another replica.

use std::collections::BTreeMap;

use tetrarch_model::rows::{LEASE, split_data_key};
use tetrarch_runtime::causes;
use tetrarch_storage::checkpoint::{RowPart, RowReader, RowTotals};
use tetrarch_wire::NamespaceView;

use super::chunker::Chunker;
use super::download::Download;
use super::reader::BackupReader;
use crate::error::BackupError;
use crate::lease_rows::LeaseRows;
use crate::manifest::{GroupRows, HighestRevision};
use crate::retry::{RetryBudget, is_retryable_read};

impl BackupReader<'_> {
    /// Stores the rows of a group.
    pub(crate) async fn group(&mut self, group: u64) -> Result<GroupRows, BackupError> {
        let mut budget = RetryBudget::for_read(self.env);
        // The index of the rows is known only after their checkpoint is written, which may take long.
        if let Some(view) = self.nodes.view.groups.iter().find(|view| view.id == group) {
            self.holds.expect_rows(group, view.committed);
        }
        loop {
            let (mut errors, mut has_broken) = (Vec::new(), false);
            for route in self.nodes.replicas(group).await {
                let mut download = match route.client.group_rows(group).await {
                    Ok(rows) => Download::new(rows.into_stream()),
                    Err(error) => {
                        self.nodes.note_failure(&route, Some(&error));
                        errors.push(error);
                        continue;
                    }
                };
                let error = match self.store_rows(group, &mut download).await {
                    Err(error @ (BackupError::Group { .. } | BackupError::Rows { .. })) => error,
                    stored => return stored,
                };
                if !budget.allows_break(download.bytes) {
                    return Err(error);
                }
                drop(download);
                has_broken = true;
                self.nodes.note_failure(&route, None);
                let cause = std::error::Error::source(&error);
                let cause = cause.map_or_else(|| "their end is missing".to_owned(), causes);
                self.warn(&format!(
                    "the rows of group {group} were interrupted, and are read again: {cause}"
                ));
                // The next stream does not wait for the chunks of this one.
                self.finish_uploads().await?;
            }
            if !(has_broken || errors.iter().any(is_retryable_read)) || !budget.pause().await {
                return Err(BackupError::unreadable(group, errors));
            }
            self.nodes.start_over_for(group).await?;
        }
    }

    /// Returns the number of stored keys of these namespaces. The groups also have rows of others: of those that
    /// are being restored, deleted or switched.
    pub(super) fn keys_of(&self, namespaces: &[NamespaceView]) -> u64 {
        let of_group = |counts: &BTreeMap<u64, u64>| -> u64 {
            namespaces.iter().filter_map(|namespace| counts.get(&namespace.id)).sum()
        };
        self.key_counts.values().map(of_group).sum()
    }

    /// Counts a stored row of a group.
    fn count(&mut self, group: u64, row_key: &[u8]) {
        if let Some((namespace, _)) = split_data_key(row_key) {
            *self.key_counts.entry(group).or_default().entry(namespace.0).or_default() += 1;
        }
    }

    /// Stores the rows of one stream.
    async fn store_rows(
        &mut self,
        group: u64,
        download: &mut Download,
    ) -> Result<GroupRows, BackupError> {
        let what = format!("group {group}");
        let lost = |source| BackupError::Rows { group, source };
        let damaged = |source| BackupError::Row { group, source };
        let mut reader = RowReader::default();
        self.key_counts.remove(&group);
        let mut stored = GroupRows {
            group,
            applied: 0,
            highest_revision: None,
            lease_clock_ms: None,
            rows: 0,
            digest: 0,
            keys: Vec::new(),
            leases: Vec::new(),
        };
        let (mut keys, mut leases) = (Chunker::default(), Chunker::default());
        let (mut kept, mut lease_rows) = (RowTotals::default(), LeaseRows::default());
        let (mut highest, mut is_whole) = (HighestRevision::default(), false);
        while !is_whole {
            let read = download.next().await;
            let read = read.map_err(|source| BackupError::Group { group, source })?;
            let bytes = read.ok_or_else(|| lost(None))?;
            reader.push(&bytes);
            while let Some(part) = reader.part().map_err(|error| lost(Some(error)))? {
                match part {
                    RowPart::Head { applied, .. } => {
                        stored.applied = applied;
                        self.holds.need(group, applied);
                    }
                    RowPart::Rows(rows) => {
                        for (key, value) in rows {
                            let lease = lease_rows.add(&key, &value).map_err(damaged)?;
                            highest.add_row(&key, &value).map_err(damaged)?;
                            let is_kept = self.note(&key, &value).map_err(damaged)?;
                            let (value, chunker, chunks) = match lease {
                                Some(lease) => (lease, &mut leases, &mut stored.leases),
                                None if !is_kept || key.first() == Some(&LEASE) => continue,
                                None => (value, &mut keys, &mut stored.keys),
                            };
                            kept.add(&key, &value);
                            self.count(group, &key);
                            if let Some(chunk) = chunker.add(&key, &value) {
                                chunks.push(download.during(self.store(chunk)).await?);
                            }
                        }
                    }
                    RowPart::End(_) => is_whole = true,
                }
            }
            // This pauses for the rate limit, so the hold on the index of the rows comes first.
            self.received(&bytes, &what).await;
        }
        // The node frees its permit, and the connection can be used again. The rows are whole in any case.
        drop(download.next().await);
        stored.lease_clock_ms = Some(lease_rows.clock_ms());
        for (key, value) in lease_rows.into_rows() {
            kept.add(&key, &value);
            if let Some(chunk) = leases.add(&key, &value) {
                stored.leases.push(self.store(chunk).await?);
            }
        }
        for (chunker, chunks) in [(keys, &mut stored.keys), (leases, &mut stored.leases)] {
            if let Some(chunk) = chunker.rest() {
                chunks.push(self.store(chunk).await?);
            }
        }
        stored.highest_revision = highest.at(stored.applied);
        (stored.rows, stored.digest) = (kept.rows, kept.digest);
        Ok(stored)
    }
}
