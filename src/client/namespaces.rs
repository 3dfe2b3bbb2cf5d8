//! Namespaces: create, list, change, delete.
//!
//! Promises: creating a namespace again with the same settings succeeds; with other settings it is
//! an error.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use tetrarch::client::Client;
//! use tetrarch::wire::NamespaceCreate;
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let wanted = NamespaceCreate { name: "carts".into(), ..NamespaceCreate::default() };
//! let space = client.create_namespace(&wanted).await?.view;
//! println!("{} holds {} keys", space.name, space.keys.unwrap_or_default());
//! client.delete_namespace("carts").await?;
//! # Ok(()) }
//! ```

use hyper::Method;

use super::call::{Call, Idempotency};
use super::encoding::segment;
use super::{Client, ClientError};
use tetrarch_wire::{
    HomeSettings, NAMESPACES_PATH, NamespaceChange, NamespaceChangeOrder, NamespaceCreate,
    NamespaceCreateOrder, NamespaceDeleted, NamespaceDocument, NamespacesView,
};

impl Client {
    /// Returns all namespaces by name, with their homes, but without the bytes of their history and overhead.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn namespaces(&self) -> Result<Vec<NamespaceDocument>, ClientError> {
        let answer = self.call(Call::read(NAMESPACES_PATH.to_owned())).await?;
        Ok(answer.json::<NamespacesView>()?.namespaces)
    }

    /// Returns the whole description of a namespace, with its home.
    ///
    /// # Errors
    ///
    /// 404 `namespace_not_found` when there is none.
    pub async fn namespace_document(&self, name: &str) -> Result<NamespaceDocument, ClientError> {
        self.call(Call::read(path(name))).await?.json()
    }

    /// Creates a namespace.
    ///
    /// # Errors
    ///
    /// 409 `namespace_exists` when a namespace of this name has other settings.
    pub async fn create_namespace(
        &self,
        wanted: &NamespaceCreate,
    ) -> Result<NamespaceDocument, ClientError> {
        let call = self.space_call(Method::POST, NAMESPACES_PATH.to_owned());
        self.call(call.json(wanted)).await?.json()
    }

    /// Creates a namespace with a home: a group of its own, whose voters are all in one zone.
    ///
    /// # Errors
    ///
    /// As [`Client::create_namespace`]; 403 `forbidden` unless the user administers the cluster; 409 `refused` when
    /// the zone has too few nodes.
    pub async fn create_home(
        &self,
        wanted: &NamespaceCreate,
        home: &HomeSettings,
    ) -> Result<NamespaceDocument, ClientError> {
        let order = NamespaceCreateOrder::new(wanted.clone(), home.clone());
        let call = self.space_call(Method::POST, NAMESPACES_PATH.to_owned());
        self.call(call.json(&order)).await?.json()
    }

    /// Changes the zone or the read zones of a home. A move goes on in the background, for as long as
    /// [`Client::namespace_document`] shows `moving`.
    ///
    /// # Errors
    ///
    /// As [`Client::create_home`]; 400 when the namespace has no home.
    pub async fn set_home(
        &self,
        name: &str,
        home: &HomeSettings,
    ) -> Result<NamespaceDocument, ClientError> {
        self.change_namespace(name, &NamespaceChange::default(), home).await
    }

    /// Changes the settings of a namespace and of its home in one step. Fields that are `None` stay as they are.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; for a change of the home as [`Client::set_home`].
    pub async fn change_namespace(
        &self,
        name: &str,
        change: &NamespaceChange,
        home: &HomeSettings,
    ) -> Result<NamespaceDocument, ClientError> {
        let order = NamespaceChangeOrder::new(change.clone(), home.clone());
        let mut call = self.space_call(Method::PATCH, path(name)).json(&order);
        call.needs_body = true;
        self.call(call).await?.json()
    }

    /// Deletes a namespace with all its keys. When this returns, no client sees it any more; its
    /// rows are purged afterwards.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_namespace(&self, name: &str) -> Result<(), ClientError> {
        let call = self.space_call(Method::DELETE, path(name));
        self.call(call).await?.check_json::<NamespaceDeleted>()
    }

    fn space_call(&self, method: Method, path: String) -> Call<'static> {
        Call::new(method, path, Idempotency::Generated.repeat(&self.inner.env))
    }
}

pub(super) fn path(name: &str) -> String {
    format!("{NAMESPACES_PATH}/{}", segment(name))
}
