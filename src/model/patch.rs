//! Computes a new value from the old one: JSON merge patch, JSON patch, numbers, appended bytes.
//!
//! Promises:
//!
//! * The result is equal at every replica. That includes the texts of rejections, which are stored
//!   in idempotency records: a changed text would make replicas of different releases differ.
//! * The parts of a value that a patch does not address stay as they were written, except for
//!   spaces.
//! * The result and all intermediate values are bounded, whatever the patch contains. Otherwise a
//!   few copies of a document into itself would fill the memory of every replica.
//! * The work is bounded too: all patches of a log entry share one [`Budget`].

mod budget;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::json::Json;
use super::number::Decimal;
use super::op::{NumberOp, Patch};
use super::rejection::{PatchError, WriteRejection};
use crate::limits::{JSON_DEPTH_MAX, PATCH_STEPS_MAX};

pub(super) use budget::Budget;

/// Returns the new value, at most `limit` bytes long; `old` is `None` for a missing key.
pub(super) fn apply(
    patch: &Patch,
    old: Option<&Bytes>,
    limit: u64,
    budget: &mut Budget,
) -> Result<Bytes, WriteRejection> {
    let limit_bytes = usize::try_from(limit).unwrap_or(usize::MAX);
    let old_bytes = old.map_or(0, Bytes::len);
    let new = match patch {
        Patch::Merge(patch) => {
            budget.spend(old_bytes + patch.len())?;
            let patch = Json::parse(patch).map_err(|error| invalid(error.to_string()))?;
            let mut document = document(old)?;
            merge(&mut document, patch);
            written(&document, limit)?
        }
        Patch::Json(steps) => {
            budget.spend(old_bytes + steps.len())?;
            let steps = Json::parse(steps).map_err(|error| invalid(error.to_string()))?;
            let document = document(old)?;
            let mut work = PatchState { document, capacity_left: limit_bytes, limit, budget };
            work.run(&steps)?;
            written(&work.document, limit)?
        }
        Patch::Number(op) => number(*op, old)?,
        Patch::Append(more) => {
            let old = old.map_or(&[][..], Bytes::as_ref);
            budget.spend_copying(old_bytes)?;
            if old.len().saturating_add(more.len()) > limit_bytes {
                return Err(WriteRejection::TooLarge { limit });
            }
            [old, more].concat().into()
        }
    };
    if new.len() > limit_bytes { Err(WriteRejection::TooLarge { limit }) } else { Ok(new) }
}

fn invalid(reason: impl Into<String>) -> WriteRejection {
    WriteRejection::Patch { fault: PatchError::Invalid, reason: reason.into() }
}

fn conflict(reason: impl Into<String>) -> WriteRejection {
    WriteRejection::Patch { fault: PatchError::Conflict, reason: reason.into() }
}

fn document(old: Option<&Bytes>) -> Result<Json, WriteRejection> {
    let Some(old) = old else { return Ok(Json::Null) };
    Json::parse(old).map_err(|error| conflict(format!("the value is no JSON: {error}")))
}

fn written(document: &Json, limit: u64) -> Result<Bytes, WriteRejection> {
    if document.depth() > JSON_DEPTH_MAX {
        return Err(conflict("the result would be nested too deep"));
    }
    let mut out = Vec::with_capacity(document.bytes());
    document.write(&mut out);
    if u64::try_from(out.len()).unwrap_or(u64::MAX) > limit {
        return Err(WriteRejection::TooLarge { limit });
    }
    Ok(out.into())
}

fn number(op: NumberOp, old: Option<&Bytes>) -> Result<Bytes, WriteRejection> {
    let not = |fault| WriteRejection::NotANumber { fault };
    let old = old.map_or(Ok(Decimal::ZERO), |text| Decimal::parse(text)).map_err(not)?;
    let new = match op {
        NumberOp::Add(by) => old.plus(by).map_err(not)?,
        NumberOp::Max(other) if other.compare(old) == Ordering::Greater => other,
        NumberOp::Min(other) if other.compare(old) == Ordering::Less => other,
        NumberOp::Max(_) | NumberOp::Min(_) => old,
    };
    Ok(new.to_string().into())
}

