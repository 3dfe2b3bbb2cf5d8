//! Starts the cluster that a workload and a nemesis need, and refuses options that cannot give them one.
//!
//! With `--home`, the nodes are spread over regions, and the namespaces are *homes*: each has a Raft group of its own,
//! whose voters are in one region.

use std::sync::Arc;

use super::output_dir::RunDirectory;
use crate::api::ETCD_NAMESPACE;
use crate::availability;
use crate::cluster::{Cluster, ClusterOptions, HOME_REGION};
use crate::nemesis::{FLAPPING_REGION, MOVE_HOME, Plan};
use crate::options::{self, RunError, Target, TestOptions};
use crate::workload::Workload;

/// Groups per node. They are few, so that each has many writes and takes several checkpoints.
const GROUPS_A_NODE: u32 = 2;

/// The regions of a run with `--home`, as far as it has nodes for them.
const REGIONS: [&str; 3] = [HOME_REGION, "us", "ap"];
/// The zones within a region: one for each voter of a home.
const ZONES: [&str; 3] = ["a", "b", "c"];

/// Checks that the options fit the workload and the plan; the error says what to change.
pub(super) fn check_usage(
    options: &TestOptions,
    plan: &Plan,
    workload: &dyn Workload,
) -> Result<(), String> {
    let name = workload.name();
    let attached = matches!(options.target, Target::Attach(_));
    if attached && !plan.is_empty() {
        return Err("faults cannot be injected into an attached cluster: use -n none".into());
    }
    if attached && (workload.needs_binary() || workload.etcd_layout().is_some()) {
        return Err(format!("{name} cannot use --attach"));
    }
    if options.home {
        check_home(&options.target, workload)?;
    } else if let Some(fault) =
        plan.names().into_iter().find(|fault| fault == MOVE_HOME || fault == FLAPPING_REGION)
    {
        return Err(format!("{fault} needs --home"));
    }
    availability::check_usage(options, plan)
}

fn check_home(target: &Target, workload: &dyn Workload) -> Result<(), String> {
    let name = workload.name();
    if !workload.can_have_home() {
        return Err(format!("{name} cannot use --home"));
    }
    if region_count(target.nodes()) < 2 {
        return Err("--home needs two regions of three nodes: give --nodes 6 or more".into());
    }
    let Target::Start { flags, secure, .. } = target else { return Ok(()) };
    if *secure && workload.creates_namespaces() {
        return Err(format!("{name} cannot use --home with --secure: its user may create no home"));
    }
    if flags.iter().any(|flag| flag.starts_with("--zone")) {
        return Err("--home gives the nodes their zones: leave out --serve-flag=--zone".into());
    }
    Ok(())
}

fn region_count(nodes: u32) -> usize {
    nodes as usize / ZONES.len()
}

/// Returns the flag that gives the nodes to the regions in turn.
fn zones_flag(nodes: u32) -> String {
    let mut zones = Vec::new();
    for zone in ZONES {
        let regions = REGIONS.iter().take(region_count(nodes));
        zones.extend(regions.map(|region| format!("{region}/{zone}")));
    }
    format!("--zone={}", zones.join(","))
}

/// Starts the cluster, or attaches to it.
pub(super) async fn start(
    options: &TestOptions,
    plan: &Plan,
    workload: &dyn Workload,
    run_dir: &RunDirectory,
) -> Result<Arc<Cluster>, RunError> {
    match &options.target {
        Target::Attach(urls) => Ok(Cluster::attach(urls).await?),
        Target::Start {
            binary,
            older_binary,
            nodes,
            backend,
            link_delay,
            flags,
            environment,
            secure,
        } => {
            let requirements = plan.requirements();
            let mut flags: Vec<String> =
                workload.serve_flags().into_iter().chain(flags.iter().cloned()).collect();
            let has_group_count = flags.iter().any(|flag| flag.starts_with("--groups"))
                || environment.iter().any(|(name, _)| name == "TETRARCH_GROUPS");
            if !options.steady && !has_group_count {
                flags.push(format!("--groups={}", nodes * GROUPS_A_NODE));
            }
            flags.extend(options.home.then(|| zones_flag(*nodes)));
            Ok(Cluster::start(ClusterOptions {
                binary: binary.clone(),
                older_binary: older_binary.clone(),
                nodes: *nodes,
                dir: run_dir.cluster_dir(),
                backend: *backend,
                flags,
                environment: options::short_run_settings(options.steady)
                    .chain(environment.iter().cloned())
                    .collect(),
                link_delay: *link_delay,
                own_disks: requirements.own_disks,
                shim: requirements.shim,
                shim_if_possible: !options.steady,
                grows: requirements.more_nodes,
                secure: *secure,
                etcd_namespace: workload
                    .etcd_layout()
                    .map(|_| format!("{ETCD_NAMESPACE}-{}", run_name(options, run_dir))),
            })
            .await?)
        }
    }
}

/// Returns the suffix for the names of the run's namespaces.
pub(super) fn run_name(options: &TestOptions, run_dir: &RunDirectory) -> String {
    format!("{}-{}", run_dir.started().replace([':', '-'], "").to_lowercase(), options.seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_region_gets_at_least_three_nodes() {
        assert_eq!(zones_flag(8), "--zone=eu/a,us/a,eu/b,us/b,eu/c,us/c");
        assert_eq!(zones_flag(9), "--zone=eu/a,us/a,ap/a,eu/b,us/b,ap/b,eu/c,us/c,ap/c");
    }
}
