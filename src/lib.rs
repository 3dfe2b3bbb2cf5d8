//! Tetrarch: a replicated key-value store over HTTP in which every node leads part of the writes.
//!
//! Programs use [`client`], which the package `tetrarch-client` offers without the server; [`app`] runs a
//! node.
//!
//! The layers of the server are packages of their own below `src/`, named here so that tests and tools
//! find all of them in one place; a package can only import from those that its manifest names. Apart from
//! [`client`] and [`runtime::Env`] they may change in any release.

pub mod app;

#[doc(inline)]
pub use tetrarch_admin as admin;
#[doc(inline)]
pub use tetrarch_bench as bench;
#[doc(inline)]
pub use tetrarch_cli as cli;
#[doc(inline)]
pub use tetrarch_client as client;
#[doc(inline)]
pub use tetrarch_config as config;
#[doc(inline)]
pub use tetrarch_consensus as consensus;
#[doc(inline)]
pub use tetrarch_etcd as etcd;
#[doc(inline)]
pub use tetrarch_eventual as eventual;
#[doc(inline)]
pub use tetrarch_http as http;
#[doc(inline)]
pub use tetrarch_jobs as jobs;
#[doc(inline)]
pub use tetrarch_local_cluster as local_cluster;
#[doc(inline)]
pub use tetrarch_model as model;
#[doc(inline)]
pub use tetrarch_peer as peer;
#[doc(inline)]
pub use tetrarch_placement as placement;
#[doc(inline)]
pub use tetrarch_runtime as runtime;
#[doc(inline)]
pub use tetrarch_service as service;
#[doc(inline)]
pub use tetrarch_storage as storage;
#[doc(inline)]
pub use tetrarch_tls as tls;
#[doc(inline)]
pub use tetrarch_wire as wire;
