//! `tetrarch kv export`: writes keys and their values to standard output, as NDJSON or TSV.
//!
//! Promises: export writes the listed keys, or those with a prefix, and in a linearizable namespace each transaction whole
//! or not at all, unless it reads stale replicas.
//! It fails if a key would lose its expiry or the types of its fields, unless a flag accepts that. It
//! reports each key that differs from that state because its lease ended during the export.

mod listed;

use std::future::ready;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::deadline_clock::DeadlineClock;
use super::import::progress;
use super::input::open;
use super::lines::text_lines;
use super::records::{Format, OCTETS, Record, bytes_of, record_json};
use super::tsv::{self, table};
use super::{CommandError, ConnectionArgs, print, quote};
use crate::limits;
use tetrarch_client::{Client, ClientError, Exported, Item, ItemExpiry, MapPage, Row, ScanRequest};
use tetrarch_runtime::Env;
use tetrarch_wire::{NamespaceView, Sibling};

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The namespace.
    #[arg(long, default_value = "default")]
    ns: String,
    /// Exports only these keys: one per line, or NDJSON with `key` or `key_b64`; `-` is standard
    /// input. Without it, all keys.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Exports only keys with this prefix.
    #[arg(long, default_value = "", conflicts_with = "keys")]
    prefix: String,
    /// The format of the records: ndjson, or tsv for spreadsheets.
    #[arg(long, value_enum, default_value = "ndjson")]
    format: Format,
    /// Writes tsv as key, tab, value, with all bytes unchanged and without a header. A spreadsheet may run such cells
    /// as formulas. Leaves out media types and the types of a map's fields, and fails for keys that expire.
    #[arg(long)]
    raw: bool,
    /// Writes keys that expire as permanent ones.
    #[arg(long)]
    drop_expiry: bool,
    /// Reads the nearest replicas, which needs no leader, for example to save the last copy of a home. Recent writes
    /// and a part of a transaction across groups may be missing.
    #[arg(long, conflicts_with = "keys")]
    stale: bool,
    /// Concurrent requests.
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
}

fn key_of(line: &[u8]) -> Result<Bytes, CommandError> {
    if let Ok(object @ Value::Object(_)) = serde_json::from_slice::<Value>(line) {
        return bytes_of(&object, "key").map_err(CommandError::usage);
    }
    Ok(Bytes::copy_from_slice(line))
}

pub(super) async fn export(args: ExportArgs, env: &Env) -> Result<(), CommandError> {
    if args.format == Format::Deb822 {
        return Err(CommandError::usage("export supports only the formats ndjson and tsv"));
    }
    if args.raw && args.format != Format::Tsv {
        return Err(CommandError::usage("--raw applies only to --format tsv"));
    }
    let client = args.connection.client(env)?.with_range_reads(super::scan::read_mode(args.stale));
    let namespace = match args.stale {
        // Reading the settings needs a leader.
        true => None,
        // An error is ignored here: the first read meets it again, and reports it.
        false => client.namespace_document(&args.ns).await.ok().map(|found| found.view),
    };
    let source =
        Source { clock: DeadlineClock::new(client.clone(), env), client, namespace, args: &args };
    let mut output = ExportOutput::default();
    match &args.keys {
        Some(path) => source.export_named(path, &mut output).await?,
        None => source.export_all(&mut output).await?,
    }
    output.begin(&args);
    let missing = output.missing;
    if missing > 0 && args.keys.is_none() {
        print::note(format!(
            "{missing} keys were left out, since they expired or were deleted during the export"
        ));
    }
    output.check_complete()?;
    if missing > 0 && args.keys.is_some() {
        return Err(CommandError::not_found(format!("{missing} keys do not exist")));
    }
    Ok(())
}

/// The output and the counts of what its format could not carry.
#[derive(Debug, Default)]
struct ExportOutput {
    has_begun: bool,
    raw: tsv::Writer,
    /// Records that `--raw` has left out for a tab or a newline.
    omitted: u64,
    /// Records that `--raw` has left out because they expire.
    expiring: u64,
    /// Keys with a later value than that of the snapshot.
    newer: u64,
    missing: u64,
    /// Keys whose deadline could not be read.
    unread: u64,
}

