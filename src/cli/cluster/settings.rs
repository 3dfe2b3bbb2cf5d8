//! `tetrarch cluster set`: shows and changes the settings of the cluster.

use clap::Args;
use serde_json::json;

use super::{read_groups, tolerance};
use crate::{CommandError, ConnectionArgs, confirm, print};
use tetrarch_client::{Client, ClientError};
use tetrarch_config::units::MIB;
use tetrarch_model::zone;
use tetrarch_placement::limits::GROUPS_SET_MAX;
use tetrarch_runtime::Env;
use tetrarch_wire::{Outcome, SettingsChange, SettingsView};

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The cluster name, shown in the web UI and by `cluster status`; an empty string for none.
    #[arg(long, value_name = "TEXT", value_parser = name_or_none)]
    name: Option<Choice<String>>,
    /// Reshards online to this number of groups, 1 to 1024, not counting the system group; `auto` for one
    /// per node that may lead.
    #[arg(long, value_name = "N", value_parser = number_or_auto)]
    groups: Option<Choice<u64>>,
    /// The replication factor: the number of replicas of each key, 1 to 7.
    #[arg(long, value_name = "N")]
    replicas: Option<u64>,
    /// Replaces an unreachable node after this time, such as `15m`, where at least four nodes hold
    /// data; `never` for never.
    #[arg(long, value_name = "TIME", value_parser = time_or_never)]
    replace_after: Option<Choice<u64>>,
    /// The zone in which groups should be led, such as `north`; `writers` for the one from which
    /// most writes of a group come, `any` for any.
    #[arg(long, value_name = "ZONE", value_parser = zone_or_any)]
    leader_zone: Option<Choice<String>>,
    /// The rate at which each node sends replicas when rebalancing, in MiB/s; `unlimited` for no limit.
    #[arg(long, value_name = "MIB", value_parser = rate_or_unlimited)]
    copy_mib_per_s: Option<Choice<u64>>,
    /// Prints the settings as one JSON line.
    #[arg(long)]
    json: bool,
}

/// Returns whether `cluster set` changes a setting, or only shows them.
pub(crate) fn is_change(set: &clap::ArgMatches) -> bool {
    let settings = ["name", "groups", "replicas", "replace_after", "leader_zone", "copy_mib_per_s"];
    settings.iter().any(|setting| set.contains_id(setting))
}

/// A value, or the word that stands for none.
#[derive(Clone, Debug)]
struct Choice<T>(Option<T>);

fn time_or_never(text: &str) -> Result<Choice<u64>, String> {
    let text = tetrarch_units::require_unit(text).map_err(|error| error.to_string())?;
    match text {
        "never" => Ok(Choice(None)),
        time => crate::duration(time).map(|time| Choice(Some(time.as_secs().max(1)))),
    }
}

fn number_or_auto(text: &str) -> Result<Choice<u64>, String> {
    match text.parse() {
        _ if text == "auto" => Ok(Choice(None)),
        Ok(groups @ 1..=GROUPS_SET_MAX) => Ok(Choice(Some(groups))),
        _ => Err(format!("give a number from 1 to {GROUPS_SET_MAX}, or auto")),
    }
}

fn zone_or_any(text: &str) -> Result<Choice<String>, String> {
    Ok(Choice((text != zone::ANY).then(|| text.to_owned())))
}

fn rate_or_unlimited(text: &str) -> Result<Choice<u64>, String> {
    if text == "unlimited" {
        return Ok(Choice(None));
    }
    let bytes = MIB.parse(text, &(1..=1 << 20));
    bytes
        .map(|bytes| Choice(Some(bytes)))
        .map_err(|_invalid| "give a number of MiB, or unlimited".to_owned())
}

fn name_or_none(text: &str) -> Result<Choice<String>, String> {
    tetrarch_placement::check_cluster_name(text)?;
    Ok(Choice((!text.is_empty()).then(|| text.to_owned())))
}

