//! Starts the cluster of a scenario, and its drivers.

use std::path::Path;

use serde_json::json;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::runtime::Env;
use tetrarch::wire::TokenRequest;

use super::driver::Driver;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::GIVE_UP_AFTER;
use crate::tls;

/// The cluster that a scenario needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    OneNode,
    ThreeNodes,
    /// Three nodes that are frozen, killed or resharded.
    FailingNodes,
    /// One node that requires TLS and tokens.
    Secure,
}

impl Setup {
    /// Starts the cluster and these drivers. Certificates go below `files`.
    pub(super) async fn start(
        self,
        names: &[&'static str],
        files: &Path,
    ) -> (Cluster, Vec<Driver>) {
        let shape = match self {
            Self::ThreeNodes | Self::FailingNodes => Shape::default(),
            Self::OneNode | Self::Secure => Shape::one_node(),
        };
        let mut cluster = Cluster::start(&shape).await;
        let addresses = Vec::from_iter(cluster.ids().iter().map(|id| cluster.node(*id).address()));
        let mut env = json!({"TETRARCH_ENDPOINTS": addresses.join(",")});
        let admin = if self == Self::Secure {
            let directory = tls::authority(&files.join("certs"));
            env["TETRARCH_CA_FILE"] = json!(directory.authority());
            cluster.terminate(1).await;
            cluster.node_mut(1).set_flags(tls::flags(&tls::certificate(&directory, 1), "required"));
            cluster.restart(1);
            let client = tls::client(&directory, vec![tls::secure(&cluster.url(1))]);
            tls::wait_ready(&client, cluster.node_mut(1)).await;
            let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
            let created = client.require_auth(&request).await.unwrap();
            client.with_token(&created.token).unwrap()
        } else {
            client(cluster.all_urls())
        };
        let mut drivers = Vec::new();
        for &name in names {
            let driver = Driver::start(name, env.clone(), admin.clone()).await;
            driver.create_namespace(json!({"name": name, "history": "10m"})).await;
            drivers.push(driver);
        }
        (cluster, drivers)
    }
}

/// Returns a client of the runner that uses only these endpoints.
pub(super) fn client(endpoints: Vec<String>) -> Client {
    let options = ClientOptions { endpoints, timeout: GIVE_UP_AFTER, pinned: true };
    Client::new(options, &Env::system()).unwrap()
}
