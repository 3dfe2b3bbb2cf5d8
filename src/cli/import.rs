//! `tetrarch kv import`: writes many keys from a file or standard input, many at a time.
//!
//! Promises: an ambiguous input is rejected before anything is written, which is why all of it is
//! read first; with `--raw`, records are written as they arrive. Records of one key are written in
//! the order of the input: each key belongs to one worker, and each request has a deadline, for which
//! the worker or a resumed import waits if the response is missing. Acknowledged writes are counted
//! and recorded in the journal; all others are counted by outcome and listed with their line.
//! Writes are sent in batches, each with an idempotency key, so that retries have no second effect.
//! A write whose outcome is still unknown at the timeout is repeated, under another idempotency
//! key, with `--repeat-unknown`. In an eventual namespace, a put or deletion is also repeated if its
//! retry reaches only nodes that lack the earlier writes. The import stops when no node answers, and
//! slows down under overload.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::deadline_clock::DeadlineClock;
use super::import_target::ImportTarget;
use super::journal::{self, Acked, Journal};
use super::load::{Counts, Import, WriteOrder};
use super::records::Record;
use super::resume::Resume;
use super::source::{Input, Source, SourceArgs};
use super::{CommandError, ConnectionArgs, print};
use crate::limits;
use tetrarch_client::BatchSequence;
use tetrarch_client::limits::{CLIENT_BATCH_BYTES_MAX, CLIENT_BATCH_OPS_MAX};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The namespace.
    #[arg(long, default_value = "default")]
    ns: String,
    /// The file; `-` is standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    source: SourceArgs,
    /// Concurrent requests, each with up to 1,024 records.
    #[arg(long, default_value_t = 8)]
    concurrency: usize,
    /// Appends each acknowledged key with a hash of its value to this journal.
    #[arg(long, value_name = "FILE")]
    acked: Option<PathBuf>,
    /// Skips records that this journal lists as acknowledged, and appends to it.
    #[arg(long, value_name = "FILE", conflicts_with = "acked")]
    resume: Option<PathBuf>,
    /// Retries writes with an unknown outcome. Safe only if no other client writes these keys
    /// meanwhile.
    #[arg(long)]
    repeat_unknown: bool,
    /// Prints the counts as one JSON line.
    #[arg(long)]
    json: bool,
}

