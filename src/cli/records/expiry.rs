//! The fields of an imported record that say when its key expires.
//!
//! Promises: a field that looks like an expiry is either kept, or an error says why it cannot be.

use serde_json::{Map, Value};

use crate::limits::IMPORT_DEADLINE_MS_MIN;
use tetrarch_runtime::limits::LEASE_TTL_MAX;
use tetrarch_units::parse_duration;

/// The fields that are kept.
const KEPT: [&str; 3] = ["expires_at_ms", "ttl", "ttl_ms"];

/// When a key expires, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Expiry {
    /// The time since 1970.
    pub(super) at_ms: Option<u64>,
    pub(super) ttl_ms: Option<u64>,
}

/// Whether the name of a field suggests an expiry, as `TTL`, `pttl`, `expiration` or `expireat` in other stores' dumps.
pub(crate) fn is_expiry_name(name: &str) -> bool {
    let name = name.to_lowercase();
    name.starts_with("ttl") || name.ends_with("ttl") || name.contains("expir")
}

/// Whether a field has a value other than those which stand for none.
pub(crate) fn is_set(value: &Value) -> bool {
    !(value.is_null() || *value == 0 || *value == "0" || *value == "")
}

/// Reads the expiry of a record. The error says why it cannot be kept.
pub(super) fn expiry_of(fields: &Map<String, Value>) -> Result<Expiry, String> {
    let given = |name: &str| fields.get(name).filter(|value| !value.is_null());
    let whole_number = |name: &str| match given(name) {
        None => Ok(None),
        Some(value) => value.as_u64().map(Some).ok_or(format!("{name} is not a whole number")),
    };
    let at_ms = whole_number("expires_at_ms")?;
    if at_ms.is_some_and(|ms| ms < IMPORT_DEADLINE_MS_MIN) {
        let advice =
            "give milliseconds, not seconds, and leave it out for a key that does not expire";
        return Err(format!("expires_at_ms is before 1973: {advice}"));
    }
    let ttl_ms = match (given("ttl").filter(|ttl| **ttl != "none"), whole_number("ttl_ms")?) {
        (Some(_), Some(_)) => return Err("there are both ttl and ttl_ms".to_owned()),
        (Some(ttl), None) => Some(ttl_in_ms(ttl)?),
        (None, ttl_ms) => ttl_ms,
    };
    if at_ms.is_some() {
        return Ok(Expiry { at_ms, ttl_ms });
    }
    if ttl_ms.is_some_and(|ms| ms == 0 || u128::from(ms) > LEASE_TTL_MAX.as_millis()) {
        let advice = "leave it out for a key that does not expire";
        return Err(format!("the TTL must be above 0 and at most 366 days: {advice}"));
    }
    if ttl_ms.is_none() && given("lease").is_some_and(is_set) {
        return Err("the key has a lease, whose end only `kv export` writes".to_owned());
    }
    for (name, value) in fields {
        if is_expiry_name(name) && !KEPT.contains(&name.as_str()) && is_set(value) {
            let advice = "give expires_at_ms, ttl or ttl_ms instead";
            return Err(format!("the field \"{name}\" looks like an expiry: {advice}"));
        }
    }
    Ok(Expiry { at_ms, ttl_ms })
}

/// Reads a duration such as `"90m"`, or a number of seconds.
fn ttl_in_ms(ttl: &Value) -> Result<u64, String> {
    let text = ttl.as_str().map_or_else(|| ttl.to_string(), str::to_owned);
    let duration = parse_duration(text.trim()).map_err(|error| format!("ttl is {error}"))?;
    Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
