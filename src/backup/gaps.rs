//! What a backup is known to lack. The manifest keeps it, so that each later reader can tell the user.

use serde::{Deserialize, Serialize};

use tetrarch_runtime::causes;
use tetrarch_wire::RestoresView;

use super::error::BackupError;

/// Data that a backup lacks, or may lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The name of the namespace; `None` if it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The node whose writes are missing; `None` if the whole namespace is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// What is missing and why, as the words that follow "the backup".
    pub text: String,
}

impl Gap {
    /// Returns the warning for a reader of the backup with this id.
    pub fn warning(&self, id: &str) -> String {
        format!("the backup {id} {}", self.text)
    }

    /// Returns the gap of a namespace that the backup lacks as a whole.
    pub(super) fn of_namespace(name: &str, why: &str) -> Self {
        let text = format!("lacks the namespace {name}, {why}");
        Self { namespace: Some(name.to_owned()), node: None, text }
    }

    /// Returns the namespaces that restores have closed. A failed request does not cost the backup.
    pub(super) fn of_restores(restores: Result<RestoresView, BackupError>) -> Vec<Self> {
        match restores {
            Ok(RestoresView { unfinished, .. }) => unfinished
                .iter()
                .map(|one| Self::of_namespace(&one.progress.name, "whose restore is unfinished"))
                .collect(),
            Err(error) => {
                let text =
                    format!("may lack namespaces whose restore is unfinished ({})", causes(&error));
                vec![Self { namespace: None, node: None, text }]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_client::ClientError;

    use super::*;

    #[test]
    fn unknown_restores_are_a_gap() {
        assert_eq!(Gap::of_restores(Ok(RestoresView::default())), []);
        let error =
            BackupError::Cluster { what: "no list".to_owned(), source: ClientError::TimeUp };
        let warning = Gap::of_restores(Err(error))[0].warning("ID");
        assert!(warning.starts_with("the backup ID may lack namespaces"), "{warning}");
        assert!(warning.contains("no list"), "{warning}");
    }
}
