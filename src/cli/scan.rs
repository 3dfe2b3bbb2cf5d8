//! `tetrarch kv scan|count|watch`: lists, counts and follows many keys.

use std::time::Duration;

use bytes::Bytes;
use clap::{Arg, Args};
use futures_util::{FutureExt, Stream, StreamExt};
use serde_json::json;

use super::key::{NamespaceArgs, Selection, SelectionArgs};
use super::step_progress::StepProgress;
use super::watch_command::WatchCommand;
use super::watch_status::{report_outages, watch_client};
use super::{CommandError, print, quote};
use tetrarch_client::{
    ChangeKind, Client, ClientError, Event, Item, ReadMode, ScanRequest, Since, Unit, WatchRequest,
    to_text,
};
use tetrarch_runtime::Env;

/// The range of keys.
#[derive(Debug, Args)]
pub(super) struct RangeArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Only keys from this one on.
    #[arg(long)]
    start: Option<String>,
    /// Only keys before this one.
    #[arg(long)]
    end: Option<String>,
}

#[derive(Debug, Args)]
#[command(mut_arg("operand", as_prefix))]
pub(super) struct ScanArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    range: RangeArgs,
    /// Lists from the last key to the first.
    #[arg(long)]
    reverse: bool,
    /// The maximum number of items.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Leaves out the values.
    #[arg(long)]
    keys_only: bool,
    /// Groups keys that share the text between the prefix and this delimiter.
    #[arg(long, value_name = "TEXT")]
    delimiter: Option<String>,
    /// Reads all groups at one instant, which also keeps separate writes in their order. May pause
    /// the writes of the namespace briefly.
    #[arg(long)]
    snapshot: bool,
    /// Only keys that have several values, in a namespace of the type `mv`.
    #[arg(long, conflicts_with = "snapshot")]
    siblings: bool,
    /// Accepts the data of the nearest replicas, which needs no leader.
    #[arg(long, conflicts_with = "snapshot")]
    stale: bool,
}

#[derive(Debug, Args)]
#[command(mut_arg("operand", as_prefix))]
pub(super) struct CountArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    range: RangeArgs,
    /// Reads all groups at one instant, which also keeps separate writes in their order. May pause
    /// the writes of the namespace briefly.
    #[arg(long)]
    snapshot: bool,
    /// Only keys that have several values, in a namespace of the type `mv`.
    #[arg(long, conflicts_with = "snapshot")]
    siblings: bool,
    /// Accepts the data of the nearest replicas, which needs no leader.
    #[arg(long, conflicts_with = "snapshot")]
    stale: bool,
}

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    range: RangeArgs,
    /// Same as KEY.
    #[arg(long, conflicts_with_all = ["operand", "prefix", "start", "end"])]
    key: Option<String>,
    /// The start of the watch: `now`, `start`, or the cursor of an event.
    #[arg(long, default_value = "now")]
    since: String,
    /// Prints the existing keys first.
    #[arg(long)]
    initial: bool,
    /// Prints the previous value of a changed key (with --json).
    #[arg(long)]
    prev: bool,
    /// Only these kinds of changes.
    #[arg(long, value_delimiter = ',', value_parser = kind)]
    kinds: Vec<ChangeKind>,
    /// Prints whole transactions, each followed by a line `commit`.
    #[arg(long)]
    units: bool,
    /// Starts and goes on without a leader, and warns while its view is stale.
    #[arg(long)]
    stale: bool,
    /// Exits after this many changes, or runs of COMMAND; with --units, at the end of their unit.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Exits when no node has responded for this long.
    #[arg(long, value_parser = super::duration)]
    patience: Option<Duration>,
    /// For how long no key must change before COMMAND runs; it waits ten times that at most [default: 200ms].
    #[arg(long, value_parser = super::duration, requires = "command")]
    settle: Option<Duration>,
    /// Runs at the start and after each settled change, with all watched keys as a JSON array on its standard input.
    /// KEY is then a key prefix; use --key for one key.
    #[arg(last = true)]
    command: Vec<String>,
}

/// The default of `--settle`.
const SETTLE: Duration = Duration::from_millis(200);

impl WatchArgs {
    fn into_command(self, env: &Env) -> Result<WatchCommand, CommandError> {
        let has_range = self.range.start.is_some() || self.range.end.is_some();
        if has_range || self.since != "now" || self.prev || !self.kinds.is_empty() {
            return Err(CommandError::usage(
                "a command gets the present keys with a prefix: leave out --start, --end, --since, --prev and --kinds",
            ));
        }
        if self.stale && self.patience.is_some() {
            return Err(CommandError::usage(
                "with --stale a command keeps its keys through any outage: leave out --patience",
            ));
        }
        let is_one_key = self.key.is_some();
        let prefix = match (self.key, self.range.selection.get()?) {
            (Some(prefix), _) | (_, Selection::Key(prefix) | Selection::Prefix(prefix)) => prefix,
            (None, Selection::Unspecified) => {
                return Err(CommandError::usage("give a key prefix before --, or '' for all keys"));
            }
        };
        Ok(WatchCommand {
            connection: self.namespace.connection,
            env: env.clone(),
            ns: self.namespace.ns,
            as_json: self.namespace.json,
            prefix: prefix.into(),
            is_one_key,
            read: read_mode(self.stale),
            settle: self.settle.unwrap_or(SETTLE),
            outage_max: self.patience.unwrap_or(Duration::MAX),
            runs: self.count.unwrap_or(u64::MAX),
            words: self.command,
        })
    }
}

