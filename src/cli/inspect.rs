//! `tetrarch inspect`: what the data directory of a stopped node has.
//!
//! Promises: nothing in the directory is changed. Damage is reported, and the rest is shown. The exit
//! code is 6 if something is damaged.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use comfy_table::Table;
use serde_json::{Value, json};

use super::namespace_export::EXPORT_FILE;
use super::records::{Record, record_json};
use super::{CommandError, print, quote};
use tetrarch_model::eventual::{FieldType, FieldTypes};
use tetrarch_recovery::{
    EntryReport, GroupReport, InspectReport, KeySelection, NodeDirectory, RecoveryError, StoredKey,
    VoteReport,
};
use tetrarch_runtime::{Env, causes};

#[derive(Debug, Args)]
pub(super) struct InspectArgs {
    /// Prints the keys and values of this namespace instead.
    #[arg(long, value_name = "NAME")]
    ns: Option<String>,
    /// Prints the keys and values of this group instead, or only those of the namespace.
    #[arg(long, value_name = "N")]
    group: Option<u64>,
    /// Prints only keys with this prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Prints JSON: one document, or one line for each key, which `kv import` reads.
    #[arg(long)]
    json: bool,
    /// Exports the eventual namespace to this file instead, for `ns import`. This rescues writes that
    /// the node never replicated.
    #[arg(long, value_name = "FILE", requires = "ns", conflicts_with_all = ["group", "prefix", "json"])]
    export: Option<PathBuf>,
    /// The data directory of a stopped node.
    dir: PathBuf,
}

pub(super) async fn run(args: InspectArgs, env: &Env) -> Result<(), CommandError> {
    let prints_keys = args.ns.is_some() || args.group.is_some();
    if !prints_keys && !args.prefix.is_empty() {
        return Err(CommandError::usage("--prefix needs --ns or --group"));
    }
    let dir = args.dir.display().to_string();
    let env_there = env.clone();
    let damaged = env.tasks.blocking(move || {
        if let (Some(ns), Some(file)) = (&args.ns, &args.export) {
            return export(&args.dir, ns, file, &env_there);
        }
        let shown = if prints_keys { keys(&args, &env_there) } else { describe(&args, &env_there) };
        shown.map_err(|error| failed(&error))
    });
    match damaged.await? {
        0 => Ok(()),
        parts => Err(CommandError {
            code: CommandError::DAMAGED,
            text: format!("{dir} is damaged: {parts} parts cannot be read; the rest is shown"),
        }),
    }
}

pub(super) fn failed(error: &RecoveryError) -> CommandError {
    match error {
        RecoveryError::UnknownNamespace(_) => CommandError::not_found(causes(error)),
        _ => CommandError::failed(causes(error)),
    }
}

/// Prints the description of the directory; returns the number of damaged parts.
fn describe(args: &InspectArgs, env: &Env) -> Result<usize, RecoveryError> {
    let report = NodeDirectory::open(&args.dir, env)?.inspect()?;
    if args.json {
        print::json(&json!(report));
    } else {
        show(&report);
    }
    Ok(report.damage.len())
}

/// Prints the selected keys; returns the number of damaged parts.
fn keys(args: &InspectArgs, env: &Env) -> Result<usize, RecoveryError> {
    let directory = NodeDirectory::open(&args.dir, env)?;
    let prefix = args.prefix.clone().into();
    let selection = KeySelection { namespace: args.ns.clone(), group: args.group, prefix };
    let mut merged = 0_u64;
    directory.for_each_key(&selection, &mut |stored| {
        merged += u64::from(!stored.siblings.is_empty());
        if args.json {
            print::json(&key_json(stored, args.ns.is_none()));
        } else {
            print::line(format!("{}\t{}", quote::key(&stored.key), quote::value(&stored.value)));
        }
    })?;
    if merged > 0 && !args.json {
        print::note(format!(
            "{merged} keys have concurrent values, of which only the latest is shown; --json shows all"
        ));
    }
    Ok(note_damage(&directory))
}

/// Writes an export file, which gets its name when it is complete; returns the number of damaged parts.
fn export(dir: &Path, ns: &str, target: &Path, env: &Env) -> Result<usize, CommandError> {
    let directory = NodeDirectory::open(dir, env).map_err(|error| failed(&error))?;
    if target == Path::new("-") {
        directory.export(ns, &mut |piece| print::bytes(piece)).map_err(|error| failed(&error))?;
        return Ok(note_damage(&directory));
    }
    let unwritten = |error| CommandError::file("written", target, &error);
    let mut file = EXPORT_FILE.create(target).map_err(unwritten)?;
    let mut written = Ok(());
    let read = directory.export(ns, &mut |piece| {
        if written.is_ok() {
            written = file.write_all(piece);
        }
    });
    read.map_err(|error| failed(&error))?;
    written.and_then(|()| file.finish()).map_err(unwritten)?;
    Ok(note_damage(&directory))
}