/// Applies a JSON merge patch (RFC 7396).
fn merge(target: &mut Json, patch: Json) {
    let Json::Object(changes) = patch else {
        *target = patch;
        return;
    };
    if !matches!(target, Json::Object(_)) {
        *target = Json::Object(Vec::new());
    }
    let Json::Object(members) = target else { return };
    // A map by name keeps the time for large objects from growing with the product of their sizes.
    let mut changes: BTreeMap<String, (usize, Json)> = changes
        .into_iter()
        .enumerate()
        .map(|(position, (name, to))| (name, (position, to)))
        .collect();
    members.retain_mut(|(name, known)| match changes.remove(name) {
        None => true,
        Some((_, Json::Null)) => false,
        Some((_, change)) => {
            merge(known, change);
            true
        }
    });
    let mut more: Vec<_> = changes.into_iter().filter(|(_, (_, to))| *to != Json::Null).collect();
    more.sort_unstable_by_key(|(_, (position, _))| *position);
    members.extend(more.into_iter().map(|(name, (_, change))| {
        let mut made = Json::Null;
        merge(&mut made, change);
        (name, made)
    }));
}

/// A document to which the operations of a JSON patch (RFC 6902) are applied.
struct PatchState<'a> {
    document: Json,
    /// Bytes that operations may still copy.
    capacity_left: usize,
    limit: u64,
    budget: &'a mut Budget,
}

