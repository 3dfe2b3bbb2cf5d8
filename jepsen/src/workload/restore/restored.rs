//! Restores a *point*, a state that the continuous backup has saved, with `tetrarch backup restore` under new names,
//! reads the copies, and deletes them.
//!
//! The result is `[point used [[layout is-of-point scanned-ms rows] …]]`. `used` is the point that the command reports,
//! and `is-of-point` says whether the namespace was restored as of that point, and not as of the full backup. A row is
//! `[key value]`, or with a TTL `[key value left-ms read-ms renewed-ms]`, where `renewed-ms` is the TTL that a renewal
//! gave. `scanned-ms` and `read-ms` count from the start of the command, since the restored TTLs run meanwhile.

use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::Method;
use serde_json::Value as Json;

use super::archive::{Archive, Point, location};
use super::send::KeyAtNode;
use super::{LAYOUTS, namespace};
use crate::api::{Api, Reply, Request};
use crate::checker::anomalies::int;
use crate::clock::Clock;
use crate::history::Value;
use crate::workload::requests::{self, stored_value};

/// The maximum number of keys that are read at once.
const AT_A_TIME: usize = 8;

/// One restore.
struct Copies<'a> {
    api: &'a Api,
    node: u32,
    number: u64,
    /// It starts before the command.
    clock: Clock,
}

/// Restores the point `[backup time]`, or for nil the last one.
pub(super) async fn restore(
    api: &Api,
    node: u32,
    archive: &Archive,
    wanted: &Value,
) -> Result<Value, String> {
    let command_line = api.command_line().ok_or("the run has no binary")?;
    let named = Point::from_value(wanted);
    let point = named.clone().or(archive.last_point()).ok_or("there is no restore point")?;
    let copies =
        Copies { api, node, number: archive.next_restore_number(), clock: Clock::default() };
    let location = location(command_line);
    let renames = LAYOUTS.map(|layout| copies.rename_flag(layout));
    let mut arguments = vec!["backup", "restore", &location];
    if named.is_some() || !archive.is_in_order() {
        arguments.push(&point.backup);
    }
    if named.is_some() {
        arguments.extend(["--at", &point.time]);
    }
    arguments.extend(renames.iter().map(String::as_str));
    let output = command_line.json(&arguments).await?;
    let [first, second] = LAYOUTS.map(|layout| copies.read(layout, &output));
    let (first, second) = tokio::join!(first, second);
    copies.delete().await;
    let used = Value::keyed(field(&output, "id"), field(&output, "moment"));
    Ok(Value::list([point.to_value(), used, Value::list([first?, second?])]))
}

fn field<'a>(object: &'a Json, name: &str) -> &'a str {
    object.get(name).and_then(Json::as_str).unwrap_or_default()
}

/// Returns whether the output of a restore says that a namespace is as of the restore point.
fn is_of_point(output: &Json, target: &str) -> bool {
    let mut sources = output.get("sources").and_then(Json::as_array).into_iter().flatten();
    let source = sources.find(|source| field(source, "target") == target);
    source.is_some_and(|source| {
        source.get("one_moment") == Some(&Json::Bool(true))
            && field(source, "from") == field(output, "moment")
    })
}

fn unreadable(reply: &Reply) -> String {
    format!("cannot read a restored key: {}", reply.error.as_deref().unwrap_or_default())
}

impl Copies<'_> {
    fn name(&self, layout: &str) -> String {
        self.api.unique_name(&format!("copy{}-{layout}", self.number))
    }

    fn rename_flag(&self, layout: &str) -> String {
        format!("--ns={}={}", namespace(self.api, layout), self.name(layout))
    }

    /// Returns the time since the start, rounded up.
    fn elapsed_ms(&self) -> Value {
        int(self.clock.now().div_ceil(1_000_000))
    }

    async fn read(&self, layout: &str, output: &Json) -> Result<Value, String> {
        let name = self.name(layout);
        let scanned = requests::rows(self.api, self.node, &name, "").await;
        let (items, _) =
            scanned.map_err(|failed| format!("cannot scan {name}: {:?}", failed.outcome))?;
        let scanned_ms = self.elapsed_ms();
        let reads: Vec<_> = items.iter().map(|item| self.read_row(layout, item)).collect();
        let rows: Vec<Value> = stream::iter(reads).buffered(AT_A_TIME).try_collect().await?;
        let is_of_point = is_of_point(output, &name);
        Ok(Value::list([layout.into(), is_of_point.into(), scanned_ms, rows.into()]))
    }

    async fn read_row(&self, layout: &str, item: &Json) -> Result<Value, String> {
        let key = field(item, "key");
        let value = stored_value(field(item, "value"));
        let lease = field(item, "lease");
        if lease.is_empty() {
            return Ok(Value::keyed(key, value));
        }
        let copy = KeyAtNode { api: self.api, node: self.node, namespace: self.name(layout), key };
        let reply = copy.get().await.map_err(|reply| unreadable(&reply))?;
        // A key or a lease that has expired since the scan has no time left.
        let left_ms = match copy.time_left(&reply).await {
            Ok(left_ms) => left_ms.unwrap_or(0),
            Err(reply) if reply.error.as_deref() == Some("lease_not_found") => 0,
            Err(reply) => return Err(unreadable(&reply)),
        };
        let read_ms = self.elapsed_ms();
        let renewal = copy.renew_lease(lease).await.json();
        let renewed_ms = renewal.get("ttl_ms").and_then(Json::as_i64);
        Ok(Value::list([key.into(), value, left_ms.into(), read_ms, renewed_ms.into()]))
    }

    /// Deletes the copies, whose keys would go on expiring while the replicas are compared.
    async fn delete(&self) {
        for layout in LAYOUTS {
            let path = format!("/v1/namespaces/{}", self.name(layout));
            self.api.send(self.node, Request::new(Method::DELETE, path)).await;
        }
    }
}
