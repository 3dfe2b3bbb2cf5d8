//! `tetrarch cluster`: the state of nodes and groups, and what operators do with them.

mod departures;
mod last_backup;
mod problems;
mod resharding;
mod tolerance;

use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use serde_json::{Value, json};

use super::{CommandError, ConnectionArgs, cluster_grid, print};
use crate::units::MIB;
use tetrarch_client::{Client, ClientError};
use tetrarch_model::zone;
use tetrarch_placement::limits::GROUPS_SET_MAX;
use tetrarch_runtime::Env;
use tetrarch_wire::{
    ChangeReply, ClusterOverview, FinalizeRequest, GroupExplanation, MoveRequest, OverviewDocument,
    ReshardingView, SettingsChange, SettingsView,
};

/// The width without a terminal.
const WIDTH: usize = 100;

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Shows the nodes, the groups with their leaders, and what is wrong.
    Status {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// Refreshes the output every second until interrupted.
        #[arg(long)]
        watch: bool,
        /// Prints the node's response, as one JSON line each time.
        #[arg(long)]
        json: bool,
    },
    /// Moves all replicas and links of a node to another one that has joined.
    Replace {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The node to remove.
        #[arg(value_name = "OLD")]
        old: u64,
        /// The node that takes its place; it must already run, started with `serve --join`.
        #[arg(long = "with", value_name = "NEW")]
        new: u64,
        /// Removes the node also if it does not answer. This loses the writes of eventual namespaces
        /// that no other node has.
        #[arg(long)]
        drop_writes: bool,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Removes a node: its replicas move to the others, and then its process ends.
    Remove {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The node to remove. It may be dead.
        #[arg(value_name = "NODE")]
        node: u64,
        /// Removes the node also if it does not answer. This loses the writes of eventual namespaces
        /// that no other node has.
        #[arg(long)]
        drop_writes: bool,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Cancels the removal or replacement of a node: it stays, and gets its share again.
    CancelRemoval {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The node to keep.
        #[arg(value_name = "NODE")]
        node: u64,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Moves one replica of a group to another node.
    Move {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The group.
        #[arg(value_name = "GROUP")]
        group: u64,
        /// The node whose replica is removed.
        #[arg(long, value_name = "NODE")]
        from: u64,
        /// The node that gets a replica.
        #[arg(long, value_name = "NODE")]
        to: u64,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Explains why a group lies and is led where it is.
    Explain {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The group's number, as `tetrarch cluster status` shows it. Without one, the number of groups is
        /// explained.
        #[arg(value_name = "GROUP")]
        group: Option<u64>,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Finalizes an upgrade: enables what the older release does not know. From then on no node can
    /// go back to it.
    Finalize {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// A node that is gone for good, and need not answer.
        #[arg(long, value_name = "NODE")]
        without: Option<u64>,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Shows the settings of the cluster, or changes those that are given.
    Set {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// Splits and merges the groups to this number, 1 to 1024, while the cluster serves; `auto` for one for
        /// each node that may lead.
        #[arg(long, value_name = "N", value_parser = number_or_auto)]
        groups: Option<Choice<u64>>,
        /// The copies of each key, 1 to 7.
        #[arg(long, value_name = "N")]
        replicas: Option<u64>,
        /// Replaces a silent node after this time, such as `15m`, where at least four nodes hold
        /// data; `never` for never.
        #[arg(long, value_name = "TIME", value_parser = time_or_never)]
        replace_after: Option<Choice<u64>>,
        /// The zone in which groups should be led, such as `north`; `writers` for the one from which
        /// most writes of a group come, `any` for any.
        #[arg(long, value_name = "ZONE", value_parser = zone_or_any)]
        leader_zone: Option<Choice<String>>,
        /// The MiB of replicas that each node sends in a second; `unlimited` for no limit.
        #[arg(long, value_name = "MIB", value_parser = rate_or_unlimited)]
        copy_mib_per_s: Option<Choice<u64>>,
        /// Prints the settings as one JSON line.
        #[arg(long)]
        json: bool,
    },
}

/// Returns whether `cluster set` changes a setting, or only shows them.
pub(super) fn is_change(set: &clap::ArgMatches) -> bool {
    let settings = ["groups", "replicas", "replace_after", "leader_zone", "copy_mib_per_s"];
    settings.iter().any(|setting| set.contains_id(setting))
}

/// A value, or the word that stands for none.
#[derive(Clone, Debug)]
pub(super) struct Choice<T>(Option<T>);

fn time_or_never(text: &str) -> Result<Choice<u64>, String> {
    match text {
        "never" => Ok(Choice(None)),
        time => super::duration(time).map(|time| Choice(Some(time.as_secs().max(1)))),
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

pub(super) async fn run(command: ClusterCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        ClusterCommand::Status { connection, watch, json } => {
            let client = connection.client(env)?;
            if watch { watch_status(&client, json).await } else { status(&client, json).await }
        }
        ClusterCommand::Replace { connection, old, new, drop_writes, json } => {
            departures::replace(&connection.client(env)?, old, new, drop_writes, json).await
        }
        ClusterCommand::Remove { connection, node, drop_writes, json } => {
            departures::remove(&connection.client(env)?, node, drop_writes, json).await
        }
        ClusterCommand::CancelRemoval { connection, node, json } => {
            let reply = connection.client(env)?.cancel_removal(node).await;
            accepted(reply, &format!("node {node} stays"), json!({"node": node}), json)
        }
        ClusterCommand::Move { connection, group, from, to, json } => {
            let reply =
                connection.client(env)?.move_replica(&MoveRequest { group, from, to }).await;
            let text = format!("group {group} moves from node {from} to node {to}");
            accepted(reply, &text, json!({"group": group, "from": from, "to": to}), json)
        }
        ClusterCommand::Finalize { connection, without, json } => {
            let reply =
                connection.client(env)?.finalize_upgrade(&FinalizeRequest { without }).await;
            let reply = reply.map_err(|error| CommandError::write(&error))?;
            if json {
                print::json(&json!({"epoch": reply.epoch}));
            } else {
                let text = "finalized: no node can go back to an older release";
                print::line(format!("{text} (epoch {})", reply.epoch));
            }
            Ok(())
        }
        ClusterCommand::Explain { connection, group, json } => {
            explain(&connection.client(env)?, group, json).await
        }
        ClusterCommand::Set {
            connection,
            groups,
            replicas,
            replace_after,
            leader_zone,
            copy_mib_per_s,
            json,
        } => {
            let change = SettingsChange {
                replicas,
                replace_after_s: replace_after.map(|choice| choice.0),
                leader_zone: leader_zone.map(|choice| choice.0),
                copy_bytes_per_s: copy_mib_per_s.map(|choice| choice.0),
            };
            set(&connection.client(env)?, &change, groups, json).await
        }
    }
}

/// Prints that a change was accepted.
fn accepted(
    reply: Result<ChangeReply, ClientError>,
    text: &str,
    mut fields: Value,
    json: bool,
) -> Result<(), CommandError> {
    let reply = reply.map_err(|error| CommandError::write(&error))?;
    if json {
        if let Some(fields) = fields.as_object_mut() {
            fields.insert("epoch".to_owned(), json!(reply.epoch));
        }
        print::json(&fields);
    } else {
        print::line(format!(
            "{text} (epoch {}); `tetrarch cluster status --watch` shows the progress",
            reply.epoch
        ));
    }
    Ok(())
}

async fn explain(client: &Client, group: Option<u64>, json: bool) -> Result<(), CommandError> {
    let Some(group) = group else {
        let view = known_groups(client).await?.ok_or_else(|| {
            CommandError::failed(
                "this node runs release 0.2.0, which explains only single groups: name one, or ask an upgraded node",
            )
        })?;
        match json {
            true => print::json(&json!(view)),
            false => print::lines(format!(
                "{}groups: {}",
                resharding::draw(&view),
                resharding::advice(&view, is_upgrading(client).await)
            )),
        }
        return Ok(());
    };
    let explained = client.explain_group(group).await;
    let explained = explained.map_err(|error| CommandError::read(&error))?;
    if json {
        print::json(&json!(explained));
    } else {
        print::lines(explanation(&explained));
        let view = client.overview_document().await.ok().flatten().and_then(|all| all.resharding);
        if let Some(view) = view {
            let advice = resharding::advice(&view, is_upgrading(client).await);
            print::line(format!("  groups: {advice}"));
        }
    }
    Ok(())
}

fn explanation(explained: &GroupExplanation) -> String {
    let leader = match explained.leader {
        Some(node) => format!("is led by node {node}"),
        None => "has no known leader".to_owned(),
    };
    let mut lines = vec![format!("group {} {leader}", explained.group)];
    lines.extend(
        explained.replicas.iter().map(|r| format!("  copy on node {}: {}", r.node, r.reason)),
    );
    lines.push(format!("  leader: {}", explained.leadership));
    lines.push(format!("  next: {}", explained.next));
    lines.join("\n")
}

async fn set(
    client: &Client,
    change: &SettingsChange,
    groups: Option<Choice<u64>>,
    json: bool,
) -> Result<(), CommandError> {
    if groups.is_some() && known_groups(client).await?.is_none() {
        return Err(CommandError::failed(
            "this node runs release 0.2.0, which cannot change the number of groups: upgrade all nodes, then run \
             `tetrarch cluster finalize`; nothing was changed",
        ));
    }
    if *change != SettingsChange::default() {
        let changed = client.change_cluster_settings(change).await;
        changed.map_err(|error| CommandError::write(&error))?;
    }
    if let Some(Choice(groups)) = groups {
        client.set_groups(groups).await.map_err(|error| CommandError::write(&error))?;
    }
    if let Some(Some(zone)) = &change.leader_zone
        && let Ok(status) = client.cluster_status().await
        && let Some(warning) = tolerance::leader_zone_warning(&status, zone)
    {
        print::note(format!("warning: {warning}"));
    }
    let now = client.cluster_settings().await.map_err(|error| CommandError::read(&error))?;
    let groups = known_groups(client).await?;
    let wanted =
        groups.as_ref().map(|view| if view.auto { json!("auto") } else { json!(view.wanted) });
    if json {
        let mut all = json!(now);
        all.as_object_mut()
            .into_iter()
            .for_each(|all| all.extend(wanted.clone().map(|it| ("groups".to_owned(), it))));
        print::json(&all);
        return Ok(());
    }
    let SettingsView { replicas, replace_after_s, leader_zone, copy_bytes_per_s } = now;
    let after = replace_after_s.map_or_else(|| "never".to_owned(), |s| format!("{s}s"));
    let rate = copy_bytes_per_s.map_or_else(|| "unlimited".to_owned(), |b| (b >> 20).to_string());
    print::line(format!("replicas        {replicas}"));
    print::line(format!("replace-after   {after}"));
    print::line(format!("leader-zone     {}", leader_zone.as_deref().unwrap_or("any")));
    print::line(format!("copy-mib-per-s  {rate}"));
    if let Some(view) = groups {
        print::line(format!(
            "groups          {}",
            if view.auto { "auto".to_owned() } else { view.wanted.to_string() }
        ));
        if view.state != "done" {
            print::note("the groups change in the background; `tetrarch cluster status --watch` shows the progress".to_owned());
        }
    }
    Ok(())
}

/// Returns the number of groups; `None` from a node of release 0.2.0.
async fn known_groups(client: &Client) -> Result<Option<ReshardingView>, CommandError> {
    match client.resharding().await {
        Err(error) if error.code() == Some("not_found") => Ok(None),
        view => view.map(Some).map_err(|error| CommandError::read(&error)),
    }
}

/// Returns whether an upgrade is known not to be finalized.
async fn is_upgrading(client: &Client) -> bool {
    client.cluster_status().await.is_ok_and(|status| status.upgrade.is_some())
}

fn width() -> usize {
    let columns = comfy_table::Table::new().width();
    columns.map_or(WIDTH, usize::from)
}

async fn status_text(client: &Client, json: bool) -> Result<String, CommandError> {
    let document = client.overview_document().await.map_err(|error| CommandError::read(&error))?;
    let known = document.as_ref().map(|document| &document.overview);
    let backup = known.map(|all| last_backup::draw(&all.backup, all.wall_ms) + "\n");
    let document = match document {
        Some(document) => document,
        // The node runs an older release.
        None => {
            let status = client.cluster_status().await;
            let status = status.map_err(|error| CommandError::read(&error))?;
            if json {
                return as_json(&status);
            }
            OverviewDocument::new(ClusterOverview { status, ..ClusterOverview::default() }, None)
        }
    };
    if json {
        return as_json(&document);
    }
    let tolerance = document.fault_tolerance.as_ref().map(tolerance::draw).unwrap_or_default();
    let resharding = document.resharding.as_ref().map(resharding::draw).unwrap_or_default();
    let overview = document.overview;
    let uses_tls = client.endpoints().iter().any(|url| url.starts_with("https://"));
    let scheme = if uses_tls { "https" } else { "http" };
    let grid = cluster_grid::draw(&overview.status, scheme, width());
    let problems = problems::draw(&overview, width());
    let backup = backup.unwrap_or_default();
    Ok(format!("{}\n{resharding}{tolerance}{backup}{problems}", grid.trim_end())
        .trim_end()
        .to_owned())
}

fn as_json(view: &impl Serialize) -> Result<String, CommandError> {
    serde_json::to_string(view).map_err(|error| CommandError::failed(error.to_string()))
}

async fn status(client: &Client, json: bool) -> Result<(), CommandError> {
    print::coloured(&format!("{}\n", status_text(client, json).await?));
    Ok(())
}

async fn watch_status(client: &Client, json: bool) -> Result<(), CommandError> {
    let mut second = tokio::time::interval(Duration::from_secs(1));
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return Ok(()),
            _ = second.tick() => {}
        }
        // While no node answers, the error is shown instead.
        let text = status_text(client, json).await.unwrap_or_else(|error| error.text);
        if !json {
            print::clear_screen();
        }
        print::coloured(&format!("{text}\n"));
    }
}
