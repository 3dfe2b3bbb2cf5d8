//! `tetrarch readmit`: undoes the refusal of a data directory.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::inspect::failed;
use super::{CommandError, print};

#[derive(Debug, Args)]
pub(super) struct ReadmitArgs {
    /// The data directory of the stopped node.
    #[arg(value_name = "DIR")]
    data_dir: PathBuf,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ReadmitArgs) -> Result<(), CommandError> {
    let was_refused = tetrarch_recovery::readmit(&args.data_dir).map_err(|error| failed(&error))?;
    match was_refused {
        _ if args.json => print::json(&json!({ "readmitted": was_refused })),
        true => print::line(
            "The refusal is removed. Stop the copy or the old cluster that has caused it, and any \
             member that has run with a copy. Start the node while all others run, so that each can \
             check it: an old copy that votes can lose acknowledged writes.",
        ),
        false => print::line("The directory is not refused: nothing was changed."),
    }
    Ok(())
}
