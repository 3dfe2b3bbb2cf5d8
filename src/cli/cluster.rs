//! `tetrarch cluster`: the state of nodes and groups, and what operators do with them.

mod ceilings;
mod departures;
mod disks;
mod drain;
mod health;
mod homes;
mod last_backup;
mod problems;
mod resharding;
mod scale_check;
mod settings;
mod tolerance;
mod verify;

use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use serde_json::{Value, json};

use super::{CommandError, ConnectionArgs, cluster_grid, confirm, print};
use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::Env;
use tetrarch_wire::{ChangeReply, FinalizeRequest, GroupExplanation, MoveRequest, ReshardingView};

pub(super) use settings::is_change;

/// The width without a terminal.
const WIDTH: usize = 100;

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Shows the nodes, the groups with their leaders, and any problems.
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
    /// Checks the health of the cluster. Exit codes: 0 healthy; 10 warning; 11 critical; 12 unknown, because no
    /// node responds in time or the request is refused.
    Health(super::namespaces::ClusterArgs),
    /// Compares the replicas of all groups and eventual namespaces, and changes no data. Exit codes: 0 they are equal;
    /// 11 some have diverged; 12 some could not be compared.
    Verify {
        #[command(flatten)]
        cluster: super::namespaces::ClusterArgs,
        /// Compares only this group.
        #[arg(long, value_name = "GROUP")]
        group: Option<u64>,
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
        /// Removes the node even if it is unreachable. This loses the writes of eventual namespaces
        /// that no other node has. If all nodes of a group from before a split or merge are dead and
        /// removed with this flag, all history up to that split or merge is deleted on every node.
        #[arg(long)]
        drop_writes: bool,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Decommissions a node: its replicas move to the other nodes, and then its process exits.
    Remove {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// The node to remove. It may be dead.
        #[arg(value_name = "NODE")]
        node: u64,
        /// Removes the node even if it is unreachable. This loses the writes of eventual namespaces
        /// that no other node has. If all nodes of a group from before a split or merge are dead and
        /// removed with this flag, all history up to that split or merge is deleted on every node.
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
    /// Lists, sets or removes ceilings: quotas on the sum of all namespaces whose names match a pattern, which the
    /// administrators of these namespaces cannot lift.
    Ceiling(ceilings::CeilingArgs),
    /// Moves leadership off a node, and keeps it off until `undrain`, also across restarts. The node keeps its
    /// replicas and votes. Exit codes: 0 it leads no group; 5 it is drained, but some groups have not moved.
    Drain {
        #[command(flatten)]
        cluster: super::namespaces::ClusterArgs,
        /// The node to drain.
        #[arg(value_name = "NODE")]
        node: u64,
        /// How long to wait for the leaders to move.
        #[arg(long, value_name = "TIME", default_value = "60s", value_parser = super::duration)]
        wait: Duration,
    },
    /// Undoes a drain: the node gets its share of the leaderships again.
    Undrain {
        #[command(flatten)]
        cluster: super::namespaces::ClusterArgs,
        /// The drained node.
        #[arg(value_name = "NODE")]
        node: u64,
    },
    /// Checks that scaling a StatefulSet of Kubernetes down would stop no member. Exit codes: 0 it would not; 1 it
    /// would, or no node responds.
    CheckScale {
        #[command(flatten)]
        cluster: super::namespaces::ClusterArgs,
        /// The name of the StatefulSet, with which the addresses of its pods begin.
        #[arg(value_name = "STATEFULSET")]
        name: String,
        /// The number of pods that stay.
        #[arg(value_name = "PODS")]
        pods: u32,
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
    /// Explains the placement of a group's replicas and of its leader.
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
        /// Nodes that are permanently lost, and need not respond, separated by commas.
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        without: Vec<u64>,
        /// Prints the response as one JSON line.
        #[arg(long)]
        json: bool,
    },
    /// Shows the settings of the cluster, or changes those that are given.
    Set(settings::SetArgs),
}

pub(super) async fn run(command: ClusterCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        ClusterCommand::Status { connection, watch, json } => {
            let client = connection.client(env)?;
            if watch { watch_status(&client, json).await } else { status(&client, json).await }
        }
        ClusterCommand::Health(cluster) => {
            health::run(&cluster.connection.client(env)?, cluster.json).await
        }
        ClusterCommand::Verify { cluster, group } => {
            verify::run(&cluster.connection.client(env)?, group, cluster.json).await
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
        ClusterCommand::Drain { cluster, node, wait } => {
            drain::drain(&cluster.connection.client(env)?, node, wait, cluster.json).await
        }
        ClusterCommand::Ceiling(args) => ceilings::run(args, env).await,
        ClusterCommand::Undrain { cluster, node } => {
            drain::undrain(&cluster.connection.client(env)?, node, cluster.json).await
        }
        ClusterCommand::CheckScale { cluster, name, pods } => {
            scale_check::run(&cluster.connection, env, &name, pods, cluster.json).await
        }
        ClusterCommand::Move { connection, group, from, to, json } => {
            let reply =
                connection.client(env)?.move_replica(&MoveRequest { group, from, to }).await;
            let text = format!("group {group} moves from node {from} to node {to}");
            accepted(reply, &text, json!({"group": group, "from": from, "to": to}), json)
        }
        ClusterCommand::Finalize { connection, without, json } => {
            confirm::ask("after this, no node can go back to an older release")?;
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
        ClusterCommand::Set(args) => settings::run(args, env).await,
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
        let view = read_groups(client).await?;
        match json {
            true => print::json(&json!(view)),
            false => print::lines(format!(
                "{}groups: {}",
                resharding::draw(&view, None),
                resharding::advice(&view)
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
        let Ok(document) = client.cluster_overview().await else { return Ok(()) };
        if let Some(home) = document.homes.iter().find(|home| home.group == group) {
            print::line(format!("  home: of namespace {}, in zone {}", home.namespace, home.zone));
        } else if let Some(view) = document.resharding {
            let advice = resharding::advice(&view);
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
        explained.replicas.iter().map(|r| format!("  replica on node {}: {}", r.node, r.reason)),
    );
    lines.push(format!("  leader: {}", explained.leadership));
    lines.push(format!("  next: {}", explained.next));
    lines.join("\n")
}

/// Returns the number of groups, and how it changes.
async fn read_groups(client: &Client) -> Result<ReshardingView, CommandError> {
    client.resharding().await.map_err(|error| CommandError::read(&error))
}

fn width() -> usize {
    let columns = comfy_table::Table::new().width();
    columns.map_or(WIDTH, usize::from)
}

async fn status_text(client: &Client, json: bool) -> Result<String, CommandError> {
    let document = client.cluster_overview().await.map_err(|error| CommandError::read(&error))?;
    if json {
        return as_json(&document);
    }
    let tolerance = document.fault_tolerance.as_ref().map(tolerance::draw).unwrap_or_default();
    let tolerance = tolerance + &homes::draw_critical_zones(&document.homes);
    let homes = homes::draw(&document.overview.status.view, &document.regions, &document.homes);
    let resharding = document.resharding.as_ref();
    let resharding = resharding
        .map(|view| resharding::draw(view, document.resharding_percent))
        .unwrap_or_default();
    let disks = disks::draw(&document.disks, &document.overview.status.view.nodes);
    let name = document.name.map(|name| format!("{name}: ")).unwrap_or_default();
    let overview = document.overview;
    let uses_tls = client.endpoints().iter().any(|url| url.starts_with("https://"));
    let scheme = if uses_tls { "https" } else { "http" };
    let grid = cluster_grid::draw(
        &overview.status,
        document.fault_tolerance.as_ref(),
        &document.drained,
        scheme,
        width(),
    );
    let problems = problems::draw(&overview, width());
    let backup = last_backup::draw(&overview.backup, overview.wall_ms) + "\n";
    let grid = grid.trim_end();
    let text = format!("{name}{grid}\n{homes}{resharding}{tolerance}{backup}{disks}{problems}");
    Ok(text.trim_end().to_owned())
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
            () = super::signals::interrupted() => return Ok(()),
            _ = second.tick() => {}
        }
        // While no node answers, the error is shown instead.
        let text = match status_text(client, json).await {
            Ok(text) => text,
            Err(error) if json => {
                print::note(json!({"error": error.text}));
                continue;
            }
            Err(error) => error.text,
        };
        if !json {
            print::clear_screen();
        }
        print::coloured(&format!("{text}\n"));
    }
}
