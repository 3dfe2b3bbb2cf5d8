//! `tetrarch kv export` and `kv verify`: reading many keys.
//!
//! Promises: export writes the listed keys in their order, or the whole namespace as one snapshot.
//! It counts and reports what a format cannot carry, and each key that is not as in the snapshot.
//! Verify reads every key of a file or journal
//! at **every** endpoint, without routing to leaders, and fails on any difference.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::deadline_clock::DeadlineClock;
use super::import::progress;
use super::input::open;
use super::journal::Acked;
use super::lines::text_lines;
use super::records::{Format, OCTETS, Record, bytes_of, record_json};
use super::source::{self, SourceArgs};
use super::{CommandError, ConnectionArgs, journal, print, quote, tsv};
use crate::limits;
use tetrarch_client::{
    Client, ClientError, Exported, ExportedWithTtl, Item, ReadMode, ScanRequest,
};
use tetrarch_runtime::Env;
use tetrarch_wire::Sibling;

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
    /// The format of the records: ndjson or tsv.
    #[arg(long, value_enum, default_value = "ndjson")]
    format: Format,
    /// Concurrent requests.
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
}

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The namespace.
    #[arg(long, default_value = "default")]
    ns: String,
    /// The file that was imported; `-` is standard input.
    #[arg(required_unless_present = "acked")]
    file: Option<PathBuf>,
    #[command(flatten)]
    source: SourceArgs,
    /// The journal that `kv import --acked` wrote, in place of the file.
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["file", "format", "header", "no_header", "raw"])]
    acked: Option<PathBuf>,
    /// Concurrent requests at each endpoint.
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
    /// Prints the counts as JSON, one line for each endpoint.
    #[arg(long)]
    json: bool,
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
    let client = args.connection.client(env)?;
    let source = Source { clock: DeadlineClock::new(client.clone(), env), client, args: &args };
    let mut output = ExportOutput::default();
    match &args.keys {
        Some(path) => source.export_named(path, &mut output).await?,
        None => source.export_all(&mut output).await?,
    }
    let ExportOutput { newer, missing, unread, .. } = output;
    if newer > 0 {
        print::note(format!(
            "{newer} keys got another TTL or lease during the export, and have their newer value: the deadline of \
             the older one was no longer known"
        ));
    }
    if missing > 0 && args.keys.is_none() {
        print::note(format!(
            "{missing} keys were left out, since they expired or were deleted during the export"
        ));
    }
    if output.types + output.expiries > 0 {
        let ExportOutput { types, expiries, .. } = output;
        print::note(format!(
            "tsv carries only keys and values: {types} media types and the expiry of {expiries} keys were left \
             out; --format ndjson includes them"
        ));
    }
    if output.omitted > 0 {
        let omitted = output.omitted;
        let text = format!(
            "{omitted} records were left out, since a tab or newline in the key or a newline in the value \
             ends it in tsv; use --format ndjson for them"
        );
        return Err(CommandError::failed(text));
    }
    if unread > 0 {
        let text = format!(
            "{unread} keys were left out, since their TTLs changed too fast: export them with --keys"
        );
        return Err(CommandError::failed(text));
    }
    if missing > 0 && args.keys.is_some() {
        return Err(CommandError::not_found(format!("{missing} keys do not exist")));
    }
    Ok(())
}

/// The output and the counts of what its format could not carry.
#[derive(Debug, Default)]
struct ExportOutput {
    tsv: tsv::Writer,
    /// Records that were left out.
    omitted: u64,
    /// Media types that were left out.
    types: u64,
    /// Keys whose expiry was left out.
    expiries: u64,
    /// Keys with a later value than that of the view.
    newer: u64,
    missing: u64,
    /// Keys whose deadline could not be read.
    unread: u64,
}

