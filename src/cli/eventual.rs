//! `tetrarch kv add|set-add|set-remove`, `tetrarch ns conflicts|convergence|receipt|restore`.

use clap::{Args, Subcommand};
use serde_json::json;

use super::key::{KeyArgs, NamespaceArgs};
use super::{CommandError, print, quote};
use tetrarch_client::{Patch, WriteOptions, from_text};
use tetrarch_runtime::Env;
use tetrarch_wire::{Conflict, Duplicate, ReceiptView};

#[derive(Debug, Args)]
struct ChangeArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Eventual namespaces: the number of nodes that must have the write on disk.
    #[arg(long, value_name = "NODES")]
    ack: Option<u64>,
    /// Does not print the new value, which is faster for a large set.
    #[arg(long)]
    quiet: bool,
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// The number to add; a negative number subtracts.
    #[arg(allow_hyphen_values = true)]
    number: String,
}

#[derive(Debug, Args)]
pub(super) struct ElementArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// The elements.
    #[arg(required = true, allow_negative_numbers = true)]
    elements: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum LossCommand {
    /// Lists the writes that lost a conflict in an eventual (multi-master) namespace.
    Conflicts {
        #[command(flatten)]
        namespace: NamespaceArgs,
        /// Only keys with this prefix.
        #[arg(long, default_value = "")]
        prefix: String,
        /// Prints only the totals.
        #[arg(long)]
        totals: bool,
        /// Lists the requests that more than one node executed instead, as the first endpoint
        /// knows them.
        #[arg(long, conflicts_with = "totals")]
        duplicates: bool,
        /// The namespace; same as `--ns NAME`.
        #[arg(conflicts_with = "ns")]
        name: Option<String>,
    },
    /// Shows whether all nodes have the same data of an eventual namespace; exit code 1 if not.
    Convergence {
        #[command(flatten)]
        namespace: NamespaceArgs,
        /// Instead, replicates once over the `manual` link from this node to the node at --endpoint.
        #[arg(long, value_name = "FROM")]
        pass: Option<u64>,
        /// The namespace; same as `--ns NAME`.
        #[arg(conflicts_with = "ns")]
        name: Option<String>,
    },
    /// Shows what became of a write to an eventual namespace.
    #[command(override_usage = "tetrarch ns receipt [OPTIONS] [NS] <KEY> <RECEIPT>")]
    Receipt {
        #[command(flatten)]
        target: KeyArgs,
        /// The receipt of the write (`KV-Receipt`).
        receipt: String,
        /// With three arguments the first one is the namespace.
        #[arg(conflicts_with = "ns", hide = true)]
        third: Option<String>,
    },
    /// Writes a lost value again.
    #[command(override_usage = "tetrarch ns restore [OPTIONS] [NS] <KEY> <RECEIPT>")]
    Restore {
        #[command(flatten)]
        target: KeyArgs,
        /// The receipt of the lost write.
        receipt: String,
        /// With three arguments the first one is the namespace.
        #[arg(conflicts_with = "ns", hide = true)]
        third: Option<String>,
    },
}

/// `kv add`.
pub(super) async fn add(args: AddArgs, env: &Env) -> Result<(), CommandError> {
    // The number stays text, since JSON parsers round long numbers.
    change(&args.change, &Patch::Add(json!(args.number)), env).await
}

/// `kv set-add`.
pub(super) async fn set_add(args: ElementArgs, env: &Env) -> Result<(), CommandError> {
    change(&args.change, &Patch::SetEdit { add: args.elements, remove: Vec::new() }, env).await
}

/// `kv set-remove`.
pub(super) async fn set_remove(args: ElementArgs, env: &Env) -> Result<(), CommandError> {
    change(&args.change, &Patch::SetEdit { add: Vec::new(), remove: args.elements }, env).await
}

async fn change(args: &ChangeArgs, patch: &Patch, env: &Env) -> Result<(), CommandError> {
    let (namespace, key) = (&args.target.namespace, args.target.bytes()?);
    let client = namespace.connection.client(env)?.with_minimal_patches(args.quiet);
    let options = WriteOptions { ack: args.ack, ..WriteOptions::default() };
    let response = client.patch_with(&namespace.ns, &key, patch, &options).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    let value = response.value.as_deref().map(String::from_utf8_lossy);
    if namespace.json {
        print::json(
            &json!({"value": value, "receipt": response.receipt, "replayed": response.replayed}),
        );
    } else if let Some(value) = value {
        print::line(value);
    }
    Ok(())
}

/// `ns conflicts`, `convergence`, `receipt`, `restore`.
pub(super) async fn losses(command: LossCommand, env: &Env) -> Result<(), CommandError> {
    match command {
        LossCommand::Conflicts { namespace, prefix, totals: true, name, .. } => {
            totals(&namespace.or_named(name), &prefix, env).await
        }
        LossCommand::Conflicts { namespace, prefix, duplicates: true, name, .. } => {
            duplicates(&namespace.or_named(name), &prefix, env).await
        }
        LossCommand::Conflicts { namespace, prefix, name, .. } => {
            conflicts(&namespace.or_named(name), &prefix, env).await
        }
        LossCommand::Convergence { namespace, pass: None, name } => {
            convergence(&namespace.or_named(name), env).await
        }
        LossCommand::Convergence { namespace, pass: Some(from), name } => {
            pass(&namespace.or_named(name), from, env).await
        }
        LossCommand::Receipt { target, receipt, third } => {
            let (target, receipt) = target.with_receipt(receipt, third);
            let (namespace, key) = (&target.namespace, target.bytes()?);
            let view =
                namespace.connection.client(env)?.receipt(&namespace.ns, &key, &receipt).await;
            show_receipt(&view.map_err(|error| CommandError::read(&error))?, namespace.json);
            Ok(())
        }
        LossCommand::Restore { target, receipt, third } => {
            let (target, receipt) = target.with_receipt(receipt, third);
            let (namespace, key) = (&target.namespace, target.bytes()?);
            let response =
                namespace.connection.client(env)?.restore(&namespace.ns, &key, &receipt).await;
            let response = response.map_err(|error| CommandError::write(&error))?;
            if namespace.json {
                print::json(&json!(response));
            } else {
                print::line(format!("written again as {}", response.receipt));
            }
            Ok(())
        }
    }
}

