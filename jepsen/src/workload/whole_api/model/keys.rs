//! The model of keys: reads, writes, transactions, lines of batches, and scans.

use std::cmp::Ordering;

use serde_json::{Value as Json, json};

use super::{ANY, Context, Expected, Row, Stamp, State, patch, refusal, shown, success, with};
use crate::workload::whole_api::call::{
    Change, Condition, Expiry, Get, Line, Patch, Returns, Scan, Test, Txn, Write,
};
use crate::workload::whole_api::text;

/// The content type of a value that was written without one.
const OCTETS: &str = "application/octet-stream";

/// The most bytes of values in the result of a transaction.
const RESULT_BYTES: usize = (8 << 20) - (64 << 10);

/// A key before and after a write.
struct Written {
    before: Option<Row>,
    after: Option<Row>,
}

impl Row {
    fn etag(&self, cx: &Context<'_>) -> String {
        format!("{}-{}", cx.space.group, shown(self.written))
    }

    /// Adds the ETag and the revision to a response.
    fn tagged(&self, response: Json, cx: &Context<'_>) -> Json {
        with(with(response, "etag", self.etag(cx)), "revision", shown(self.revision))
    }

    /// Returns the response that has the value as its body.
    fn raw(&self, status: u16, cx: &Context<'_>) -> Json {
        let Self { value, content_type, version, .. } = self;
        let response = json!({
            "status": status, "value": value, "content_type": content_type, "version": version,
        });
        self.tagged(response, cx)
    }

    fn meta(&self, key: &str, cx: &Context<'_>) -> Json {
        let meta = json!({
            "key": key, "created": shown(self.created), "version": self.version,
            "content_type": self.content_type,
        });
        let lease = self.lease.as_deref().or(self.deadline.map(|_| ANY));
        with(self.tagged(meta, cx), "lease", lease)
    }

    fn envelope(&self, key: &str, cx: &Context<'_>) -> Json {
        with(self.meta(key, cx), "value", self.value.as_str())
    }
}

/// Returns whether the condition of a write holds.
fn holds(condition: &Condition, row: Option<&Row>, cx: &Context<'_>) -> bool {
    let is_among = |etags: &[String]| row.is_some_and(|row| etags.contains(&row.etag(cx)));
    match condition {
        Condition::None => true,
        Condition::Exists => row.is_some(),
        Condition::Missing => row.is_none(),
        Condition::Match(etags) => is_among(etags),
        Condition::NoneMatch(etags) => !is_among(etags),
        Condition::WeakMatch(_) => false,
        Condition::ModifiedSince { .. } => true,
        Condition::UnmodifiedSince { is_future } => *is_future,
    }
}

fn compares(op: &str, order: Ordering) -> bool {
    match op {
        "eq" => order.is_eq(),
        "ne" => order.is_ne(),
        "lt" => order.is_lt(),
        "le" => order.is_le(),
        "gt" => order.is_gt(),
        _ => order.is_ge(),
    }
}

impl State {
    pub(super) fn get(&self, get: &Get, cx: &Context<'_>) -> Expected {
        let read = get.read.as_deref().unwrap_or("linearizable");
        let Some(row) = self.rows.get(&get.key) else {
            return Err(vec![with(refusal("key_not_found"), "read", read)]);
        };
        let is_met = holds(&get.condition, Some(row), cx);
        let unmodified = || row.tagged(json!({ "status": 304, "version": row.version }), cx);
        let mut response = match &get.condition {
            Condition::Missing if !is_met => unmodified(),
            // A client that has the value does not have the envelope.
            Condition::NoneMatch(_) if !is_met && !get.is_envelope => unmodified(),
            Condition::Match(_) | Condition::WeakMatch(_) | Condition::UnmodifiedSince { .. }
                if !is_met =>
            {
                let unmet = row.tagged(refusal("precondition_failed"), cx);
                return Err(vec![with(unmet, "read", read)]);
            }
            _ if get.is_head => with(row.raw(200, cx), "value", text::length(&row.value)),
            _ if get.is_envelope => {
                let response = success(200, row.envelope(&get.key, cx));
                with(row.tagged(response, cx), "version", row.version)
            }
            _ => row.raw(200, cx),
        };
        if get.is_envelope {
            response = with(response, "etag", format!("{}-entry", row.etag(cx)));
        }
        Ok(with(response, "read", read))
    }

