//! Formats an error with its causes in one line.
//!
//! Why it exists: the text of an error names the failed action, and the reason is in its source. So
//! a message for users needs both. Promises: the outermost error comes first. A cause is left out if the
//! text before it, of a library that formats its causes itself, ends with it.

use std::error::Error;

/// Returns the text of an error and of all its sources, separated by colons.
pub fn causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(deeper) = cause {
        let reason = deeper.to_string();
        if !text.ends_with(&reason) {
            text.push_str(": ");
            text.push_str(&reason);
        }
        cause = deeper.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Failure {
        text: &'static str,
        source: Option<Box<Self>>,
    }

    #[test]
    fn each_cause_is_listed_once() {
        let chain = |texts: &[&'static str]| {
            let wrap = |source, text: &&'static str| Some(Box::new(Failure { text, source }));
            causes(&*texts.iter().rev().fold(None, wrap).unwrap())
        };
        assert_eq!(chain(&["a", "b", "c"]), "a: b: c");
        assert_eq!(
            chain(&["cannot read", "list: GET: 403", "GET: 403", "403"]),
            "cannot read: list: GET: 403"
        );
    }
}