fn show_receipt(view: &ReceiptView, as_json: bool) {
    if as_json {
        return print::json(&json!(view));
    }
    let until = if view.is_final { "final" } else { "may still change" };
    let by = view.by.as_ref().map(|by| format!(" to {by}")).unwrap_or_default();
    print::line(format!("{}{by}, {until}", view.fate));
}

async fn totals(namespace: &NamespaceArgs, prefix: &str, env: &Env) -> Result<(), CommandError> {
    let client = namespace.connection.client(env)?;
    let totals = client.conflict_totals(&namespace.ns, prefix.as_bytes()).await;
    let totals = totals.map_err(|error| CommandError::read(&error))?;
    if namespace.json {
        print::json(&json!(totals));
    } else {
        print::line(format!(
            "{} lost ({} bytes), {} not final yet; {} in total without effect now",
            totals.lost, totals.lost_bytes, totals.pending, totals.effective
        ));
    }
    Ok(())
}

async fn conflicts(namespace: &NamespaceArgs, prefix: &str, env: &Env) -> Result<(), CommandError> {
    let client = namespace.connection.client(env)?;
    let mut cursor: Option<String> = None;
    loop {
        let page =
            client.conflicts(&namespace.ns, prefix.as_bytes(), None, cursor.as_deref()).await;
        let page = page.map_err(|error| CommandError::read(&error))?;
        page.conflicts.iter().for_each(|lost| show_lost(lost, namespace.json));
        cursor = page.next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

async fn duplicates(
    namespace: &NamespaceArgs,
    prefix: &str,
    env: &Env,
) -> Result<(), CommandError> {
    // A cursor is valid only at its node.
    let any = namespace.connection.client(env)?;
    let first = any.endpoints().first().expect("a client has at least one endpoint");
    let client = namespace.connection.client_at(env, first)?;
    let mut cursor: Option<String> = None;
    loop {
        let page =
            client.duplicates(&namespace.ns, prefix.as_bytes(), None, cursor.as_deref()).await;
        let page = page.map_err(|error| CommandError::read(&error))?;
        page.duplicates.iter().for_each(|duplicate| show_duplicate(duplicate, namespace.json));
        cursor = page.next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

fn show_duplicate(duplicate: &Duplicate, as_json: bool) {
    if as_json {
        return print::json(&json!(duplicate));
    }
    let key = from_text(duplicate.key.as_deref(), duplicate.key64.as_deref()).unwrap_or_default();
    let (key, receipts) = (quote::key(&key), duplicate.receipts.join(" "));
    print::line(format!("{key}  written as {receipts}  {}", duplicate.written));
}

fn show_lost(lost: &Conflict, as_json: bool) {
    if as_json {
        return print::json(&json!(lost));
    }
    let key = from_text(lost.key.as_deref(), lost.key64.as_deref()).unwrap_or_default();
    let key = quote::key(&key);
    let field = if lost.field.is_empty() { String::new() } else { format!(" {:?}", lost.field) };
    let value = lost.value.as_ref().or(lost.value64.as_ref());
    let without = if lost.removal { "(removal)" } else { "(not kept)" };
    let value = value.map_or_else(|| without.to_owned(), |value| format!("{value:?}"));
    print::line(format!(
        "{}  {key}{field}  {value}  lost to {}  {}",
        lost.receipt, lost.by, lost.written
    ));
}

async fn pass(namespace: &NamespaceArgs, from: u64, env: &Env) -> Result<(), CommandError> {
    let response = namespace.connection.client(env)?.ask_pass(&namespace.ns, from).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    if namespace.json {
        print::json(&json!(response));
    } else {
        print::line(format!(
            "requested a pass from node {} to node {}",
            response.from, response.to
        ));
    }
    Ok(())
}

async fn convergence(namespace: &NamespaceArgs, env: &Env) -> Result<(), CommandError> {
    let found = namespace.connection.client(env)?.convergence(&namespace.ns).await;
    let found = found.map_err(|error| CommandError::read(&error))?;
    if namespace.json {
        print::json(&json!(found));
    } else {
        print::line(&found.state);
        for member in found.members.iter().filter(|member| !member.reachable) {
            print::line(format!("node {} does not respond", member.node));
        }
        for lag in &found.lags {
            let age = lag.age_ms.map_or_else(String::new, |ms| format!(", up to {ms} ms old"));
            print::line(format!(
                "node {} lacks {} writes of node {}{age}",
                lag.to, lag.writes, lag.from
            ));
        }
    }
    let silent = found.members.iter().filter(|member| !member.reachable).count();
    match found.state.as_str() {
        "converged" if silent == 0 => Ok(()),
        // Nodes of release 0.6.0 say `converged` here.
        "converged" | "unknown" => Err(CommandError::failed(format!(
            "whether {} has converged is unknown: {silent} of {} nodes do not respond",
            namespace.ns,
            found.members.len()
        ))),
        "lagging" => Err(CommandError::failed(format!(
            "{} has not converged yet: try again in a moment",
            namespace.ns
        ))),
        state => Err(CommandError::failed(format!("{} is {state}", namespace.ns))),
    }
}