    /// Returns the revision of the next change.
    const fn next_revision(&self, cx: &Context<'_>) -> Stamp {
        if cx.space.is_ordered { self.counter + 2 } else { cx.at }
    }

    /// Writes a key as part of the change with this revision.
    fn write(
        &mut self,
        write: &Write,
        revision: Stamp,
        cx: &Context<'_>,
    ) -> Result<Written, Vec<Json>> {
        let before = self.rows.get(&write.key).cloned();
        let mut refusals = Vec::new();
        if !holds(&write.condition, before.as_ref(), cx) {
            let unmet = refusal("precondition_failed");
            refusals.push(before.iter().fold(unmet, |unmet, row| row.tagged(unmet, cx)));
        }
        if write.lease().is_some_and(|lease| self.has_ended_here(lease, cx)) {
            refusals.push(refusal("lease_not_found"));
        }
        let mut row = before.clone().unwrap_or_else(|| Row {
            value: String::new(),
            content_type: match write.change {
                Change::Patch(Patch::Merge(_) | Patch::Json(_)) => "application/json".to_owned(),
                _ => OCTETS.to_owned(),
            },
            written: 0,
            revision: 0,
            created: revision,
            version: 0,
            lease: None,
            deadline: None,
        });
        (row.written, row.revision, row.version) = (cx.at, revision, row.version + 1);
        match &write.change {
            Change::Delete => {}
            Change::Put { value, content_type, expiry } => {
                row.value.clone_from(value);
                row.content_type = content_type.as_deref().unwrap_or(OCTETS).to_owned();
                row.lease = write.lease().map(|lease| lease.id.clone());
                row.deadline =
                    if let Expiry::Ttl(ttl) = expiry { Some(cx.deadline(*ttl)) } else { None };
            }
            Change::Patch(patch) => {
                match patch::apply(patch, before.as_ref().map(|row| row.value.as_str())) {
                    Some(value) => row.value = value,
                    None => refusals.push(refusal("patch_conflict")),
                }
            }
        }
        if text::length(&row.value) > cx.space.value_bytes {
            refusals.push(refusal("too_large"));
        }
        if !refusals.is_empty() {
            let size = |row: &Row| text::length(&write.key) + text::length(&row.value);
            let growth = size(&row).saturating_sub(before.as_ref().map_or(0, size));
            let is_over = cx.space.quota.is_some_and(|quota| self.usage() + growth > quota);
            if write.change != Change::Delete && growth > 0 && (is_over || self.was_full) {
                refusals.push(refusal("quota_exceeded"));
            }
            return Err(refusals);
        }
        let after = (write.change != Change::Delete).then_some(row);
        match &after {
            Some(row) => self.rows.insert(write.key.clone(), row.clone()),
            None => self.rows.remove(&write.key),
        };
        if cx.space.is_ordered && (before.is_some() || after.is_some()) {
            self.counter = revision;
        }
        Ok(Written { before, after })
    }

    pub(super) fn write_alone(
        &mut self,
        write: &Write,
        returns: Returns,
        cx: &Context<'_>,
    ) -> Expected {
        let revision = self.next_revision(cx);
        let Written { before, after } = self.write(write, revision, cx)?;
        if before.is_none() && after.is_none() {
            return Err(vec![refusal("key_not_found")]);
        }
        let etag = after.as_ref().map(|row| row.etag(cx));
        let tagged = |it| with(with(it, "etag", etag.clone()), "revision", shown(revision));
        let is_new = before.is_none();
        Ok(match (&after, returns) {
            (Some(row), _) if matches!(write.change, Change::Patch(_)) => row.raw(200, cx),
            (Some(row), Returns::Representation) => row.raw(if is_new { 201 } else { 200 }, cx),
            (_, Returns::Previous) => {
                let body = tagged(json!({ "key": write.key, "created": is_new }));
                let previous = before.map(|row| row.envelope(&write.key, cx));
                tagged(success(200, with(body, "previous", previous)))
            }
            _ => tagged(json!({ "status": if is_new { 201 } else { 204 } })),
        })
    }

    pub(super) fn line(&mut self, line: &Line, cx: &Context<'_>) -> Expected {
        let without = |mut response: Json, names: &[&str]| {
            if let Some(members) = response.as_object_mut() {
                members.retain(|name, _| !names.contains(&name.as_str()));
            }
            response
        };
        let response = match line {
            Line::Get(key) => self.get(&Get { key: key.clone(), ..Get::default() }, cx),
            Line::Write(write) => self.write_alone(write, Returns::Nothing, cx),
        };
        let refusals =
            |all: Vec<Json>| all.into_iter().map(|it| without(it, &["revision", "read"]));
        let response = response.map_err(|all| refusals(all).collect::<Vec<_>>())?;
        Ok(without(response, &["content_type", "version", "read"]))
    }

