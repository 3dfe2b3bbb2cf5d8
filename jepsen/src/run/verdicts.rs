//! Runs the checkers, and decides what a run means that ended early.

use std::sync::Arc;
use std::time::Duration;

use crate::checker::verdict::{Anomaly, Validity, Verdict};
use crate::checker::{Budget, Checker};
use crate::history::History;
use crate::options::RunError;
use crate::report::LogFinding;

/// How much longer than its budget the run waits for a checker.
const GRACE: Duration = Duration::from_secs(60);

/// Returns the verdicts of a run that ended with an error, if a fixed schedule or the logs have shown a
/// violation: that may be the cause of the error, and must not be lost. Otherwise returns the error.
pub(super) fn after_error(
    error: RunError,
    mut verdicts: Vec<Verdict>,
) -> Result<Vec<Verdict>, RunError> {
    if verdicts.iter().all(|verdict| verdict.validity != Validity::Invalid) {
        return Err(error);
    }
    verdicts.push(Verdict::unknown("coverage", format!("the run ended early: {error}")));
    Ok(verdicts)
}

/// Parses an anomaly of the log search: `node 2, line 17: text`.
pub(super) fn finding(anomaly: &Anomaly) -> Option<LogFinding> {
    let rest = anomaly.words.strip_prefix("node ")?;
    let (node, rest) = rest.split_once(", line ")?;
    let (line, text) = rest.split_once(": ")?;
    Some(LogFinding { node: node.parse().ok()?, line: line.parse().ok()?, text: text.to_owned() })
}

/// Runs all checkers at once.
pub(super) async fn judge(
    checkers: Vec<Box<dyn Checker>>,
    history: &Arc<History>,
    budget: Budget,
) -> Vec<Verdict> {
    let each = checkers.into_iter().map(|checker| {
        let history = Arc::clone(history);
        let name = checker.name();
        let judging = tokio::task::spawn_blocking(move || checker.check(&history, budget));
        async move {
            match tokio::time::timeout(budget.time + GRACE, judging).await {
                Ok(Ok(verdict)) => verdict,
                Ok(Err(error)) => Verdict::unknown(name, format!("the checker failed: {error}")),
                Err(_) => Verdict::unknown(name, "the checker exceeded its time limit"),
            }
        }
    });
    futures_util::future::join_all(each).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_hides_no_violation() {
        let error = || RunError::Cluster("node 3 does not answer".to_owned());
        let harmless = vec![Verdict::valid("logs", ""), Verdict::unknown("failover", "")];
        assert!(matches!(after_error(error(), harmless.clone()), Err(RunError::Cluster(_))));
        let found = [harmless, vec![Verdict::invalid("isolation", "", Vec::new())]].concat();
        let verdicts = after_error(error(), found).unwrap();
        assert_eq!(verdicts.iter().map(|it| it.validity).max(), Some(Validity::Invalid));
        assert!(verdicts.last().unwrap().reason.contains("node 3 does not answer"));
    }
}
