//! The server of etcd's v3 API, for one namespace: gRPC and the JSON gateway on one port.
//!
//! ```text
//!   the HTTP server ---> `routes` ---> a `Call` (limits, user, audit log) ---> kv, leases, watch, elections, cluster
//!                                        '-- `protocol`: gRPC or JSON          '--> store
//! ```
//!
//! Promises: a request that is invalid gets the code and the text that etcd has for it. Rights are checked for all
//! branches of a transaction. A call that is not served names what does its job.
//! Does not know: connections and TLS, where keys are stored.
//! Relies on: `http` for the connections, the users and the audit log; `service` for routing; `admin` for the disks of other nodes.

mod call;
mod cluster;
mod convert;
mod elections;
mod failure;
mod health;
mod kv;
mod leases;
pub mod limits;
mod protocol;
mod routes;
pub mod store;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use tetrarch_http::{HttpService, OtherApi};
use tetrarch_service::SharedPermits;

pub use store::EtcdStore;

/// The settings of a listener.
#[derive(Clone, Debug)]
pub struct EtcdOptions {
    /// The namespace.
    pub namespace: Arc<str>,
    /// How often an idle watch that asks for it gets its progress.
    pub progress_every: Duration,
    /// Whether the node's native URL begins with `https://`.
    pub is_https: bool,
    /// Longest request that writes, in bytes. Other nodes may have stored longer values.
    pub request_bytes_max: usize,
    /// Most items in a list of a transaction.
    pub txn_ops_max: usize,
}

/// What all requests of a listener share.
#[derive(Debug)]
struct Listener {
    api: OtherApi,
    store: EtcdStore,
    options: EtcdOptions,
    health_watches: SharedPermits,
}

/// Creates the HTTP service of a listener.
pub fn service(api: OtherApi, store: EtcdStore, options: EtcdOptions) -> HttpService {
    let rules = api.grpc_rules(call::kind_of);
    let health_watches = SharedPermits::new(limits::HEALTH_WATCHES_MAX, 0);
    let listener = Arc::new(Listener { api, store, options, health_watches });
    HttpService::of_handler(rules, Some(listener.api.clone()), move |request| {
        listener.api.traced(&listener.options.namespace, request, |request| {
            Box::pin(routes::handle(Arc::clone(&listener), request))
        })
    })
}