impl ExportOutput {
    fn add(&mut self, key: ExportedWithTtl, args: &ExportArgs) -> Result<(), CommandError> {
        let ExportedWithTtl { exported, ttl_ms, .. } = key;
        self.newer += u64::from(matches!(exported, Exported::Newer(..)));
        let (count, key, what) = match exported {
            Exported::Value(row, expires_at_ms) | Exported::Newer(row, expires_at_ms) => {
                single(&row.key, row.siblings.as_ref())?;
                let record = Record {
                    key: row.key,
                    value: row.value.unwrap_or_default(),
                    content_type: row.content_type.filter(|text| text != OCTETS),
                    expires_at_ms,
                    ttl_ms,
                    is_leased: row.lease.is_some(),
                    ..Record::default()
                };
                self.write(&record, args.format);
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

    fn write(&mut self, record: &Record, format: Format) {
        if format == Format::Ndjson {
            return print::json(&record_json(record));
        }
        match self.tsv.record(&record.key, &record.value) {
            Some(line) => {
                print::bytes(&line);
                self.types += u64::from(record.content_type.is_some());
                self.expiries += u64::from(record.is_leased || record.expires_at_ms.is_some());
            }
            None => self.omitted += 1,
        }
    }
}

/// The client and namespace from which records are read.
struct Source<'a> {
    client: Client,
    clock: DeadlineClock,
    args: &'a ExportArgs,
}

impl Source<'_> {
    fn concurrency(&self) -> usize {
        self.args.concurrency.clamp(1, limits::IMPORT_CONCURRENCY_MAX)
    }

    /// Writes a key, unless it has a deadline that no reliable clock confirms.
    async fn add(
        &self,
        key: ExportedWithTtl,
        output: &mut ExportOutput,
    ) -> Result<(), CommandError> {
        let has_deadline =
            matches!(key.exported, Exported::Value(_, Some(_)) | Exported::Newer(_, Some(_)));
        // An eventual value has no lease, and its deadline is stored.
        let has_lease = matches!(&key.exported, Exported::Value(row, _) | Exported::Newer(row, _) if row.lease.is_some());
        if has_deadline && has_lease && self.args.format == Format::Ndjson {
            self.clock.now().await.map_err(CommandError::failed)?;
        }
        output.add(key, self.args)
    }

    /// Streams the items of a scan. Only an eventual value needs its deadline to show that it expires, so a linearizable
    /// namespace can be read while the cluster time is unknown.
    async fn items_for_tsv(
        &self,
        request: ScanRequest,
    ) -> BoxStream<'static, Result<(Item, Option<u64>), ClientError>> {
        let (client, name) = (&self.client, &self.args.ns);
        if client.namespace(name).await.is_ok_and(|namespace| namespace.mode == "linearizable") {
            client.scan_stream(name, request).map_ok(|item| (item, None)).boxed()
        } else {
            client.scan_stream_with_deadlines(name, request).boxed()
        }
    }

    async fn export_all(&self, output: &mut ExportOutput) -> Result<(), CommandError> {
        let prefix = self.args.prefix.clone().into();
        let request = ScanRequest { prefix, ..ScanRequest::default() };
        let bar = progress(None);
        let keys = match self.args.format {
            Format::Ndjson => {
                self.client.export_with_ttls(&self.args.ns, request, self.concurrency()).boxed()
            }
            // The format has no deadlines, so no lease is read.
            _ => {
                let value = async |(item, deadline_ms)| match item {
                    Item::Row(row) => {
                        Ok::<_, ClientError>(Some(Exported::Value(row, deadline_ms).into()))
                    }
                    Item::Prefix(_) => Ok(None),
                };
                self.items_for_tsv(request).await.try_filter_map(value).boxed()
            }
        };
        let mut keys = keys.map_err(|error| CommandError::read(&error));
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
        let reads = stream::iter(lines).map(async |line| {
            let key = key_of(&line.map_err(|e| CommandError::file("read", keys, &e))?)?;
            self.client
                .export_key_with_ttl(&self.args.ns, key)
                .await
                .map_err(|error| CommandError::read(&error))
        });
        let mut reads = std::pin::pin!(reads.buffered(self.concurrency()));
        while let Some(exported) = reads.try_next().await? {
            self.add(exported, output).await?;
        }
        Ok(())
    }
}

/// Fails for a key with concurrent values: a record holds one value, and none may be dropped
/// silently.
fn single(key: &[u8], siblings: Option<&Vec<Sibling>>) -> Result<(), CommandError> {
    let Some(all) = siblings else { return Ok(()) };
    let (key, count) = (quote::key(key), all.len());
    Err(CommandError::failed(format!(
        "key \"{key}\" has {count} concurrent values: merge them first (kv put --context), or export \
         all of them with `tetrarch ns export`"
    )))
}

