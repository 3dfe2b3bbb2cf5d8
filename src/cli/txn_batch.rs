//! `tetrarch kv txn|batch`: transactions, and batches of independent writes.

use std::path::PathBuf;

use clap::Args;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::import::progress;
use super::input::open;
use super::key::NamespaceArgs;
use super::lines::text_lines;
use super::{CommandError, print};
use crate::limits::REQUEST_FILE_BYTES_MAX;
use tetrarch_client::{BatchOp, Idempotency, Txn};
use tetrarch_runtime::Env;
use tetrarch_runtime::whole_file;
use tetrarch_wire::{Amount, Outcome};

/// The exit code of `kv txn` when a condition does not hold. It is not 1, which promises
/// that nothing was changed.
const UNMET: u8 = 7;

#[derive(Debug, Args)]
pub(super) struct TxnArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// The file with the transaction in JSON: `{"if": […], "then": […], "else": […]}`; `-` is
    /// standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The idempotency key of the transaction: running the command again has no second effect.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
    /// Adds the condition that this lock is held with --lock-lease and --lock-token.
    #[arg(long, value_name = "NAME", requires_all = ["lock_lease", "lock_token"])]
    if_lock: Option<String>,
    /// The lease for --if-lock.
    #[arg(long, value_name = "ID", requires = "if_lock")]
    lock_lease: Option<String>,
    /// The fencing token for --if-lock.
    #[arg(long, value_name = "NUMBER", requires = "if_lock")]
    lock_token: Option<u64>,
    /// Refuses keys of several groups, so that the transaction is one log entry.
    #[arg(long)]
    single_group: bool,
    /// Exits with 7 when a condition does not hold, after the operations of `else`. Without this
    /// flag only a transaction without `else` does that.
    #[arg(long)]
    exit_code: bool,
}

#[derive(Debug, Args)]
pub(super) struct BatchArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// The file with one operation in JSON per line, such as `{"put": "k", "value": "v"}`; `-` is
    /// standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Prints only the results of operations that failed.
    #[arg(long)]
    quiet: bool,
    /// The idempotency key of the batch: running the command again with the same operations has no
    /// second effect.
    #[arg(long, value_name = "NAME")]
    idempotency_key: Option<String>,
}

pub(super) async fn txn(args: TxnArgs, env: &Env) -> Result<(), CommandError> {
    let read = whole_file::read_stream(open(&args.file)?, REQUEST_FILE_BYTES_MAX)
        .and_then(whole_file::text);
    let text = read.map_err(|error| CommandError::file("read", &args.file, &error))?;
    let txn = Txn::from_json(&text)
        .map_err(|error| CommandError::usage(format!("the input is not a transaction: {error}")))?;
    let client = args.namespace.connection.client(env)?;
    let idempotency = args.idempotency_key.map_or(Idempotency::Generated, Idempotency::Key);
    let mut txn = txn.idempotency(idempotency);
    if let (Some(name), Some(lease), Some(token)) = (args.if_lock, args.lock_lease, args.lock_token)
    {
        txn = txn.when_lock_held(&name, &lease, token);
    }
    let txn = if args.single_group { txn.single_group() } else { txn };
    let response = client.txn(&args.namespace.ns, &txn).await;
    let response = response.map_err(|error| CommandError::write(&error))?;
    let which = if response.succeeded { "the conditions held" } else { "a condition did not hold" };
    if args.namespace.json {
        print::json(&json!(response));
    } else {
        print::line(format!("{which}; revision {}", response.revision));
        for result in &response.results {
            print::json(&json!(result));
        }
    }
    // Each operation of `else` has a result.
    if !response.succeeded && (args.exit_code || response.results.is_empty()) {
        return Err(CommandError { code: UNMET, text: which.to_owned() });
    }
    Ok(())
}

/// The numbers of an operation, as they were written.
#[derive(Debug, Default, Deserialize)]
struct Amounts<'a> {
    #[serde(borrow)]
    add: Option<&'a RawValue>,
    #[serde(borrow)]
    max: Option<&'a RawValue>,
    #[serde(borrow)]
    min: Option<&'a RawValue>,
}

/// Reads a line of a batch. An amount that a float would round becomes text.
fn batch_op(text: &str) -> Result<BatchOp, String> {
    let mut line: BatchOp = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let Amounts { add, max, min } = serde_json::from_str(text).unwrap_or_default();
    for (read, written) in
        [(&mut line.op.add, add), (&mut line.op.max, max), (&mut line.op.min, min)]
    {
        let is_long = |digits: &&str| digits.len() > 15 && !digits.contains(['e', 'E']);
        if let Some(digits) = written.map(RawValue::get).filter(is_long)
            && matches!(read, Some(Amount::Number(number)) if number.is_f64())
        {
            *read = Some(Amount::Text(digits.to_owned()));
        }
    }
    Ok(line)
}

pub(super) async fn batch(args: BatchArgs, env: &Env) -> Result<(), CommandError> {
    let prints_all = args.namespace.json && !args.quiet;
    let input = text_lines(open(&args.file)?)
        .map_err(|error| CommandError::file("read", &args.file, &error))?;
    let client =
        args.namespace.connection.client(env)?.with_throttle().with_minimal_patches(!prints_all);
    let bad = std::sync::Arc::new(parking_lot::Mutex::new(None));
    let input_error = std::sync::Arc::clone(&bad);
    let lines = (1_u64..).zip(input).map_while(move |(number, line)| {
        let line = line.map_err(|error| error.to_string());
        let line = line.and_then(|line| String::from_utf8(line).map_err(|error| error.to_string()));
        let parsed = line.and_then(|line| match line.trim() {
            "" => Ok(None),
            text => batch_op(text).map(Some),
        });
        match parsed {
            Ok(op) => Some(op),
            Err(reason) => {
                *input_error.lock() = Some(format!("line {number}: {reason}"));
                None
            }
        }
    });
    let ops = stream::iter(lines.flatten());
    let bar = progress(None);
    let (mut failed, mut unknown) = (0_u64, 0_u64);
    let idempotency = args.idempotency_key.map_or(Idempotency::Generated, Idempotency::Key);
    let mut results = std::pin::pin!(client.batch_with(&args.namespace.ns, ops, idempotency));
    while let Some(result) = results.next().await {
        let result = result.map_err(|error| CommandError::write(&error))?;
        bar.inc(1);
        let is_bad = result.status >= 400;
        // An operation that took effect and lacks its result is shown, and has not failed.
        let lacks_result =
            result.code.as_deref() == Some("result_not_kept") && result.outcome == Outcome::Applied;
        failed += u64::from(is_bad && !lacks_result);
        unknown += u64::from(is_bad && result.outcome == Outcome::Unknown);
        if is_bad || prints_all {
            bar.suspend(|| print::json(&json!(result)));
        }
    }
    let done = bar.position();
    bar.finish_and_clear();
    if let Some(reason) = bad.lock().take() {
        return Err(CommandError::failed(format!(
            "{reason}\nthe {done} operations before it were sent, those after it were not"
        )));
    }
    if !args.namespace.json {
        print::line(format!("{} done, {failed} failed", done - failed));
    }
    match (failed, unknown) {
        (0, _) => Ok(()),
        (failed, 0) => Err(CommandError::failed(format!("{failed} of {done} operations failed"))),
        (_, unknown) => Err(CommandError {
            code: CommandError::UNKNOWN,
            text: format!("{unknown} of {done} operations have an unknown outcome"),
        }),
    }
}
