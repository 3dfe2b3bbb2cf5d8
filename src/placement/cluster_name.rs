//! The name of the cluster, by which people tell it from others. No program relies on it.

use super::catalog::Catalog;
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use crate::limits::CLUSTER_NAME_BYTES_MAX;

/// Checks the name of a cluster; an empty one is none.
///
/// # Errors
///
/// The reason why no cluster can have it.
pub fn check_cluster_name(name: &str) -> Result<(), String> {
    // Not `is_control`: every replica must decide alike, whatever its version of Unicode.
    let is_control = |it: char| matches!(it, '\0'..='\x1f' | '\x7f'..='\u{9f}');
    if name.len() > CLUSTER_NAME_BYTES_MAX || name.chars().any(is_control) {
        return Err(format!(
            "the name of a cluster has at most {CLUSTER_NAME_BYTES_MAX} bytes, and no control character"
        ));
    }
    Ok(())
}

impl Catalog {
    pub(super) fn set_name(&mut self, name: &str) -> Result<Change, CatalogRejection> {
        if let Err(reason) = check_cluster_name(name) {
            return refuse(RejectionCode::Invalid, reason);
        }
        let before = std::mem::replace(&mut self.name, name.to_owned());
        Ok(if before == name { Change::None } else { Change::Made })
    }
}