/// Names the damaged parts, and returns their number.
fn note_damage(directory: &NodeDirectory) -> usize {
    for damage in directory.damage() {
        print::note(format!("damaged: {}", damage.reason));
    }
    directory.damage().len()
}

fn key_json(stored: StoredKey, with_namespace: bool) -> Value {
    let StoredKey {
        namespace,
        key,
        value,
        content_type,
        siblings,
        lease,
        deadline_ms,
        field_types,
    } = stored;
    let field_types = (!field_types.is_empty()).then(|| types_json(&field_types));
    let record = Record {
        key,
        value,
        content_type,
        expires_at_ms: deadline_ms,
        field_types,
        ..Record::default()
    };
    let mut object = record_json(&record);
    if let Some(fields) = object.as_object_mut() {
        if let Some(lease) = lease {
            fields.insert("lease".to_owned(), json!(lease.to_string()));
        }
        if with_namespace {
            fields.insert("namespace".to_owned(), json!(namespace));
        }
        if !siblings.is_empty() {
            let others = siblings.into_iter().map(|value| {
                let mut other = record_json(&Record { value, ..Record::default() });
                other.as_object_mut().map(|fields| fields.remove("key"));
                other
            });
            fields.insert("siblings".to_owned(), others.collect());
        }
    }
    object
}

/// Returns the counters and sets of a map as the field `field_types` of a record.
fn types_json(types: &FieldTypes) -> Value {
    let member = |field_type: &FieldType| match field_type {
        FieldType::Counter => json!("counter"),
        FieldType::Set => json!("set"),
        FieldType::Object(nested) => types_json(nested),
    };
    types.iter().map(|(name, field_type)| (name, member(field_type))).collect()
}

fn group_text(report: &GroupReport) -> String {
    let GroupReport { group, .. } = report;
    match &report.home {
        Some(name) => format!("{group} (home of {name})"),
        None if report.retired => format!("{group} (retired)"),
        None => group.to_string(),
    }
}

fn show(report: &InspectReport) {
    let InspectReport { node, incarnation, cluster, refused, epoch, .. } = report;
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "unknown".to_owned());
    let number =
        |value: &Option<u64>| value.map_or_else(|| "unknown".to_owned(), |n| n.to_string());
    print::line(format!("node {} (directory {})", number(node), text(incarnation)));
    print::line(format!("cluster {}, catalog version {}", text(cluster), number(epoch)));
    if let Some(reason) = refused {
        print::line(format!("other nodes refuse this directory: {reason}"));
    }
    let mut members = table(["MEMBER", "ADDRESS", "STATE"]);
    for member in &report.members {
        members.add_row([member.node.to_string(), member.address.clone(), member.state.to_owned()]);
    }
    let mut groups = table([
        "GROUP",
        "KEYS",
        "LAST ENTRY",
        "TERM",
        "COMMITTED",
        "CHECKPOINT",
        "LAST VOTE",
        "VOTERS",
    ]);
    let index = |entry: Option<EntryReport>| {
        entry.map_or_else(|| "-".to_owned(), |entry| entry.index.to_string())
    };
    for group in &report.groups {
        let term = group.last.map_or_else(|| "-".to_owned(), |last| last.term.to_string());
        let voters: Vec<String> = group.voters.iter().map(ToString::to_string).collect();
        groups.add_row([
            group_text(group),
            group.keys.to_string(),
            index(group.last),
            term,
            index(group.committed),
            index(group.checkpoint),
            group.vote.map_or_else(|| "-".to_owned(), vote),
            voters.join(","),
        ]);
    }
    let mut namespaces = table(["NAMESPACE", "MODE", "KEYS HERE"]);
    for known in &report.namespaces {
        namespaces.add_row([
            known.namespace.clone(),
            known.mode.to_owned(),
            known.keys.to_string(),
        ]);
    }
    for table in [members, groups, namespaces] {
        print::lines(format!("\n{table}"));
    }
    for damage in &report.damage {
        print::line(format!("damaged: {}", damage.reason));
    }
}

fn vote(VoteReport { term, node, elected }: VoteReport) -> String {
    let what = if elected { "led by" } else { "for" };
    format!("{what} {node} in term {term}")
}

pub(super) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(header);
    table
}
