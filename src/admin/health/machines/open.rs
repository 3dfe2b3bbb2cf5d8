//! The problem of a cluster that strangers in the network can use: a node listens beyond loopback with `insecure`.

use crate::health::{Facts, Problem, Severity, Subject};

pub(super) fn problem(facts: &Facts) -> Option<Problem> {
    let machines = || facts.reports.values().map(|report| &report.machine);
    let lacks_tls = machines().any(|machine| machine.lacks_tls);
    let lacks_tokens = machines().any(|machine| machine.lacks_tokens);
    let (lack, effect) = match (lacks_tls, lacks_tokens) {
        (false, false) => return None,
        (true, true) => {
            ("TLS and tokens", "reaches a node can read and change all data, and act as a node")
        }
        (false, true) => ("tokens", "reaches a node can read and change all data"),
        (true, false) => ("TLS", "sees the traffic can read tokens and data"),
    };
    Some(Problem {
        code: "open",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: format!("The cluster is open: it serves the network without {lack}"),
        since_ms: None,
        effect: format!("Anybody who {effect}."),
        remedy: "Give all nodes one cluster secret, and remove the setting `insecure`. \
                 docs/guides/security.md#secure-an-open-cluster has the steps without downtime."
            .to_owned(),
        command: None,
    })
}
