//! `dev --cut-off` and `dev --heal`: cut and restore the links between the regions of a running local cluster.
//!
//! Promises: both ends of a link cut it. Nodes that do not run are named, and do not prevent the change.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;

use super::super::{CommandError, print};
use super::settings::{self, DevSettings};
use crate::connection::read_token;
use tetrarch_client::ClientOptions;
use tetrarch_local_cluster::{Regions, SecureFiles};
use tetrarch_runtime::Env;
use tetrarch_wire::LabOrder;

/// How long a node may take to cut its links.
const ORDER_WITHIN: Duration = Duration::from_secs(3);

/// Cuts each of these regions off from all others, and restores all other links.
pub(super) async fn cut_off(
    dir: &Path,
    names: &[String],
    token_file: Option<&Path>,
    env: &Env,
) -> Result<(), CommandError> {
    let (settings, regions) = running_cluster(dir)?;
    if let Some(unknown) = names.iter().find(|name| !regions.names().contains(name)) {
        let known = regions.names().join(", ");
        return Err(CommandError::usage(format!(
            "there is no region {unknown}; give one of {known}"
        )));
    }
    let files = SecureFiles::existing(settings::secure_dir(dir), settings.protection());
    let mut credentials = super::credentials(&files)?;
    if credentials.token.is_none() {
        credentials.token = token_file.map(read_token).transpose()?;
    }
    let mut orders = Vec::new();
    for node in 1..=settings.nodes {
        let endpoints = vec![files.url(&settings.address(node))];
        let options = ClientOptions { endpoints, timeout: ORDER_WITHIN, pinned: true };
        let client = super::client_with(options, &credentials, env)?;
        let cut = Some(regions.unreachable_from(node, names));
        orders
            .push(async move { client.order_lab(&LabOrder { cut, ..LabOrder::default() }).await });
    }
    let results = join_all(orders).await;
    if let Some(Err(error)) = results.first().filter(|_| results.iter().all(Result::is_err)) {
        return Err(CommandError::failed(format!(
            "no node of the cluster in {} takes the order ({error}); start it with `tetrarch dev` and this --data-dir, \
             and give --token-file if it requires tokens",
            dir.display()
        )));
    }
    for (node, result) in (1_u64..).zip(results) {
        if let Err(error) = result {
            print::note(format!("node {node} is unchanged ({error}); repeat this when it runs"));
        }
    }
    if names.is_empty() {
        print::line("all regions are connected");
    }
    for name in names {
        print::line(format!(
            "{name} is cut off from the other regions; `tetrarch dev --heal` ends that"
        ));
    }
    Ok(())
}

/// Returns the settings and the regions of the cluster that runs in a directory.
fn running_cluster(dir: &Path) -> Result<(DevSettings, Regions), CommandError> {
    let refuse = |what: &str| {
        CommandError::usage(format!(
            "{} has {what}; give the --data-dir of a running `tetrarch dev --regions eu,us,ap`",
            dir.display()
        ))
    };
    let settings = DevSettings::read(dir)?.ok_or_else(|| refuse("no cluster"))?;
    let regions = settings.regions()?.ok_or_else(|| refuse("a cluster without regions"))?;
    // Another cluster may have the ports now. The lock is released at once.
    if settings::lock(dir).is_ok() {
        return Err(refuse("a cluster that does not run"));
    }
    Ok((settings, regions))
}
