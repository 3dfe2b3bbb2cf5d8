//! The checks that ask the running cluster, after all faults are healed.

use std::time::Duration;

use crate::api::Api;
use crate::checker::liveness::{self, Scope};
use crate::checker::recovery::RecoveryProbes;
use crate::checker::verdict::{Anomaly, Verdict};
use crate::checker::voters::Voters;
use crate::checker::{replicas, verification};
use crate::cluster::ClusterError;
use crate::options::{Target, TestOptions};

/// Checks that every group works again.
pub(super) async fn recovery(
    healed: Result<(), ClusterError>,
    probes: &RecoveryProbes,
    api: &Api,
    within: Duration,
    rng: &mut fastrand::Rng,
) -> Verdict {
    let Err(error) = healed else { return probes.check(api, within, rng).await };
    let words = format!("the cluster did not recover after all faults were healed: {error}");
    let anomaly = Anomaly { kind: "no-recovery".into(), words: words.clone(), events: Vec::new() };
    Verdict::invalid("recovery", words, vec![anomaly])
}

/// Checks the cluster after the final reads. Others may be writing to an attached one, so its
/// voters and replicas are not compared.
pub(super) async fn final_state(options: &TestOptions, voters: &Voters, api: &Api) -> Vec<Verdict> {
    let (mut verdicts, scope) = match options.target {
        Target::Start { .. } => {
            // Replicas can be compared when none moves any more.
            let voters = voters.compare(api).await;
            let replicas = replicas::compare(api).await;
            let verification = verification::check(api, options.recovery).await;
            (vec![replicas, voters, verification], Scope::Cluster)
        }
        Target::Attach(_) => (Vec::new(), Scope::Run),
    };
    // This comes last, since its writes could replace a row in which replicas differ.
    verdicts.push(liveness::check(api, scope, options.recovery).await);
    verdicts
}
