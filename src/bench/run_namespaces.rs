//! Creates and deletes the namespaces of one run.
//!
//! A run has one namespace, unless its mode is `linearizable-home`. That mode has a *home* at each site: a namespace
//! whose replicas are all in the site's region, and which stores the keys that the site owns. A recorded trace is the
//! traffic of one namespace, so it gets one home, at the site that sent the most requests.
//!
//! Relies on: [`region_of`] for the names of the regions.

use std::time::Duration;

use super::limits::BENCH_SETTLE_MAX;
use super::mode::Mode;
use super::progress::ProgressEvent;
use super::run::RunContext;
use super::run_spec::RunSpec;
use super::test_cluster::region_of;
use tetrarch_client::{Client, ClientError};
use tetrarch_wire::{HomeSettings, Outcome};

/// The pause between two checks of whether the cluster knows the zones of its nodes.
const ZONES_CHECK_PAUSE: Duration = Duration::from_millis(200);

/// Creates the namespaces for a run at so many sites, and returns their names. After a failure, no home remains.
pub(crate) async fn create(
    context: &RunContext<'_>,
    spec: &RunSpec,
    sites: u64,
) -> Result<Vec<String>, ClientError> {
    let name =
        format!("bench-{:08x}-{:04x}", spec.seed & 0xffff_ffff, context.env.rng.below(65_536));
    if spec.mode != Mode::LinearizableHome {
        let mut namespace = spec.mode.namespace(&name);
        namespace.topology = namespace.mode.is_some().then(|| spec.topology.wire());
        first_client(context).create_namespace(&namespace).await?;
        return Ok(vec![name]);
    }
    wait_for_zones(context).await;
    let mut names = Vec::new();
    for site in sites_with_a_home(spec, sites) {
        let home_name = format!("{name}-{site}");
        let created = create_home(context, &home_name, site).await;
        let is_refused =
            created.as_ref().is_err_and(|error| error.outcome() == Outcome::NotApplied);
        if !is_refused {
            names.push(home_name);
        }
        if let Err(error) = created {
            delete(context, &names).await;
            return Err(error);
        }
    }
    Ok(names)
}

/// Deletes namespaces, and reports those that remain.
pub(crate) async fn delete(context: &RunContext<'_>, names: &[String]) {
    for name in names {
        if let Err(error) = first_client(context).delete_namespace(name).await {
            let remark = format!("{name} could not be deleted: {error}");
            context.progress.on_event(ProgressEvent::Remark(remark));
        }
    }
}

fn first_client<'a>(context: &'a RunContext<'_>) -> &'a Client {
    context.clients.first().expect("there is at least one site")
}

fn sites_with_a_home(spec: &RunSpec, sites: u64) -> Vec<u64> {
    let Some(trace) = &spec.trace else { return (1..=sites).collect() };
    let requests_of = |site: &u64| trace.steps.iter().filter(|step| step.site == *site).count();
    (1..=sites).max_by_key(requests_of).into_iter().collect()
}

/// Waits until the cluster knows the zones of all its nodes, which a new one may not. After the time limit, the refusal
/// of a home says which zone lacks nodes.
async fn wait_for_zones(context: &RunContext<'_>) {
    let clock = &context.env.clock;
    let deadline = clock.now() + BENCH_SETTLE_MAX;
    while count_known_zones(context).await < context.clients.len() && clock.now() < deadline {
        tokio::time::sleep(ZONES_CHECK_PAUSE).await;
    }
}

/// Returns the number of nodes whose zone the cluster is known to have.
async fn count_known_zones(context: &RunContext<'_>) -> usize {
    let document = first_client(context).cluster_status().await;
    let Some(placement) = document.ok().and_then(|document| document.status.placement) else {
        return 0;
    };
    placement.nodes.iter().filter(|node| !node.zone.is_empty()).count()
}

async fn create_home(context: &RunContext<'_>, name: &str, site: u64) -> Result<(), ClientError> {
    let namespace = Mode::LinearizableHome.namespace(name);
    let home = HomeSettings { home: Some(region_of(site)), read_zones: None };
    first_client(context).create_home(&namespace, &home).await.map(drop)
}

#[cfg(test)]
mod tests;
