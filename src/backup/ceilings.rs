//! The ceilings in a backup, and their way back into a cluster.
//!
//! A *ceiling* is a quota on the sum of all namespaces whose names match a pattern. It belongs to none of them.
//!
//! Promises: a restore of everything sets the ceilings that the cluster lacks, and changes no other. A restore of
//! chosen namespaces sets none, since that would limit others too, but names those that they had.

use std::collections::BTreeMap;

use tetrarch_client::{Client, ClientError};
use tetrarch_placement::matches_pattern;
use tetrarch_runtime::{CollectBTree, boxed};

use super::error::{BackupError, failed};
use super::manifest::{Manifest, Selection};

pub(super) const NOT_READ: &str = "cannot read the cluster's ceilings";

/// The bytes of each ceiling, by its pattern.
type Ceilings = BTreeMap<String, u64>;

/// Reads the ceilings of a cluster.
pub(super) async fn read(client: &Client) -> Result<Ceilings, ClientError> {
    let all = client.ceilings().await?;
    Ok(all.into_iter().map(|one| (one.pattern, one.bytes)).collect_btree())
}

/// Sets the ceilings of a backup that a cluster lacks, after a restore of all namespaces. After one of a selection, it
/// returns a warning for each of them that would limit a restored namespace.
///
/// # Errors
///
/// When the cluster refuses one, or does not answer.
#[boxed]
pub async fn restore_ceilings(
    backup: &Manifest,
    selection: &Selection,
    client: &Client,
) -> Result<Vec<String>, BackupError> {
    let mut saved =
        backup.access.as_ref().map(|access| access.ceilings.clone()).unwrap_or_default();
    let limits = |pattern: &str| {
        let keeps_it = |(name, target): (&String, &String)| {
            matches_pattern(pattern, name) && matches_pattern(pattern, target)
        };
        selection.is_empty() || selection.iter().any(keeps_it)
    };
    saved.retain(|pattern, _| limits(pattern));
    if saved.is_empty() {
        return Ok(Vec::new());
    }
    let present = read(client).await.map_err(failed(&not_restored(&saved)))?;
    saved.retain(|pattern, _| !present.contains_key(pattern));
    if !selection.is_empty() {
        return Ok(Vec::from_iter((!saved.is_empty()).then(|| not_restored(&saved))));
    }
    for (pattern, bytes) in &saved {
        client.set_ceiling(pattern, Some(*bytes)).await.map_err(failed(&not_restored(&saved)))?;
    }
    Ok(Vec::new())
}

fn not_restored(ceilings: &Ceilings) -> String {
    let command = |(pattern, bytes)| format!("`tetrarch cluster ceiling '{pattern}' {bytes}`");
    let commands: Vec<String> = ceilings.iter().map(command).collect();
    format!(
        "the namespaces are restored, but not their ceilings; an administrator sets those that the cluster lacks \
         with {}",
        commands.join(", ")
    )
}
