//! The exports of Consul and etcd: `consul kv export` and `etcdctl get -w json`.
//!
//! Promises: an export is read whole or as a sequence of its records, with any white space. Records
//! have the bytes that the other store had. What Tetrarch cannot store is reported. An input is taken
//! for an export only if all of its records fit, so NDJSON with a member `flags` stays NDJSON unless
//! each of its values is base64 too.
//!
//! The responses of Consul's `/v1/kv/?recurse` and of etcd's JSON gateway have the same records in
//! another spelling, and are read as well.

use std::fmt;
use std::io::BufRead;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::Value;

use super::documents::{Documents, Object};
use super::omissions::{Omissions, UNKNOWN};
use super::records::expiry::{is_expiry_name, is_set};
use super::records::{Record, RecordError, bytes_of, check};
use crate::limits::{IMPORT_DETECTION_ERRORS_MAX, IMPORT_RECORD_BYTES_MAX};

const NO_FLAGS: &str = "Tetrarch stores no flags with a key";
const NO_SESSION: &str = "a session of Consul holds it, which is not imported";
const NO_LEASE: &str =
    "it has a lease, whose end is not in the export (`tetrarch etcd copy` keeps leases)";
const NO_NAMESPACE: &str = "all keys are written to the namespace of --ns";
const REPLACED: &str = "a key has the character U+FFFD, which Consul exports in place of bytes that \
                        are not UTF-8; the original bytes are not in the export";
const LIMITED: &str =
    "the export has only a part of the keys (\"more\": true); export without --limit";
const KEYS_ONLY: &str = "all values are empty; if etcd has values, export without --keys-only";

/// The members that only etcd's records have.
const REVISIONS: [&str; 4] = ["create_revision", "mod_revision", "createRevision", "modRevision"];

/// A store whose exports can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Consul,
    Etcd,
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Consul => "Consul",
            Self::Etcd => "etcd",
        })
    }
}

impl Store {
    /// The value of `--format`.
    pub(super) fn format(self) -> String {
        self.to_string().to_lowercase()
    }

    /// The store whose records have the members of this object.
    fn of(object: &Value) -> Option<Self> {
        let has = |name: &&str| object.get(name).is_some();
        if ["content_type", "expires_at_ms"].iter().any(has) || member(object, "key").is_none() {
            None
        } else if REVISIONS.iter().any(has) {
            Some(Self::Etcd)
        } else {
            // Converters of JSON write numbers of 64 bits as text, and zero as `null`.
            let is_number = |flags: &Value| match flags {
                Value::String(text) => text.parse::<u64>().is_ok(),
                other => other.is_number() || other.is_null(),
            };
            member(object, "flags").is_some_and(is_number).then_some(Self::Consul)
        }
    }

    /// Decodes the key and the value of a record.
    fn decode(self, object: &Value) -> Result<(Bytes, Bytes), String> {
        if let Some(other) = Self::of(object).filter(|other| *other != self) {
            return Err(format!("it is a record of {other}, not of {self}"));
        }
        let key = match member(object, "key") {
            Some(Value::String(text)) if self == Self::Consul => Bytes::from(text.clone()),
            Some(Value::String(text)) => base64(text).ok_or("the key is not base64")?,
            Some(_) => return Err("the key is not a string".to_owned()),
            None => return Err("there is no key".to_owned()),
        };
        // For an empty value etcd omits the member, and Consul's API has `null`.
        let value = match member(object, "value") {
            None if self == Self::Consul => return Err("there is no value".to_owned()),
            None | Some(Value::Null) => Bytes::new(),
            Some(Value::String(text)) => base64(text).ok_or("the value is not base64")?,
            Some(_) => return Err("the value is not a string".to_owned()),
        };
        Ok((key, value))
    }

    /// Returns why the expiry in a member of a record cannot be kept, if it has one.
    fn expiry_error(self, name: &str, value: &Value) -> Option<String> {
        match (self, name) {
            _ if !is_set(value) => None,
            (Self::Etcd, "lease") => Some(NO_LEASE.to_owned()),
            (Self::Consul, "Session") => Some(NO_SESSION.to_owned()),
            _ => {
                is_expiry_name(name).then(|| format!("its expiry \"{name}\" is no field of {self}"))
            }
        }
    }

