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
use tetrarch_wire::HomeSettings;

/// The pause before the creation of a home is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Creates the namespaces for a run at so many sites, and returns their names.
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
    let mut names = Vec::new();
    for site in sites_with_a_home(spec, sites) {
        let home_name = format!("{name}-{site}");
        create_home(context, &home_name, site).await?;
        names.push(home_name);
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

/// Creates a home at a site. It retries, since a new cluster may not know the zones of all its nodes yet.
async fn create_home(context: &RunContext<'_>, name: &str, site: u64) -> Result<(), ClientError> {
    let namespace = Mode::LinearizableHome.namespace(name);
    let home = HomeSettings { home: Some(region_of(site)), read_zones: None };
    let clock = &context.env.clock;
    let deadline = clock.now() + BENCH_SETTLE_MAX;
    loop {
        match first_client(context).create_home(&namespace, &home).await {
            Ok(_) => return Ok(()),
            Err(error) if clock.now() > deadline => return Err(error),
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
