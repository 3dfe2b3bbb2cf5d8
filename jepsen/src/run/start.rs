//! Starts the cluster that a workload and a nemesis need.

use std::sync::Arc;

use super::output_dir::RunDirectory;
use super::{RunError, Target, TestOptions, options};
use crate::api::ETCD_NAMESPACE;
use crate::cluster::{Cluster, ClusterOptions};
use crate::nemesis::Plan;
use crate::workload::Workload;

/// Groups per node. They are few, so that each has many writes and takes several checkpoints.
const GROUPS_A_NODE: u32 = 2;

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
            let is_given = flags.iter().any(|flag| flag.starts_with("--groups"))
                || environment.iter().any(|(name, _)| name == "TETRARCH_GROUPS");
            if !options.steady && !is_given {
                flags.push(format!("--groups={}", nodes * GROUPS_A_NODE));
            }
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

/// Returns the end of the names of the run's namespaces.
pub(super) fn run_name(options: &TestOptions, run_dir: &RunDirectory) -> String {
    format!("{}-{}", run_dir.started().replace([':', '-'], "").to_lowercase(), options.seed)
}
