//! Reads and sets the name of the cluster.

use crate::Admin;
use tetrarch_placement::{CatalogCommand, check_cluster_name};
use tetrarch_runtime::boxed;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::{CatalogChange, Context};

impl Admin {
    /// Returns the name of the cluster, as far as this node knows it.
    pub fn cluster_name(&self) -> Option<String> {
        self.service.catalog().map(|catalog| catalog.name.clone()).filter(|name| !name.is_empty())
    }

    /// Returns the name of the cluster, with every change that was acknowledged before.
    ///
    /// # Errors
    ///
    /// When the system group does not respond in time.
    #[boxed]
    pub async fn newest_cluster_name(
        &self,
        context: &Context,
    ) -> Result<Option<String>, ServiceError> {
        let name = self.service.newest_routes(context).await?.catalog.name.clone();
        Ok(Some(name).filter(|name| !name.is_empty()))
    }

    /// Names the cluster, or with an empty text removes its name. Returns the epoch of the change.
    ///
    /// # Errors
    ///
    /// When the name is invalid.
    #[boxed]
    pub async fn set_cluster_name(
        &self,
        name: String,
        context: &Context,
    ) -> Result<CatalogChange, ServiceError> {
        check_cluster_name(&name).map_err(|reason| ErrorKind::Invalid { reason })?;
        self.service.change(&CatalogCommand::SetName(name), context).await
    }
}