impl ExportOutput {
    /// Fails if records were left out, or are of another state.
    fn check_complete(&self) -> Result<(), CommandError> {
        let Self { omitted, expiring, newer, unread, .. } = *self;
        let mut faults = Vec::new();
        if omitted > 0 {
            faults.push(format!(
                "{omitted} records were left out, since a tab or newline in the key or a newline in the value \
                 ends it: export without --raw"
            ));
        }
        if expiring > 0 {
            faults.push(format!(
                "{expiring} keys were left out, since they expire: export without --raw, or as permanent keys \
                 with --drop-expiry"
            ));
        }
        if newer > 0 {
            faults.push(format!(
                "{newer} keys have a newer value than the others, since the deadline of the older one was no longer \
                 known. So the export may have a part of a transaction: run it again, in a namespace with a history"
            ));
        }
        if unread > 0 {
            faults.push(format!(
                "{unread} keys were left out, since their TTLs changed too fast: export them with --keys"
            ));
        }
        if faults.is_empty() { Ok(()) } else { Err(CommandError::failed(faults.join("\n"))) }
    }

    /// Writes the header of TSV, unless that was done. An export that fails at once has none.
    fn begin(&mut self, args: &ExportArgs) {
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        if !has_begun && args.format == Format::Tsv && !args.raw {
            print::bytes(table::HEADER.as_bytes());
        }
    }

    fn add_map(&mut self, row: Row, field_types: Value, args: &ExportArgs) {
        let has_types = field_types.as_object().is_some_and(|types| !types.is_empty());
        let record = Record {
            key: row.key,
            value: row.value.unwrap_or_default(),
            content_type: row.content_type,
            field_types: has_types.then_some(field_types),
            ..Record::default()
        };
        self.write(record, args);
    }

    fn add(&mut self, exported: Exported, args: &ExportArgs) -> Result<(), CommandError> {
        self.newer += u64::from(matches!(exported, Exported::Newer(..)));
        let (count, key, what) = match exported {
            Exported::Value(row, expiry) | Exported::Newer(row, expiry) => {
                single(&row.key, row.siblings.as_ref())?;
                let record = Record {
                    key: row.key,
                    value: row.value.unwrap_or_default(),
                    content_type: row.content_type.filter(|text| text != OCTETS),
                    expires_at_ms: expiry.deadline_ms,
                    ttl_ms: expiry.ttl_ms,
                    ..Record::default()
                };
                self.write(record, args);
                return Ok(());
            }
            Exported::Missing(key) => {
                (&mut self.missing, args.keys.as_ref().map(|_| key), "does not exist")
            }
            Exported::Unread(key) => (&mut self.unread, Some(key), "could not be read"),
            _ => (&mut self.unread, None, ""),
        };
        if let Some(key) = key.filter(|_| *count < limits::IMPORT_FAILURES_SHOWN as u64) {
            print::note(format!("\"{}\" {what}", quote::key(&key)));
        }
        *count += 1;
        Ok(())
    }

    fn write(&mut self, record: Record, args: &ExportArgs) {
        self.begin(args);
        let record = if args.drop_expiry { record.without_expiry() } else { record };
        if args.format == Format::Ndjson {
            print::json(&record_json(&record));
        } else if !args.raw {
            print::bytes(table::row(&record).as_bytes());
        } else if record.expires() {
            self.expiring += 1;
        } else if let Some(line) = self.raw.record(&record.key, &record.value) {
            print::bytes(&line);
        } else {
            self.omitted += 1;
        }
    }
}

/// The client and namespace from which records are read.
struct Source<'a> {
    client: Client,
    clock: DeadlineClock,
    namespace: Option<NamespaceView>,
    args: &'a ExportArgs,
}

/// A key that was read by its name.
enum NamedKey {
    Map(Row, Value),
    Other(Exported),
}

