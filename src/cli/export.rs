//! `tetrarch kv export` and `kv verify`: reading many keys.
//!
//! Promises: export writes the listed keys in their order, or the whole namespace as one snapshot.
//! It counts and reports what a format cannot carry. Verify reads every key of a file or journal
//! at **every** endpoint, without routing to leaders, and fails on any difference.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::import::progress;
use super::input::open;
use super::journal::Acked;
use super::lines::text_lines;
use super::records::{Format, OCTETS, Record, bytes_of, record_json};
use super::source::{self, SourceArgs};
use super::{CommandError, ConnectionArgs, journal, print, quote, tsv};
use crate::limits;
use tetrarch_client::{Client, ClientError, GetResponse, Item, ReadMode, Row, ScanRequest};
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
    let source = Source { client: args.connection.client(env)?, env, args: &args };
    let mut output = ExportOutput::default();
    let missing = match &args.keys {
        Some(path) => source.export_named(path, &mut output).await?,
        None => source.export_all(&mut output).await.map(|()| 0)?,
    };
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
    if missing > 0 {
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
}

impl ExportOutput {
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
    env: &'a Env,
    args: &'a ExportArgs,
}

impl Source<'_> {
    fn concurrency(&self) -> usize {
        self.args.concurrency.clamp(1, limits::IMPORT_CONCURRENCY_MAX)
    }

    async fn export_all(&self, output: &mut ExportOutput) -> Result<(), CommandError> {
        let prefix = self.args.prefix.clone().into();
        let request = ScanRequest { prefix, ..ScanRequest::default() };
        let bar = progress(None);
        let items = self.client.scan_stream_with_deadlines(&self.args.ns, request);
        let records =
            items.map(async |item| match item.map_err(|error| CommandError::read(&error))? {
                (Item::Row(row), deadline_ms) => self.record(row, deadline_ms).await,
                (Item::Prefix(_), _) => Ok(None),
            });
        let mut records = std::pin::pin!(records.buffered(self.concurrency()));
        while let Some(record) = records.next().await {
            if let Some(record) = record? {
                output.write(&record, self.args.format);
                bar.inc(1);
            }
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Exports the keys listed in a file. Returns how many of them do not exist.
    async fn export_named(
        &self,
        keys: &Path,
        output: &mut ExportOutput,
    ) -> Result<u64, CommandError> {
        let lines = text_lines(open(keys)?).map_err(|e| CommandError::file("read", keys, &e))?;
        let lines = lines.filter(|line| !line.as_ref().is_ok_and(|line| tsv::is_blank(line)));
        let reads = stream::iter(lines).map(async |line| -> Result<_, CommandError> {
            let key = key_of(&line.map_err(|e| CommandError::file("read", keys, &e))?)?;
            let response = self.client.get_with_ttl(&self.args.ns, &key, ReadMode::Usual).await;
            let Some((response, ttl)) = response.map_err(|error| CommandError::read(&error))?
            else {
                return Ok((key, None));
            };
            let GetResponse { value, content_type, lease, siblings, .. } = response;
            let row = Row { key: key.clone(), value: Some(value), ..Row::default() };
            let ttl_ms = ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok());
            let deadline_ms = ttl_ms.map(|ms| self.env.clock.wall_ms().saturating_add(ms));
            Ok((key, self.record(Row { content_type, lease, siblings, ..row }, deadline_ms).await?))
        });
        let mut reads = std::pin::pin!(reads.buffered(self.concurrency()));
        let mut missing = 0_u64;
        while let Some(read) = reads.next().await {
            match read? {
                (_, Some(record)) => output.write(&record, self.args.format),
                (key, None) => {
                    if missing < limits::IMPORT_FAILURES_SHOWN as u64 {
                        print::note(format!("\"{}\" does not exist", quote::key(&key)));
                    }
                    missing += 1;
                }
            }
        }
        Ok(missing)
    }

    /// Converts a row to a record; `None` if the key has expired meanwhile.
    async fn record(
        &self,
        row: Row,
        deadline_ms: Option<u64>,
    ) -> Result<Option<Record>, CommandError> {
        single(&row.key, row.siblings.as_ref())?;
        let expires_at_ms = match &row.lease {
            Some(lease) if self.args.format == Format::Ndjson => match self.end_of(lease).await {
                Ok(end) => Some(end),
                Err(error) if error.is_missing_lease() => return Ok(None),
                Err(error) => return Err(CommandError::read(&error)),
            },
            _ => deadline_ms,
        };
        Ok(Some(Record {
            key: row.key,
            value: row.value.unwrap_or_default(),
            content_type: row.content_type.filter(|text| text != OCTETS),
            expires_at_ms,
            is_leased: row.lease.is_some(),
            ..Record::default()
        }))
    }

    /// The time at which a lease ends unless it is renewed, in milliseconds since 1970.
    async fn end_of(&self, id: &str) -> Result<u64, ClientError> {
        let mut lease = self.client.lease(id).await?;
        // The remaining time is briefly unknown after a change of the leader; the time to live is
        // its upper limit.
        for _ in 1..limits::EXPORT_LEASE_TRIES {
            if lease.expires_in_ms.is_some() {
                break;
            }
            tokio::time::sleep(limits::EXPORT_LEASE_PAUSE).await;
            lease = self.client.lease(id).await?;
        }
        let remaining = lease.expires_in_ms.unwrap_or(lease.ttl_ms);
        Ok(self.env.clock.wall_ms().saturating_add(remaining))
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

/// Returns the hash of each key's last value, without the keys that have expired, and the number of
/// malformed records.
fn hashes(mut records: source::Source, now_ms: u64) -> (Acked, u64) {
    let (mut hashes, mut malformed) = (Acked::new(), 0_usize);
    for record in records.by_ref() {
        match record {
            Ok(record) if record.expires_at_ms.is_some_and(|at| at <= now_ms) => {
                hashes.remove(&record.key[..]);
            }
            Ok(record) => {
                hashes.insert(record.key.to_vec(), journal::hash(&record.value));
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
    (hashes, malformed as u64)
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
    let now_ms = env.clock.wall_ms();
    Ok(env.tasks.blocking(move || hashes(records, now_ms)).await)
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