impl PatchState<'_> {
    fn run(&mut self, steps: &Json) -> Result<(), WriteRejection> {
        let Json::Array(steps) = steps else {
            return Err(invalid("a JSON patch is an array of steps"));
        };
        if steps.len() > PATCH_STEPS_MAX {
            return Err(invalid(format!("a JSON patch has at most {PATCH_STEPS_MAX} steps")));
        }
        for (position, step) in steps.iter().enumerate() {
            self.step(step).map_err(|rejection| match rejection {
                WriteRejection::Patch { fault, reason } => {
                    WriteRejection::Patch { fault, reason: format!("step {position}: {reason}") }
                }
                other => other,
            })?;
        }
        Ok(())
    }

    fn step(&mut self, step: &Json) -> Result<(), WriteRejection> {
        let text = |name: &str| match step.member(name) {
            Some(Json::Text(text)) => Ok(text.as_str()),
            _ => Err(invalid(format!("\"{name}\" is missing or no text"))),
        };
        let value = || step.member("value").ok_or_else(|| invalid("\"value\" is missing"));
        let path = pointer(text("path")?)?;
        match text("op")? {
            "add" => self.add(&path, value()?.clone()),
            "remove" => self.remove(&path).map(drop),
            "replace" => {
                let value = value()?;
                self.fits(&path, value)?;
                *find_mut(&mut self.document, &path, self.budget)? = value.clone();
                Ok(())
            }
            "move" => {
                let from = pointer(text("from")?)?;
                if path.len() > from.len() && path.starts_with(&from) {
                    return Err(conflict("a value cannot be moved into itself"));
                }
                if path == from {
                    return find(&self.document, &from, self.budget).map(drop);
                }
                let value = self.remove(&from)?;
                self.budget.spend_on(&value)?;
                self.add(&path, value)
            }
            "copy" => {
                let value = find(&self.document, &pointer(text("from")?)?, self.budget)?;
                self.budget.spend_on(value)?;
                let remaining = self.capacity_left.checked_sub(value.bytes());
                self.capacity_left =
                    remaining.ok_or(WriteRejection::TooLarge { limit: self.limit })?;
                let value = value.clone();
                self.add(&path, value)
            }
            "test" => {
                let found = find(&self.document, &path, self.budget)?;
                let expected = value()?;
                self.budget.spend_on(found)?;
                self.budget.spend_on(expected)?;
                if found.means(expected) { Ok(()) } else { Err(conflict("the test failed")) }
            }
            _ => Err(invalid("\"op\" is none of add, remove, replace, move, copy, test")),
        }
    }

    /// Rejects a value that would be nested so deep that the next operation could exhaust the
    /// stack.
    fn fits(&self, path: &[Cow<'_, str>], value: &Json) -> Result<(), WriteRejection> {
        if path.len() + value.depth() > JSON_DEPTH_MAX {
            return Err(conflict("the result would be nested too deep"));
        }
        Ok(())
    }

    fn add(&mut self, path: &[Cow<'_, str>], value: Json) -> Result<(), WriteRejection> {
        self.fits(path, &value)?;
        let Some((last, parent)) = path.split_last() else {
            self.document = value;
            return Ok(());
        };
        match find_mut(&mut self.document, parent, self.budget)? {
            Json::Object(members) => {
                let position = self.budget.position_of(members, last)?;
                match position.and_then(|position| members.get_mut(position)) {
                    Some((_, known)) => *known = value,
                    None => members.push(((**last).to_owned(), value)),
                }
            }
            Json::Array(items) => {
                let position = if last == "-" { items.len() } else { parse_index(last)? };
                if position > items.len() {
                    return Err(missing());
                }
                self.budget.spend(items.len() - position)?;
                items.insert(position, value);
            }
            _ => return Err(missing()),
        }
        Ok(())
    }

    fn remove(&mut self, path: &[Cow<'_, str>]) -> Result<Json, WriteRejection> {
        let Some((last, parent)) = path.split_last() else {
            return Err(conflict("the whole value cannot be removed: delete the key"));
        };
        match find_mut(&mut self.document, parent, self.budget)? {
            Json::Object(members) => {
                let position = self.budget.position_of(members, last)?.ok_or_else(missing)?;
                self.budget.spend(members.len() - position)?;
                Ok(members.remove(position).1)
            }
            Json::Array(items) => {
                let position = parse_index(last)?;
                if position >= items.len() {
                    return Err(missing());
                }
                self.budget.spend(items.len() - position)?;
                Ok(items.remove(position))
            }
            _ => Err(missing()),
        }
    }
}

fn missing() -> WriteRejection {
    conflict("there is nothing at the path")
}

/// Returns the parts of a JSON pointer (RFC 6901).
fn pointer(text: &str) -> Result<Vec<Cow<'_, str>>, WriteRejection> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let rest = text.strip_prefix('/').ok_or_else(|| invalid("a path begins with /"))?;
    rest.split('/')
        .map(|part| {
            if !part.contains('~') {
                return Ok(Cow::Borrowed(part));
            }
            let bare = part.replace("~0", "").replace("~1", "");
            if bare.contains('~') {
                return Err(invalid("a ~ in a path is followed by 0 or 1"));
            }
            Ok(Cow::Owned(part.replace("~1", "/").replace("~0", "~")))
        })
        .collect()
}

/// Parses an array index: digits without leading zeros.
fn parse_index(part: &str) -> Result<usize, WriteRejection> {
    let digits = part.bytes().all(|byte| byte.is_ascii_digit());
    let plain = digits && (part == "0" || !part.starts_with('0'));
    part.parse().ok().filter(|_| plain).ok_or_else(missing)
}

fn find<'a>(
    document: &'a Json,
    path: &[Cow<'_, str>],
    budget: &mut Budget,
) -> Result<&'a Json, WriteRejection> {
    let mut at = document;
    for part in path {
        at = match at {
            Json::Object(members) => budget
                .position_of(members, part)?
                .and_then(|position| members.get(position))
                .map(|(_, value)| value),
            Json::Array(items) => items.get(parse_index(part)?),
            _ => None,
        }
        .ok_or_else(missing)?;
    }
    Ok(at)
}

fn find_mut<'a>(
    document: &'a mut Json,
    path: &[Cow<'_, str>],
    budget: &mut Budget,
) -> Result<&'a mut Json, WriteRejection> {
    let mut at = document;
    for part in path {
        at = match at {
            Json::Object(members) => budget
                .position_of(members, part)?
                .and_then(|position| members.get_mut(position))
                .map(|(_, value)| value),
            Json::Array(items) => items.get_mut(parse_index(part)?),
            _ => None,
        }
        .ok_or_else(missing)?;
    }
    Ok(at)
}

#[cfg(test)]
mod tests;
