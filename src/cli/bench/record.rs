//! `tetrarch bench record`: records the requests of a live namespace to a file, for `bench replay`.
//!
//! Promises: the recording does not affect the clients, and no value is stored. The file ends at
//! the first of its limits, or on Ctrl-C or SIGTERM, with a line that gives the reason. An existing
//! file is not overwritten.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::super::connection::CredentialArgs;
use super::super::{CommandError, print};
use super::{duration, stopped};
use crate::limits;
use tetrarch_bench::suites::trace_file::{Bounds, record};
use tetrarch_bench::targets::tetrarch;
use tetrarch_runtime::Env;
use tetrarch_runtime::limits::TRACE_RECORDS_MAX;
use tetrarch_units::parse_size;

/// The arguments of a recording.
#[derive(Debug, Args)]
pub(crate) struct RecordArgs {
    /// The namespace.
    #[arg(long, default_value = "default", env = "TETRARCH_NAMESPACE")]
    ns: String,
    /// Addresses of nodes, separated by commas or given several times. Each node records the
    /// requests that it receives itself, so name all nodes that clients use.
    #[arg(long = "endpoint", env = "TETRARCH_ENDPOINTS", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:7101")]
    endpoints: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// The output file, one request in JSON per line.
    #[arg(long, default_value = "trace.ndjson", value_name = "FILE")]
    out: PathBuf,
    /// The duration; at most an hour.
    #[arg(long, default_value = "60s", value_parser = duration)]
    duration: Duration,
    /// The maximum number of requests of each node.
    #[arg(long, default_value_t = TRACE_RECORDS_MAX)]
    records: u64,
    /// The maximum size of the file: bytes, or with a unit such as 100MiB.
    #[arg(long, default_value_t = limits::BENCH_TRACE_BYTES_DEFAULT, value_parser = parse_size)]
    bytes: u64,
    /// Records keys, clients and tags as hashes: equal ones stay equal, and none is readable. The
    /// nodes compute the hashes with a random salt that is not stored.
    #[arg(long)]
    hash_keys: bool,
    /// Prints the totals as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: RecordArgs, env: &Env) -> Result<(), CommandError> {
    let failed = |error: &dyn std::fmt::Display| CommandError::failed(error.to_string());
    let clients = tetrarch::clients(&args.credentials.read()?, &args.endpoints, env)
        .map_err(|error| CommandError::usage(error.to_string()))?;
    let first = clients.first().ok_or_else(|| CommandError::usage("--endpoint names no node"))?;
    let namespace = first.namespace_document(&args.ns).await.map_err(|error| failed(&error))?.view;
    let mode = namespace.data_type.unwrap_or(namespace.mode);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&args.out);
    let file = file.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => CommandError::usage(format!(
            "{} exists already; give another --out",
            args.out.display()
        )),
        _ => CommandError::file("written", &args.out, &error),
    })?;
    let mut file = BufWriter::new(file);
    let salt = args.hash_keys.then(|| format!("{:016x}{:016x}", env.rng.next(), env.rng.next()));
    let (duration, records, bytes) = (args.duration, args.records, args.bytes);
    let bounds = Bounds { duration, records, bytes, salt };
    print::note(format!(
        "Recording {} ({mode}) at {} nodes for {} s; press Ctrl-C to stop",
        args.ns,
        clients.len(),
        duration.as_secs()
    ));
    let recorded = record(&clients, &args.ns, &mode, &bounds, &mut file, stopped()).await;
    let recorded = recorded.map_err(|error| {
        remove_if_empty(&mut file, &args.out);
        failed(&error)
    })?;
    let out = args.out.display().to_string();
    if args.json {
        let (records, missed, end) = (recorded.records, recorded.missed, recorded.end);
        print::json(&json!({ "out": out, "records": records, "missed": missed, "end": end }));
    } else {
        print::line(format!("{out}: {} requests, {} missed", recorded.records, recorded.missed));
        print::note(format!(
            "End of the recording: {}. To replay it: tetrarch bench replay {}",
            recorded.end,
            crate::quote::argument(&out)
        ));
    }
    Ok(())
}

/// Removes the file of a recording that never began, so that its name can be used again.
#[allow(clippy::disallowed_methods, reason = "a file of the user's, not a node's")]
fn remove_if_empty(file: &mut BufWriter<File>, path: &Path) {
    let is_empty = file.flush().and_then(|()| file.get_ref().metadata());
    if is_empty.is_ok_and(|data| data.len() == 0) {
        std::fs::remove_file(path).ok();
    }
}
