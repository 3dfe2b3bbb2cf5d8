//! `tetrarch ns`: creates, lists, changes and deletes namespaces.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use super::homes::{self, HomeChangeArgs, NewHomeArgs};
use super::key::NameArgs;
use super::{CommandError, ConnectionArgs, confirm, print};
use tetrarch_client::Client;
use tetrarch_placement::Layout;
use tetrarch_runtime::Env;
use tetrarch_units::{parse_duration, parse_size};
use tetrarch_wire::{
    HomeSettings, NamespaceChange, NamespaceCreate, NamespaceDocument, NamespaceLimits, Topology,
    UnfinishedRestore,
};

/// The values of `--layout`. Those of a home follow from `--home`.
const LAYOUTS: [Layout; 4] = [Layout::Spread, Layout::Ordered, Layout::Etcd, Layout::Kubernetes];

/// The connection and the output format of a command.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
    /// Prints JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// The settings of a namespace.
#[derive(Debug, Args)]
pub(super) struct NamespaceSettingsArgs {
    /// The maximum size of all keys and values; writes beyond it fail. It also limits the metadata of keys, and locks.
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    quota: Option<u64>,
    /// How long changes are kept for watches, scans and rollbacks, such as `5m`, and at most `90d`; `0s` for not at all.
    #[arg(long, value_name = "TIME", value_parser = history_time)]
    history: Option<String>,
    /// The maximum length of a key.
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    key_bytes: Option<u64>,
    /// The maximum length of a value.
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    value_bytes: Option<u64>,
    /// Eventual namespaces: the links between the nodes: mesh, ring, zones, or JSON such as `{"hub":1}`.
    #[arg(long, value_parser = topology)]
    topology: Option<Topology>,
}

/// Checks the length of a history. It needs a unit, since older changes are deleted.
fn history_time(text: &str) -> Result<String, tetrarch_units::UnitError> {
    tetrarch_units::require_unit(text).map(str::to_owned)
}

pub(super) fn topology(text: &str) -> Result<Topology, String> {
    let bare = serde_json::Value::String(text.to_owned());
    serde_json::from_value(bare).or_else(|_not_a_name| serde_json::from_str(text)).map_err(
        |error| format!("give mesh, ring, zones, {{\"hub\":1}} or {{\"links\":[…]}}: {error}"),
    )
}

#[derive(Debug, Subcommand)]
pub(super) enum NsCommand {
    /// Lists all namespaces.
    List {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Shows a namespace.
    Get {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        name: NameArgs,
    },
    /// Creates a namespace; succeeds if it exists with the same settings.
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        settings: NamespaceSettingsArgs,
        /// Uses one order for all keys, in one group, instead of many groups.
        #[arg(long)]
        ordered: bool,
        /// How keys are assigned to groups; etcd and kubernetes are for etcd's API [default: spread, or ordered
        /// with --home].
        #[arg(long, conflicts_with = "ordered", value_parser = LAYOUTS.map(Layout::name))]
        layout: Option<String>,
        /// The consistency mode: linearizable (the default), or eventual for multi-master replication.
        #[arg(long)]
        mode: Option<String>,
        /// Eventual namespaces: the CRDT of the values: lww (last writer wins), mv (multi-value),
        /// counter, set or map.
        #[arg(long = "type", value_name = "TYPE")]
        data_type: Option<String>,
        #[command(flatten)]
        home: NewHomeArgs,
        #[command(flatten)]
        name: NameArgs,
    },
    /// Changes the settings of a namespace, or moves its home.
    Set {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        settings: NamespaceSettingsArgs,
        /// Removes the quota.
        #[arg(long, conflicts_with = "quota")]
        no_quota: bool,
        #[command(flatten)]
        home: HomeChangeArgs,
        #[command(flatten)]
        name: NameArgs,
    },
    #[command(flatten)]
    Loss(super::eventual::LossCommand),
    #[command(flatten)]
    Copy(super::namespace_export::CopyCommand),
    /// Switches the mode of a namespace to linearizable or eventual.
    Switch(super::mode_switch::SwitchArgs),
    /// Aborts an unfinished `backup restore` of a namespace, and deletes what it has written.
    AbortRestore {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        name: NameArgs,
    },
    /// Deletes a namespace with all its keys.
    Delete {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Does not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        name: NameArgs,
    },
}

impl NamespaceSettingsArgs {
    fn limits(&self) -> Option<NamespaceLimits> {
        let limits = NamespaceLimits { key_bytes: self.key_bytes, value_bytes: self.value_bytes };
        (limits != NamespaceLimits::default()).then_some(limits)
    }
}

