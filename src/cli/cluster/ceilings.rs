//! `tetrarch cluster ceiling`: lists, sets and removes quotas on the sum of all namespaces whose names match a pattern.

use clap::Args;
use serde_json::json;

use crate::namespaces::ClusterArgs;
use crate::{CommandError, print};
use tetrarch_runtime::Env;
use tetrarch_units::parse_size;

#[derive(Debug, Args)]
pub(crate) struct CeilingArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The names of the namespaces; `*` matches any characters. Without it, all ceilings are listed.
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,
    /// The maximum size of these namespaces together, such as `10GiB`. Without it, the ceiling is shown.
    #[arg(value_name = "BYTES", value_parser = parse_size)]
    bytes: Option<u64>,
    /// Removes the ceiling.
    #[arg(long, requires = "pattern", conflicts_with = "bytes")]
    remove: bool,
}

pub(super) async fn run(args: CeilingArgs, env: &Env) -> Result<(), CommandError> {
    let CeilingArgs { cluster, pattern, bytes, remove } = args;
    let client = cluster.connection.client(env)?;
    if let Some(pattern) = pattern.as_ref().filter(|_| remove || bytes.is_some()) {
        client.set_ceiling(pattern, bytes).await.map_err(|error| CommandError::write(&error))?;
        match bytes {
            _ if cluster.json => print::json(&json!({"pattern": pattern, "bytes": bytes})),
            Some(bytes) => print::line(format!("the ceiling of {pattern} is {bytes} bytes")),
            None => print::line(format!("{pattern} has no ceiling")),
        }
        return Ok(());
    }
    let mut ceilings = client.ceilings().await.map_err(|error| CommandError::read(&error))?;
    if let Some(pattern) = pattern {
        ceilings.retain(|ceiling| ceiling.pattern == pattern);
        if ceilings.is_empty() {
            return Err(CommandError::not_found(format!("{pattern} has no ceiling")));
        }
    }
    if cluster.json {
        ceilings.iter().for_each(|ceiling| print::json(&json!(ceiling)));
        return Ok(());
    }
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(["pattern", "ceiling", "used", "overhead"]);
    for ceiling in &ceilings {
        let sizes = [ceiling.bytes, ceiling.used_bytes, ceiling.overhead_bytes];
        table.add_row(
            std::iter::once(ceiling.pattern.clone()).chain(sizes.map(|bytes| bytes.to_string())),
        );
    }
    print::lines(table);
    for ceiling in ceilings.iter().filter(|ceiling| !ceiling.unreported.is_empty()) {
        print::note(format!(
            "{}: the present usage of {} is not known, so the last known one counts",
            ceiling.pattern,
            ceiling.unreported.join(", ")
        ));
    }
    Ok(())
}