/// What a file says that the cluster must have.
#[derive(Default)]
struct Expected {
    /// The hash of each key's last value.
    hashes: Acked,
    /// The deadlines of those of these values that have one.
    deadlines: HashMap<Vec<u8>, u64>,
    malformed: u64,
}

fn read_expected(mut records: source::Source) -> Expected {
    let mut expected = Expected::default();
    let mut malformed = 0_usize;
    for record in records.by_ref() {
        match record {
            Ok(record) => {
                expected.hashes.insert(record.key.to_vec(), journal::hash(&record.value));
                match record.expires_at_ms {
                    Some(at_ms) => expected.deadlines.insert(record.key.to_vec(), at_ms),
                    None => expected.deadlines.remove(&record.key[..]),
                };
            }
            Err(bad) => {
                malformed += 1;
                if malformed <= limits::IMPORT_FAILURES_SHOWN {
                    print::note(format!("line {}: {}", bad.line, bad.reason));
                }
            }
        }
    }
    records.omissions().take_notes().into_iter().for_each(print::note);
    Expected { malformed: malformed as u64, ..expected }
}

/// Reads what the endpoints must have, and counts the records that cannot be checked.
async fn expected(args: &VerifyArgs, env: &Env) -> Result<(Acked, u64), CommandError> {
    if let Some(path) = &args.acked {
        let acked =
            journal::load(path).map_err(|error| CommandError::file("read", path, &error))?;
        return Ok((acked, 0));
    }
    args.source.check()?;
    let records = args.source.open(args.file.clone().unwrap_or_default(), env).await?;
    let Expected { mut hashes, deadlines, malformed } =
        env.tasks.blocking(move || read_expected(records)).await;
    if !deadlines.is_empty() {
        let clock = DeadlineClock::new(args.connection.client(env)?, env);
        let now_ms = clock.now().await.map_err(CommandError::failed)?.now_ms;
        hashes.retain(|key, _| deadlines.get(key).is_none_or(|at_ms| *at_ms > now_ms));
    }
    Ok((hashes, malformed))
}

pub(super) async fn verify(args: VerifyArgs, env: &Env) -> Result<(), CommandError> {
    let (acked, mut wrong) = expected(&args, env).await?;
    for endpoint in &args.connection.endpoints {
        let client = args.connection.client_at(env, endpoint)?;
        let bar = progress(u64::try_from(acked.len()).ok());
        let (client, bar, ns) = (&client, &bar, &args.ns);
        let concurrency = args.concurrency.clamp(1, limits::IMPORT_CONCURRENCY_MAX);
        let mut checks = std::pin::pin!(
            stream::iter(&acked)
                .map(async |(key, hash)| {
                    let response = client.get(ns, key, ReadMode::Usual).await;
                    bar.inc(1);
                    (key, *hash, response)
                })
                .buffer_unordered(concurrency)
        );
        let (mut right, mut missing, mut different, mut failed) = (0_u64, 0_u64, 0_u64, 0_u64);
        while let Some((key, hash, response)) = checks.next().await {
            let (count, what) = match response {
                Ok(Some(response)) if journal::hash(&response.value) == hash => (&mut right, None),
                Ok(Some(_)) => (&mut different, Some("has a different value".to_owned())),
                Ok(None) => (&mut missing, Some("does not exist".to_owned())),
                Err(error) => (&mut failed, Some(format!("could not be read: {error}"))),
            };
            *count += 1;
            if let Some(what) = what
                && missing + different + failed <= 20
            {
                let key = quote::key(key);
                bar.suspend(|| print::note(format!("{endpoint}: \"{key}\" {what}")));
            }
        }
        bar.finish_and_clear();
        if args.json {
            print::json(&json!({"endpoint": endpoint, "right": right, "missing": missing,
                "different": different, "unreadable": failed}));
        } else {
            print::line(format!(
                "{endpoint}: {right} of {} correct, {missing} missing, {different} different, \
                 {failed} unreadable",
                acked.len()
            ));
        }
        wrong += missing + different + failed;
    }
    if wrong == 0 { Ok(()) } else { Err(CommandError::failed(format!("{wrong} checks failed"))) }
}