/// Returns the read mode for the flag `--stale`.
pub(super) const fn read_mode(is_stale: bool) -> ReadMode {
    if is_stale { ReadMode::Stale } else { ReadMode::Usual }
}

fn kind(text: &str) -> Result<ChangeKind, String> {
    match text {
        "put" => Ok(ChangeKind::Put),
        "delete" => Ok(ChangeKind::Delete),
        "expire" => Ok(ChangeKind::Expire),
        _ => Err("give put, delete or expire".to_owned()),
    }
}

fn as_prefix(operand: Arg) -> Arg {
    operand
        .value_name("PREFIX")
        .help("The key prefix; same as `--prefix PREFIX` [default: all keys]")
}

impl RangeArgs {
    fn scan_request(self) -> Result<ScanRequest, CommandError> {
        Ok(ScanRequest {
            prefix: match self.selection.get()? {
                Selection::Unspecified => Bytes::new(),
                Selection::Key(prefix) | Selection::Prefix(prefix) => prefix.into(),
            },
            start: self.start.map(Bytes::from),
            end: self.end.map(Bytes::from),
            ..ScanRequest::default()
        })
    }

    fn watch_request(self) -> Result<WatchRequest, CommandError> {
        let (start, end) = (self.start.map(Bytes::from), self.end.map(Bytes::from));
        let prefix = match self.selection.get()? {
            Selection::Unspecified => Bytes::new(),
            Selection::Prefix(prefix) => prefix.into(),
            Selection::Key(_) if start.is_some() || end.is_some() => {
                return Err(CommandError::usage("--start and --end do not apply to a single key"));
            }
            Selection::Key(key) => return Ok(WatchRequest::of_key(key)),
        };
        Ok(WatchRequest { prefix, start, end, ..WatchRequest::default() })
    }
}

pub(super) async fn scan(args: ScanArgs, env: &Env) -> Result<(), CommandError> {
    let request = ScanRequest {
        reverse: args.reverse,
        limit: args.limit,
        keys_only: args.keys_only,
        delimiter: args.delimiter,
        ..args.range.scan_request()?
    };
    let client = args.namespace.connection.client(env)?.with_snapshot_scans(args.snapshot);
    let client = client.with_sibling_scans(args.siblings).with_range_reads(read_mode(args.stale));
    print_items(&client, &args.namespace, request).await
}

/// Runs a scan, and prints a line for each key or common prefix.
pub(super) async fn print_items(
    client: &Client,
    namespace: &NamespaceArgs,
    request: ScanRequest,
) -> Result<(), CommandError> {
    let items = client.scan(&namespace.ns, request);
    let mut items = std::pin::pin!(items);
    while let Some(item) = items.next().await {
        match (item.map_err(|error| CommandError::read(&error))?, namespace.json) {
            (Item::Row(row), true) => print::json(&row.to_json()),
            (Item::Prefix(prefix), true) => print::json(&match to_text(&prefix) {
                (Some(text), _) => json!({"prefix": text}),
                (None, base64) => json!({"prefix64": base64}),
            }),
            (Item::Row(row), false) => match &row.value {
                Some(value) => {
                    print::line(format!("{}\t{}", quote::key(&row.key), quote::value(value)));
                }
                None => print::line(quote::key(&row.key)),
            },
            (Item::Prefix(prefix), false) => print::line(quote::key(&prefix)),
        }
    }
    Ok(())
}

/// Counts keys, and shows the progress if that takes several requests.
pub(super) async fn count_keys(
    client: &Client,
    ns: &str,
    request: &ScanRequest,
) -> Result<u64, CommandError> {
    let mut progress = StepProgress::new("keys counted", None);
    let count = client.count_with_progress(ns, request, |keys| progress.show(keys)).await;
    count.map_err(|error| CommandError::read(&error))
}

pub(super) async fn count(args: CountArgs, env: &Env) -> Result<(), CommandError> {
    let client = args.namespace.connection.client(env)?.with_snapshot_scans(args.snapshot);
    let client = client.with_sibling_scans(args.siblings).with_range_reads(read_mode(args.stale));
    let count = count_keys(&client, &args.namespace.ns, &args.range.scan_request()?).await?;
    if args.namespace.json {
        print::json(&json!({"count": count}));
    } else {
        print::line(count);
    }
    Ok(())
}

