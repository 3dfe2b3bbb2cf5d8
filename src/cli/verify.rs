//! `tetrarch kv verify`: compares the keys of a cluster with an imported file, or with the journal of acknowledged keys
//! that `kv import --acked` wrote.
//!
//! Promises: it reads every key at **every** endpoint, without routing to leaders, and fails on any difference. A key
//! must expire if, and only if, its record in a file does. The time is not compared, since a renewal moves it.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::deadline_clock::DeadlineClock;
use super::import::progress;
use super::record_ops::{Action, action};
use super::source::{self, SourceArgs};
use super::{CommandError, ConnectionArgs, journal, print, quote};
use crate::limits;
use tetrarch_client::{GetResponse, ReadMode};
use tetrarch_runtime::Env;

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
    #[arg(conflicts_with_all = ["file", "format", "header", "no_header", "raw", "drop_expiry"])]
    acked: Option<PathBuf>,
    /// Concurrent requests at each endpoint.
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
    /// Prints the counts as JSON, one line for each endpoint.
    #[arg(long)]
    json: bool,
}

/// What a key must hold.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// The value with this hash. A journal does not tell whether it expires.
    Value { hash: u64, expires: Option<bool> },
    /// Nothing. The value with this hash has expired, but the end of its lease may take a moment.
    Expired(u64),
}

impl Expected {
    /// Returns how a key that exists differs, if it does.
    fn difference(self, found: &GetResponse, ttl: Option<Duration>) -> Option<&'static str> {
        let found_hash = journal::hash(&found.value);
        let does_expire = found.lease.is_some() || ttl.is_some();
        match self {
            Self::Value { hash, .. } if hash != found_hash => Some("has a different value"),
            Self::Value { expires: Some(true), .. } if !does_expire => {
                Some("does not expire, but its record does")
            }
            Self::Value { expires: Some(false), .. } if does_expire => {
                Some("expires, but its record does not")
            }
            Self::Value { .. } => None,
            Self::Expired(hash) if hash == found_hash && found.lease.is_some() => None,
            Self::Expired(_) => Some("exists, but its last record has expired or is incomplete"),
        }
    }
}

/// The last record of a key in a file.
#[derive(Clone, Copy, Debug)]
struct LastRecord {
    hash: u64,
    expires_at_ms: Option<u64>,
    expires: bool,
    has_earlier: bool,
}

impl LastRecord {
    /// Returns `None` for a key that an import leaves alone.
    fn expected(self, now_ms: u64) -> Option<Expected> {
        match action(self.expires_at_ms, self.has_earlier, now_ms) {
            Action::Write => Some(Expected::Value { hash: self.hash, expires: Some(self.expires) }),
            Action::Delete => Some(Expected::Expired(self.hash)),
            Action::Skip => None,
        }
    }
}

/// Returns the last record of each key, and the number of malformed records.
fn read_last_records(mut records: source::Source) -> (HashMap<Vec<u8>, LastRecord>, u64) {
    let mut last = HashMap::new();
    let mut malformed = 0_usize;
    for record in records.by_ref() {
        match record {
            Ok(record) => {
                let (expires_at_ms, expires) = (record.expires_at_ms, record.expires());
                let has_earlier = last.contains_key(&record.key[..]);
                let hash = journal::hash(&record.value);
                let entry = LastRecord { hash, expires_at_ms, expires, has_earlier };
                last.insert(record.key.to_vec(), entry);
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
    (last, malformed as u64)
}

/// Reads what the endpoints must have, and counts the records that cannot be checked.
async fn expected(
    args: &VerifyArgs,
    env: &Env,
) -> Result<(Vec<(Vec<u8>, Expected)>, u64), CommandError> {
    if let Some(path) = &args.acked {
        let acked =
            journal::load(path).map_err(|error| CommandError::file("read", path, &error))?;
        args.source.check_records(!acked.is_empty())?;
        let keys = acked.into_iter().map(|(key, hash)| match hash {
            journal::NO_VALUE => (key, Expected::Expired(hash.value)),
            _ => (key, Expected::Value { hash: hash.value, expires: None }),
        });
        return Ok((keys.collect(), 0));
    }
    args.source.check()?;
    let input = args.source.open(args.file.clone().unwrap_or_default(), env).await?;
    let records = input.into_records()?;
    let (last, malformed) = env.tasks.blocking(move || read_last_records(records)).await;
    args.source.check_records(!last.is_empty() || malformed > 0)?;
    let mut now_ms = 0;
    if last.values().any(|record| record.expires_at_ms.is_some()) {
        let clock = DeadlineClock::new(args.connection.client(env)?, env);
        now_ms = clock.now_ms().await.map_err(CommandError::failed)?;
    }
    let keys = last.into_iter().filter_map(|(key, record)| Some((key, record.expected(now_ms)?)));
    Ok((keys.collect(), malformed))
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
                .map(async |(key, expected)| {
                    let response = client.get_with_ttl(ns, key, ReadMode::Usual).await;
                    bar.inc(1);
                    (key, *expected, response)
                })
                .buffer_unordered(concurrency)
        );
        let (mut right, mut missing, mut different, mut failed) = (0_u64, 0_u64, 0_u64, 0_u64);
        while let Some((key, expected, response)) = checks.next().await {
            let (count, what) = match response {
                Ok(Some((found, ttl))) => match expected.difference(&found, ttl) {
                    Some(what) => (&mut different, Some(what.to_owned())),
                    None => (&mut right, None),
                },
                Ok(None) if matches!(expected, Expected::Expired(_)) => (&mut right, None),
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