    /// Returns whether a condition of a transaction holds. The numbers of a missing key are 0, and
    /// its value passes no comparison.
    fn passes(&self, key: &str, test: &Test, cx: &Context<'_>) -> bool {
        let row = self.rows.get(key);
        match test {
            Test::Exists(exists) => row.is_some() == *exists,
            Test::Etag(etag) => row.is_some_and(|row| row.etag(cx) == *etag),
            Test::Value(op, value) => row
                .is_some_and(|row| compares(op, text::bytes(&row.value).cmp(&text::bytes(value)))),
            Test::Number(op, member, given) => {
                let stored = row.map_or(0, |row| match member.as_str() {
                    "revision" => row.revision,
                    "created" => row.created,
                    _ => 2 * row.version,
                });
                compares(op, stored.cmp(&(2 * given)))
            }
        }
    }

    pub(super) fn txn(&mut self, txn: &Txn, cx: &Context<'_>) -> Expected {
        let succeeded = txn.tests.iter().all(|(key, test)| self.passes(key, test, cx));
        let revision = self.next_revision(cx);
        let (mut results, mut bytes) = (Vec::new(), 0);
        for line in if succeeded { &txn.then } else { &txn.otherwise } {
            let key = line.key();
            let (result, has_row) = match line {
                Line::Get(_) => {
                    (json!({ "op": "get", "existed": self.rows.contains_key(key) }), true)
                }
                Line::Write(write) => {
                    let existed = self.write(write, revision, cx)?.before.is_some();
                    match write.change {
                        Change::Put { .. } => (json!({ "op": "put", "created": !existed }), false),
                        Change::Patch(_) => (json!({ "op": "patch", "created": !existed }), true),
                        Change::Delete => (json!({ "op": "delete", "existed": existed }), false),
                    }
                }
            };
            let row = self.rows.get(key);
            bytes += row.filter(|_| has_row).map_or(0, |row| text::length(&row.value));
            let result = with(with(result, "key", key), "etag", row.map(|row| row.etag(cx)));
            results.push(with(
                result,
                "row",
                row.filter(|_| has_row).map(|it| it.envelope(key, cx)),
            ));
        }
        if bytes > RESULT_BYTES {
            return Err(vec![refusal("result_too_large")]);
        }
        let revision = shown(if cx.space.is_ordered { self.counter } else { cx.at });
        let body = json!({
            "succeeded": succeeded, "results": results, "revision": revision,
            "group": cx.space.group, "index": shown(cx.at),
        });
        Ok(with(success(200, body), "revision", revision))
    }

    pub(super) fn scan(&self, scan: &Scan, cx: &Context<'_>) -> Json {
        let prefix = scan.prefix.as_deref().unwrap_or_default();
        let rows = self.rows.iter().filter(|(key, _)| {
            key.starts_with(prefix)
                && scan.start.as_ref().is_none_or(|start| start <= *key)
                && scan.end.as_ref().is_none_or(|end| *key < end)
        });
        let item = |(key, row): (&String, &Row)| {
            let folder = key.strip_prefix(prefix).and_then(|rest| rest.split_once('/'));
            match (folder.filter(|_| scan.has_delimiter), scan.fields.as_str()) {
                (Some((folder, _)), _) => json!({ "prefix": format!("{prefix}{folder}/") }),
                (None, "key") => json!({ "key": key }),
                (None, "meta") => with(row.meta(key, cx), "value", ""),
                (None, _) => row.envelope(key, cx),
            }
        };
        let mut items: Vec<Json> = rows.map(item).collect();
        items.dedup();
        if scan.is_reverse {
            items.reverse();
        }
        if scan.fields == "count" {
            return json!({ "status": 200, "count": items.len() });
        }
        let count = scan.is_stream.then_some(items.len());
        with(json!({ "status": 200, "items": items }), "count", count)
    }

    pub(super) fn settled(&self, cx: &Context<'_>) -> Json {
        let all = self.scan(&Scan::default(), cx);
        with(with(all, "keys", self.rows.len()), "bytes", self.usage())
    }
}