pub(super) async fn run(command: NsCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        NsCommand::List { cluster } => list(&cluster, env).await?,
        NsCommand::Get { cluster, name } => {
            let namespace = cluster.connection.client(env)?.namespace_document(name.get()).await;
            show_one(&namespace.map_err(|error| CommandError::read(&error))?, cluster.json);
        }
        NsCommand::Create { cluster, settings, ordered, layout, mode, data_type, home, name } => {
            let limits = settings.limits();
            let request = NamespaceCreate {
                name: name.get().to_owned(),
                mode,
                data_type,
                topology: settings.topology,
                layout: ordered.then(|| "ordered".to_owned()).or(layout),
                limits,
                quota: settings.quota,
                history: settings.history,
            };
            create(&cluster, &request, &home.settings(), env).await?;
        }
        NsCommand::Set { cluster, settings, no_quota, home, name } => {
            let quota = if no_quota { Some(None) } else { settings.quota.map(Some) };
            let limits = settings.limits();
            let history = settings.history;
            let change = NamespaceChange { limits, quota, history, topology: settings.topology };
            set(&cluster, name.get(), &change, &home.settings(), env).await?;
        }
        NsCommand::Loss(command) => super::eventual::losses(command, env).await?,
        NsCommand::Copy(command) => super::namespace_export::run(command, env).await?,
        NsCommand::Switch(args) => super::mode_switch::run(args, env).await?,
        NsCommand::AbortRestore { cluster, name } => {
            abort_restore(&cluster, name.get(), env).await?;
        }
        NsCommand::Delete { cluster, yes, name } => {
            let name = name.get();
            let client = cluster.connection.client(env)?;
            warn_of_silent_nodes(&client, name).await;
            if !yes {
                confirm::require_name(&format!("this deletes all keys of {name}"), name)?;
            }
            let done = client.delete_namespace(name).await;
            done.map_err(|error| CommandError::write(&error))?;
            if cluster.json {
                print::json(&json!({"name": name, "state": "deleting"}));
            } else {
                print::line(format!("{name} is deleted; its keys are being purged"));
            }
        }
    }
    Ok(())
}

async fn create(
    cluster: &ClusterArgs,
    request: &NamespaceCreate,
    home: &HomeSettings,
    env: &Env,
) -> Result<(), CommandError> {
    let client = cluster.connection.client(env)?;
    let namespace = client.create_home(request, home).await;
    show_one(&namespace.map_err(|error| CommandError::write(&error))?, cluster.json);
    homes::warn_of_zones_without_reader(&client, home).await;
    Ok(())
}

async fn set(
    cluster: &ClusterArgs,
    name: &str,
    change: &NamespaceChange,
    home: &HomeSettings,
    env: &Env,
) -> Result<(), CommandError> {
    if *change == NamespaceChange::default() && *home == HomeSettings::default() {
        return Err(CommandError::usage("give a setting to change: --quota, --history, …"));
    }
    let client = cluster.connection.client(env)?;
    if let Some(history) = &change.history {
        confirm_shorter_history(&client, name, history).await?;
    }
    let namespace = client.change_namespace(name, change, home).await;
    let namespace = namespace.map_err(|error| CommandError::write(&error))?;
    show_one(&namespace, cluster.json);
    homes::note_move(&namespace, home);
    homes::warn_of_zones_without_reader(&client, home).await;
    Ok(())
}

/// Asks the user if a new history is shorter than the present one. The node refuses a text that is no duration.
async fn confirm_shorter_history(
    client: &Client,
    name: &str,
    history: &str,
) -> Result<(), CommandError> {
    if !confirm::has_terminal() {
        return Ok(());
    }
    let Ok(new) = parse_duration(history) else { return Ok(()) };
    let document = client.namespace_document(name).await;
    let present = document.map_err(|error| CommandError::read(&error))?.view.history;
    if parse_duration(&present).is_ok_and(|present| present <= new) {
        return Ok(());
    }
    confirm::ask(&format!(
        "this shortens the history of {name}, now {present}, and deletes the older versions of its keys"
    ))
}

/// Names the nodes that may have writes of an eventual namespace which no other node and no backup has.
async fn warn_of_silent_nodes(client: &Client, name: &str) {
    // A linearizable namespace has no such writes, and the deletion reports all other errors.
    let Ok(convergence) = client.convergence(name).await else { return };
    for member in convergence.members.iter().filter(|member| !member.reachable) {
        print::note(format!(
            "warning: node {} does not respond, and may still accept writes to {name}. It deletes them when it \
             learns of the deletion; `tetrarch ns export` at that node saves them until then",
            member.node
        ));
    }
}

