//! `tetrarch backup prune`: removes old backups.

use clap::Args;
use serde_json::json;

use super::{StoredArgs, existing, failed, open_to_change};
use crate::{CommandError, print};
use tetrarch_backup::Change;
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    stored: StoredArgs,
    /// The number of the newest backups to keep.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
}

pub(super) async fn run(args: PruneArgs, env: &Env) -> Result<(), CommandError> {
    let PruneArgs { stored, keep } = args;
    let (place, _) = existing(&stored.place).await?;
    let repository = open_to_change(&place, Change::Remove, env).await?;
    let keep = usize::try_from(keep).unwrap_or(usize::MAX);
    let pruned = repository.prune(keep, env.clock.wall_ms()).await;
    repository.close().await;
    let pruned = pruned.map_err(failed)?;
    if stored.json {
        print::json(&json!(pruned));
    } else {
        print::line(format!("{} backups removed", pruned.backups));
    }
    Ok(())
}
