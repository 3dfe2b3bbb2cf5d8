//! Starts the cluster of a scenario, and its drivers.

use std::path::Path;

use serde_json::json;
use tetrarch::client::{Client, ClientOptions};
use tetrarch::runtime::Env;
use tetrarch::tls::CertificateDirectory;
use tetrarch::wire::{HomeSettings, RoleChange, TokenRequest, UserChange};

use super::driver::Driver;
use super::regions;
use crate::security::tls;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::GIVE_UP_AFTER;

/// The cluster that a scenario needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    OneNode,
    ThreeNodes,
    /// Three nodes that are frozen, killed or resharded.
    FailingNodes,
    /// Three nodes in the zone `eu`, which is the home of each driver's namespace, and node 4 in `us`.
    Home,
    /// Seven nodes in three regions that require TLS and tokens. The homes and the endpoints are in `eu`.
    Regions,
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
        let shape = self.shape();
        let mut cluster = Cluster::start(&shape).await;
        let endpoints = if self == Self::Regions { regions::EU.to_vec() } else { cluster.ids() };
        let addresses = Vec::from_iter(endpoints.iter().map(|id| cluster.node(*id).address()));
        let mut env = json!({"TETRARCH_ENDPOINTS": addresses.join(",")});
        let admin = if matches!(self, Self::Secure | Self::Regions) {
            let directory = tls::authority(&files.join("certs"));
            env["TETRARCH_CA_FILE"] = json!(directory.authority());
            require_tls_and_tokens(&mut cluster, &shape, &directory, &endpoints).await
        } else {
            client(cluster.all_urls())
        };
        let mut drivers = Vec::new();
        for &name in names {
            let settings = json!({"name": name, "history": "10m"});
            let settings = serde_json::from_value(settings).unwrap();
            if matches!(self, Self::Home | Self::Regions) {
                let home = HomeSettings { home: Some("eu".to_owned()), read_zones: None };
                admin.create_home(&settings, &home).await.unwrap();
            } else {
                admin.create_namespace(&settings).await.unwrap();
            }
            if self == Self::Regions {
                env["TETRARCH_TOKEN"] = json!(create_token(&admin, name).await);
            }
            drivers.push(Driver::start(name, env.clone(), admin.clone()).await);
        }
        (cluster, drivers)
    }

    fn shape(self) -> Shape {
        match self {
            Self::ThreeNodes | Self::FailingNodes => Shape::default(),
            Self::OneNode | Self::Secure => Shape::one_node(),
            Self::Home => {
                let zones = ["eu", "eu", "eu", "us"].map(str::to_owned).into();
                Shape { founders: 4, zones, ..Shape::steady() }
            }
            Self::Regions => Shape {
                founders: regions::ZONES.len() as u64,
                zones: regions::ZONES.map(str::to_owned).into(),
                groups: Some(1),
                flags: vec!["--lab-seed", "1"],
                ..Shape::default()
            },
        }
    }
}

/// Restarts the cluster with TLS, requires tokens, and returns the client of an administrator.
async fn require_tls_and_tokens(
    cluster: &mut Cluster,
    shape: &Shape,
    directory: &CertificateDirectory,
    endpoints: &[u64],
) -> Client {
    cluster.terminate_all().await;
    let mut zones = shape.zones.iter();
    for id in cluster.ids() {
        let mut flags = tls::flags(&tls::certificate(directory, id), "required");
        flags.extend(shape.flags.iter().map(|flag| (*flag).to_owned()));
        flags.extend(zones.next().map(|zone| format!("--zone={zone}")));
        cluster.node_mut(id).set_flags(flags);
    }
    cluster.restart_all();
    let urls = endpoints.iter().map(|id| tls::secure(&cluster.url(*id)));
    let client = tls::client(directory, urls.collect());
    for id in cluster.ids() {
        tls::wait_ready(&client, cluster.node_mut(id)).await;
    }
    let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
    let created = client.require_auth(&request).await.unwrap();
    client.with_token(&created.token).unwrap()
}

/// Returns a token of a new user, who may use the namespace of that name, and read `default`.
async fn create_token(admin: &Client, name: &str) -> String {
    let rules = json!([
        {"namespace": name, "rights": ["read", "write", "watch", "lock"]},
        {"namespace": "default", "rights": ["read"]},
    ]);
    let role = RoleChange { rules: serde_json::from_value(rules).unwrap() };
    admin.put_role(name, &role).await.unwrap();
    admin.put_user(name, &UserChange { roles: vec![name.to_owned()] }).await.unwrap();
    let request = TokenRequest { user: name.to_owned(), ..TokenRequest::default() };
    admin.create_token(&request).await.unwrap().token
}

/// Returns a client of the runner that uses only these endpoints.
pub(super) fn client(endpoints: Vec<String>) -> Client {
    let options = ClientOptions { endpoints, timeout: GIVE_UP_AFTER, pinned: true };
    Client::new(options, &Env::system()).unwrap()
}
