//! Lists and sets ceilings: quotas on the sum of all namespaces whose names match a pattern.

use tetrarch_placement::{Catalog, CatalogCommand, Mode, check_ceiling_pattern, matches_pattern};
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::quota::Charge;
use tetrarch_service::{CatalogChange, Context, Service};

/// A ceiling, with the usage that counts against it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ceiling {
    /// The names of the namespaces; `*` matches any characters.
    pub pattern: String,
    /// The limit.
    pub bytes: u64,
    /// What these namespaces store, about a second ago.
    pub charge: Charge,
}

/// The ceilings of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Ceilings<'a>(pub &'a Service);

impl Ceilings<'_> {
    /// Returns the ceilings that a catalog defines, each with its present usage.
    pub fn of(self, catalog: &Catalog) -> Vec<Ceiling> {
        let with_charge = |(pattern, bytes): (&String, &u64)| Ceiling {
            pattern: pattern.clone(),
            bytes: *bytes,
            charge: self.0.usage().ceiling_charge(pattern),
        };
        catalog.ceilings.iter().map(with_charge).collect()
    }

    /// Returns the namespaces under a ceiling of which a group has not reported its usage.
    pub fn unreported(self, catalog: &Catalog, pattern: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (name, entry) in &catalog.namespaces {
            let has_groups = entry.mode == Mode::Linearizable;
            if has_groups && matches_pattern(pattern, name) && !self.0.usage().is_reported(entry.id)
            {
                names.push(name.clone());
            }
        }
        names
    }

    /// Sets a ceiling, or removes it. Repeating it is harmless.
    ///
    /// # Errors
    ///
    /// When the pattern is invalid, or there are too many ceilings.
    #[boxed]
    pub async fn set(
        &self,
        pattern: String,
        bytes: Option<u64>,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        check_ceiling_pattern(&pattern).map_err(|reason| ErrorKind::Invalid { reason })?;
        self.0.change(&CatalogCommand::SetCeiling { pattern, bytes }, context).await
    }
}