pub(super) async fn watch(mut args: WatchArgs, env: &Env) -> Result<(), CommandError> {
    // `kv watch -- -a` names a key that begins with a dash.
    if args.command.len() == 1 && args.key.is_none() && args.settle.is_none() {
        let word = args.command.concat();
        args.range.selection.take_missing_operand(&mut args.command);
        if args.command.is_empty() && !word.starts_with('-') {
            print::note(format!(
                "watching {word:?}; to run it as a command, give a key prefix before --"
            ));
        }
    }
    if !args.command.is_empty() {
        return args.into_command(env)?.run().await;
    }
    let watched = match args.key {
        Some(key) => WatchRequest::of_key(key),
        None => args.range.watch_request()?,
    };
    let request = WatchRequest {
        since: match args.since.as_str() {
            "now" => Since::Now,
            "start" => Since::Start,
            cursor => Since::Cursor(cursor.to_owned()),
        },
        initial: args.initial,
        previous: args.prev,
        kinds: args.kinds,
        patience: args.patience,
        ..watched
    };
    let client =
        watch_client(&args.namespace.connection, env)?.with_range_reads(read_mode(args.stale));
    let (ns, as_json, count) =
        (&args.namespace.ns, args.namespace.json, args.count.unwrap_or(u64::MAX));
    let (status, shown) = if args.units {
        let units = client.watch_units(ns, request);
        (units.status(), show_units(units, as_json, count).left_future())
    } else {
        let events = client.watch(ns, request);
        (events.status(), show_events(events, as_json, count).right_future())
    };
    tokio::select! {
        biased;
        () = super::signals::interrupted() => Ok(()),
        // Before the report, so that a final error is printed only once.
        ended = shown => ended,
        never = report_outages(status, as_json) => match never {},
    }
}

async fn show_events(
    events: impl Stream<Item = Result<Event, ClientError>>,
    as_json: bool,
    mut remaining: u64,
) -> Result<(), CommandError> {
    let mut events = std::pin::pin!(events);
    while remaining > 0 {
        let Some(event) = events.next().await else { return Ok(()) };
        let event = event.map_err(|error| match &error {
            ClientError::Gone { restart: Some(cursor), .. } => CommandError::failed(format!(
                "{error}\nread the keys again (`kv scan`), then watch with --since {cursor}"
            )),
            _ => CommandError::read(&error),
        })?;
        if matches!(event, Event::Change(_)) {
            remaining -= 1;
        }
        show_event(event, as_json);
    }
    Ok(())
}

async fn show_units(
    units: impl Stream<Item = Result<Unit, ClientError>>,
    as_json: bool,
    mut remaining: u64,
) -> Result<(), CommandError> {
    let mut units = std::pin::pin!(units);
    while remaining > 0 {
        let Some(unit) = units.next().await else { return Ok(()) };
        let Unit { changes, cursor, is_initial, .. } = unit.map_err(|error| match &error {
            ClientError::Gone { .. } => {
                CommandError::failed(format!("{error}\nwatch again with --initial"))
            }
            _ => CommandError::read(&error),
        })?;
        if changes.is_empty() && !is_initial {
            show_event(Event::Bookmark { cursor }, as_json);
            continue;
        }
        remaining = remaining.saturating_sub(changes.len() as u64);
        for change in changes {
            show_event(Event::Change(change), as_json);
        }
        let kind = if is_initial { "synced" } else { "commit" };
        match as_json {
            true => print::json(&json!({"type": kind, "cursor": cursor})),
            false => print::line(kind),
        }
    }
    Ok(())
}

fn show_event(event: Event, as_json: bool) {
    if as_json {
        print::json(&event_json(&event));
        return;
    }
    match event {
        Event::Change(change) => {
            let (kind, key) = (change.kind.name(), quote::key(&change.row.key));
            match change.row.value.as_deref() {
                None | Some(b"") => print::line(format!("{kind}\t{key}")),
                Some(value) => print::line(format!("{kind}\t{key}\t{}", quote::value(value))),
            }
        }
        Event::Synced { .. } => print::note("all existing keys are listed; changes follow"),
        Event::Restarted => print::note("the connection broke and the watch started over"),
        Event::Bookmark { .. } => {}
    }
}

fn event_json(event: &Event) -> serde_json::Value {
    match event {
        Event::Change(change) => {
            let mut object = change.row.to_json();
            if let Some(fields) = object.as_object_mut() {
                fields.insert("type".to_owned(), json!(change.kind.name()));
                fields.insert("group".to_owned(), json!(change.group));
                fields.insert("index".to_owned(), json!(change.index));
                fields.insert("seq".to_owned(), json!(change.seq));
                fields.insert("cursor".to_owned(), json!(change.cursor));
                if change.initial {
                    fields.insert("initial".to_owned(), json!(true));
                }
                if let Some(previous) = &change.previous {
                    fields.insert("previous".to_owned(), previous.to_json());
                }
            }
            object
        }
        Event::Synced { cursor } => json!({"type": "synced", "cursor": cursor}),
        Event::Bookmark { cursor } => json!({"type": "bookmark", "cursor": cursor}),
        Event::Restarted => json!({"type": "restarted"}),
    }
}
