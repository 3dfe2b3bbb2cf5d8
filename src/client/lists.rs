//! The lists of leases and locks.

use super::call::Call;
use super::encoding::{Query, space_path};
use super::leases::lease_path;
use super::{Client, ClientError};
use tetrarch_wire::{LEASES_PATH, LeaseKeys, LeaseList, LockList};

impl Client {
    /// Returns a page of the leases: the first, or that of a cursor. A user who does not administer the cluster gets
    /// its own.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn leases_page(&self, cursor: Option<&str>) -> Result<LeaseList, ClientError> {
        let mut query = Query::after(LEASES_PATH.to_owned());
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Like [`Self::leases_page`], but goes without the groups that do not respond. The list is whole only if `missing`
    /// of its last page is empty.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn partial_leases_page(
        &self,
        cursor: Option<&str>,
    ) -> Result<LeaseList, ClientError> {
        let mut query = Query::after(LEASES_PATH.to_owned());
        query.add("partial", "1");
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Like [`Self::locks_page`], but goes without the groups that do not respond. The list is whole only if `missing`
    /// of its last page is empty.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the user lacks the permission `lock` for the prefix.
    pub async fn partial_locks_page(
        &self,
        ns: &str,
        prefix: &str,
        cursor: Option<&str>,
    ) -> Result<LockList, ClientError> {
        let mut query = Query::after(format!("{}/locks", space_path(ns)));
        query.add("prefix", prefix);
        query.add("partial", "1");
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Returns a page of the keys and locks of a lease: the first, or that of a cursor.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the lease has ended.
    pub async fn lease_keys_page(
        &self,
        id: &str,
        cursor: Option<&str>,
    ) -> Result<LeaseKeys, ClientError> {
        let mut query = Query::after(format!("{}/keys", lease_path(id)));
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Returns a page of the held locks whose names have a prefix: the first, or that of a cursor.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the user lacks the permission `lock` for the prefix.
    pub async fn locks_page(
        &self,
        ns: &str,
        prefix: &str,
        cursor: Option<&str>,
    ) -> Result<LockList, ClientError> {
        let mut query = Query::after(format!("{}/locks", space_path(ns)));
        query.add("prefix", prefix);
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }
}