    /// The reason for which a member of a record is reported; `None` if nothing is lost with it.
    fn loss(self, name: &str, value: &Value) -> Option<&'static str> {
        let is_set = is_set(value);
        match (self, name) {
            (_, "key" | "value" | "Key" | "Value")
            | (Self::Consul, "CreateIndex" | "ModifyIndex" | "LockIndex" | "Session")
            | (Self::Etcd, "version" | "lease") => None,
            _ if is_expiry_name(name) => None,
            (Self::Etcd, _) if REVISIONS.contains(&name) => None,
            (Self::Consul, "flags" | "Flags") => is_set.then_some(NO_FLAGS),
            (Self::Consul, "namespace" | "partition" | "Namespace" | "Partition") => {
                is_set.then_some(NO_NAMESPACE)
            }
            _ => Some(UNKNOWN),
        }
    }
}

/// The member of this name, which may begin with a capital, as in Consul's API.
fn member<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.get(name).or_else(|| {
        let (first, rest) = name.split_at_checked(1)?;
        object.get(first.to_ascii_uppercase() + rest)
    })
}

/// Decodes padded base64. Line breaks are skipped, as both stores do.
fn base64(text: &str) -> Option<Bytes> {
    STANDARD.decode(text.replace(['\r', '\n'], "")).ok().map(Bytes::from)
}

/// Whether an object is etcd's response around its records.
fn is_response(object: &Value) -> bool {
    let has_header = object.get("header").is_some_and(Value::is_object);
    (has_header || object.get("kvs").is_some()) && bytes_of(object, "key").is_err()
}

/// What the first record of an input looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// It has the members of this store's records.
    Export(Store),
    /// It has the members of Consul's records, but no value in base64: it is damaged, or one of NDJSON.
    Doubtful,
    /// It is an element of an array, but not of a known export.
    Array,
    Other,
}

/// Examines the first record of an input. A few lines before it may be invalid.
pub(super) fn beginning(text: impl BufRead) -> Beginning {
    let mut documents = Documents::new(text);
    for _ in 0..IMPORT_DETECTION_ERRORS_MAX {
        match documents.next() {
            Ok(Some(Object { content: Some(content), is_element, .. })) => {
                return match Store::of(&content) {
                    Some(store @ Store::Consul)
                        if !is_element && store.decode(&content).is_err() =>
                    {
                        Beginning::Doubtful
                    }
                    Some(store) => Beginning::Export(store),
                    None if is_element => Beginning::Array,
                    None if is_response(&content) => Beginning::Export(Store::Etcd),
                    None => Beginning::Other,
                };
            }
            Ok(None) if documents.has_read_array => return Beginning::Export(Store::Consul),
            Err(error) if documents.leave_line(error.line).is_ok() => {}
            _ => break,
        }
    }
    Beginning::Other
}

/// The reason for which an input is not read as an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// The JSON is invalid or incomplete.
    Syntax(RecordError),
    /// A record is not one of the store.
    Record(RecordError),
    /// A record is not one of the store but one of NDJSON, and so are at least half of all.
    Ndjson(RecordError),
    /// Records of etcd and no value: importing them could erase the values of their keys.
    KeysOnly,
}

