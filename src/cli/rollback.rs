//! `tetrarch kv rollback`: takes a key or a key prefix back to an earlier state.
//!
//! Promises: the command counts all changes before it writes the first, and then writes that same plan.

use std::time::Duration;

use clap::{ArgGroup, Args};
use futures_util::StreamExt;
use serde::Serialize;
use serde_json::json;

use super::key::{KeyOrPrefixArgs, NamespaceArgs};
use super::{CommandError, print, quote};
use tetrarch_client::{At, Client, ClientError, RollbackRequest, from_text};
use tetrarch_runtime::Env;
use tetrarch_wire::{Outcome, RollbackChange, RollbackStep};

/// The shortest time between two notes about the progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("state").required(true))]
pub(super) struct RollbackArgs {
    #[command(flatten)]
    target: KeyOrPrefixArgs,
    /// The time to go back to, such as `2026-03-01T12:00:00Z`, or an age such as `10m`.
    #[arg(long, group = "state", value_name = "TIME", value_parser = super::history::past)]
    to: Option<At>,
    /// The id of a version of one key, as `kv history` lists it; not the write counter of `kv get --json`.
    #[arg(long, group = "state", value_name = "ID", conflicts_with = "prefix")]
    version: Option<u64>,
    /// Lists the changes without making them: `+` creates a key, `~` updates it, `-` deletes it.
    #[arg(long)]
    dry_run: bool,
    /// Rolls back the keys of --prefix without asking for confirmation.
    #[arg(long)]
    yes: bool,
    /// Restores keys whose TTL or lease has expired, as permanent keys.
    #[arg(long)]
    keep_expired: bool,
    /// Goes on although the clocks of the nodes disagree, which may also undo earlier changes.
    #[arg(long)]
    ignore_clocks: bool,
}

/// The result of the steps so far.
#[derive(Debug, Default, Serialize)]
struct Summary {
    dry_run: bool,
    at: Option<String>,
    undo_at: String,
    atomic: bool,
    created: u64,
    updated: u64,
    deleted: u64,
    conflicts: u64,
    expired: u64,
    overwritten: u64,
    refused: u64,
    /// The bytes that the writes add to the namespace and its history.
    bytes: u64,
    /// What the quota left at the last step.
    #[serde(skip_serializing_if = "Option::is_none")]
    quota_left: Option<u64>,
    #[serde(skip)]
    start: String,
}

impl Summary {
    fn add(&mut self, step: RollbackStep) {
        for change in &step.changes {
            *match (change.status.as_str(), change.action.as_str()) {
                _ if change.refused => &mut self.refused,
                ("conflict", _) => &mut self.conflicts,
                ("expired", _) => &mut self.expired,
                (_, "create") => &mut self.created,
                (_, "delete") => &mut self.deleted,
                _ => &mut self.updated,
            } += 1;
            self.overwritten += u64::from(change.status == "overwritten");
        }
        self.atomic = step.atomic == Some(true);
        (self.bytes, self.quota_left) = (self.bytes + step.bytes, step.quota_left);
        (self.at, self.undo_at, self.start) = (step.at, step.undo_at, step.start);
    }

    const fn writes(&self) -> u64 {
        self.created + self.updated + self.deleted
    }

    fn text(&self) -> String {
        let Self { created, updated, deleted, .. } = self;
        let how = if self.atomic { "atomic" } else { "not atomic" };
        match (self.writes(), self.dry_run) {
            (0, true) => "nothing would change".to_owned(),
            (0, false) => "nothing was changed".to_owned(),
            (_, true) => {
                format!("{created} to create, {updated} to update, {deleted} to delete ({how})")
            }
            (_, false) => {
                format!("{created} created, {updated} updated, {deleted} deleted ({how})")
            }
        }
    }

    /// Returns a warning if the writes would fill the quota.
    fn quota_warning(&self) -> Option<String> {
        let (left, bytes) = (self.quota_left.filter(|left| self.bytes > *left)?, self.bytes);
        Some(format!(
            "warning: the rollback writes {bytes} bytes, and the quota or a ceiling leaves {left}, since replaced values \
             count on in the history: raise it first (`tetrarch ns set --quota`, `tetrarch cluster ceiling`), or keys and \
             later writes may be refused"
        ))
    }

    /// Returns how to finish or undo the rollback. The times are absolute, since an age would move.
    fn remedy(&self) -> String {
        let to = self.at.as_ref().map(|at| format!(" with --to {at}")).unwrap_or_default();
        format!("run it again{to} to finish it, or with --to {} to undo it", self.undo_at)
    }

    fn print(&self, is_json: bool) {
        if is_json {
            print::json(&json!(self));
            return;
        }
        print::line(self.text());
        if self.expired > 0 {
            print::note("--keep-expired restores the expired keys, as permanent ones");
        }
        if self.dry_run && self.refused > 0 {
            print::note(format!(
                "{} of the keys would be refused: `tetrarch ns set` raises the limits",
                self.refused
            ));
        }
        if self.at.is_some() && self.writes() + self.expired + self.refused + self.conflicts == 0 {
            print::note(
                "a change has the time of the node that accepted it: if that clock was behind, `kv history` shows it, \
                 and an earlier time or --version undoes the change",
            );
        }
        if !self.dry_run && self.writes() > 0 {
            print::line(format!("to undo this, roll back with --to {}", self.undo_at));
        }
    }
}