pub(super) async fn run(args: SetArgs, env: &Env) -> Result<(), CommandError> {
    let (client, name, groups, json) =
        (&args.connection.client(env)?, args.name, args.groups, args.json);
    let change = SettingsChange {
        replicas: args.replicas,
        replace_after_s: args.replace_after.map(|choice| choice.0),
        leader_zone: args.leader_zone.map(|choice| choice.0),
        copy_bytes_per_s: args.copy_mib_per_s.map(|choice| choice.0),
    };
    if let Some(replicas) = change.replicas {
        confirm_fewer_replicas(client, replicas).await?;
    }
    // These are three requests. The first one is refused most often.
    let mut changed = Vec::new();
    if change != SettingsChange::default() {
        client.change_cluster_settings(&change).await.map_err(|error| failure(&error, &changed))?;
        changed.push("the settings of replicas and leaders");
    }
    if let Some(Choice(name)) = name {
        client.set_cluster_name(name).await.map_err(|error| failure(&error, &changed))?;
        changed.push("the name");
    }
    if let Some(Choice(groups)) = groups {
        client.set_groups(groups).await.map_err(|error| failure(&error, &changed))?;
    }
    if let Some(Some(zone)) = &change.leader_zone
        && let Ok(document) = client.cluster_status().await
        && let Some(warning) = tolerance::leader_zone_warning(&document.status, zone)
    {
        print::note(format!("warning: {warning}"));
    }
    show(client, json).await
}

/// Asks the user if a new replication factor is lower than the present one.
async fn confirm_fewer_replicas(client: &Client, replicas: u64) -> Result<(), CommandError> {
    if !confirm::has_terminal() {
        return Ok(());
    }
    let settings = client.cluster_settings().await.map_err(|error| CommandError::read(&error))?;
    if replicas >= settings.replicas {
        return Ok(());
    }
    confirm::ask(&format!(
        "this lowers the replication factor from {} to {replicas}, and deletes the other replicas",
        settings.replicas
    ))
}

/// Returns the error of a request, after others have changed these settings.
fn failure(error: &ClientError, changed: &[&str]) -> CommandError {
    if changed.is_empty() || error.outcome() != Outcome::NotApplied {
        return CommandError::write(error);
    }
    let text = format!("{error}\nonly this was changed: {}", changed.join(", and "));
    CommandError { code: CommandError::APPLIED, text }
}

async fn show(client: &Client, json: bool) -> Result<(), CommandError> {
    let name = client.cluster_name().await.map_err(|error| CommandError::read(&error))?;
    let now = client.cluster_settings().await.map_err(|error| CommandError::read(&error))?;
    let groups = read_groups(client).await?;
    if json {
        let mut all = json!(now);
        if let Some(all) = all.as_object_mut() {
            let wanted = if groups.auto { json!("auto") } else { json!(groups.wanted) };
            all.insert("groups".to_owned(), wanted);
            all.extend(name.map(|it| ("name".to_owned(), it.into())));
        }
        print::json(&all);
        return Ok(());
    }
    let SettingsView { replicas, replace_after_s, leader_zone, copy_bytes_per_s } = now;
    let after = replace_after_s.map_or_else(|| "never".to_owned(), |s| format!("{s}s"));
    let rate = copy_bytes_per_s.map_or_else(|| "unlimited".to_owned(), |b| (b >> 20).to_string());
    name.into_iter().for_each(|name| print::line(format!("name            {name}")));
    print::line(format!("replicas        {replicas}"));
    print::line(format!("replace-after   {after}"));
    print::line(format!("leader-zone     {}", leader_zone.as_deref().unwrap_or("any")));
    print::line(format!("copy-mib-per-s  {rate}"));
    let wanted = if groups.auto { "auto".to_owned() } else { groups.wanted.to_string() };
    print::line(format!("groups          {wanted}"));
    if groups.state != "done" {
        print::note("the groups change in the background; `tetrarch cluster status --watch` shows the progress".to_owned());
    }
    Ok(())
}
