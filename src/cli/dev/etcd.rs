//! etcd's API in a local cluster.

use std::net::TcpListener;

use clap::Args;

use super::super::CommandError;
use tetrarch_client::Client;
use tetrarch_wire::NamespaceCreate;

/// The namespace that is served.
const NAMESPACE: &str = "etcd";

#[derive(Clone, Debug, Args)]
pub(super) struct EtcdArgs {
    /// Creates the namespace `etcd`, and serves it through etcd's API: node N at this port plus N - 1.
    #[arg(long = "etcd", value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The layout of that namespace [default: etcd, or as in the data directory].
    #[arg(long, requires = "port", value_parser = ["etcd", "kubernetes"])]
    etcd_layout: Option<String>,
}

impl EtcdArgs {
    /// Returns the address of a node, if the API is served.
    pub(super) fn address(&self, node: u64) -> Option<String> {
        self.port.map(|port| format!("127.0.0.1:{}", u64::from(port) + node - 1))
    }

    /// Checks that the ports are free, and differ from the given addresses of the nodes.
    pub(super) fn check_ports(&self, native: &[String]) -> Result<(), CommandError> {
        for (node, address) in
            (1..).zip(native).filter_map(|(node, _)| Some((node, self.address(node)?)))
        {
            let taken =
                native.contains(&address).then(|| "a node has it for the native API".to_owned());
            if let Some(why) =
                taken.or_else(|| TcpListener::bind(&address).err().map(|error| error.to_string()))
            {
                return Err(CommandError::failed(format!(
                    "node {node} cannot serve etcd's API on {address}: {why}; give another port with --etcd"
                )));
            }
        }
        Ok(())
    }

    /// Returns the arguments of a node's `serve`.
    pub(super) fn serve_arg(&self, node: u64) -> Option<String> {
        self.address(node).map(|address| format!("--etcd-listen={NAMESPACE}={address}"))
    }

    /// Says how to create the namespace in a cluster for which `dev` has no token.
    pub(super) fn note_namespace(&self) {
        if self.port.is_some() {
            let layout = self.etcd_layout.as_deref().unwrap_or("etcd");
            crate::print::note(format!(
                "unless it exists, create etcd's namespace: tetrarch ns create {NAMESPACE} --layout {layout}"
            ));
        }
    }

    /// Creates the namespace, unless it exists.
    pub(super) async fn create_namespace(&self, client: &Client) -> Result<(), CommandError> {
        if self.port.is_none() {
            return Ok(());
        }
        let wanted = self.etcd_layout.as_deref();
        let known = client.namespaces().await.map_err(|error| CommandError::read(&error))?;
        let Some(layout) =
            known.into_iter().find(|one| one.view.name == NAMESPACE).map(|one| one.view.layout)
        else {
            let layout = Some(wanted.unwrap_or("etcd").to_owned());
            let request = NamespaceCreate {
                name: NAMESPACE.to_owned(),
                layout,
                ..NamespaceCreate::default()
            };
            return client
                .create_namespace(&request)
                .await
                .map(drop)
                .map_err(|error| CommandError::write(&error));
        };
        if wanted.map_or(["etcd", "home-etcd", "kubernetes"].contains(&&*layout), |wanted| {
            wanted == layout
        }) {
            return Ok(());
        }
        Err(CommandError::usage(format!(
            "the namespace {NAMESPACE} of this cluster has the layout {layout}; start another cluster with another --data-dir"
        )))
    }
}