impl Source<'_> {
    fn has_maps(&self) -> bool {
        self.namespace
            .as_ref()
            .is_some_and(|namespace| namespace.data_type.as_deref() == Some("map"))
    }

    /// Reads a page of maps with the types of their fields; `None` if the format or the namespace has no such types.
    async fn map_page(
        &self,
        request: &ScanRequest,
        cursor: Option<&str>,
    ) -> Result<Option<MapPage>, CommandError> {
        let may_have_maps = self.has_maps() || self.namespace.is_none();
        if !may_have_maps || self.args.raw {
            return Ok(None);
        }
        match self.client.scan_map_page(&self.args.ns, request, cursor).await {
            Err(error)
                if !self.has_maps()
                    && cursor.is_none()
                    && matches!(error.code(), Some("invalid" | "mode_unsupported")) =>
            {
                Ok(None)
            }
            page => page.map(Some).map_err(|error| CommandError::read(&error)),
        }
    }

    async fn read_named(&self, key: Bytes) -> Result<NamedKey, CommandError> {
        let request = ScanRequest { prefix: key.clone(), limit: Some(1), ..ScanRequest::default() };
        if let Some(page) = self.map_page(&request, None).await? {
            return Ok(match page.maps.into_iter().find(|(row, _)| row.key == key) {
                Some((row, field_types)) => NamedKey::Map(row, field_types),
                None => NamedKey::Other(Exported::Missing(key)),
            });
        }
        let exported = self.client.export_key(&self.args.ns, key).await;
        exported.map(NamedKey::Other).map_err(|error| CommandError::read(&error))
    }

    fn concurrency(&self) -> usize {
        self.args.concurrency.clamp(1, limits::IMPORT_CONCURRENCY_MAX)
    }

    /// Writes a key, unless it has a deadline that no reliable clock confirms.
    async fn add(&self, key: Exported, output: &mut ExportOutput) -> Result<(), CommandError> {
        // Only the deadline of a lease is computed from the clock. A value of an eventual namespace stores its own.
        if let Exported::Value(row, expiry) | Exported::Newer(row, expiry) = &key
            && expiry.deadline_ms.is_some()
            && row.lease.is_some()
            && !self.args.drop_expiry
        {
            self.clock.now_ms().await.map_err(CommandError::failed)?;
        }
        output.add(key, self.args)
    }

    /// Returns the keys of a scan. A deadline can need a leader, so a stale export reads none that it would drop.
    fn scan(&self, request: ScanRequest) -> BoxStream<'static, Result<Exported, CommandError>> {
        let ExportArgs { ns, stale, drop_expiry, .. } = self.args;
        if *stale && *drop_expiry {
            let permanent = |item| match item {
                Item::Row(row) => ready(Ok(Some(Exported::Value(row, ItemExpiry::default())))),
                Item::Prefix(_) => ready(Ok(None)),
            };
            let keys = self.client.scan(ns, request).try_filter_map(permanent);
            return keys.map_err(|error| CommandError::read(&error)).boxed();
        }
        let advice = match stale {
            true => {
                "\nif keys expire, their deadlines may need a leader: --drop-expiry exports them without"
            }
            false => "",
        };
        let failed = move |error: ClientError| {
            let failure = CommandError::read(&error);
            let advice = if error.is_retryable() { advice } else { "" };
            CommandError { text: format!("{}{advice}", failure.text), ..failure }
        };
        self.client.export(ns, request, self.concurrency()).map_err(failed).boxed()
    }

    async fn export_all(&self, output: &mut ExportOutput) -> Result<(), CommandError> {
        let prefix = self.args.prefix.clone().into();
        let request = ScanRequest { prefix, ..ScanRequest::default() };
        let bar = progress(None);
        let mut cursor = None;
        while let Some(page) = self.map_page(&request, cursor.as_deref()).await? {
            for (row, field_types) in page.maps {
                output.add_map(row, field_types, self.args);
                bar.inc(1);
            }
            cursor = page.next;
            if cursor.is_none() {
                bar.finish_and_clear();
                return Ok(());
            }
        }
        let mut keys = self.scan(request);
        while let Some(exported) = keys.try_next().await? {
            self.add(exported, output).await?;
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Exports the keys listed in a file.
    async fn export_named(
        &self,
        keys: &Path,
        output: &mut ExportOutput,
    ) -> Result<(), CommandError> {
        let lines = text_lines(open(keys)?).map_err(|e| CommandError::file("read", keys, &e))?;
        let lines = lines.filter(|line| !line.as_ref().is_ok_and(|line| tsv::is_blank(line)));
        let listed =
            lines.map(|line| key_of(&line.map_err(|e| CommandError::file("read", keys, &e))?));
        let listed: Vec<Bytes> = listed.collect::<Result<_, _>>()?;
        if self.is_linearizable(&listed).await? {
            return self.export_together(listed, output).await;
        }
        let reads = stream::iter(listed).map(|key| self.read_named(key));
        let mut reads = std::pin::pin!(reads.buffered(self.concurrency()));
        while let Some(key) = reads.try_next().await? {
            match key {
                NamedKey::Map(row, field_types) => output.add_map(row, field_types, self.args),
                NamedKey::Other(exported) => self.add(exported, output).await?,
            }
        }
        Ok(())
    }
}

/// Fails for a key with concurrent values: a record holds one value, and none may be dropped
/// silently.
fn single(key: &[u8], siblings: Option<&Vec<Sibling>>) -> Result<(), CommandError> {
    let Some(siblings) = siblings else { return Ok(()) };
    let (key, count) = (quote::key(key), siblings.len());
    Err(CommandError::failed(format!(
        "key \"{key}\" has {count} concurrent values: merge them first (kv put --context), or export \
         all of them with `tetrarch ns export`"
    )))
}