/// Checks the syntax of all of an input. If its store `is_detected`, every record must fit too.
pub(super) fn check_all(
    text: impl BufRead,
    store: Store,
    is_detected: bool,
) -> Result<(), Mismatch> {
    let mut documents = Documents::new(text);
    let (mut count, mut has_values) = (0, false);
    // The first record that is one of NDJSON, and the number of those.
    let (mut first_other, mut others) = (None, 0);
    loop {
        let object = match documents.next_of_export() {
            Ok(Some(object)) => object,
            Err(error) if first_other.is_none() => return Err(Mismatch::Syntax(error)),
            Ok(None) | Err(_) => break,
        };
        has_values |= object.content.is_none();
        count += u64::from(!object.content.as_ref().is_some_and(is_response));
        let Some(content) = object.content.as_ref().filter(|content| !is_response(content)) else {
            continue;
        };
        has_values |= member(content, "value").is_some();
        let is_ndjson = || {
            !object.is_element
                && !documents.has_read_array
                && ["key", "value"].iter().all(|name| bytes_of(content, name).is_ok())
        };
        let reason = match store.decode(content) {
            _ if !is_detected => continue,
            Ok(_) if Store::of(content).is_some() || !is_ndjson() => continue,
            Ok(_) => format!("it does not have the fields of {store}"),
            Err(reason) => reason,
        };
        let error = malformed(&object, count, reason);
        if first_other.is_none() && !is_ndjson() {
            return Err(Mismatch::Record(error));
        }
        first_other.get_or_insert(error);
        others += 1;
    }
    match first_other {
        Some(error) if 2 * others >= count => Err(Mismatch::Ndjson(error)),
        Some(error) => Err(Mismatch::Record(error)),
        None if is_detected && count > 0 && !has_values => Err(Mismatch::KeysOnly),
        None => Ok(()),
    }
}

/// The error of a record. It has the record's number, since an array may be on one line.
fn malformed(object: &Object, number: u64, reason: String) -> RecordError {
    let reason = if object.is_element { format!("record {number}: {reason}") } else { reason };
    RecordError { line: object.line, reason, last: false }
}

/// Reads the records of an export one by one.
#[derive(Debug)]
pub(super) struct ExportRecords<R> {
    documents: Documents<R>,
    store: Store,
    pub(super) omissions: Omissions,
    /// The number of records read.
    count: u64,
    has_values: bool,
    /// The line of the last response of etcd, if it says that there are more keys.
    limited_at: Option<u64>,
    ended: bool,
}

impl<R: BufRead> ExportRecords<R> {
    pub(super) fn new(text: R, store: Store) -> Self {
        Self {
            documents: Documents::new(text),
            store,
            omissions: Omissions::default(),
            count: 0,
            has_values: false,
            limited_at: None,
            ended: false,
        }
    }

    fn record(&mut self, object: &Object) -> Result<Record, String> {
        let too_long = || format!("longer than {IMPORT_RECORD_BYTES_MAX} bytes");
        let (line, content) = (object.line, object.content.as_ref().ok_or_else(too_long)?);
        let (key, value) = self.store.decode(content)?;
        let mut record = check(Record { line, key, value, ..Record::default() })?;
        for (name, value) in content.as_object().into_iter().flatten() {
            record.expiry_error = record.expiry_error.or(self.store.expiry_error(name, value));
            if let Some(why) = self.store.loss(name, value) {
                self.omissions.ignore(line, name, why);
            }
        }
        if self.store == Store::Consul && String::from_utf8_lossy(&record.key).contains('\u{fffd}')
        {
            self.omissions.warn(line, REPLACED);
        }
        self.has_values |= !record.value.is_empty();
        Ok(record)
    }

    fn note_response(&mut self, line: u64, response: &Value) {
        // Pages that follow each other are complete if the last one is.
        self.limited_at = (response.get("more") == Some(&Value::Bool(true))).then_some(line);
        for (name, value) in response.as_object().into_iter().flatten() {
            match name.as_str() {
                "header" | "more" | "count" => {}
                "kvs" if value.is_null() || value.as_array().is_some_and(Vec::is_empty) => {}
                _ => self.omissions.ignore(line, name, UNKNOWN),
            }
        }
    }

    fn end(&mut self) {
        self.ended = true;
        if let Some(line) = self.limited_at {
            self.omissions.warn(line, LIMITED);
        }
        if self.store == Store::Etcd && self.count > 0 && !self.has_values {
            self.omissions.warn(1, KEYS_ONLY);
        }
    }
}

impl<R: BufRead> Iterator for ExportRecords<R> {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.ended {
            match self.documents.next_of_export() {
                Ok(Some(Object { line, content: Some(content), .. })) if is_response(&content) => {
                    self.note_response(line, &content);
                }
                Ok(Some(object)) => {
                    self.count += 1;
                    let record = self.record(&object);
                    return Some(record.map_err(|reason| malformed(&object, self.count, reason)));
                }
                Ok(None) => self.end(),
                Err(error) => {
                    self.ended = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
