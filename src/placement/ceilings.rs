//! Ceilings: quotas on the sum of all namespaces whose names match a pattern.
//!
//! Why they exist: the administrator of a namespace can remove its quota, and create further namespaces without one.
//! Only an administrator of the cluster sets a ceiling, and it also covers namespaces that are created later.
//!
//! Relies on each node to enforce them, from the usage that it knows.

use super::access::matches_pattern;
use super::catalog::{Catalog, NamespaceEntry};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use crate::limits::{CEILINGS_MAX, NAMESPACE_NAME_BYTES_MAX};

/// Checks the pattern of a ceiling.
///
/// # Errors
///
/// The reason why no ceiling can have it.
pub fn check_ceiling_pattern(pattern: &str) -> Result<(), String> {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-*".contains(&byte);
    if (1..=NAMESPACE_NAME_BYTES_MAX).contains(&pattern.len()) && pattern.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "the pattern of a ceiling has 1 to {NAMESPACE_NAME_BYTES_MAX} of a-z, 0-9, '.', '_', '-' and '*', such as \
         \"team-*\""
    ))
}

impl Catalog {
    /// Returns the patterns of the ceilings that cover a namespace.
    pub fn ceilings_over<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a String> {
        self.ceilings.keys().filter(move |pattern| matches_pattern(pattern, name))
    }

    /// Returns whether a namespace has a quota or a ceiling.
    pub fn is_limited(&self, name: &str, entry: &NamespaceEntry) -> bool {
        entry.quota.is_some() || self.ceilings_over(name).next().is_some()
    }

    pub(super) fn set_ceiling(
        &mut self,
        pattern: &str,
        bytes: Option<u64>,
    ) -> Result<Change, CatalogRejection> {
        if let Err(reason) = check_ceiling_pattern(pattern) {
            return refuse(RejectionCode::Invalid, reason);
        }
        let before = self.ceilings.get(pattern).copied();
        match bytes {
            _ if bytes == before => return Ok(Change::None),
            Some(_) if before.is_none() && self.ceilings.len() >= CEILINGS_MAX => {
                let reason = format!(
                    "a cluster has at most {CEILINGS_MAX} ceilings: remove one, or use a pattern with `*`"
                );
                return refuse(RejectionCode::TooMany, reason);
            }
            Some(bytes) => self.ceilings.insert(pattern.to_owned(), bytes),
            None => self.ceilings.remove(pattern),
        };
        Ok(Change::Made)
    }
}