fn print_change(change: &RollbackChange, is_json: bool) {
    if is_json {
        print::json(&json!(change));
        return;
    }
    let sign = match (change.status.as_str(), change.action.as_str()) {
        _ if change.refused => "refused",
        ("planned", "create") => "+",
        ("planned", "delete") => "-",
        ("planned", _) => "~",
        (status, _) => status,
    };
    let key = from_text(change.key.as_deref(), change.key64.as_deref()).unwrap_or_default();
    let detail = change.detail.as_ref().map(|text| format!(" ({text})")).unwrap_or_default();
    print::line(format!("{sign} {}{detail}", quote::key(&key)));
}

pub(super) async fn run(args: RollbackArgs, env: &Env) -> Result<(), CommandError> {
    let (target, is_prefix) = args.target.get()?;
    let (namespace, keys) = (&target.namespace, target.bytes()?);
    let at = args.to.or(args.version.map(At::Version)).expect("clap requires one of them");
    let request = match is_prefix {
        true => RollbackRequest::prefix(&keys, at),
        false => RollbackRequest::key(&keys, at),
    };
    let request = request.keep_expired(args.keep_expired).ignore_clocks(args.ignore_clocks);
    let client = namespace.connection.client(env)?;
    let mut plan = Summary { dry_run: true, ..Summary::default() };
    let mut steps = client.rollback(&namespace.ns, request.clone().dry_run()).boxed();
    while let Some(step) = steps.next().await {
        let step = step.map_err(|error| {
            let mut failure = CommandError::read(&error);
            if args.version.is_some() && error.code() == Some("history_trimmed") {
                failure.text += "\n--version takes an id of `kv history`, not the write counter of `kv get --json`";
            }
            failure
        })?;
        if args.dry_run {
            step.changes.iter().for_each(|change| print_change(change, namespace.json));
        }
        plan.add(step);
    }
    if let Some(warning) = plan.quota_warning() {
        note(warning, namespace.json);
    }
    if args.dry_run {
        plan.print(namespace.json);
        return print::written();
    }
    if is_prefix && !args.yes && plan.writes() > 0 {
        confirm(&plan, &keys, &namespace.ns)?;
    }
    let done = write(&client, namespace, request, &plan, env).await?;
    done.print(namespace.json);
    if done.refused > 0 {
        return Err(CommandError::failed(format!(
            "{} keys were refused for the reasons above: for a limit or the quota, raise it with `tetrarch ns set`, \
             then {}",
            done.refused,
            plan.remedy()
        )));
    }
    if done.conflicts > 0 {
        return Err(CommandError::failed(format!(
            "{} keys have changed during the rollback, and keep their new state: check them, then {}",
            done.conflicts,
            plan.remedy()
        )));
    }
    if done.overwritten > 0 {
        return Err(CommandError::failed(format!(
            "{} keys were restored just after another client had created and deleted them: check them",
            done.overwritten
        )));
    }
    Ok(())
}

fn note(text: String, is_json: bool) {
    if is_json { print::note(json!({"note": text})) } else { print::note(text) }
}

/// Asks for confirmation on a terminal; a script must give `--yes`.
fn confirm(plan: &Summary, prefix: &[u8], ns: &str) -> Result<(), CommandError> {
    let what = format!(
        "the keys of {ns} with the prefix \"{}\" would go back to {}: {}",
        quote::value(prefix),
        plan.at.as_deref().unwrap_or_default(),
        plan.text()
    );
    super::confirm::require(&what)
}

/// Writes a plan, and prints the keys that it leaves out.
async fn write(
    client: &Client,
    namespace: &NamespaceArgs,
    request: RollbackRequest,
    plan: &Summary,
    env: &Env,
) -> Result<Summary, CommandError> {
    let note = |text| note(text, namespace.json);
    if !plan.atomic {
        note(format!(
            "this rollback is not atomic, since it does not fit into one transaction; if it is interrupted, {}",
            plan.remedy()
        ));
    }
    let (mut done, mut noted) = (Summary::default(), env.clock.now());
    let mut steps = client.rollback(&namespace.ns, request.resume(&plan.start)).boxed();
    while let Some(step) = steps.next().await {
        let step = step.map_err(|error| interrupted(&error, &done, plan))?;
        for change in step.changes.iter().filter(|change| change.status != "done") {
            print_change(change, namespace.json);
        }
        done.add(step);
        if !plan.atomic && env.clock.now().since(noted) >= PROGRESS_EVERY {
            note(format!("{} of {} keys rolled back", done.writes(), plan.writes()));
            noted = env.clock.now();
        }
    }
    Ok(done)
}

/// Returns the error of a step, which must not read as if the earlier steps had done nothing.
fn interrupted(error: &ClientError, done: &Summary, plan: &Summary) -> CommandError {
    if done.writes() == 0 && error.outcome() == Outcome::NotApplied {
        return CommandError::write(error);
    }
    let text = format!(
        "{error}\nthe rollback has changed at least {} of {} keys: {}",
        done.writes(),
        plan.writes(),
        plan.remedy()
    );
    CommandError { code: CommandError::UNKNOWN, text }
}
