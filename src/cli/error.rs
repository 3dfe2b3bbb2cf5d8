//! The error of a command, and the exit codes.

use tetrarch_client::ClientError;
use tetrarch_wire::Outcome;

/// The error of a command, with its exit code.
#[derive(Debug)]
pub(crate) struct CommandError {
    pub(crate) code: u8,
    pub(crate) text: String,
}

impl CommandError {
    pub(crate) const FAILED: u8 = 1;
    pub(crate) const USAGE: u8 = 2;
    pub(crate) const UNKNOWN: u8 = 3;
    pub(crate) const NOT_FOUND: u8 = 4;
    pub(crate) const APPLIED: u8 = 5;
    pub(crate) const DAMAGED: u8 = 6;

    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self { code: Self::FAILED, text: text.into() }
    }

    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self { code: Self::USAGE, text: text.into() }
    }

    pub(crate) fn not_found(text: impl Into<String>) -> Self {
        Self { code: Self::NOT_FOUND, text: text.into() }
    }

    pub(crate) fn file(what: &str, path: &std::path::Path, error: &std::io::Error) -> Self {
        Self::failed(format!("{} cannot be {what}: {error}", path.display()))
    }

    /// The error of a failed write, with the information whether it may have taken effect.
    pub(crate) fn write(error: &ClientError) -> Self {
        let advice = advice(error);
        match error.outcome() {
            Outcome::Unknown => Self {
                code: Self::UNKNOWN,
                text: format!(
                    "{error}\nwhether it took effect is unknown: check the current state before another change"
                ),
            },
            Outcome::Applied => {
                Self { code: Self::APPLIED, text: format!("it took effect, but {error}{advice}") }
            }
            Outcome::NotApplied => Self::failed(format!("{error}{advice}\nnothing was changed")),
        }
    }

    pub(crate) fn read(error: &ClientError) -> Self {
        Self::failed(format!("{error}{}", advice(error)))
    }
}

/// Returns what a user of the command line can do about an error, as the end of its text.
pub(crate) fn advice(error: &ClientError) -> &'static str {
    match error {
        // A node says this only to a client that has presented nothing.
        ClientError::Refused { problem, .. }
            if problem.code == "unauthenticated" && problem.detail.contains("requires a token") =>
        {
            ": give your token file with --token-file or TETRARCH_TOKEN_FILE"
        }
        _ => "",
    }
}
