//! `tetrarch recover`: a new cluster from what is left of one that has lost a majority of its nodes.
//!
//! Promises: the old directories are never changed. Nothing is written before the operator has seen what
//! may be missing, and has agreed.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use serde_json::json;

use super::inspect::failed;
use super::{CommandError, confirm, print};
use tetrarch_model::NodeId;
use tetrarch_recovery::{RecoveryPlan, RecoveryReport, RecoveryRequest};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// The data directory of a node of the lost cluster; it is only read. Give every one that is left,
    /// each with its own --from.
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// The data directory of the new cluster's first node; it must be empty.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The id of that node [default: that of the node of the first --from].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Does not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Prints the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: RecoverArgs, env: &Env) -> Result<(), CommandError> {
    let RecoverArgs { from, data_dir, node, yes, json } = args;
    let dir = data_dir.display().to_string();
    let (request, there) =
        (RecoveryRequest { from, data_dir, node: node.map(NodeId) }, env.clone());
    let plan = env.tasks.blocking(move || RecoveryPlan::new(request, &there)).await;
    let plan = Arc::new(plan.map_err(|error| failed(&error))?);
    let report = plan.report();
    if json {
        print::json(&json!(report));
    } else {
        show(report);
    }
    // The report is what the operator decides by.
    print::written()?;
    if !yes {
        let what = format!("this accepts the report, and writes the new cluster to {dir}");
        env.tasks.blocking(move || confirm::require(&what)).await?;
    }
    let writing = Arc::clone(&plan);
    env.tasks.blocking(move || writing.write()).await.map_err(|error| failed(&error))?;
    let node = report.node;
    print::note(format!(
        "the new cluster is ready: start it with `tetrarch serve --node {node}` and this --data-dir, \
         and with the secret or TLS settings of the old one. Other nodes join it with --join, under ids that the lost cluster never had, and with empty \
         directories"
    ));
    Ok(())
}

fn show(report: &RecoveryReport) {
    for source in &report.from {
        print::line(format!("{}: node {}", source.directory, source.node));
        for damage in &source.damage {
            print::line(format!("  damaged: {}", damage.reason));
        }
    }
    print::line("");
    for group in &report.groups {
        print::lines(group.to_string());
    }
    for namespace in &report.namespaces {
        print::lines(namespace.to_string());
    }
    for transaction in &report.transactions {
        print::lines(transaction.to_string());
    }
    print::lines(report.access.to_string());
    for note in &report.notes {
        print::line(format!("note: {note}"));
    }
    print::lines(match report.is_complete() {
        true => "\nEvery acknowledged write is there.",
        false => {
            "\nAcknowledged writes may be missing, as listed above. So may the part that a transaction has in such a group."
        }
    });
}
