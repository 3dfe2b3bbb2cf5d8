//! Keeps a process of `tetrarch backup archive` running, and lists its restore points.
//!
//! That command takes a full backup, and then keeps adding *restore points*: later states to which the backup can be
//! restored. `list` is the operation of the workload that runs `tetrarch backup list`.
//!
//! Promises: at most one such process runs. Before each list, it is started again if it has exited or if the nodes
//! of the cluster have changed. Its output is in `archive.log`, beside the backup location `backups`.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::Value as Json;
use tetrarch_testkit::process::Process;
use tetrarch_testkit::server;

use crate::checker::anomalies::text;
use crate::command_line::CommandLine;
use crate::history::Value;
use crate::workload::test_namespace::{PAUSE, TRIES};

/// The argument of a `list` that waits for a new restore point.
pub(super) const NEW: &str = "new";
/// The argument of a `list` that first stops the archive.
pub(super) const LAST: &str = "last";
/// The interval between restore points.
const EVERY: &str = "1s";

/// A restore point, as `backup list` names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    /// The id of its full backup.
    pub(super) backup: String,
    /// Its time by the nodes' clocks, in RFC 3339.
    pub(super) time: String,
}

impl Point {
    /// Parses `[backup time]`.
    pub(super) fn from_value(value: &Value) -> Option<Self> {
        Some(Self { backup: text(value, 0)?.to_owned(), time: text(value, 1)?.to_owned() })
    }

    /// Returns `[backup time]`.
    pub(super) fn to_value(&self) -> Value {
        Value::keyed(self.backup.as_str(), self.time.as_str())
    }

    /// Returns the last point of an entry of `backup list`.
    fn last_of(backup: &Json) -> Option<Self> {
        let last = backup.get("last_moment").and_then(Json::as_str);
        let time = last.or(backup.get("moment")?.as_str())?;
        Some(Self { backup: backup.get("id")?.as_str()?.to_owned(), time: time.to_owned() })
    }
}

#[derive(Debug)]
struct Running {
    process: Process,
    endpoints: String,
}

/// The continuous backup of a run.
#[derive(Debug, Default)]
pub(super) struct Archive {
    running: tokio::sync::Mutex<Option<Running>>,
    /// The points that lists have shown, in that order.
    points: Mutex<Vec<Point>>,
    restores: AtomicU64,
}

/// Returns the backup location.
pub(super) fn location(command_line: &CommandLine) -> String {
    command_line.dir.join("backups").to_string_lossy().into_owned()
}

impl Archive {
    /// Starts the process, and waits for its first full backup.
    pub(super) async fn start(&self, command_line: &CommandLine) -> Result<(), String> {
        self.await_new_point(command_line).await.map(drop)
    }

    /// Returns the last point of each backup. `argument` is [`NEW`], [`LAST`] or none.
    pub(super) async fn list(
        &self,
        command_line: &CommandLine,
        argument: Option<&str>,
    ) -> Result<Value, String> {
        match argument {
            Some(NEW) => return self.await_new_point(command_line).await,
            Some(LAST) => self.stop().await,
            _ => self.keep_running(command_line).await?,
        }
        self.read_points(command_line).await
    }

    /// Returns at most `count` of the listed points, at even distances.
    pub(super) fn sample(&self, count: usize) -> Vec<Point> {
        let points = self.points.lock();
        let distance = points.len().div_ceil(count).max(1);
        points.iter().rev().step_by(distance).cloned().collect()
    }

    /// Returns the point that was listed last.
    pub(super) fn last_point(&self) -> Option<Point> {
        self.points.lock().last().cloned()
    }

    /// Returns whether the times of the points ascend. After a wrong clock they may not, and a restore then needs the
    /// id of a backup.
    pub(super) fn is_in_order(&self) -> bool {
        self.points.lock().iter().map(|point| &point.time).is_sorted()
    }

    /// Returns a number that no earlier restore had.
    pub(super) fn next_restore_number(&self) -> u64 {
        self.restores.fetch_add(1, Ordering::Relaxed)
    }

    async fn keep_running(&self, command_line: &CommandLine) -> Result<(), String> {
        let mut running = self.running.lock().await;
        let endpoints = command_line.endpoints();
        if let Some(old) = running.as_mut() {
            if old.process.ended().is_none() && old.endpoints == endpoints {
                return Ok(());
            }
            old.process.kill().await;
        }
        let location = location(command_line);
        let mut command = command_line.command(&["backup", "archive", "--every", EVERY, &location]);
        server::log_to(&mut command, &command_line.dir.join("archive.log"))
            .map_err(|error| format!("cannot open archive.log: {error}"))?;
        let started = Process::start(command).await;
        let process = started.map_err(|error| format!("the archive did not start: {error}"))?;
        *running = Some(Running { process, endpoints });
        Ok(())
    }

    async fn stop(&self) {
        let running = self.running.lock().await.take();
        if let Some(mut running) = running {
            running.process.kill().await;
        }
    }

    async fn await_new_point(&self, command_line: &CommandLine) -> Result<Value, String> {
        let before = self.last_point();
        for _ in 0..TRIES {
            self.keep_running(command_line).await?;
            if let Ok(listed) = self.read_points(command_line).await
                && self.last_point() != before
            {
                return Ok(listed);
            }
            tokio::time::sleep(PAUSE).await;
        }
        let log = server::read_log(&command_line.dir.join("archive.log"), 0, 1_000);
        Err(format!("the archive adds no restore point: {}", server::last_lines(&log, 3)))
    }

    async fn read_points(&self, command_line: &CommandLine) -> Result<Value, String> {
        let output = command_line.json(&["backup", "list", &location(command_line)]).await?;
        let backups = output.get("backups").and_then(Json::as_array).into_iter().flatten();
        let mut listed: Vec<Point> = backups.filter_map(Point::last_of).collect();
        listed.sort();
        let mut points = self.points.lock();
        for point in &listed {
            if !points.contains(point) {
                points.push(point.clone());
            }
        }
        Ok(Value::list(listed.iter().map(Point::to_value)))
    }
}
