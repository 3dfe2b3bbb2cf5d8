//! `tetrarch kv watch PREFIX -- COMMAND…`: runs a command at the start, and once for each settled change of some keys.
//!
//! ```text
//!   load the keys --> run the command --> wait for a change --> wait until the changes pause --.
//!                           '-------------------------------------------------------------------'
//! ```
//!
//! Promises: runs never overlap, and a change during a run causes another one. No shell is involved, and the keys
//! reach the command only on its standard input, with whole transactions. They are one JSON array, so that a command
//! cannot take a part for all if this process is killed. A signal is passed on to the command's process group, and
//! the command is waited for.

use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, kill_process_group};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::connection::print_warning;
use super::limits::{WATCH_CHECK_EVERY, WATCH_SETTLE_TIMES_MAX};
use super::lock::signals::Signals;
use super::watch_status::{report_outages, watch_client};
use super::{CommandError, ConnectionArgs, quote};
use tetrarch_client::{Mirror, ReadMode, Row};
use tetrarch_runtime::Env;

/// What is watched, and what is run.
#[derive(Debug)]
pub(super) struct WatchCommand {
    pub(super) connection: ConnectionArgs,
    pub(super) env: Env,
    pub(super) ns: String,
    pub(super) as_json: bool,
    pub(super) prefix: Bytes,
    /// Whether only the key that equals the prefix counts.
    pub(super) is_one_key: bool,
    pub(super) read: ReadMode,
    pub(super) settle: Duration,
    pub(super) outage_max: Duration,
    pub(super) runs: u64,
    /// The program and its arguments.
    pub(super) words: Vec<String>,
}

/// How a run has ended.
enum Ended {
    /// By itself, perhaps with a failure.
    Exited(Option<String>),
    /// After a signal that also ends the watch.
    Signalled,
}

impl WatchCommand {
    /// Runs until a signal or a permanent error. After the wanted number of runs, the last one gives the result.
    pub(super) async fn run(&self) -> Result<(), CommandError> {
        let mut signals = Signals::listen()
            .map_err(|error| CommandError::failed(format!("cannot handle signals: {error}")))?;
        let mirror = tokio::select! {
            mirror = self.load() => mirror?,
            _ = signals.next_end() => return Ok(()),
        };
        let status = mirror.status();
        tokio::select! {
            biased;
            ended = self.run_for_changes(mirror, signals) => ended,
            never = report_outages(status, self.as_json) => match never {},
        }
    }

    async fn run_for_changes(
        &self,
        mut mirror: Mirror,
        mut signals: Signals,
    ) -> Result<(), CommandError> {
        let mut rows = self.rows(&mirror)?;
        for left in (0..self.runs).rev() {
            match (self.run_once(&rows, &mut signals).await?, left) {
                (Ended::Signalled, _) | (Ended::Exited(None), 0) => break,
                (Ended::Exited(Some(failure)), 0) => return Err(CommandError::failed(failure)),
                (Ended::Exited(Some(failure)), _) => {
                    print_warning(&format!("{failure}; it runs again at the next change"));
                }
                (Ended::Exited(None), _) => {}
            }
            rows = tokio::select! {
                rows = self.settled(&mut mirror, &rows) => rows?,
                _ = signals.next_end() => break,
            };
        }
        Ok(())
    }

    /// Loads the keys, and waits for a cluster or proxy that is down.
    async fn load(&self) -> Result<Mirror, CommandError> {
        let client = watch_client(&self.connection, &self.env)?.with_range_reads(self.read);
        let began = tokio::time::Instant::now();
        loop {
            match client.mirror(&self.ns, &self.prefix).await {
                Err(error) if error.is_retryable() && began.elapsed() < self.outage_max => {
                    client.notify_retry(&error);
                    sleep(WATCH_CHECK_EVERY).await;
                }
                mirror => return mirror.map_err(|error| CommandError::read(&error)),
            }
        }
    }

    fn rows(&self, mirror: &Mirror) -> Result<Vec<Row>, CommandError> {
        let all = mirror.snapshot().map_err(|error| CommandError::read(&error))?;
        Ok(all.values().filter(|row| !self.is_one_key || row.key == self.prefix).cloned().collect())
    }

    /// Waits until the rows differ from those of the last run, and have not changed for a moment.
    async fn settled(&self, mirror: &mut Mirror, last: &[Row]) -> Result<Vec<Row>, CommandError> {
        loop {
            if timeout(WATCH_CHECK_EVERY, mirror.changed()).await.is_ok() {
                let pause = async {
                    while let Ok(Ok(())) = timeout(self.settle, mirror.changed()).await {}
                };
                timeout(self.settle.saturating_mul(WATCH_SETTLE_TIMES_MAX), pause).await.ok();
                let rows = self.rows(mirror)?;
                if rows != last || rows.iter().any(is_omitted) {
                    return Ok(rows);
                }
            }
            let age = mirror.age();
            if age > self.outage_max.max(2 * WATCH_CHECK_EVERY) {
                return Err(CommandError::failed(format!(
                    "no node has responded for {} s: run `tetrarch cluster health`",
                    age.as_secs()
                )));
            }
        }
    }

    async fn run_once(&self, rows: &[Row], signals: &mut Signals) -> Result<Ended, CommandError> {
        let (program, arguments) = self.words.split_first().expect("the caller has a command");
        let failed = |error| CommandError::failed(format!("cannot run {program}: {error}"));
        let input = format!("{}\n", serde_json::Value::from_iter(rows.iter().map(input_of)));
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(failed)?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let mut stdin = child.stdin.take().expect("it is piped");
        let mut write = std::pin::pin!(async move {
            // The command need not read its input.
            stdin.write_all(input.as_bytes()).await.ok();
            drop(stdin);
            std::future::pending::<()>().await;
        });
        let mut is_signalled = false;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status.map_err(failed)?,
                () = &mut write => {}
                signal = signals.next_end() => {
                    is_signalled = true;
                    pid.and_then(|pid| kill_process_group(pid, signal).ok());
                }
            }
        };
        Ok(match is_signalled {
            true => Ended::Signalled,
            false => {
                Ended::Exited((!status.success()).then(|| format!("{program} failed ({status})")))
            }
        })
    }
}

/// Returns whether the watch has left out the value, as it does for a large set of an eventual namespace.
fn is_omitted(row: &Row) -> bool {
    row.value.is_none() && row.siblings.is_none()
}

fn input_of(row: &Row) -> serde_json::Value {
    let mut json = row.to_json();
    if let Some(fields) = json.as_object_mut().filter(|_| is_omitted(row)) {
        let key = quote::key(&row.key);
        print_warning(&format!(
            "the value of {key} is too large for a watch: the command must read it with `kv get`"
        ));
        fields.insert("value_omitted".to_owned(), true.into());
    }
    json
}