/// Creates a progress bar with a rate; hidden when standard error is not a terminal.
pub(super) fn progress(total: Option<u64>) -> ProgressBar {
    let (bar, form) = match total {
        Some(total) => (ProgressBar::new(total), "{bar:40} {pos}/{len} {per_sec} {eta} {msg}"),
        None => (ProgressBar::new_spinner(), "{spinner} {pos} {per_sec} {elapsed} {msg}"),
    };
    bar.set_style(ProgressStyle::with_template(form).expect("the template is well formed"));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

pub(super) async fn run(args: ImportArgs, env: &Env) -> Result<(), CommandError> {
    if !(1..=limits::IMPORT_CONCURRENCY_MAX).contains(&args.concurrency) {
        let max = limits::IMPORT_CONCURRENCY_MAX;
        return Err(CommandError::usage(format!("--concurrency must be from 1 to {max}")));
    }
    args.source.check()?;
    let done = match &args.resume {
        Some(path) if path.exists() => {
            journal::load(path).map_err(|error| CommandError::file("read", path, &error))?
        }
        _ => Acked::new(),
    };
    let client = args.connection.client(env)?.with_throttle().with_minimal_patches(true);
    let input = args.source.open(args.file, env).await?;
    let journal_path = args.resume.as_ref().or(args.acked.as_ref());
    // Even an empty journal may be that of an import whose first writes had an unknown outcome.
    let has_earlier_run = journal_path.is_some_and(|path| path.exists());
    let journal = match journal_path {
        Some(path) => {
            let opened = Journal::open(path);
            let opened = opened.map_err(|error| CommandError::file("written", path, &error))?;
            Some((path.clone(), Mutex::new(opened)))
        }
        None => None,
    };
    let is_complete = journal.as_ref().is_some_and(|(_, journal)| journal.lock().was_complete);
    let open_for = journal.as_ref().map(|(_, journal)| journal.lock().open_for());
    wait_for_earlier_run(open_for.unwrap_or_default()).await;
    let earlier_run = has_earlier_run.then(|| env.clock.now());
    let (records, resume) = env.tasks.blocking(move || resume(input, done, is_complete)).await?;
    let import = Arc::new(Import {
        clock: DeadlineClock::new(client.clone(), env),
        target: ImportTarget::new(client.clone(), args.ns.clone(), env),
        client,
        ns: args.ns,
        repeat_unknown: args.repeat_unknown,
        counts: Counts::default(),
        journal,
        journal_error: Mutex::new(None),
        stopped: Mutex::new(None),
        stop: CancellationToken::new(),
        is_over: CancellationToken::new(),
        bar: progress(None),
        env: env.clone(),
    });
    let started = env.clock.now();
    let mut workers = Vec::new();
    let mut tasks = Vec::new();
    for _ in 0..args.concurrency {
        let (sender, receiver) = mpsc::channel(limits::IMPORT_QUEUE_RECORDS);
        workers.push(sender);
        let journaling = Arc::clone(&import);
        let sequence = BatchSequence::new(move |open_for| journaling.note_request(open_for));
        let order = WriteOrder::new(sequence, earlier_run, env);
        tasks.push(env.tasks.spawn_to_end("import", work(Arc::clone(&import), order, receiver)));
    }
    let reader = Arc::clone(&import);
    let mut reading =
        std::pin::pin!(env.tasks.blocking(move || read(&reader, records, resume, &workers)));
    tokio::select! {
        () = &mut reading => {}
        () = import.stop.cancelled() => {
            // An endless input may deliver nothing for a long time.
            drop(tokio::time::timeout(limits::IMPORT_END_MAX, reading).await);
            import.is_over.cancel();
        }
    }
    futures_util::future::join_all(tasks).await;
    import.bar.finish_and_clear();
    import.finish(env.clock.now().since(started), args.json)?;
    args.source.check_records(import.counts.has_records())
}

/// Waits until the requests of an import that was killed can take no effect.
async fn wait_for_earlier_run(open_for: Duration) {
    if open_for > limits::IMPORT_SURVEY_QUIET {
        let seconds = open_for.as_secs();
        print::note(format!("waiting {seconds} s for the last requests of the interrupted import"));
    }
    tokio::time::sleep(open_for).await;
}

/// Returns the records of an input, and which of them the journal makes needless.
fn resume(input: Input, done: Acked, is_complete: bool) -> Result<(Source, Resume), CommandError> {
    let resume = match &input {
        Input::Whole(file) if !done.is_empty() => {
            Resume::of_file(&done, is_complete, file.records()?.flatten())
        }
        _ => Resume::of_stream(done),
    };
    Ok((input.into_records()?, resume))
}

/// Reads all records and passes each to the worker of its key.
fn read(
    import: &Import,
    mut records: Source,
    mut resume: Resume,
    workers: &[mpsc::Sender<Record>],
) {
    let count = u64::try_from(workers.len()).unwrap_or(1).max(1);
    loop {
        let record = records.next();
        import.report(records.omissions());
        let Some(record) = record else { return };
        if import.is_stopped() {
            return;
        }
        if let Ok(record) = &record {
            import.count_record(record);
        }
        match record.map(|record| resume.select(record)) {
            Ok(None) => {
                import.counts.skipped.fetch_add(1, Ordering::Relaxed);
            }
            Ok(Some(record)) => {
                let worker = usize::try_from(journal::hash(&record.key) % count).unwrap_or(0);
                let worker = workers.get(worker).expect("a remainder is below the count");
                if worker.blocking_send(record).is_err() {
                    return;
                }
            }
            Err(bad) => import.fail(&import.counts.malformed, bad.line, &bad.reason),
        }
    }
}

/// The records of a worker's next request.
#[derive(Default)]
struct Portion {
    records: Vec<Record>,
    bytes: usize,
}

impl Portion {
    fn is_full(&self, records_max: usize) -> bool {
        let has_few = self.records.len() < limits::IMPORT_QUEUE_RECORDS;
        let bytes_max = if has_few { CLIENT_BATCH_BYTES_MAX } else { limits::IMPORT_REQUEST_BYTES };
        self.records.len() >= records_max || self.bytes >= bytes_max
    }

    fn add(&mut self, record: Record) {
        self.bytes += record.key.len() + record.value.len();
        self.records.push(record);
    }
}

/// Returns the most records of a request after one that has `sent` so many. A slow cluster gets few, so that it
/// answers within the timeout.
fn records_after(sent: usize, took: Duration) -> usize {
    let wanted = if took < limits::IMPORT_REQUEST_TIME { sent * 2 } else { sent / 2 };
    wanted.clamp(limits::IMPORT_QUEUE_RECORDS, CLIENT_BATCH_OPS_MAX)
}

/// Writes records in their order. Those that arrive during a request form the next one.
async fn work(import: Arc<Import>, mut order: WriteOrder, mut records: mpsc::Receiver<Record>) {
    let (mut next, mut records_max) = (Portion::default(), limits::IMPORT_QUEUE_RECORDS);
    loop {
        if next.records.is_empty() {
            let received = tokio::select! {
                biased;
                received = records.recv() => received,
                () = import.is_over.cancelled() => None,
            };
            let Some(record) = received else { break };
            next.add(record);
        }
        while !next.is_full(records_max)
            && let Ok(record) = records.try_recv()
        {
            next.add(record);
        }
        let (sent, began) = (next.records.len(), import.env.clock.now());
        let mut writing =
            std::pin::pin!(import.write(std::mem::take(&mut next).records, &mut order));
        loop {
            tokio::select! {
                biased;
                Some(record) = records.recv(), if !next.is_full(records_max) => next.add(record),
                () = &mut writing => break,
            }
        }
        records_max = records_after(sent, import.env.clock.now().since(began));
    }
    // No request must undo what the user does after the import.
    order.wait_for_deadline().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_grow_only_while_the_cluster_is_fast() {
        let after = |ms| [1, 256, 1024].map(|sent| records_after(sent, Duration::from_millis(ms)));
        assert_eq!((after(10), after(2_000)), ([64, 512, 1024], [64, 128, 512]));
    }
}
