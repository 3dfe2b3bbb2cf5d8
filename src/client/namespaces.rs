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
//! let space = client.create_namespace(&wanted).await?;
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
    NamespaceCreateOrder, NamespaceDeleted, NamespaceDetails, NamespaceDetailsDocument,
    NamespaceDetailsList, NamespaceDocumentList, NamespaceView, NamespacesView,
};

impl Client {
    /// All namespaces, by name.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn namespaces(&self) -> Result<Vec<NamespaceView>, ClientError> {
        let answer = self.call(Call::read(NAMESPACES_PATH.to_owned())).await?;
        Ok(answer.json::<NamespacesView>()?.namespaces)
    }

    /// Returns what [`Client::namespaces`] returns, and the revision floors.
    ///
    /// # Errors
    ///
    /// As [`Client::namespaces`].
    pub async fn namespaces_with_details(&self) -> Result<Vec<NamespaceDetails>, ClientError> {
        let answer = self.call(Call::read(NAMESPACES_PATH.to_owned())).await?;
        Ok(answer.json::<NamespaceDetailsList>()?.namespaces)
    }

    /// Returns what [`Client::namespaces_with_details`] returns, and the homes.
    ///
    /// # Errors
    ///
    /// As [`Client::namespaces`].
    pub async fn namespace_documents(&self) -> Result<Vec<NamespaceDetailsDocument>, ClientError> {
        let answer = self.call(Call::read(NAMESPACES_PATH.to_owned())).await?;
        Ok(answer.json::<NamespaceDocumentList>()?.namespaces)
    }

    /// One namespace.
    ///
    /// # Errors
    ///
    /// 404 `namespace_not_found` when there is none.
    pub async fn namespace(&self, name: &str) -> Result<NamespaceView, ClientError> {
        self.call(Call::read(path(name))).await?.json()
    }

    /// Returns what [`Client::namespace`] returns, and the revision floor.
    ///
    /// # Errors
    ///
    /// As [`Client::namespace`].
    pub async fn namespace_with_details(
        &self,
        name: &str,
    ) -> Result<NamespaceDetails, ClientError> {
        self.call(Call::read(path(name))).await?.json()
    }

    /// Returns the whole description of a namespace, with its home.
    ///
    /// # Errors
    ///
    /// As [`Client::namespace`].
    pub async fn namespace_document(
        &self,
        name: &str,
    ) -> Result<NamespaceDetailsDocument, ClientError> {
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
    ) -> Result<NamespaceView, ClientError> {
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
    ) -> Result<NamespaceDetailsDocument, ClientError> {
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
    ) -> Result<NamespaceDetailsDocument, ClientError> {
        self.change_namespace_and_home(name, &NamespaceChange::default(), home).await
    }

    /// Does what [`Client::change_namespace`] and [`Client::set_home`] do, in one change.
    ///
    /// # Errors
    ///
    /// As [`Client::set_home`].
    pub async fn change_namespace_and_home(
        &self,
        name: &str,
        change: &NamespaceChange,
        home: &HomeSettings,
    ) -> Result<NamespaceDetailsDocument, ClientError> {
        let order = NamespaceChangeOrder::new(change.clone(), home.clone());
        let mut call = self.space_call(Method::PATCH, path(name)).json(&order);
        call.needs_body = true;
        self.call(call).await?.json()
    }

    /// Changes a namespace's settings.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn change_namespace(
        &self,
        name: &str,
        change: &NamespaceChange,
    ) -> Result<NamespaceView, ClientError> {
        let mut call = self.space_call(Method::PATCH, path(name)).json(change);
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