/// Prints all namespaces, and then those whose restore is not finished.
async fn list(cluster: &ClusterArgs, env: &Env) -> Result<(), CommandError> {
    let client = cluster.connection.client(env)?;
    // In this order, a restore that ends meanwhile is in both lists, and not in none.
    let restores = client.restores().await.map_err(|error| CommandError::read(&error))?;
    let namespaces = client.namespaces().await.map_err(|error| CommandError::read(&error))?;
    show_all(&namespaces, cluster.json);
    for UnfinishedRestore { source, progress, .. } in &restores.unfinished {
        let name = &progress.name;
        if namespaces.iter().any(|namespace| namespace.view.name == *name) {
            continue;
        }
        if cluster.json {
            print::json(&json!({
                "name": name, "state": "restoring", "source": source, "progress": progress,
            }));
        } else {
            print::line(format!(
                "{name} responds with 503: its restore from the backup {} is not finished ({} of {} steps). If it \
                 has stopped, run `backup restore` again, or abort it with `ns abort-restore {name}`",
                source.backup, progress.steps, source.steps
            ));
        }
    }
    Ok(())
}

async fn abort_restore(cluster: &ClusterArgs, name: &str, env: &Env) -> Result<(), CommandError> {
    let done = cluster.connection.client(env)?.abort_restore(name).await;
    done.map_err(|error| CommandError::write(&error))?;
    if cluster.json {
        print::json(&json!({"name": name, "state": "aborted"}));
    } else {
        print::line(format!("the restore of {name} is aborted; its keys are being purged"));
    }
    Ok(())
}

/// Prints a namespace, and below it its home.
fn show_one(namespace: &NamespaceDocument, as_json: bool) {
    if as_json {
        return print::json(&json!(namespace));
    }
    print::lines(table(std::slice::from_ref(namespace), false));
    let Some(home) = &namespace.home else { return };
    print::line(format!("home: {}", homes::zone_text(home)));
    print::line(format!("group: {}", home.group));
    if !home.read_zones.is_empty() {
        print::line(format!("read zones: {}", homes::read_zones_text(home)));
    }
}

fn show_all(namespaces: &[NamespaceDocument], as_json: bool) {
    if as_json {
        return namespaces.iter().for_each(|namespace| print::json(&json!(namespace)));
    }
    let has_homes = namespaces.iter().any(|namespace| namespace.home.is_some());
    print::lines(table(namespaces, has_homes));
}

fn table(namespaces: &[NamespaceDocument], shows_homes: bool) -> comfy_table::Table {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    let mut header = vec![
        "name", "id", "kind", "keys", "bytes", "quota", "history", "groups", "mode", "topology",
    ];
    if shows_homes {
        header.extend(["read-zones", "home"]);
    }
    table.set_header(header);
    for NamespaceDocument { view: namespace, home, .. } in namespaces {
        let quota = namespace.quota.map_or_else(|| "-".to_owned(), |quota| quota.to_string());
        let mut row = vec![
            namespace.name.clone(),
            namespace.id.to_string(),
            namespace.data_type.clone().unwrap_or_else(|| namespace.layout.clone()),
            namespace.keys.map_or_else(unknown, |keys| keys.to_string()),
            namespace.bytes.map_or_else(unknown, |bytes| bytes.to_string()),
            quota,
            namespace.history.clone(),
            namespace.groups.to_string(),
            namespace.mode.clone(),
            topology_text(namespace.topology.as_ref()),
        ];
        if shows_homes {
            row.extend(match home {
                Some(home) => [homes::read_zones_text(home), homes::zone_text(home)],
                None => ["-".to_owned(), "-".to_owned()],
            });
        }
        table.add_row(row);
    }
    table
}

/// Formats a topology as one word for the table.
fn topology_text(topology: Option<&Topology>) -> String {
    match topology {
        None => "-".to_owned(),
        Some(Topology::Mesh) => "mesh".to_owned(),
        Some(Topology::Ring) => "ring".to_owned(),
        Some(zones) if *zones == Topology::ZONES => "zones".to_owned(),
        Some(Topology::Hub(node)) => format!("hub:{node}"),
        Some(Topology::Links(_)) => "links".to_owned(),
    }
}

/// `tetrarch limits`: prints the limits that the server enforces.
pub(super) async fn limits(cluster: ClusterArgs, env: &Env) -> Result<(), CommandError> {
    let view = cluster
        .connection
        .client(env)?
        .limits()
        .await
        .map_err(|error| CommandError::read(&error))?;
    if cluster.json {
        print::json(&json!(view));
        return Ok(());
    }
    for (name, limit) in &view.limits {
        print::line(format!("{name:<24} {:>12} {:<8} {}", limit.value, limit.unit, limit.what));
    }
    Ok(())
}

/// Formats a time to live for the terminal.
pub(super) fn seconds(ms: u64) -> String {
    format!("{:.1} s", Duration::from_millis(ms).as_secs_f64())
}

fn unknown() -> String {
    "?".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_tells_zones_from_a_hub() {
        let shown = |flag: &str| topology_text(Some(&topology(flag).unwrap()));
        assert_eq!(shown("zones"), "zones");
        assert_eq!(shown(r#"{"hub":1}"#), "hub:1");
    }
}
